//! `ios config`: prints, checks and converts configurations, and generates an example.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{pad_to_width, print_bytes, print_line, print_notice},
};
use clap::{Args, Subcommand, ValueEnum};
use iosdb_config::{CLIENT_PORT, ClusterFile, ConfigError, Origin, PEER_PORT, ResolvedSetting, prototype};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs::File,
    io::Write,
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

#[derive(Subcommand, Clone, Debug)]
pub enum Config {
    /// Print all settings with their values as a complete ios.toml
    #[command(before_help = "Examples:\n  ios config show ios.toml\n  ios config show ios.toml --origin\n  \
                             IOS_NODE_MAX_BATCH=64 ios config show --origin --config ios.toml")]
    Show {
        /// Configuration file [default: the file given with --config, or else the built-in configuration]
        file: Option<PathBuf>,
        /// Also show where each value comes from: a line of the file, an environment variable, or the default
        #[arg(long)]
        origin: bool,
    },
    /// Check a configuration; the exit code is 2 if it is invalid
    #[command(before_help = "Example:\n  ios config check ios.toml")]
    Check {
        /// Configuration file [default: the file given with --config, or else the built-in configuration]
        file: Option<PathBuf>,
    },
    /// Convert a configuration file of the old INI format to an equivalent ios.toml
    #[command(before_help = "Examples:\n  ios config convert server3.conf\n  ios config convert server3.conf ios.toml")]
    Convert {
        /// The file to convert
        file: PathBuf,
        /// File to write, which must not exist yet [default: standard output]
        to: Option<PathBuf>,
    },
    /// Print an example configuration for a new cluster
    #[command(before_help = "Examples:\n  ios config example > ios.toml\n  \
                             ios config example -n 5 --preset fpaxos > ios.toml\n  \
                             ios config example --host 10.0.0.1,10.0.0.2,10.0.0.3 > ios.toml")]
    Example(Example),
}

#[derive(Args, Clone, Debug)]
pub struct Example {
    /// Number of members [default: the number of hosts if --host names several, or else 3]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64))]
    pub nodes: Option<u8>,
    /// How the members replicate writes
    #[arg(long, value_enum, default_value_t = Preset::Simple)]
    pub preset: Preset,
    /// Host name or IP address of each member, or a single host for all members
    #[arg(long = "host", value_name = "HOST,...", value_delimiter = ',', value_parser = parse_host)]
    #[arg(default_value = "127.0.0.1")]
    pub hosts: Vec<String>,
}

/// The maximum number of members in an example. With more members on one host, the client ports (from 8080)
/// would overlap the peer ports (from 8090).
const NODES_MAX: usize = 10;

