//! Zones and roles on real processes, and the commands of `docs/operations/sites.md`.

use crate::{
    copies::assert_exit_and_output,
    fixture::{
        Cluster, IOS, clean_environment, connect, eventually, exit_code_and_output,
        http::{HttpResponse, get, send_request},
        members::{join_as_learner, members_with_role},
        pages::{marked_blocks, read_repository_file},
    },
};
use iosdb_core::message::ReportedRole;
use rustix::process::Signal;
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

const PAGE: &str = "docs/operations/sites.md";
/// The result of [`placements`] for the page's layout "One site and a copy".
const SITE_AND_COPY_PLACEMENTS: &str =
    "0 preferred west, 1 preferred west, 2 preferred west, 3 reader east, 4 reader east, 5 reader east";

/// Starts a cluster with the page's layout "One site and a copy", in which all members have the key `a`.
fn start_site_and_copy() -> Cluster {
    let page = read_repository_file(PAGE);
    let file = page.split("```toml\n").nth(2).unwrap().split("```").next().unwrap();
    let mut cluster = Cluster::prepare_with_config(6, |hosts| {
        let hosts = hosts.iter().enumerate();
        hosts.fold(file.into(), |text, (id, host)| {
            text.replace(&format!("\"10.0.{}.{}:", id / 3 + 1, id % 3 + 1), &format!("\"{host}:"))
        })
    });
    (0..6).for_each(|id| cluster.start_member(id));
    cluster.ios(&["put", "a", "1"]);
    cluster.ios(&["health", "--wait"]);
    cluster
}

fn run(cluster: &Cluster, line: &str) -> String {
    cluster.ios(&Vec::from_iter(line.trim_start_matches("ios ").split_whitespace()))
}

/// Formats the id, the role and the zone of each JSON row. `id_field` is the name of the field that holds the id.
fn format_placements(rows: &Value, id_field: &str) -> String {
    let row = |row: &Value| format!("{} {} {}", row[id_field], row["member_role"], row["zone"]).replace('"', "");
    Vec::from_iter(rows.as_array().unwrap().iter().map(row)).join(", ")
}

fn placements(cluster: &Cluster) -> String {
    format_placements(&serde_json::from_str(&run(cluster, "member ls -o json")).unwrap(), "id")
}

fn await_leader(cluster: &Cluster, ids: &[u8]) {
    let leads = |id: &u8| cluster.status(*id).is_some_and(|status| status.role == ReportedRole::Leader);
    eventually(&format!("one of {ids:?} leads"), || ids.iter().any(leads));
}

/// Calls etcd's JSON API at a member, and returns the response. The call must succeed.
fn call_gateway(cluster: &Cluster, id: u8, method: &str, body: &str) -> Value {
    let HttpResponse { status, body: response, .. } =
        send_request(cluster.client_address(id), &format!("POST /v3/{method}"), "", body.as_bytes());
    assert_eq!(status, 200, "{method} at n{id}: {}", String::from_utf8_lossy(&response));
    serde_json::from_slice(&response).unwrap()
}

#[test]
fn documented_layouts_survive_the_documented_failures() {
    let blocks = marked_blocks::<6>(PAGE);
    let dir = tempfile::tempdir().unwrap();
    for pair in blocks.chunks(2) {
        fs::write(dir.path().join("ios.toml"), &pair[0]).unwrap();
        let transcript = pair[1].replace("\\\n", "");
        let (line, expected) = transcript.strip_prefix("$ ios ").unwrap().split_once('\n').unwrap();
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        assert_eq!(
            exit_code_and_output(command.args(line.split_whitespace()).current_dir(&dir)),
            (0, expected.to_owned())
        );
    }
}

#[test]
fn a_new_member_gets_the_role_in_its_own_file() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    let id = cluster.add_machine();
    cluster.edit_config(|text| text + "role = \"reader\"\n");
    cluster.start_with_empty_data(id, &[]);
    eventually("it has read its file", || cluster.status(id).is_some());
    cluster.edit_config(|text| text.replace("role = \"reader\"\n", ""));
    assert_exit_and_output(&cluster, "member add 3", 0, "the role reader");
}

