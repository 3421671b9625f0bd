//! The canonical form of a node: the part of its state that decides what it does next.
//!
//! Two sequences of events often lead to node states that differ only in clocks, counters and file positions. The
//! search must treat such states as one, or it would never end. The node's fields are private, but its `Debug` output
//! shows them. That text is reduced as follows:
//! - fields in [`IGNORED_FIELDS`] are left out, as is most of the journal, because the search tracks the journal's
//!   content separately;
//! - a time is replaced by its relation to the node's clock: past, present or future. That is enough, because time
//!   passes only in steps that are longer than every timeout;
//! - a journal position is replaced by its distance from the durable position;
//! - a retry count is capped at the value beyond which more retries change nothing.
//!
//! A mistake here would merge node states that behave differently, so some behaviour would never be explored. Therefore
//! the search samples pairs of nodes with the same canonical form, feeds the same events to both nodes of each pair,
//! and compares the results ([`super::search::Search::check`]).

use super::tables::FETCHES_MAX;
use iosdb_core::{Options, Span, Time};

/// Fields that do not affect a node's behaviour, each with the reason why.
pub const IGNORED_FIELDS: &[(&str, &str)] = &[
    ("config", "never changes"),
    ("options", "never changes"),
    ("history", "follows from the committed entries"),
    ("rng", "only varies timeouts"),
    ("latencies", "statistics"),
    ("batch_delay", "statistics: how long batches wait for more requests"),
    ("bulk_transfers", "probes are answered at once"),
    ("connections", "clients read every answer at once"),
    ("last_contact", "only for pre-votes, which always succeed"),
    ("disconnected_at", "only for pre-votes"),
    ("progress", "only for pre-votes"),
    ("restarted_at", "only varies timeouts"),
    ("paces", "only vary timeouts"),
    ("waits_for", "only varies timeouts"),
    ("grants", "only for leases, which are not explored"),
    ("copies", "only for copies of a disk, which are not explored"),
    ("bootstrapped_members", "only for the bootstrap"),
    ("bytes_added", "a sum over the whole incarnation, only for snapshots by size, which are off"),
    ("bytes_added_at_durable", "an earlier value of `bytes_added`"),
    ("bytes_added_at_latest", "an earlier value of `bytes_added`"),
];
/// Fields that affect only what the journal writes. They do not matter once no further crash is possible.
const IGNORED_FIELDS_IF_CRASH_FREE: &[&str] = &["recorded_commit_index", "promise_ticket"];
/// The field that counts rounds of heartbeats. It is ignored if no client sends reads, because the search then does not
/// explore answers to heartbeats.
const ROUND_FIELD: &str = "round";

/// The retransmission backoff stops growing after this many retries.
const RETRANSMISSIONS_MAX: u64 = 4;

/// Reduces a node's `Debug` text to its canonical form. `now` is the node's time, and `crash_free` means that no
/// further crash is possible.
pub fn canonical_form(text: &str, now: Time, crash_free: bool, has_readers: bool) -> String {
    let journal = text.find("journal: Journal {").map_or("", |start| &text[start..start + value_len(&text[start..])]);
    let durable = (numeric_field(journal, "synced"), numeric_field(journal, "durable_changes"));
    let has_snapshots = (1..Options::default().snapshot_interval).contains(&numeric_field(text, "snapshot_interval"));
    Canonicalizer { now, has_snapshots, crash_free, has_readers, journal, durable }.reduce(text)
}

struct Canonicalizer<'a> {
    now: Time,
    has_snapshots: bool,
    crash_free: bool,
    has_readers: bool,
    journal: &'a str,
    /// The sequence numbers of the last durable record and of the last durable change to the disk's identity file.
    durable: (u64, u64),
}

