//! Checks that the member states which the search has merged behave alike.
//!
//! The search merges two states of a member, and explores only one of them, if their canonical forms are equal. This
//! module feeds the same events to two such states. If their successor states also have equal canonical forms and send
//! the same messages, then no later event can tell them apart either.

use super::{
    member::{Environment, ExploredMember},
    tables::{ComputedOutcome, EventCode, Key, Tables},
};
use std::collections::BTreeSet;

/// Maximum number of messages that are delivered to one pair of merged states.
const MESSAGES_MAX: usize = 24;

/// Compares the state `member` with the state that it was merged into, whose id is `kept_id`. The error names the event
/// after which they differ.
pub fn compare(tables: &Tables, kept_id: u32, member: &ExploredMember, env: &Environment) -> Result<(), String> {
    let summary = tables.summaries[kept_id as usize];
    let crash = (!member.is_crash_free()).then_some(EventCode::crash(true));
    let read = member.has_readers.then(|| EventCode::read(summary.applied.next()));
    let messages = (0..tables.messages.len() as u32).filter(|message| tables.receiver(*message) == member.position());
    let messages: Vec<u32> = messages.collect();
    // A pair receives only a subset of the messages. The subset depends on `kept_id`, so it varies between pairs.
    let stride = messages.len().div_ceil(MESSAGES_MAX).max(1);
    let deliveries = messages.iter().skip(kept_id as usize % stride).step_by(stride);
    let deliveries = deliveries.map(|message| tables.receive(kept_id, *message));
    for code in summary.local_events().chain(crash).chain(read).chain(deliveries) {
        let event = tables.event(code);
        let [one, other] = [&tables.members[kept_id as usize], member].map(|member| tables.results(member, code, env));
        if one.len() != other.len() || one.iter().zip(&other).any(|(one, other)| !is_alike(one, other)) {
            let text = format!("{} and a member merged into it differ after {event:?}", member.id());
            return Err(difference(&one, &other).map_or(text.clone(), |difference| format!("{text}: {difference}")));
        }
    }
    Ok(())
}

/// The search prunes a message whose delivery has no effect. This function checks that such a message also has no
/// effect in every later state of its receiver. `pruned` holds, in ascending order, the deliveries that had no effect:
/// each key names a member state and a message. Returns a message that does have an effect later, if there is one.
pub fn wrongly_pruned(tables: &Tables, pruned: &[Key], env: &Environment) -> Option<u32> {
    let successors = tables.successors();
    let mut worklist: Vec<(u32, u32)> =
        pruned.iter().map(|key| ((key >> 32) as u32, EventCode(*key as u32).message())).collect();
    let mut seen: BTreeSet<(u32, u32)> = worklist.iter().copied().collect();
    while let Some((member_id, message)) = worklist.pop() {
        for next in successors.get(&member_id).into_iter().flatten().filter(|next| **next != member_id) {
            if !seen.insert((*next, message)) {
                continue;
            }
            let code = tables.receive(*next, message);
            let has_no_effect = match tables.step(*next, code) {
                Some(outcomes) => outcomes.iter().all(|outcome| outcome.next == *next && outcome.sent.is_empty()),
                None => {
                    let (member, results) =
                        (&tables.members[*next as usize], tables.results(&tables.members[*next as usize], code, env));
                    results.iter().all(|result| result.canonical_hash == member.hash() && result.sent.is_empty())
                }
            };
            if !has_no_effect {
                return Some(message);
            }
            worklist.push((*next, message));
        }
    }
    None
}

fn is_alike(one: &ComputedOutcome, other: &ComputedOutcome) -> bool {
    let sent = |computed: &ComputedOutcome| {
        let mut hashes: Vec<u64> = computed.sent.iter().map(|(hash, _)| *hash).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    };
    one.canonical_hash == other.canonical_hash && sent(one) == sent(other)
}

/// The first difference between two results.
fn difference(one: &[ComputedOutcome], other: &[ComputedOutcome]) -> Option<String> {
    let (one, other) = one.iter().zip(other).find(|(one, other)| !is_alike(one, other))?;
    if one.canonical_hash == other.canonical_hash {
        return Some(format!("one sends {:?}, the other {:?}", one.sent, other.sent));
    }
    let (one, other) = (one.member.canonical_form(), other.member.canonical_form());
    let common_len = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
    let excerpt =
        |text: &str| text.get(common_len.saturating_sub(60)..(common_len + 40).min(text.len())).map(str::to_string);
    Some(format!("\"{}\" and \"{}\"", excerpt(&one)?, excerpt(&other)?))
}
