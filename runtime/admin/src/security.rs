//! Checks a running cluster against the etcd controls of the CIS Kubernetes Benchmark.
//!
//! The advertised ports are probed as an unauthenticated client, because a running member's settings may differ from
//! the configuration file. A member may have further listeners that cannot be found or reached from here, so its own
//! list of listeners is checked too. Data directories and key files are checked only for members on this machine.

use crate::members::{PolledMember, uses_etcd_flags};
use iosdb_config::{ClusterFile, MemberConfig};
use iosdb_core::{
    Nanos, NodeId,
    message::{Body, ClientRequest, ListenerKind, ListenerReport},
};
use iosdb_engine_client::{
    MemberError, Tls, TlsError,
    driver::{Target, send_request},
};
use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// The result of one security check.
pub enum Verdict {
    Pass,
    /// A pass, with a fact that the operator should know.
    PassWithNote(String),
    /// The problem and its remedy.
    Fail(String),
    /// Why the check could not be run. This does not count as a pass.
    Unknown(String),
}

impl Verdict {
    pub fn fail_if(has_failed: bool, reason: String) -> Self {
        if has_failed { Self::Fail(reason) } else { Self::Pass }
    }

    pub fn is_pass(&self) -> bool {
        matches!(self, Self::Pass | Self::PassWithNote(_))
    }

    /// The verdict of a check with two parts. A failure outranks an unknown result, which outranks a pass.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (failure @ Self::Fail(_), _) | (_, failure @ Self::Fail(_)) => failure,
            (unknown @ Self::Unknown(_), _) => unknown,
            (_, other) => other,
        }
    }

    /// The label of the result (`ok`, `error` or `unknown`), and its explanation.
    pub fn label_and_explanation(&self) -> (&'static str, &str) {
        match self {
            Self::Pass => ("ok", ""),
            Self::PassWithNote(note) => ("ok", note),
            Self::Fail(reason) => ("error", reason),
            Self::Unknown(reason) => ("unknown", reason),
        }
    }
}

/// The id of a CIS control (a numbered rule of the benchmark), its requirement, and the result.
pub type Check = (&'static str, &'static str, Verdict);

/// Runs all checks on all `members`. `anonymous_tls` trusts the members' CA, but has no client certificate.
pub fn check_members(
    members: &[MemberConfig],
    file: Option<&ClusterFile>,
    polled: &[PolledMember],
    anonymous_tls: Option<&Tls>,
    timeout: Nanos,
) -> Vec<(NodeId, Check)> {
    let mut all_checks = Vec::new();
    for member in members {
        let all_members = polled;
        let polled = polled.iter().find(|polled| polled.node == Some(member.id));
        let has_etcd_flags = polled.is_some_and(|polled| uses_etcd_flags(polled, all_members));
        let remedies = if has_etcd_flags { &FLAG_REMEDIES } else { &FILE_REMEDIES };
        let files = match (polled.and_then(local_data_directory), polled.and_then(PolledMember::access_error)) {
            (Some(data), _) => match file {
                Some(file) => file_checks(file, member.id, data),
                None => vec![("-", "the member's files are private", Verdict::Unknown("add --config FILE".to_owned()))],
            },
            (None, Some(reason)) => vec![("-", "the member says where its files are", Verdict::Unknown(reason))],
            (None, None) => Vec::new(),
        };
        let report = polled.and_then(|polled| polled.response.as_ref().ok());
        let listeners = report.map(|report| &report.host.listeners[..]);
        let mut ports = check_ports(member, remedies, listeners, anonymous_tls, timeout);
        if polled
            .and_then(|polled| polled.response.as_ref().ok()?.host.certificate.as_ref())
            .is_some_and(|certificate| certificate.has_anonymous_peers)
        {
            ports[2].2 = Verdict::Fail("a member needs no certificate; set --peer-trusted-ca-file".to_owned());
        }
        let checks = ports.into_iter().chain([login_check(polled)]).chain(files);
        let checks = checks.chain(polled.into_iter().flat_map(identity_checks));
        let checks = checks.chain(polled.and_then(authority_check)).chain(listeners.and_then(monitoring_check));
        all_checks.extend(checks.map(|check| (member.id, check)));
    }
    all_checks
}

fn authority_check(member: &PolledMember) -> Option<Check> {
    let is_shared = member.response.as_ref().ok()?.host.certificate.as_ref()?.shares_authority?;
    let reason = "clients have the same authority, so a client's certificate for the host of a member or reservation \
        passes as that member, unless peer_names or --peer-cert-allowed-cn excludes it";
    Some(("2.7", "members have their own CA", Verdict::fail_if(is_shared, reason.to_owned())))
}

