//! What a member knows about the [binaries](crate::configuration::binary) that run in its cluster, and the leader's
//! check that they can all execute a command.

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
    /// The binary of each member and learner, as far as it is known. Empty if the service does not describe its binary.
    pub(super) fn binaries(&self) -> MemberBinaries<'_> {
        let Some(own_binary) = &self.links.binary else { return MemberBinaries::new() };
        let logged = match self.paxos.role() {
            Role::Leader(leader) => Some(&leader.latest_capacities().1),
            _ => None,
        };
        let binary_of = |id| match self.links.binary_of(id) {
            _ if id == self.id => Some(own_binary),
            announced if self.links.has_valid_hello(id) => announced,
            // An earlier leader may have heard from this member more recently.
            announced => logged.and_then(|logged| logged.get(&id)).or(announced),
        };
        let ids = self.members().union(self.links.learner_ids()).union(self.reservations().keys().copied().collect());
        let binaries = ids.iter().map(|id| (id, binary_of(id)));
        binaries.filter(|(id, binary)| binary.is_some() || self.members().contains(*id)).collect()
    }

    /// The version of this member's binary, and the version of the cluster.
    pub(crate) fn binary_version(&self) -> Option<(u32, u32)> {
        self.links.binary.as_ref().map(|binary| (binary.version, self.links.version))
    }

    /// The lowest version among the known binaries of this member and the others.
    pub(crate) fn lowest_binary_version(&self) -> Option<u32> {
        self.binaries().values().flatten().map(|binary| binary.version).min()
    }

    pub(super) fn versions(&self) -> Option<Versions> {
        let members = self.binaries().into_iter().filter_map(|(id, binary)| Some((id, binary?.version)));
        self.links.binary.as_ref().map(|_| Versions { cluster: self.links.version, members: members.collect() })
    }
}

impl Replica {
    pub(crate) fn set_binary(&mut self, binary: Option<BinaryInfo>) {
        self.member.links.binary = binary;
    }

    #[inline]
    pub(crate) fn set_version(&mut self, version: u32) {
        self.member.links.version = version;
    }

    /// Rejects the newly queued commands that fail `check`. A leader postpones the check until it has executed the
    /// entries of earlier leaders. It proposes no command before that.
    #[inline]
    pub(crate) fn check_queued(
        &mut self,
        context: &mut StepContext,
        check: impl Fn(&Request, &MemberBinaries) -> Result<(), Rejection>,
    ) {
        if self.member.links.binary.is_some()
            && self.member.paxos.has_recovered()
            && self.requests.backlog.has_unchecked_commands()
        {
            let binaries = self.member.binaries();
            self.requests.backlog.check_new_commands(context, |request| check(request, &binaries));
        }
    }
}
