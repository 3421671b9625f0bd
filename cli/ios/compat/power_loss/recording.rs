//! Records how real processes change one directory, and computes the states that a power loss can leave there.
//!
//! A *position* is an offset into the concatenated traces of all recorded processes. It serves as a timestamp.

use super::{
    file_system::{Effect, FileSystem, Inode, Survival, read_image, without_birth_times, write_image},
    strace::{self, SystemCall},
};
use crate::fixture::Process;
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use tempfile::NamedTempFile;

/// These files only inform operators and are never synced, so the model leaves them out.
const NEVER_SYNCED_FILES: [&str; 2] = ["LOCK", "events"];
/// How many random states are tried at each crash point. In such a state, each unsynced change is lost or torn.
const RANDOM_STATES: usize = 2;

#[derive(Clone)]
struct Change {
    inode: Inode,
    /// The inode whose sync makes this change durable. That is normally `inode`. Once the file is removed, it is the
    /// parent directory, because a durable removal hides the change permanently.
    durable_by_sync_of: Inode,
    effect: Effect,
    thread: u32,
    /// The system call and its path, such as `rename data/identity`.
    description: String,
    made_at: usize,
    durable_at: Option<usize>,
}

/// The history of a directory that was empty at first.
#[derive(Clone, Default)]
pub struct Recording {
    root: PathBuf,
    changes: Vec<Change>,
    /// What processes see: the state with all changes, synced or not.
    page_cache: FileSystem,
    /// The file offset of each descriptor.
    offsets: BTreeMap<usize, usize>,
    /// The facts acknowledged to the user so far, each with the position at which that happened.
    acknowledgements: Vec<(usize, String)>,
    /// Describes the first change that was not yet durable when its thread reported completion. See `check_completion`.
    early_completion: Option<String>,
    /// Crash points before this position are left out.
    start: usize,
    /// The position at which the trace of the next process begins.
    end: usize,
}

/// A process that is being recorded.
pub struct RecordedProcess {
    process: Process,
    trace: NamedTempFile,
    log: NamedTempFile,
    acknowledgements: Vec<(usize, String)>,
}

impl RecordedProcess {
    pub fn start(command: &Command) -> Self {
        let [trace, log] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let mut strace = strace::traced_command(command, trace.path());
        let process = Process::start(strace.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log.reopen().unwrap()));
        Self { process, trace, log, acknowledgements: Vec::new() }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    /// Records that `fact` has just been acknowledged to the user.
    pub fn acknowledge(&mut self, fact: &str) {
        self.acknowledgements.push((self.trace.as_file().metadata().unwrap().len() as usize, fact.to_owned()));
    }

    /// How often the process has synced this directory so far.
    pub fn sync_count(&self, path: &Path) -> usize {
        let trace = fs::read_to_string(self.trace.path()).unwrap();
        let calls = strace::parse(&trace[..trace.rfind('\n').unwrap_or(0)], 0);
        calls.iter().filter(|call| call.name == "fsync" && call.descriptor().1 == path).count()
    }
}

// ---- Recording.

impl Recording {
    /// Creates the directory `root`. Its path must contain no symbolic link.
    pub fn new(root: &Path) -> Self {
        fs::create_dir(root).unwrap();
        Self { root: root.to_owned(), ..Self::default() }
    }

    /// Records a command that must succeed. When it exits, `fact` counts as acknowledged.
    pub fn run(&mut self, command: &Command, fact: Option<&str>) {
        self.finish(RecordedProcess::start(command));
        self.acknowledgements.extend(fact.map(|fact| (self.end, fact.to_owned())));
    }