#[test]
fn roles_and_zones_are_set_in_one_epoch_and_shown_everywhere() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    assert_exit_and_output(&cluster, "member set west=reader", 2, "The members are n0, n1, n2, and none has a zone");
    assert_exit_and_output(
        &cluster,
        "member set n0 n1 --zone west",
        0,
        "n1 has the role voter in the zone west\nepoch 1 ",
    );
    assert_exit_and_output(
        &cluster,
        "member set west=tiebreaker n1=preferred",
        0,
        "the role preferred in the zone west\nepoch 2 ",
    );
    assert_exit_and_output(&cluster, "member set n1=preferred", 0, "epoch 2 ");
    for (arguments, code, reason) in [
        (
            "wets=voter",
            2,
            "\"wets\" is neither a member nor a zone. The members are n0, n1, n2, and the zones are west",
        ),
        ("n2=reader", 4, "no failure of a member, instead of 1; pass --force to continue anyway"),
        ("n7=voter", 2, "\"n7\" is neither a member nor a zone"),
        ("n0=witness", 2, "write preferred, voter, tiebreaker or reader"),
        ("n0", 2, "write n0=ROLE, or add --zone ZONE"),
        ("n0 --zone n1", 2, "would be taken for a member"),
        ("west=reader n2=reader --force", 4, "every member is a reader"),
    ] {
        assert_exit_and_output(&cluster, &format!("member set {arguments}"), code, reason);
    }
    join_as_learner(&mut cluster);
    assert_exit_and_output(
        &cluster,
        "member add 3 --role reader --zone east",
        0,
        "and the role reader in the zone east",
    );
    let expected = "0 tiebreaker west, 1 preferred west, 2 voter null, 3 reader east";
    await_leader(&cluster, &[1]);
    cluster.ios(&["health", "--wait"]);
    assert_eq!(placements(&cluster), expected);
    assert_eq!(format_placements(&serde_json::from_str(&run(&cluster, "status -o json")).unwrap(), "node"), expected);

    // The other members report the role and zone of a member that is down.
    cluster.kill(3);
    let mut overview = Value::Null;
    eventually("a survey of n0 misses n3", || {
        overview = serde_json::from_str(&get(cluster.http_address(0), "/overview").1).unwrap();
        overview["members"][3]["silence"].is_string()
    });
    assert_eq!(
        format_placements(&overview["members"], "name"),
        "n0 tiebreaker west, n1 preferred west, n2 voter null, n3 reader east"
    );
    for command in ["status -o table", "member ls -o table"] {
        let (_, table) = exit_code_and_output(&mut cluster.command(&Vec::from_iter(command.split(' '))));
        let rows = Vec::from_iter(table.lines());
        assert!(rows[0].ends_with("ZONE") && rows[2].contains("leader (preferred)"), "{table}");
        assert!(rows[4].contains("reader") && rows[4].ends_with("east"), "{table}");
    }
}

#[test]
fn role_change_that_reduces_fault_tolerance_is_rejected_without_force() {
    let mut cluster = start_site_and_copy();
    // Each of these two concurrent changes alone leaves three voters, but both together would leave only two.
    let concurrent_changes =
        ["n0=reader", "n1=reader"].map(|change| cluster.command(&["member", "set", change, "n3=voter"]).spawn());
    let successes =
        concurrent_changes.into_iter().filter_map(|child| child.unwrap().wait().unwrap().success().then_some(()));
    assert_eq!((successes.count(), members_with_role(&cluster, &["reader"]).len()), (1, 3));

    cluster.kill(4);
    eventually("the leader misses n4", || {
        let rows: Value = serde_json::from_str(&run(&cluster, "member ls -o json")).unwrap();
        rows[4]["silent_ms"].as_u64().is_some_and(|silent_ms| silent_ms > 2000)
    });
    assert_exit_and_output(&cluster, "member set n3=reader n4=voter", 4, "while n4 does not respond");
}

