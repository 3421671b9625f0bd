//! Clients that run [undo](iosdb_store::undo) between their random requests.

use super::{Driver, State, generate_key_group, revert::Revert, undo_oracle::PagedPlan};
use crate::{
    coverage::CoveragePoint,
    store_model::{KeyGroup, StoreModel},
    system_under_test::Random,
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Revision,
    client::{Outcome, WhyNotDone},
};
use iosdb_store::{
    Keys, Operation, ReplyError, encode_list,
    locks::{LeaseCursor, LeaseQuery},
    undo::{Applier, Planner, Scope},
};

/// A client sends at most this many requests as part of undos, in addition to its ordinary random requests.
const REQUESTS_MAX: u64 = 40;

#[derive(Clone, Debug, Default)]
pub struct UndoClient {
    pub request_count: u64,
    undo: Option<Undo>,
}

#[derive(Clone, Debug)]
struct Undo {
    plan: Plan,
    applier: Applier,
    /// The undo waits for the outcome of the client's request with this number.
    awaited_request: u64,
}

#[derive(Clone, Debug)]
enum Plan {
    /// Each page is applied before the next one is read, as in the gateway.
    Paged(Planner, PagedPlan),
    /// The whole plan is read first, as in `ios revert`.
    Revert(Box<Revert>),
}

impl Plan {
    fn scope(&self) -> Scope {
        match self {
            Plan::Paged(planner, _) => planner.scope(),
            Plan::Revert(revert) => revert.scope(),
        }
    }

    fn request(&self) -> Option<Bytes> {
        match self {
            Plan::Paged(planner, _) => planner.request(),
            Plan::Revert(revert) => revert.request(),
        }
    }
}

impl UndoClient {
    /// Whether an undo is in progress. The client then sends its next request without a pause.
    pub fn is_busy(&self) -> bool {
        self.undo.is_some() && self.request_count < REQUESTS_MAX
    }
}

impl Undo {
    /// Generates an undo of some of the latest changes of `keys`. Returns `None` if these keys have no changes.
    /// With `revert_group`, the undo may be a revert of patterns in that group.
    fn generate(
        random: &mut Random,
        model: &StoreModel,
        keys: Keys<'static>,
        revert_group: Option<KeyGroup>,
    ) -> Option<Self> {
        let end = model.state().revision.next();
        let recent = model.changes_in(Revision(0), end).iter().rev().filter(|change| keys.contains(&change.after.key));
        let first = recent.take(1 + random.below(6) as usize).last()?.revision;
        let last = *random.pick(&[first, first, Revision(first.0.midpoint(end.0)), Revision(0)]);
        let scope = Scope { first, last, deletions_only: random.below(4) == 0, with_leases: random.below(2) == 0 };
        let plan = match revert_group {
            Some(group) if random.below(2) == 0 => Plan::Revert(Box::new(Revert::generate(random, group, first))),
            _ => Plan::Paged(Planner::new(keys, scope), PagedPlan::new(keys)),
        };
        Some(Self { plan, applier: Applier::new(&Bytes::new()), awaited_request: 0 })
    }

    fn on_plan_reply(&mut self, revision: Revision, reply: &Bytes) -> Result<(), ReplyError> {
        match &mut self.plan {
            Plan::Paged(planner, plan) => {
                let page = planner.on_reply(revision, reply)?;
                plan.add_page(&page);
                self.applier = Applier::new(&page);
                Ok(())
            }
            Plan::Revert(revert) => revert.on_reply(revision, reply),
        }
    }

    /// Builds an interfering request, which changes a key that the undo is about to write.
    fn interfering_request(&self, random: &mut Random) -> Option<Bytes> {
        self.applier.request()?;
        let key = self.applier.steps().find(|step| step.action.writes())?.key;
        let operations = [Operation::AllowRewrites, Operation::put(key, b"newer"), Operation::delete(key)];
        Some(encode_list(&operations[..2 + random.below(2) as usize]).into())
    }
}

/// Generates one key of `group`, a range between two of its keys, or a range up to its end.
fn generate_range(random: &mut Random, group: KeyGroup) -> Keys<'static> {
    let first = random.below(group.keys.len() as u64 - 1) as usize;
    let end = *random.pick(&group.keys[first + 1..]);
    match random.below(8) {
        0 => Keys::One(random.pick::<&[u8]>(group.keys)),
        1..3 => Keys::Between(group.keys[first], end),
        3..5 => Keys::Between(group.keys[0], end),
        _ => group.starting_at(group.keys[first / 2]),
    }
}

