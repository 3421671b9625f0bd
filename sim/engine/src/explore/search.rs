//! Breadth-first search over all states of a cluster.
//!
//! The states at each depth are divided among threads. The threads read the [`Tables`] of known member states, messages
//! and steps, but never write them. Missing entries are computed between the parallel passes, and inserted in a fixed
//! order. So the result does not depend on the number of threads, and a violation is reached by a shortest path.
//!
//! A *step of a member* is one event in one state of that member; the tables hold its results. A *step of the cluster*
//! is an edge of the search: normally one step of one member. A crash is one step of every member.

use super::{
    compare::{compare, wrongly_pruned},
    member::{Environment, ExploredMember, Finding},
    oracles,
    setup::{InitialCluster, MEMBERS_MAX, Setup},
    tables::{EventCode, Key, MemberSummary, Table, Tables, key, pool_hash},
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

/// The number of states expanded between two checks of the limits.
const STATES_PER_BLOCK: usize = 1 << 16;
/// The number of member steps that are computed together. It is limited because their results are large.
const STEPS_PER_CHUNK: usize = 1 << 12;
/// Limit on the number of samples in `Search::merged_samples`, which [`Search::check`] compares.
const MERGED_SAMPLES_MAX: usize = 400;

/// A state of the cluster. The member states and the pool of sent messages are stored as their ids in [`Tables`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct ClusterState {
    members: [u32; MEMBERS_MAX],
    pool: u32,
}

/// One of the steps that are possible in a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Choice {
    pub member: usize,
    pub code: EventCode,
    /// Which result is taken, if the step has several possible results.
    pub variant: usize,
}

/// An edge of the search tree: the number of the parent state, and the step's position among the parent's steps.
#[derive(Clone, Copy, Debug)]
struct Edge {
    from: u32,
    step: u32,
}

/// A successor state that a thread has found. It is added to the search unless an equal state was added first.
struct Candidate {
    state_hash: u64,
    members: [u32; MEMBERS_MAX],
    pool_hash: u64,
    /// The messages of the pool, as a range of [`WorkerResult::messages`].
    messages: Range<usize>,
    edge: Edge,
}

/// The cluster after a step.
struct Successor<'a> {
    /// The position of the step among those enabled in the parent state.
    step: u32,
    choice: Choice,
    members: [u32; MEMBERS_MAX],
    messages: &'a [u32],
    needs_check: bool,
}

/// The results of one thread.
#[derive(Default)]
struct WorkerResult {
    candidates: Vec<Candidate>,
    messages: Vec<u32>,
    /// Member steps that are not computed yet.
    missing: Vec<Key>,
    /// Messages that were pruned because they have no effect, each with the state of its receiver.
    pruned: Table<()>,
    /// States that must be expanded later, because some of their steps are missing. Each is a position in the block.
    deferred: Vec<u32>,
    found: Option<(Edge, Finding)>,
}

/// The result of a search.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Report {
    pub states: u64,
    /// The search depth: every visited state was reached within this many steps.
    pub depth: u32,
    /// The number of states that were reached but not expanded. Zero if the search is complete.
    pub unexpanded_states: u64,
    /// The numbers of distinct member states, messages, and member steps.
    pub members: u64,
    pub messages: u64,
    pub steps: u64,
    pub counterexample: Option<(Vec<Choice>, Finding)>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, depth, unexpanded_states, members, steps, .. } = self;
        writeln!(
            f,
            "  {states} states in up to {depth} steps, built from {members} member states and {steps} member steps"
        )?;
        match (&self.counterexample, unexpanded_states) {
            (Some(_), _) => Ok(()),
            (None, 0) => writeln!(f, "  complete: no behaviour within these bounds breaks a property"),
            (None, unexpanded_states) => {
                writeln!(f, "  NOT complete: the successors of {unexpanded_states} states were not searched")
            }
        }
    }
}

/// The result of checking the assumptions of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Check {
    /// The assumptions hold. The fields count the compared pairs of merged member states, and the pruned messages.
    Passed { merged_pairs: usize, pruned_messages: usize },
    /// A message of this kind was pruned too early. The search must be repeated without pruning this kind.
    DisablePruning(MessageKind),
}

/// A search in progress.
pub struct Search {
    setup: Setup,
    env: Environment,
    jobs: usize,
    pub tables: Tables,
    seen: Table<()>,
    edges: Vec<Edge>,
    root: ClusterState,
    merges: u64,
    /// Kinds of messages that are never pruned.
    pub unprunable_kinds: BTreeSet<MessageKind>,
    pruned: Table<()>,
    /// Samples of member states that were merged into an equivalent known state, each with the id of that known state.
    merged_samples: Vec<(u32, ExploredMember)>,
}

