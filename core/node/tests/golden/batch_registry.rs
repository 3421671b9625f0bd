//! Readable names for batches, and the invariants that no script may violate.

use iosdb_core::{Batch, ClusterId, Command, Digest, Index, NodeEvent, NodeId, Output, View, message::PeerMessage};
use std::collections::BTreeMap;

/// All batches that appear in a script, on any node and in any incarnation.
#[derive(Default)]
pub struct BatchRegistry {
    /// The text of each request in the script, keyed by the request's encoded payload.
    request_lines: BTreeMap<Vec<u8>, String>,
    batch_names: BTreeMap<Digest, String>,
    /// The cluster's id, a hash of the bootstrap data. It is shown as `CLUSTER`, so that no script depends on it.
    cluster: Option<ClusterId>,
    proposed: BTreeMap<(View, Index), Digest>,
    /// The batch chosen at each index, and the first node that reported it.
    chosen: BTreeMap<Index, (Digest, NodeId)>,
}

impl BatchRegistry {
    /// Records a request, so that its text can appear in the name of a batch.
    pub fn record_request(&mut self, payload: &[u8], line: String) {
        self.request_lines.insert(payload.to_vec(), line);
    }

    /// Assigns a readable name to each batch in an output.
    pub fn record_batches(&mut self, output: &Output) {
        let Output::Send { message, .. } = output else { return };
        match message {
            PeerMessage::Hello(hello) => {
                self.cluster = hello.bootstrapped.as_ref().map(|(cluster, _)| *cluster).or(self.cluster)
            }
            PeerMessage::Accept { batch, .. }
            | PeerMessage::Delegate { batch, .. }
            | PeerMessage::Forward { batch, .. } => self.add_name(batch),
            PeerMessage::Entries { entries, .. } | PeerMessage::Batches { batches: entries } => {
                entries.iter().for_each(|(_, batch)| self.add_name(batch))
            }
            PeerMessage::Promise(promise) => {
                promise
                    .entries
                    .iter()
                    .filter_map(|entry| entry.accepted.as_ref())
                    .for_each(|(_, batch)| self.add_name(batch));
            }
            _ => {}
        }
    }

    fn add_name(&mut self, batch: &Batch) {
        if self.batch_names.contains_key(&batch.digest()) {
            return;
        }
        let mut name = match (batch.is_noop(), batch.is_empty()) {
            _ if batch.is_change() || batch.as_start().is_some() => batch.to_string(),
            (true, _) => "noop".to_string(),
            (false, true) => "tick".to_string(),
            (false, false) => {
                let commands: Vec<_> = batch.commands().map(|command| self.command_text(&command)).collect();
                format!("({})", commands.join("; "))
            }
        };
        while name != "tick" && self.batch_names.values().any(|other| *other == name) {
            name.push('\'');
        }
        self.batch_names.insert(batch.digest(), name);
    }

    fn command_text(&self, command: &Command<&[u8]>) -> String {
        match command {
            Command::Register => "register".to_string(),
            Command::KeepAlive { .. } => "keep-alive".to_string(),
            Command::Close { .. } => "close".to_string(),
            Command::Request { payload: [], .. } => "a retry without payload".to_string(),
            Command::Request { payload, .. } => {
                self.request_lines.get(*payload).cloned().unwrap_or_else(|| "an unknown request".to_string())
            }
        }
    }

    /// Replaces digests in `text` by the names of their batches. Also removes the state hash, which would make every
    /// script depend on the service's encoding. [`BatchRegistry::check`] compares the batches instead.
    pub fn replace_digests(&self, text: &str) -> String {
        let mut text = text.to_string();
        for (digest, name) in &self.batch_names {
            let digest = digest.to_string();
            if let Some(position) = text.find(&digest)
                && text[position + digest.len()..].starts_with('[')
            {
                let count_len = text[position + digest.len()..].find(']').expect("the count has a closing bracket") + 1;
                let digest_with_count = text[position..position + digest.len() + count_len].to_string();
                text = text.replace(&digest_with_count, name);
            }
            text = text.replace(&digest, name);
        }
        if let Some(cluster) = self.cluster {
            text = text.replace(&cluster.to_string(), "CLUSTER");
        }
        text = text.replace(&Batch::noop().digest().to_string(), "noop");
        match text.find(" state=") {
            Some(position) => text[..position].to_string(),
            None => text,
        }
    }

    /// Checks that a trace event does not contradict earlier events from any node or incarnation.
    pub fn check(&mut self, node: NodeId, event: &NodeEvent) -> Result<(), String> {
        match *event {
            NodeEvent::Proposed { view, index, digest, .. } => {
                let first = *self.proposed.entry((view, index)).or_insert(digest);
                if first != digest {
                    return Err(self.replace_digests(&format!("{view} proposes {digest} at {index}, after {first}")));
                }
            }
            NodeEvent::Chosen { index, digest, .. }
            | NodeEvent::Committed { index, digest, .. }
            | NodeEvent::Applied { index, digest, .. } => {
                let (first, first_node) = *self.chosen.entry(index).or_insert((digest, node));
                if first != digest {
                    return Err(self.replace_digests(&format!(
                        "{node} has {digest} at {index}, {first_node} has {first}: {event}"
                    )));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
