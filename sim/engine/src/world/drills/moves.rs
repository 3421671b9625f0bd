//! A client of etcd moves the members one by one, with `MemberUpdate`. Each move must succeed at any member, and then
//! show at all of them. No other member may get the same address. The last one is only announced, with
//! `MemberAdd`, and is removed in the end.

use super::{
    configuration_of,
    costs::{Cluster, Delays, Etcd, Protocol},
};
use crate::subject::Random;
use iosdb_core::{
    NodeId, Options, QuorumSpec, Span,
    audit::{self, AuditResult},
};
use iosdb_gateway::messages::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest,
};

const MEMBERS: u8 = 3;
const UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";

fn run(random: &mut Random) -> AuditResult {
    let [client, member, sync] = [(); 3].map(|()| Span::micros(10 + random.below(5000)));
    let configuration = configuration_of(MEMBERS, QuorumSpec::Majority);
    let cluster = &mut Cluster::start(&configuration, Options::default(), Delays { client, member, sync });
    cluster.leader()?;
    let clients: Vec<_> = (0..MEMBERS).map(|id| Etcd::connect(cluster, NodeId(id), false)).collect::<Result<_, _>>()?;
    let add = MemberAddRequest { peer_ur_ls: vec!["http://new:1".to_owned()], is_learner: random.one_in(2) };
    random.pick(&clients).call::<()>(cluster, "/etcdserverpb.Cluster/MemberAdd", add)?;
    let last = u64::from(MEMBERS) + 1;
    for id in 1..=last {
        let urls = vec![format!("http://{}:{id}", random.pick(&["10.0.0.1", "[fe80::1]", "ios-1.example"]))];
        let update = |id| MemberUpdateRequest { id, peer_ur_ls: urls.clone() };
        random.pick(&clients).call::<()>(cluster, UPDATE, update(id))?;
        let (client, list) = (random.pick(&clients), MemberListRequest { linearizable: true });
        let MemberListResponse { members, .. } = client.call(cluster, "/etcdserverpb.Cluster/MemberList", list)?;
        audit::compare("address after a move", members.get(id as usize - 1).map(|it| &it.peer_ur_ls), Some(&urls))?;
        let add = MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: false };
        let is_shared = client.call::<()>(cluster, UPDATE, update(id % last + 1)).is_ok()
            || client.call::<()>(cluster, "/etcdserverpb.Cluster/MemberAdd", add).is_ok();
        audit::require(!is_shared, "two members get the same address")?;
    }
    let MemberRemoveResponse { members, .. } =
        random.pick(&clients).call(cluster, "/etcdserverpb.Cluster/MemberRemove", MemberRemoveRequest { id: last })?;
    audit::compare("members after a cancellation", members.len(), MEMBERS.into())
}

#[test]
fn members_move_to_new_addresses() {
    for seed in 0..3 {
        assert_eq!(run(&mut Random::new(crate::choice::Chooser::new(seed), 0, 0)), Ok(()), "seed {seed}");
    }
}
