//! Tests of the method `Maintenance/Alarm`.

use super::{CodeAndText, World, failure};
use crate::{
    Code,
    messages::etcdserverpb::{
        AlarmRequest, AlarmResponse,
        AlarmType::{self, Corrupt, Nospace},
        PutRequest, PutResponse, StatusResponse,
        alarm_request::AlarmAction::{self, Activate, Deactivate, Get},
    },
};
use iosdb_core::message::Storage;
use iosdb_store::{Limits, Store};

/// Sends an `Alarm` request for the member with id 3. Returns the member id and the type of each alarm in the reply.
fn call_alarm(world: &mut World, action: AlarmAction, alarm: AlarmType) -> Result<Vec<(u64, AlarmType)>, CodeAndText> {
    let request = AlarmRequest { action: action.into(), member_id: 3, alarm: alarm.into() };
    let response: AlarmResponse = world.call("/etcdserverpb.Maintenance/Alarm", &request)?;
    Ok(response.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect())
}

#[test]
fn alarms_are_activated_listed_by_type_and_deactivated() {
    let mut world = World::new();
    for (action, alarm, expected) in [
        (Activate, AlarmType::None, &[][..]),
        (Activate, Nospace, &[(3, Nospace)]),
        (Activate, Corrupt, &[(3, Corrupt)]),
        (Get, AlarmType::None, &[(3, Nospace), (3, Corrupt)]),
        (Get, Corrupt, &[(3, Corrupt)]),
        (Deactivate, Corrupt, &[(3, Corrupt)]),
        (Deactivate, Corrupt, &[]),
        (Get, AlarmType::None, &[(3, Nospace)]),
    ] {
        assert_eq!(call_alarm(&mut world, action, alarm).unwrap(), expected, "{action:?} {alarm:?}");
    }
}

#[test]
fn a_member_above_its_quota_or_with_a_full_disk_reports_nospace() {
    let mut above_quota = World::new();
    let mut disk_full = World::new();
    above_quota.store = Store::new(Limits { quota_bytes: 100, ..Limits::default() });
    above_quota.put("a", "v");
    // Listing alarms normally goes through the log, like a write. A full disk accepts no writes, so in that case the
    // request must be served without the log.
    disk_full.storage = Storage::Full;
    disk_full.stalled_requests = Some(Vec::new());
    for mut world in [above_quota, disk_full] {
        assert_eq!(call_alarm(&mut world, Get, AlarmType::None), Ok(vec![(1, Nospace)]));
        let status: StatusResponse = world.call("/etcdserverpb.Maintenance/Status", &()).unwrap();
        assert_eq!(status.errors, ["memberID:1 alarm:NOSPACE "]);
    }
}

#[test]
fn a_lagging_member_does_not_reject_a_write_for_an_alarm_or_a_quota_that_no_longer_applies() {
    let mut with_alarm = World::new();
    let mut above_quota = World::new();
    call_alarm(&mut with_alarm, Activate, Nospace).unwrap();
    above_quota.store = Store::new(Limits { quota_bytes: 100, ..Limits::default() });
    above_quota.put("a", "v");
    for mut world in [with_alarm, above_quota] {
        let put = PutRequest { key: "b".into(), ..Default::default() };
        let result = world.call::<PutResponse>("/etcdserverpb.KV/Put", &put).map(drop);
        assert_eq!(result, failure(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"));
        world.leader_store = Some(Store::new(Limits::default()));
        assert_eq!(world.put("b", ""), 2);
    }
}

#[test]
fn listing_alarms_needs_a_working_disk_and_a_write() {
    let mut world = World::new();
    assert_eq!((call_alarm(&mut world, Get, AlarmType::None), world.applied), (Ok(vec![]), 1));
    world.storage = Storage::ReadOnly;
    let text = format!("this member cannot write to its disk: {}", world.storage);
    assert_eq!(call_alarm(&mut world, Get, AlarmType::None), failure(Code::Unavailable, &text));
}
