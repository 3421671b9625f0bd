//! The format of a backup, as written by `ios backup` and read by `ios restore`.
//!
//! ```text
//! {"cluster":"5a0c...","format":"ios-backup-7","index":41,"member":0,"revision":42,"time":"2026-12-22T13:40:06Z"}
//! the snapshot taken by `member`           without history and sessions: see `backup_filter.rs`
//! a part of length 0                       4 bytes
//! empty lines                              up to a multiple of 512 bytes
//! the SHA-256 of all earlier bytes         32 bytes
//! ```
//! The checksum covers every byte, so a truncated or corrupt file is rejected. The first line of a backup that was
//! taken without a quorum also has `"stale":true`. A reader ignores fields that it does not know.
//!
//! The lists `"peers"` and `"ancestors"` let a restore find out whether it replaces the backup's cluster. They are
//! missing in the backups of earlier releases, and are cut short if the line would get too long.

use super::{BackupFilter, BackupPartFilter, SnapshotError, origin::BackupOrigin};
use crate::{
    ClusterId, Index, NodeId, Revision, UnixTime,
    message::{Report, is_address},
};
use alloc::{
    borrow::ToOwned,
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};
use serde_json::{Value, json};

/// The name of this format, in the first line.
pub const FORMAT: &str = "ios-backup-7";
/// The type of the stanza that repeats the first line in plaintext, in the header of a backup that is encrypted with
/// age. The line is the stanza's only argument.
pub const HEAD_STANZA: &str = "ios-backup";
/// The maximum length of the first line in bytes, including its line break.
pub const HEAD_MAX: usize = 1024;
/// The bytes of the first line that are available for peer addresses, with their quotes and commas.
const PEERS_BYTES_MAX: usize = 600;
const ANCESTORS_MAX: usize = 4;
/// The bytes before the checksum are padded to a multiple of this length.
const ALIGNMENT_BYTES: u64 = 512;

/// The first line of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Head {
    pub cluster: ClusterId,
    /// The member that took the snapshot.
    pub member: NodeId,
    /// When the snapshot was copied, in UTC: `2026-12-22T13:40:06Z`.
    pub time: String,
    /// The revision of the state.
    pub revision: Revision,
    /// The last log index that was applied to the state.
    pub index: Index,
    /// Whether no quorum has confirmed that the state is current. Writes after the time of day that is recorded in the
    /// state may then be missing, however late `time` is.
    pub is_stale: bool,
    /// The peer addresses of the cluster's members.
    pub peers: Vec<String>,
    /// The clusters that the cluster has replaced, newest first.
    pub ancestors: Vec<ClusterId>,
}

impl Head {
    /// `unix_ns` is the time of day in nanoseconds since 1970.
    pub fn new(cluster: ClusterId, member: NodeId, unix_ns: u64, revision: Revision, index: Index) -> Self {
        let time = utc(unix_ns);
        Self { cluster, member, time, revision, index, is_stale: false, peers: Vec::new(), ancestors: Vec::new() }
    }

    /// Adds as many of the cluster's `peers` and `ancestors` as fit into the line.
    #[must_use]
    pub fn with_family(self, peers: impl IntoIterator<Item = String>, ancestors: &[ClusterId]) -> Self {
        let mut bytes = 0;
        let fits = |peer: &String| {
            bytes += json!(peer).to_string().len() + 1;
            bytes <= PEERS_BYTES_MAX
        };
        let peers = peers.into_iter().filter(|peer| is_address(peer)).take_while(fits).collect();
        Self { peers, ancestors: ancestors.iter().copied().take(ANCESTORS_MAX).collect(), ..self }
    }

    /// [`Head::with_family`], for the cluster of the member that has sent `report`.
    #[must_use]
    pub fn with_family_of(self, report: &Report) -> Self {
        self.with_family(report.host.peer_addresses.values().cloned(), &report.ancestors)
    }

    pub fn origin(&self) -> BackupOrigin {
        BackupOrigin { clusters: [&[self.cluster], &self.ancestors[..]].concat(), peers: self.peers.clone() }
    }

    /// Whether this backup has every change of `other`, as far as the headers tell. The index is compared too, because
    /// a change of users or leases does not raise the revision.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.revision >= other.revision && self.index >= other.index
    }

    /// The line with its line break.
    pub fn line(&self) -> String {
        let mut head = json!({
            "format": FORMAT,
            "cluster": self.cluster.to_string(),
            "member": self.member.0,
            "time": self.time,
            "revision": self.revision.0,
            "index": self.index.0,
        });
        if self.is_stale {
            head["stale"] = true.into();
        }
        if !self.peers.is_empty() {
            head["peers"] = json!(self.peers);
        }
        if !self.ancestors.is_empty() {
            head["ancestors"] = self.ancestors.iter().map(ClusterId::to_string).collect();
        }
        format!("{head}\n")
    }

    /// Parses a line. Returns `None` if it is not the first line of a backup.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let head: Value = serde_json::from_slice(line.strip_suffix(b"\n")?).ok()?;
        let text = |name: &str| head.get(name)?.as_str();
        let number = |name: &str| head.get(name)?.as_u64();
        if text("format")? != FORMAT {
            return None;
        }
        let list =
            |name: &str| head.get(name).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
        let cluster_id = |text: &str| u128::from_str_radix(text, 16).ok().map(ClusterId);
        let ancestors = Vec::from_iter(list("ancestors").filter_map(cluster_id));
        let parsed = Self {
            cluster: cluster_id(text("cluster")?)?,
            member: NodeId(number("member")?.try_into().ok()?),
            time: text("time")?.to_owned(),
            revision: Revision(number("revision")?),
            index: Index(number("index")?),
            is_stale: head.get("stale") == Some(&Value::Bool(true)),
            peers: Vec::new(),
            ancestors: Vec::new(),
        };
        Some(parsed.with_family(list("peers").map(ToOwned::to_owned), &ancestors))
    }
}