    /// Closes the standard input of a process, waits for its successful exit, and records its system calls.
    pub fn finish(&mut self, mut running: RecordedProcess) {
        drop(running.process.0.stdin.take());
        assert_eq!(running.process.wait_for_exit().0, Some(0), "{}", running.log());
        let trace = fs::read_to_string(running.trace.path()).unwrap();
        strace::parse(&trace, self.end).iter().for_each(|call| self.add(call));
        self.acknowledgements
            .extend(running.acknowledgements.into_iter().map(|(position, fact)| (self.end + position, fact)));
        self.end += trace.len();
        let mut real = read_image(&self.root);
        real.retain(|path, _| !NEVER_SYNCED_FILES.iter().any(|name| path.ends_with(name)));
        let is_modeled = without_birth_times(real) == without_birth_times(self.page_cache.image());
        assert!(is_modeled, "a system call that the model does not know has changed the files");
    }

    fn add(&mut self, call: &SystemCall) {
        match &call.name[..] {
            "exit" | "exit_group" => self.check_completion(call.thread),
            "write" if call.descriptor().1 == Path::new("anon_inode:[eventfd]") => self.check_completion(call.thread),
            name if ["open", "mkdir", "rename", "unlink"].iter().any(|prefix| name.starts_with(prefix)) => {
                let paths: Option<Vec<_>> = call.paths().iter().map(|path| self.modeled_path(path)).collect();
                paths.inspect(|paths| self.add_call_on_paths(call, paths));
            }
            _ => _ = self.modeled_path(&call.descriptor().1).inspect(|path| self.add_call_on_descriptor(call, path)),
        }
    }

    /// The path below the root, or `None` if the model leaves this path out.
    fn modeled_path(&self, path: &Path) -> Option<PathBuf> {
        path.strip_prefix(&self.root)
            .ok()
            .filter(|path| !NEVER_SYNCED_FILES.iter().any(|name| path.ends_with(name)))
            .map(Path::to_owned)
    }

    fn inode(&self, path: &Path) -> Inode {
        self.page_cache.lookup(path).unwrap_or_else(|| panic!("the model has no file {}", path.display()))
    }

    fn add_call_on_paths(&mut self, call: &SystemCall, paths: &[PathBuf]) {
        let name = |path: &Path| path.file_name().unwrap().to_owned();
        let change_parent = |recording: &mut Self, path: &Path, effect| {
            _ = recording.push(call, path, recording.inode(path.parent().unwrap()), effect);
        };
        // The call's position in the trace is unique, so it serves as the number of the new inode.
        let link_new = |path: &Path| Effect::Link { name: name(path), target: call.ended_at, old: None };
        match (&call.name[..], paths) {
            ("openat", [path]) => {
                self.offsets.insert(call.result, 0);
                match self.page_cache.lookup(path) {
                    None if call.has_flag("O_CREAT") => {
                        self.push(call, path, call.ended_at, Effect::CreateFile);
                        change_parent(self, path, link_new(path));
                    }
                    Some(inode) if call.has_flag("O_TRUNC") => _ = self.push(call, path, inode, Effect::SetLength(0)),
                    _ => {}
                }
            }
            ("mkdir" | "mkdirat", [path]) => {
                self.push(call, path, call.ended_at, Effect::CreateDirectory).durable_at = Some(call.ended_at);
                change_parent(self, path, link_new(path));
            }
            ("unlink" | "unlinkat", [path]) => {
                let removed = self.inode(path);
                let parent = self.inode(path.parent().unwrap());
                self.changes
                    .iter_mut()
                    .filter(|change| change.durable_by_sync_of == removed)
                    .for_each(|change| change.durable_by_sync_of = parent);
                change_parent(self, path, Effect::Unlink(name(path)));
            }
            (_, [old, new]) if old.parent() == new.parent() => {
                let rename = Effect::Link { name: name(new), target: self.inode(old), old: Some(name(old)) };
                change_parent(self, new, rename);
            }
            _ => panic!("the model does not know {} with {paths:?}", call.name),
        }
    }

