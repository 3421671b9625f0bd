//! Runs the operator's procedures from `docs/operations/` with the commands of `ios`, while the clients keep working.

use crate::{
    access::log_in,
    deployment::PEER_PORT,
    files::{copy_directory, read, remove_directory, write},
    outcome::{FaultOutcome, RunError, ensure, violation},
    process_faults::kill_member,
    test_cluster::{RESPONSE_TIMEOUT, TestCluster, took_effect},
};
use iosdb_core::Nanos;
use rand::RngExt;
use serde_json::Value;

/// Diagnostics about the machine of the run, or about the last few minutes. They are ignored, because they are
/// legitimate even after a recovery.
const LASTING_DIAGNOSTICS: [&str; 6] =
    ["disk-slow", "disk-nearly-full", "memory-nearly-full", "file-limit-low", "many-elections", "overloaded"];
/// How long members may take to read changed certificates.
const RELOAD_TIME: Nanos = Nanos::secs(3);

pub fn rolling_restart(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    for id in cluster.members.ids() {
        cluster.stop(id)?;
        cluster.start(id)?;
        cluster.retry(|cluster| cluster.ios("health --wait"))?;
    }
    took_effect("each member stopped with exit code 0, and was healthy before the next")
}

pub fn transfer_leadership(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let from = cluster.retry(|cluster| cluster.members.leader().ok_or_else(|| violation("there is no leader")))?;
    let count = cluster.members.ids().end;
    let to = (from + cluster.rng.random_range(1..count)) % count;
    let count_terms = |cluster: &TestCluster| cluster.members.get(to).log().matches("taking requests").count();
    let before = count_terms(cluster);
    cluster.ios(&format!("transfer --to {to}"))?;
    cluster.require(RESPONSE_TIMEOUT, &format!("n{to} leads"), |cluster| count_terms(cluster) > before)?;
    took_effect(format!("n{to} took over from n{from}"))
}

/// Adds a member on the spare host, removes an old member, and then reverses both changes. The new member is the leader
/// when it is removed.
pub fn change_members(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let old = cluster.pick_member();
    let new = cluster.members.ids().end;
    let victim = cluster.describe_member(old);
    let mut spare = cluster.deployment().member_on_spare_host(new);
    let join = ["--join", &cluster.members.get(u8::from(old == 0)).client.to_string()];

    cluster.deployment().configure(new + 1)?;
    cluster.ios(&format!("tls renew {new}"))?;
    cluster.ios(&format!("member reserve {new} --peer {}:{PEER_PORT}", spare.client.ip()))?;
    cluster.start_spare(&mut spare, &join)?;
    add_member(cluster, new)?;
    cluster.ios(&format!("member remove {old}"))?;
    let code = cluster.await_exit(old)?;
    ensure(code == Some(0), format!("n{old} was removed, and exited with {code:?}"))?;
    remove_directory(&cluster.members.get(old).data)?;
    cluster.await_responses()?;

    let host = cluster.members.get(old).client.ip();
    cluster.ios(&format!("member reserve {old} --peer {host}:{PEER_PORT}"))?;
    cluster.start_with(old, &join, &[])?;
    add_member(cluster, old)?;
    // `leader` only knows the original members. If it finds none, the new member may already have taken over.
    if cluster.members.leader().is_some() {
        cluster.ios(&format!("transfer --to {new}"))?;
    }
    cluster.await_responses()?;
    cluster.ios(&format!("member remove {new}"))?;
    let code = cluster.await_exit_of(&mut spare)?;
    ensure(code == Some(0), format!("n{new} was removed, and exited with {code:?}"))?;
    remove_directory(&spare.data)?;
    cluster.ios(&format!("tls revoke n{new}"))?;
    cluster.deployment().configure(new)?;
    took_effect(format!("n{new} replaced {victim}, led, and was replaced by it; both stopped when they were removed"))
}

fn add_member(cluster: &mut TestCluster, id: u8) -> Result<(), RunError> {
    await_learner(cluster)?;
    cluster.ios(&format!("member add {id}"))?;
    cluster.ios("health --wait").map(drop)
}

pub fn await_learner(cluster: &mut TestCluster) -> Result<(), RunError> {
    cluster.retry(|cluster| ensure(cluster.ios("member ls")?.contains("learner"), "`ios member ls` shows no learner"))
}

pub fn renew_certificates(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    reload_certificates(cluster, |cluster| cluster.ios("tls renew").map(drop))?;
    took_effect("every member uses new certificates at both ports, without a restart")
}

