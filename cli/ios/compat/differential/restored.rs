//! The differential test on restored servers. Ios and etcd restore the same snapshot. Ios chooses a new revision, and
//! `etcdutl` is told to raise the revision of etcd to the same number, so that all later responses can be compared.

use super::{
    Comparison, GRANT, RANGE, RESPONSES_HEADING, SETTINGS, all_keys, corners::watch_all, env_number,
    generator::operation, server::Server,
};
use crate::{
    etcd_import::Etcd,
    fixture::{Cluster, assert_success, unique_loopback_address},
    tools::tool,
};
use iosdb_gateway::messages::etcdserverpb::{
    AuthStatusResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
    SnapshotResponse, TxnRequest, WatchCreateRequest, request_op::Request,
};
use std::{collections::BTreeMap, fs};

/// The server that writes the snapshot.
#[derive(Clone, Copy)]
pub enum Source {
    Ios = 0,
    Etcd = 1,
}

/// The keys and the granted TTL of each lease of a server, by lease id.
fn leases_of(server: &mut Server) -> BTreeMap<i64, (Vec<bytes::Bytes>, i64)> {
    let listed = server.call::<LeaseLeasesResponse>("Lease/LeaseLeases", &[()]).unwrap().remove(0);
    let mut leases = BTreeMap::new();
    for id in listed.leases.iter().map(|lease| lease.id) {
        let request = [LeaseTimeToLiveRequest { id, keys: true }];
        let mut lease = server.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", &request).unwrap().remove(0);
        lease.keys.sort();
        leases.insert(id, (lease.keys, lease.granted_ttl));
    }
    leases
}

impl Comparison {
    /// Starts two new servers from a snapshot of `source`. They stop when the returned `(Etcd, Cluster)` is dropped.
    pub fn restore(&mut self, source: Source, seed: u64) -> (Self, (Etcd, Cluster)) {
        // `etcdutl` counts from the newest key in the snapshot, so that key must have the current revision.
        self.put_plain("barrier", "", 0);
        let chunks = self.servers[source as usize].call::<SnapshotResponse>("Maintenance/Snapshot", &[()]).unwrap();
        let mut cluster = Cluster::prepare(1, SETTINGS);
        let file = cluster.root.path().join("snapshot.db");
        fs::write(&file, chunks.into_iter().flat_map(|chunk| chunk.blob).collect::<Vec<u8>>()).unwrap();

        fs::remove_dir_all(cluster.data(0)).unwrap();
        let mut restore = cluster.command(&["restore", file.to_str().unwrap(), "--id", "0"]);
        assert_success(&restore.arg("--data").arg(cluster.data(0)).output().unwrap());
        cluster.start_member(0);
        let mut revision = 0;
        crate::fixture::eventually("the restored cluster has chosen its revision", || {
            // This call needs no user.
            let status = Server::connect(cluster.etcd_address(0)).call::<AuthStatusResponse>("Auth/AuthStatus", &[()]);
            revision = status.map_or(0, |responses| responses[0].header.unwrap().revision);
            revision > self.generator.revision
        });

        let host = unique_loopback_address();
        let peer_url = format!("http://{host}:2380");
        let mut restore = tool("etcdutl");
        restore.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(cluster.root.path().join("etcd"));
        restore.args(["--mark-compacted", "--bump-revision", &(revision - self.generator.revision).to_string()]);
        restore.args(["--initial-cluster", &format!("default={peer_url}"), "--initial-advertise-peer-urls", &peer_url]);
        assert_success(&restore.output().unwrap());
        let etcd = Etcd::start(host, cluster.root.path());

        let mut restored = Self::connect(seed, &cluster, &etcd);
        restored.generator.revision = revision;
        restored.generator.compacted_revision = revision;
        (restored, (etcd, cluster))
    }

    /// Tests reads, watches and compactions at the revisions that a client remembers from before the restore, and at
    /// those around the first one after it. `old_revision` is the revision of the snapshot.
    fn check_revisions_around_the_restore(&mut self, old_revision: i64) {
        let first = self.generator.revision;
        for revision in [1, old_revision - 1, old_revision, old_revision + 1, first - 1, first, first + 1] {
            let range = RangeRequest { key: "barrier".into(), revision, ..Default::default() };
            self.range(&range);
            let success = vec![operation(Request::RequestRange(range))];
            self.transaction(&TxnRequest { success, ..Default::default() });
            let key = "barrier".into();
            self.create_watch(&WatchCreateRequest {
                key,
                start_revision: revision,
                prev_kv: true,
                ..Default::default()
            });
            self.compact(revision);
        }
        self.await_and_compare_events();
    }

    /// Compares the restored keys and leases, apart from the ids of the leases. Then revokes the leases, and compacts,
    /// so that no later response contains one of their ids.
    fn compare_and_revoke_restored_leases(&mut self) {
        let [ios_leases, etcd_leases] = self.servers.each_mut().map(|server| {
            let mut leases = Vec::from_iter(leases_of(server).into_iter().map(|(id, content)| (content, id)));
            leases.sort();
            leases
        });
        assert!(!etcd_leases.is_empty() && ios_leases.len() == etcd_leases.len(), "{ios_leases:?} {etcd_leases:?}");
        let [mut ios_keys, etcd_keys] = self.call::<RangeResponse>(RANGE, &all_keys()).map(Result::unwrap);
        let mut etcd_id_by_ios_id = BTreeMap::from([(0, 0)]);
        for ((ios_content, ios_id), (etcd_content, etcd_id)) in ios_leases.into_iter().zip(etcd_leases) {
            self.assert_same(&"a restored lease", &ios_content, &etcd_content);
            etcd_id_by_ios_id.insert(ios_id, etcd_id);
            for (server, id) in self.servers.iter_mut().zip([ios_id, etcd_id]) {
                server.call::<LeaseRevokeResponse>("Lease/LeaseRevoke", &[LeaseRevokeRequest { id }]).unwrap();
            }
        }
        for pair in &mut ios_keys.kvs {
            pair.lease = etcd_id_by_ios_id[&pair.lease];
        }
        self.assert_same(&"the restored keys", &ios_keys, &etcd_keys);
        self.await_and_compare_events();
        self.compact(self.generator.revision);
    }
}

#[test]
fn responses_are_the_same_after_a_restore() {
    let seed = env_number("IOS_DIFFERENTIAL_SEED", 1);
    let (mut original, _original_servers) = Comparison::start(seed);
    original.create_watch(&watch_all(0));
    original.send_random_requests(300);
    original.call_expecting_equal::<LeaseGrantResponse>(GRANT, &LeaseGrantRequest { id: 20, ttl: 5000 });
    original.put_plain("leased", "", 20);

    let (mut restored, _servers) = original.restore(Source::Etcd, seed + 1);
    // The first watch gets the id 0, and is never cancelled.
    restored.create_watch(&WatchCreateRequest { prev_kv: false, ..watch_all(0) });
    restored.check_revisions_around_the_restore(original.generator.revision);
    restored.compare_and_revoke_restored_leases();
    restored.check_lease_ttls();
    restored.send_random_requests(env_number("IOS_DIFFERENTIAL_REQUESTS", 1000));
    restored.compare_whole_state();
    println!("seed {seed}: {} calls after the restore; differences: {:#?}", restored.call_count, restored.differences);
    restored.assert_no_unlisted_difference(RESPONSES_HEADING);
}
