//! Finds the revisions that one command has written, for `ios history` and `ios undo`.
//!
//! In this module, an *operation* is everything that one command has written. Most operations have one revision, but a
//! large deletion, import or undo has many, with the writes of other clients in between. After its first revision, say
//! 17, such a command adds the *tag* `#17 ` in front of its program name. The history records that name with each
//! change, so it shows which revisions belong together.
//!
//! `runtime/store-server/console/operations.js` follows the same convention.

use crate::{connection, exit::CommandError, options::Global};
use iosdb_client::{Author, PastChange, Store, StoreError};
use iosdb_core::{Caller, Revision};
use iosdb_net::tls::PemEntry;
use iosdb_store::{ChangeQuery, Keys};
use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher, RandomState},
};

/// Program names are compared only up to this length. A recorded name is truncated to `Caller::PROGRAM_MAX` bytes, of
/// which the longest tag takes 22: `#`, 20 digits and a space.
const COMPARED_PROGRAM_NAME_BYTES: usize = Caller::PROGRAM_MAX - 22;

/// The client for the requests of one operation. It switches to a tagged program name only after the first write, so
/// that an operation of one request adds no row to the store's table of authors.
pub struct Writer<'a> {
    global: &'a Global,
    untagged_store: &'a Store,
    tagged_store: Option<Store>,
}

impl<'a> Writer<'a> {
    pub fn new(global: &'a Global, plain: &'a Store) -> Self {
        Self { global, untagged_store: plain, tagged_store: None }
    }

    pub fn store(&self) -> &Store {
        self.tagged_store.as_ref().unwrap_or(self.untagged_store)
    }

    /// Records that the operation has written `revision`. After the first call, requests are tagged with that revision.
    pub fn record_write(&mut self, revision: Revision) -> Result<(), CommandError> {
        if self.tagged_store.is_none() {
            let name = format!("#{revision} {}", connection::client_name(None));
            self.tagged_store = Some(connection::open_store_as(self.global, name)?);
        }
        Ok(())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        if let Some(store) = &self.tagged_store {
            store.with_timeout(connection::CLOSE_TIMEOUT.into()).close();
        }
    }
}

/// Identifies an operation by its first revision and its author. The author is included so that nobody can add changes
/// to the operation of another user by copying its tag.
pub struct OperationId {
    pub first: Revision,
    /// The author, without the tag in its program name.
    pub author: Author,
}

impl OperationId {
    pub fn of(past: &PastChange) -> Self {
        let mut id = Self { first: past.change.revision, author: past.author.clone() };
        if let Author::Client { program: Some(program), .. } = &mut id.author
            && let Some((first, name)) = program.strip_prefix('#').and_then(|rest| rest.split_once(' '))
            && let Some(first) = first.parse().ok().map(Revision).filter(|first| *first <= id.first)
        {
            id.first = first;
            *program = name.to_owned();
        }
        id
    }

    pub fn is_same_operation(&self, other: &Self) -> bool {
        self.first == other.first && self.user_and_program() == other.user_and_program()
    }

    /// The user and the program name. The address is not compared, because it may change when a command moves to
    /// another member.
    fn user_and_program(&self) -> (Option<&str>, Option<&[u8]>) {
        let Author::Client { user, program, .. } = &self.author else { return (None, None) };
        (
            user.as_deref(),
            program.as_deref().map(|name| &name.as_bytes()[..name.len().min(COMPARED_PROGRAM_NAME_BYTES)]),
        )
    }
}

/// Consecutive revisions of one operation, with no change by anyone else between them.
pub struct RevisionRun {
    pub first: Revision,
    pub last: Revision,
    /// The lowest and the highest key that these revisions change.
    pub keys: [Vec<u8>; 2],
    /// Whether a later run changes one of these keys again.
    pub is_overwritten: bool,
}

/// Extends the inclusive bounds so that they contain `key`.
pub fn widen_key_bounds([lowest, highest]: &mut [Vec<u8>; 2], key: &[u8]) {
    if key < &lowest[..] {
        key.clone_into(lowest);
    } else if key > &highest[..] {
        key.clone_into(highest);
    }
}

