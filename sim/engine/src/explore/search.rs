//! Breadth-first search over all states of a cluster.
//!
//! The states of one level are divided among threads. They only read the tables; what is missing there is computed in
//! between, and entered in a fixed order. So the result does not depend on the number of threads, and a violation is
//! found by a shortest path.

use super::{
    compare::{compare, revived},
    known::{Brief, Code, Key, Known, Table, key, pool_hash},
    member::{ExploredMember, Finding, Surroundings},
    oracles,
    setup::{Bootstrapped, MEMBERS_MAX, Setup},
};
use crate::{choice::mix, scenario::MessageKind};
use std::{
    collections::BTreeSet,
    fmt,
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

/// States that are expanded between two looks at the limits.
const BLOCK: usize = 1 << 16;
/// Steps that are computed at once. Their results are large.
const STEPS: usize = 1 << 12;
/// Maximum number of merged members that are kept for a comparison.
const TWINS_MAX: usize = 400;

/// A state of the cluster: members and messages as numbers of [`Known`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct State {
    members: [u32; MEMBERS_MAX],
    pool: u32,
}

/// One of the steps that are possible in a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Choice {
    pub member: usize,
    pub code: Code,
    /// The position among the results of a step that has several.
    pub variant: usize,
}

/// The way to a state: the number of the state before it, and the index of the step among those possible there.
#[derive(Clone, Copy, Debug)]
struct Way {
    from: u32,
    step: u32,
}

struct Candidate {
    key: u64,
    members: [u32; MEMBERS_MAX],
    pool: u64,
    /// The messages of the pool, as a range of [`Part::messages`].
    messages: Range<usize>,
    way: Way,
}

/// The cluster after a step.
struct Next<'a> {
    /// The position of the step among those possible in a state.
    step: u32,
    choice: Choice,
    members: [u32; MEMBERS_MAX],
    messages: &'a [u32],
    needs_check: bool,
}

/// The results of one thread.
#[derive(Default)]
struct Part {
    candidates: Vec<Candidate>,
    messages: Vec<u32>,
    missing: Vec<Key>,
    /// Messages that were forgotten, each with the state of its receiver.
    spent: Table<()>,
    /// States with missing steps.
    deferred: Vec<u32>,
    found: Option<(Way, Finding)>,
}

/// The result of a search.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Report {
    pub states: u64,
    /// The number of steps within which all states were reached.
    pub depth: u32,
    /// States that were reached and not expanded. Zero if the search is complete.
    pub left: u64,
    /// Distinct members, messages, and steps of a member.
    pub members: u64,
    pub messages: u64,
    pub steps: u64,
    pub found: Option<(Vec<Choice>, Finding)>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, depth, left, members, steps, .. } = self;
        writeln!(
            f,
            "  {states} states in up to {depth} steps, from {steps} distinct steps of {members} distinct members"
        )?;
        match (&self.found, left) {
            (Some(_), _) => Ok(()),
            (None, 0) => writeln!(f, "  complete: no behaviour within these bounds breaks a property"),
            (None, left) => writeln!(f, "  NOT complete: what follows from {left} states was not searched"),
        }
    }
}

/// Whether a search can be relied on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Check {
    /// The numbers of merged pairs compared, and of messages forgotten.
    Passed { pairs: usize, forgotten: usize },
    /// A message of this kind was forgotten too early. Search again, and keep them.
    Keep(MessageKind),
}

/// A search under way.
pub struct Search {
    setup: Setup,
    around: Surroundings,
    jobs: usize,
    pub known: Known,
    seen: Table<()>,
    ways: Vec<Way>,
    root: State,
    merges: u64,
    /// Messages that are never forgotten.
    pub kept: BTreeSet<MessageKind>,
    spent: Table<()>,
    /// Members that were merged into a known one, with the number of that one.
    twins: Vec<(u32, ExploredMember)>,
}

