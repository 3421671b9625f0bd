//! Three member processes with a bottleneck: either their links, which a TCP proxy (the relay) throttles, or their
//! disks.

use super::Bottleneck;
use crate::{members, relay::Relay, slow_disk::SlowDisks};
use iosdb::exit::{CommandError, Exit};
use iosdb_harness::LocalCluster;
use std::path::Path;

/// Disables snapshots. A snapshot would use half of a slow disk's throughput during several steps of the load test.
/// The results of those steps could then not be compared with the results of the other steps.
const SETTINGS: &str = "[node]\nsnapshot_interval = 0\nsnapshot_growth = 0\n";

/// The members and their bottleneck. The members are killed when this value is dropped.
pub struct ThrottledCluster {
    members: LocalCluster,
    relay: Relay,
    /// `None` if the links are the bottleneck.
    disks: Option<SlowDisks>,
}

impl ThrottledCluster {
    /// Starts the members in `root`. The bottleneck is not yet throttled.
    pub fn start(bottleneck: Bottleneck, root: &Path) -> Result<Self, CommandError> {
        let (mut members, relay) = members::prepare(root, 3, SETTINGS, 0)?;
        let disks = (bottleneck == Bottleneck::Disk).then(|| SlowDisks::prepare(root, members.ids()));
        let disks = disks.transpose().map_err(|why| CommandError::new(Exit::Error, why))?;
        for id in members.ids() {
            let environment: Vec<_> = disks.iter().flat_map(|disks| disks.environment(id)).collect();
            members.get_mut(id).start(&[], &environment)?;
        }
        Ok(Self { members, relay, disks })
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.endpoints()
    }

    /// Sets the throughput of the bottleneck; `None` for no limit.
    pub fn limit(&self, bytes_per_second: Option<u64>) -> Result<(), CommandError> {
        if let Some(disks) = &self.disks {
            return disks.limit(bytes_per_second);
        }
        self.relay.limit(bytes_per_second);
        Ok(())
    }

    /// Fails if the disks are the bottleneck, but no write so far has been throttled.
    pub fn check_limit(&self) -> Result<(), CommandError> {
        if self.disks.as_ref().map(SlowDisks::throttled_bytes).transpose()? == Some(0) {
            let message = "no write was slowed down: a slow disk needs a dynamically linked build of ios, and a \
                           directory (--data) from which libraries may be loaded";
            return Err(CommandError::new(Exit::Error, message));
        }
        Ok(())
    }

    /// Fails if a member has exited.
    pub fn check(&mut self) -> Result<(), CommandError> {
        Ok(self.members.check()?)
    }

    /// The highest round (like a term in Raft) of a view that any member has promised. Each election raises it.
    pub fn highest_round(&self) -> u64 {
        let statuses = self.members.ids().filter_map(|id| self.members.get(id).status());
        statuses.map(|status| status.view.round).max().unwrap_or(0)
    }

    pub fn has_leader(&self) -> bool {
        self.members.leader().is_some()
    }
}
