//! Checks that the search has a request for every message, operation, method, route and command that a member serves.

use iosdb_chaos::{Interface, REQUESTS};
use std::{fs, path::Path};

/// The enums of native requests: the source file, the enum's name, and the prefix that precedes a variant in a
/// request's name.
const REQUEST_ENUMS: [(&str, &str, &str); 6] = [
    ("core/node/src/message/client.rs", "Body", ""),
    ("core/node/src/message/client.rs", "Admin", "Admin "),
    ("core/node/src/message/cluster_query.rs", "Topic", "Admin ClusterQuery "),
    ("core/store/src/request/operation.rs", "Operation", ""),
    ("core/store/src/auth.rs", "AuthRequest", "Auth "),
    ("core/store/src/stream.rs", "BackupRequest", "Backup "),
];

/// The name prefixes of all requests that the search must have. Enums and routes have no list at run time, so this
/// reads their source.
fn served_request_prefixes() -> Vec<(Interface, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut all = Vec::new();
    for (file, name, group) in REQUEST_ENUMS {
        let text = fs::read_to_string(root.join(file)).unwrap();
        let (_, rest) = text.split_once(&format!("pub enum {name}")).unwrap();
        let lines = rest.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        let variants = lines.filter_map(|line| line.split(|letter: char| !letter.is_alphanumeric()).next());
        // `Write` is skipped, because it only carries the operations that write.
        all.extend(
            variants
                .filter(|variant| !["", "Write"].contains(variant))
                .map(|variant| (Interface::Native, format!("{group}{variant}"))),
        );
    }
    for file in fs::read_dir(root.join("runtime/store-server/src/protocols/http")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        let literals = text.split("#[cfg(test)]").next().unwrap().split("\"/").skip(1);
        let paths = literals.filter_map(|rest| rest.split(['"', ' ']).next());
        all.extend(paths.map(|path| (Interface::Http, format!("/{}", path.trim_end_matches('/')))));
    }
    all.extend(
        iosdb_store::text::COMMANDS.iter().map(|command| (Interface::Http, format!("/request {}", command.name))),
    );
    all.extend(
        iosdb_gateway::METHODS.iter().map(|path| (Interface::Grpc, path.rsplit('.').next().unwrap().to_owned())),
    );
    all
}

/// The names that a member serves, but for which the search has no request. Requests whose names contain one of
/// `without` count as missing.
fn missing_requests(without: &[&str]) -> Vec<String> {
    let known: Vec<_> =
        REQUESTS.iter().filter(|request| !without.iter().any(|part| request.name.contains(part))).collect();
    let is_known = |(interface, start): &(Interface, String)| {
        known.iter().filter(|request| request.interface == *interface).any(|request| {
            let name =
                if *interface == Interface::Http { request.name.split_once(' ').unwrap().1 } else { &request.name };
            name.strip_prefix(start).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
        })
    };
    let mut names: Vec<String> =
        served_request_prefixes().into_iter().filter(|entry| !is_known(entry)).map(|(_, name)| name).collect();
    names.sort();
    names.dedup();
    names
}

#[test]
fn every_operation_method_and_route_has_a_request() {
    assert_eq!(missing_requests(&[]), [""; 0], "add these to the tables in cli/chaos/requests");
}

#[test]
fn a_missing_request_is_noticed() {
    let missing = ["/overview", "/request lease show", "Auth Quotas", "Increment", "KV/RangeStream", "Unwatch"];
    assert_eq!(missing_requests(&missing), missing);
}

#[test]
fn the_worst_cases_exist() {
    assert!(!iosdb_chaos::worst_cases().is_empty());
}