impl Search {
    pub fn new(setup: &Setup, jobs: usize) -> Result<Self, String> {
        let Bootstrapped { members, around } = setup.bootstrap()?;
        let mut known = Known::default();
        known.views.clone_from(&setup.views);
        let mut root = State::default();
        for (position, member) in members.into_iter().enumerate() {
            root.members[position] = known.member(member.hash(), member, setup);
        }
        known.pools.push(Default::default());
        let (seen, ways) = (Table::default(), Vec::new());
        Ok(Self {
            setup: setup.clone(),
            around,
            jobs,
            known,
            seen,
            ways,
            root,
            merges: 0,
            kept: BTreeSet::new(),
            spent: Table::default(),
            twins: Vec::new(),
        })
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Searches until everything is seen, a property is broken, or `enough` returns true.
    pub fn run(&mut self, enough: &dyn Fn(&Report) -> bool) -> Report {
        let mut report = Report::default();
        let mut level = Vec::from([self.root]);
        self.seen.insert(self.key(&self.root.members, 0), ());
        self.ways.push(Way { from: 0, step: 0 });
        let mut first = 0;
        while !level.is_empty() {
            let mut next = Vec::new();
            for (number, block) in level.chunks(BLOCK).enumerate() {
                let found = self.expand(block, first + (number * BLOCK) as u32, &mut next);
                report.states = self.ways.len() as u64;
                report.left = (level.len() - number * BLOCK - block.len() + next.len()) as u64;
                if let Some((way, finding)) = found {
                    report.found = Some((self.path(way), finding));
                }
                if report.found.is_some() || report.left > 0 && enough(&report) {
                    return self.summed_up(report);
                }
            }
            first += level.len() as u32;
            level = next;
            report.depth += u32::from(!level.is_empty());
        }
        self.summed_up(report)
    }

    fn summed_up(&mut self, mut report: Report) -> Report {
        report.members = self.known.members.len() as u64;
        report.messages = self.known.messages.len() as u64;
        report.steps = self.known.steps() as u64;
        report
    }

    /// Checks what the search relies on: that merged members behave alike, and that messages without effect stay so.
    /// The error tells how two merged members differ.
    pub fn check(&self) -> Result<Check, String> {
        let compare = |twins: &[(u32, ExploredMember)]| {
            twins.iter().try_for_each(|(into, member)| compare(&self.known, *into, member, &self.around))
        };
        in_parallel(self.jobs, &self.twins, 1, compare).into_iter().collect::<Result<(), _>>()?;
        let mut spent: Vec<Key> = self.spent.keys().copied().collect();
        spent.sort_unstable();
        Ok(match revived(&self.known, &spent, &self.around) {
            Some(message) => Check::Keep(self.known.kind(message)),
            None => Check::Passed { pairs: self.twins.len(), forgotten: spent.len() },
        })
    }

    /// Enters everything that follows from the states of `block`, the first of which has the number `first`.
    fn expand(&mut self, block: &[State], first: u32, next: &mut Vec<State>) -> Option<(Way, Finding)> {
        let mut positions: Vec<u32> = (0..block.len() as u32).collect();
        while !positions.is_empty() {
            let search = &*self;
            let parts = in_parallel(self.jobs, &positions, 256, |positions| {
                let mut part = Part::default();
                for position in positions {
                    search.follow(&block[*position as usize], first + position, *position, &mut part);
                }
                part
            });
            if let Some(found) = parts.iter().find_map(|part| part.found.clone()) {
                return Some(found);
            }
            let mut missing = Vec::new();
            positions.clear();
            for mut part in parts {
                missing.append(&mut part.missing);
                positions.append(&mut part.deferred);
                self.spent.extend(part.spent);
                for Candidate { key, members, pool, messages, way } in part.candidates {
                    if self.seen.insert(key, ()).is_none() {
                        let pool = self.known.enter_pool(pool, &part.messages[messages]);
                        self.ways.push(way);
                        next.push(State { members, pool });
                    }
                }
            }
            self.compute(missing);
        }
        None
    }

    /// Computes steps and enters their results.
    fn compute(&mut self, mut missing: Vec<Key>) {
        missing.sort_unstable();
        missing.dedup();
        for steps in missing.chunks(STEPS) {
            let (known, around) = (&self.known, &self.around);
            let compute = |keys: &[Key]| keys.iter().map(|key| known.compute(*key, around)).collect::<Vec<_>>();
            let results = in_parallel(self.jobs, steps, 8, compute);
            for (key, results) in steps.iter().zip(results.into_iter().flatten()) {
                let (merges, twins) = (&mut self.merges, &mut self.twins);
                self.known.enter(*key, results, &self.setup, &mut |known, member| {
                    *merges += 1;
                    // Samples of every phase of the search.
                    if merges.is_power_of_two() || *merges % 64 == 0 && twins.len() < TWINS_MAX {
                        twins.push((known, member));
                    }
                });
            }
        }
    }

    /// Collects the states that follow from one state, unless some steps are not known yet.
    fn follow(&self, state: &State, number: u32, position: u32, part: &mut Part) {
        let Part { candidates, messages, missing, spent, deferred, found } = part;
        let (before, mut finding) = ((candidates.len(), messages.len()), None);
        let complete = self.steps(state, missing, spent, &mut |next| {
            let pool = pool_hash(next.messages);
            let key = self.key(&next.members, pool);
            if self.briefs(&next.members).any(|brief| brief.strays) || self.seen.contains_key(&key) {
                return;
            }
            let way = Way { from: number, step: next.step };
            if next.needs_check && finding.is_none() {
                finding = self.violation_in(&next.members).map(|finding| (way, finding));
            }
            let first = messages.len();
            messages.extend_from_slice(next.messages);
            candidates.push(Candidate { key, members: next.members, pool, messages: first..messages.len(), way });
        });
        if complete {
            *found = found.take().or(finding);
        } else {
            candidates.truncate(before.0);
            messages.truncate(before.1);
            deferred.push(position);
        }
    }

    /// Calls `see` for every step from `state` that changes something. Returns false if steps are not known yet, and
    /// adds them to `missing`.
    fn steps(&self, state: &State, missing: &mut Vec<Key>, spent: &mut Table<()>, see: &mut dyn FnMut(Next)) -> bool {
        let (known, pool) = (&self.known, &self.known.pools[state.pool as usize]);
        let (before, mut step, mut messages) = (missing.len(), 0, Vec::new());
        let count = usize::from(self.setup.cluster.nodes);
        let mut act = |choices: &[(usize, Code)]| {
            let unknown = choices.iter().map(|(member, code)| key(state.members[*member], *code));
            let unknown = unknown.filter(|key| known.step_of(*key).is_none());
            let known_before = missing.len();
            missing.extend(unknown);
            if missing.len() > known_before {
                return;
            }
            let outcomes = |position: usize| {
                let (member, code) = choices[position];
                (member, known.step(state.members[member], code).expect("just seen"))
            };
            // Only the first member can have several results.
            for variant in 0..outcomes(0).1.len() {
                step += 1;
                let (mut members, mut needs_check) = (state.members, false);
                messages.clear();
                messages.extend_from_slice(&pool.messages);
                for position in 0..choices.len() {
                    let (member, outcomes) = outcomes(position);
                    let outcome = &outcomes[if position == 0 { variant } else { 0 }];
                    members[member] = outcome.next;
                    needs_check |= outcome.needs_check;
                    messages.extend(outcome.sent.iter().filter(|message| !pool.contains(**message)));
                }
                if members == state.members && messages.len() == pool.messages.len() {
                    continue;
                }
                messages[pool.messages.len()..].sort_unstable();
                messages.dedup();
                let mut position = 0;
                messages.retain(|message| {
                    position += 1;
                    let receiver = known.receiver(*message);
                    let is_settled = position <= pool.messages.len() && members[receiver] == state.members[receiver];
                    is_settled || !self.is_spent(members[receiver], *message, missing, spent)
                });
                messages.sort_unstable();
                let choice = Choice { member: choices[0].0, code: choices[0].1, variant };
                see(Next { step, choice, members, messages: &messages, needs_check });
            }
        };
        for (member, brief) in self.briefs(&state.members).enumerate() {
            let view = brief.next_view.map(Code::stand);
            let own = [view, brief.takes.then_some(Code::REQUEST), brief.writes.then_some(Code::SYNC)];
            own.into_iter().flatten().for_each(|code| act(&[(member, code)]));
        }
        for message in &pool.messages {
            let receiver = known.receiver(*message);
            act(&[(receiver, known.receive(state.members[receiver], *message))]);
        }
        let restarts: u8 = self.briefs(&state.members).map(|brief| brief.restarts).sum();
        if restarts < self.setup.crashes {
            let last = restarts + 1 == self.setup.crashes;
            for (member, brief) in self.briefs(&state.members).enumerate() {
                // The others meet the next incarnation at once.
                let restarted = Code::restarted(member, brief.restarts + 1, last);
                let others = (0..count).filter(|other| *other != member).map(|other| (other, restarted));
                act(&[(member, Code::crash(last))].into_iter().chain(others).collect::<Vec<_>>());
            }
        }
        missing.len() == before
    }

    /// Whether a message does nothing when it arrives, now and for ever. Such messages are forgotten, or they would
    /// multiply the states. That they stay without effect is an assumption, which [`Search::check`] tests.
    fn is_spent(&self, member: u32, message: u32, missing: &mut Vec<Key>, spent: &mut Table<()>) -> bool {
        let (known, brief) = (&self.known, &self.known.briefs[member as usize]);
        let code = known.receive(member, message);
        let Some(outcomes) = known.step(member, code) else {
            missing.push(key(member, code));
            return false;
        };
        let is_silent = outcomes.iter().all(|outcome| outcome.next == member && outcome.sent.is_empty());
        // Unfinished writes may change the answer. After a crash, a member learns again what it held only in memory.
        let is_over = !brief.writes
            && !self.kept.contains(&known.kind(message))
            && (brief.calm || known.is_over(message, brief.promised));
        if is_silent && is_over {
            spent.insert(key(member, code), ());
        }
        is_silent && is_over
    }

    fn briefs(&self, members: &[u32; MEMBERS_MAX]) -> impl Iterator<Item = &Brief> {
        members[..usize::from(self.setup.cluster.nodes)].iter().map(|id| &self.known.briefs[*id as usize])
    }

    fn violation_in(&self, members: &[u32; MEMBERS_MAX]) -> Option<Finding> {
        let members = members[..usize::from(self.setup.cluster.nodes)].iter();
        let members: Vec<&ExploredMember> = members.map(|id| &self.known.members[*id as usize]).collect();
        oracles::broken(&members, &self.around.quorums)
    }

    fn key(&self, members: &[u32; MEMBERS_MAX], pool: u64) -> u64 {
        members.iter().fold(pool, |key, member| mix(key ^ u64::from(*member)))
    }

    /// The steps from the beginning to the end of `way`.
    fn path(&self, way: Way) -> Vec<Choice> {
        let mut ways = Vec::from([way]);
        while let Some(way) = ways.last().filter(|way| way.from > 0) {
            ways.push(self.ways[way.from as usize]);
        }
        let (mut state, mut path) = (self.root, Vec::new());
        for way in ways.into_iter().rev() {
            let mut taken = None;
            self.steps(&state, &mut Vec::new(), &mut Table::default(), &mut |next| {
                if next.step == way.step {
                    taken = Some((next.choice, next.members, pool_hash(next.messages)));
                }
            });
            let (choice, members, pool) = taken.expect("the search has taken this step");
            path.push(choice);
            // The last state was never entered, and nothing follows from it.
            state = State { members, pool: self.known.pool(pool).unwrap_or_default() };
        }
        path
    }
}

/// Divides `items` among threads, at least `least` for each. Returns the results in order.
fn in_parallel<T: Sync, R: Send>(jobs: usize, items: &[T], least: usize, act: impl Fn(&[T]) -> R + Sync) -> Vec<R> {
    let size = items.len().div_ceil(jobs * 8).max(least);
    if jobs == 1 || items.len() <= size {
        return Vec::from([act(items)]);
    }
    let chunks: Vec<&[T]> = items.chunks(size).collect();
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let position = next.fetch_add(1, Ordering::Relaxed);
                    let Some(chunk) = chunks.get(position) else { break };
                    let result = act(chunk);
                    results.lock().expect("no thread panics here").push((position, result));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panics here");
    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}