/// Checks the member's report for TLS that verifies no identity, because a probe cannot distinguish that from proper
/// TLS. Only failures are listed.
fn identity_checks(member: &PolledMember) -> impl Iterator<Item = Check> {
    let certificate = member.response.as_ref().ok().and_then(|report| report.host.certificate.as_ref());
    let (is_generated, is_anonymous) =
        certificate.map_or((false, false), |certificate| (certificate.is_generated, certificate.has_anonymous_peers));
    let controls = [
        (is_generated, "2.3", "clients can verify the member", "replace --auto-tls with --cert-file and --key-file"),
        (is_anonymous, "2.6", "members verify each other", "set --peer-cert-file and --peer-trusted-ca-file"),
    ];
    controls
        .into_iter()
        .filter(|control| control.0)
        .map(|(_, id, name, remedy)| (id, name, Verdict::Fail(remedy.to_owned())))
}

fn login_check(member: Option<&PolledMember>) -> Check {
    let reason = "every process on its machine has the permissions of root; restart it without --root-on-loopback";
    let verdict = match member.and_then(|member| member.response.as_ref().ok()) {
        Some(report) => Verdict::fail_if(report.host.root_on_loopback, reason.to_owned()),
        None => Verdict::Unknown("the member has not sent its status report; see `ios doctor`".to_owned()),
    };
    ("-", "local programs need a login", verdict)
}

/// The data directory of a member, if it runs on this machine and has a configuration file that names its key files.
fn local_data_directory(member: &PolledMember) -> Option<&Path> {
    member
        .start
        .as_ref()
        .filter(|start| start.is_local && !start.has_etcd_flags())
        .map(|start| Path::new(&start.startup_options.data))
}

/// The ends of the message "ADDRESS accepts connections ..." for each insecure port: the problem, and its remedy.
struct Remedies {
    client_tls: &'static str,
    client_certificate: &'static str,
    peer_tls: &'static str,
}

const FILE_REMEDIES: Remedies = Remedies {
    client_tls: "without TLS; set certificate in [tls], and clients = \"require\"",
    client_certificate: "without a certificate; set client_ca in [tls]",
    peer_tls: "without TLS; set peer_certificate in [tls], and peers = \"require\"",
};

const FLAG_REMEDIES: Remedies = Remedies {
    client_tls: "without TLS; set --cert-file and --key-file, and use only https in --listen-client-urls",
    client_certificate: "without a certificate; set --trusted-ca-file",
    peer_tls: "without TLS; set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, and use https peer URLs",
};

fn check_ports(
    member: &MemberConfig,
    remedies: &Remedies,
    listeners: Option<&[ListenerReport]>,
    anonymous_tls: Option<&Tls>,
    timeout: Nanos,
) -> [Check; 3] {
    let at_client_ports = |tls: Option<&Tls>, problem_and_remedy: &str| {
        let addresses = [&member.client].into_iter().chain(&member.http).chain(&member.etcd);
        addresses.map(|address| probe(address, tls, timeout, problem_and_remedy)).fold(Verdict::Pass, Verdict::and)
    };
    let without_tls = at_client_ports(None, remedies.client_tls);
    let without_certificate = match (&without_tls, anonymous_tls) {
        (Verdict::Fail(_), _) => Verdict::Fail("a client without TLS needs no certificate".to_owned()),
        (_, None) => Verdict::Unknown("add --cacert FILE".to_owned()),
        (_, tls) => at_client_ports(tls, remedies.client_certificate),
    };
    let peer = probe(&member.peer, None, timeout, remedies.peer_tls);
    let client_tls = check_listeners(listeners, ListenerKind::Clients, "TLS", |listener| listener.requires_tls);
    let certificates =
        |kind| check_listeners(listeners, kind, "TLS and a certificate", |listener| listener.requires_certificate);
    [
        ("2.1", "clients need TLS", without_tls.and(client_tls)),
        ("2.2", "clients need a certificate", without_certificate.and(certificates(ListenerKind::Clients))),
        ("2.4, 2.5", "members need TLS and a certificate", peer.and(certificates(ListenerKind::Peers))),
    ]
}

