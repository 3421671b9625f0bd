//! Limits disk throughput without needing root: a preloaded library makes each file write wait for a rate limiter.
//!
//! The alternatives do not fit: the kernel's I/O throttling needs root and a block device, and `strace` delays all
//! writes equally, whatever their size.
//!
//! The library, `slow_disk.c`, is compiled for each run. Each member shares a control file with this process. The file
//! holds three 8-byte numbers: the limit in bytes per second, the number of bytes written while a limit was set, and
//! the delay of each sync in nanoseconds.

use iosdb::{exit::CommandError, temp_dir};
use iosdb_core::Nanos;
use std::{
    ffi::OsString,
    fs::{self, File},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
};

const LIBRARY_SOURCE: &str = include_str!("slow_disk.c");

/// One disk for each member, initially unthrottled.
#[derive(Debug)]
pub struct SlowDisks {
    library: PathBuf,
    control_files: Vec<(PathBuf, File)>,
}

impl SlowDisks {
    /// Compiles the library in a subdirectory of `parent`. Each call uses a new subdirectory, because members may
    /// still be using the files from an earlier call. An error says which prerequisite is missing.
    pub fn prepare(parent: &Path, ids: Range<u8>) -> Result<Self, String> {
        let root = temp_dir::create(parent, "slow-disks").map_err(|error| error.message)?;
        let write_error = |error| format!("cannot write to {}: {error}", root.display());
        let source = root.join("slow_disk.c");
        let library = root.join("slow_disk.so");
        fs::write(&source, LIBRARY_SOURCE).map_err(write_error)?;
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O2", "-pthread", "-o"]).arg(&library).arg(&source).arg("-ldl");
        let output = cc.output().map_err(|error| {
            format!("a slow disk needs the C compiler cc (on Debian: apt-get install gcc libc6-dev): {error}")
        })?;
        if !output.status.success() {
            return Err(format!("cc cannot compile a slow disk: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        let create_control_file = |id| {
            let path = root.join(format!("n{id}.disk"));
            fs::write(&path, [0; 24])?;
            File::options().read(true).write(true).open(&path).map(|file| (path, file))
        };
        Ok(Self {
            library,
            control_files: ids.map(create_control_file).collect::<Result<_, _>>().map_err(write_error)?,
        })
    }

    /// The environment variables that make a member use its slow disk.
    pub fn environment(&self, id: u8) -> [(&'static str, OsString); 2] {
        [
            ("LD_PRELOAD", self.library.clone().into()),
            ("IOS_SLOW_DISK", self.control_files[usize::from(id)].0.clone().into()),
        ]
    }

    /// Sets the throughput of each disk; `None` for no limit.
    pub fn limit(&self, bytes_per_second: Option<u64>) -> Result<(), CommandError> {
        // The limit is the first number in the control file.
        self.write_control_value(0, bytes_per_second.unwrap_or(0))
    }

    pub fn delay_syncs(&self, delay: Nanos) -> Result<(), CommandError> {
        // The delay is the third number in the control file.
        self.write_control_value(16, delay.0)
    }

    fn write_control_value(&self, offset: u64, value: u64) -> Result<(), CommandError> {
        let written =
            self.control_files.iter().try_for_each(|(_, file)| file.write_all_at(&value.to_ne_bytes(), offset));
        written.map_err(|error| CommandError::system("limit a disk", error))
    }

    /// The total number of bytes that the members have written while a limit was set.
    pub fn throttled_bytes(&self) -> Result<u64, CommandError> {
        let read = |(_, file): &(PathBuf, File)| {
            let mut count = [0; 8];
            file.read_exact_at(&mut count, 8).map(|()| u64::from_ne_bytes(count))
        };
        let sum: std::io::Result<u64> = self.control_files.iter().map(read).sum();
        sum.map_err(|error| CommandError::system("read the counter of a disk", error))
    }
}
