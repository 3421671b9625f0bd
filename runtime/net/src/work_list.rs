//! Lists of the connections that have work.

/// Appends `key` to a work list, unless it is listed already. The caller keeps one `is_listed` flag for each
/// combination of key and list.
pub fn enqueue_once(list: &mut Vec<u64>, is_listed: &mut bool, key: u64) {
    if !std::mem::replace(is_listed, true) {
        list.push(key);
    }
}