/// Passes if all of a member's listeners of this `kind` are secure. `listeners` is `None` without a report.
fn check_listeners(
    listeners: Option<&[ListenerReport]>,
    kind: ListenerKind,
    requirement: &str,
    is_secure: fn(&ListenerReport) -> bool,
) -> Verdict {
    let Some(listeners @ [_, ..]) = listeners else {
        return Verdict::Unknown("the member has not reported its listeners; see `ios doctor`".to_owned());
    };
    let insecure = listeners.iter().filter(|listener| listener.kind == kind && !is_secure(listener));
    let addresses = addresses_of(insecure);
    let reason =
        format!("the member does not require {requirement} at {addresses}; change that, or remove this listener");
    Verdict::fail_if(!addresses.is_empty(), reason)
}

/// The listeners for monitoring give no access to the data, so they may be open. This check names those that are.
fn monitoring_check(listeners: &[ListenerReport]) -> Option<Check> {
    let is_open =
        |listener: &&ListenerReport| listener.kind == ListenerKind::Monitoring && !listener.requires_certificate;
    let addresses = addresses_of(listeners.iter().filter(is_open));
    if addresses.is_empty() {
        return None;
    }
    let note = format!("anyone who reaches {addresses} can read health checks and metrics");
    Some(("-", "open monitoring ports serve no keys", Verdict::PassWithNote(note)))
}

fn addresses_of<'a>(listeners: impl Iterator<Item = &'a ListenerReport>) -> String {
    // The addresses come from another machine, so they are escaped to keep control characters away from the terminal.
    Vec::from_iter(listeners.map(|listener| listener.address.escape_debug().to_string())).join(", ")
}

/// Passes if the port rejects a plaintext client or, if `tls` is set, a TLS client without a certificate.
/// On failure, `problem_and_remedy` completes the message "ADDRESS accepts connections ...".
fn probe(address: &str, tls: Option<&Tls>, timeout: Nanos, problem_and_remedy: &str) -> Verdict {
    let target = Target { address: address.into(), tls: tls.cloned() };
    let error = send_request(target, &ClientRequest::new(0, Body::Members), timeout).err();
    match error.map(MemberError::from) {
        Some(MemberError::TlsRequired | MemberError::Tls(TlsError::CertificateRequired)) => Verdict::Pass,
        // A wrong-port error shows that a peer port has read the request, so it counts as a response.
        None | Some(MemberError::WrongPort(_)) => {
            Verdict::Fail(format!("{address} accepts connections {problem_and_remedy}"))
        }
        Some(error) => Verdict::Unknown(format!("{address}: {error}")),
    }
}

fn file_checks(file: &ClusterFile, id: NodeId, data: &Path) -> Vec<Check> {
    let with_metadata = |path: &Path, check: &dyn Fn(fs::Metadata) -> Verdict| {
        fs::metadata(path).map_or_else(|error| Verdict::Unknown(format!("{}: {error}", path.display())), check)
    };
    let check_private = |path: &Path| {
        with_metadata(path, &|metadata| {
            // Kubernetes gives the files of a Secret to root, and a pod reads them through the group of its volumes.
            let is_shared_by_group = metadata.uid() == 0
                && fs::metadata(data)
                    .is_ok_and(|data_metadata| data_metadata.uid() != 0 && data_metadata.gid() == metadata.gid());
            let forbidden = if is_shared_by_group { 0o037 } else { 0o077 };
            Verdict::fail_if(metadata.mode() & forbidden != 0, format!("chmod go-rwx {}", path.display()))
        })
    };
    let owned_by_root = || {
        format!(
            "{} belongs to root; create a user for Ios, and make that user the owner with `chown -R`",
            data.display()
        )
    };
    let mut checks = vec![
        ("1.1.11", "the data directory is private", check_private(data)),
        (
            "1.1.12",
            "root does not own the data directory",
            with_metadata(data, &|metadata| Verdict::fail_if(metadata.uid() == 0, owned_by_root())),
        ),
    ];
    let clients = file.tls.for_clients(id);
    let peers = file.tls.for_peers(id);
    let keys = [(&clients, "the key for clients is private"), (&peers, "the key for members is private")];
    checks.extend(keys.into_iter().filter_map(|(tls, name)| Some(("1.1.21", name, check_private(&tls.as_ref()?.key)))));
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_does_not_report_its_listeners_does_not_pass() {
        for listeners in [None, Some(&[][..])] {
            let verdict = || check_listeners(listeners, ListenerKind::Clients, "TLS", |listener| listener.requires_tls);
            assert_eq!(Verdict::Pass.and(verdict()).label_and_explanation().0, "unknown");
            assert_eq!(Verdict::Fail(String::new()).and(verdict()).label_and_explanation().0, "error");
        }
    }
}
