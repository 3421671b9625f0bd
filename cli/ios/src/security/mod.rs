//! The commands for certificates, users and roles.

pub mod certificates;
pub mod users;