#[test]
fn the_leader_returns_to_a_preferred_member() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["health", "--wait"]);
    // A preferred member that has just lost the leadership would wait 30 seconds before it takes it back. A new epoch
    // resets that delay.
    cluster.kill(2);
    run(&cluster, "member set n2=preferred n1=tiebreaker");
    await_leader(&cluster, &[0]);
    cluster.start_member(2);
    await_leader(&cluster, &[2]);
    cluster.ios(&["health", "--wait"]);
    cluster.signal(2, Signal::TERM);
    await_leader(&cluster, &[0]);
}

#[test]
fn reader_serves_etcd_clients_and_is_not_needed_for_commits() {
    let mut cluster = Cluster::prepare_with_config(2, |hosts| {
        let tables = hosts.iter().zip(0..).map(|(host, id)| iosdb_harness::Addresses::on_host(*host).member_table(id));
        tables.collect::<String>() + "role = \"reader\"\n"
    });
    (0..2).for_each(|id| cluster.start_member(id));
    cluster.ios(&["health", "--wait"]);
    let mut watch = connect(cluster.etcd_address(1));
    let body = r#"{"create_request": {"key": "YQ=="}}"#;
    write!(watch, "POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut lines = BufReader::new(watch).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    for (version, (writer, reader)) in (1..).zip([(0, 1), (1, 0)].repeat(10)) {
        call_gateway(&cluster, writer, "kv/put", r#"{"key": "YQ=="}"#);
        let read = call_gateway(&cluster, reader, "kv/range", r#"{"key": "YQ=="}"#);
        assert_eq!(read["kvs"][0]["version"], version.to_string());
        assert!(lines.any(|line| line.contains(&format!(r#""version":"{version}""#))));
    }
    assert!(!call_gateway(&cluster, 1, "cluster/member/list", "{}").to_string().contains("isLearner"));
    cluster.signal(1, Signal::STOP);
    call_gateway(&cluster, 0, "kv/put", r#"{"key": "YQ=="}"#);
    cluster.signal(1, Signal::CONT);
    assert_eq!(call_gateway(&cluster, 1, "kv/range", r#"{"key": "YQ=="}"#)["kvs"][0]["version"], "21");
}

#[test]
fn planned_switch_moves_votes_and_leader_to_the_other_site_and_back() {
    let [command] = marked_blocks(PAGE);
    let mut cluster = start_site_and_copy();
    assert_eq!(placements(&cluster), SITE_AND_COPY_PLACEMENTS);
    let should_stop = AtomicBool::new(false);
    let write = || {
        // The limit of 2000 writes stops this thread if the main thread panics before it sets the flag.
        let writes = (0..2000_u32).take_while(|_| !should_stop.load(Ordering::Relaxed));
        writes.inspect(|count| _ = call_gateway(&cluster, (count % 6) as u8, "kv/put", r#"{"key": "Yg=="}"#)).count()
    };
    let count = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        run(&cluster, &command);
        await_leader(&cluster, &[3, 4, 5]);
        run(&cluster, "member set west=preferred east=reader");
        await_leader(&cluster, &[0, 1, 2]);
        should_stop.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    assert_eq!(call_gateway(&cluster, 3, "kv/range", r#"{"key": "Yg=="}"#)["kvs"][0]["version"], count.to_string());
    assert_eq!(placements(&cluster), SITE_AND_COPY_PLACEMENTS);
    // The old site may be shut down as soon as the command has returned.
    run(&cluster, &command);
    (0..3).for_each(|id| cluster.kill(id));
    assert_eq!(run(&cluster, "incr a"), "2\n");
}

#[test]
fn readers_take_over_from_a_lost_zone() {
    let [command] = marked_blocks("docs/operations/disasters.md");
    let mut cluster = start_site_and_copy();
    (0..2).for_each(|id| cluster.kill(id));
    eventually("all miss the leader", || {
        (2..6).all(|id| cluster.status(id).is_some_and(|status| status.leader.is_none()))
    });
    let position = |id| cluster.status(id).map(|status| (status.commit_index, status.last_index));
    if (3..6).all(|id| position(id) <= position(2)) {
        assert_exit_and_output(&cluster, "doctor --timeout 2s", 6, "let n2 take over");
    }
    cluster.kill(2);
    eventually("the readers miss the leader", || {
        (3..6).all(|id| cluster.status(id).is_some_and(|status| status.leader.is_none()))
    });
    assert_exit_and_output(&cluster, "doctor --timeout 2s", 6, "--accept-loss --dead n0,n1,n2\n");
    cluster.kill(3);
    assert_exit_and_output(&cluster, "recover takeover n3 --accept-loss --dead wets", 2, "the zones are east, west");
    assert_exit_and_output(&cluster, "recover takeover n3 --accept-loss --dead east", 4, "--dead n0,n1,n2");
    let command = command.trim().strip_prefix("ios ").unwrap().replace("/var/lib/ios", "n3");
    let (code, instructions) =
        exit_code_and_output(cluster.command(&Vec::from_iter(command.split(' '))).current_dir(&cluster.root));
    assert_eq!(code, 0, "{instructions}");
    // Repeating the command prints the same instructions.
    assert_exit_and_output(&cluster, &command, 0, "--promote --role reader --zone west");
    cluster.start_member(3);
    await_leader(&cluster, &[3]);
    let survivor = cluster.client_address(3).to_string();
    eventually("the doctor advises the same role", || {
        let (_, diagnostics) = exit_code_and_output(&mut cluster.command(&["doctor", "--timeout", "2s"]));
        diagnostics.contains("--promote --role voter --zone east")
    });
    (4..6).for_each(|id| cluster.kill(id));
    for id in [4, 5, 0] {
        let reserve = instructions.find(&format!("member reserve {id} ")).unwrap();
        run(&cluster, instructions[reserve..].lines().next().unwrap());
        fs::remove_dir_all(cluster.data(id)).unwrap();
        cluster.start_member_with_options(id, "", &["--join", &survivor]);
        eventually("it is a member", || members_with_role(&cluster, &["voter", "reader"]).contains(&id));
    }
    assert_eq!(placements(&cluster), "0 reader west, 3 voter east, 4 voter east, 5 voter east");
    cluster.kill(3);
    assert_eq!(run(&cluster, "incr a"), "2\n");
}

#[test]
fn the_disks_of_readers_are_combined_and_restored_in_the_layout_of_the_file() {
    let mut cluster = start_site_and_copy();
    (0..6).for_each(|id| cluster.kill(id));
    (3..5).for_each(|id| assert_exit_and_output(&cluster, &format!("recover seal n{id}"), 0, ""));
    assert_exit_and_output(&cluster, "recover build n3 n4 --to recovered.ios", 4, "--accept-loss --dead n0,n1,n2");
    assert_exit_and_output(&cluster, "recover build n3 n4 --to recovered.ios --accept-loss --dead west", 0, "");
    cluster.edit_config(|text| Vec::from_iter(text.lines().filter(|line| !line.contains("west"))).join("\n"));
    assert_exit_and_output(&cluster, "restore recovered.ios --id 3 --data new", 2, "every member is a reader");
    cluster.edit_config(|text| text.replacen("reader", "preferred", 1));
    for id in 3..6 {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        assert_exit_and_output(&cluster, &format!("restore recovered.ios --id {id} --data n{id}"), 0, "");
        cluster.start_member(id);
    }
    assert_eq!(run(&cluster, "incr a"), "2\n");
    assert_eq!(placements(&cluster), "3 preferred east, 4 reader east, 5 reader east");
}
