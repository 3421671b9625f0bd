//! The checker has several algorithms, called layers. These tests compare every layer with the naive one, for every
//! data model. The inputs are small random histories without revisions: linearizable ones, and corrupted copies of
//! them.

use super::{
    blackbox::{self, Method, OrderError},
    tests::{MUTATIONS, Random, Sample, list, without_revisions},
    *,
};
use crate::history::Data;

/// Generates a request, given its sequence number.
type RequestGenerator = fn(&mut Random, usize) -> Vec<StoreCommand>;

/// The data models, each with a generator of requests.
const MODELS: [(&str, RequestGenerator); 6] = [
    ("register, few values", register_request),
    ("register, different values", unique_write_request),
    ("kv", kv_request),
    ("kv with appends", append_request),
    ("transactions", transaction_request),
    ("locks", lock_request),
];

fn key(rng: &mut Random, keys: usize) -> Data {
    Data::from(["a", "b", "c"][rng.below(keys)])
}

fn small_value(rng: &mut Random) -> Data {
    Data::from(["0", "1", "2"][rng.below(3)])
}

fn register_request(rng: &mut Random, _: usize) -> Vec<StoreCommand> {
    let key = Data::from("r");
    vec![match rng.below(3) {
        0 => StoreCommand::Get { key },
        1 => StoreCommand::Put { key, value: small_value(rng) },
        _ => StoreCommand::Cas {
            key,
            expected: (!rng.chance_in_percent(25)).then(|| small_value(rng)),
            value: small_value(rng),
        },
    }]
}

fn unique_write_request(rng: &mut Random, number: usize) -> Vec<StoreCommand> {
    let key = key(rng, 2);
    vec![match rng.chance_in_percent(50) {
        true => StoreCommand::Get { key },
        false => StoreCommand::Put { key, value: Data::from(&*format!("v{number}")) },
    }]
}

fn kv_request(rng: &mut Random, number: usize) -> Vec<StoreCommand> {
    let key = key(rng, 3);
    vec![match rng.below(10) {
        0..3 => StoreCommand::Put {
            key,
            value: if rng.chance_in_percent(50) { small_value(rng) } else { Data::from(&*format!("{number}")) },
        },
        3 => StoreCommand::Delete { key },
        4 => StoreCommand::Exists { key },
        5 if rng.chance_in_percent(60) => StoreCommand::Count,
        5 => list(rng, key),
        6 => StoreCommand::Cas {
            key,
            expected: (!rng.chance_in_percent(40)).then(|| small_value(rng)),
            value: small_value(rng),
        },
        _ => StoreCommand::Get { key },
    }]
}

fn append_request(rng: &mut Random, number: usize) -> Vec<StoreCommand> {
    let key = key(rng, 2);
    let value = if rng.chance_in_percent(40) { small_value(rng) } else { Data::from(&*format!("{number}.")) };
    vec![match rng.below(8) {
        0..3 => StoreCommand::Append { key, value },
        3 => StoreCommand::Put { key, value },
        4 if rng.chance_in_percent(50) => StoreCommand::Delete { key },
        5 if rng.chance_in_percent(30) => StoreCommand::Count,
        _ => StoreCommand::Get { key },
    }]
}

fn transaction_request(rng: &mut Random, number: usize) -> Vec<StoreCommand> {
    let generator = if rng.chance_in_percent(20) { append_request } else { kv_request };
    (0..1 + rng.below(3)).flat_map(|position| generator(rng, number * 4 + position)).collect()
}

fn lock_request(rng: &mut Random, _: usize) -> Vec<StoreCommand> {
    let key = key(rng, 2);
    vec![match rng.chance_in_percent(50) {
        true => StoreCommand::Cas { key, expected: None, value: "held".into() },
        false => StoreCommand::Delete { key },
    }]
}

/// The verdicts for the histories of one model.
#[derive(Default)]
struct VerdictCounts {
    legal: u32,
    illegal: u32,
    undecided: u32,
    /// The number of histories that the zones layer ([`Method::Zones`]) could decide.
    zones: u32,
}

#[test]
fn every_layer_agrees_with_the_naive_one() {
    compare_layers(3000);
}

#[test]
#[ignore = "nightly"]
fn every_layer_agrees_with_the_naive_one_in_many_seeds() {
    compare_layers(200_000);
}

