//! The cluster to explore, and the bounds of the search.

use super::{
    disk::Disk,
    member::{Environment, ExploredMember, MemberHistory, Replacement, START, Sent},
    program::Program,
};
use crate::scenario::{Cluster, fields::Record as _};
use iosdb_core::{
    Addresses, Change, Configuration, DiskAction, DiskNonce, Epoch, Index, Input, NodeConfig, NodeId, Options, View,
    journal,
    message::{BootstrapInfo, Hello, PeerMessage, PeerStatus},
};
use std::fmt;

/// Maximum number of members of an explored cluster.
pub const MEMBERS_MAX: usize = 5;

/// The size of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Maximum number of elections in the whole cluster.
    pub views: u8,
    /// The highest log index at which clients write.
    pub indexes: u8,
    /// Maximum number of crashes in the whole cluster: 0 or 1.
    pub crashes: u8,
}

/// A cluster with bounds. The search covers all behaviours of the cluster within these bounds.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Members and their settings. Client settings are ignored. If there is a spare machine, it has already joined as a
    /// learner, and an operator asks n0 to replace the last initial member with the spare.
    pub cluster: Cluster,
    /// The views for which members are allowed to campaign, in ascending order.
    pub views: Vec<View>,
    /// The highest log index at which clients write.
    pub indexes: u8,
    /// Maximum number of crashes in the whole cluster.
    pub crashes: u8,
    /// Maximum number of linearizable reads in the whole cluster.
    pub reads: u8,
    pub program: Program,
}

/// The cluster at the beginning of a search: bootstrapped, all links up, no leader yet.
pub struct InitialCluster {
    pub members: Vec<ExploredMember>,
    pub env: Environment,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, views, indexes, crashes, reads, .. } = self;
        let settings = cluster.settings().join(" ");
        let (nodes, quorum) = (cluster.initial_members().len(), &cluster.quorum);
        let views: Vec<String> = views.iter().map(View::to_string).collect();
        let views = views.join(" ");
        write!(f, "{nodes} members ({quorum}), views {views}, indexes {indexes}, crashes {crashes}")?;
        if *reads > 0 {
            write!(f, ", reads {reads}")?;
        }
        if settings.is_empty() { Ok(()) } else { write!(f, ", {settings}") }
    }
}

impl Setup {
    /// The set-ups that together cover every order in which `bounds.views` elections can happen. Symmetry reduction
    /// ignores the names of members: the first member that campaigns is n0, the second is n1, and so on. A view is a
    /// round number and a member's name, so this reduction loses no behaviour if the views have different rounds. But
    /// the names order two views of the same round, so a search with two elections gets one more set-up for that case.
    pub fn all(cluster: &Cluster, program: &Program, bounds: Bounds) -> Vec<Setup> {
        let Bounds { views, indexes, crashes } = bounds;
        let setup =
            |views| Setup { cluster: cluster.clone(), views, indexes, crashes, reads: 0, program: program.clone() };
        if cluster.spares > 0 {
            return orders_with_change(cluster, views).into_iter().map(setup).collect();
        }
        let mut orders: Vec<Vec<u8>> = Vec::from([Vec::new()]);
        for _ in 0..views {
            let extensions = |order: Vec<u8>| {
                let highest_node = order.iter().max().map_or(0, |last| last + 1).min(cluster.nodes - 1);
                (0..=highest_node).map(move |node| order.iter().copied().chain([node]).collect())
            };
            orders = orders.into_iter().flat_map(extensions).collect();
        }
        let to_views = |order: Vec<u8>| {
            order.into_iter().zip(1..).map(|(node, round)| View { round, node: NodeId(node) }).collect()
        };
        let same_round_views = || Vec::from([0, 1].map(|node| View { round: 1, node: NodeId(node) }));
        let tie = (views == 2 && cluster.nodes > 1).then(same_round_views);
        orders.into_iter().map(to_views).chain(tie).map(setup).collect()
    }

    /// Bootstraps the cluster. Fails if the settings are invalid.
    pub fn bootstrap(&self) -> Result<InitialCluster, String> {
        self.check()?;
        let configuration = self.cluster.configuration()?;
        // Snapshots are triggered by the number of batches only. A size threshold is useless in a log of a few entries.
        // The search copies no disk, and what members remember of each other would multiply its states.
        let options = Options { snapshot_growth: 0, has_syncs: false, ..self.cluster.options.clone() };
        let config = |node| NodeConfig { node, configuration: configuration.clone(), options: options.clone() };
        let configs: Vec<NodeConfig> = self.cluster.members().into_iter().map(config).collect();
        let (initial_members, spares) = configs.split_at(configuration.members().len());
        let mut handshake = Handshake::default();
        for config in initial_members {
            handshake.open(
                config,
                &self.program,
                journal::format(config.node, disk_of(config.node), &configuration),
            )?;
        }
        handshake.deliver_all();
        let mut quorums = Vec::from([configuration.quorums().clone()]);
        if let Some(spare) = spares.first() {
            handshake.join(spare, &self.program)?;
            let requested = Replacement::with_spare(spare.node, &configuration);
            let changed = configuration.with_change(&requested.change).map_err(|error| error.to_string())?;
            quorums.push(changed.quorums().clone());
            handshake.members[0].replacement = Some(requested.into());
        }
        let Handshake { mut members, hellos, .. } = handshake;
        if self.crashes == 0 {
            members.iter_mut().for_each(ExploredMember::set_crash_free);
        }
        members.iter_mut().for_each(|member| member.has_readers = self.reads > 0);
        let hellos: Option<Vec<Hello>> = hellos.into_iter().collect();
        let (hellos, program) = (hellos.ok_or("the cluster was not bootstrapped")?, self.program.clone());
        Ok(InitialCluster { members, env: Environment { configs, hellos, program, quorums } })
    }

