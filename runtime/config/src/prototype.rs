//! Converts a configuration file of the Go prototype to an equivalent `ios.toml`. Only `ios config convert` accepts
//! such a file; every other command rejects it and prints the command that converts it.
//!
//! | prototype | `ios.toml` |
//! | --- | --- |
//! | `[servers]` `address = ip:peerport:clientport`, once per server | `[[member]]`, ids from 0 in this order |
//! | older: `[peers]` and `[clients]`, `address = ip:port` each | `[[member]]`, as for `[servers]` |
//! | `[algorithm]` `DelegateReplication` 0, n, -1 | `[node] delegate` none, n, forwarder |
//! | `QuorumSystem` | `[cluster] quorum` |
//! | `IndexExclusivity`, `ImplicitWindowCommit` | dropped |
//! | `ParticipantHandle`, `ParticipantRead` | `[node] participant`, `participant_read` |
//! | `ExplicitCommit`, `ThriftyQuorum` | `[node] explicit_commit`, `thrifty` |
//! | `[performance]` `WindowSize` | `[cluster] window` |
//! | `BatchInterval` in ms, `MaxBatch`, `SnapshotInterval`, `Length` | `[node] batch_interval`, `max_batch`, `snapshot_interval`, `length` |
//! | `[application]` `Name` | no setting, because Ios always runs the store. `dummy` becomes a comment |
//! | `[unsafe]` `DumpPersistentStorage` | dropped |
//! | `PersistenceMode` none | `[unsafe] persistence` none |
//! | `PersistenceMode` fsync, dsync | no setting, because Ios syncs by default |
//! | `PersistenceMode` osync, direct | dropped |
//!
//! Older files put the keys of `[algorithm]` and `[performance]` into `[options]`, and use `ParticipantResponse`
//! instead of `ParticipantHandle`. Client configuration files have `[servers]` too. Most of their `[parameters]` have
//! no equivalent and become comments. Any other setting that cannot be converted is an error.

use super::{
    ClusterFile, ConfigError,
    ini::{self, IniEntry, SectionKeys},
    values::quoted,
};
use crate::shell_commands;
use std::path::Path;

/// Sections that identify a file of the prototype. `unsafe` is omitted because `ios.toml` has it too.
const SECTIONS: [&str; 10] = [
    "servers",
    "peers",
    "clients",
    "addresses",
    "algorithm",
    "performance",
    "options",
    "application",
    "parameters",
    "config",
];

/// Whether a file has the prototype's format. A file named `*.toml` is never treated as INI, so that its errors are
/// reported as TOML errors.
pub fn is_ini(file: &str, text: &str) -> bool {
    let is_known = |section: &str| SECTIONS.iter().any(|known| known.eq_ignore_ascii_case(section));
    Path::new(file).extension().is_none_or(|extension| extension != "toml") && ini::sections(text).any(is_known)
}

/// A converted file.
#[derive(Debug)]
pub struct Converted {
    pub toml: String,
    /// A sentence for each setting that asks for a feature which Ios lacks.
    pub dropped: Vec<String>,
}

/// Converts `text` to an equivalent `ios.toml`. Line numbers in errors refer to `text`.
pub fn convert(file: &str, text: &str) -> Result<Converted, ConfigError> {
    let (converted, source_lines) = Translation::new(file, text)?.finish();
    match ClusterFile::parse("ios.toml", &converted.toml) {
        Ok(_) => Ok(converted),
        Err(ConfigError { line, message, .. }) => {
            let line = line.and_then(|line| source_lines.get(line - 1).copied()).filter(|line| *line > 0);
            Err(ConfigError { file: file.to_owned(), line, message })
        }
    }
}

/// The error for an INI file that was given in place of `ios.toml`. It shows how to convert the file, or why the file
/// cannot be converted.
pub fn rejection(file: &str, text: &str) -> ConfigError {
    let Err(error) = convert(file, text) else {
        let command = format!("{} config convert {} ios.toml", shell_commands::program(), shell_commands::quoted(file));
        let message = format!("this file has the old INI format; convert it and use the result: {command}");
        return ConfigError { file: file.to_owned(), line: None, message };
    };
    error
}

/// The tables of the new `ios.toml`.
#[derive(Default)]
struct Translation {
    cluster: Vec<Line>,
    node: Vec<Line>,
    unsafe_table: Vec<Line>,
    members: Vec<Line>,
    dropped: Vec<String>,
}

