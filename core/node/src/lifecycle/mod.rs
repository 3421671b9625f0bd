//! How a member starts, whom it connects to, and how it takes its cluster over. `docs/internals/lifecycle.md` has the
//! states and the safety argument.
//!
//! | type | decides |
//! | --- | --- |
//! | [`Startup`] | what to do with a data directory before the node opens |
//! | [`Joiner`] | under which id an empty member joins a cluster |
//! | [`Gate`] | which connections reach the node, and when another cluster puts it in quarantine |
//! | [`Precedence`](crate::message::Precedence) | which of two clusters with the same origin may serve |
//! | [`Survivor`] | whether one disk may become a new cluster |
//!
//! What they must remember is the [`Metadata`]. The binaries and the simulator only perform their steps, and
//! `sim/recovery/` searches them exhaustively.

mod decisions;
mod gate;
mod joiner;
mod metadata;
mod node_state;
mod probe;
mod restore;
mod startup;
mod takeover;

pub use gate::{CONTENTION_TIME, Contact, Gate, STANDOFF_TIME, Verdict};
pub use joiner::{JoinBlocker, Joiner};
pub use metadata::{JoinedLearner, Metadata};
pub use node_state::NodeState;
pub use probe::Probe;
pub use startup::{Contents, Intent, MemberListRejection, StartRejection, Startup, Step, WhenEmpty};
pub use takeover::{RecoveredDisk, Survivor, TakeoverRejection, role_after_takeover};
