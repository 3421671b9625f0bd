//! File formats for the store's data. They are behind the `files` feature, so that a client need not depend on
//! the JSON, SHA-256 and date libraries.

pub mod backup;
pub mod export;
