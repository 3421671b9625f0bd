//! The configuration file, `ios.toml`: one file for all members of a cluster. `docs/configuration.md` lists every
//! setting; a test generates that list from this parser and from the doc comments of the fields.
//!
//! Environment variables override the file, except for the keys of members: `IOS_NODE_MAX_BATCH=64` means
//! `max_batch = 64` in `[node]`. Settings of `[cluster]` must still be the same for all members.
//!
//! A configuration file of the Go prototype is refused with the command that converts it: [`prototype`].

pub mod command;
mod document;
pub mod ini;
mod members;
pub mod prototype;
#[cfg(test)]
mod reference;
mod values;

pub use document::{ConfigError, Origin, ResolvedSetting};
pub use iosdb_core::message::check_address;
pub use members::{Listen, Member};
pub use values::Replace;

use document::{Document, Section};
use iosdb_core::{
    configuration::{Configuration, ConfigurationDraft, ConfigurationError},
    ids::NodeId,
    membership::{Addresses, Roster},
    options::{self, Options},
    time::Span,
};
use iosdb_gateway::Version;
use iosdb_net::tls::TlsFiles;
use iosdb_server::{disk::Persistence, server::ClientLimits};
use members::{addresses, check_listen, read_members};
use std::path::Path;
use values::{ClientsMax, ClientsMemory, LeaseSetting, OptionalPath, StateMax, UnsafePersistence};

/// A configuration file that has been read and validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterFile {
    /// Sorted by id.
    pub members: Vec<Member>,
    /// The replicated settings, which all members must agree on.
    pub configuration: Configuration,
    /// The settings of each member, except for durability and client limits.
    pub options: Options,
    /// How records are written to the disk.
    pub persistence: Persistence,
    /// Limits of one member for all its clients together.
    pub limits: ClientLimits,
    /// While keys and values take more bytes than this, this member refuses requests that add to them. Deletions,
    /// leases and reads go on. By default, a quarter of the machine's memory, or of the process's limit.
    pub max_state_bytes: Option<u64>,
    /// The files with which the `etcd` address speaks TLS.
    pub tls: Option<TlsFiles>,
    /// The version of etcd that this member reports to clients of etcd. Raise it for a client that refuses older ones.
    /// It changes nothing in what Ios serves.
    pub etcd_version: Version,
    /// With "auto", a member whose data directory is empty joins the running cluster and takes the vote of its old
    /// disk; `--init` is refused. This is off by default, because a wrong path or a disk that is not mounted looks like
    /// a lost disk, and the real one would lose its vote for good.
    pub replace: Replace,
    /// With `replace = "auto"`, a new disk takes the vote after it has observed for this long that a quorum of the
    /// other members does not hear the old one.
    pub replace_after: Span,
}

/// Long enough for a machine to restart, or for a volume to be attached again.
const REPLACE_AFTER: Span = Span::secs(600);

/// Default port of the first member for the other members; the next member has the next port.
pub const PEER_PORT: u16 = 8090;
/// Default port of the first member for clients.
pub const CLIENT_PORT: u16 = 8080;
/// Port of the first member for HTTP in generated configurations.
pub const HTTP_PORT: u16 = 12345;
/// Port where clients of etcd look for it.
pub const ETCD_PORT: u16 = 2379;

