//! Random calls of the method `Maintenance/Alarm`, and their checks. The oracle `model` checks which writes are
//! refused while an alarm is active.
//!
//! Each activation uses a member id that was never used before, so such an alarm never becomes active again after its
//! deactivation. Random requests clear these alarms too, and raise a few of their own again and again.

use super::{
    calls::{Context, Method, brief},
    ensure,
    kv::revision_of,
    or_check_failure,
};
use crate::{oracle::Oracle, store_model::ALARM_MEMBERS, subject::Random, world::World};
use iosdb_core::message::{Alarm, AlarmKind};
use iosdb_gateway::messages::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, alarm_request::AlarmAction,
};
use std::collections::BTreeSet;

const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";

fn message_of(Alarm { member, kind }: Alarm) -> AlarmMember {
    let kind = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: member, alarm: kind.into() }
}

impl World {
    /// The alarms in the latest state that any member has executed.
    fn active_alarms(&self) -> &BTreeSet<Alarm> {
        &self.oracles.model.model.state().alarms
    }

    /// Whether the alarm was active, for each state since the call began.
    fn alarm_during(&self, context: &Context, alarm: Alarm) -> Vec<bool> {
        let states = self.oracles.model.states_during((context.executed_index, self.oracles.model.last_index()));
        states.map(|state| state.alarms.contains(&alarm)).collect()
    }

    /// A call is refused only for an alarm that was active during the call, even if its member lags.
    pub(super) fn check_corrupt_alarm_was_active(&mut self, context: &Context) {
        let states = self.oracles.model.states_during((context.executed_index, self.oracles.model.last_index()));
        if !states.flat_map(|state| &state.alarms).any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            let Context { client, path, node, .. } = context;
            let text = format!("c{client} calls {path} at {node}: refused for an alarm that was cleared before");
            self.report_violation(Oracle::Model, text);
        }
    }

    pub(super) fn use_alarms(&mut self, client: u8, random: &mut Random) {
        match self.active_alarms().first().copied() {
            Some(_) if random.one_in(3) => self.list_alarms(client),
            Some(alarm) => self.change_alarm(client, alarm, AlarmAction::Deactivate),
            None => {
                let kind = *random.pick(&[AlarmKind::NoSpace, AlarmKind::Corrupt]);
                let member = self.etcd_client(client).unique_number(client);
                self.change_alarm(client, Alarm { member, kind }, AlarmAction::Activate);
            }
        }
    }

    fn change_alarm(&mut self, client: u8, alarm: Alarm, action: AlarmAction) {
        let message = message_of(alarm);
        let request = AlarmRequest { action: action.into(), member_id: message.member_id, alarm: message.alarm };
        self.call(client, Method::unary(ALARM), &[request], move |world, context, reply| {
            let AlarmResponse { alarms, .. } = or_check_failure!(reply);
            let is_active = world.active_alarms().contains(&alarm);
            if action == AlarmAction::Deactivate {
                ensure!(!is_active || alarm.member < ALARM_MEMBERS, "{alarm:?} is active after its deactivation");
            } else {
                ensure!(world.alarm_during(context, alarm).contains(&true), "{alarm:?} is not active");
                ensure!(alarms == [message], "the activation of {alarm:?} returns {}", brief(&alarms));
            }
            Ok(())
        });
    }

    /// Lists the alarms. The member executes a write before it answers, which brings its state up to date. So the list
    /// must contain each alarm that is active throughout the call. The exception is a member with a full disk: it
    /// skips that write, and reports `NOSPACE` for itself.
    pub(super) fn list_alarms(&mut self, client: u8) {
        let active_before = self.active_alarms().clone();
        self.call(client, Method::unary(ALARM), &[AlarmRequest::default()], move |world, context, reply| {
            let AlarmResponse { header, alarms } = or_check_failure!(reply);
            let is_listed = |alarm: &Alarm| alarms.contains(&message_of(*alarm));
            let may_be_full = is_listed(&Alarm { member: u64::from(context.node.0) + 1, kind: AlarmKind::NoSpace });
            let is_complete =
                active_before.iter().all(|it| is_listed(it) || world.alarm_during(context, *it).contains(&false));
            ensure!(is_complete || may_be_full, "an active alarm is missing from {}", brief(&alarms));
            revision_of(header).map(drop)
        });
    }
}
