//! File access that is safe for root in a directory that another user controls.
//!
//! That user can replace any directory entry at any time, to trick root into reading or overwriting another file, or
//! into changing its owner. So in such a directory, root:
//! - follows no symbolic link, and opens only regular files;
//! - opens a file with several hard links only if it belongs to that user;
//! - changes the owner only of files that it has just created, and does so by file descriptor. An existing file keeps
//!   its owner.
//!
//! For processes that do not run as root, and in directories that only root controls, each operation is the plain
//! system call.

use super::Owner;
use rustix::{
    fs::{
        Access, AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, Stat, accessat, fstat, linkat, mkdirat, openat,
        renameat, renameat_with, statat, unlinkat,
    },
    io::{Errno, retry_on_intr},
    process::geteuid,
};
use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::{MetadataExt, fchown},
    },
    path::{Path, PathBuf},
    sync::{Arc, Once},
};

/// Only the owner may read and write files.
const OWNER_ONLY: Mode = Mode::RUSR.union(Mode::WUSR);

/// The location of a file or directory, which need not exist. If the path is *guarded*, the rules of this module apply
/// to its operations.
#[derive(Clone, Debug)]
pub struct GuardedPath {
    /// The directory that `name` is relative to. `None` is the working directory.
    parent: Option<Arc<File>>,
    /// A single component, if the path is guarded.
    name: PathBuf,
    is_guarded: bool,
    /// The user who becomes the owner of the files and directories that root creates at this path.
    owner: Option<Owner>,
}

#[derive(Clone, Copy)]
enum EntryKind {
    File,
    Directory(Mode),
}

impl GuardedPath {
    /// Guards the last component of `path`. The operator has chosen the parent directories, so they may be symbolic
    /// links.
    pub fn new(path: &Path) -> io::Result<Self> {
        Self::below(path.parent().unwrap_or(path), path)
    }

    /// Guards all components of `path` after its ancestor `top`.
    pub fn below(top: &Path, path: &Path) -> io::Result<Self> {
        let name = path.strip_prefix(top).expect("`top` is an ancestor");
        let top = if top.as_os_str().is_empty() { Path::new(".") } else { top };
        if !geteuid().is_root() || !fs::metadata(top).is_ok_and(|top| is_controlled_by_others(&top)) {
            return Ok(Self::plain(None, path));
        }
        Self::at(Self::plain(None, top).open_directory()?, name)
    }

    /// Guards all components of `name` in the open directory `top`.
    pub fn at(top: File, name: &Path) -> io::Result<Self> {
        Self::with_owner(&[Arc::new(top)], name, |top| Ok(Owner::unless_root(&fstat(top)?)))
    }

    pub(super) fn plain(parent: Option<Arc<File>>, name: &Path) -> Self {
        Self { parent, name: name.to_owned(), is_guarded: false, owner: None }
    }

    /// Guards all components of `name`, if this process is root and another user controls a directory of `chain`.
    /// `chain` lists the directories from the outermost one to check down to the one that contains `name`. `owner_of`
    /// determines who should own new files in a directory.
    pub(super) fn with_owner(
        chain: &[Arc<File>],
        name: &Path,
        owner_of: fn(&File) -> io::Result<Option<Owner>>,
    ) -> io::Result<Self> {
        let top = chain.last().expect("a chain is not empty").clone();
        if !geteuid().is_root() {
            return Ok(Self::plain(Some(top), name));
        }
        let mut owner = None;
        let mut is_shared = false;
        for directory in chain {
            owner = owner.or(owner_of(directory)?);
            is_shared |= is_controlled_by_others(&directory.metadata()?);
        }
        if owner.is_none() && !is_shared {
            return Ok(Self::plain(Some(top), name));
        }
        let mut names = name.iter().map(PathBuf::from);
        let first = Self { parent: Some(top), name: names.next().unwrap_or_default(), is_guarded: true, owner };
        names.try_fold(first, |path, name| Ok(Self { parent: Some(Arc::new(path.open_directory()?)), name, ..path }))
    }

    pub fn is_guarded(&self) -> bool {
        self.is_guarded
    }

