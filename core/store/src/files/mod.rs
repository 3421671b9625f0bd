//! File formats for the store's data. They are behind the `files` feature, so that a client does not depend on
//! libraries for JSON, SHA-256 and dates.

pub mod backup;
pub mod export;
