//! Whether a member is able to lead.

use super::failures::is_disk_stalled;
use crate::replica::{catch_up::CatchUp, member::Member, step_context::StepContext};

/// Whether this member can lead. A candidate needs a working disk to make its view durable, and the state to execute
/// batches. A reader never leads.
pub(super) fn can_lead(context: &StepContext, member: &Member, catch_up: &CatchUp) -> bool {
    !is_disk_stalled(context, member, catch_up)
        && member.paxos.may_campaign()
        && member.may_vote()
        && member.voters().contains(member.id)
}
