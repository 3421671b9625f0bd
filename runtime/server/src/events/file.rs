//! Keeps a member's events in memory, and in a file that outlasts the process.
//!
//! ```text
//! slot  crc32 u32  sequence u64  length-delimited `MemberEvent`  zeros
//! ```
//! All slots are written when the file is created, so that events can still be recorded when the disk is full. A
//! separate thread does the writing, because the disk may hang. It never syncs: nothing depends on events, and a
//! corrupted slot is reported and cleared.

use crate::{
    directory::{DirectoryHandle, EVENTS},
    protobuf::MemberEvent,
};
use prost::Message;
use rustix::fs::OFlags;
use std::{
    collections::BTreeMap,
    io::{self, Read},
    os::unix::fs::FileExt,
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

const SLOTS: usize = 512;
const SLOT_BYTES: usize = 256;
/// The checksum, the sequence number and the length.
const HEADER_BYTES: usize = 14;
/// How long a stopping member waits for the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct EventFile {
    /// Each event with its slot, by sequence number.
    events: BTreeMap<u64, (usize, MemberEvent)>,
    free_slots: Vec<usize>,
    /// Whether the file was unreadable, truncated or corrupted when it was opened.
    pub(super) was_corrupted: bool,
    /// The content that the file should have. It is shared with the writer thread.
    image: Arc<Mutex<Vec<u8>>>,
    wake_writer: Option<SyncSender<()>>,
    writer_ended: Receiver<()>,
}

impl EventFile {
    pub(super) fn open(directory_handle: DirectoryHandle) -> io::Result<Self> {
        let mut image = Vec::new();
        let mut was_corrupted = false;
        let file = directory_handle.named_file(EVENTS, OFlags::RDONLY);
        if let Err(error) = file.and_then(|file| file.take((SLOTS * SLOT_BYTES) as u64).read_to_end(&mut image))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "the events of earlier runs cannot be read");
            was_corrupted = true;
        }
        was_corrupted |= (1..SLOTS * SLOT_BYTES).contains(&image.len());
        let stored = image.clone();
        image.resize(SLOTS * SLOT_BYTES, 0);
        let mut events = BTreeMap::new();
        let mut free_slots = Vec::new();
        for (slot, bytes) in image.chunks_mut(SLOT_BYTES).enumerate().rev() {
            match decode(bytes) {
                Some((sequence, event)) => _ = events.insert(sequence, (slot, event)),
                None => {
                    was_corrupted |= bytes.iter().any(|byte| *byte != 0);
                    bytes.fill(0);
                    free_slots.push(slot);
                }
            }
        }
        let image = Arc::new(Mutex::new(image));
        let (wake_writer, wakes) = sync_channel(1);
        let (ended, writer_ended) = sync_channel(1);
        let shared = image.clone();
        thread::Builder::new().name("events".to_owned()).spawn(move || {
            write_changes(directory_handle, stored, &shared, wakes);
            _ = ended.send(());
        })?;
        Ok(Self { events, free_slots, was_corrupted, image, wake_writer: Some(wake_writer), writer_ended })
    }

    /// All events, in the order in which they were added.
    pub(super) fn events(&self) -> impl DoubleEndedIterator<Item = &MemberEvent> {
        self.events.values().map(|(_, event)| event)
    }

    /// Adds an event. Its text is truncated if it does not fit into a slot.
    pub(super) fn push(&mut self, mut event: MemberEvent) {
        if let excess @ 1.. = (HEADER_BYTES + event.encoded_len()).saturating_sub(SLOT_BYTES) {
            event.text.truncate(event.text.floor_char_boundary(event.text.len() - excess - "...".len()));
            event.text += "...";
        }
        let sequence = self.events.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        let slot = self.free_slots.pop().unwrap_or_else(|| self.evict());
        let mut image = self.image.lock().unwrap_or_else(PoisonError::into_inner);
        image[slot * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(&encode(sequence, &event));
        self.events.insert(sequence, (slot, event));
        self.wake_writer.iter().for_each(|writer| _ = writer.try_send(()));
    }

    /// Frees the oldest slot of the most frequent kind, so that the events of a flapping link cannot evict a rare event
    /// such as a restart.
    fn evict(&mut self) -> usize {
        let mut kinds = BTreeMap::new();
        for (sequence, (_, event)) in &self.events {
            kinds.entry(&event.kind).or_insert((0, *sequence)).0 += 1;
        }
        let oldest = kinds.into_values().max().and_then(|(_, oldest)| self.events.remove(&oldest));
        oldest.expect("a slot is free or has an event").0
    }
}

