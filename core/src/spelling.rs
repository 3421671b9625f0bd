//! Suggests a correction for a misspelt word, for errors that end in "did you mean ...?".
//!
//! This module is in `iosdb-core` because two parsers need it: the simulator's parser for scenarios, and the parser of
//! `ios` for configuration files. This crate is a dependency of both.

use alloc::{vec, vec::Vec};

/// Only this many characters of a word are compared, so that the cost is bounded for any input.
const COMPARED_CHARS_MAX: usize = 64;

/// The known name that is most similar to `word`, ignoring case. `None` if no name is close enough: the edit distance
/// may be at most a third of the word's length, or 1 for a short word.
pub fn closest_name<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let distance_max = (word.chars().count() / 3).max(1);
    let distances = known.into_iter().map(|name| (edit_distance(word, name), name));
    distances.filter(|(distance, _)| *distance <= distance_max).min().map(|(_, name)| name)
}

/// The number of edits that turn one word into the other. An edit inserts, deletes or changes a letter, or swaps two
/// adjacent letters.
fn edit_distance(a: &str, b: &str) -> usize {
    let [a, b] =
        [a, b].map(|word| word.chars().flat_map(char::to_lowercase).take(COMPARED_CHARS_MAX).collect::<Vec<_>>());
    let mut rows = vec![vec![0; b.len() + 1]; a.len() + 1];
    for i in 0..=a.len() {
        for j in 0..=b.len() {
            rows[i][j] = if i == 0 || j == 0 {
                i + j
            } else {
                let change = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
                let swap = if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                    rows[i - 2][j - 2] + 1
                } else {
                    usize::MAX
                };
                change.min(rows[i - 1][j] + 1).min(rows[i][j - 1] + 1).min(swap)
            };
        }
    }
    rows[a.len()][b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_name_finds_closest_name() {
        let known = ["cluster", "network", "client-network", "at", "after", "window", "quorum", "session_ttl"];
        assert_eq!(closest_name("clutser", known), Some("cluster"));
        assert_eq!(closest_name("Network", known), Some("network"));
        assert_eq!(closest_name("aftr", known), Some("after"));
        assert_eq!(closest_name("windw", known), Some("window"));
        assert_eq!(closest_name("qourum", known), Some("quorum"));
        assert_eq!(closest_name("sesion_tl", known), Some("session_ttl"));
        for dissimilar in ["frobnicate", "heartbeat", "x"] {
            assert_eq!(closest_name(dissimilar, known), None, "{dissimilar}");
        }
    }
}