/// Parses a host, and formats it for use in `host:port`: an IPv6 address gets brackets.
fn parse_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    match text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]")),
        Err(_) if is_name => Ok(text.to_owned()),
        Err(_) => Err("a host is a name or an IP address, without a scheme or a port".to_owned()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Preset {
    /// The leader replicates every request, and a majority must store it
    Simple,
    /// The member that receives a request replicates it; the leader only assigns its log index
    Delegated,
    /// Two members store each request, and the leader contacts no others; a new leader needs all members but one
    Fpaxos,
}

pub fn run(global: &Global, config: &Config) -> Result<Exit, CommandError> {
    match config {
        Config::Show { file, origin } => show(global, file.as_ref(), *origin),
        Config::Check { file } => check(global, file.as_ref()),
        Config::Convert { file, to } => convert(file, to.as_deref()),
        Config::Example(example) => {
            let text = example.text()?;
            ClusterFile::parse("the example", &text).map_err(CommandError::from)?;
            print_bytes(text.as_bytes()).map(|()| Exit::Ok)
        }
    }
}

struct LoadedConfig {
    /// The path of the file, or "built-in".
    name: String,
    file: ClusterFile,
    /// All settings, with their origins.
    settings: Vec<ResolvedSetting>,
}

/// Loads the configuration that the command line selects.
fn load(global: &Global, path: Option<&PathBuf>) -> Result<LoadedConfig, ConfigError> {
    match path.or(global.config.as_ref()) {
        Some(path) => ClusterFile::load_with_origins(path).map(|(file, settings)| LoadedConfig {
            name: path.display().to_string(),
            file,
            settings,
        }),
        None => ClusterFile::built_in_with_origins().map(|(file, settings)| LoadedConfig {
            name: "built-in".to_owned(),
            file,
            settings,
        }),
    }
}

fn convert(file: &Path, to: Option<&Path>) -> Result<Exit, CommandError> {
    let name = file.display().to_string();
    let text = iosdb_config::read_file(file)?;
    if !prototype::is_ini(&name, &text) {
        return Err(CommandError::new(Exit::Usage, format!("{name} already has the format of ios.toml")));
    }
    let prototype::Converted { toml, dropped } = prototype::convert(&name, &text)?;
    for sentence in dropped {
        print_notice(format_args!("{name}: {sentence}"));
    }
    let converted =
        format!("# Converted from {name}. Missing settings have their defaults: see `ios config show`.\n\n{toml}");
    let Some(to) = to else { return print_bytes(converted.as_bytes()).map(|()| Exit::Ok) };
    let result = File::create_new(to).and_then(|mut file| file.write_all(converted.as_bytes()));
    result.map_err(|error| CommandError::system(&format!("write {}", to.display()), error))?;
    print_notice(format_args!("wrote {}", to.display()));
    Ok(Exit::Ok)
}

fn show(global: &Global, path: Option<&PathBuf>, with_origins: bool) -> Result<Exit, CommandError> {
    let LoadedConfig { name, settings, .. } = load(global, path)?;
    if global.output == Some(Format::Json) {
        return print_line(Value::from_iter(settings.iter().map(|setting| to_json(&name, setting)))).map(|()| Exit::Ok);
    }
    print_bytes(to_text(&name, &settings, with_origins).as_bytes()).map(|()| Exit::Ok)
}

/// Formats settings as an `ios.toml`. Comments mark advanced settings, and with `with_origins` each value's origin.
fn to_text(file_name: &str, settings: &[ResolvedSetting], with_origins: bool) -> String {
    let mut text = String::new();
    let mut current_table = None;
    for resolved in settings {
        if current_table != Some((resolved.section, resolved.table_line)) {
            let blank = if text.is_empty() { "" } else { "\n" };
            let heading =
                if resolved.section == "member" { "[[member]]".to_owned() } else { format!("[{}]", resolved.section) };
            text += &format!("{blank}{heading}\n");
            if with_origins && resolved.section == "cluster" {
                text += "# Used only to bootstrap a cluster. For the current values, see `ios cluster show`.\n";
            }
            current_table = Some((resolved.section, resolved.table_line));
        }
        let setting = format!("{} = {}", resolved.key, resolved.value);
        let origin = origin_text(file_name, &resolved.origin);
        let padded = pad_to_width(&setting, 40);
        text += &match (resolved.is_advanced, with_origins) {
            (true, true) => format!("{padded} # advanced; {origin}\n"),
            (true, false) => format!("{padded} # advanced\n"),
            (false, true) => format!("{padded} # {origin}\n"),
            (false, false) => format!("{setting}\n"),
        };
    }
    text
}

fn origin_text(file_name: &str, origin: &Origin) -> String {
    match origin {
        Origin::Default => "default".to_owned(),
        Origin::Line(number) => format!("{file_name}:{number}"),
        Origin::Variable(name) => name.clone(),
    }
}

fn to_json(file_name: &str, setting: &ResolvedSetting) -> Value {
    let value = iosdb_config::to_json(&setting.value);
    let origin = origin_text(file_name, &setting.origin);
    let ResolvedSetting { section, key, is_advanced, .. } = setting;
    json!({ "section": section, "key": key, "value": value, "origin": origin, "advanced": is_advanced })
}

/// The advanced settings that the file or a variable sets.
fn advanced_keys(settings: &[ResolvedSetting]) -> Vec<&'static str> {
    let explicit = settings.iter().filter(|setting| setting.is_advanced && setting.origin != Origin::Default);
    explicit.map(|setting| setting.key).collect::<BTreeSet<_>>().into_iter().collect()
}

fn check(global: &Global, path: Option<&PathBuf>) -> Result<Exit, CommandError> {
    let LoadedConfig { name, file, settings } = load(global, path)?;
    let spec = file.configuration.spec();
    let members =
        if file.members.len() == 1 { "1 member".to_owned() } else { format!("{} members", file.members.len()) };
    let warnings = file.warnings();
    let advanced = advanced_keys(&settings);
    if global.output == Some(Format::Json) {
        let report = json!({ "file": name, "members": file.members.len(), "warnings": warnings, "advanced": advanced });
        return print_line(report).map(|()| Exit::Ok);
    }
    if !advanced.is_empty() {
        print_notice(format_args!(
            "{name}: advanced settings, which a minor version may change: {}",
            advanced.join(", ")
        ));
    }
    let verdict = if warnings.is_empty() { "nothing is wrong" } else { "valid, with warnings" };
    for warning in warnings {
        print_notice(format_args!("{name}: {warning}"));
    }
    print_line(format_args!("{name}: {members}, quorum {}, window {}: {verdict}", spec.quorum, spec.window))?;
    Ok(Exit::Ok)
}

impl Example {
    /// The host of each member.
    fn hosts(&self) -> Result<Vec<&String>, CommandError> {
        let count = self.hosts.len();
        let message = match (&self.hosts[..], self.nodes) {
            ([host], nodes) => return Ok(vec![host; nodes.unwrap_or(3).into()]),
            _ if count > NODES_MAX => format!("--host names {count} hosts, but an example has at most {NODES_MAX}"),
            (_, Some(nodes)) if usize::from(nodes) != count => {
                format!("--host names {count} hosts for {nodes} members; name one host per member, or leave out -n")
            }
            (hosts, _) => return Ok(hosts.iter().collect()),
        };
        Err(CommandError::new(Exit::Usage, message))
    }

