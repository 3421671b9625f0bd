//! Benchmark of the checker: `cargo bench --workspace --bench checker [-- DIR] [--against TSV]`.
//!
//! The benchmark reads the histories in a directory, or generates a few. For each history, it prints two median times.
//! The first is the time to search for a linearization of the operations. The second ("certified") also includes the
//! time to verify the result: the checker replays the linearization, or confirms a small counterexample. Two more
//! measurements follow: the replay of a million operations in the order of their execution, and a check of 5,000
//! operations by 40 clients, where 1% of the outcomes are unknown.
//!
//! `--against` names a TSV file with the results of another checker. Its columns are the file name without extension,
//! the number of operations, and one or more times in microseconds. The smallest time of each line is used.
#![expect(clippy::disallowed_types, reason = "a benchmark reads the clock")]

use iosdb_checker::{
    Verdict, check, check_with_linearization_order,
    history::{CommandReply, Data, History, Outcome, StoreCommand, foreign},
    internals::{
        Store,
        blackbox::{self, Method, OrderError},
    },
};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Instant,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 101;
const ROUNDS_LARGE: usize = 5;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let against = args.iter().position(|arg| arg == "--against").and_then(|at| args.get(at + 1));
    let dir = args.first().filter(|arg| !arg.starts_with('-'));
    let other_times = against.map_or(BTreeMap::new(), |file| read_times(Path::new(file)));
    let histories = dir.map_or_else(generate_histories, |dir| read_directory(Path::new(dir)));
    report(&histories, &other_times);
    measure_reported_order_replay();
    measure_many_clients();
}

/// Calls `run` `rounds` times, and returns the median duration of a call in microseconds.
fn median_micros(rounds: usize, mut run: impl FnMut()) -> f64 {
    let mut micros: Vec<f64> = (0..rounds)
        .map(|_| {
            let began = Instant::now();
            run();
            began.elapsed().as_nanos() as f64 / 1000.0
        })
        .collect();
    micros.sort_by(f64::total_cmp);
    micros[rounds / 2]
}

fn report(histories: &[(String, History)], other_times: &BTreeMap<String, f64>) {
    println!("{:<16}{:>6}  {:<8}{:>11}{:>14}{:>12}", "history", "ops", "verdict", "us", "certified us", "vs. other");
    let mut log_sum = 0.0;
    let mut ratios = Vec::new();
    for (name, history) in histories {
        let mut verdict = "";
        let search_time = median_micros(ROUNDS, || {
            verdict = match blackbox::order(history, Method::Any, u64::MAX) {
                Ok(_) => "ok",
                Err(OrderError::Illegal(..)) => "illegal",
                Err(OrderError::Undecided(_)) => "unknown",
            }
        });
        let certified_time = median_micros(3, || drop(check(history)));
        log_sum += search_time.ln();
        let ratio = other_times.get(name).map(|other| (search_time / other, name));
        let text = ratio.map_or(String::new(), |(ratio, _)| format!("{ratio:.4}"));
        ratios.extend(ratio);
        println!(
            "{name:<16}{:>6}  {verdict:<8}{search_time:>11.1}{certified_time:>14.1}{text:>12}",
            history.operations().len()
        );
    }
    if !histories.is_empty() {
        println!("geometric mean {:.1} us", (log_sum / histories.len() as f64).exp());
    }
    if let Some((worst, name)) = ratios.iter().copied().max_by(|left, right| left.0.total_cmp(&right.0)) {
        let mean = (ratios.iter().map(|(ratio, _)| ratio.ln()).sum::<f64>() / ratios.len() as f64).exp();
        println!("ratio to the other checker's times: geometric mean {mean:.4}, at most {worst:.4} ({name})");
    }
}

fn read_times(file: &Path) -> BTreeMap<String, f64> {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let parse_line = |line: &str| {
        let mut fields = line.split('\t');
        let name = fields.next()?.to_string();
        let times = fields.skip(1).filter_map(|time| time.parse::<f64>().ok());
        times.min_by(f64::total_cmp).map(|least| (name, least))
    };
    text.lines().filter_map(parse_line).collect()
}

