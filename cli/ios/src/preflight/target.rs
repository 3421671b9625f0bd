//! Works out the settings with which the members of Ios will run.

use super::{Preflight, source::Source};
use crate::{
    exit::CommandError,
    options::Global,
    server::{auto_tls, etcd::flag_variables},
};
use iosdb_config::{ClusterFile, ConfigError};
use iosdb_server::{Directory, memory_limit};
use iosdb_store_server::etcd::{Flags, Peer};

pub struct Target {
    pub file: ClusterFile,
    /// The memory of a member's container or machine, or its setting `memory`.
    pub memory: u64,
    /// Where the settings come from.
    pub origin: String,
    /// The flags of etcd, if `ios etcd` is going to run with them.
    pub flags: Option<FlagReport>,
}

/// What `ios etcd` would say about its flags.
#[derive(Default)]
pub struct FlagReport {
    /// Why it would not start.
    pub error: Option<String>,
    pub warnings: Vec<String>,
    /// The flags that have no effect.
    pub ignored: Vec<String>,
    /// Whether the flags were given, rather than read from a running etcd, which does not show its variables.
    pub is_complete: bool,
}

impl Target {
    pub fn new(global: &Global, arguments: &Preflight, source: &Source) -> Result<Self, CommandError> {
        let budget = arguments.memory.map(ClusterFile::default_memory_budget);
        let variables = flag_variables()?;
        let has_given_flags = !arguments.flags.is_empty() || global.config.is_none() && !variables.is_empty();
        // The file of `--config-file` is on etcd's machine, and a server must not choose which local file is read.
        let reported_flags = source.server.as_ref().and_then(|server| server.flags.as_ref());
        let reported_flags = reported_flags.filter(|flags| !flags.iter().any(|flag| flag.contains("-config-file")));
        let mut file = ClusterFile::built_in()?;
        let mut report = None;
        let origin = if has_given_flags {
            let flags = Flags::read(&arguments.flags, &variables);
            let data = flags.as_ref().ok().filter(|flags| flags.explicit_value("data-dir").is_some()).map(Flags::data);
            report = Some(FlagReport { is_complete: true, ..FlagReport::translate(flags, budget, &mut file) });
            file.disk = file.disk.or_else(|| Directory::free_space(&data.filter(|data| data.exists())?));
            "the given flags and variables of etcd".to_owned()
        } else if let Some(path) = &global.config {
            file = ClusterFile::load(path)?;
            path.display().to_string()
        } else if let Some(flags) = reported_flags {
            report = Some(FlagReport::translate(Flags::read(flags, &[]), budget, &mut file));
            "the command line of the running etcd".to_owned()
        } else {
            "the defaults; to check the flags of etcd, give them after --".to_owned()
        };
        if global.config.is_none() || has_given_flags {
            // Each peer takes memory for its link, and the flags of a running cluster need not list all members.
            let members = file.members.len().max(source.inventory.members);
            file.members.resize(members, file.members[0].clone());
        }
        // A member obeys its setting `memory`, however large its machine is.
        let is_limited_by_setting = file.memory.is_some_and(|setting| budget.is_none_or(|budget| setting < budget));
        let memory = if is_limited_by_setting { file.memory } else { arguments.memory }.unwrap_or_else(memory_limit);
        file.memory = if is_limited_by_setting { file.memory } else { budget };
        file.disk = arguments.disk.or(file.disk);
        Ok(Self { file, memory, origin, flags: report })
    }
}

impl FlagReport {
    /// Translates the flags as a start of `ios etcd` does, and stores the settings in `file` if they are valid.
    fn translate(flags: Result<Flags, ConfigError>, budget: Option<u64>, file: &mut ClusterFile) -> Self {
        let mut report = Self::default();
        let result = flags.and_then(|flags| {
            report.ignored = flags.ignored_flag_messages().collect();
            let (id, cluster) = flags.initial_cluster()?;
            *file = flags.cluster_file_with_budget(id, &cluster, budget)?;
            report.warnings.extend(flags.unmet_flag_warnings(file).iter().map(ToString::to_string));
            flags.intent()?;
            flags.log()?;
            // The certificate is thrown away, so it does not matter for which hosts it is valid.
            let ports = flags.ports(cluster.0.values().any(Peer::is_https), &|_| auto_tls::generate_for_peers())?;
            report.warnings.extend(ports.warnings.iter().map(ToString::to_string));
            Ok(())
        });
        report.error = result.err().map(|error| error.to_string());
        report
    }
}