impl ClusterFile {
    /// Reads a file, applies the environment variables, and validates the result.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Ok(Self::load_with_origins(path)?.0)
    }

    /// Like [`Self::load`]; also returns every setting with its value and origin.
    pub fn load_with_origins(path: &Path) -> Result<(Self, Vec<ResolvedSetting>), ConfigError> {
        Self::parse_with(&path.display().to_string(), &read_file(path)?, &variables())
    }

    /// A cluster of one member on this machine with default ports; environment variables apply.
    pub fn built_in() -> Result<Self, ConfigError> {
        Ok(Self::built_in_with_origins()?.0)
    }

    /// Like [`Self::built_in`]; also returns every setting with its value and origin.
    pub fn built_in_with_origins() -> Result<(Self, Vec<ResolvedSetting>), ConfigError> {
        Self::parse_with("built-in", &single_member_file(), &variables())
    }

    /// A cluster of one member on this machine with default ports. Ignores environment variables.
    pub fn single() -> Self {
        Self::parse("built-in", &single_member_file()).expect("the default is valid")
    }

    /// Validates a file, and returns its text without the members, and the number of members. `replace` is left out
    /// too, because the text is for a new cluster whose members start with `--init`.
    pub fn without_members(path: &Path) -> Result<(String, usize), ConfigError> {
        let (name, text) = (path.display().to_string(), read_file(path)?);
        let members = Self::parse(&name, &text)?.members.len();
        let mut tables: toml::Table = text.parse().expect("it was read just now");
        tables.remove("member");
        if let Some(toml::Value::Table(node)) = tables.get_mut("node") {
            node.remove("replace");
        }
        Ok((tables.to_string(), members))
    }

    /// Parses and validates the text of a file. Ignores environment variables. `file` is its name in errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ConfigError> {
        Ok(Self::parse_with(file, text, &[])?.0)
    }

    /// Like [`Self::parse`], with `variables` of the environment, which override the text.
    fn parse_with(
        file: &str,
        text: &str,
        variables: &[(String, String)],
    ) -> Result<(Self, Vec<ResolvedSetting>), ConfigError> {
        if prototype::is_ini(file, text) {
            return Err(prototype::refusal(file, text));
        }
        Self::read(Document::parse(file, text, variables)?)
    }

    fn read(document: Document<'_>) -> Result<(Self, Vec<ResolvedSetting>), ConfigError> {
        let mut root = document.root();
        let mut draft = ConfigurationDraft::default();
        let cluster = root.section("cluster")?;
        read_cluster(cluster, &mut draft)?;
        let members = read_members(&document, root.sections("member")?)?;
        draft.members = members.iter().map(|member| member.id).collect();
        let mut options = Options { addresses: addresses(&members), ..Options::default() };
        let mut persistence = Persistence::default();
        let mut max_state_bytes = StateMax(None);
        let mut tls = None;
        let mut node = root.section("node")?;
        let (replace, replace_after) = read_replacement(&mut node)?;
        let mut etcd_version = Version::default();
        node.set("etcd_version", &mut etcd_version)?;
        let limits = read_node(&document, node, &mut options, &mut max_state_bytes, &mut tls)?;
        read_timing(root.section("timing")?, &mut options)?;
        read_journal(root.section("journal")?, &mut options, &mut persistence)?;
        read_unsafe(root.section("unsafe")?, &mut options, &mut persistence)?;
        root.finish()?;
        let configuration = Configuration::new(draft).map_err(|error| {
            let setting = match &error {
                ConfigurationError::Quorum(_) => "quorum",
                ConfigurationError::Window(_) => "window",
                ConfigurationError::SessionTtl(_) => "session_ttl",
                ConfigurationError::Lease(_) => "lease",
                ConfigurationError::Twice(_)
                | ConfigurationError::Id(_)
                | ConfigurationError::Application(_)
                | ConfigurationError::Level(_)
                | ConfigurationError::OtherApplication
                | ConfigurationError::ShorterTtl(_)
                | ConfigurationError::Addresses
                | ConfigurationError::Disks => "",
            };
            document.error_about(&[setting], error.to_string())
        })?;
        options.check().map_err(|error| document.error_about(&[error.name], error.to_string()))?;
        options
            .check_for(&configuration)
            .map_err(|error| document.error_about(&[error.name, "lease"], error.to_string()))?;
        let settings = document.settings();
        let max_state_bytes = max_state_bytes.0;
        let file = Self {
            members,
            configuration,
            options,
            persistence,
            limits,
            max_state_bytes,
            tls,
            etcd_version,
            replace,
            replace_after,
        };
        Ok((file, settings))
    }

    /// Replaces the listen addresses of a member by those given in `listen`. Fails if an address is invalid or used
    /// twice.
    pub fn listen(&mut self, id: NodeId, listen: Listen) -> Result<(), String> {
        let Some(member) = self.members.iter_mut().find(|member| member.id == id) else { return Ok(()) };
        let Listen { peer, client, http, etcd, metrics } = listen;
        member.http = member.http.take().or(http.clone());
        member.etcd = member.etcd.take().or(etcd.clone());
        let before = std::mem::take(&mut member.listen);
        member.listen = Listen {
            peer: peer.or(before.peer),
            client: client.or(before.client),
            http: http.or(before.http),
            etcd: etcd.or(before.etcd),
            metrics: metrics.or(before.metrics),
        };
        check_listen(member)?;
        self.options.addresses = addresses(&self.members);
        Ok(())
    }

    /// Takes the other members of a running cluster from its roster, so that the new member `me` finds them. A listed
    /// member stays as it is if its client address is the same: its peer address may be that of a proxy.
    pub fn add_members(&mut self, me: NodeId, roster: &Roster) {
        for (id, disk) in roster.voters.iter().filter(|(id, _)| **id != me) {
            if let Addresses { peer: Some(peer), client: Some(client), .. } = disk.addresses.clone()
                && self.member(*id).is_none_or(|listed| listed.client != client)
            {
                self.members.retain(|listed| listed.id == me || listed.id != *id && listed.peer != peer);
                self.members.push(Member {
                    id: *id,
                    peer,
                    client,
                    http: None,
                    etcd: None,
                    metrics: None,
                    listen: Listen::default(),
                });
            }
        }
        self.members.sort_by_key(|member| member.id);
    }

    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

