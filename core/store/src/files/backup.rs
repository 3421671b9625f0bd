//! The [backup file](iosdb_core::service::backup_file) of the store.

pub use backup_file::{FORMAT, HEAD_MAX, Head, other_format, utc};

use alloc::vec::Vec;
use iosdb_core::service::backup_file;
use sha2::Digest;

pub type Encoder = backup_file::Encoder<crate::StateParts, Sha256>;
pub type Checksum = backup_file::Checksum<Sha256>;

#[derive(Clone, Default)]
pub struct Sha256(sha2::Sha256);

impl backup_file::Sha256 for Sha256 {
    fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(self) -> Vec<u8> {
        self.0.finalize().to_vec()
    }
}
