//! Backups of a cluster. A [`BackupJob`] takes them, or [follows](follow()) the cluster into an archive. An [`Archive`]
//! reads and checks both. S3 and encryption need the feature `extras`.
//!
//! Calls block, and print nothing: progress and warnings for the user arrive as a [`Notice`]. The hints in errors refer
//! to the options of `ios`.

mod archive;
mod error;
pub mod etcd;
pub mod file;
mod follow;
mod input;
mod inspect;
mod job;
#[cfg_attr(not(feature = "extras"), path = "disabled/keys.rs")]
mod keys;
mod location;
mod notice;
mod occupant;
#[cfg_attr(not(feature = "extras"), path = "disabled/s3.rs")]
mod s3;
mod series;
mod target;
pub mod temporary;
mod timeline;
mod verify;

pub use archive::{Archive, future_threshold};
pub use error::{BackupError, Defect, RequestError, S3ConfigError, UsageError};
pub use follow::{ArchiveSchedule, follow};
pub use input::{Decryption, is_backup};
pub use inspect::{Inspection, PlainBackup};
pub use iosdb_admin::durable;
pub use job::{BackupJob, CompletedBackup, SERIES_RETRY_DELAY};
pub use keys::{Identities, Recipient};
pub use location::Location;
pub use notice::{Notice, NoticeHandler};
pub use series::parse_cluster;
pub use target::{Checksums, Target};
