//! Checks that a member on a recognized copy of its directory votes only after the replies that it needs.

use super::{EpochRange, Process, PropertyViolation};
use crate::oracle::Oracle::Copies;
use iosdb_core::{ConfiguredRole, Input, NodeEvent, NodeSet, Output, copies::Trust, message::PeerMessage};

#[derive(Debug, Default)]
pub(in crate::oracles::ghost) struct ConfirmationChecks {
    /// Whether the process has started on a copy, and has not been confirmed yet.
    pub is_unconfirmed: bool,
    replied: NodeSet,
    /// The peers that have replied that their directories are intact.
    witnesses: NodeSet,
    /// Whether an operator has accepted this copy, or a peer is resuming.
    is_loss_accepted: bool,
}

impl ConfirmationChecks {
    #[inline]
    pub(super) fn on_input(&mut self, input: &Input) {
        match input {
            Input::AcceptCopy => self.is_loss_accepted = true,
            Input::Peer { from, message: PeerMessage::CopyReply(reply) } => {
                self.replied.insert(*from);
                self.is_loss_accepted |= reply.state.trust == Trust::Resuming;
                if reply.state.trust == Trust::Intact {
                    self.witnesses.insert(*from);
                }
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
        match output {
            Output::Event(NodeEvent::CopyConfirmed { resumes, .. }) => {
                self.is_unconfirmed = false;
                self.check_replies(process, *resumes, epoch)
            }
            Output::Send { message, .. } if self.is_unconfirmed => {
                use PeerMessage::{Accepted, HeartbeatAck, HighWater, PreVote, PreVoteReply, Prepare, Promise};
                let is_vote = matches!(
                    message,
                    PreVote { .. }
                        | PreVoteReply { .. }
                        | Prepare { .. }
                        | Promise(_)
                        | Accepted { .. }
                        | HeartbeatAck { .. }
                        | HighWater { .. }
                );
                process.require(!is_vote, Copies, || format!("runs on an unconfirmed copy, and sends {message}"))
            }
            _ => Ok(()),
        }
    }

    fn check_replies(&self, process: &Process, resumes: bool, epoch: &EpochRange) -> Result<(), PropertyViolation> {
        let members: NodeSet = epoch.spec.members.iter().copied().collect();
        let Self { replied, witnesses, is_loss_accepted, .. } = *self;
        if !resumes {
            let is_witnessed = !epoch.quorums.is_phase2_quorum(members.difference(witnesses));
            return process.require(is_witnessed, Copies, || format!("confirms its copy with only {witnesses}"));
        }
        let mut missing = members.difference(replied.with(process.node)).iter();
        let has_all_voters = missing.all(|id| epoch.spec.role(id) == ConfiguredRole::Reader);
        process.require(has_all_voters || is_loss_accepted, Copies, || {
            format!("resumes from its copy, although only {replied} have replied")
        })
    }
}
