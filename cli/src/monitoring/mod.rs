//! The commands that show how a running cluster is doing.

pub mod doctor;
pub mod health;
pub mod security_checks;
pub mod status;
pub mod usage;
