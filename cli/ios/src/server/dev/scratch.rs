//! The private directory of one `ios dev`, with its socket and, unless `--data` is given, the files of the members.
//!
//! A second process, the *janitor*, removes the directory if `ios dev` is killed. It reads the directory's path from
//! its standard input, which is closed when `ios dev` exits.

use crate::{
    children::program::own_path,
    exit::{CommandError, Exit},
    process::temp_dir,
};
use iosdb_core::{Nanos, NodeId};
use iosdb_net::{
    child::{self, Purpose},
    clock::Clock,
};
use iosdb_server::{Directory, DirectoryError, MemberDirectory};
use std::{
    ffi::OsStr,
    fs,
    io::{self, Read, Write},
    os::unix::{ffi::OsStrExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

pub const NAME: &str = "ios-dev";
/// A member exits within this time after its parent.
const STOP_TIMEOUT: Nanos = Nanos::secs(25);

/// The directory and its janitor. Dropping this value kills the janitor, and does not remove the directory.
pub struct ScratchDirectory {
    pub path: PathBuf,
    janitor: Child,
}

impl ScratchDirectory {
    pub fn create() -> Result<Self, CommandError> {
        let mut janitor = child::command(own_path()?, Purpose::Helper);
        let path = temp_dir::create(&std::env::temp_dir(), NAME)?;
        janitor.args(["dev", "janitor"]).process_group(0);
        let janitor = janitor.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let send_path = |janitor: Child| {
            janitor.stdin.as_ref().expect("it is a pipe").write_all(path.as_os_str().as_bytes()).map(|()| janitor)
        };
        let janitor = janitor.and_then(send_path).map_err(|error| CommandError::system("start a process", error))?;
        Ok(Self { path, janitor })
    }
}

impl Drop for ScratchDirectory {
    fn drop(&mut self) {
        let _ = self.janitor.kill().and_then(|()| self.janitor.wait());
    }
}

/// Keeps all members from starting in `root`. Fails while one runs there.
pub fn lock_member_directories(root: &Path) -> Result<Vec<Option<MemberDirectory>>, DirectoryError> {
    (0..NodeId::LIMIT).map(|id| Directory::lock_for_removal(&root.join(format!("n{id}")))).collect()
}

pub fn run_janitor() -> Result<Exit, CommandError> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes).map_err(|error| CommandError::system("read standard input", error))?;
    let root = Path::new(OsStr::from_bytes(&bytes));
    if !root.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(format!("{NAME}-").as_bytes())) {
        return Err(CommandError::new(
            Exit::Usage,
            "`ios dev janitor` is an internal command of `ios dev`, and cannot be run directly",
        ));
    }
    let mut clock = Clock::default();
    let deadline = clock.now() + STOP_TIMEOUT;
    while clock.now() < deadline {
        // Sleep before each check, because a member that has just been started holds no lock yet, and may create its
        // directory again.
        #[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
        std::thread::sleep(Nanos::millis(200).into());
        if !root.exists() {
            return Ok(Exit::Ok);
        }
        let _ = lock_member_directories(root).map(|_locks| fs::remove_dir_all(root));
    }
    Ok(Exit::Error)
}