/// A line of the new file, and the number of the line in the old file that it comes from.
struct Line {
    text: String,
    source_line: usize,
}

const ALGORITHM: SectionKeys = SectionKeys::unique(
    "algorithm",
    &[
        "DelegateReplication",
        "QuorumSystem",
        "IndexExclusivity",
        "ParticipantHandle",
        "ParticipantRead",
        "ImplicitWindowCommit",
        "ExplicitCommit",
        "ThriftyQuorum",
    ],
);
const PERFORMANCE: SectionKeys =
    SectionKeys::unique("performance", &["Length", "BatchInterval", "MaxBatch", "WindowSize", "SnapshotInterval"]);
const OPTIONS: SectionKeys = SectionKeys::unique(
    "options",
    &[
        "DelegateReplication",
        "QuorumSystem",
        "IndexExclusivity",
        "ParticipantResponse",
        "ParticipantHandle",
        "ParticipantRead",
        "ImplicitWindowCommit",
        "ExplicitCommit",
        "ThriftyQuorum",
        "Length",
        "BatchInterval",
        "MaxBatch",
        "WindowSize",
        "SnapshotInterval",
        "Application",
    ],
);
const KNOWN_KEYS: [SectionKeys; 10] = [
    SectionKeys::list("servers", &["address"]),
    SectionKeys::list("peers", &["address"]),
    SectionKeys::list("clients", &["address"]),
    ALGORITHM,
    PERFORMANCE,
    SectionKeys::unique("application", &["Name"]),
    SectionKeys::unique("unsafe", &["DumpPersistentStorage", "PersistenceMode"]),
    OPTIONS,
    // These sections appear in the configuration files of clients.
    SectionKeys::list("addresses", &["address"]),
    SectionKeys::unique("parameters", &["Timeout", "Backoff", "ConnectRandom", "BeforeForce", "Application"]),
];

impl Translation {
    /// Parses `text`. `file` is the file name that errors show.
    fn new(file: &str, text: &str) -> Result<Self, ConfigError> {
        let invalid = |message: &str| ConfigError { file: file.to_owned(), line: None, message: message.to_owned() };
        let entries = ini::read(file, text, &KNOWN_KEYS)?;
        let mut translation = Self::default();
        translation.add_members(&entries)?;
        if translation.members.is_empty() {
            let endpoints = entries.iter().filter(|entry| entry.section == "addresses").map(IniEntry::text);
            let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?.join(",");
            if !endpoints.is_empty() {
                let option = format!("--endpoints {endpoints}");
                return Err(invalid(&format!(
                    "this file only lists client addresses; use an option instead: {option}"
                )));
            }
            return Err(invalid(
                "no servers are listed; [servers] needs address = ip:peerport:clientport for each server. A file of \
                 addresses and a file of settings can be joined: cat addresses.conf server.conf > both.conf",
            ));
        }
        for entry in entries.iter().filter(|entry| entry.key != "address") {
            translation.add_setting(entry, &entries)?;
        }
        Ok(translation)
    }

    /// Returns the new file, and for each of its lines the number of the line in the old file that it
    /// comes from, or 0 if there is none.
    fn finish(self) -> (Converted, Vec<usize>) {
        let tables = [("[cluster]", self.cluster), ("[node]", self.node), ("[unsafe]", self.unsafe_table)];
        let mut lines: Vec<Line> = Vec::new();
        for (heading, table) in tables.into_iter().filter(|(_, table)| !table.is_empty()) {
            lines.push(Line { text: heading.to_owned(), source_line: 0 });
            lines.extend(table);
            lines.push(Line { text: String::new(), source_line: 0 });
        }
        lines.extend(self.members);
        let toml = lines.iter().map(|line| format!("{}\n", line.text)).collect();
        (Converted { toml, dropped: self.dropped }, lines.iter().map(|line| line.source_line).collect())
    }

