//! Tests of `ios.toml`: every key sets its option, and every error has a precise message.

use super::*;
use expect_test::{Expect, expect};
use iosdb_core::{Delegate, JournalOptions, Lease, Nanos, Participant, QuorumSpec, Seal};
use iosdb_net::tls::{PeerRules, TlsMode};

const MEMBERS: &str = r#"
[[member]]
id = 2
peer = "127.0.0.3:8090"
client = "127.0.0.3:8080"
[[member]]
id = 0
peer = "127.0.0.1:8090"
client = "127.0.0.1:8080"
"#;

#[test]
fn listen_addresses_of_the_command_line_override_the_file() {
    let listen = "listen_peer = \"0.0.0.0:1\"\nlisten_client = \"0.0.0.0:2\"\n";
    let mut file = ClusterFile::parse("ios.toml", &format!("{MEMBERS}{listen}")).unwrap();
    let listen_addresses =
        |file: &ClusterFile| file.member(NodeId(0)).unwrap().listen_addresses().cloned().collect::<Vec<_>>();
    assert_eq!(listen_addresses(&file), ["0.0.0.0:1", "0.0.0.0:2"]);
    assert_eq!(file.options, default_options(), "listen addresses are not advertised");
    let overrides =
        Listen { client: Some("[::]:4".to_owned()), http: Some("10.0.0.1:3".to_owned()), ..Listen::default() };
    file.override_listen(NodeId(0), overrides).unwrap();
    assert_eq!(listen_addresses(&file), ["0.0.0.0:1", "[::]:4", "10.0.0.1:3"]);
    let duplicate = Listen { http: Some("0.0.0.0:1".to_owned()), ..Listen::default() };
    assert_eq!(
        file.override_listen(NodeId(0), duplicate).unwrap_err().to_string(),
        "member n0 would listen on 0.0.0.0:1 twice; use different addresses"
    );
    check(
        &format!("{MEMBERS}listen_client = \"8080\"\n"),
        expect![[r#"ios.toml:6: "8080" is not an address; write host:port, such as "127.0.0.1:8090""#]],
    );
}

/// The options of a file with only `MEMBERS` and no other settings.
fn default_options() -> Options {
    Options { addresses: ClusterFile::parse("ios.toml", MEMBERS).unwrap().options.addresses, ..Options::default() }
}

/// Checks that parsing `text` fails with the expected error.
fn check(text: &str, error: Expect) {
    error.assert_eq(&ClusterFile::parse("ios.toml", text).unwrap_err().to_string());
}

/// Like `check`, but appends `MEMBERS` to `text`.
fn check_with_members(text: &str, error: Expect) {
    check(&format!("{text}{MEMBERS}"), error);
}

#[test]
fn missing_settings_have_defaults() {
    let file = ClusterFile::parse("ios.toml", MEMBERS).unwrap();
    assert_eq!(file.options, default_options());
    assert_eq!(file.persistence, Persistence::Dsync);
    let spec = ConfigurationSpec { members: vec![NodeId(0), NodeId(2)], ..Default::default() };
    assert_eq!(*file.configuration.spec(), spec);
    assert_eq!(file.member(NodeId(2)).unwrap().client, "127.0.0.3:8080");
    assert_eq!(file.member(NodeId(1)), None);
}

/// A file that sets every key to a value other than its default.
const EVERY_KEY: &str = r#"
[cluster]
quorum = "fixed:2"
window = 7
lease = "18ms/600ppm"
session_ttl = "9s"
history_bytes = 1048576
[node]
explicit_commit = false
thrifty = "on"
delegate = "2"
participant = "forward"
participant_read = true
max_batch = 11
max_batch_bytes = 1_200
batch_interval = "13ms"
queue_max = 14
snapshot_interval = 16
snapshot_growth = 160_000
scrub_pause = "70ms"
length = 17
length_bytes = 17_000
snapshot_block = 1_800
reads_max = 15
slow_request = "22ms"
max_state_bytes = 20
etcd_version = "3.6.5"
bcrypt_cost = 10
repeat_force_new_cluster = true
admit_hosts = ["j"]
clients_max = 21
clients_memory = 22_000_000
clients_idle = "23s"
[tls]
certificate = "a{id}.pem"
key = "b.pem"
client_ca = "c.pem"
clients = "prefer"
revoked = "d.pem"
peer_certificate = "e.pem"
peer_key = "f.pem"
peer_ca = "g.pem"
peer_names = ["h", "i"]
peers = "accept"
insecure = true
[timing]
heartbeat = "16ms"
election_timeout = "170ms"
[journal]
segment_bytes = 0x2000000
segment_records = 1900
seal = "eager"
seal_idle = "20ms"
"#;

#[test]
fn every_key_sets_its_option() {
    let file = ClusterFile::parse("ios.toml", &format!("{EVERY_KEY}{MEMBERS}")).unwrap();
    let options = Options {
        heartbeat: Nanos::millis(16),
        election_timeout: Nanos::millis(170),
        max_batch: 11,
        max_batch_bytes: 1200,
        batch_interval: Nanos::millis(13),
        explicit_commit: false,
        thrifty: true,
        delegate: Delegate::Rotate(2),
        participant: Participant::Forward,
        participant_read: true,
        queue_max: 14,
        reads_max: 15,
        slow_request: Nanos::millis(22),
        snapshot_interval: 16,
        snapshot_growth: 160_000,
        scrub_pause: Nanos::millis(70),
        length: 17,
        length_bytes: 17_000,
        snapshot_block: 1800,
        journal: JournalOptions {
            segment_bytes: 32 << 20,
            segment_records: 1900,
            seal: Seal::Eager,
            has_parity: true,
            seal_idle: Nanos::millis(20),
            ..JournalOptions::default()
        },
        ..default_options()
    };
    let spec = ConfigurationSpec {
        members: vec![NodeId(0), NodeId(2)],
        roles: [].into(),
        quorum: QuorumSpec::Fixed(2),
        window: 7,
        lease: Some(Lease { duration: Nanos::millis(18), clock_error_ppm: 600 }),
        session_ttl: Nanos::secs(9),
        history_bytes: 1 << 20,
        application: "kv-store".to_owned(),
    };
    assert_eq!(file.options, options);
    assert_eq!(*file.configuration.spec(), spec);
    assert_eq!(file.max_state_bytes, Some(20));
    let clients = file.reservations().unwrap().clients;
    assert_eq!(file.etcd_version.to_string(), "3.6.5");
    assert_eq!((clients.connections, clients.memory, file.limits.idle), (21, 22_000_000, Nanos::secs(23)));
}

#[test]
fn members_have_zones_and_roles_and_a_useless_layout_is_rejected() {
    let parse = |quorum: &str, lines: [&str; 2]| {
        let table = |id: usize| format!("[[member]]\nid = {id}\npeer = 'h{id}:1'\nclient = 'h{id}:2'\n{}\n", lines[id]);
        let text = format!("{}{}[cluster]\nquorum = '{quorum}'", table(0), table(1));
        ClusterFile::parse("ios.toml", &text).map_err(|error| error.to_string())
    };
    let file = parse("majority", ["zone = 'west'", "role = 'reader'"]).unwrap();
    assert_eq!(Vec::from_iter(file.options.addresses.values().map(|addresses| addresses.zone.as_str())), ["west", ""]);
    assert_eq!(file.configuration.quorums().readers(), iosdb_core::NodeSet::only(NodeId(1)));
    for (quorum, lines, error) in [
        ("majority", ["role = 'reader'"; 2], "ios.toml:5: every member is a reader"),
        ("fixed:2", ["", "role = 'reader'"], "ios.toml:12: quorum system fixed:2 of 1 "),
        ("majority", ["role = 'leader'", ""], "ios.toml:5: role in [member] must be \"preferred\" or \"voter\" or"),
        ("majority", ["", "zone = 'n0'"], "would be taken for a member"),
        ("majority", ["", "zone = 'a b'"], "is not a zone"),
    ] {
        let message = parse(quorum, lines).unwrap_err();
        assert!(message.contains(error), "{message}");
    }
}

#[test]
fn wildcard_client_addresses_are_not_given_to_clients() {
    let wildcards = MEMBERS.replace("127.0.0.1:8080", "0.0.0.0:8080").replace("127.0.0.3:8080", "[::]:8080");
    let clients = |text: &str| {
        let addresses = ClusterFile::parse("ios.toml", text).unwrap().options.addresses;
        addresses.into_values().filter_map(|addresses| addresses.client).collect::<Vec<_>>()
    };
    assert_eq!(clients(MEMBERS), ["127.0.0.1:8080", "127.0.0.3:8080"]);
    assert!(clients(&wildcards).is_empty());
}

#[test]
fn unsynced_writes_need_the_unsafe_section() {
    let file = ClusterFile::parse("ios.toml", &format!("[unsafe]\npersistence = \"none\"{MEMBERS}")).unwrap();
    assert_eq!(file.persistence, Persistence::None);
    assert_eq!(file.options, default_options(), "there is a journal, although it is not synced");
    check_with_members(
        "[journal]\npersistence = \"none\"",
        expect![[
            r#"ios.toml:2: unknown key "persistence" in [journal]; known here: segment_bytes, segment_records, seal, seal_idle"#
        ]],
    );
    check_with_members(
        "[unsafe]\npersistence = \"odsync\"",
        expect![[r#"ios.toml:2: persistence in [unsafe] must be "none": "odsync" is unknown"#]],
    );
}

#[test]
fn unknown_keys_are_reported_with_line_and_suggestion() {
    check_with_members(
        "\n[cluster]\nwindw = 3",
        expect![[r#"ios.toml:3: unknown key "windw" in [cluster]; did you mean "window"?"#]],
    );
    check_with_members(
        "[clutser]\nwindow = 3",
        expect![[r#"ios.toml:1: unknown section or key "clutser"; did you mean "cluster"?"#]],
    );
    check_with_members(
        "[timing]\nsnapshot = 3",
        expect![[r#"ios.toml:2: unknown key "snapshot" in [timing]; known here: heartbeat, election_timeout"#]],
    );
    check(
        &MEMBERS.replace("peer", "peers"),
        expect![[r#"ios.toml:4: unknown key "peers" in [member]; did you mean "peer"?"#]],
    );
}

#[test]
fn unsafe_quorums_are_rejected_with_a_reason() {
    let five_members: String = (0..5)
        .map(|id| {
            format!("[[member]]\nid = {id}\npeer = \"127.0.0.1:{}\"\nclient = \"127.0.0.1:{}\"\n", 1 + id, 11 + id)
        })
        .collect();
    check(
        &format!("[cluster]\nquorum = \"fixed:0\"\n{five_members}"),
        expect![
            "ios.toml:2: quorum system fixed:0 of 5 members is unsafe: an empty phase 2 quorum intersects no \
             phase 1 quorum, not even the set of all 5 members; K must be from 1 to 5"
        ],
    );
    check(
        &format!("[cluster]\nquorum = \"fixed:-1\"\n{five_members}"),
        expect![
            "ios.toml:2: quorum system fixed:-1 of 5 members is unsafe: an empty phase 2 quorum intersects no \
             phase 1 quorum, not even the set of all 5 members; K must be from 1 to 5"
        ],
    );
    check(
        &format!("[cluster]\nquorum = \"fixed:6\"\n{five_members}"),
        expect![
            "ios.toml:2: quorum system fixed:6 of 5 members is impossible: no phase 2 quorum can have that many \
             members, so nothing could ever be chosen; K must be from 1 to 5"
        ],
    );
    check(
        &format!("[cluster]\nquorum = \"most\"\n{five_members}"),
        expect![[
            r#"ios.toml:2: quorum in [cluster] must be a quorum system in quotes, such as "majority": unknown quorum system "most"; the known systems are majority, non-strict-majority, all-in, one-in, fixed:K, weighted:..., grid:... and explicit:..."#
        ]],
    );
}

#[test]
fn values_out_of_range_are_rejected_with_their_line() {
    check_with_members("[cluster]\nwindow = 0", expect!["ios.toml:2: window 0 is not within 1 to 4096"]);
    check_with_members(
        "[cluster]\nwindow = -3",
        expect!["ios.toml:2: window in [cluster] must be a whole number, not negative: -3 is out of range"],
    );
    check_with_members(
        "[cluster]\nsession_ttl = \"1ms\"",
        expect!["ios.toml:2: session_ttl 1ms is below the shortest, 100ms"],
    );
    check_with_members(
        "[cluster]\nsession_ttl = 60",
        expect![[r#"ios.toml:2: session_ttl in [cluster] must be a duration in quotes, such as "50ms""#]],
    );
    check_with_members(
        "[timing]\nheartbeat = \"400ms\"\nelection_timeout = \"500\"",
        expect![[
            r#"ios.toml:3: election_timeout in [timing] must be a duration in quotes, such as "50ms": "500": a duration is a number and a unit, such as 500ms, 90s, 5m, 1h30m or 1d"#
        ]],
    );
    check_with_members(
        "[timing]\nelection_timeout = \"60ms\"",
        expect!["ios.toml:2: option election_timeout: must be at least two heartbeats, or healthy leaders are deposed"],
    );
    check_with_members(
        "[journal]\nsegment_records = 3",
        expect!["ios.toml:2: option journal.segment_records: must be at least 4"],
    );
    check_with_members(
        "[node]\nexplicit_commit = \"yes\"",
        expect!["ios.toml:2: explicit_commit in [node] must be true or false"],
    );
    check_with_members(
        "[node]\nclients_max = 0",
        expect!["ios.toml:2: clients_max in [node] must be a whole number from 1 to 1000000: 0 is out of range"],
    );
    check_with_members("cluster = 3", expect!["ios.toml:1: cluster must be a table: [cluster]"]);
    check_with_members("[cluster\n", expect!["ios.toml:1: unclosed table, expected `]`"]);
}

#[test]
fn every_duration_and_size_takes_units_in_the_file_and_in_a_variable() {
    for (section, key, written, shown) in [
        ("cluster", "session_ttl", "5m", "\"300s\""),
        ("cluster", "lease", "0.3s/500ppm", "\"300ms/500ppm\""),
        ("cluster", "history_bytes", "16MB", "16000000"),
        ("node", "replace_after", "1h30m", "\"5400s\""),
        ("node", "clients_idle", "1d", "\"86400s\""),
        ("node", "clients_memory", "4 MiB", "4194304"),
        ("node", "max_state_bytes", "2GiB", "2147483648"),
        ("node", "max_batch_bytes", "1MB", "1000000"),
        ("node", "snapshot_growth", "1Gi", "1073741824"),
        ("node", "length_bytes", "1.5GB", "1500000000"),
        ("node", "snapshot_block", "64KiB", "65536"),
        ("timing", "election_timeout", "1.5s", "\"1500ms\""),
        ("journal", "segment_bytes", "128MiB", "134217728"),
    ] {
        let variable = (format!("IOS_{section}_{key}").to_uppercase(), written.to_owned());
        let file = format!("[{section}]\n{key} = \"{written}\"{MEMBERS}");
        for (text, variables) in [(file.as_str(), vec![]), (MEMBERS, vec![variable])] {
            let (_, settings) = ClusterFile::parse_with("ios.toml", text, &variables).unwrap();
            assert_eq!(settings.iter().find(|setting| setting.key == key).unwrap().value, shown, "{key}");
        }
    }
    check_with_members(
        "[node]\nsnapshot_block = \"4GiB\"",
        expect![[
            r#"ios.toml:2: snapshot_block in [node] must be a size, such as 4096 or "16MB": "4GiB" is out of range"#
        ]],
    );
}

#[test]
fn a_member_id_accepts_the_n_prefix() {
    let file = ClusterFile::parse("ios.toml", "[[member]]\nid = 'n3'\npeer = 'h:1'\nclient = 'h:2'").unwrap();
    assert_eq!(file.members[0].id, NodeId(3));
}

#[test]
fn a_lease_needs_a_clock_error_bound_and_must_outlast_heartbeats() {
    let off = ClusterFile::parse("ios.toml", &format!("[cluster]\nlease = \"off\"{MEMBERS}")).unwrap();
    assert_eq!(off.configuration.lease(), None);
    check_with_members(
        "[cluster]\nlease = \"300ms\"",
        expect![[
            r#"ios.toml:2: lease in [cluster] must be "off", or a duration and a maximum clock error, such as "300ms/500ppm": "300ms" is not a lease; write a duration and a maximum clock error, such as 300ms/500ppm"#
        ]],
    );
    check_with_members(
        "[cluster]\nlease = \"300ms/2000000ppm\"",
        expect!["ios.toml:2: lease 300ms/2000000ppm is not within 1ms to 3600s and 0 to 100000ppm"],
    );
    check_with_members(
        "[cluster]\nlease = \"50ms/500ppm\"",
        expect!["ios.toml:2: option heartbeat: must be short enough to renew a lease before it expires"],
    );
    check_with_members(
        "[cluster]\nlease = \"1s/500ppm\"\n[timing]\nheartbeat = \"1s\"\nelection_timeout = \"2s\"",
        expect!["ios.toml:4: option heartbeat: must be short enough to renew a lease before it expires"],
    );
}

#[test]
fn members_need_distinct_ids_and_addresses() {
    check(
        "",
        expect![[
            r#"ios.toml: no members are listed; each needs a table [[member]] with id, peer = "host:port" and client = "host:port""#
        ]],
    );
    check(
        &MEMBERS.replace("id = 2", "id = 0"),
        expect!["ios.toml:6: member n0 is listed twice; every member needs its own id"],
    );
    check(&MEMBERS.replace("id = 2", "id = 64"), expect!["ios.toml: member n64: ids go from 0 to 63"]);
    check(
        &MEMBERS.replace("id = 2", ""),
        expect!["ios.toml:2: [member] lacks id, which must be a whole number from 0 to 63"],
    );
    check(
        &MEMBERS.replace("127.0.0.3:8090", "127.0.0.1:8080"),
        expect!["ios.toml:6: members n2 and n0 both have address 127.0.0.1:8080"],
    );
    check(
        &MEMBERS.replace("127.0.0.3:8090", "127.0.0.3:8080"),
        expect!["ios.toml:2: member n2 uses 127.0.0.3:8080 for peers and for clients; give them different addresses"],
    );
    check(
        &format!("{MEMBERS}http = \"127.0.0.1:8080\"\n"),
        expect!["ios.toml:6: member n0 uses 127.0.0.1:8080 twice; give `http` its own address, or remove it"],
    );
    check(
        &format!("{MEMBERS}http = \"127.0.0.3:8080\"\n"),
        expect!["ios.toml:6: members n2 and n0 both have address 127.0.0.3:8080"],
    );
    check(
        &MEMBERS.replace("127.0.0.3:8090", "127.0.0.3"),
        expect![[r#"ios.toml:2: "127.0.0.3" is not an address; write host:port, such as "127.0.0.1:8090""#]],
    );
}

#[test]
fn thrifty_is_on_or_off() {
    let read = |value: &str| {
        let file = ClusterFile::parse("ios.toml", &format!("{MEMBERS}[node]\nthrifty = {value}\n"));
        file.map(|file| file.options.thrifty).map_err(|error| error.message)
    };
    assert_eq!((read("\"on\""), read("\"off\"")), (Ok(true), Ok(false)));
    expect![[r#"thrifty in [node] must be "on" or "off": "auto" is unknown"#]]
        .assert_eq(&read("\"auto\"").unwrap_err());
}

#[test]
#[cfg(feature = "rewrite")]
fn a_local_cluster_does_not_inherit_automatic_replacement() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("[node]\nreplace = \"auto\"\nmax_batch = 7\n{}", single_member_file())).unwrap();
    let (settings, _) = ClusterFile::text_without_members(file.path()).unwrap();
    assert_eq!(settings, "[node]\nmax_batch = 7\n");
}

/// Fails if two rows of the settings table write to the same field, as after a copy-and-paste mistake.
#[test]
fn each_setting_has_its_own_field() {
    let values = |builder: &SettingsBuilder| {
        settings::SETTINGS.iter().map(|setting| (setting.write)(builder)).collect::<Vec<_>>()
    };
    for setting in settings::SETTINGS {
        let mut builder = SettingsBuilder::default();
        let before = values(&builder);
        if ["7", "5MB", "7s", "true"].iter().any(|text| setting.set_text(&mut builder, text).is_ok()) {
            let changed = before.iter().zip(values(&builder)).filter(|(before, after)| *before != after).count();
            assert!(changed <= 1, "{} changes {changed} settings", setting.key);
        }
    }
}

#[test]
fn cluster_set_accepts_the_same_values_as_the_file() {
    let mut spec = ConfigurationSpec::default();
    let cluster_lines = EVERY_KEY.lines().skip(2).take_while(|line| !line.starts_with('['));
    cluster_lines.for_each(|line| parse_change(line).unwrap().apply(&mut spec));
    let file = ClusterFile::parse("ios.toml", &format!("{EVERY_KEY}{MEMBERS}")).unwrap();
    assert_eq!(cluster_values(&spec), cluster_values(file.configuration.spec()));
    assert_eq!(parse_change("history_bytes=16MB"), parse_change("history_bytes = 16_000_000"));
    assert!(parse_change("heartbeat=1s").unwrap_err().to_string().contains("only these settings can: quorum, window"));
    assert!(parse_change("session_ttl=60").unwrap_err().to_string().contains("must be a duration"));
}

#[test]
fn tls_paths_expand_the_member_id_and_are_relative_to_the_config_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::write(path("ios.toml"), format!("{EVERY_KEY}{MEMBERS}")).unwrap();
    let tls = ClusterFile::load(&path("ios.toml")).unwrap().tls;
    let clients = tls.for_clients(NodeId(2)).unwrap();
    assert_eq!((clients.mode, clients.certificate, clients.key), (TlsMode::Prefer, path("a2.pem"), path("b.pem")));
    assert_eq!((clients.ca, clients.revoked), (Some(path("c.pem")), Some(path("d.pem"))));
    let peers = tls.for_peers(NodeId(2)).unwrap();
    assert_eq!((peers.mode, peers.certificate, peers.key), (TlsMode::Accept, path("e.pem"), path("f.pem")));
    let rules = PeerRules { names: vec!["h".to_owned(), "i".to_owned()], ..PeerRules::default() };
    assert_eq!((peers.ca, peers.peers), (Some(path("g.pem")), Some(rules)));
}

#[test]
fn tls_keys_without_effect_are_rejected() {
    for (text, expected) in [
        ("[tls]\ncertificate = 'a'", "x:2: certificate in [tls] needs key too"),
        ("[tls]\nclients = 'require'", "x:2: clients in [tls] needs certificate too"),
        ("[tls]\ncertificate = 'a'\nkey = 'b'\nrevoked = 'c'", "x:4: revoked in [tls] needs client_ca"),
        ("[tls]\npeer_certificate = 'a'\npeer_key = 'b'", "x:3: peer_key in [tls] needs peer_ca too"),
        ("[tls]\npeer_names = []", "x:2: peer_names in [tls] must be a list of one or more names"),
    ] {
        let error = ClusterFile::parse("x", &format!("{text}\n{MEMBERS}")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let with_variable = |name: &str| ClusterFile::parse_with("x", MEMBERS, &[(name.to_owned(), "a".to_owned())]);
    assert!(["IOS_KEY", "IOS_CERT", "IOS_CERT_KEY", "IOS_CACERT"].into_iter().all(|name| with_variable(name).is_ok()));
}

#[test]
fn invalid_variables_are_reported_by_name() {
    let error_for = |name: &str, value: &str| {
        let variables = [(name.to_owned(), value.to_owned())];
        ClusterFile::parse_with("x.toml", &single_member_file(), &variables).unwrap_err().to_string()
    };
    assert_eq!(
        error_for("IOS_NODE_MAX_BACH", "7"),
        "IOS_NODE_MAX_BACH: unknown variable; did you mean IOS_NODE_MAX_BATCH?"
    );
    for name in ["IOS_NOD_MAX_BATCH", "IOS_MAX_BATCH"] {
        assert_eq!(error_for(name, "7"), format!("{name}: unknown variable; did you mean IOS_NODE_MAX_BATCH?"));
    }
    assert_eq!(
        error_for("IOS_TIMING_HEARTBEAT", "soon"),
        "IOS_TIMING_HEARTBEAT: heartbeat in [timing] must be a duration in quotes, such as \"50ms\": \
         \"soon\": a duration is a number and a unit, such as 500ms, 90s, 5m, 1h30m or 1d"
    );
}
