//! A model of a file system in which data and names are durable only after a sync.
//!
//! Every change belongs to one inode, and only a sync of that inode makes the change durable. Data and length belong to
//! the file, and a name belongs to its directory. A new file must also be synced itself; otherwise the file may be lost
//! even if its name is durable. An arbitrary subset of the unsynced changes survives a power loss, and an unsynced
//! write may survive in only some of its sectors. A rename is atomic.

use iosdb_core::copies::marker_content;
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

const SECTOR_BYTES: usize = 512;

pub type Inode = usize;
const ROOT: Inode = 0;

/// What a change does to one inode.
#[derive(Clone)]
pub enum Effect {
    /// Adds a name to a directory. A rename also removes the name `old`.
    Link {
        name: OsString,
        target: Inode,
        old: Option<OsString>,
    },
    Unlink(OsString),
    CreateDirectory,
    CreateFile,
    Write {
        offset: usize,
        bytes: Vec<u8>,
    },
    SetLength(usize),
}

/// How much of a change survives a power loss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Survival {
    Lost,
    Kept,
    /// Only some sectors of a write are kept. The number is the random seed that selects them. A change that is not a
    /// write is kept whole.
    Torn(u64),
}

/// A directory tree. Maps each relative path to the file's content, or to `None` for a directory.
pub type DirectoryImage = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// One state of the file system.
#[derive(Clone, Default)]
pub struct FileSystem {
    directory_entries: BTreeMap<Inode, BTreeMap<OsString, Inode>>,
    contents: BTreeMap<Inode, Vec<u8>>,
    directories: BTreeSet<Inode>,
    files: BTreeSet<Inode>,
}

impl FileSystem {
    pub fn apply_effect(&mut self, inode: Inode, effect: &Effect, survival: Survival) {
        match (effect, survival) {
            (_, Survival::Lost) => {}
            (Effect::Link { name, target, old }, _) => {
                let names = self.directory_entries.entry(inode).or_default();
                names.retain(|existing, _| Some(existing) != old.as_ref());
                names.insert(name.clone(), *target);
            }
            (Effect::Unlink(name), _) => _ = self.directory_entries.entry(inode).or_default().remove(name),
            (Effect::CreateDirectory, _) => _ = self.directories.insert(inode),
            (Effect::CreateFile, _) => _ = self.files.insert(inode),
            (Effect::SetLength(length), _) => self.content(inode, *length).truncate(*length),
            (Effect::Write { offset, bytes }, Survival::Kept) => self.write(inode, *offset, bytes),
            (Effect::Write { offset, bytes }, Survival::Torn(seed)) => {
                let mut rng = ChaCha8Rng::seed_from_u64(seed);
                let (head, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
                let mut position = *offset;
                for sector in std::iter::once(head).chain(rest.chunks(SECTOR_BYTES)) {
                    if rng.random() {
                        self.write(inode, position, sector);
                    }
                    position += sector.len();
                }
            }
        }
    }

    fn write(&mut self, inode: Inode, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.content(inode, end)[offset..end].copy_from_slice(bytes);
    }

    /// The content of a file, extended with zeros to at least `length` bytes.
    fn content(&mut self, inode: Inode, length: usize) -> &mut Vec<u8> {
        let content = self.contents.entry(inode).or_default();
        content.append(&mut vec![0; length.saturating_sub(content.len())]);
        content
    }

    /// The inode at a relative path.
    pub fn lookup(&self, path: &Path) -> Option<Inode> {
        path.iter().try_fold(ROOT, |directory, name| self.directory_entries.get(&directory)?.get(name).copied())
    }

    /// Everything that can be reached from the root.
    pub fn image(&self) -> DirectoryImage {
        let mut image = DirectoryImage::new();
        let mut directories = vec![(PathBuf::new(), ROOT)];
        while let Some((path, directory)) = directories.pop() {
            for (name, inode) in self.directory_entries.get(&directory).into_iter().flatten() {
                if self.directories.contains(inode) {
                    image.insert(path.join(name), None);
                    directories.push((path.join(name), *inode));
                } else if self.files.contains(inode) {
                    image.insert(path.join(name), Some(self.contents.get(inode).cloned().unwrap_or_default()));
                }
            }
        }
        image
    }
}

/// Whether this file is a marker that contains a whole birth time. A marker is written only once, with the birth time
/// of its own file. So after a power loss, only an incomplete one makes a directory look like a copy.
fn is_complete_marker(path: &Path, content: &[u8]) -> bool {
    path.ends_with("marker") && content.ends_with(b"\n") && !content.contains(&0)
}

/// A power loss keeps birth times, but writing an image does not. So the marker gets that of its new file.
fn write_marker(path: &Path) {
    let created = fs::File::create(path).unwrap().metadata().unwrap().created().ok();
    fs::write(path, marker_content(created.map(|time| time.duration_since(UNIX_EPOCH).unwrap().as_nanos()))).unwrap();
}

/// Makes images comparable whose markers differ only in their birth times.
pub fn without_birth_times(mut image: DirectoryImage) -> DirectoryImage {
    for (path, content) in &mut image {
        if content.as_ref().is_some_and(|content| is_complete_marker(path, content)) {
            *content = Some(marker_content(None).into_bytes());
        }
    }
    image
}

/// Replaces the content of the real directory `root`.
pub fn write_image(root: &Path, image: &DirectoryImage) {
    fs::remove_dir_all(root).unwrap();
    fs::create_dir(root).unwrap();
    for (path, content) in image {
        match content {
            Some(content) if is_complete_marker(path, content) => write_marker(&root.join(path)),
            Some(content) => fs::write(root.join(path), content).unwrap(),
            None => fs::create_dir(root.join(path)).unwrap(),
        }
    }
}

/// The content of the real directory `root`.
pub fn read_image(root: &Path) -> DirectoryImage {
    let mut image = DirectoryImage::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            let content = path.is_file().then(|| fs::read(&path).unwrap());
            directories.extend(content.is_none().then(|| path.clone()));
            image.insert(path.strip_prefix(root).unwrap().to_owned(), content);
        }
    }
    image
}