fn read_file(path: &Path) -> Result<String, ConfigError> {
    std::fs::read_to_string(path).map_err(|error| {
        let message = format!("cannot read the configuration: {error}");
        ConfigError { file: path.display().to_string(), line: None, message }
    })
}

fn single_member_file() -> String {
    format!("[[member]]\nid = 0\npeer = \"127.0.0.1:{PEER_PORT}\"\nclient = \"127.0.0.1:{CLIENT_PORT}\"\n")
}

/// The environment variables whose names begin with `IOS_`.
fn variables() -> Vec<(String, String)> {
    let all = std::env::vars_os();
    let ours = all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())));
    ours.filter(|(name, _)| name.starts_with("IOS_")).collect()
}

/// The environment variables that a member also needs at its next start. Those of `[unsafe]` are left out, so that
/// nobody repeats them without thinking.
pub fn lasting_variables() -> Vec<(String, String)> {
    let mut variables = variables();
    variables.retain(|(name, _)| {
        ["CLUSTER", "NODE", "TIMING", "JOURNAL"]
            .iter()
            .any(|section| name.strip_prefix("IOS_").is_some_and(|name| name.starts_with(&format!("{section}_"))))
    });
    variables
}

fn read_cluster(mut section: Section<'_>, draft: &mut ConfigurationDraft) -> Result<(), ConfigError> {
    section.set("quorum", &mut draft.quorum)?;
    section.set("window", &mut draft.window)?;
    section.set("index_exclusivity", &mut draft.index_exclusivity)?;
    section.set("implicit_commit", &mut draft.implicit_commit)?;
    let mut lease = LeaseSetting(draft.lease);
    section.set("lease", &mut lease)?;
    draft.lease = lease.0;
    section.set("session_ttl", &mut draft.session_ttl)?;
    section.set_size("history_bytes", &mut draft.history_bytes)?;
    section.finish()
}

