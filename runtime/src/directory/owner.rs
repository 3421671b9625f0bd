//! The user to whom a data directory belongs.
//!
//! Files get owner-only permissions, so a service that runs as another user cannot open files that root has left in the
//! data directory. Therefore root is not allowed to run a member in the directory of another user. Root may run one-off
//! commands there, such as a restore, because some owners cannot run commands (a systemd dynamic user, for example).
//! Afterwards, the files that such a command has written are handed over to the owner of the directory.

use super::{
    DirectoryError, GENESIS, IDENTITY, JOINING, LOCK, LOG, SNAPSHOTS, SPACE, formatting, parse_file_name, unusable,
};
use rustix::{
    fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, fchown, openat},
    io::Errno,
    process::{getegid, geteuid},
};
use std::{
    fmt,
    fs::{self, Metadata},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::{Path, PathBuf},
};

/// A numeric user id and group id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

impl Owner {
    /// The user to whom root must hand over the files that it writes in a data directory. Returns `None` unless this
    /// process runs as root and the directory belongs to another user. A directory that does not exist yet belongs to
    /// the owner of its nearest existing ancestor.
    pub fn to_preserve_as_root(data: &Path) -> Option<Self> {
        if !geteuid().is_root() {
            return None;
        }
        let (directory, metadata) = nearest_accessible(data)?;
        // The top directory of a volume may belong to root, while the files in it belong to the service.
        let identity = fs::metadata(data.join(IDENTITY)).ok();
        let owner = identity.iter().chain([&metadata]).map(Self::of).find(|owner| owner.user != 0)?;
        (!owner.owns_new_files(&directory)).then_some(owner)
    }

    fn of(metadata: &Metadata) -> Self {
        Self { user: metadata.uid(), group: metadata.gid() }
    }

    /// Whether files that root creates in `directory` belong to this user anyway, as on NFS with `root_squash`.
    fn owns_new_files(self, directory: &Path) -> bool {
        tempfile::tempfile_in(directory)
            .and_then(|file| file.metadata())
            .is_ok_and(|created| created.uid() == self.user)
    }

    /// Makes this user the owner of a data directory and of the member's files in it.
    pub(crate) fn chown_directory(self, data: &Path) -> Result<(), DirectoryError> {
        match self.change_owner(data) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(unusable(data, "change the owner of")(error)),
            _ => Ok(()),
        }
    }

    /// Does the work of [`Owner::chown_directory`]. While it runs, the new owner could replace files with symbolic
    /// links, to make root hand over other files. So this function uses directory handles, follows no links inside the
    /// directory, and touches only the names that a member creates.
    fn change_owner(self, data: &Path) -> io::Result<()> {
        let (user, group) = (Some(Uid::from_raw(self.user)), Some(Gid::from_raw(self.group)));
        let change = |directory: &OwnedFd, name: &str| chownat(directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW);
        let (top, names) = list(CWD, data, OFlags::empty())?;
        if names.iter().all(|name| name != LOCK) {
            // Without a lock file there is nothing to change: the command refused the directory and wrote nothing.
            return Ok(());
        }
        let member_entries = [LOCK, IDENTITY, GENESIS, SPACE, JOINING, formatting::TEMPORARY_IDENTITY, LOG, SNAPSHOTS];
        for name in names.iter().filter(|name| member_entries.contains(&name.as_str())) {
            if [LOG, SNAPSHOTS].contains(&name.as_str()) {
                let (subdirectory, files) = list(&top, Path::new(name), OFlags::NOFOLLOW)?;
                let mut files = files.iter().filter(|file| parse_file_name(name, file).is_some());
                files.try_for_each(|file| change(&subdirectory, file))?;
            }
            change(&top, name)?;
        }
        let is_ours = |name: &String| member_entries.contains(&name.as_str()) || [".", ".."].contains(&name.as_str());
        if names.iter().all(is_ours) {
            fchown(&top, user, group)?;
        }
        Ok(())
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let user_id = self.user.to_string();
        let line = users.lines().find(|line| line.split(':').nth(2) == Some(&user_id));
        write!(f, "user {}", line.and_then(|line| line.split(':').next()).unwrap_or(&user_id))
    }
}

/// Opens a directory and lists the names of its entries.
fn list(parent: impl AsFd, path: &Path, flags: OFlags) -> Result<(OwnedFd, Vec<String>), Errno> {
    let directory = openat(parent, path, flags | OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let names = Dir::read_from(&directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<Result<_, Errno>>()?;
    Ok((directory, names))
}

/// Returns `path` with its metadata. If `path` cannot be looked up, returns its nearest accessible ancestor instead.
fn nearest_accessible(path: &Path) -> Option<(PathBuf, Metadata)> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|path| Some((path.to_owned(), fs::metadata(path).ok()?)))
}

/// Describes the owner and the permissions that deny this process access to `path`.
pub(super) fn explain_denial(path: &Path) -> Option<String> {
    let (path, metadata) = nearest_accessible(path)?;
    let (owner, process) = (Owner::of(&metadata), Owner { user: geteuid().as_raw(), group: getegid().as_raw() });
    let (path, mode) = (path.display(), metadata.mode() & 0o777);
    Some(if owner.user == process.user {
        format!("{path} has the permissions {mode:03o}")
    } else {
        format!("{path} belongs to {owner} with the permissions {mode:03o}, and this process runs as {process}")
    })
}