    fn add_call_on_descriptor(&mut self, call: &SystemCall, path: &Path) {
        let inode = self.inode(path);
        let offset = self.offsets.get_mut(&call.descriptor().0).expect("the process has opened the file");
        let effect = match &call.name[..] {
            "fsync" | "fdatasync" => {
                let is_covered =
                    |change: &&mut Change| change.durable_by_sync_of == inode && change.made_at < call.began_at;
                for change in self.changes.iter_mut().filter(is_covered) {
                    change.durable_at.get_or_insert(call.ended_at);
                }
                return;
            }
            "lseek" => return *offset = call.result,
            "write" | "writev" => {
                *offset += call.result;
                Effect::Write { offset: *offset - call.result, bytes: call.written_bytes() }
            }
            "pwrite64" => Effect::Write { offset: call.number_from_end(0), bytes: call.written_bytes() },
            // Preallocation changes neither length nor content.
            "fallocate" if call.has_flag("FALLOC_FL_KEEP_SIZE") => return,
            "fallocate" => Effect::Write { offset: call.number_from_end(1), bytes: vec![0; call.number_from_end(0)] },
            "ftruncate" => Effect::SetLength(call.number_from_end(0)),
            name => panic!("the model does not know {name}"),
        };
        self.push(call, path, inode, effect);
    }

    fn push(&mut self, call: &SystemCall, path: &Path, inode: Inode, effect: Effect) -> &mut Change {
        self.page_cache.apply_effect(inode, &effect, Survival::Kept);
        let thread = call.thread;
        let description = format!("{} {}", call.name, path.display());
        self.changes.push(Change {
            inode,
            durable_by_sync_of: inode,
            effect,
            thread,
            description,
            made_at: call.ended_at,
            durable_at: None,
        });
        self.changes.last_mut().unwrap()
    }

    /// Checks that a thread has no unsynced changes when it reports completion. A disk worker reports completion by
    /// waking the event loop. Any other thread does so by exiting.
    fn check_completion(&mut self, thread: u32) {
        let unsynced = self.changes.iter().find(|change| change.thread == thread && change.durable_at.is_none());
        if self.early_completion.is_none() {
            self.early_completion = unsynced.map(|change| change.description.clone());
        }
    }
}

// ---- Crashes.

impl Recording {
    /// Excludes all crash points recorded so far from the checks. A test calls this after its preparation.
    pub fn skip_crash_points(&mut self) {
        self.start = self.end + 1;
    }

    /// The positions at which to crash: just before each sync completes, and at the end of the recording.
    ///
    /// These positions suffice. Between two syncs, unsynced changes and acknowledgements are added but never removed.
    /// So if a crash between two crash points can leave some state, a crash at the later point can leave that state
    /// too. And at the later point, the state is checked against at least the same acknowledged facts.
    fn crash_points(&self) -> BTreeSet<usize> {
        let syncs =
            self.changes.iter().filter_map(|change| change.durable_at.filter(|position| *position > change.made_at));
        syncs.chain([self.end]).filter(|position| *position >= self.start).collect()
    }

    /// For each crash point, the recording of a process that was killed there. The killed process's unsynced changes
    /// stay in the page cache. Each step of the iterator also writes the page cache's state to the real directory, so
    /// that the next process starts from that state.
    pub fn killed_at_each_crash_point(&self) -> impl Iterator<Item = Self> {
        self.crash_points().into_iter().map(|crash_point| {
            let mut killed = Self { start: crash_point, end: crash_point + 1, ..self.clone() };
            killed.changes.retain(|change| change.made_at < crash_point);
            killed
                .changes
                .iter_mut()
                .for_each(|change| _ = change.durable_at.take_if(|durable_at| *durable_at >= crash_point));
            killed.acknowledgements.retain(|(position, _)| *position <= crash_point);
            killed.page_cache = killed.state_at(crash_point, &BTreeMap::new());
            write_image(&self.root, &killed.page_cache.image());
            killed
        })
    }

    /// The state at a position. `survivals` gives the fate of some changes, by index. All other changes are kept.
    fn state_at(&self, position: usize, survivals: &BTreeMap<usize, Survival>) -> FileSystem {
        let mut state = FileSystem::default();
        for (index, change) in self.changes.iter().enumerate().filter(|(_, change)| change.made_at < position) {
            state.apply_effect(change.inode, &change.effect, survivals.get(&index).copied().unwrap_or(Survival::Kept));
        }
        state
    }

