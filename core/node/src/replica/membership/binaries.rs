//! What a member knows of the [programs](crate::configuration::program) in its cluster, and the leader's check of
//! commands against them.

use crate::{
    configuration::binary::{BinaryInfo, MemberBinaries, Versions},
    message::Rejection,
    replica::{
        Replica,
        flow::admission::Request,
        member::{Member, Role},
        step_context::StepContext,
    },
};

impl Member {
    /// Empty if the service announces no program.
    pub(super) fn binaries(&self) -> MemberBinaries<'_> {
        let Some(own) = &self.links.program else { return MemberBinaries::new() };
        let logged = match self.paxos.role() {
            Role::Leader(leader) => Some(&leader.pending_capacities.as_ref().unwrap_or(&leader.capacities).1),
            _ => None,
        };
        let binary_of = |id| match self.links.binary_of(id) {
            _ if id == self.id => Some(own),
            announced if self.links.is_known(id) => announced,
            // An earlier leader may have heard from this member more recently.
            announced => logged.and_then(|logged| logged.get(&id)).or(announced),
        };
        let ids = self.members().union(self.links.learner_ids()).union(self.reservations().keys().copied().collect());
        let binaries = ids.iter().map(|id| (id, binary_of(id)));
        binaries.filter(|(id, program)| program.is_some() || self.members().contains(*id)).collect()
    }

    /// The version of this member's program, and that of the cluster.
    pub(crate) fn binary_version(&self) -> Option<(u32, u32)> {
        self.links.program.as_ref().map(|program| (program.version, self.links.version))
    }

    pub(super) fn versions(&self) -> Option<Versions> {
        let members = self.binaries().into_iter().filter_map(|(id, program)| Some((id, program?.version)));
        self.links.program.as_ref().map(|_| Versions { cluster: self.links.version, members: members.collect() })
    }
}

impl Replica {
    pub(crate) fn set_binary(&mut self, program: Option<BinaryInfo>) {
        self.member.links.program = program;
    }

    #[inline]
    pub(crate) fn set_version(&mut self, version: u32) {
        self.member.links.version = version;
    }

    /// Refuses the newly queued commands that fail `check`. A leader waits with that until it has executed the entries
    /// of earlier leaders, and proposes no command before.
    #[inline]
    pub(crate) fn check_queued(
        &mut self,
        context: &mut StepContext,
        check: impl Fn(&Request, &MemberBinaries) -> Result<(), Rejection>,
    ) {
        if self.member.links.program.is_some()
            && self.member.paxos.has_recovered()
            && self.requests.backlog.has_unchecked()
        {
            let binaries = self.member.binaries();
            self.requests.backlog.check_new(context, |request| check(request, &binaries));
        }
    }
}
