//! Measures how much disk space a member can count on.
//!
//! That is the size of its files plus the free space, at the startup at which this sum was largest. The maximum is used
//! because the quota and the length of the history of the whole cluster depend on this value, and they must not shrink
//! when another program temporarily fills one disk.

use super::{Directory, DirectoryError, SPACE, unusable_error};
use iosdb_core::ReadDisk;
use std::{io, path::Path};

impl Directory {
    /// The space that [`Self::measure_space`] would find in a new data directory at `path`, which need not exist.
    /// Changes nothing. Returns `None` if the space is unknown.
    pub fn free_space(path: &Path) -> Option<u64> {
        let path = std::path::absolute(path).ok()?;
        let stats = path.ancestors().find_map(|directory| rustix::fs::statvfs(directory).ok())?;
        (stats.f_blocks > 0).then(|| round_down(stats.f_bavail.saturating_mul(stats.f_frsize)))
    }

    /// Returns the space in bytes, and records it for later startups. Returns `None` if the file system reports no
    /// size.
    pub fn measure_space(&mut self) -> Result<Option<u64>, DirectoryError> {
        let stats = rustix::fs::fstatvfs(self.directory_handle.handle()).map_err(io::Error::from);
        let stats = stats.map_err(unusable_error(&self.directory_handle.path, "measure"))?;
        if stats.f_blocks == 0 {
            return Ok(None);
        }
        let files =
            self.files().map_err(io::Error::other).map_err(unusable_error(&self.directory_handle.path, "list"))?;
        let [free, total] = [stats.f_bavail, stats.f_blocks].map(|blocks| blocks.saturating_mul(stats.f_frsize));
        let current = files.iter().fold(free, |sum, (_, bytes)| sum.saturating_add(*bytes));

        let recorded = self.directory_handle.read_text(SPACE).ok().and_then(|text| text.trim().parse().ok());
        let space = round_down(current.max(recorded.unwrap_or(0)).min(total));
        if recorded != Some(space)
            && let Err(error) = self.directory_handle.replace(SPACE, format!("{space}\n").as_bytes())
        {
            tracing::warn!("cannot store the measured disk space, so the next start will measure it again: {error}");
            // If the volume is too full even for this file, its free space says nothing about the member's usual space.
            // So without a recorded value, use the size of the volume.
            return Ok(Some(if recorded.is_none() { round_down(total) } else { space }));
        }
        Ok(Some(space))
    }
}

/// Keeps five significant bits, so that a few blocks more or less change no limit.
fn round_down(bytes: u64) -> u64 {
    let shift = bytes.max(1).ilog2().saturating_sub(4);
    bytes >> shift << shift
}