    fn add_members(&mut self, entries: &[IniEntry<'_>]) -> Result<(), ConfigError> {
        let section = |name: &'static str| entries.iter().filter(move |entry| entry.section == name);
        if let (Some(older), Some(_)) = (section("peers").chain(section("clients")).next(), section("servers").next()) {
            return Err(older.error(format!("[{}] and [servers] both list servers; use only [servers]", older.section)));
        }
        for (id, entry) in section("servers").enumerate() {
            let address = entry.text()?;
            let (peer, client) = peer_and_client(address)
                .ok_or_else(|| entry.invalid_value("ip:peerport:clientport, such as 127.0.0.1:8090:8080"))?;
            self.add_member(id, entry, &peer, &client);
        }
        let peers: Vec<_> = section("peers").collect();
        let clients: Vec<_> = section("clients").collect();
        if let Some(last) = peers.last().or(clients.last()).filter(|_| peers.len() != clients.len()) {
            let peers = peers.len();
            let clients = clients.len();
            return Err(last.error(format!(
                "[peers] has {peers} addresses, but [clients] has {clients}; each server must be in both"
            )));
        }
        for (id, (peer, client)) in peers.into_iter().zip(clients).enumerate() {
            self.add_member(id, peer, peer.text()?, client.text()?);
        }
        Ok(())
    }

    fn add_member(&mut self, id: usize, entry: &IniEntry<'_>, peer: &str, client: &str) {
        let blank = if self.members.is_empty() { "" } else { "\n" };
        // All lines of a member, and the blank line before it, come from one line of the old file.
        let lines = format!("{blank}[[member]]\nid = {id}\npeer = {}\nclient = {}", quoted(peer), quoted(client));
        self.members.extend(lines.split('\n').map(|text| Line { text: text.to_owned(), source_line: entry.line }));
    }

    fn add_application(&mut self, entry: &IniEntry<'_>) -> Result<(), ConfigError> {
        match entry.text()? {
            "kv-store" => {}
            "dummy" => {
                let text = "# The `dummy` application is gone: this cluster runs the key-value store, without ping";
                self.cluster.push(Line { text: text.to_owned(), source_line: entry.line });
            }
            _ => return Err(entry.invalid_value("kv-store or dummy")),
        }
        Ok(())
    }

    fn add_setting(&mut self, entry: &IniEntry<'_>, entries: &[IniEntry<'_>]) -> Result<(), ConfigError> {
        let add = |table: &mut Vec<Line>, key: &str, value: String| {
            table.push(Line { text: format!("{key} = {value}"), source_line: entry.line });
        };
        let boolean = || entry.boolean().map(|on| on.to_string());
        let count = |min: i64| entry.number(min, i64::MAX).map(|number| number.to_string());
        match entry.key {
            "DelegateReplication" => add(&mut self.node, "delegate", quoted(delegate(entry)?)),
            "QuorumSystem" => add(&mut self.cluster, "quorum", quoted(entry.text()?)),
            "IndexExclusivity" => self.drop_if_on(entry, "a new leader uses every free index")?,
            "ImplicitWindowCommit" => self.drop_if_on(entry, "every proposal carries the commit index")?,
            "ParticipantHandle" => {
                add(&mut self.node, "participant", quoted(if entry.boolean()? { "forward" } else { "redirect" }));
            }
            "ParticipantResponse" => add(&mut self.node, "participant", quoted(entry.text()?)),
            "ParticipantRead" => add(&mut self.node, "participant_read", boolean()?),
            "ExplicitCommit" => add(&mut self.node, "explicit_commit", boolean()?),
            "ThriftyQuorum" => add(&mut self.node, "thrifty", quoted(if entry.boolean()? { "on" } else { "off" })),
            "WindowSize" => add(&mut self.cluster, "window", count(1)?),
            "Length" => add(&mut self.node, "length", count(1)?),
            "SnapshotInterval" => add(&mut self.node, "snapshot_interval", count(0)?),
            "BatchInterval" => {
                add(&mut self.node, "batch_interval", quoted(format!("{}ms", entry.number(0, 3_600_000)?)))
            }
            "MaxBatch" => self.add_max_batch(entry, entries)?,
            "Name" | "Application" => self.add_application(entry)?,
            "BeforeForce" | "Timeout" | "Backoff" | "ConnectRandom" => {
                self.cluster.push(Line { text: format!("# {} has no equivalent", entry.key), source_line: entry.line });
            }
            "DumpPersistentStorage" => self.drop_if_on(entry, "every member keeps a journal")?,
            "PersistenceMode" => match entry.text()? {
                "none" => add(&mut self.unsafe_table, "persistence", quoted("none")),
                // `fsync` also syncs the timestamps of files, which costs a write and protects nothing.
                "fsync" | "dsync" => {}
                "osync" | "o_sync" | "direct" => self.drop_setting(entry, "the log is synced with fdatasync"),
                _ => return Err(entry.invalid_value("none, fsync, dsync, osync or direct")),
            },
            other => unreachable!("{other} is known and not translated"),
        }
        Ok(())
    }