impl Search {
    pub fn new(setup: &Setup, jobs: usize) -> Result<Self, String> {
        let InitialCluster { members, env } = setup.bootstrap()?;
        let mut tables = Tables::default();
        tables.views.clone_from(&setup.views);
        let mut root = ClusterState::default();
        for (position, member) in members.into_iter().enumerate() {
            root.members[position] = tables.insert_member(member.hash(), member, setup);
        }
        tables.pools.push(Default::default());
        let (seen, edges) = (Table::default(), Vec::new());
        Ok(Self {
            setup: setup.clone(),
            env,
            jobs,
            tables,
            seen,
            edges,
            root,
            merges: 0,
            unprunable_kinds: BTreeSet::new(),
            pruned: Table::default(),
            merged_samples: Vec::new(),
        })
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    /// Searches until all states are visited, a property is violated, or `should_stop` returns true.
    pub fn run(&mut self, should_stop: &dyn Fn(&Report) -> bool) -> Report {
        let mut report = Report::default();
        let mut level = Vec::from([self.root]);
        self.seen.insert(self.state_hash(&self.root.members, 0), ());
        self.edges.push(Edge { from: 0, step: 0 });
        let mut level_start = 0;
        while !level.is_empty() {
            let mut next_level = Vec::new();
            for (block_index, block) in level.chunks(STATES_PER_BLOCK).enumerate() {
                let found = self.expand(block, level_start + (block_index * STATES_PER_BLOCK) as u32, &mut next_level);
                report.states = self.edges.len() as u64;
                report.unexpanded_states =
                    (level.len() - block_index * STATES_PER_BLOCK - block.len() + next_level.len()) as u64;
                if let Some((edge, finding)) = found {
                    report.counterexample = Some((self.path(edge), finding));
                }
                if report.counterexample.is_some() || report.unexpanded_states > 0 && should_stop(&report) {
                    return self.with_totals(report);
                }
            }
            level_start += level.len() as u32;
            level = next_level;
            report.depth += u32::from(!level.is_empty());
        }
        self.with_totals(report)
    }

    fn with_totals(&mut self, mut report: Report) -> Report {
        report.members = self.tables.members.len() as u64;
        report.messages = self.tables.messages.len() as u64;
        report.steps = self.tables.step_count() as u64;
        report
    }

    /// Checks the assumptions of the search: member states that were merged as equivalent behave alike, and pruned
    /// messages never have an effect. The error describes how two merged states differ.
    pub fn check(&self) -> Result<Check, String> {
        let compare = |merged_samples: &[(u32, ExploredMember)]| {
            merged_samples.iter().try_for_each(|(kept_id, member)| compare(&self.tables, *kept_id, member, &self.env))
        };
        in_parallel(self.jobs, &self.merged_samples, 1, compare).into_iter().collect::<Result<(), _>>()?;
        let mut pruned: Vec<Key> = self.pruned.keys().copied().collect();
        pruned.sort_unstable();
        Ok(match wrongly_pruned(&self.tables, &pruned, &self.env) {
            Some(message) => Check::DisablePruning(self.tables.kind(message)),
            None => Check::Passed { merged_pairs: self.merged_samples.len(), pruned_messages: pruned.len() },
        })
    }

    /// Adds the new successors of all states in `block` to `next`. The first state of the block has the number `first`.
    fn expand(&mut self, block: &[ClusterState], first: u32, next: &mut Vec<ClusterState>) -> Option<(Edge, Finding)> {
        let mut positions: Vec<u32> = (0..block.len() as u32).collect();
        while !positions.is_empty() {
            let search = &*self;
            let parts = in_parallel(self.jobs, &positions, 256, |positions| {
                let mut part = WorkerResult::default();
                for position in positions {
                    search.add_successors(&block[*position as usize], first + position, *position, &mut part);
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
                self.pruned.extend(part.pruned);
                for Candidate { state_hash, members, pool_hash, messages, edge } in part.candidates {
                    if self.seen.insert(state_hash, ()).is_none() {
                        let pool = self.tables.intern_pool(pool_hash, &part.messages[messages]);
                        self.edges.push(edge);
                        next.push(ClusterState { members, pool });
                    }
                }
            }
            self.compute(missing);
        }
        None
    }

    /// Computes the missing steps and stores their results in the tables.
    fn compute(&mut self, mut missing: Vec<Key>) {
        missing.sort_unstable();
        missing.dedup();
        for steps in missing.chunks(STEPS_PER_CHUNK) {
            let (tables, env) = (&self.tables, &self.env);
            let compute = |keys: &[Key]| keys.iter().map(|key| tables.compute(*key, env)).collect::<Vec<_>>();
            let results = in_parallel(self.jobs, steps, 8, compute);
            for (key, results) in steps.iter().zip(results.into_iter().flatten()) {
                let (merges, merged_samples) = (&mut self.merges, &mut self.merged_samples);
                self.tables.insert_step(*key, results, &self.setup, &mut |kept_id, member| {
                    *merges += 1;
                    // Samples are taken throughout the search, not only at its beginning.
                    if merges.is_power_of_two() || *merges % 64 == 0 && merged_samples.len() < MERGED_SAMPLES_MAX {
                        merged_samples.push((kept_id, member));
                    }
                });
            }
        }
    }

    /// Collects the successors of one state, or defers the state if some of its steps are not computed yet. `number`
    /// identifies the state in the whole search, and `position` is the state's position in its block.
    fn add_successors(&self, state: &ClusterState, number: u32, position: u32, part: &mut WorkerResult) {
        let WorkerResult { candidates, messages, missing, pruned, deferred, found } = part;
        let (old_lens, mut finding) = ((candidates.len(), messages.len()), None);
        let is_complete = self.visit_steps(state, missing, pruned, &mut |next| {
            let pool_hash = pool_hash(next.messages);
            let state_hash = self.state_hash(&next.members, pool_hash);
            let is_out_of_bounds = self.summaries(&next.members).any(|summary| summary.is_out_of_bounds);
            if is_out_of_bounds || self.seen.contains_key(&state_hash) {
                return;
            }
            let edge = Edge { from: number, step: next.step };
            if next.needs_check && finding.is_none() {
                finding = self.violation_in(&next.members).map(|finding| (edge, finding));
            }
            let first = messages.len();
            messages.extend_from_slice(next.messages);
            let range = first..messages.len();
            candidates.push(Candidate { state_hash, members: next.members, pool_hash, messages: range, edge });
        });
        if is_complete {
            *found = found.take().or(finding);
        } else {
            candidates.truncate(old_lens.0);
            messages.truncate(old_lens.1);
            deferred.push(position);
        }
    }

    /// Calls `visit` for every step from `state` that changes something. If some steps are not computed yet, adds them
    /// to `missing` and returns false.
    fn visit_steps(
        &self,
        state: &ClusterState,
        missing: &mut Vec<Key>,
        pruned: &mut Table<()>,
        visit: &mut dyn FnMut(Successor),
    ) -> bool {
        let (tables, pool) = (&self.tables, &self.tables.pools[state.pool as usize]);
        let (missing_at_start, mut step, mut messages) = (missing.len(), 0, Vec::new());
        let member_count = usize::from(self.setup.cluster.nodes);
        let mut try_step = |events: &[(usize, EventCode)]| {
            let uncomputed = events.iter().map(|(member, code)| key(state.members[*member], *code));
            let uncomputed = uncomputed.filter(|key| tables.step_by_key(*key).is_none());
            let missing_before = missing.len();
            missing.extend(uncomputed);
            if missing.len() > missing_before {
                return;
            }
            let outcomes = |position: usize| {
                let (member, code) = events[position];
                (member, tables.step(state.members[member], code).expect("every step is computed at this point"))
            };
            // Only the first member in `events` can have several results.
            for variant in 0..outcomes(0).1.len() {
                step += 1;
                let (mut members, mut needs_check) = (state.members, false);
                messages.clear();
                messages.extend_from_slice(&pool.messages);
                for position in 0..events.len() {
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
                    let receiver = tables.receiver(*message);
                    let already_checked =
                        position <= pool.messages.len() && members[receiver] == state.members[receiver];
                    already_checked || !self.can_prune(members[receiver], *message, missing, pruned)
                });
                messages.sort_unstable();
                let choice = Choice { member: events[0].0, code: events[0].1, variant };
                visit(Successor { step, choice, members, messages: &messages, needs_check });
            }
        };
        for (member, summary) in self.summaries(&state.members).enumerate() {
            let events = summary.local_events().chain(self.read_event(&state.members, summary));
            events.for_each(|code| try_step(&[(member, code)]));
        }
        for message in &pool.messages {
            let receiver = tables.receiver(*message);
            try_step(&[(receiver, tables.receive(state.members[receiver], *message))]);
        }
        let restarts: u8 = self.summaries(&state.members).map(|summary| summary.restarts).sum();
        if restarts < self.setup.crashes {
            let is_last_crash = restarts + 1 == self.setup.crashes;
            for (member, summary) in self.summaries(&state.members).enumerate() {
                // The other members learn of the new incarnation at once.
                let restarted = EventCode::restarted(member, summary.restarts + 1, is_last_crash);
                let others = (0..member_count).filter(|other| *other != member).map(|other| (other, restarted));
                try_step(&[(member, EventCode::crash(is_last_crash))].into_iter().chain(others).collect::<Vec<_>>());
            }
        }
        missing.len() == missing_at_start
    }

    /// The read that a client can send to `reader`, if any. If no member has executed more of the log than `reader`
    /// has, the read cannot be stale. Such a read is explored only if another read may follow, because the later read
    /// might wrongly share the earlier read's confirmation of leadership.
    fn read_event(&self, members: &[u32; MEMBERS_MAX], reader: &MemberSummary) -> Option<EventCode> {
        let reads: u8 = self.summaries(members).map(|summary| summary.reads).sum();
        let later_reads_max = self.setup.reads.checked_sub(reads + 1)?;
        let must_see = self.summaries(members).map(|summary| summary.last_executed).max()?;
        (later_reads_max > 0 || reader.applied < must_see).then(|| EventCode::read(must_see))
    }

    /// Whether a message has no effect on arrival, now or later. Such messages are pruned, because they would multiply
    /// the number of states. [`Search::check`] tests the assumption that they never regain an effect.
    fn can_prune(&self, member_id: u32, message: u32, missing: &mut Vec<Key>, pruned: &mut Table<()>) -> bool {
        let (tables, summary) = (&self.tables, &self.tables.summaries[member_id as usize]);
        let code = tables.receive(member_id, message);
        let Some(outcomes) = tables.step(member_id, code) else {
            missing.push(key(member_id, code));
            return false;
        };
        let has_no_effect = outcomes.iter().all(|outcome| outcome.next == member_id && outcome.sent.is_empty());
        // Pending disk writes could change the message's effect. So could a crash, because the member must then relearn
        // what it held only in memory.
        let is_obsolete = !summary.is_writing
            && !self.unprunable_kinds.contains(&tables.kind(message))
            && (summary.crash_free || tables.is_obsolete(message, summary.promised));
        if has_no_effect && is_obsolete {
            pruned.insert(key(member_id, code), ());
        }
        has_no_effect && is_obsolete
    }

    fn summaries(&self, members: &[u32; MEMBERS_MAX]) -> impl Iterator<Item = &MemberSummary> {
        members[..usize::from(self.setup.cluster.nodes)].iter().map(|id| &self.tables.summaries[*id as usize])
    }

    fn violation_in(&self, members: &[u32; MEMBERS_MAX]) -> Option<Finding> {
        let members = members[..usize::from(self.setup.cluster.nodes)].iter();
        let members: Vec<&ExploredMember> = members.map(|id| &self.tables.members[*id as usize]).collect();
        oracles::first_violation(&members, &self.env.quorums)
    }

    fn state_hash(&self, members: &[u32; MEMBERS_MAX], pool_hash: u64) -> u64 {
        members.iter().fold(pool_hash, |hash, member| mix(hash ^ u64::from(*member)))
    }

    /// The steps from the initial state to the state that `edge` leads to.
    fn path(&self, edge: Edge) -> Vec<Choice> {
        let mut edges = Vec::from([edge]);
        while let Some(edge) = edges.last().filter(|edge| edge.from > 0) {
            edges.push(self.edges[edge.from as usize]);
        }
        let (mut state, mut path) = (self.root, Vec::new());
        for edge in edges.into_iter().rev() {
            let mut taken = None;
            self.visit_steps(&state, &mut Vec::new(), &mut Table::default(), &mut |next| {
                if next.step == edge.step {
                    taken = Some((next.choice, next.members, pool_hash(next.messages)));
                }
            });
            let (choice, members, pool) = taken.expect("the search has taken this step");
            path.push(choice);
            // The pool of the last state can be missing from the tables. That is harmless, because no step follows.
            state = ClusterState { members, pool: self.tables.pool(pool).unwrap_or_default() };
        }
        path
    }
}

/// Divides `items` among threads, in chunks of at least `min_chunk` items. Returns the results in order.
fn in_parallel<T: Sync, R: Send>(
    jobs: usize,
    items: &[T],
    min_chunk: usize,
    work: impl Fn(&[T]) -> R + Sync,
) -> Vec<R> {
    let size = items.len().div_ceil(jobs * 8).max(min_chunk);
    if jobs == 1 || items.len() <= size {
        return Vec::from([work(items)]);
    }
    let chunks: Vec<&[T]> = items.chunks(size).collect();
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let position = next.fetch_add(1, Ordering::Relaxed);
                    let Some(chunk) = chunks.get(position) else { break };
                    let result = work(chunk);
                    results.lock().expect("no thread panics here").push((position, result));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panics here");
    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}
