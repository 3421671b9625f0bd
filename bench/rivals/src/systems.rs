//! The systems that can be compared, and the packages they need.

use crate::load::{Load, RequestKind};
use std::{env, path::Path};

/// The path of ZooKeeper's JAR file in the Debian package.
pub const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum System {
    /// Ios with this preset.
    Ios(&'static str),
    /// Ios, measured through its etcd API with the load generator used for etcd.
    IosAsEtcd,
    Etcd,
    ZooKeeper,
    /// A single Redis that syncs every write.
    Redis,
    /// The baseline of [`crate::floor`]: three processes that only copy and sync every write.
    Floor,
}

/// All systems with their names on the command line. The first system is the reference for the others.
pub const ALL: [(&str, System); 8] = [
    ("ios-simple", System::Ios("simple")),
    ("ios-delegated", System::Ios("delegated")),
    ("ios-fpaxos", System::Ios("fpaxos")),
    ("ios-as-etcd", System::IosAsEtcd),
    ("etcd", System::Etcd),
    ("zookeeper", System::ZooKeeper),
    ("redis", System::Redis),
    ("floor", System::Floor),
];

impl System {
    /// The Debian package that this system needs, if it is not installed.
    pub fn missing_package(self) -> Option<&'static str> {
        let is_installed = |binary: &str| {
            let directories = env::var_os("PATH").unwrap_or_default();
            env::split_paths(&directories).any(|dir| dir.join(binary).is_file())
        };
        match self {
            System::Etcd if !is_installed("etcd") => Some("etcd-server"),
            System::ZooKeeper if !(is_installed("java") && Path::new(ZOOKEEPER_JAR).exists()) => Some("zookeeper"),
            System::Redis if !is_installed("redis-server") => Some("redis-server"),
            _ => None,
        }
    }

    /// Whether the system supports this load.
    pub fn supports(self, load: Load) -> bool {
        self != System::Floor || load.kind == RequestKind::Put
    }
}

/// Checks that `text` is a system's name, or a prefix of one or more names.
pub fn parse_name_prefix(text: &str) -> Result<&'static str, String> {
    let found = ALL.iter().find(|(name, _)| !text.is_empty() && name.starts_with(text));
    let (name, _) = found.ok_or_else(|| format!("the known systems are {}", ALL.map(|(name, _)| name).join(", ")))?;
    Ok(&name[..text.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_all_systems_that_begin_with_it() {
        assert_eq!(
            (parse_name_prefix("ios"), parse_name_prefix("ios-fpaxos"), parse_name_prefix("e")),
            (Ok("ios"), Ok("ios-fpaxos"), Ok("e"))
        );
        assert!(
            parse_name_prefix("").is_err()
                && parse_name_prefix("consul").unwrap_err().contains("ios-simple, ios-delegated")
        );
    }
}
