//! The method `Maintenance/Alarm`.
//!
//! A member reports NOSPACE while it is over its quota or its disk is full. That alarm blocks only writes that add
//! data, and clears automatically, so deactivating it changes nothing. An alarm that an operator activates is
//! replicated, and stays until it is deactivated, as in etcd.

use super::{encode_request, only_result};
use crate::{
    calls::Call,
    error::{Code, Error},
    messages::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType, alarm_request::AlarmAction},
    status::{MemberStatus, member_id},
};
use iosdb_core::{
    client::ExecutionMode,
    message::{Alarm, AlarmKind, Storage},
};
use iosdb_store::{List, Operation};

pub async fn alarm(call: &Call, alarm_request: AlarmRequest) -> Result<AlarmResponse, Error> {
    let kind = match alarm_request.alarm() {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    };
    let alarms = match (alarm_request.action(), kind) {
        (AlarmAction::Get, _) => {
            check_writable(call).await?;
            call.with_member_status(active_alarms)
                .into_iter()
                .filter(|alarm| kind.is_none_or(|kind| kind == alarm.kind))
                .collect()
        }
        (_, None) => Vec::new(),
        (action, Some(kind)) => {
            let alarm = Alarm { member: alarm_request.member_id, kind };
            let is_active = action == AlarmAction::Activate;
            let was_active = call.with_member_status(|member| member.usage.alarms.contains(&alarm));
            let (_, reply) =
                call.execute(ExecutionMode::Write, encode_request(Operation::Alarm { alarm, is_active })).await?;
            only_result(&reply)?;
            // The response to a deactivation lists only alarms that were actually cleared.
            Vec::from_iter((is_active || was_active).then_some(alarm))
        }
    };
    let header = call.local_header();
    Ok(AlarmResponse { header, alarms: alarms.into_iter().map(to_message).collect() })
}

/// Returns an error if this member cannot perform a write. In etcd, a request to list alarms goes through the log, and
/// `etcdctl endpoint health` relies on that. The test write is a refresh of an empty list of leases. Such a refresh
/// changes nothing, is allowed under every alarm, and does not wait behind other writes.
async fn check_writable(call: &Call) -> Result<(), Error> {
    if let Some(text) = call.with_member_status(disk_error) {
        return Err(Error::with_text(Code::Unavailable, text));
    }
    // Skip the test write on a full disk: the client must see the NOSPACE alarm rather than an error.
    if call.with_member_status(|member| member.storage != Storage::Full) {
        call.execute_urgently(ExecutionMode::Write, encode_request(Operation::Refresh { leases: List::new(&[]) }))
            .await?;
    }
    Ok(())
}

/// The `errors` field of `Maintenance/Status`: the alarms, and any disk failure.
pub(super) fn errors(member: &MemberStatus) -> impl Iterator<Item = String> {
    let alarms =
        active_alarms(member).into_iter().map(|alarm| format!("memberID:{} alarm:{} ", alarm.member, alarm.kind));
    alarms.chain(disk_error(member))
}

fn active_alarms(member: &MemberStatus) -> Vec<Alarm> {
    member.usage.active_alarms(member_id(member.status.node), &member.storage)
}

/// Describes a disk failure other than a full disk. etcd has no alarm for such failures.
fn disk_error(member: &MemberStatus) -> Option<String> {
    let has_failed = !matches!(member.storage, Storage::Writable | Storage::Full);
    has_failed.then(|| format!("this member cannot write to its disk: {}", member.storage))
}

fn to_message(Alarm { member, kind }: Alarm) -> AlarmMember {
    let alarm = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: member, alarm: alarm.into() }
}