/// Replaces the certificate authorities in three steps: trust both the old and the new ones, switch to certificates of
/// the new ones, and then trust only those.
pub fn change_authorities(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let [tls, new, old] = ["tls", "new", "old"].map(|name| cluster.members.root().join(name));
    let install = |name: &str| copy_directory(&new.join(name), &tls.join(name));
    copy_directory(&tls.join("users"), &old)?;
    cluster.ios("tls init --dir new")?;
    for name in ["trust/ca.crt", "trust/peer-ca.crt"] {
        write(&tls.join(name), [read(&tls.join(name))?, read(&new.join(name))?].concat())?;
    }
    cluster.wait(RELOAD_TIME)?;
    cluster.deployment().issue_certificates("new")?;
    reload_certificates(cluster, |cluster| {
        cluster.members.ids().try_for_each(|id| install(&format!("n{id}")))?;
        install("users")
    })?;
    let with_old_certificate = "member ls --cert old/root.crt --cert-key old/root.key";
    cluster.ios(with_old_certificate)?;
    ["trust", "authority"].into_iter().try_for_each(install)?;
    cluster.wait(RELOAD_TIME)?;
    cluster.retry(|cluster| ensure(cluster.ios(with_old_certificate).is_err(), "the old CA is still trusted"))?;
    [new, old].iter().try_for_each(|directory| remove_directory(directory))?;
    took_effect("every member uses certificates of the new CAs, and a certificate of the old CA is rejected")
}

/// Calls `change`, and waits until every member has read the certificates that it has written. Then resets a connection
/// between members, so that a handshake uses the new certificates.
fn reload_certificates(
    cluster: &mut TestCluster,
    change: impl FnOnce(&mut TestCluster) -> Result<(), RunError>,
) -> Result<(), RunError> {
    let log_lengths = Vec::from_iter(cluster.members.members().iter().map(|member| member.log().len()));
    change(cluster)?;
    for (id, length) in (0..).zip(log_lengths) {
        cluster.require(RESPONSE_TIMEOUT, &format!("n{id} reads the new certificates of both ports"), |cluster| {
            cluster.members.get(id).log()[length..].matches("use the renewed certificates").count() >= 2
        })?;
    }
    cluster.relay.reset(0, 1);
    cluster.await_recovery()
}

pub fn change_password(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    let mut connections = Vec::new();
    for id in cluster.members.ids() {
        let mut access = cluster.access.for_client(id.into());
        access.sends_password = true;
        connections.push(cluster.retry(|_| access.etcd().map_err(violation))?);
    }
    let old = cluster.deployment().secrets.password();
    cluster.deployment().change_password()?;
    let new = cluster.deployment().secrets.password();
    for (id, mut connection) in connections.into_iter().enumerate() {
        connection.set_timeout(RESPONSE_TIMEOUT);
        ensure(connection.revision().is_err(), format!("n{id} accepts a token of the old password"))?;
        ensure(log_in(&mut connection, &old).is_err(), format!("n{id} accepts the old password"))?;
        cluster.retry(|_| log_in(&mut connection, &new).and_then(|()| connection.revision()).map_err(violation))?;
    }
    took_effect("every member rejects the old password and its token, and accepts the new one")
}

pub fn check_doctor(cluster: &mut TestCluster) -> Result<FaultOutcome, RunError> {
    cluster.retry(|cluster| cluster.ios("doctor --security"))?;
    let id = cluster.pick_member();
    kill_member(cluster, id)?;
    let diagnostic = cluster.retry(|cluster| match &doctor_diagnostics(cluster)?[..] {
        [diagnostic] if diagnostic["name"] == "member-down" && diagnostic["node"] == id => {
            Ok(diagnostic["what"].to_string())
        }
        diagnostics => Err(violation(format!("n{id} is dead, but `ios doctor` reports {}", Value::from(diagnostics)))),
    })?;
    cluster.start(id)?;
    took_effect(format!("n{id} was killed, and `ios doctor` reports only that: {diagnostic}"))
}

pub fn await_no_diagnostics(cluster: &mut TestCluster) -> Result<(), RunError> {
    cluster.retry(|cluster| {
        let diagnostics = doctor_diagnostics(cluster)?;
        ensure(diagnostics.is_empty(), format!("after a recovery, `ios doctor` reports {}", Value::from(diagnostics)))
    })
}

/// What `ios doctor` reports, without [`LASTING_DIAGNOSTICS`].
pub fn doctor_diagnostics(cluster: &mut TestCluster) -> Result<Vec<Value>, RunError> {
    let output = cluster.deployment().run("doctor -o json --timeout 5s", "")?;
    let mut diagnostics: Vec<Value> = serde_json::from_slice(&output.stdout)
        .map_err(|_| violation(format!("`ios doctor` has failed: {}", String::from_utf8_lossy(&output.stderr))))?;
    diagnostics.retain(|diagnostic| LASTING_DIAGNOSTICS.iter().all(|name| diagnostic["name"] != *name));
    Ok(diagnostics)
}