    fn drop_if_on(&mut self, entry: &IniEntry<'_>, instead: &str) -> Result<(), ConfigError> {
        if entry.boolean()? {
            self.drop_setting(entry, instead);
        }
        Ok(())
    }

    fn drop_setting(&mut self, entry: &IniEntry<'_>, instead: &str) {
        self.dropped.push(format!("{} in line {} is dropped: {instead}", entry.key, entry.line));
    }

    /// Converts `MaxBatch`. In the prototype it had no effect without a `BatchInterval`: each batch then held one
    /// request.
    fn add_max_batch(&mut self, entry: &IniEntry<'_>, entries: &[IniEntry<'_>]) -> Result<(), ConfigError> {
        let interval = entries.iter().find(|entry| entry.key == "BatchInterval");
        let has_interval = interval.map_or(Ok(0), |interval| interval.number(0, 3_600_000))? > 0;
        let text = match (entry.number(0, 1 << 20)?, has_interval) {
            (0, true) => return Err(entry.invalid_value("from 1 to 1048576 if BatchInterval is set")),
            (0, false) => "# MaxBatch = 0 had no effect without a BatchInterval".to_owned(),
            (max, _) => format!("max_batch = {max}"),
        };
        self.node.push(Line { text, source_line: entry.line });
        Ok(())
    }
}

/// Splits `ip:peerport:clientport` into the address for peers and the address for clients.
fn peer_and_client(address: &str) -> Option<(String, String)> {
    let (rest, client) = address.rsplit_once(':')?;
    let (host, peer) = rest.rsplit_once(':')?;
    let are_ports = [peer, client].iter().all(|port| port.parse::<u16>().is_ok());
    let is_host = !host.is_empty() && (!host.contains(':') || host.starts_with('[') && host.ends_with(']'));
    (are_ports && is_host).then(|| (format!("{host}:{peer}"), format!("{host}:{client}")))
}