impl Canonicalizer<'_> {
    fn reduce(&self, text: &str) -> String {
        let mut canonical_form = String::with_capacity(text.len() / 2);
        // The text up to `copied` is already processed.
        let (mut at, mut copied) = (0, 0);
        let bytes = text.as_bytes();
        let is_word_byte = |at: usize| bytes.get(at).is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        while at < bytes.len() {
            let start = at;
            while is_word_byte(at) {
                at += 1;
            }
            if at == start {
                at += 1;
                continue;
            }
            let word = &text[start..at];
            let is_field = bytes[at..].starts_with(b": ");
            let Some(replacement) = self.replacement_for(word, is_field, &text[at..]) else { continue };
            // A field name and `Ticket` are followed by a value, which the replacement covers too. The only other kind
            // of replaced word is a time, which has no such value.
            if is_field || word == "Ticket" {
                at += value_len(&text[at..]);
            }
            canonical_form.push_str(&text[copied..start]);
            canonical_form.push_str(&replacement);
            copied = at;
        }
        canonical_form + &text[copied..]
    }

    /// The replacement for a word and its value; `None` to keep them.
    fn replacement_for(&self, word: &str, is_field: bool, rest: &str) -> Option<String> {
        match word {
            "journal" if is_field => {
                let staged = field(self.journal, "staged").filter(|_| !self.crash_free);
                Some([field(self.journal, "snapshots"), staged].into_iter().flatten().collect())
            }
            // The state of the service is opaque and is copied verbatim.
            "service" if is_field => Some(rest[..value_len(rest)].to_string()),
            "resent" if is_field => Some(capped_count(RETRANSMISSIONS_MAX, &rest[2..value_len(rest)])),
            // The sequence number of the latest request for missing entries.
            "counter" if is_field => Some(capped_count(FETCHES_MAX, &rest[2..value_len(rest)])),
            "withheld" if is_field => Some(self.withheld(&rest[..value_len(rest)])),
            "Ticket" => {
                let ticket = &rest[..value_len(rest)];
                let ahead = |name, durable| numeric_field(ticket, name).saturating_sub(durable);
                Some(format!("+{}+{}", ahead("records", self.durable.0), ahead("identity", self.durable.1)))
            }
            // Statistics of a transfer in progress: how large its window may be.
            "base_delay" if is_field => Some(String::new()),
            "retention" if is_field && !self.has_snapshots => Some(String::new()),
            ROUND_FIELD if is_field && !self.has_readers => Some(String::new()),
            _ if is_field && is_ignored(word, self.crash_free) => Some(String::new()),
            _ if is_field => None,
            _ => word.parse().ok().map(|Span(time)| format!("{:?}", time.cmp(&self.now.0))),
        }
    }

    /// Canonicalizes the messages that are held back until a disk write completes, and drops duplicates.
    fn withheld(&self, text: &str) -> String {
        let mut effects: Vec<&str> = Vec::new();
        let mut canonical_form = String::new();
        let mut rest = text.find('[').map_or("", |start| &text[start + 1..]);
        while rest.starts_with('(') {
            let (element, after) = rest.split_at(value_len(rest));
            let effect = element.split_once("}, ").map_or(element, |(_, effect)| effect);
            if !effects.contains(&effect) {
                effects.push(effect);
                canonical_form.push_str(&self.reduce(element));
            }
            rest = after.strip_prefix(", ").unwrap_or_default();
        }
        canonical_form
    }
}

/// Caps a count at `limit`.
fn capped_count(limit: u64, count: &str) -> String {
    count.trim().parse().map_or_else(|_| count.to_string(), |count: u64| format!("#{}", count.min(limit)))
}

fn is_ignored(word: &str, crash_free: bool) -> bool {
    IGNORED_FIELDS.iter().any(|(name, _)| *name == word) || crash_free && IGNORED_FIELDS_IF_CRASH_FREE.contains(&word)
}

/// The value of the first field with this name.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let start = text.find(&format!(" {name}: "))? + name.len() + 3;
    Some(&text[start..start + value_len(&text[start..])])
}

fn numeric_field(text: &str, name: &str) -> u64 {
    field(text, name).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// The length in bytes of the value at the start of `text`, up to the comma or bracket that follows it.
fn value_len(text: &str) -> usize {
    let (mut depth, mut quoted, mut escaped) = (0, false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'{' | b'[' | b'(' => depth += 1,
            b'}' | b']' | b')' | b',' if depth == 0 => return at,
            b'}' | b']' | b')' => depth -= 1,
            _ => {}
        }
    }
    text.len()
}
