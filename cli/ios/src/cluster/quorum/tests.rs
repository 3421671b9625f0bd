//! Tests of the output of `ios quorum` for planned clusters.

use super::*;
use clap::Parser;
use expect_test::{Expect, expect};
use iosdb_core::{Configuration, ConfigurationSpec, Options};

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    quorum: Quorum,
}

/// Describes a planned cluster. `members` lists each member as `ZONE:ROLE`, separated by spaces. Their ids are 1, 2 and
/// so on.
fn plan(quorum: &str, members: &str, options: &str) -> Result<ClusterSurvival, CommandError> {
    let placements = || (1..).map(NodeId).zip(members.split(' ').map(|placement| placement.split_once(':').unwrap()));
    let spec = ConfigurationSpec {
        members: placements().map(|(id, _)| id).collect(),
        roles: placements().map(|(id, (_, role))| (id, role.parse().unwrap())).collect(),
        quorum: quorum.parse().unwrap(),
        ..ConfigurationSpec::default()
    };
    let layout =
        Layout::new(Configuration::new(spec).unwrap(), placements().map(|(id, (zone, _))| (id, zone.to_owned())));
    let command = Command::parse_from(["quorum", "ios.toml"].into_iter().chain(options.split_whitespace()));
    plan::with_delays(layout, &Options::default(), &command.quorum)
}

fn assert_report(cluster: &ClusterSurvival, expect: Expect) {
    expect.assert_eq(&(to_lines(cluster).join("\n") + "\n"));
}

const DISTANT_COPY: &str = "west:voter west:voter west:voter east:reader east:reader east:reader";

#[test]
fn a_distant_copy_costs_nothing_and_is_behind() {
    let mut cluster = plan("majority", DISTANT_COPY, "--round-trip east/west=60ms --sync 2ms,east=10ms").unwrap();
    assert_report(
        &cluster,
        expect![[r#"
            lose any 1 member              goes on
            lose 2 members, such as n1 n2  stops; a takeover loses the last writes
            lose east                      goes on
            lose west                      stops; a takeover loses the last writes (east is 40 ms behind)
            a write takes 2.2 ms in west, 62 ms in east
        "#]],
    );
    assert_eq!(to_json(&cluster)["writes"][0]["takes_ns"], json!({ "west": 2_200_000, "east": 62_200_000 }));
    cluster.lags = (4..7).map(|id| (NodeId(id), Nanos::secs(id.into()))).collect();
    cluster.down.insert(NodeId(3), "it does not answer");
    assert_report(
        &cluster,
        expect![[r#"
            n3 counts as lost: it does not answer
            lose 1 more member, such as n1  stops; a takeover loses the last writes
            lose east                       goes on
            lose west                       stops; a takeover loses the last writes (east is 4000 ms behind)
            a write takes 2.2 ms in west, 62 ms in east
        "#]],
    );
}

#[test]
fn each_effect_of_a_failure_is_described() {
    let pairs = "a:preferred b:voter c:voter d:voter";
    let far = "--round-trip a/b=10ms,c/d=10ms,a/c=80ms,a/d=80ms,b/c=80ms,b/d=80ms";
    assert_report(
        &plan("non-strict-majority", pairs, far).unwrap(),
        expect![[r#"
            lose any 1 member              goes on
            lose 2 members, such as n1 n2  stops once it needs a new leader; a takeover loses the last writes
            lose a                         goes on
            lose b                         goes on
            lose c                         goes on
            lose d                         goes on
            a write takes 11 ms in a, 21 ms in b, 91 ms in c, 91 ms in d
        "#]],
    );
    assert_report(
        &plan("fixed:3", "a:voter a:voter b:voter b:voter", "--round-trip a/b=9ms").unwrap(),
        expect![[r#"
            lose any 1 member                 goes on
            lose 2 members, such as n1 n2     stops without loss
            lose 3 members, such as n1 n2 n3  stops; a takeover loses the last writes
            lose a                            stops without loss
            lose b                            stops without loss
            a write takes 10 ms in a, 19 ms in b while a leads
            a write takes 10 ms in b, 19 ms in a while b leads
        "#]],
    );
    assert_report(
        &plan("majority", ":voter", "--sync 3ms").unwrap(),
        expect![[r#"
            lose 1 member, such as n1  stops; only a backup is left
            a write takes 3.0 ms at n1
        "#]],
    );
}

#[test]
fn delays_must_fit_the_zones() {
    for (members, options, expected) in [
        (DISTANT_COPY, "--sync 1ms", "add --round-trip west/east=TIME"),
        (DISTANT_COPY, "--scenario", "add --round-trip west/east=TIME"),
        (
            DISTANT_COPY,
            "--round-trip east/wets=1ms",
            "\"east/wets\" does not name two zones; the zones are: east, west",
        ),
        (DISTANT_COPY, "--round-trip east/west=1ms --sync north=1ms", "\"north\" does not name a zone"),
        ("a:voter :voter", "--sync 1ms", "n2 has no zone"),
    ] {
        let error = plan("majority", members, options).err().unwrap();
        assert!(error.exit == Exit::Usage && error.message.contains(expected), "{options}: {error}");
    }
}

/// `sim/cli/tests/cli.rs` replays the file.
#[test]
fn a_rehearsal_loses_each_zone_in_turn() {
    let members = "west:preferred west:preferred east:voter east:voter rest:tiebreaker";
    let options = "--round-trip east/west=30ms,east/rest=50ms,rest/west=70ms --sync east=3ms";
    let text = scenario::scenario_text(&plan("majority", members, options).unwrap()).unwrap();
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../../sim/cli/tests/rehearsal.ios")]
        .assert_eq(&text);
}

#[test]
fn a_rehearsal_numbers_the_members_from_zero_and_has_the_same_leader() {
    let mut cluster = plan("explicit:q2=1+3/q1=3", ":voter :voter :voter", "--scenario").unwrap();
    cluster.leader = Some(NodeId(3));
    let text = scenario::scenario_text(&cluster).unwrap();
    for expected in ["quorum=explicit:q2=0+2/q1=2 ", "zone-n3=n2,c2", "transfer leader n2"] {
        assert!(text.contains(expected), "{text}");
    }
}
