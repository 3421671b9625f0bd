//! `ios doctor --security`: checks a running cluster against the etcd controls of the CIS Kubernetes Benchmark.
//! Authentication is checked too, although the benchmark does not require it.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
    security::users,
};
use iosdb_admin::{
    ClusterError,
    members::{PolledMember, query_all},
    security::{Check, Verdict, check_members},
};
use iosdb_client::Tls;
use iosdb_config::{ClusterFile, MemberConfig, shell_commands::with_runnable_commands};
use iosdb_core::{Addresses, Membership, NodeId};
use serde_json::{Value, json};

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let file = global.config.as_deref().map(ClusterFile::load).transpose()?;
    let mut polled = query_all(&global.cluster())?;
    super::check_access(&polled)?;
    let membership = global.cluster().operator().and_then(|mut operator| Ok(operator.membership()?));
    let reservations = reservations_check(membership.as_ref());
    let mut members = file.as_ref().map_or(Vec::new(), |file| file.members.clone());
    match membership {
        Ok(membership) => add_unlisted_members(&mut members, membership),
        // The members of the file can still be checked, and `reservations_check` reports the error.
        Err(_) if file.is_some() => {}
        Err(error) => return Err(error.into()),
    }
    // `query_all` finds only the members of the configuration in force, which leaves out learners.
    for member in &members {
        if polled.iter().all(|known| known.node != Some(member.id)) {
            polled.push(PolledMember::send_request(member.client.clone(), &global.cluster()));
        }
    }
    let anonymous_tls = global.tls.cacert.as_ref().map(Tls::new).transpose();
    let anonymous_tls = anonymous_tls.map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    let mut checks: Vec<(Option<NodeId>, Check)> = vec![(None, authentication_check(global)), (None, reservations)];
    checks.extend(
        check_members(&members, file.as_ref(), &polled, anonymous_tls.as_ref(), global.timeout)
            .into_iter()
            .map(|(id, check)| (Some(id), check)),
    );
    if global.output == Some(Format::Json) {
        print_line(Value::from_iter(checks.iter().map(|(id, (control, name, verdict))| {
            let (result, explanation) = verdict.label_and_explanation();
            json!({ "node": id.map(|id| id.0), "cis": control, "check": name, "result": result, "why": explanation })
        })))?;
    } else {
        let row = |(id, (control, name, verdict)): &(Option<NodeId>, Check)| {
            let target = id.map_or("cluster".to_owned(), |id| id.to_string());
            let (label, explanation) = verdict.label_and_explanation();
            let explanation = with_runnable_commands(explanation);
            [target.as_str(), *control, *name, label, &*explanation].map(str::to_owned).to_vec()
        };
        print_bytes(
            format_table(&["NAME", "CIS", "CHECK", "RESULT", "WHY"], &Vec::from_iter(checks.iter().map(row)))
                .as_bytes(),
        )?;
        print_line(
            "CIS controls 2.3 and 2.6 (no automatic certificates) are listed only where they fail. A member's files \
             are checked only if the member runs on this machine",
        )?;
    }
    Ok(if checks.iter().all(|(_, (.., verdict))| verdict.is_pass()) { Exit::Ok } else { Exit::Unhealthy })
}

/// Adds the members of `membership` that `members` lacks. A configuration file may lack the members that have joined
/// later, and a cluster that was started with the flags of etcd has no such file. Learners count too, because they hold
/// all data.
fn add_unlisted_members(members: &mut Vec<MemberConfig>, membership: Membership) {
    for (id, entry) in membership.voters.into_iter().chain(membership.learners) {
        if members.iter().all(|member| member.id != id) {
            let Addresses { peer, client, etcd, .. } = entry.addresses;
            let peer = peer.unwrap_or_default();
            let client = client.unwrap_or_default();
            members.push(MemberConfig { id, peer, client, etcd, ..MemberConfig::default() });
        }
    }
}

fn reservations_check(membership: Result<&Membership, &ClusterError>) -> Check {
    let verdict = membership.map(|membership| {
        let ids: Vec<_> = membership.reservations.keys().map(|id| id.0.to_string()).collect();
        let explanation = format!(
            "a reserved host can join and receive all data; to cancel the reservation: ios member remove {}",
            ids.join(" ")
        );
        Verdict::fail_if(!ids.is_empty(), explanation)
    });
    ("-", "no other host may join", verdict.unwrap_or_else(|error| Verdict::Unknown(error.to_string())))
}

fn authentication_check(global: &Global) -> Check {
    let explanation = "authentication is off, so every client has full access; add root and your other users with \
        `ios user add` (if you installed the package, also the users named in ios.env and backup.env), then run `ios \
        auth enable`";
    let verdict =
        users::is_auth_enabled(global).map(|is_enabled| Verdict::fail_if(!is_enabled, explanation.to_owned()));
    ("-", "authentication is on", verdict.unwrap_or_else(|error| Verdict::Unknown(error.message)))
}
