//! Random calls of the services that Ios offers in addition to etcd's. The web console uses these services.

use super::{Driver, calls::Method};
use crate::oracles::{Query, console::Undo};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, UnixTime};
use iosdb_gateway::messages::iospb as pb;
use iosdb_sim::{Random, internals::store_model::KeyGroup};
use iosdb_store::{
    ChangeQuery, Keys, Measure, Operation, SizeQuery, encode_list,
    locks::{LeaseCursor, LeaseQuery},
};
use prost::Message;
use std::fmt::Debug;

fn or_default(value: u32, default: u32) -> u32 {
    if value == 0 { default } else { value }
}

impl Driver<'_> {
    pub(super) fn call_console(&mut self, client: u8, rng: &mut Random) {
        let prefix = Bytes::from(*rng.pick(&["k", "k0", "etcd/", "etcd/k1", "~"]));
        let limit = rng.below(4) as u32;
        match rng.below(10) {
            0 | 1 => self.call_changes(client, prefix, limit, rng),
            2 => {
                let time =
                    UnixTime(self.world.oracles.model.model.state().steady_time().0.saturating_sub(rng.below(999)));
                let call = ("/iospb.History/Revision", pb::RevisionRequest { time_ms: time.0.cast_signed() });
                self.call_read::<pb::RevisionResponse>(client, call, Operation::RevisionAt { time });
            }
            3 => self.call_sizes(client, prefix, limit, rng),
            4 => self.describe_leases(client, limit),
            5 => self.call::<pb::LocksResponse>(client, Method::unary("/iospb.Holders/Locks"), &[()], Query::ListLocks),
            6 => self.call::<pb::WhoAmIResponse>(client, Method::unary("/iospb.Identity/WhoAmI"), &[()], Query::WhoAmI),
            _ => self.call_undo(client, rng),
        }
    }

    /// Calls a method that the gateway translates into the read `operation`, against which the oracle checks the reply.
    fn call_read<R: Message + Default + Debug>(
        &mut self,
        client: u8,
        (path, request): (&'static str, impl Message + Debug),
        operation: Operation<'_>,
    ) {
        let query = Query::Read { operation: encode_list(&[operation]), rows_max: u32::MAX };
        self.call::<R>(client, Method::unary(path), &[request], query);
    }

    fn call_changes(&mut self, client: u8, key: Bytes, limit: u32, rng: &mut Random) {
        let revision = self.request_generator(client, rng).revision().cast_unsigned();
        let mut end = Vec::new();
        let before_revision = *rng.pick(&[0, revision]);
        let cursor = *rng.pick(&[0, 0, 0, 5]);
        let prefix = !rng.one_in(3);
        let value_bytes = rng.below(3) as u32;
        let change_query = ChangeQuery {
            keys: if prefix { Keys::with_prefix(&key, b"", &mut end) } else { Keys::One(&key) },
            first: Revision(0),
            last: Revision(if before_revision == 0 { u64::MAX } else { before_revision - 1 }),
            newest_first: true,
            cursor: (cursor > 0).then_some(cursor),
            limit: or_default(limit, 100),
            value_bytes: or_default(value_bytes, 4096),
            previous: true,
        };
        let request = pb::HistoryRequest { key: key.clone(), prefix, before_revision, cursor, limit, value_bytes };
        self.call_read::<pb::HistoryResponse>(
            client,
            ("/iospb.History/Changes", request),
            Operation::Changes(change_query),
        );
    }

    fn call_sizes(&mut self, client: u8, prefix: Bytes, limit: u32, rng: &mut Random) {
        let measure = *rng.pick(&[Measure::Children, Measure::History { depth: 1 }, Measure::Matches(b"1")]);
        let read =
            Operation::Sizes(SizeQuery { prefix: &prefix, measure, cursor: b"", limit: or_default(limit, 1000) });
        let prefix = prefix.clone();
        let cursor = Bytes::new();
        if let Measure::Matches(text) = measure {
            let request = pb::SearchRequest { prefix, cursor, limit, text: text.to_vec().into() };
            self.call_read::<pb::SizesResponse>(client, ("/iospb.Usage/Search", request), read);
        } else {
            let request = pb::DuRequest { prefix, cursor, limit, history: measure != Measure::Children };
            self.call_read::<pb::SizesResponse>(client, ("/iospb.Usage/Du", request), read);
        }
    }

    fn describe_leases(&mut self, client: u8, limit: u32) {
        let lease_query = LeaseQuery { locks: None, from: LeaseCursor { lease: LeaseId::NONE, key: b"" } };
        let path = "/iospb.Holders/Leases";
        let request = pb::LeasesRequest { limit: limit.into(), cursor: 0 };
        let query = Query::Read {
            operation: encode_list(&[Operation::DescribeLeases(lease_query)]),
            rows_max: or_default(limit, 1000),
        };
        self.call::<pb::LeasesResponse>(client, Method::unary(path), &[request], query);
    }

    fn call_undo(&mut self, client: u8, rng: &mut Random) {
        let mut generator = self.request_generator(client, rng);
        let first = generator.revision();
        let executed = generator.executed;
        let last_revision = *rng.pick(&[0, executed]);
        let dry_run = rng.one_in(3);
        let with_leases = rng.one_in(2);
        let workload = &self.world.scenario.workload;
        let (mut key, group): (&[u8], _) = match workload.shared_keys && workload.random_clients > 0 {
            true => (b"~", KeyGroup::RANDOM),
            false => (b"etcd/k", KeyGroup::ETCD),
        };
        let cursor = Bytes::new();
        let is_revert = first > 1 && rng.one_in(2);
        let last = if last_revision == 0 && !is_revert { first } else { last_revision };
        let mut prefix = true;
        let mut deleted = false;
        if workload.varies_arguments {
            if rng.one_in(2) {
                key = *rng.pick(group.keys);
                prefix = is_revert || rng.one_in(2);
            }
            deleted = !is_revert && rng.one_in(4);
        }
        let undo = Undo { key, is_prefix: prefix, is_deletions_only: deleted, first, last, is_dry_run: dry_run };
        let query = Query::Undo(undo);
        let key = Bytes::from(key);
        if is_revert {
            let to_revision = first - 1;
            let request = pb::RevertRequest { prefix: key, to_revision, last_revision, with_leases, dry_run, cursor };
            self.call::<pb::UndoResponse>(client, Method::unary("/iospb.Undo/Revert"), &[request], query);
        } else {
            let revision = first;
            let request =
                pb::UndoRequest { revision, last_revision, key, prefix, deleted, with_leases, dry_run, cursor };
            self.call::<pb::UndoResponse>(client, Method::unary("/iospb.Undo/Undo"), &[request], query);
        }
    }
}