    fn check(&self) -> Result<(), String> {
        let Cluster { nodes, spares, lease, restored, upgrades, .. } = &self.cluster;
        if !(1..=MEMBERS_MAX).contains(&usize::from(*nodes)) {
            return Err(format!("a search is possible with 1 to {MEMBERS_MAX} machines, not {nodes}"));
        }
        let unsupported = [
            (lease.is_some(), "leases rely on clocks, and a search has none"),
            (*restored, "a search begins with an empty log"),
            (*upgrades, "all members of a search run the same program"),
            (*spares > 1 || *spares == 1 && *nodes < 3, "a search allows only one spare, with two or more members"),
        ];
        unsupported.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(why.into()))
    }
}

/// Every sequence of `election_count` elections, each of which is before or after the membership change. Only the
/// sequences in which n0 is a candidate before the change are kept.
/// Member names matter here, because n0 proposes the change and the last initial member leaves.
fn orders_with_change(cluster: &Cluster, election_count: u8) -> Vec<Vec<View>> {
    let (old_members, leaving) = (cluster.initial_members(), cluster.initial_members().pop());
    let new_members: Vec<NodeId> = cluster.members().into_iter().filter(|node| Some(*node) != leaving).collect();
    // The first round of the new epoch belongs to the leader that ends the old epoch.
    let first_new_round = View::first_of(Epoch(1)).round + 1;
    let mut orders: Vec<Vec<View>> = Vec::from([Vec::new()]);
    for _ in 0..election_count {
        let extensions = |order: Vec<View>| {
            let last_round = order.last().map_or(0, |view| view.round);
            let old = old_members
                .iter()
                .filter(|_| last_round < first_new_round)
                .map(|node| View { round: last_round + 1, node: *node });
            let new = new_members.iter().map(|node| View { round: last_round.max(first_new_round) + 1, node: *node });
            old.chain(new).map(|view| [&order[..], &[view]].concat()).collect::<Vec<_>>()
        };
        orders = orders.into_iter().flat_map(extensions).collect();
    }
    orders.retain(|order| order.iter().any(|view| view.epoch() == Epoch::ZERO && view.node == NodeId(0)));
    orders
}

impl Replacement {
    /// Builds the change in which the spare machine `new` replaces the last member.
    fn with_spare(new: NodeId, configuration: &Configuration) -> Self {
        let mut draft = configuration.draft().clone();
        draft.members.pop();
        draft.members.push(new);
        let disks = draft.members.iter().copied().map(disk_of).collect();
        let addresses = vec![Addresses::default(); draft.members.len()];
        let status = PeerStatus {
            disk: disk_of(new),
            epoch: Epoch::ZERO,
            commit_index: Index::ZERO,
            wants_vote: true,
            addresses: Addresses::default(),
        };
        Self { change: Change { disks, addresses, ..Change::of_settings(Epoch(1), draft) }, report: (new, status) }
    }
}

fn disk_of(node: NodeId) -> DiskNonce {
    DiskNonce(node.0.into())
}

/// The handshake of the members before a search. Every message arrives.
#[derive(Default)]
struct Handshake {
    members: Vec<ExploredMember>,
    /// Each member's last `Hello`, once the member knows that the bootstrap is complete.
    hellos: Vec<Option<Hello>>,
    in_flight: Vec<(NodeId, Sent)>,
}

impl Handshake {
    /// Opens the next member on a disk that is formatted by the operations in `format`.
    fn open(&mut self, config: &NodeConfig, program: &Program, format: Vec<DiskAction>) -> Result<(), String> {
        let (mut disk, mut sent) = (Disk::default(), Vec::new());
        for action in format {
            disk.perform(action);
        }
        let member = ExploredMember::open(config, program, (disk, MemberHistory::default()), START, &mut sent);
        self.members.push(member.map_err(|(_, error)| error)?);
        self.hellos.push(None);
        self.in_flight.extend(sent.into_iter().map(|sent| (config.node, sent)));
        Ok(())
    }

    /// Opens the next member as a learner of the bootstrapped cluster.
    fn join(&mut self, config: &NodeConfig, program: &Program) -> Result<(), String> {
        let Some(Hello { bootstrapped: Some((cluster, disks)), genesis, .. }) = self.hellos[0].clone() else {
            return Err("the cluster was not bootstrapped".into());
        };
        let bootstrap = BootstrapInfo { cluster, disks, genesis };
        let format = journal::format_to_join(config.node, disk_of(config.node).0, &config.configuration, bootstrap);
        self.open(config, program, format.expect("the bootstrap data belongs to this configuration"))?;
        for initial_member in config.configuration.members() {
            self.feed(*initial_member, Input::Link { peer: config.node, up: true });
        }
        self.deliver_all();
        Ok(())
    }

    fn deliver_all(&mut self) {
        while let Some((from, (to, message))) = self.in_flight.pop() {
            if let PeerMessage::Hello(hello) = &message
                && hello.complete
            {
                self.hellos[position(from)] = Some((**hello).clone());
            }
            self.feed(to, Input::Peer { from, message });
        }
    }

    fn feed(&mut self, node: NodeId, input: Input) {
        let (member, mut sent) = (&mut self.members[position(node)], Vec::new());
        member.feed(input, &mut sent);
        member.run_timers(&mut sent);
        member.sync(&mut sent);
        self.in_flight.extend(sent.into_iter().map(|sent| (node, sent)));
    }
}

/// The position of a member in lists of all members.
pub fn position(node: NodeId) -> usize {
    usize::from(node.0)
}