fn delegate(entry: &IniEntry<'_>) -> Result<String, ConfigError> {
    let max = iosdb_core::MEMBERS_MAX as i64;
    Ok(match entry.number(-1, max)? {
        -1 => "forwarder".to_owned(),
        0 => "none".to_owned(),
        member_count => member_count.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use iosdb_core::{Delegate, Nanos, Participant};
    use iosdb_server::Persistence;

    const SERVERS: &str = "[servers]\naddress = 127.0.0.1:8090:8080\naddress = 127.0.0.1:8091:8081\n";

    fn file(text: &str) -> ClusterFile {
        ClusterFile::parse("ios.toml", &convert("server.conf", text).unwrap().toml).unwrap()
    }

    /// Checks that converting `text` fails with `error`, and that loading `text` as a configuration fails the same way.
    fn check(text: &str, error: Expect) {
        let rejection = ClusterFile::parse("server.conf", text).unwrap_err();
        assert_eq!(convert("server.conf", text).unwrap_err(), rejection);
        error.assert_eq(&rejection.to_string());
    }

    /// A file that sets every key to a value other than its default.
    const EVERY_KEY: &str = "\
; two servers
[Servers]
address = 10.0.0.1:8090:8080
address = \"[::1]:8091:8081\"
[algorithm]
DelegateReplication = 1
QuorumSystem = \"non-strict majority\"
IndexExclusivity = true
ParticipantHandle = yes
ParticipantRead
ImplicitWindowCommit = on
explicitcommit = 1
THRIFTYQUORUM = true
[performance]
Length = 1000
BatchInterval = 12
MaxBatch = 34
WindowSize = 5
SnapshotInterval = 6
[application]
Name = dummy
[unsafe]
PersistenceMode = none
";

    #[test]
    fn every_key_is_converted() {
        let file = file(EVERY_KEY);
        let options = &file.options;
        assert!(options.participant_read && options.explicit_commit && options.thrifty);
        assert_eq!((options.delegate, options.participant), (Delegate::Rotate(1), Participant::Forward));
        assert_eq!((options.batch_interval, options.max_batch), (Nanos::millis(12), 34));
        assert_eq!((options.length, options.snapshot_interval), (1000, 6));
        let spec = file.configuration.spec();
        assert_eq!((spec.quorum.to_string().as_str(), spec.window), ("non-strict-majority", 5));
        assert_eq!(file.persistence, Persistence::None);
        let addresses: Vec<(&str, &str)> =
            file.members.iter().map(|member| (member.peer.as_str(), member.client.as_str())).collect();
        assert_eq!(addresses, [("10.0.0.1:8090", "10.0.0.1:8080"), ("[::1]:8091", "[::1]:8081")]);

        expect![[r#"
            [cluster]
            quorum = "non-strict majority"
            window = 5
            # The `dummy` application is gone: this cluster runs the key-value store, without ping

            [node]
            delegate = "1"
            participant = "forward"
            participant_read = true
            explicit_commit = true
            thrifty = "on"
            length = 1000
            batch_interval = "12ms"
            max_batch = 34
            snapshot_interval = 6

            [unsafe]
            persistence = "none"

            [[member]]
            id = 0
            peer = "10.0.0.1:8090"
            client = "10.0.0.1:8080"

            [[member]]
            id = 1
            peer = "[::1]:8091"
            client = "[::1]:8081"
        "#]]
        .assert_eq(&convert("server.conf", EVERY_KEY).unwrap().toml);
    }

    #[test]
    fn persistence_modes_are_converted_or_rejected() {
        let mode = |name: &str| file(&format!("{SERVERS}[unsafe]\nPersistenceMode = {name}")).persistence;
        assert_eq!(["none", "fsync", "dsync"].map(mode), [Persistence::None, Persistence::Dsync, Persistence::Dsync]);
        check(
            &format!("{SERVERS}[unsafe]\nPersistenceMode = sync"),
            expect![[
                r#"server.conf:5: PersistenceMode in [unsafe] must be none, fsync, dsync, osync or direct, not "sync""#
            ]],
        );
    }

    #[test]
    fn features_that_ios_lacks_are_dropped_and_reported() {
        let plain = convert("server.conf", SERVERS).unwrap().toml;
        for (section, key, on, off) in [
            ("unsafe", "PersistenceMode", "osync", "fsync"),
            ("unsafe", "PersistenceMode", "o_sync", "fsync"),
            ("unsafe", "PersistenceMode", "direct", "dsync"),
            ("unsafe", "DumpPersistentStorage", "true", "false"),
            ("algorithm", "IndexExclusivity", "true", "false"),
            ("algorithm", "ImplicitWindowCommit", "true", "false"),
        ] {
            let [on, off] = [on, off]
                .map(|value| convert("server.conf", &format!("{SERVERS}[{section}]\n{key} = {value}")).unwrap());
            assert!(on.dropped.concat().starts_with(&format!("{key} in line 5 is dropped: ")), "{on:?}");
            assert!(off.dropped.is_empty(), "{off:?}");
            assert_eq!([&on.toml, &off.toml], [&plain; 2]);
        }
    }

    #[test]
    fn delegates_and_batch_limits_are_converted() {
        let delegate = |n: i32| file(&format!("{SERVERS}[algorithm]\nDelegateReplication = {n}")).options.delegate;
        assert_eq!([0, 2, -1].map(delegate), [Delegate::None, Delegate::Rotate(2), Delegate::Forwarder]);
        check(
            &format!("{SERVERS}[algorithm]\nDelegateReplication = -2"),
            expect![[
                r#"server.conf:5: DelegateReplication in [algorithm] must be a whole number from -1 to 16, not "-2""#
            ]],
        );
        let unbounded = file(&format!("{SERVERS}[performance]\nBatchInterval = 0\nMaxBatch = 0"));
        assert_eq!((unbounded.options.batch_interval, unbounded.options.max_batch), (Nanos::ZERO, 1024));
        check(
            &format!("{SERVERS}[performance]\nMaxBatch = 0\nBatchInterval = 5"),
            expect![[
                r#"server.conf:5: MaxBatch in [performance] must be from 1 to 1048576 if BatchInterval is set, not "0""#
            ]],
        );
    }

    #[test]
    fn older_formats_are_converted() {
        let older = file(
            "[peers]\naddress = 127.0.0.1:8090\naddress = 127.0.0.1:8091\n[clients]\naddress = 127.0.0.1:8080\n\
             address = 127.0.0.1:8081\n[options]\nLength = 500\nWindowSize = 3\nParticipantResponse = forward\n\
             Application = kv-store\n",
        );
        assert_eq!(older.members, file(SERVERS).members);
        assert_eq!((older.options.length, older.configuration.window()), (500, 3));
        assert_eq!(older.options.participant, Participant::Forward);
        check(
            "[peers]\naddress = 127.0.0.1:8090\naddress = 127.0.0.1:8091\n[clients]\naddress = 127.0.0.1:8080\n",
            expect!["server.conf:3: [peers] has 2 addresses, but [clients] has 1; each server must be in both"],
        );
        check(
            &format!("{SERVERS}[clients]\naddress = 127.0.0.1:8080\n"),
            expect!["server.conf:5: [clients] and [servers] both list servers; use only [servers]"],
        );
        check(
            &format!("{SERVERS}[options]\nWindowSize = 3\n[performance]\nWindowSize = 4"),
            expect!["server.conf:7: duplicate key"],
        );
    }

    #[test]
    fn errors_name_the_line_of_the_original_file() {
        check(
            &format!("{SERVERS}[performance]\nWindowsSize = 3"),
            expect![[r#"server.conf:5: unknown key "WindowsSize" in [performance]; did you mean "WindowSize"?"#]],
        );
        check(
            &format!("{SERVERS}[algorithms]\nWindowSize = 3"),
            expect![[r#"server.conf:4: unknown section [algorithms]; did you mean "algorithm"?"#]],
        );
        check(
            "[servers]\naddress = 127.0.0.1:8080\n",
            expect![[
                r#"server.conf:2: address in [servers] must be ip:peerport:clientport, such as 127.0.0.1:8090:8080, not "127.0.0.1:8080""#
            ]],
        );
        // The following errors are detected only when the converted file is parsed.
        check(
            &format!("{SERVERS}\n[performance]\nWindowSize = 5000"),
            expect!["server.conf:6: window 5000 is not within 1 to 4096"],
        );
        check(
            &format!("[algorithm]\nQuorumSystem = fixed:3\n{SERVERS}"),
            expect![
                "server.conf:2: quorum system fixed:3 of 2 members is impossible: no phase 2 quorum can have that \
                 many members, so nothing could ever be chosen; K must be from 1 to 2"
            ],
        );
        check(
            &format!("{SERVERS}address = 127.0.0.1:8091:8082\n"),
            expect!["server.conf:4: members n1 and n2 both have address 127.0.0.1:8091"],
        );
        check(
            "[application]\nName = kv-store\n",
            expect![
                "server.conf: no servers are listed; [servers] needs address = ip:peerport:clientport for each server. \
                 A file of addresses and a file of settings can be joined: cat addresses.conf server.conf > both.conf"
            ],
        );
    }

    #[test]
    fn client_files_are_converted_or_replaced_by_an_option() {
        let parameters = "[parameters]\nTimeout = 1500\nBackoff = 50\nConnectRandom = true\nBeforeForce = 4\n";
        let client = convert("client.conf", &format!("{SERVERS}{parameters}Application = dummy\n")).unwrap().toml;
        let file = ClusterFile::parse("ios.toml", &client).unwrap();
        assert_eq!(file.members.len(), 2);
        assert!(client.contains("# The `dummy` application is gone"), "{client}");
        assert!(client.contains("# Timeout has no equivalent\n") && client.contains("# BeforeForce has"), "{client}");
        check(
            &format!("[addresses]\naddress = 127.0.0.1:8080\naddress = 127.0.0.1:8081\n{parameters}"),
            expect![
                "server.conf: this file only lists client addresses; use an option instead: --endpoints \
                 127.0.0.1:8080,127.0.0.1:8081"
            ],
        );
    }

    #[test]
    fn the_rejection_names_the_conversion_command() {
        let rejection = |file: &str| ClusterFile::parse(file, SERVERS).unwrap_err().to_string();
        assert!(rejection("my file.conf").ends_with(" config convert 'my file.conf' ios.toml"));
        assert!(rejection("ios.toml").starts_with("ios.toml:2: "), "a .toml file gets TOML errors");
        assert!(!is_ini("a.conf", "[[member]]\nid = 0") && !is_ini("a", "[unsafe]\npersistence = \"none\""));
    }
}