    /// Fails if the path is guarded and names something that root must not open. Other errors are ignored here, because
    /// the following operation reports them.
    pub fn check(&self) -> io::Result<()> {
        if self.is_guarded
            && let Ok(stat) = self.stat()
        {
            return self.check_type(&stat);
        }
        Ok(())
    }

    fn check_type(&self, stat: &Stat) -> io::Result<()> {
        let belongs_to_owner = self.owner.is_some_and(|owner| owner.user == stat.st_uid);
        let (description, remedy) = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => return Ok(()),
            FileType::RegularFile if stat.st_nlink <= 1 || belongs_to_owner => return Ok(()),
            FileType::RegularFile => ("a hard link", "If you trust it, replace it with a copy"),
            FileType::Symlink => ("a symbolic link", "If you trust its target, move or mount the target at that path"),
            _ => ("a special file", "Remove it"),
        };
        Err(self.rejection(&format!(
            "is {description}. For security, a process that runs as root does not open such a file in another user's \
             directory. {remedy}"
        )))
    }

    fn rejection(&self, reason: &str) -> io::Error {
        io::Error::new(ErrorKind::PermissionDenied, format!("{} {reason}", self.name.display()))
    }

    /// Opens a file. A file that [`OFlags::CREATE`] creates gets owner-only permissions. If root creates it, it is
    /// transferred to the owner of the directory.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        if !self.is_guarded {
            return self.open_unchecked(flags);
        }
        if flags.contains(OFlags::CREATE) {
            match self.create(EntryKind::File) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists && !flags.contains(OFlags::EXCL) => {}
                result => result?,
            }
        }
        // Opening must not modify the file before it has been checked, and must not block on a FIFO.
        let harmless_flags = flags.difference(OFlags::CREATE | OFlags::EXCL | OFlags::TRUNC);
        let file = self.open_unchecked(harmless_flags | OFlags::NONBLOCK | OFlags::NOCTTY)?;
        // An attacker could remove a hard link right after the open, so that the link count no longer shows it.
        // Therefore check that the name still refers to the opened file.
        let opened_stat = fstat(&file)?;
        let named_stat = self.stat()?;
        if (opened_stat.st_dev, opened_stat.st_ino) != (named_stat.st_dev, named_stat.st_ino) {
            return Err(self.rejection("was replaced while it was being opened"));
        }
        self.check_type(&opened_stat).and(self.check_type(&named_stat))?;
        if flags.contains(OFlags::TRUNC) {
            file.set_len(0)?;
        }
        Ok(file)
    }

    pub fn open_directory(&self) -> io::Result<File> {
        self.open_unchecked(OFlags::RDONLY | OFlags::DIRECTORY)
    }

    fn open_unchecked(&self, mut flags: OFlags) -> io::Result<File> {
        if self.is_guarded {
            flags |= OFlags::NOFOLLOW;
        }
        let file = retry_on_intr(|| openat(self.parent(), &self.name, flags | OFlags::CLOEXEC, OWNER_ONLY));
        file.map(File::from).or_else(|error| self.check().and(Err(error.into())))
    }

    /// The names in this directory, sorted.
    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        names_in(self.open_directory()?)
    }

    pub(super) fn stat(&self) -> io::Result<Stat> {
        let flags = if self.is_guarded { AtFlags::SYMLINK_NOFOLLOW } else { AtFlags::empty() };
        Ok(retry_on_intr(|| statat(self.parent(), &self.name, flags))?)
    }

    pub(super) fn rename(&self, new: &Self) -> io::Result<()> {
        Ok(retry_on_intr(|| renameat(self.parent(), &self.name, new.parent(), &new.name))?)
    }

    /// Creates a hard link. A symbolic link is not followed.
    pub(super) fn link(&self, new: &Self) -> io::Result<()> {
        Ok(retry_on_intr(|| linkat(self.parent(), &self.name, new.parent(), &new.name, AtFlags::empty()))?)
    }

    pub(super) fn remove(&self, flags: AtFlags) -> io::Result<()> {
        Ok(retry_on_intr(|| unlinkat(self.parent(), &self.name, flags))?)
    }

    fn parent(&self) -> BorrowedFd<'_> {
        self.parent.as_ref().map_or(CWD, AsFd::as_fd)
    }

    /// Creates a directory. If root creates it, it is transferred to the owner of its parent. Fails if the name exists.
    pub(super) fn create_directory(&self, mode: Mode) -> io::Result<()> {
        self.create(EntryKind::Directory(mode))
    }

    /// Root creates the entry under a temporary name, changes its owner, and only then renames it. So a crash leaves no
    /// entry under the final name that belongs to root and would block the owner.
    fn create(&self, kind: EntryKind) -> io::Result<()> {
        if self.owner.is_none() {
            return self.create_in_place(kind);
        }
        if self.stat().is_ok() {
            return Err(Errno::EXIST.into());
        }
        let temporary = Self { name: format!(".{}.new", self.name.display()).into(), ..self.clone() };
        // The error can be ignored: if a leftover entry cannot be removed, creating the new one fails.
        let discard = || _ = temporary.remove(AtFlags::empty()).or_else(|_| temporary.remove(AtFlags::REMOVEDIR));
        discard();
        temporary.create_in_place(kind).inspect_err(|_| discard())?;
        let renamed = renameat_with(self.parent(), &temporary.name, self.parent(), &self.name, RenameFlags::NOREPLACE);
        match renamed.inspect_err(|_| discard()) {
            // NFS lacks `NOREPLACE`, and a plain rename could replace the lock file of another process.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => self.create_in_place(kind),
            result => Ok(result?),
        }
    }

    fn create_in_place(&self, kind: EntryKind) -> io::Result<()> {
        let EntryKind::Directory(mode) = kind else {
            let file = self.open_unchecked(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
            return self.owner.map_or(Ok(()), |owner| self.change_owner(&file, owner));
        };
        mkdirat(self.parent(), &self.name, mode)?;
        let Some(owner) = self.owner else { return Ok(()) };
        // No system call both creates and opens a directory, so another directory may have replaced the new one in
        // between. Its owner is therefore changed only if it is empty.
        let directory = self.open_directory()?;
        if !names_in(directory.try_clone()?)?.is_empty() {
            return Err(self.rejection("was replaced while it was being created"));
        }
        self.change_owner(&directory, owner)
    }

    /// Makes `owner` the owner of a file or directory that root has just created. If root lacks the privileges for
    /// that, the entry keeps its owner and a warning is logged once.
    fn change_owner(&self, created: &File, owner: Owner) -> io::Result<()> {
        static WARNING: Once = Once::new();
        let before = created.metadata()?;
        // Some file systems choose the owner themselves, as NFS does with `root_squash`.
        if before.uid() != 0 {
            return Ok(());
        }
        let error = match fchown(created, Some(owner.user), Some(owner.group)) {
            Ok(()) if accessat(self.parent(), &self.name, Access::WRITE_OK, AtFlags::EACCESS) == Err(Errno::ACCESS) => {
                // Without `CAP_DAC_OVERRIDE`, root could not open its own file again.
                fchown(created, Some(before.uid()), Some(before.gid()))?;
                Errno::ACCESS.into()
            }
            // Root lacks `CAP_CHOWN`, the owner is outside this user namespace, or the file system has no owners.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported
                ) =>
            {
                error
            }
            result => return result,
        };
        WARNING.call_once(|| {
            tracing::warn!(
                %error,
                "root cannot hand new files over to {owner}, who owns their directory, because this process lacks \
                 CAP_CHOWN or CAP_DAC_OVERRIDE. Run `chown -R` before you run Ios as that user"
            );
        });
        Ok(())
    }
}

/// Whether a user other than root can replace entries in the directory. The owner alone does not decide that: a
/// Kubernetes volume belongs to root, but a service can write to it through its group or because it is world-writable.
/// In a sticky directory such as `/tmp`, however, nobody else can replace root's entries.
fn is_controlled_by_others(directory: &Metadata) -> bool {
    let is_like_tmp = directory.gid() == 0 && directory.mode() & 0o1000 != 0;
    directory.uid() != 0 || directory.mode() & 0o022 != 0 && !is_like_tmp
}

fn names_in(directory: File) -> io::Result<Vec<String>> {
    let names = Dir::new(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != "." && name != "..");
    names.sort_unstable();
    Ok(names)
}
