//! Suggests a correction for a misspelt word, for errors that end in "did you mean ...?".

/// Only this many characters of a word are compared, so that the cost is bounded for any input.
const COMPARED_CHARS_MAX: usize = 64;

/// The known name that is most similar to `misspelled`, ignoring case. `None` if no name is close enough: the edit
/// distance may be at most a third of the word's length, or 1 for a short word.
pub fn closest_name<'k>(misspelled: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let distance_max = (misspelled.chars().count() / 3).max(1);
    let compared = |text: &str| String::from_iter(text.chars().flat_map(char::to_lowercase).take(COMPARED_CHARS_MAX));
    let distances = known.into_iter().map(|name| (strsim::osa_distance(&compared(misspelled), &compared(name)), name));
    distances.filter(|(distance, _)| *distance <= distance_max).min().map(|(_, name)| name)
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
