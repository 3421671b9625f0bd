//! Finds the requests in the messages of a client.
//!
//! etcd joins the messages with line breaks, and reads JSON objects from the result. So a message may hold several
//! requests, and a request may span several messages, as when a tool sends each line of a file as a message.

/// Splits text into JSON objects. It looks at each byte once, and leaves all validation to the decoder.
#[derive(Default)]
pub(super) struct RequestSplitter {
    text: Vec<u8>,
    /// Where the next request begins in `text`.
    start: usize,
    /// How many bytes of `text` have been scanned.
    scanned: usize,
    /// The number of objects that are open at `scanned`.
    depth: usize,
    context: Context,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Context {
    #[default]
    OutsideString,
    InString,
    AfterBackslash,
}

impl RequestSplitter {
    /// Appends a message.
    pub fn push(&mut self, message: &[u8]) {
        self.text.extend_from_slice(message);
        self.text.push(b'\n');
    }

    /// Whether [`RequestSplitter::next_request`] has text to look at.
    pub fn has_unscanned_text(&self) -> bool {
        self.scanned < self.text.len()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.text.len()
    }

    /// The next complete request. Text that does not begin an object is returned as it is, for the decoder to reject.
    /// After the result `None`, only the start of an incomplete request is still buffered.
    pub fn next_request(&mut self) -> Option<&[u8]> {
        while let Some(&byte) = self.text.get(self.scanned) {
            self.scanned += 1;
            match (self.context, byte) {
                (Context::AfterBackslash, _) => self.context = Context::InString,
                (Context::InString, b'\\') => self.context = Context::AfterBackslash,
                (Context::InString, b'"') => self.context = Context::OutsideString,
                (Context::InString, _) => {}
                (Context::OutsideString, b'{') => self.depth += 1,
                (Context::OutsideString, b' ' | b'\t' | b'\r' | b'\n') if self.depth == 0 => self.start = self.scanned,
                (Context::OutsideString, _) if self.depth == 0 => {
                    self.scanned = self.text.len();
                    return Some(self.take_scanned());
                }
                (Context::OutsideString, b'"') => self.context = Context::InString,
                (Context::OutsideString, b'}') => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(self.take_scanned());
                    }
                }
                (Context::OutsideString, _) => {}
            }
        }
        if self.start > 0 {
            self.text = self.text[self.start..].to_vec();
            self.scanned = self.text.len();
            self.start = 0;
        }
        None
    }

    fn take_scanned(&mut self) -> &[u8] {
        let start = std::mem::replace(&mut self.start, self.scanned);
        &self.text[start..self.scanned]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_independent_of_message_boundaries() {
        let mut splitter = RequestSplitter::default();
        let mut requests = Vec::new();
        for message in ["", r#" {}{"a": "}\"{\\"} {"b":"#, "{}", "} ", "[{}]"] {
            splitter.push(message.as_bytes());
            while let Some(request) = splitter.next_request() {
                requests.push(String::from_utf8(request.to_vec()).unwrap());
            }
        }
        assert_eq!(requests, ["{}", r#"{"a": "}\"{\\"}"#, "{\"b\":\n{}\n}", "[{}]\n"]);
        assert_eq!(splitter.text.capacity(), 0);
    }
}
