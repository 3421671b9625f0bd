//! Tests of how a client identifies its cluster, whatever answers at the given endpoints.

use super::*;
use alloc::vec;
use expect_test::expect;

/// A foreign cluster with one member.
const FOREIGN: ClusterFacts = ClusterFacts { id: ClusterId(9), members: 1, quorum: 1 };

/// The behaviour of an endpoint.
#[derive(Clone, Copy, Debug)]
enum Endpoint {
    /// A member of the given cluster, whose members are listed with the addresses `PREFIX0`, `PREFIX1` and so on.
    Member(u8, ClusterFacts, &'static str),
    /// A member whose cluster is not bootstrapped yet.
    NotBootstrapped,
    /// Connections are refused.
    Down,
    /// Connections are accepted, and no answer ever comes.
    Silent,
}

use Endpoint::{Down, Member, NotBootstrapped, Silent};

/// Runs a client for up to half a minute. Returns the cluster to which its read is sent, or the reason why it was not
/// sent.
fn chosen_cluster(given: &[(&str, Endpoint)]) -> Result<u128, String> {
    let addresses: Vec<String> = given.iter().map(|(address, _)| address.to_string()).collect();
    let mut rig = Harness::undecided(addresses, options());
    rig.submit(1, Access::Read, Span::secs(30));
    let mut seen = 0;
    loop {
        let new_output = rig.script[seen..].to_string();
        seen = rig.script.len();
        for line in new_output.lines() {
            let connect_to = line.strip_prefix("  connect e").map(|endpoint| endpoint.parse::<usize>().unwrap());
            if let Some(endpoint) = connect_to {
                match given[endpoint].1 {
                    Down => _ = rig.down(endpoint),
                    Silent => _ = rig.connect(endpoint),
                    NotBootstrapped => _ = rig.connect(endpoint).introduce(endpoint, 0, None, vec![]),
                    Member(node, cluster, prefix) => {
                        let members = (0..cluster.members).map(|node| (node, format!("{prefix}{node}"))).collect();
                        rig.connect(endpoint).introduce(endpoint, node, Some(cluster), members);
                    }
                }
            }
            if let Some((_, why)) = line.split_once("o1 not done: ") {
                return Err(why.to_string());
            }
        }
        if let Some((endpoint, request)) = rig.sent.iter().find(|(_, request)| !is_members_request(request)) {
            let Member(_, cluster, _) = given[endpoint.0].1 else { panic!("{request:?} is sent to nobody") };
            return Ok(cluster.id.0);
        }
        if rig.script.len() == seen {
            rig.wake();
        }
    }
}

/// Whichever endpoint is asked first, the client must choose `cluster`, or no cluster if that is `None`.
fn assert_chooses(given: &[(&str, Endpoint)], cluster: Option<ClusterFacts>) {
    let mut given = given.to_vec();
    for _ in 0..given.len() {
        given.rotate_left(1);
        let chosen = chosen_cluster(&given);
        assert_eq!(chosen.as_ref().ok(), cluster.map(|cluster| cluster.id.0).as_ref(), "{given:?}: {chosen:?}");
    }
}

#[test]
fn foreign_single_member_cluster_is_not_chosen() {
    let ours = |node| Member(node, OURS, "a");
    let foreign = Member(0, FOREIGN, "a");
    assert_chooses(&[("a0", foreign), ("a1", ours(1)), ("a2", ours(2))], Some(OURS));
    for other in [Down, Silent, NotBootstrapped] {
        assert_chooses(&[("a0", foreign), ("a1", ours(1)), ("a2", other)], Some(OURS));
        for third in [Down, Silent, NotBootstrapped] {
            assert_chooses(&[("a0", foreign), ("a1", other), ("a2", third)], None);
        }
    }
    // Two foreign clusters are not chosen either.
    let another = Member(0, ClusterFacts { id: ClusterId(8), ..FOREIGN }, "b");
    assert_chooses(&[("a0", foreign), ("a1", another), ("a2", ours(2))], Some(OURS));
    assert_chooses(&[("a0", foreign), ("a1", another), ("a2", Down)], None);
}

#[test]
fn foreign_cluster_at_one_of_three_endpoints_is_not_chosen() {
    let foreign = Member(0, ClusterFacts { id: ClusterId(9), ..OURS }, "b");
    assert_chooses(&[("b0", foreign), ("a1", Member(1, OURS, "a")), ("a2", Silent)], Some(OURS));
    assert_chooses(&[("a0", foreign), ("a1", Member(1, OURS, "a")), ("a2", Silent)], Some(OURS));
    assert_chooses(&[("a0", foreign), ("a1", Down), ("a2", Silent)], None);
}

#[test]
fn single_endpoint_accepts_any_cluster() {
    assert_chooses(&[("a0", Member(0, FOREIGN, "a"))], Some(FOREIGN));
    assert_chooses(&[("load-balancer", Member(2, OURS, "a"))], Some(OURS));
    assert_chooses(&[("a0", Member(0, FOREIGN, "x")), ("a0", Member(0, FOREIGN, "x"))], Some(FOREIGN));
}

#[test]
fn a_cluster_with_a_quorum_that_answers_is_chosen_whatever_addresses_it_has() {
    let alias = |node| Member(node, OURS, "10.0.0.");
    for third in [alias(2), Down, Silent] {
        assert_chooses(&[("n0", alias(0)), ("n1", alias(1)), ("n2", third)], Some(OURS));
        // One member is given by the address that the cluster lists, or by two addresses.
        assert_chooses(&[("10.0.0.0", alias(0)), ("n1", alias(1)), ("n2", third)], Some(OURS));
        assert_chooses(&[("n0", alias(0)), ("10.0.0.0", alias(0)), ("n1", alias(1)), ("n2", third)], Some(OURS));
        assert_chooses(&[("load-balancer", third), ("n0", alias(0)), ("n1", alias(1)), ("n2", Down)], Some(OURS));
        assert_chooses(&[("n0", alias(0)), ("n2", third)], Some(OURS));
    }
    let one = Member(0, FOREIGN, "127.0.0.");
    assert_chooses(&[("localhost", one), ("127.0.0.0", one)], Some(FOREIGN));
    assert_chooses(&[("n0", Member(0, FOREIGN, "a")), ("n1", alias(1)), ("n2", alias(2))], Some(OURS));
    // No quorum answers, so nothing could be committed there, and the endpoints might belong to any cluster.
    assert_chooses(&[("n0", alias(0)), ("n1", Down), ("n2", Silent)], None);
}

#[test]
fn small_phase2_quorum_needs_fewer_responses() {
    let five = ClusterFacts { members: 5, quorum: 2, ..OURS };
    let alias = |node| Member(node, five, "10.0.0.");
    let down = ["n2", "n3", "n4"].map(|name| (name, Down));
    assert_chooses(&[&[("n0", alias(0)), ("n1", alias(1))], &down[..]].concat(), Some(five));
}

#[test]
fn error_names_the_cluster_of_each_endpoint() {
    let foreign = Member(0, FOREIGN, "a");
    assert_eq!(
        chosen_cluster(&[("a0", foreign), ("a1", Down), ("a2", Silent)]).unwrap_err(),
        "the endpoints are not known to be of one cluster: a0 belongs to cluster 00000000000000000000000000000009, \
         which has 1 member; a1 does not answer; a2 does not answer. Name endpoints of one cluster only, or start the \
         members that do not answer"
    );
    let (alias, other) = (Member(1, OURS, "x"), Member(0, ClusterFacts { id: ClusterId(2), ..OURS }, "y"));
    let why = chosen_cluster(&[("n0", alias), ("n1", other)]).unwrap_err();
    let both = ["n0 belongs to cluster 00000000000000000000000000000001, which has 3 members; n1 belongs", "0002, "];
    assert!(both.iter().all(|part| why.contains(part)), "{why}");
    assert_eq!(
        chosen_cluster(&[("a0", NotBootstrapped), ("a1", Down)]).unwrap_err(),
        "the cluster is not bootstrapped yet, which takes all of its members: a0 belongs to no cluster yet; a1 does \
         not answer"
    );
    assert_eq!(chosen_cluster(&[("a0", Silent), ("a1", Down)]).unwrap_err(), "no member answered in time");
}

/// The foreign member answers first, and even answers a request that it never received.
#[test]
fn unconfirmed_member_gets_no_requests_and_is_ignored() {
    let mut rig = Harness::undecided(addresses(2), options());
    rig.read(1).connect(0);
    let answer = ClientResponse::Read { tag: 1, revision: Revision(1), payload: Bytes::from_static(b"lie") };
    rig.receive(0, "o1 read", answer);
    rig.introduce(0, 0, Some(FOREIGN), owned(&[(0, "a0"), (1, "trap")]));
    rig.connect(1).introduce(1, 1, Some(OURS), owned(&[(0, "a0"), (1, "a1"), (2, "a2")])).value(1, 1);
    rig.check(expect![[r#"
        > submit o1 Read
          connect e0
        > e0 is up
          e0 <- members (2)
        > e0 says o1 read
          (Ignored(Unasked))
        > e0 says n0 of cluster 9 of 1
          disconnect e0
          (Moved { to: EndpointId(1), redirected: false })
          connect e1
        > e1 is up
          e1 <- members (3)
        > e1 says n1 of cluster 1 of 3
          (Identified { endpoint: EndpointId(1), node: n1 })
          e2 is at a2
          e1 <- read (1): p1
        > e1 says o1 read
          o1 done at 9: v
    "#]]);
}

#[test]
fn a_client_stays_with_its_cluster_when_another_one_answers_at_a_members_address() {
    let mut rig = Harness::new(2);
    rig.read(0).up(0).value(0, 0);
    // n0 dies, n1 is down, and a cluster with one member is bootstrapped at n0's address.
    rig.down(0);
    rig.script.clear();
    rig.submit(1, Access::Read, Span::millis(300));
    rig.call(1).down(1).call(0).connect(0).introduce(0, 0, Some(FOREIGN), owned(&[(0, "a0")]));
    rig.pass(Span::millis(300));
    let why = "a0 belongs to cluster 00000000000000000000000000000009: a client stays with its first cluster until";
    assert!(rig.script.contains(why), "{}", rig.script);
    assert!(!rig.script.contains("e0 <- read"), "{}", rig.script);
    // n0 returns, and is found there again.
    rig.script.clear();
    rig.read(2).call(1).down(1).reach(0).value(0, 2);
    rig.check(expect![[r#"
        > submit o2 Read
          connect e1
        > e1 is down
          (Moved { to: EndpointId(0), redirected: false })
        > wake
          connect e0
        > e0 is up as n0
          e0 <- read (5): p2
        > e0 says o2 read
          o2 done at 9: v
    "#]]);
}

#[test]
fn joined_client_uses_the_given_cluster() {
    let mut rig = Harness::undecided(addresses(1), options());
    rig.client.join(OURS.id);
    rig.client.join(FOREIGN.id);
    rig.read(1).connect(0).introduce(0, 0, Some(FOREIGN), vec![]);
    assert_eq!(rig.client.cluster(), Some(OURS.id));
    assert!(rig.sent.iter().all(|(_, request)| is_members_request(request)), "{}", rig.script);
}
