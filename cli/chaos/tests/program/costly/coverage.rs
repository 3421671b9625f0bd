//! The search knows every message, operation, method, route and command that a member serves.

use iosdb_chaos::{Door, REQUESTS};
use std::{fs, path::Path};

/// The enums of native requests, each with its file and with the words that precede a variant in a request's name.
const ENUMS: [(&str, &str, &str); 6] = [
    ("core/node/src/message/client.rs", "Body", ""),
    ("core/node/src/message/client.rs", "Admin", "Admin "),
    ("core/node/src/message/cluster_query.rs", "Topic", "Admin ClusterQuery "),
    ("core/store/src/request/operation.rs", "Operation", ""),
    ("core/store/src/auth.rs", "AuthRequest", "Auth "),
    ("core/store/src/stream.rs", "BackupRequest", "Backup "),
];

/// How the names of the required requests begin. Enums and routes have no list at run time, so their source is read.
fn served() -> Vec<(Door, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut all = Vec::new();
    for (file, name, group) in ENUMS {
        let text = fs::read_to_string(root.join(file)).unwrap();
        let (_, rest) = text.split_once(&format!("pub enum {name}")).unwrap();
        let lines = rest.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        let words = lines.filter_map(|line| line.split(|it: char| !it.is_alphanumeric()).next());
        // `Write` carries the operations that write.
        all.extend(words.filter(|it| !["", "Write"].contains(it)).map(|it| (Door::Native, format!("{group}{it}"))));
    }
    for file in fs::read_dir(root.join("runtime/store-server/src/protocols/http")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        let literals = text.split("#[cfg(test)]").next().unwrap().split("\"/").skip(1);
        let paths = literals.filter_map(|rest| rest.split(['"', ' ']).next());
        all.extend(paths.map(|path| (Door::Http, format!("/{}", path.trim_end_matches('/')))));
    }
    all.extend(iosdb_store::text::COMMANDS.iter().map(|verb| (Door::Http, format!("/request {}", verb.name))));
    all.extend(iosdb_gateway::METHODS.iter().map(|path| (Door::Grpc, path.rsplit('.').next().unwrap().to_owned())));
    all
}

/// What is served but has no request, if the requests whose names contain one of `without` are left out.
fn unknown(without: &[&str]) -> Vec<String> {
    let known: Vec<_> = REQUESTS.iter().filter(|it| !without.iter().any(|word| it.name.contains(word))).collect();
    let is_known = |(door, start): &(Door, String)| {
        known.iter().filter(|request| request.door == *door).any(|request| {
            let name = if *door == Door::Http { request.name.split_once(' ').unwrap().1 } else { &request.name };
            name.strip_prefix(start).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
        })
    };
    let mut names: Vec<String> = served().into_iter().filter(|it| !is_known(it)).map(|(_, name)| name).collect();
    names.sort();
    names.dedup();
    names
}

#[test]
fn every_operation_method_and_route_has_a_request() {
    assert_eq!(unknown(&[]), [""; 0], "add these to the tables in cli/chaos/requests");
}

#[test]
fn a_missing_request_is_noticed() {
    let missing = ["/overview", "/request lease show", "Auth Quotas", "Increment", "KV/RangeStream", "Unwatch"];
    assert_eq!(unknown(&missing), missing);
}

#[test]
fn the_worst_cases_exist() {
    assert!(!iosdb_chaos::worst().is_empty());
}
