//! The formats of files with the store's data. They need the feature `files`, so that a client does not depend on JSON,
//! SHA-256 and calendars.

pub mod backup;
pub mod export;
