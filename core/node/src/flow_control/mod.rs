//! Limits on the data in flight, which adapt to the link or the disk. The replica, the links and the journal use them.

pub(crate) mod pipeline;
pub(crate) mod send_window;
