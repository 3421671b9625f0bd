//! Measures the bytes written to a disk.
//!
//! This uses the disk's counters, not the kernel's per-process counters. The per-process counters are too high: if a
//! file was first written in large chunks, they count a whole chunk whenever a few of its bytes are changed and synced.

use crate::{BoxError, load::WARM_UP};
use rustix::fs::{major, minor};
use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};
use tokio::time::sleep;

/// The unit of a disk's counters, in bytes. It does not depend on the disk's real sector size.
const SECTOR_SIZE: f64 = 512.0;

/// The disk or partition that holds a directory.
pub struct Disk {
    stat_path: String,
}

impl Disk {
    /// Finds the disk of this directory.
    pub fn containing(dir: &Path) -> Result<Self, BoxError> {
        let device = fs::metadata(dir)?.dev();
        Ok(Self { stat_path: format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)) })
    }

    /// Waits for the warm-up, and measures for `duration`. Returns the bytes written per second, or `None` for a file
    /// system that is not backed by a disk of its own.
    pub async fn bytes_written_per_second(&self, duration: Duration) -> Option<f64> {
        sleep(WARM_UP).await;
        let before = self.bytes_written()?;
        sleep(duration).await;
        Some((self.bytes_written()? - before) / duration.as_secs_f64())
    }

    /// The bytes that all programs have written to this disk so far.
    pub fn bytes_written(&self) -> Option<f64> {
        // The seventh field of the file is the number of sectors written.
        let sectors: f64 = fs::read_to_string(&self.stat_path).ok()?.split_whitespace().nth(6)?.parse().ok()?;
        Some(sectors * SECTOR_SIZE)
    }
}
