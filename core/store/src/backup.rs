//! Leaves the store's history out of a backup.

use crate::{store, stream::Point};
use iosdb_core::service::BackupPartFilter;

pub type BackupFilter = iosdb_core::service::BackupFilter<StateParts>;

/// Decides which parts of a snapshot go into a backup: all except the changes in the store's history.
#[derive(Default, Debug)]
pub struct StateParts {
    /// Whether the replicated service is the key-value store. `None` until the service's first part has arrived.
    is_store: Option<bool>,
    /// The snapshot's position in the store's stream of changes. It is read from one of the snapshot's first parts.
    /// `None` if the store records no such stream.
    pub point: Option<Point>,
}

impl BackupPartFilter for StateParts {
    fn should_keep(&mut self, part: &[u8]) -> bool {
        self.point = self.point.or_else(|| store::stream_point_in(part));
        !(*self.is_store.get_or_insert(store::is_head(part)) && store::is_change(part))
    }
}