/// Reads the limits for clients, which it returns, and all other settings into the arguments.
fn read_node(
    document: &Document<'_>,
    mut section: Section<'_>,
    options: &mut Options,
    max_state_bytes: &mut StateMax,
    tls: &mut Option<TlsFiles>,
) -> Result<ClientLimits, ConfigError> {
    let ClientLimits { connections, memory, mut idle } = ClientLimits::default();
    let (mut connections, mut memory) = (ClientsMax(connections), ClientsMemory(memory));
    section.set("clients_max", &mut connections)?;
    section.set("clients_memory", &mut memory)?;
    section.set("clients_idle", &mut idle)?;
    section.set("max_state_bytes", max_state_bytes)?;
    *tls = read_tls(document, &mut section)?;
    section.set("explicit_commit", &mut options.explicit_commit)?;
    section.set("thrifty", &mut options.thrifty)?;
    section.set("delegate", &mut options.delegate)?;
    section.set("participant", &mut options.participant)?;
    section.set("participant_read", &mut options.participant_read)?;
    section.set("max_batch", &mut options.max_batch)?;
    section.set_size("max_batch_bytes", &mut options.max_batch_bytes)?;
    section.set("batch_interval", &mut options.batch_interval)?;
    section.set("queue_max", &mut options.queue_max)?;
    section.set("reads_max", &mut options.reads_max)?;
    section.set("slow_request", &mut options.slow_request)?;
    section.set("snapshot_interval", &mut options.snapshot_interval)?;
    section.set_size("snapshot_growth", &mut options.snapshot_growth)?;
    section.set("length", &mut options.length)?;
    section.set_size("length_bytes", &mut options.length_bytes)?;
    section.set_size("snapshot_block", &mut options.snapshot_block)?;
    section.set("level", &mut options.level)?;
    section.finish()?;
    Ok(ClientLimits { connections: connections.0, memory: memory.0, idle })
}

fn read_replacement(section: &mut Section<'_>) -> Result<(Replace, Span), ConfigError> {
    let (mut replace, mut after) = (Replace::Manual, REPLACE_AFTER);
    section.set("replace", &mut replace)?;
    section.set("replace_after", &mut after)?;
    Ok((replace, after))
}

/// Reads the files for TLS. A certificate and its key belong together.
fn read_tls(document: &Document<'_>, section: &mut Section<'_>) -> Result<Option<TlsFiles>, ConfigError> {
    let mut path = |key| {
        let mut path = OptionalPath(None);
        section.set(key, &mut path).map(|()| path.0)
    };
    let (certificate, key, client_ca) = (path("etcd_certificate")?, path("etcd_key")?, path("etcd_client_ca")?);
    match (certificate, key, client_ca) {
        (Some(certificate), Some(key), client_ca) => Ok(Some(TlsFiles { certificate, key, client_ca })),
        (None, None, None) => Ok(None),
        _ => {
            let why = "TLS for clients of etcd needs both etcd_certificate and etcd_key";
            Err(document.error_about(&["node.etcd_certificate", "node.etcd_key", "node.etcd_client_ca"], why))
        }
    }
}

fn read_timing(mut section: Section<'_>, options: &mut Options) -> Result<(), ConfigError> {
    section.set("heartbeat", &mut options.heartbeat)?;
    section.set("election_timeout", &mut options.election_timeout)?;
    section.finish()
}

fn read_journal(
    mut section: Section<'_>,
    options: &mut Options,
    persistence: &mut Persistence,
) -> Result<(), ConfigError> {
    section.set("persistence", persistence)?;
    let journal = &mut options.journal;
    section.set_size("segment_bytes", &mut journal.segment_bytes)?;
    section.set("segment_records", &mut journal.segment_records)?;
    section.set("seal", &mut journal.seal)?;
    section.set("seal_idle", &mut journal.seal_idle)?;
    section.finish()
}

fn read_unsafe(
    mut section: Section<'_>,
    options: &mut Options,
    persistence: &mut Persistence,
) -> Result<(), ConfigError> {
    let mut unsafe_persistence = UnsafePersistence(*persistence);
    section.set("persistence", &mut unsafe_persistence)?;
    *persistence = unsafe_persistence.0;
    let mut forget = false;
    section.set("forget", &mut forget)?;
    if forget {
        options.journal.persistence = options::Persistence::None;
    }
    section.finish()
}

#[cfg(test)]
mod tests;
