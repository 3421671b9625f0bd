//! Measures the bytes written to a disk.
//!
//! These are the counters of the disk, not those that the kernel keeps for each process. For a file once written in
//! large pieces, the latter count a whole piece for every few bytes changed and synced.

use crate::{BoxError, load::WARM_UP};
use rustix::fs::{major, minor};
use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};
use tokio::time::sleep;

/// The unit of a disk's counters, whatever its own sector size.
const SECTOR: f64 = 512.0;

/// The disk or partition that holds a directory.
pub struct Disk {
    counters: String,
}

impl Disk {
    /// Finds the disk of this directory.
    pub fn under(folder: &Path) -> Result<Self, BoxError> {
        let device = fs::metadata(folder)?.dev();
        Ok(Self { counters: format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)) })
    }

    /// Starts a measurement. The result is the bytes written per second, or nothing for a file system without a disk of
    /// its own.
    pub async fn written_per_second(&self, length: Duration) -> Option<f64> {
        sleep(WARM_UP).await;
        let before = self.sectors()?;
        sleep(length).await;
        Some((self.sectors()? - before) * SECTOR / length.as_secs_f64())
    }

    fn sectors(&self) -> Option<f64> {
        fs::read_to_string(&self.counters).ok()?.split_whitespace().nth(6)?.parse().ok()
    }
}