/// The format that a first line names, if it is that of a backup from another version of Ios.
pub fn other_format(line: &[u8]) -> Option<String> {
    let head: Value = serde_json::from_slice(line).ok()?;
    let format = head.get("format")?.as_str()?;
    (format != FORMAT && format.strip_prefix("ios-backup-")?.parse::<u32>().is_ok()).then(|| format.to_owned())
}

/// Turns the blocks of a snapshot into the bytes of a backup.
pub struct Encoder<P, H> {
    filter: BackupFilter<P>,
    checksum: Checksum<H>,
}

impl<P: BackupPartFilter + Default, H: Sha256> Encoder<P, H> {
    /// Starts a backup. Returns the encoder and the first bytes of the file.
    pub fn begin(head: &Head) -> (Self, Vec<u8>) {
        let line = head.line().into_bytes();
        let mut checksum = Checksum::default();
        checksum.add(&line);
        (Self { filter: BackupFilter::default(), checksum }, line)
    }

    /// Encodes the next block of the snapshot. Returns the next bytes of the file, which may be empty.
    pub fn block(&mut self, block: &[u8]) -> Result<Vec<u8>, SnapshotError> {
        self.filter.feed(block).inspect(|bytes| self.checksum.add(bytes))
    }

    pub fn parts(&self) -> &P {
        &self.filter.parts
    }

    /// Returns the last bytes of the file.
    pub fn finish(mut self) -> Result<Vec<u8>, SnapshotError> {
        let terminator = self.filter.finish()?;
        self.checksum.add(&terminator);
        Ok([&terminator[..], &self.checksum.end()].concat())
    }
}

/// Formats Unix nanoseconds as a UTC timestamp in whole seconds. Every `u64` is in range.
pub fn utc(unix_ns: u64) -> String {
    format!("{:.0}", UnixTime::from_nanos(unix_ns))
}

/// A SHA-256 hasher. The caller provides the implementation, because a binary with TLS has one already.
pub trait Sha256: Default {
    fn update(&mut self, bytes: &[u8]);
    fn finish(self) -> Vec<u8>;
}

/// Computes the trailer of a backup: padding and checksum.
#[derive(Clone, Default)]
pub struct Checksum<H> {
    hash: H,
    length: u64,
}

impl<H: Sha256> Checksum<H> {
    pub fn add(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.length += bytes.len() as u64;
    }

    /// Returns the trailer: empty lines as padding, and then the SHA-256.
    pub fn end(mut self) -> Vec<u8> {
        let mut trailer = vec![b'\n'; (self.length.next_multiple_of(ALIGNMENT_BYTES) - self.length) as usize];
        self.hash.update(&trailer);
        trailer.extend_from_slice(&self.hash.finish());
        trailer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_line_fits_with_many_long_addresses() {
        let head = Head::new(ClusterId(u128::MAX), NodeId(63), u64::MAX, Revision(u64::MAX), Index(u64::MAX));
        let peers = (0..16).map(|id| format!("member-{id}.a-long-name.of-a-service.svc.cluster.local:2380"));
        let head = Head { is_stale: true, ..head }.with_family(peers, &[ClusterId(u128::MAX); 8]);
        assert!(head.line().len() <= HEAD_MAX && head.peers.len() >= 9, "{}", head.line());
    }

    #[test]
    fn first_line_round_trips_and_rejects_other_formats() {
        let head = Head {
            cluster: ClusterId(5),
            member: NodeId(2),
            time: utc(1_797_946_806_123_456_789),
            revision: Revision(42),
            index: Index(41),
            is_stale: true,
            peers: vec!["a:1".into(), "b:2".into()],
            ancestors: vec![ClusterId(4)],
        };
        assert_eq!(head.time, "2026-12-22T13:40:06Z");
        let line = head.line();
        assert_eq!(Head::parse(line.as_bytes()), Some(head));
        assert!(line.len() < HEAD_MAX && !line.trim_end().contains('\n'));
        assert_eq!(Head::parse(line.trim_end().as_bytes()), None, "the line break is missing");
        assert_eq!(Head::parse(line.replace(FORMAT, "ios-backup-2").as_bytes()), None);
        assert_eq!(Head::parse(line.replace("\"member\":2", "\"member\":256").as_bytes()), None);
        assert_eq!(utc(u64::MAX), "2554-07-21T23:34:33Z");
    }
}