/// Every history in a directory and its subdirectories, by file name without extension.
fn read_directory(dir: &Path) -> Vec<(String, History)> {
    let mut files: Vec<PathBuf> = Vec::new();
    let mut directories = vec![dir.to_path_buf()];
    while let Some(dir) = directories.pop() {
        let entries = std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
        for path in entries.filter_map(|entry| entry.ok().map(|entry| entry.path())) {
            if path.is_dir() { directories.push(path) } else { files.push(path) }
        }
    }
    files.sort();
    let read = |path: &PathBuf| {
        let history = foreign::read(&std::fs::read_to_string(path).ok()?, None, None).ok()?.0;
        Some((path.file_stem()?.to_string_lossy().into_owned(), history))
    };
    files.iter().filter_map(read).collect()
}

/// Which kind of requests to generate.
#[derive(Clone, Copy)]
enum Workload {
    Register,
    Store { keys: u64 },
}

/// Generates a linearizable history and the order in which its requests took effect.
fn history(seed: u64, count: usize, clients: u64, unknown_percent: u64, workload: Workload) -> (History, Vec<usize>) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut history = History::new();
    let mut store = Store::default();
    let mut order = Vec::new();
    // For each client: its pending operation, and the replies once the operation has taken effect.
    let mut pending: Vec<Option<(usize, Option<Vec<CommandReply>>)>> = vec![None; clients as usize];
    let mut begun = 0;
    while begun < count || pending.iter().any(Option::is_some) {
        let client = (rng.next_u64() % clients) as usize;
        let time = history.events();
        match pending[client].take() {
            None if begun == count => {}
            None => {
                let id = history.invoke(time, client as u64, vec![request(&mut rng, begun, workload)]);
                begun += 1;
                pending[client] = Some((id, None));
            }
            Some((id, None)) => {
                let mut replies = Vec::new();
                store.perform(&history.operations()[id].request.clone(), &mut replies, &mut Vec::new());
                order.push(id);
                pending[client] = Some((id, Some(replies)));
            }
            Some((id, Some(replies))) if rng.next_u64() % 100 >= unknown_percent => {
                history.end(time, id, Outcome::Done { revision: None, answers: replies });
            }
            Some(_) => {}
        }
    }
    (history, order)
}

fn request(rng: &mut ChaCha8Rng, number: usize, workload: Workload) -> StoreCommand {
    let small_value = |rng: &mut ChaCha8Rng| Data::from(&*format!("{}", rng.next_u64() % 5));
    let key = Data::from(&*format!(
        "k{}",
        rng.next_u64()
            % match workload {
                Workload::Register => 1,
                Workload::Store { keys } => keys,
            }
    ));
    match (workload, rng.next_u64() % 6) {
        (_, 0..2) => StoreCommand::Get { key },
        (Workload::Register, 2..4) => StoreCommand::Put { key, value: small_value(rng) },
        (Workload::Register, _) => StoreCommand::Cas { key, expected: Some(small_value(rng)), value: small_value(rng) },
        (Workload::Store { .. }, 2..5) => StoreCommand::Put { key, value: Data::from(&*format!("v{number}")) },
        (Workload::Store { .. }, _) => StoreCommand::Delete { key },
    }
}

fn generate_histories() -> Vec<(String, History)> {
    let mut histories = Vec::new();
    for (name, workload) in [("register", Workload::Register), ("store", Workload::Store { keys: 10 })] {
        for (count, clients) in [(80, 5), (400, 10), (2000, 20)] {
            histories.push((format!("{name}-{count}"), history(count as u64, count, clients, 1, workload).0));
        }
    }
    histories
}

fn measure_reported_order_replay() {
    let (history, order) = history(7, 1_000_000, 64, 0, Workload::Store { keys: 10_000 });
    let micros = median_micros(ROUNDS_LARGE, || {
        assert!(
            matches!(check_with_linearization_order(&history, &order), Verdict::Ok { .. }),
            "the order must replay"
        );
    });
    println!("replay of {} operations in their order: {:.1} ms", order.len(), micros / 1000.0);
}

fn measure_many_clients() {
    for (name, workload) in [
        ("register, five values", Workload::Register),
        ("store, one key", Workload::Store { keys: 1 }),
        ("store, 10 keys", Workload::Store { keys: 10 }),
    ] {
        let (history, _) = history(11, 5000, 40, 1, workload);
        let mut verdict = Verdict::Unknown { reason: String::new() };
        let micros = median_micros(ROUNDS_LARGE, || verdict = check(&history));
        let text = match verdict {
            Verdict::Ok { .. } => "ok",
            Verdict::Illegal(_) => "illegal",
            Verdict::Unknown { .. } => "unknown",
        };
        println!("5000 operations, 40 clients, 1 % unknown, {name}: {text} in {:.1} ms", micros / 1000.0);
    }
}
