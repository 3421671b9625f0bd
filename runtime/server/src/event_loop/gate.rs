//! Connects the [`Gate`] with the links, the node and the metadata on disk.

use super::EventLoop;
use crate::{
    conditions::{QUARANTINED, REFUSED},
    directory::{DirectoryHandle, MetadataWriter},
    links::peers::HandshakePolicy,
    revisions::long_revisions_warning,
};
use iosdb_core::{
    Input, Node, Time, UnixTime,
    lifecycle::{Contact, DialTarget, Gate, Metadata},
    message::{AbandonmentStage, Handshake},
    service::Service,
};
use iosdb_net::clock::unix_ns;
use std::io;

pub(crate) struct GateDriver {
    pub(super) gate: Gate,
    /// The metadata that was last passed to the writer and to the node.
    published: Option<Metadata>,
    writer: MetadataWriter,
    directory_handle: DirectoryHandle,
    /// The name of the condition whose recovery procedure was logged last.
    logged_condition: Option<&'static str>,
    is_joining: bool,
    /// Whether the warning about long revisions is still to be logged. It concerns only the clients of a gateway.
    may_warn_about_long_revisions: bool,
}

impl GateDriver {
    pub(crate) fn start(
        directory_handle: DirectoryHandle,
        metadata: Metadata,
        is_joining: bool,
        has_gateway: bool,
    ) -> io::Result<Self> {
        let writer = MetadataWriter::start(directory_handle.clone())?;
        Ok(Self {
            gate: Gate::new(metadata),
            published: None,
            writer,
            directory_handle,
            logged_condition: None,
            is_joining,
            may_warn_about_long_revisions: has_gateway,
        })
    }
}

impl<S: Service> HandshakePolicy for (&mut Gate, &Node<S>) {
    fn greet(&self, target: DialTarget, address: &str) -> Option<Handshake> {
        let (gate, node) = self;
        Some(match target {
            DialTarget::Member(peer) => gate.greet_member(node, peer),
            DialTarget::Probe(_) => gate.greet_address(node, address),
        })
    }

    fn respond(&self, caller: &Handshake) -> Option<Handshake> {
        let (gate, node) = self;
        Some(gate.respond(node, caller))
    }

    fn follow_up(&self, response: &Handshake) -> Option<Handshake> {
        let (gate, node) = self;
        gate.follow_up(node, response)
    }

    fn receive(&mut self, contact: Contact<'_>) -> bool {
        let (gate, node) = self;
        let now = UnixTime::from_nanos(unix_ns());
        let verdict = gate.decide(node, now, contact);
        gate.apply(node, now, contact, &verdict);
        verdict.may_link
    }
}

impl<S: Service> EventLoop<S> {
    /// Lets the gate observe the node, and applies its decisions. Called at startup, when the members change, and once
    /// a second.
    pub(super) fn update_gate(&mut self, now: Time) {
        let GateDriver { gate, directory_handle, .. } = &mut self.gate;
        let rejecting_peer = gate.observe(&self.node, UnixTime::from_nanos(unix_ns()));
        directory_handle.resume_if_requested(&mut gate.metadata);
        self.peers.close_links(now, |peer| Some(peer) == rejecting_peer, &mut self.state.inputs);
        self.publish_metadata();
        self.update_probes();
        self.log_recovery_procedure();
        // Wait until the first entry of the new configuration is applied, because only then does a quorum of the new
        // voters hold all earlier entries.
        let has_applied_first_entry = self.node.applied() >= self.node.in_force().first;
        if self.node.votes() && has_applied_first_entry && std::mem::take(&mut self.gate.is_joining) {
            tracing::info!(
                "this disk is a voter now; any earlier disk of this member is no longer needed, and may be \
                destroyed"
            );
        }
        if let Some(warning) = long_revisions_warning(self.node.status().revision.0)
            && std::mem::take(&mut self.gate.may_warn_about_long_revisions)
        {
            tracing::warn!("{warning}");
        }
    }

    /// If the metadata has changed, stores it, and tells the node about its quarantine and its revision floor.
    pub(super) fn publish_metadata(&mut self) {
        let metadata = &self.gate.gate.metadata;
        if self.gate.published.as_ref() == Some(metadata) {
            return;
        }
        let published = self.gate.published.replace(metadata.clone());
        self.gate.writer.store(metadata.clone());
        // Put the inputs at the front, so that no request that is already queued is served before they take effect.
        self.state.inputs.push_front(Input::Quarantine(metadata.quarantine.clone()));
        if let Some(floor) = metadata.revision_floor() {
            self.state.inputs.push_front(Input::RevisionFloor(floor));
            let is_new = published.and_then(|published| published.revision_floor()) != Some(floor);
            let is_pending = metadata.abandonments.iter().any(|known| known.stage != AbandonmentStage::RevisionRaised);
            if is_new && is_pending && self.node.service().requests_to_skip_to(floor).is_some() {
                tracing::warn!(
                    "a takeover was abandoned. Before this cluster accepts a write, it raises its revision above the \
                     revisions of the abandoned cluster, and compacts its history. Clients must restart their \
                     watches"
                );
            }
        }
        self.update_probes();
    }

    fn update_probes(&mut self) {
        let probes = self.gate.gate.probes(&self.node);
        if self.peers.handshakes.probes != probes {
            self.peers.handshakes.probes = probes;
            self.update_members();
        }
    }

    /// Closes all links when the node enters or leaves quarantine. While it is quarantined, no new link is established.
    pub(super) fn sync_links_with_quarantine(&mut self, now: Time) {
        let is_isolated = self.node.quarantine().is_some();
        if std::mem::replace(&mut self.peers.handshakes.is_isolated, is_isolated) != is_isolated {
            self.peers.close_links(now, |_| true, &mut self.state.inputs);
            self.update_members();
        }
    }

    /// Logs the recovery procedure if this member is quarantined or rejected by its peers. Such a member never serves
    /// until an operator intervenes, and the operator may have nothing but its log.
    fn log_recovery_procedure(&mut self) {
        let Some(overview) = &self.overview.latest else { return };
        let active_condition =
            [QUARANTINED, REFUSED].into_iter().find(|condition| condition.describe(&overview.own).is_some());
        let name = active_condition.map(|condition| condition.name);
        if std::mem::replace(&mut self.gate.logged_condition, name) == name {
            return;
        }
        for diagnostic in (overview.doctor)(overview).iter().filter(|diagnostic| diagnostic["name"].as_str() == name) {
            let [description, next_step] =
                ["what", "next_step"].map(|field| diagnostic[field].as_str().unwrap_or_default());
            tracing::warn!(
                "this member does not serve: {description}. Next step: {next_step}{}",
                list_commands(diagnostic)
            );
            for last_resort in diagnostic["last_resorts"].as_array().into_iter().flatten() {
                let text = last_resort["text"].as_str().unwrap_or_default();
                tracing::warn!("last resort, which can lose data: {text}{}", list_commands(last_resort));
            }
        }
    }
}

/// The commands of a diagnostic or of a last resort, each enclosed in backticks.
fn list_commands(step: &serde_json::Value) -> String {
    let commands = step["commands"].as_array().into_iter().flatten().filter_map(|command| command.as_str());
    let commands: Vec<String> = commands.map(|command| format!("`{command}`")).collect();
    if commands.is_empty() { String::new() } else { format!(": {}", commands.join(", then ")) }
}