impl Driver<'_> {
    pub(super) fn runs_undos(&self, client_id: u8) -> bool {
        self.world.scenario.workload.undo && (client_id == 0 || self.sends_random_requests(client_id))
    }

    /// Generates the client's request with this number: a step of an undo, a write that interferes with an undo, or a
    /// listing of leases. Returns `None` if the client should send an ordinary random request.
    pub(super) fn next_undo_request(&mut self, client_id: u8, number: u64) -> Option<Bytes> {
        let mut random = Random::new(self.world.choose, client_id, !(number as u32));
        let group = generate_key_group(&self.world.scenario, KeyGroup::RANDOM, &mut random);
        if self.client(client_id).undo_client.request_count == REQUESTS_MAX {
            return None;
        }
        let varies_arguments = self.world.scenario.workload.varies_arguments;
        let keys = if varies_arguments {
            generate_range(&mut random, group)
        } else {
            group.starting_at(group.keys[random.below(3) as usize])
        };
        if self.client(client_id).undo_client.undo.is_none() && random.below(5) == 0 {
            let revert_group = self.world.scenario.workload.revert.then_some(group);
            self.client(client_id).undo_client.undo =
                Undo::generate(&mut random, &self.world.oracles.model.model, keys, revert_group);
            if varies_arguments
                && let Some(Undo { plan: Plan::Revert(revert), .. }) = &mut self.client(client_id).undo_client.undo
            {
                revert.writes_per_transaction = 1 + random.below(6) as usize;
            }
        }
        let client = &mut self.client(client_id).undo_client;
        let Some(undo) = &mut client.undo else {
            let locks = *random.pick(&[None, Some(Keys::ALL), Some(Keys::ALL), Some(keys)]);
            let from = LeaseCursor { lease: *random.pick(&[0, 0, 0, 1 << 59].map(LeaseId)), key: keys.first() };
            let listing = Operation::DescribeLeases(LeaseQuery { locks, from });
            return (random.below(16) == 0).then(|| encode_list(&[listing]).into());
        };
        client.request_count += 1;
        if let Some(request) = undo.interfering_request(&mut random).filter(|_| random.below(4) == 0) {
            return Some(request);
        }
        let Some((_, request)) = undo.applier.request() else {
            undo.awaited_request = number;
            return undo.plan.request();
        };
        // Timeouts alone would rarely make the undo resend a request, so the client also ignores one outcome in six.
        if random.below(6) > 0 {
            undo.awaited_request = number;
        }
        let scope = undo.plan.scope();
        self.world.check(|state: &mut State, event| state.undo_check.on_request(event, &request, scope));
        Some(request)
    }

    pub(super) fn on_undo_outcome(&mut self, client_id: u8, number: u64, outcome: &Outcome) {
        let slot = &mut self.client(client_id).undo_client.undo;
        let Some(mut undo) = slot.take_if(|undo| undo.awaited_request == number) else { return };
        let is_applying = undo.applier.request().is_some();
        let result = match outcome {
            Outcome::Done { revision, reply } if is_applying => undo.applier.on_reply(*revision, reply),
            Outcome::Done { revision, reply } => undo.on_plan_reply(*revision, reply),
            Outcome::NotDone { reason: WhyNotDone::Refused(_) } => return,
            Outcome::NotDone { .. } | Outcome::Unknown { .. } => Ok(()),
        };
        if let Plan::Paged(planner, plan) = &undo.plan
            && !is_applying
            && planner.request().is_none()
        {
            self.world
                .check(|state: &mut State, event| state.undo_check.check_paged_plan(event, plan, planner.scope()));
        }
        let is_page_done = undo.applier.request().is_none();
        if is_applying && is_page_done {
            self.world.outcome.coverage.insert(CoveragePoint::UndoApplied);
            for step in undo.applier.steps() {
                self.world.check(|state: &mut State, event| {
                    state.undo_check.check_reported_step(event, &step, undo.plan.scope())
                });
            }
        }
        if let Plan::Revert(revert) = &mut undo.plan
            && is_page_done
            && revert.request().is_none()
        {
            if !is_applying {
                self.world.check(|state: &mut State, event| state.undo_check.check_revert_plan(event, revert));
            }
            undo.applier = Applier::for_one_transaction(&revert.next_transaction().unwrap_or_default());
        }
        if result.is_ok() && (undo.applier.request().is_some() || undo.plan.request().is_some()) {
            self.client(client_id).undo_client.undo = Some(undo);
        }
    }
}