    fn text(&self) -> Result<String, CommandError> {
        let hosts = self.hosts()?;
        let nodes = hosts.len();
        let (quorum, advanced): (_, &[&str]) = match self.preset {
            Preset::Simple => ("majority".to_owned(), &[]),
            Preset::Delegated => ("majority".to_owned(), &["delegate = \"forwarder\"", "participant = \"forward\""]),
            Preset::Fpaxos => (format!("fixed:{}", 2.min(nodes)), &["thrifty = \"on\""]),
        };
        let mut text = format!(
            "# One file for all members. Missing settings have their defaults; `ios config show` prints all settings.\n\
             \n\
             [cluster]                       # the same for all members; later changed with `ios cluster set`\n\
             quorum = \"{quorum}\"             # `ios quorum FILE` prints which failures it survives\n\
             \n\
             [node]                          # settings of each member\n"
        );
        text.extend(advanced.iter().map(|setting| format!("{setting:<31} # advanced\n")));
        for (id, host) in hosts.iter().enumerate() {
            let port_offset = hosts[..id].iter().filter(|other| *other == host).count() as u16;
            let peer = PEER_PORT + port_offset;
            let client = CLIENT_PORT + port_offset;
            text += &format!("\n[[member]]\nid = {id}\npeer = \"{host}:{peer}\"\nclient = \"{host}:{client}\"\n");
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_server::Persistence;

    fn text(nodes: u8, preset: Preset) -> String {
        Example { nodes: Some(nodes), preset, hosts: vec!["127.0.0.1".to_owned()] }.text().unwrap()
    }

    fn example(nodes: u8, preset: Preset) -> ClusterFile {
        ClusterFile::parse("example", &text(nodes, preset)).unwrap()
    }

    #[test]
    fn every_preset_is_valid_for_one_to_ten_members() {
        for nodes in 1..=10 {
            for preset in [Preset::Simple, Preset::Delegated, Preset::Fpaxos] {
                assert_eq!(example(nodes, preset).members.len(), usize::from(nodes));
            }
        }
    }

    #[test]
    fn presets_set_different_options() {
        let simple = example(5, Preset::Simple);
        assert_eq!(simple.options.delegate, iosdb_core::Delegate::None);
        assert_eq!(example(5, Preset::Delegated).options.delegate, iosdb_core::Delegate::Forwarder);
        let fpaxos = example(5, Preset::Fpaxos);
        assert_eq!((fpaxos.options.thrifty, simple.options.thrifty), (true, false));
        assert_eq!(fpaxos.configuration.spec().quorum.to_string(), "fixed:2");
    }

    #[test]
    fn the_shown_configuration_can_be_parsed_again() {
        let text = text(3, Preset::Delegated) + "[unsafe]\npersistence = \"none\"\n";
        let variables = [("IOS_NODE_MAX_BATCH", "7"), ("IOS_CLUSTER_QUORUM", "all-in"), ("IOS_LOG", "info")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (file, settings) = ClusterFile::parse_with("x.toml", &text, &variables).unwrap();
        assert_eq!((file.options.max_batch, file.persistence), (7, Persistence::None));
        let shown = to_text("x.toml", &settings, true);
        for with_origins in [false, true] {
            assert_eq!(ClusterFile::parse("shown", &to_text("x.toml", &settings, with_origins)).unwrap(), file);
        }
        let line = |key: &str| shown.lines().find(|line| line.starts_with(key)).unwrap();
        assert!(
            line("max_batch ").ends_with("= 7                            # advanced; IOS_NODE_MAX_BATCH"),
            "{shown}"
        );
        assert!(
            line("quorum").ends_with("# IOS_CLUSTER_QUORUM") && line("delegate").ends_with("# advanced; x.toml:7"),
            "{shown}"
        );
        assert!(line("heartbeat").ends_with("# default"), "{shown}");
        assert_eq!(advanced_keys(&settings), ["delegate", "max_batch", "participant", "persistence"]);
    }

    #[test]
    fn default_example_sets_no_advanced_settings() {
        let (_, settings) = ClusterFile::parse_with("x.toml", &text(3, Preset::Simple), &[]).unwrap();
        assert!(advanced_keys(&settings).is_empty());
    }

    #[test]
    fn out_of_range_variables_are_reported_and_string_settings_accept_numbers() {
        let read = |name: &str, value: &str| {
            let variables = [(name.to_owned(), value.to_owned())];
            ClusterFile::parse_with("x.toml", &text(3, Preset::Simple), &variables)
        };
        for (name, value) in
            [("IOS_CLUSTER_QUORUM", "fixed:9"), ("IOS_NODE_MAX_BATCH", "0"), ("IOS_CLUSTER_WINDOW", "0")]
        {
            let error = read(name, value).unwrap_err();
            assert_eq!((error.file.as_str(), error.line), (name, None), "{error}");
        }
        let (file, _) = read("IOS_NODE_DELEGATE", "2").unwrap();
        assert_eq!(file.options.delegate, iosdb_core::Delegate::Rotate(2));
    }
}
