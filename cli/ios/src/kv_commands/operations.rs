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
use iosdb_net::tls::Description;
use iosdb_store::{ChangeQuery, Keys};
use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher, RandomState},
};

/// Program names are compared only up to this length. A recorded name is truncated to `Caller::PROGRAM_MAX` bytes, of
/// which the longest tag takes 22: `#`, 20 digits and a space.
const COMPARED_BYTES: usize = Caller::PROGRAM_MAX - 22;

/// The client for the requests of one operation. It switches to a tagged program name only after the first write, so
/// that an operation of one request adds no row to the store's table of authors.
pub struct Writer<'a> {
    global: &'a Global,
    plain: &'a Store,
    tagged: Option<Store>,
}

impl<'a> Writer<'a> {
    pub fn new(global: &'a Global, plain: &'a Store) -> Self {
        Self { global, plain, tagged: None }
    }

    pub fn store(&self) -> &Store {
        self.tagged.as_ref().unwrap_or(self.plain)
    }

    /// Records that the operation has written `revision`. After the first call, requests are tagged with that revision.
    pub fn on_written(&mut self, revision: Revision) -> Result<(), CommandError> {
        if self.tagged.is_none() {
            let name = format!("#{revision} {}", connection::client_name(None));
            self.tagged = Some(connection::open_as(self.global, name)?);
        }
        Ok(())
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        if let Some(store) = &self.tagged {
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
        self.first == other.first && self.names() == other.names()
    }

    /// The user and the program name. The address is not compared, because it may change when a command moves to
    /// another member.
    fn names(&self) -> (Option<&str>, Option<&[u8]>) {
        let Author::Client { user, program, .. } = &self.author else { return (None, None) };
        (user.as_deref(), program.as_deref().map(|name| &name.as_bytes()[..name.len().min(COMPARED_BYTES)]))
    }
}

/// Consecutive revisions of one operation, with no change by anyone else between them.
pub struct Stretch {
    pub first: Revision,
    pub last: Revision,
    /// The lowest and the highest key that these revisions change.
    pub keys: [Vec<u8>; 2],
    /// Whether a later stretch changes one of these keys again.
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
fn query(keys: Keys<'_>) -> ChangeQuery<'_> {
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

fn find(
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
        || Some(Description::parse(&fs::read(global.tls.cert.as_ref()?).ok()?).first()?.expiry.name.clone());
    // Anybody can claim the name of a program, so the user must match too. A client without credentials has a user only
    // with `--root-on-loopback`, and that user is root.
    let own_user = global.login.name().map(str::to_owned).or_else(user_in_certificate).unwrap_or("root".to_owned());
    let is_recorded_as =
        |name: &String, program: &str| Caller::ANONYMOUS.with_program(name).borrowed().program() == Some(program);
    find(store, query(keys), |past| {
        let Author::Client { user, program: Some(program), .. } = &past.author else { return false };
        let names = [&own_name, &format!("#{} {own_name}", OperationId::of(past).first)];
        names.iter().any(|name| is_recorded_as(name, program)) && user.as_ref().is_none_or(|user| *user == own_user)
    })
}

/// The stretches of the operation that includes `revision`, oldest first, and whether its beginning is compacted.
pub fn stretches(store: &Store, keys: Keys<'_>, revision: Revision) -> Result<(Vec<Stretch>, bool), StoreError> {
    let revision_query = ChangeQuery { last: revision, limit: 1, ..query(keys) };
    let mut id = find(store, revision_query, |past| past.change.revision == revision)?.as_ref().map(OperationId::of);
    let first = id.as_ref().map_or(revision, |id| id.first);
    let mut stretches = Vec::<Stretch>::new();
    let mut is_adjacent = false;
    let mut is_compacted = false;
    let hasher = RandomState::new();
    let mut stretch_of_key = BTreeMap::new();
    'scan: for page in store.changes(query(keys)) {
        let page = page?;
        is_compacted = first < page.oldest;
        for past in page.changes {
            let change_id = OperationId::of(&past);
            let revision = past.change.revision;
            let key = &past.change.key;
            if revision < first {
                break 'scan;
            }
            let belongs = change_id.first == first
                && id.get_or_insert_with(|| OperationId::of(&past)).is_same_operation(&change_id);
            match stretches.last_mut() {
                _ if !belongs => {}
                Some(stretch) if is_adjacent => {
                    stretch.first = revision;
                    widen_key_bounds(&mut stretch.keys, key);
                }
                _ => stretches.push(Stretch {
                    first: revision,
                    last: revision,
                    keys: [key.clone(), key.clone()],
                    is_overwritten: false,
                }),
            }
            if belongs {
                let index = stretches.len() - 1;
                stretches[index].is_overwritten |=
                    *stretch_of_key.entry(hasher.hash_one(key)).or_insert(index) != index;
            }
            is_adjacent = belongs;
        }
    }
    stretches.reverse();
    Ok((stretches, is_compacted))
}
