//! The user to whom a data directory belongs.
//!
//! Files get owner-only permissions, so a service that runs as another user cannot open files that root has left in the
//! data directory. Therefore root transfers each file that it creates to the directory's owner: see
//! [`super::GuardedPath`].

use super::IDENTITY;
use rustix::{
    fs::{AtFlags, Stat, fstat, lstat, stat, statat},
    process::{getegid, geteuid},
};
use std::{
    fmt,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A numeric user id and group id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

impl Owner {
    /// The owner of `directory`, if this process runs as root and the files that it creates there would not belong to
    /// that owner.
    pub fn to_preserve_as_root(directory: &Path) -> Option<Self> {
        let owner = Self::unless_root(&stat(directory).ok()?).filter(|_| geteuid().is_root())?;
        (!owner.owns_new_files(directory)).then_some(owner)
    }

    /// The owner of the member's files, if that is another user and this process runs as root. After a `chown` without
    /// `-R`, the files still belong to root.
    pub fn of_files_as_root(data: &Path) -> Option<Self> {
        let owner = Self::unless_root(&lstat(super::Directory::disk_path(data).join(IDENTITY)).ok()?)
            .filter(|_| geteuid().is_root())?;
        (!owner.owns_new_files(data)).then_some(owner)
    }

    /// The user to whom root transfers new files in a data directory.
    pub(super) fn of_data(directory: &File) -> io::Result<Option<Self>> {
        // The top directory of a volume may belong to root, while the files in it belong to the service.
        let identity = statat(directory, IDENTITY, AtFlags::SYMLINK_NOFOLLOW).ok();
        Ok([&fstat(directory)?].into_iter().chain(&identity).find_map(Self::unless_root))
    }

    pub(super) fn unless_root(file: &Stat) -> Option<Self> {
        (file.st_uid != 0).then_some(Self { user: file.st_uid, group: file.st_gid })
    }

    fn of(metadata: &Metadata) -> Self {
        Self { user: metadata.uid(), group: metadata.gid() }
    }

    /// Whether files that root creates in `directory` belong to this user anyway, as on NFS with `root_squash`.
    fn owns_new_files(self, directory: &Path) -> bool {
        let named = || {
            let path = directory.join(format!(".tmp{:x}", iosdb_net::random()?));
            File::create_new(&path).inspect(|_| _ = fs::remove_file(&path))
        };
        let created = unnamed_file(directory).map_or_else(named, Ok).and_then(|file| file.metadata());
        created.is_ok_and(|created| created.uid() == self.user)
    }
}

/// Creates a temporary file without a name, which leaves no trace after a crash. Returns `None` if the file system does
/// not support that.
fn unnamed_file(_directory: &Path) -> Option<File> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{Mode, OFlags, open};
        open(_directory, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR).ok().map(File::from)
    }
    #[cfg(not(target_os = "linux"))]
    None
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let user_id = self.user.to_string();
        let line = users.lines().find(|line| line.split(':').nth(2) == Some(&user_id));
        write!(f, "user {}", line.and_then(|line| line.split(':').next()).unwrap_or(&user_id))
    }
}

/// Returns `path` with its metadata. If `path` cannot be looked up, returns its nearest accessible ancestor instead.
fn nearest_accessible(path: &Path) -> Option<(PathBuf, Metadata)> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|path| Some((path.to_owned(), fs::metadata(path).ok()?)))
}

/// Describes the owner and the permissions that deny this process access to `path`.
pub(super) fn explain_denial(path: &Path) -> Option<String> {
    let (path, metadata) = nearest_accessible(path)?;
    let owner = Owner::of(&metadata);
    let process = Owner { user: geteuid().as_raw(), group: getegid().as_raw() };
    let path = path.display();
    let mode = metadata.mode() & 0o777;
    Some(if owner.user == process.user {
        format!("{path} has the permissions {mode:03o}")
    } else {
        format!("{path} belongs to {owner} with the permissions {mode:03o}, and this process runs as {process}")
    })
}