    /// The indexes of the changes that are made but not durable at a position.
    fn unsynced_changes(&self, position: usize) -> Vec<usize> {
        let is_unsynced =
            |change: &Change| change.made_at < position && change.durable_at.is_none_or(|synced| synced >= position);
        (0..self.changes.len()).filter(|index| is_unsynced(&self.changes[*index])).collect()
    }

    /// Returns the violations of two rules:
    /// - `verify` accepts each state that a power loss can leave. `verify` gets a real directory with that state, and
    ///   the facts that were acknowledged before the power loss.
    /// - The changes of a thread are durable when the thread reports completion. The simulator's disk assumes this.
    pub fn violations(&self, mut verify: impl FnMut(&Path, &[&str]) -> Result<(), String>) -> Vec<String> {
        // The states are written to a RAM file system for speed, because opening a data directory syncs it.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let bad_state = self.crash_points().into_iter().find_map(|crash_point| {
            let acknowledged = self.acknowledgements.iter().filter(|(position, _)| *position <= crash_point);
            let facts: Vec<_> = acknowledged.map(|(_, fact)| &fact[..]).collect();
            let unsynced = self.unsynced_changes(crash_point);
            let mut seen = BTreeSet::new();
            survival_patterns(unsynced.len(), crash_point as u64).into_iter().find_map(|pattern| {
                let survivals = unsynced.iter().copied().zip(pattern).collect();
                let image =
                    Some(self.state_at(crash_point, &survivals).image()).filter(|image| !seen.contains(image))?;
                write_image(directory.path(), &image);
                seen.insert(image);
                let error = verify(directory.path(), &facts).err()?;
                let describe =
                    |(index, survival): (&usize, _)| format!("{survival:?}: {}", self.changes[*index].description);
                let changes: Vec<String> = survivals.iter().map(describe).collect();
                Some(format!("after a power loss: {error}. The unsynced changes were {changes:?}"))
            })
        });
        let early = self.early_completion.iter().map(|change| format!("completion before the sync of: {change}"));
        bad_state.into_iter().chain(early).collect()
    }

    /// Whether a system call whose name starts with `call_prefix` has changed a path that contains `path_part`.
    pub fn has_change(&self, call_prefix: &str, path_part: &str) -> bool {
        self.changes
            .iter()
            .any(|change| change.description.starts_with(call_prefix) && change.description.contains(path_part))
    }

    /// The peak number of bytes written but not yet synced. `fallocate` writes no data, so it does not count.
    pub fn unsynced_bytes_max(&self) -> usize {
        let bytes = |index: usize| match &self.changes[index] {
            Change { effect: Effect::Write { bytes, .. }, description, .. }
                if !description.starts_with("fallocate") =>
            {
                bytes.len()
            }
            _ => 0,
        };
        self.crash_points()
            .into_iter()
            .map(|position| self.unsynced_changes(position).into_iter().map(bytes).sum())
            .max()
            .unwrap()
    }
}

/// Chooses which of `count` unsynced changes survive a power loss. The patterns keep each prefix of the changes, each
/// change alone, and all changes but one. For up to three changes, this covers every subset. A few more patterns lose
/// or tear each change at random.
fn survival_patterns(count: usize, seed: u64) -> BTreeSet<Vec<Survival>> {
    let pattern = |is_kept: &dyn Fn(usize) -> bool| {
        (0..count).map(|index| if is_kept(index) { Survival::Kept } else { Survival::Lost }).collect()
    };
    let mut patterns = BTreeSet::new();
    for chosen in 0..=count {
        patterns.insert(pattern(&|index| index < chosen));
        patterns.insert(pattern(&|index| index == chosen));
        patterns.insert(pattern(&|index| index != chosen));
    }
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut random_survival = |_| if rng.random_bool(0.25) { Survival::Lost } else { Survival::Torn(rng.random()) };
    patterns.extend((0..RANDOM_STATES).map(|_| (0..count).map(&mut random_survival).collect()));
    patterns
}