impl Drop for EventFile {
    fn drop(&mut self) {
        self.wake_writer = None;
        _ = self.writer_ended.recv_timeout(CLOSE_TIMEOUT);
    }
}

/// At each wake-up, writes the blocks in which `image` differs from `stored`. So a failed write is retried at the next
/// wake-up.
fn write_changes(directory_handle: DirectoryHandle, mut stored: Vec<u8>, image: &Mutex<Vec<u8>>, wakes: Receiver<()>) {
    const BLOCK_BYTES: usize = 16 << 10;
    let mut file = Err(io::ErrorKind::NotFound.into());
    let mut has_warned = false;
    for () in wakes {
        let new_image = image.lock().unwrap_or_else(PoisonError::into_inner).clone();
        file =
            file.or_else(|_| directory_handle.named_file(EVENTS, OFlags::WRONLY | OFlags::CREATE)).and_then(|file| {
                let blocks = (0..).step_by(BLOCK_BYTES).zip(new_image.chunks(BLOCK_BYTES));
                let mut changed =
                    blocks.filter(|(offset, block)| stored.get(*offset..offset + BLOCK_BYTES) != Some(block));
                changed.try_for_each(|(offset, block)| file.write_all_at(block, offset as u64)).map(|()| file)
            });
        match &file {
            Ok(_) => stored = new_image,
            Err(_) if std::mem::replace(&mut has_warned, true) => {}
            Err(error) => tracing::warn!(%error, "events are kept only in memory until their file can be written"),
        }
    }
}

fn encode(sequence: u64, event: &MemberEvent) -> Vec<u8> {
    let mut content = [&sequence.to_le_bytes()[..], &event.encode_length_delimited_to_vec()].concat();
    content.resize(SLOT_BYTES - size_of::<u32>(), 0);
    [&crc32fast::hash(&content).to_le_bytes()[..], &content].concat()
}

fn decode(slot: &[u8]) -> Option<(u64, MemberEvent)> {
    let (checksum, content) = slot.split_first_chunk()?;
    let is_intact = u32::from_le_bytes(*checksum) == crc32fast::hash(content);
    let (sequence, event) = content.split_first_chunk().filter(|_| is_intact)?;
    Some((u64::from_le_bytes(*sequence), MemberEvent::decode_length_delimited(event).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_event_survives_a_flood_a_restart_and_corruption_to_another_slot() {
        let root = tempfile::tempdir().unwrap();
        let open = || EventFile::open(DirectoryHandle::open(root.path()).unwrap()).unwrap();
        let event = |kind: &str, time_ms| MemberEvent {
            kind: kind.into(),
            time_ms,
            text: "ü".repeat(200),
            ..Default::default()
        };
        let mut file = open();
        file.push(event("start", 0));
        (1..=1000).for_each(|time| file.push(event("link", time)));
        file.wake_writer = None;
        file.writer_ended.recv().unwrap();
        assert!(open().events().map(|event| event.time_ms).eq([0].into_iter().chain(490..=1000)));

        let mut bytes = std::fs::read(root.path().join(EVENTS)).unwrap();
        assert_eq!(bytes.len(), SLOTS * SLOT_BYTES);
        bytes[SLOT_BYTES + 100] ^= 1;
        std::fs::write(root.path().join(EVENTS), bytes).unwrap();
        assert_eq!(open().events().count(), SLOTS - 1);
    }
}
