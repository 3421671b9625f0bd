//! The keys that a revert applies to: prefixes, single keys and patterns.

use crate::Keys;
use alloc::{vec, vec::Vec};
use iosdb_core::service::KeyRange;

/// A set of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    /// The bytes with which each key begins.
    prefix: Vec<u8>,
    /// The literal text after each wildcard. A key must contain these parts in order, after the prefix.
    later_parts: Vec<Vec<u8>>,
    /// Whether the prefix is the whole key.
    is_single_key: bool,
}

/// The error for a pattern with an unknown escape sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(r"a backslash must be followed by * or by another backslash")]
pub struct BadEscape;

impl Pattern {
    /// The keys that begin with `prefix`. No byte has a special meaning.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self { prefix: prefix.to_vec(), later_parts: Vec::new(), is_single_key: false }
    }

    /// Exactly this key.
    pub fn key(key: &[u8]) -> Self {
        Self { is_single_key: true, ..Self::prefix(key) }
    }

    /// A prefix in which `*` stands for any bytes. `\*` is a literal asterisk, and `\\` a literal backslash.
    ///
    /// The wildcard also matches slashes, because Kubernetes puts the namespace at different depths:
    /// `/registry/*/shop/` must match `/registry/pods/shop/web` as well as `/registry/services/specs/shop/web`.
    pub fn parse(text: &[u8]) -> Result<Self, BadEscape> {
        let mut pattern = Self::prefix(b"");
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            let part = pattern.later_parts.last_mut().unwrap_or(&mut pattern.prefix);
            match byte {
                b'*' => pattern.later_parts.push(Vec::new()),
                b'\\' => part.push(bytes.next().filter(|escaped| b"*\\".contains(escaped)).ok_or(BadEscape)?),
                literal => part.push(literal),
            }
        }
        pattern.later_parts.retain(|part| !part.is_empty());
        Ok(pattern)
    }

    /// Whether the pattern has no literal text.
    pub fn is_empty(&self) -> bool {
        self.prefix.is_empty() && self.later_parts.is_empty()
    }

    pub fn matches(&self, key: &[u8]) -> bool {
        let Some(mut rest) = key.strip_prefix(&self.prefix[..]) else { return false };
        // The first occurrence of a part leaves the most bytes for the later parts, so no backtracking is needed.
        for part in &self.later_parts {
            let Some(start) = rest.windows(part.len()).position(|window| window == part) else { return false };
            rest = &rest[start + part.len()..];
        }
        rest.is_empty() || !self.is_single_key
    }

    /// A range that contains all matching keys.
    fn range(&self) -> KeyRange {
        if self.is_single_key {
            return Keys::One(&self.prefix).into();
        }
        Keys::with_prefix(&self.prefix, b"", &mut Vec::new()).into()
    }
}

/// The keys that match at least one of `included`, and none of `excluded`.
#[derive(Clone, Debug)]
pub struct Selection {
    included: Vec<Pattern>,
    excluded: Vec<Pattern>,
    /// For each of `included`, whether [`Selection::record`] has seen a key that it selects.
    has_matched: Vec<bool>,
}

impl Selection {
    pub fn new(included: Vec<Pattern>, excluded: Vec<Pattern>) -> Self {
        Self { has_matched: vec![false; included.len()], included, excluded }
    }

    /// Returns whether `key` is selected, and records which patterns select it.
    pub(super) fn record(&mut self, key: &[u8]) -> bool {
        if self.excluded.iter().any(|pattern| pattern.matches(key)) {
            return false;
        }
        let mut is_selected = false;
        for (pattern, has_matched) in self.included.iter().zip(&mut self.has_matched) {
            if pattern.matches(key) {
                *has_matched = true;
                is_selected = true;
            }
        }
        is_selected
    }

    /// The positions of the included patterns that select none of the recorded keys.
    pub(super) fn unmatched(&self) -> impl Iterator<Item = usize> {
        (0..self.included.len()).filter(|position| !self.has_matched[*position])
    }

    /// Disjoint ranges that contain all selected keys, in ascending order. The gaps between patterns are left out,
    /// because the user may lack the permission to read them.
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        let mut ranges: Vec<KeyRange> = self.included.iter().map(Pattern::range).collect();
        ranges.sort_by(|left, right| left.first.cmp(&right.first));
        let mut disjoint: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match disjoint.last_mut() {
                Some(last) if Keys::from(&*last).contains(&range.first) => {
                    // A range without an end is unbounded, and so is its union with any other.
                    last.end = last.end.take().zip(range.end).map(|(left, right)| left.max(right));
                }
                _ => disjoint.push(range),
            }
        }
        disjoint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, key: &str) -> bool {
        Pattern::parse(pattern.as_bytes()).unwrap().matches(key.as_bytes())
    }

    #[test]
    fn a_wildcard_matches_a_namespace_at_any_depth() {
        for key in ["/registry/pods/shop/a", "/registry/services/specs/shop/a", "/registry/example.com/dbs/shop/a"] {
            assert!(matches("/registry/*/shop/", key), "{key}");
        }
        for key in ["/registry/pods/shop2/a", "/registry/pods/default/shop", "/registry/shop/a", "/other/pods/shop/a"] {
            assert!(!matches("/registry/*/shop/", key), "{key}");
        }
    }

    #[test]
    fn the_parts_of_a_pattern_match_in_order_and_do_not_overlap() {
        assert!(matches("a*b*c", "abc") && matches("a**b*", "acbcb") && matches("*b", "ab"));
        assert!(!matches("a*b*c", "acb") && !matches("ab*ba", "aba") && !matches("*aa*aa", "aaa"));
    }

    #[test]
    fn an_asterisk_is_literal_in_a_prefix_in_a_key_and_after_a_backslash() {
        for pattern in [Pattern::prefix(b"a*"), Pattern::key(b"a*"), Pattern::parse(br"a\*").unwrap()] {
            assert!(pattern.matches(b"a*") && !pattern.matches(b"ab"), "{pattern:?}");
        }
        assert!(!Pattern::key(b"a").matches(b"ab"));
        assert!(matches(r"a\\*b", r"a\xb"));
        assert_eq!(Pattern::parse(br"a\b"), Err(BadEscape));
        assert_eq!(Pattern::parse(br"a\"), Err(BadEscape));
    }

    #[test]
    fn overlapping_ranges_are_merged_and_gaps_are_left_out() {
        let patterns = vec![
            Pattern::key(b"\xff1"),
            Pattern::key(b"c"),
            Pattern::prefix(b"a1"),
            Pattern::key(b"a"),
            Pattern::parse(b"a*z").unwrap(),
            Pattern::prefix(b"\xff"),
        ];
        let expected = [Keys::Between(b"a", b"b"), Keys::One(b"c"), Keys::From(b"\xff")];
        assert_eq!(Selection::new(patterns, Vec::new()).ranges(), expected.map(KeyRange::from));
    }
}
