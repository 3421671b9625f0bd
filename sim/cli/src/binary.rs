//! Finds and identifies the running binary.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::PathBuf,
};
use xxhash_rust::xxh3::Xxh3;

/// The running binary, even if Cargo has replaced its file in the middle of a sweep.
pub fn executable() -> io::Result<PathBuf> {
    // On Linux, the path of a replaced binary ends in " (deleted)". The link in /proc still works then, but it is only
    // the fallback, because under Valgrind it starts Valgrind.
    let path = std::env::current_exe()?;
    Ok(if path.exists() { path } else { "/proc/self/exe".into() })
}

/// The version and a hash of the binary, as in `1.0.0+0123456789abcdef`. Unlike a commit, the hash also reflects
/// uncommitted edits and the compiler's options.
pub fn build_id() -> Result<String, String> {
    let hash = hash_executable().map_err(|error| format!("cannot read the binary of `sim`: {error}"))?;
    Ok(format!("{}+{hash:016x}", env!("CARGO_PKG_VERSION")))
}

fn hash_executable() -> io::Result<u64> {
    let mut file = BufReader::with_capacity(1 << 16, File::open(executable()?)?);
    let mut hasher = Xxh3::new();
    loop {
        let chunk = file.fill_buf()?;
        if chunk.is_empty() {
            return Ok(hasher.digest());
        }
        hasher.update(chunk);
        let length = chunk.len();
        file.consume(length);
    }
}
