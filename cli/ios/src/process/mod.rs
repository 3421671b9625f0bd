//! This process: its output, its log, its signals and its memory.

pub mod allocator;
pub mod logging;
pub mod nonblocking_output;
pub mod output;
pub mod signals;
pub mod systemd;
pub mod temp_dir;
