//! Connects the [`Gate`] with the links, the node and the metadata on disk.

use super::EventLoop;
use crate::{
    conditions::{QUARANTINED, REFUSED},
    directory::{DirectoryHandle, MetadataWriter},
    links::peers::Greeter,
};
use iosdb_core::{
    Input, Node, NodeId, Time, UnixTime,
    lifecycle::{Gate, Metadata},
    message::Handshake,
    service::Service,
};
use iosdb_net::clock::unix_ns;
use std::io;

pub(crate) struct GateDriver {
    pub(super) gate: Gate,
    /// What the writer and the node have been given.
    published: Option<Metadata>,
    writer: MetadataWriter,
    directory_handle: DirectoryHandle,
    /// The problem whose way back was logged last.
    advised: Option<&'static str>,
    is_joining: bool,
}

impl GateDriver {
    pub(crate) fn start(directory_handle: DirectoryHandle, metadata: Metadata, is_joining: bool) -> io::Result<Self> {
        let writer = MetadataWriter::start(directory_handle.clone())?;
        Ok(Self { gate: Gate::new(metadata), published: None, writer, directory_handle, advised: None, is_joining })
    }
}

impl<S: Service> Greeter for (&mut Gate, &Node<S>) {
    fn greet(&self, peer: NodeId) -> Option<Handshake> {
        Some(self.0.greet(self.1, peer))
    }

    fn respond(&self, caller: &Handshake) -> Option<Handshake> {
        Some(self.0.respond(self.1, caller))
    }

    fn admits(&mut self, other: &Handshake, dialed: Option<&str>, certifies: &dyn Fn(&str) -> bool) -> bool {
        self.0.admits(self.1, UnixTime::from_nanos(unix_ns()), other, dialed, certifies)
    }
}

impl<S: Service> EventLoop<S> {
    /// Called at the start, when the members change, and once a second.
    pub(super) fn update_gate(&mut self, now: Time) {
        let GateDriver { gate, directory_handle, .. } = &mut self.gate;
        let refuser = gate.observe(&self.node, UnixTime::from_nanos(unix_ns()));
        directory_handle.resume_if_requested(&mut gate.metadata);
        self.peers.close_links(now, |peer| Some(peer) == refuser, &mut self.state.inputs);
        self.publish_metadata();
        self.log_recovery_procedure();
        // Only then does a quorum of the new voters hold all earlier entries.
        let has_begun = self.node.applied() >= self.node.in_force().first;
        if self.node.votes() && has_begun && std::mem::take(&mut self.gate.is_joining) {
            tracing::info!("this disk is a voter now, in place of any earlier one, which may be destroyed");
        }
    }

    pub(super) fn publish_metadata(&mut self) {
        let metadata = &self.gate.gate.metadata;
        if self.gate.published.as_ref() != Some(metadata) {
            self.gate.published = Some(metadata.clone());
            self.gate.writer.store(metadata.clone());
            // No request that has arrived meanwhile may be served first.
            self.state.inputs.push_front(Input::Quarantine(metadata.quarantine.clone()));
            if self.peers.handshakes.probes != metadata.former_peers() {
                self.peers.handshakes.probes = metadata.former_peers();
                self.update_members();
            }
        }
    }

    /// Gives up all links while the node is in quarantine.
    pub(super) fn follow_quarantine(&mut self, now: Time) {
        let is_isolated = self.node.quarantine().is_some();
        if std::mem::replace(&mut self.peers.handshakes.is_isolated, is_isolated) != is_isolated {
            self.peers.close_links(now, |_| true, &mut self.state.inputs);
            self.update_members();
        }
    }

    /// Such a member never serves without an operator, who may have nothing but its log.
    fn log_recovery_procedure(&mut self) {
        let Some(overview) = &self.overview.latest else { return };
        let found = [QUARANTINED, REFUSED].into_iter().find(|condition| condition.describe(&overview.own).is_some());
        let name = found.map(|condition| condition.name);
        if std::mem::replace(&mut self.gate.advised, name) == name {
            return;
        }
        for finding in (overview.doctor)(overview).iter().filter(|finding| finding["name"].as_str() == name) {
            let [what, next_step] = ["what", "next_step"].map(|field| finding[field].as_str().unwrap_or_default());
            tracing::warn!("this member does not serve: {what}. Next step: {next_step}{}", list_commands(finding));
            for last_resort in finding["last_resorts"].as_array().into_iter().flatten() {
                let text = last_resort["text"].as_str().unwrap_or_default();
                tracing::warn!("last resort, which can lose data: {text}{}", list_commands(last_resort));
            }
        }
    }
}

/// The commands of a finding or of a last resort, each in backticks of its own.
fn list_commands(step: &serde_json::Value) -> String {
    let commands = step["commands"].as_array().into_iter().flatten().filter_map(|command| command.as_str());
    let commands: Vec<String> = commands.map(|command| format!("`{command}`")).collect();
    if commands.is_empty() { String::new() } else { format!(": {}", commands.join(", then ")) }
}