/// A query for all changes of `keys`, newest first and without values.
fn changes_query(keys: Keys<'_>) -> ChangeQuery<'_> {
    let first = Revision(0);
    let last = Revision(u64::MAX);
    ChangeQuery {
        keys,
        first,
        last,
        newest_first: true,
        cursor: None,
        limit: u32::MAX,
        value_bytes: 0,
        previous: false,
    }
}

fn find_change(
    store: &Store,
    query: ChangeQuery<'_>,
    is_wanted: impl Fn(&PastChange) -> bool,
) -> Result<Option<PastChange>, StoreError> {
    let mut found = store.changes(query).map(|page| Ok(page?.changes.into_iter().find(&is_wanted)));
    found.find_map(Result::transpose).transpose()
}

/// The last change that `ios` has made from this login on this machine.
pub fn last_own_change(store: &Store, global: &Global, keys: Keys<'_>) -> Result<Option<PastChange>, StoreError> {
    let own_name = connection::client_name(None);
    let user_in_certificate =
        || Some(PemEntry::parse(&fs::read(global.tls.cert.as_ref()?).ok()?).first()?.expiry.name.clone());
    // Anybody can claim the name of a program, so the user must match too. A client without credentials has a user only
    // with `--root-on-loopback`, and that user is root.
    let own_user = global.login.name().map(str::to_owned).or_else(user_in_certificate).unwrap_or("root".to_owned());
    let is_recorded_as =
        |name: &String, program: &str| Caller::ANONYMOUS.with_program(name).borrowed().program() == Some(program);
    find_change(store, changes_query(keys), |past| {
        let Author::Client { user, program: Some(program), .. } = &past.author else { return false };
        let names = [&own_name, &format!("#{} {own_name}", OperationId::of(past).first)];
        names.iter().any(|name| is_recorded_as(name, program)) && user.as_ref().is_none_or(|user| *user == own_user)
    })
}

/// The revision runs of the operation that includes `revision`, oldest first, and whether its beginning is compacted.
pub fn revision_runs(
    store: &Store,
    keys: Keys<'_>,
    revision: Revision,
) -> Result<(Vec<RevisionRun>, bool), StoreError> {
    let revision_query = ChangeQuery { last: revision, limit: 1, ..changes_query(keys) };
    let mut id =
        find_change(store, revision_query, |past| past.change.revision == revision)?.as_ref().map(OperationId::of);
    let first = id.as_ref().map_or(revision, |id| id.first);
    let mut runs = Vec::<RevisionRun>::new();
    let mut is_adjacent = false;
    let mut is_compacted = false;
    let hasher = RandomState::new();
    let mut run_of_key = BTreeMap::new();
    'scan: for page in store.changes(changes_query(keys)) {
        let page = page?;
        is_compacted = first < page.oldest;
        for past in page.changes {
            let change_id = OperationId::of(&past);
            let revision = past.change.revision;
            let key = &past.change.key;
            if revision < first {
                break 'scan;
            }
            let belongs_to_operation = change_id.first == first
                && id.get_or_insert_with(|| OperationId::of(&past)).is_same_operation(&change_id);
            match runs.last_mut() {
                _ if !belongs_to_operation => {}
                Some(revision_run) if is_adjacent => {
                    revision_run.first = revision;
                    widen_key_bounds(&mut revision_run.keys, key);
                }
                _ => runs.push(RevisionRun {
                    first: revision,
                    last: revision,
                    keys: [key.clone(), key.clone()],
                    is_overwritten: false,
                }),
            }
            if belongs_to_operation {
                let index = runs.len() - 1;
                runs[index].is_overwritten |= *run_of_key.entry(hasher.hash_one(key)).or_insert(index) != index;
            }
            is_adjacent = belongs_to_operation;
        }
    }
    runs.reverse();
    Ok((runs, is_compacted))
}
