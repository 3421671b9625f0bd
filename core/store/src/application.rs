//! The replicated application, chosen by name when a node starts.

use crate::{
    Store,
    dummy::{self, Dummy},
};
use alloc::{
    string::{String, ToString},
    vec,
    vec::Vec,
};
use bytes::Bytes;
use core::{fmt, str::FromStr};
use iosdb_core::{
    backup::RestoredLeases,
    configuration::Configuration,
    ids::Revision,
    message::Usage,
    service::{Access, Applied, Captured, EventCursor, KeyRange, Objection, Service},
    time::Time,
};

/// One of the services in this crate, with its text commands.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "a node has one application")]
pub enum Application {
    /// `kv-store`: the key-value store.
    Store(Store),
    /// `dummy`: answers `ping`.
    Dummy(Dummy),
}

/// The error for a line that is not a command, with advice. Nothing in the line is executed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Invalid(pub String);

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invalid command: {}", self.0)
    }
}

impl core::error::Error for Invalid {}

/// A text command of an application, for help and completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verb {
    /// The first word of the command.
    pub name: &'static str,
    /// Its arguments, such as `[key] [value]`.
    pub arguments: &'static str,
    /// A description for users.
    pub meaning: &'static str,
}

/// The first part of a result that is longer than one reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The text for users.
    pub text: Vec<u8>,
    /// The request for the rest, in the same state.
    pub next: Bytes,
}

/// The error for an unknown application name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnknownApplication(pub String);

impl fmt::Display for UnknownApplication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there is no application {:?}; choose {KV} or {DUMMY}", self.0)
    }
}

impl core::error::Error for UnknownApplication {}

const KV: &str = "kv-store";
const DUMMY: &str = "dummy";

impl Application {
    /// The name by which it is chosen.
    pub fn name(&self) -> &'static str {
        match self {
            Application::Store(_) => KV,
            Application::Dummy(_) => DUMMY,
        }
    }

    /// Its text commands.
    pub fn verbs(&self) -> &'static [Verb] {
        match self {
            Application::Store(_) => crate::text::VERBS,
            Application::Dummy(_) => dummy::VERBS,
        }
    }

    /// Parses a command line, with or without its line end, into a request, and tells whether it only reads.
    pub fn parse_line(&self, line: &str) -> Result<(Access, Bytes), Invalid> {
        let line = line.strip_suffix('\n').unwrap_or(line);
        let line = line.strip_suffix('\r').unwrap_or(line);
        match self {
            Application::Store(_) => crate::text::parse_line(line),
            Application::Dummy(_) => dummy::parse_line(line),
        }
    }

    /// Like [`Application::parse_line`], for a command whose words are already separate, such as the parts of a path.
    /// Each word may contain any bytes.
    pub fn parse_words(&self, words: &[&[u8]]) -> Result<(Access, Bytes), Invalid> {
        match self {
            Application::Store(_) => crate::text::parse_words(words),
            Application::Dummy(_) => dummy::parse_line(&String::from_utf8_lossy(&words.join(&b' '))),
        }
    }

    /// Splits a request that the service would refuse because it writes a key twice. Returns the parts in their order;
    /// most requests have one.
    pub fn split_rewrites(&self, request: Bytes) -> Vec<Bytes> {
        match self {
            Application::Store(_) => crate::request::split_rewrites(&request),
            Application::Dummy(_) => vec![request],
        }
    }

    /// Formats the reply to such a request as text for users. The text is returned as an error if part of the result
    /// did not fit into the reply. Writes of the same request have taken effect even then.
    pub fn format_reply(&self, request: &[u8], reply: &[u8]) -> Result<Vec<u8>, Vec<u8>> {
        match self {
            Application::Store(_) => crate::text::format_reply(request, reply),
            Application::Dummy(_) => Ok(reply.to_vec()),
        }
    }

    /// If `reply` is the first part of a longer result: that part, and the request for the rest.
    pub fn page(&self, request: &[u8], revision: Revision, reply: &[u8]) -> Option<Page> {
        match self {
            Application::Store(_) => crate::text::page(request, revision, reply),
            Application::Dummy(_) => None,
        }
    }
}

impl FromStr for Application {
    type Err = UnknownApplication;

    /// The application with this name, empty and with the documented limits.
    fn from_str(name: &str) -> Result<Self, UnknownApplication> {
        match name {
            KV => Ok(Application::Store(Store::default())),
            DUMMY => Ok(Application::Dummy(Dummy)),
            _ => Err(UnknownApplication(name.to_string())),
        }
    }
}

impl Service for Application {
    fn apply(&mut self, at: &Applied, request: &[u8], reply: &mut Vec<u8>) {
        match self {
            Application::Store(store) => store.apply(at, request, reply),
            Application::Dummy(dummy) => dummy.apply(at, request, reply),
        }
    }

    fn configure(&mut self, configuration: &Configuration) {
        if let Application::Store(store) = self {
            store.configure(configuration);
        }
    }

    fn revision(&self) -> Revision {
        match self {
            Application::Store(store) => store.revision(),
            Application::Dummy(dummy) => dummy.revision(),
        }
    }

    fn advance(&mut self, at: &Applied) {
        if let Application::Store(store) = self {
            store.advance(at);
        }
    }

    fn next_expiry(&self) -> Option<Time> {
        match self {
            Application::Store(store) => store.next_expiry(),
            Application::Dummy(_) => None,
        }
    }

