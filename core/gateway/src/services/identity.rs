//! The service `Identity`. A browser does not tell a page which client certificate the browser has sent, so the web
//! console calls this service to find out who its user is.

use crate::{
    calls::Call,
    error::Error,
    messages::iospb::{WhoAmIRequest, WhoAmIResponse},
};
use iosdb_core::Principal;

pub async fn who_am_i(call: &Call, _: WhoAmIRequest) -> Result<WhoAmIResponse, Error> {
    let (user, by_certificate) = match call.caller().borrowed().principal() {
        _ if !call.auth_status().is_enabled => ("", false),
        Principal::Certified(name) => (name, true),
        Principal::LoggedIn { name, .. } => (name, false),
        Principal::Nobody | Principal::Rejected | Principal::Member => ("", false),
    };
    Ok(call.with_member_status(|member| {
        let leader = member.status.leader.filter(|leader| member.status.reachable.contains(leader));
        WhoAmIResponse {
            user: user.to_owned(),
            by_certificate,
            member: member.status.node.to_string(),
            leader: leader.map(|leader| leader.to_string()).unwrap_or_default(),
            time_ms: (member.unix_ns / 1_000_000).cast_signed(),
            revision: member.status.revision.0.cast_signed(),
            timeout_ms: call.request_deadline().since(call.now()).0 / 1_000_000,
        }
    }))
}
