//! The version of etcd that a member reports. Clients enable features depending on this version, and some reject old
//! versions: Kubernetes requests the progress of watches only if the version is at least 3.5.13, and `kubeadm` 1.34
//! requires 3.5.24. etcd's Go client of 3.7 requires 3.6 if it is told to reject old clusters.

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
    /// The newest release of etcd whose behavior Ios implements.
    fn default() -> Self {
        Self { minor: 7, patch: 1 }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}
