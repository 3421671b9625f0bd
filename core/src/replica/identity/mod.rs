//! Which disk is at the other end of a link, and whether its votes, its log and its state can be trusted.

pub(crate) mod copies;
pub(crate) mod divergence;
pub(crate) mod forks;
pub(crate) mod links;
