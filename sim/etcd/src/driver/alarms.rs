//! Random calls of the method `Maintenance/Alarm`.

use super::{Driver, calls::Method};
use crate::oracles::{Query, alarms::alarm_to_message};
use iosdb_core::message::{Alarm, AlarmKind};
use iosdb_gateway::messages::etcdserverpb::{AlarmRequest, AlarmResponse, alarm_request::AlarmAction};
use iosdb_sim::Random;

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";

impl Driver<'_> {
    pub(super) fn make_random_alarm_call(&mut self, client: u8, rng: &mut Random) {
        match self.world.oracles.model.model.state().alarms.first().copied() {
            Some(_) if rng.one_in(3) => self.list_alarms(client),
            Some(alarm) => self.change_alarm(client, alarm, AlarmAction::Deactivate),
            None => {
                let kind = *rng.pick(&[AlarmKind::NoSpace, AlarmKind::Corrupt]);
                let member = self.etcd_client(client).unique_number(client);
                self.change_alarm(client, Alarm { member, kind }, AlarmAction::Activate);
            }
        }
    }

    fn change_alarm(&mut self, client: u8, alarm: Alarm, action: AlarmAction) {
        let message = alarm_to_message(alarm);
        let request = AlarmRequest { action: action.into(), member_id: message.member_id, alarm: message.alarm };
        self.call::<AlarmResponse>(client, Method::unary(ALARM), &[request], Query::ChangeAlarm(alarm, action));
    }

    pub(super) fn list_alarms(&mut self, client: u8) {
        self.call::<AlarmResponse>(client, Method::unary(ALARM), &[AlarmRequest::default()], Query::ListAlarms);
    }
}
