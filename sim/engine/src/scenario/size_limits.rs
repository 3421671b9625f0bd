//! The limits of the simulated store on the sizes of requests and of its compacted history.

/// The fields of [`iosdb_store::Limits`], except for the quota. All are in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeLimits {
    pub key_bytes: usize,
    pub value_bytes: usize,
    pub request_bytes: usize,
    /// How much compacted history stays in memory for reads that began before the compaction.
    pub compacted_bytes: u64,
}

impl Default for SizeLimits {
    fn default() -> Self {
        let limits = iosdb_store::Limits::default();
        Self {
            // This is lower than in a real member, because every inspection sends a key that exceeds the limit.
            key_bytes: 4 << 10,
            value_bytes: limits.value_bytes_max,
            request_bytes: limits.request_bytes_max,
            compacted_bytes: limits.compacted_bytes_max,
        }
    }
}

impl SizeLimits {
    pub fn with_quota(self, quota_bytes: u64) -> iosdb_store::Limits {
        iosdb_store::Limits {
            key_bytes_max: self.key_bytes,
            value_bytes_max: self.value_bytes,
            request_bytes_max: self.request_bytes,
            quota_bytes,
            compacted_bytes_max: self.compacted_bytes,
        }
    }
}