fn compare_layers(seeds: u64) {
    let mut tallies: [VerdictCounts; 6] = Default::default();
    for seed in 0..seeds {
        let model = seed as usize % MODELS.len();
        let mut sample = Sample::of(seed, 3 + (seed / 6) as usize % 9, MODELS[model].1);
        let mut rng = Random::new(!seed);
        let is_mutated = rng.chance_in_percent(60);
        if is_mutated {
            let mutation = MUTATIONS[rng.below(MUTATIONS.len())];
            let _ = mutation.falsify(&mut sample, &mut rng);
        }
        let (history, executed) = without_revisions(&sample).history();
        compare(&history, &executed, is_mutated, &mut tallies[model]);
    }
    for ((name, _), VerdictCounts { legal, illegal, undecided, zones }) in MODELS.iter().zip(&tallies) {
        println!("{name}: {legal} legal, {illegal} illegal, {undecided} undecided, {zones} by zones");
        let all = legal + illegal;
        assert!(
            illegal * 20 > all && legal * 5 > all && *undecided == 0,
            "{name}: too few histories are illegal, too few are legal, or some are undecided"
        );
    }
    assert!(tallies[1].zones > 0 && tallies[0].zones > 0);
}

fn compare(history: &History, executed: &[usize], is_mutated: bool, tally: &mut VerdictCounts) {
    let legal = match naive::order(history) {
        Ok(_) => true,
        Err(naive::OrderError::Illegal(_)) => false,
        Err(naive::OrderError::Undecided(_)) => {
            tally.undecided += 1;
            return;
        }
    };
    assert!(legal || is_mutated, "an unmutated history must be legal\n{history}");
    for method in [Method::Search, Method::Zones, Method::Any] {
        match blackbox::order(history, method, u64::MAX) {
            Ok((order, _)) => {
                assert!(legal, "{method:?} gave {order:?}\n{history}");
                let replayed = certify(history, &order);
                assert_eq!(replayed, Ok(()), "{method:?} gave {order:?}\n{history}");
            }
            Err(OrderError::Illegal(operations, _)) => assert!(!legal, "{method:?} blames {operations:?}\n{history}"),
            Err(OrderError::Undecided(_)) if method == Method::Zones => continue,
            Err(OrderError::Undecided(reason)) => panic!("{method:?}: {reason}\n{history}"),
        }
        tally.zones += u32::from(method == Method::Zones);
    }
    assert_eq!(check(history).is_ok(), legal, "{history}");
    assert_eq!(check_with_linearization_order(history, executed).is_ok(), legal, "{history}");
    tally.legal += u32::from(legal);
    tally.illegal += u32::from(!legal);
}

/// A history with some unknown outcomes gets the same verdict with and without its unobservable writes.
#[test]
fn removing_unobservable_writes_keeps_the_verdict() {
    use super::{contradiction::Inclusion, unseen::leave_out_unseen};
    let mut reduced_count = 0;
    let mut illegal_count = 0;
    for seed in 0..12_000 {
        let (_, generator) = MODELS[seed as usize % MODELS.len()];
        let mut sample = Sample::of(seed, 4 + (seed / 6) as usize % 8, generator);
        let mut rng = Random::new(!seed);
        let _ = MUTATIONS[rng.below(MUTATIONS.len())].falsify(&mut sample, &mut rng);
        let (history, _) = without_revisions(&sample).history();
        let unknown_percent = rng.below(80);
        let inclusion = |operation: &Operation| match &operation.outcome {
            Outcome::NotDone => Inclusion::LeftOut,
            Outcome::Done { .. } if !rng.chance_in_percent(unknown_percent) => Inclusion::Complete,
            _ if operation.is_read() => Inclusion::LeftOut,
            _ => Inclusion::Unknown,
        };
        let original: Vec<Inclusion> = history.operations().iter().map(inclusion).collect();
        let mut reduced = original.clone();
        leave_out_unseen(&history, &mut reduced);
        let is_legal = |inclusions: &[Inclusion]| {
            let kept_ids: Vec<usize> =
                (0..inclusions.len()).filter(|id| inclusions[*id] != Inclusion::LeftOut).collect();
            let unknown: Vec<bool> = kept_ids.iter().map(|id| inclusions[*id] == Inclusion::Unknown).collect();
            naive::order(&history.weakened(&kept_ids, &unknown)).is_ok()
        };
        let legal = is_legal(&original);
        assert_eq!(is_legal(&reduced), legal, "seed {seed}: {original:?}, then {reduced:?}\n{history}");
        illegal_count += u32::from(!legal);
        reduced_count += u32::from(original != reduced);
    }
    assert!(
        reduced_count > 1000 && illegal_count > 500,
        "{reduced_count} with something left out, {illegal_count} illegal"
    );
}
