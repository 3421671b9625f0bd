//! The version of etcd that a member reports. Clients enable features depending on this version, and some reject old
//! versions: Kubernetes requests the progress of watches only if the version is at least 3.5.13, and `kubeadm` 1.34
//! requires 3.5.24.

use std::fmt;

/// A release of etcd 3.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version {
    minor: u16,
    patch: u16,
}

impl Version {
    pub fn new(minor: u16, patch: u16) -> Self {
        Self { minor, patch }
    }

    pub fn is_at_least_3_6(self) -> bool {
        self.minor >= 6
    }

    /// This version with the patch number 0. etcd reports that as its cluster version and its storage version.
    pub fn cluster_version(self) -> Self {
        Self { patch: 0, ..self }
    }
}

impl Default for Version {
    /// The etcd release whose behavior Ios is compared with.
    fn default() -> Self {
        Self { minor: 5, patch: 30 }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}