    fn anticipate<'r>(&self, requests: impl Iterator<Item = &'r [u8]>) {
        if let Application::Store(store) = self {
            store.anticipate(requests);
        }
    }

    fn abridge(&self, reply: &[u8], brief: &mut Vec<u8>) {
        match self {
            Application::Store(store) => store.abridge(reply, brief),
            Application::Dummy(dummy) => dummy.abridge(reply, brief),
        }
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        match self {
            Application::Store(store) => store.query(request, reply),
            Application::Dummy(dummy) => dummy.query(request, reply),
        }
    }

    fn check(&self, access: Access, request: &[u8]) -> Result<(), Objection> {
        match self {
            Application::Store(store) => store.check(access, request),
            Application::Dummy(dummy) => dummy.check(access, request),
        }
    }

    fn is_urgent(&self, request: &[u8]) -> bool {
        match self {
            Application::Store(store) => store.is_urgent(request),
            Application::Dummy(dummy) => dummy.is_urgent(request),
        }
    }

    fn is_stale_watch(&self, watch: &[u8]) -> bool {
        match self {
            Application::Store(store) => store.is_stale_watch(watch),
            Application::Dummy(dummy) => dummy.is_stale_watch(watch),
        }
    }

    fn watched_keys(&self, watch: &[u8]) -> Result<KeyRange, Objection> {
        match self {
            Application::Store(store) => store.watched_keys(watch),
            Application::Dummy(dummy) => dummy.watched_keys(watch),
        }
    }

    fn size(&self) -> u64 {
        match self {
            Application::Store(store) => store.size(),
            Application::Dummy(dummy) => dummy.size(),
        }
    }

    fn usage(&self) -> Usage {
        match self {
            Application::Store(store) => store.usage(),
            Application::Dummy(dummy) => dummy.usage(),
        }
    }

    fn history_size(&self) -> u64 {
        match self {
            Application::Store(store) => store.history_size(),
            Application::Dummy(dummy) => dummy.history_size(),
        }
    }

    fn oldest(&self) -> Revision {
        match self {
            Application::Store(store) => store.oldest(),
            Application::Dummy(dummy) => dummy.oldest(),
        }
    }

    fn changes_after(&self, revision: Revision, see: &mut dyn FnMut(Revision, &[u8])) {
        if let Application::Store(store) = self {
            store.changes_after(revision, see);
        }
    }

    fn events(&self, watch: &[u8], from: EventCursor, room: usize, events: &mut Vec<u8>) -> EventCursor {
        match self {
            Application::Store(store) => store.events(watch, from, room, events),
            Application::Dummy(dummy) => dummy.events(watch, from, room, events),
        }
    }

    fn fingerprint(&self) -> u64 {
        match self {
            Application::Store(store) => store.fingerprint(),
            Application::Dummy(dummy) => dummy.fingerprint(),
        }
    }

    fn snapshot_begin(&mut self) {
        match self {
            Application::Store(store) => store.snapshot_begin(),
            Application::Dummy(dummy) => dummy.snapshot_begin(),
        }
    }

    fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Captured {
        match self {
            Application::Store(store) => store.snapshot_next(part),
            Application::Dummy(dummy) => dummy.snapshot_next(part),
        }
    }

    fn snapshot_end(&mut self) {
        match self {
            Application::Store(store) => store.snapshot_end(),
            Application::Dummy(dummy) => dummy.snapshot_end(),
        }
    }

    fn blank(&self) -> Self {
        match self {
            Application::Store(store) => Application::Store(store.blank()),
            Application::Dummy(dummy) => Application::Dummy(dummy.blank()),
        }
    }

    fn restore(&mut self, part: &[u8]) -> bool {
        match self {
            Application::Store(store) => store.restore(part),
            Application::Dummy(dummy) => dummy.restore(part),
        }
    }

    fn prepare_restore(&mut self, leases: RestoredLeases) -> u64 {
        match self {
            Application::Store(store) => store.prepare_restore(leases),
            Application::Dummy(dummy) => dummy.prepare_restore(leases),
        }
    }

    fn start_restored(&mut self, first: u64) {
        if let Application::Store(store) = self {
            store.start_restored(first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn an_application_is_chosen_by_its_name_and_answers_in_its_own_language() {
        for (name, line, answer) in [("kv-store", "count", "0"), ("dummy", "ping", "pong")] {
            let application: Application = name.parse().unwrap();
            assert_eq!(application.name(), name);
            assert!(application.verbs().iter().any(|verb| verb.name == line));
            let (access, request) = application.parse_line(line).unwrap();
            assert_eq!((access, application.check(access, &request)), (Access::Read, Ok(())));
            let mut reply = Vec::new();
            application.query(&request, &mut reply);
            assert_eq!(application.format_reply(&request, &reply), Ok(answer.as_bytes().to_vec()));
            assert!(application.parse_line("nonsense").unwrap_err().to_string().starts_with("Invalid command: "));
            assert_eq!(application.parse_words(&[line.as_bytes()]), application.parse_line(line));
            for end in ["\n", "\r\n", "\r"] {
                assert_eq!(application.parse_line(&format!("{line}{end}")), application.parse_line(line), "{end:?}");
            }
        }
        let error = "kv".parse::<Application>().unwrap_err().to_string();
        assert_eq!(error, "there is no application \"kv\"; choose kv-store or dummy");
    }
}
