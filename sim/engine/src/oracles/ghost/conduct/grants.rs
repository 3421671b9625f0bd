//! Checks that a member honours the leader lease that it has granted, or may have granted before it restarted.

use super::{EpochRange, Process, PropertyViolation};
use crate::oracle::Oracle::Read;
use iosdb_core::{NodeEvent, Output, Time, View, message::PeerMessage};

#[derive(Debug)]
pub(super) struct LeaseGrantChecks {
    /// When the process started. `None` once it has entered another epoch.
    started_at: Option<Time>,
    /// The view and the arrival time of the latest heartbeat.
    heartbeat: Option<(View, Time)>,
    /// The same for the latest heartbeat that was acknowledged without waiting for the disk, which grants a lease.
    granted: Option<(View, Time)>,
}

impl LeaseGrantChecks {
    pub(super) fn new(now: Time) -> Self {
        Self { started_at: Some(now), heartbeat: None, granted: None }
    }

    pub(super) fn on_message(&mut self, now: Time, message: &PeerMessage) {
        match *message {
            PeerMessage::Heartbeat { view, .. } => self.heartbeat = Some((view, now)),
            PeerMessage::Transfer { view } | PeerMessage::Released { view } => {
                self.granted.take_if(|(granted, _)| *granted <= view);
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn on_output(
        &mut self,
        process: &Process,
        output: &Output,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        let (action, view) = match *output {
            Output::Send { message: PeerMessage::HeartbeatAck { view, .. }, .. } => {
                self.granted = self.heartbeat.filter(|heartbeat| *heartbeat == (view, process.now)).or(self.granted);
                return Ok(());
            }
            Output::Event(NodeEvent::Promised { view }) if view.epoch() > process.promised.epoch() => {
                self.started_at = None;
                self.granted = None;
                return Ok(());
            }
            Output::Event(NodeEvent::Promised { view }) if view > process.led_view => ("promises", view),
            Output::Event(NodeEvent::PreVoteStarted { view }) => ("starts a pre-vote for", view),
            Output::Send { message: PeerMessage::PreVoteReply { view, missing_leader: true, .. }, .. } => {
                ("supports a pre-vote for", view)
            }
            _ => return Ok(()),
        };
        let Some(lease) = epoch.lease() else { return Ok(()) };
        // The existence of a later leader proves that the lease has expired.
        let granted = self.granted.filter(|(granted, _)| granted.node != view.node && *granted >= process.led_view);
        for (cause, since) in [("its start", self.started_at), ("a grant", granted.map(|(_, granted_at)| granted_at))] {
            let Some(elapsed) = since.map(|since| process.now.since(since)) else { continue };
            process.require(elapsed >= lease.duration, Read, || {
                format!("{action} {view} only {elapsed} after {cause}; a lease lasts {}", lease.duration)
            })?;
        }
        Ok(())
    }
}
