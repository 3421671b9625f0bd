//! The state machine of `ios import --etcd`, which copies a running etcd to Ios, and follows its changes until the
//! clients can switch.
//!
//! The import writes to Ios in two ways. Either way alone would give the right result:
//! - *Copying* compares Ios key by key with one revision of etcd, and writes the differences. If Ios is empty, every
//!   key is written. A final copy confirms that nothing differs.
//! - *Following* writes the changes of a watch as they arrive, which leaves little work for the final copy.
//!
//! If the watch misses changes because of a compaction or a broken connection, the import copies again to find them.
//!
//! Making Ios equal to etcd is harmless only as long as two assumptions hold, so the import checks both throughout:
//! - Nobody else writes to Ios. See [`authorship`].
//! - etcd still has the history that was copied from it. See [`continuity`].
//!
//! If an assumption fails, the import stops with a [`Conflict`].
//!
//! A client may still hold an etcd revision when it switches to Ios. So the import raises the revision of Ios far above
//! that of etcd, and compacts all lower revisions. A client that uses its old revision then gets an error and reads
//! again, and never mistakes a changed key for an unchanged one.
//!
//! # Drivers
//! An [`Import`] has no socket, clock, thread or randomness. It returns one [`Request`] at a time. Its driver, which is
//! the command or the simulator, performs the request, and passes the result to [`Import::step`].
//!
//! As in the gateway, a future is only a way to write the state machine: each `await` ends in a request to the driver,
//! and `step` polls the future once. Start reading at [`phases`].
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod authorship;
mod conflict;
mod continuity;
mod driver;
mod error;
mod interface;
mod ios;
mod machine;
mod options;
mod paging;
mod phases;
mod source;
mod target;
mod users;

pub use authorship::Change;
pub use conflict::Conflict;
pub use error::{Error, Failure};
pub use interface::{Clocks, EncodedReply, Notice, Output, Request, Response, Summary};
pub use machine::Import;
pub use options::{COMPARISONS_MAX, ExistingKeys, Limits, Options, QUIET_PERIOD};
pub use paging::{FIRST_KEY, Pager, count_request, key_after};
