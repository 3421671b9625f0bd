//! A summary of a request for logs and statistics: its first operation, and that operation's first key.

use crate::{Keys, List, Operation, Range, Watch, request::DEPTH_MAX};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary<'a> {
    /// The name of the first operation.
    pub operation: &'static str,
    /// The first key or range that the operation names.
    pub keys: Option<Keys<'a>>,
}

impl<'a> Summary<'a> {
    /// `None` if the request is malformed. The running time does not grow with the length of the request.
    pub fn of_request(request: &'a [u8]) -> Option<Self> {
        // `AllowRewrites` and `AllowLarge` only set a flag for later operations. Up to two such flags are skipped.
        let is_flag = |operation: &_| matches!(operation, Operation::AllowRewrites | Operation::AllowLarge);
        let operation = List::new(request).into_iter().flatten().take(3).find(|operation| !is_flag(operation))?;
        Some(Self { operation: operation.name(), keys: first_keys(operation, DEPTH_MAX) })
    }

    pub fn of_watch(watch: &'a [u8]) -> Option<Self> {
        Watch::from_bytes(watch).map(|watch| Self { operation: "watch", keys: Some(watch.keys) })
    }
}

fn first_keys(operation: Operation<'_>, depth_left: usize) -> Option<Keys<'_>> {
    match operation {
        Operation::Range(Range { keys, .. }) | Operation::Delete { keys, .. } => Some(keys),
        Operation::Changes(query) => Some(query.keys),
        Operation::Sizes(query) => Some(Keys::From(query.prefix)),
        Operation::If { compares, then, otherwise } => {
            let nested = then.into_iter().chain(otherwise).next().flatten();
            let keys = nested.and_then(|nested| first_keys(nested, depth_left.checked_sub(1)?));
            keys.or_else(|| Some(compares.into_iter().next()??.keys))
        }
        other => other.key().map(Keys::One),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Transaction, encode_list};

    #[test]
    fn summary_of_a_transaction_has_its_first_key_unless_that_key_is_nested_too_deeply() {
        let swap = Transaction::compare_and_set(b"k", None, b"v");
        let expected = |keys| Some(Summary { operation: "transaction", keys });
        let flagged = encode_list(&[Operation::AllowLarge, swap.operation()]);
        assert_eq!(Summary::of_request(&flagged), expected(Some(Keys::One(b"k"))));
        let deep = (0..=DEPTH_MAX).fold(encode_list(&[swap.operation()]), |inner, _| {
            let compares = List::new(b"");
            let then = List::new(&inner);
            let otherwise = List::new(b"");
            encode_list(&[Operation::If { compares, then, otherwise }])
        });
        assert_eq!(Summary::of_request(&deep), expected(None));
        assert_eq!(Summary::of_request(b"nonsense"), None);
    }
}
