//! The workload of the load generator. Command-line options override the workload file, which overrides the defaults.
//!
//! ```ini
//! [config]
//! reads = 50        ; percentage of requests that are reads
//! interval = 0      ; milliseconds between a response and the next request
//! keys = 1000
//! keySize = 8       ; bytes
//! valueSize = 8     ; bytes
//! requests = 1000   ; for all clients together
//! ```
//! [`iosdb_config::ini`] describes the syntax.

use super::arguments::LoadOptions;
use crate::exit::{CommandError, Exit};
use bytes::Bytes;
use iosdb_config::{
    ConfigError,
    ini::{self, SectionKeys},
};
use iosdb_core::Nanos;
use iosdb_store::{Operation, encode};
use std::path::Path;

/// The kind, size and number of requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Workload {
    /// The percentage of requests that are reads.
    pub reads: u8,
    /// The time that a client waits between a response and its next request.
    pub interval: Nanos,
    /// The number of different keys.
    pub keys: u64,
    /// The size of a key in bytes.
    pub key_size: usize,
    /// The size of a value in bytes.
    pub value_size: usize,
    pub length: Length,
}

/// How long a measurement lasts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Length {
    /// Measures all requests that are due within this time.
    Time(Nanos),
    /// Measures this number of requests.
    Requests(u64),
}

impl Default for Workload {
    fn default() -> Self {
        let keys = 10_000;
        let key_size = 16;
        let value_size = 64;
        Self { reads: 0, interval: Nanos::ZERO, keys, key_size, value_size, length: Length::Time(Nanos::secs(6)) }
    }
}

impl Workload {
    /// Combines the options with the workload file. Fails if the file is invalid or the keys are too short to be
    /// distinct.
    pub fn new(load: &LoadOptions) -> Result<Self, CommandError> {
        let mut workload = match &load.workload {
            Some(path) => Self::from_file(path)?,
            None => Self::default(),
        };
        workload.reads = load.reads.unwrap_or(workload.reads);
        workload.interval = load.interval.map_or(workload.interval, |interval| Nanos::millis(u64::from(interval)));
        workload.keys = load.keys.unwrap_or(workload.keys);
        workload.key_size = load.key_size.map_or(workload.key_size, |size| size as usize);
        workload.value_size = load.value_size.map_or(workload.value_size, |size| size as usize);
        workload.length = match (load.seconds, load.requests) {
            (Some(seconds), _) => Length::Time(Nanos::secs(u64::from(seconds))),
            (None, Some(requests)) => Length::Requests(requests),
            (None, None) => workload.length,
        };
        let digits = workload.key_digits();
        if workload.key_size < digits {
            let Self { keys, key_size, .. } = workload;
            let message = format!("{keys} distinct keys need a key size of at least {digits} bytes, not {key_size}");
            return Err(CommandError::new(Exit::Usage, message));
        }
        Ok(workload)
    }

    fn from_file(path: &Path) -> Result<Self, CommandError> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| CommandError::new(Exit::Usage, format!("cannot read {}: {error}", path.display())))?;
        Self::parse(&path.display().to_string(), &text).map_err(CommandError::from)
    }

    /// Parses a workload file. `file` is the name to use in error messages.
    fn parse(file: &str, text: &str) -> Result<Self, ConfigError> {
        const KNOWN: SectionKeys =
            SectionKeys::unique("config", &["reads", "interval", "keys", "keySize", "valueSize", "requests"]);
        let mut workload = Self::default();
        for entry in ini::read(file, text, &[KNOWN])? {
            let number = |min: i64, max: i64| entry.number(min, max).map(|number| number as u64);
            match entry.key {
                "reads" => workload.reads = number(0, 100)? as u8,
                "interval" => workload.interval = Nanos::millis(number(0, 3_600_000)?),
                "keys" => workload.keys = number(1, 100_000_000)?,
                "keySize" => workload.key_size = number(1, 4096)? as usize,
                "valueSize" => workload.value_size = number(0, 1 << 20)? as usize,
                _ => workload.length = Length::Requests(number(1, i64::MAX)?),
            }
        }
        Ok(workload)
    }

    /// The number of digits needed to make all keys distinct.
    fn key_digits(&self) -> usize {
        (self.keys - 1).to_string().len()
    }
}

/// The prefix that separates benchmark keys from application keys. It is truncated if the keys are too short for it.
const PREFIX: &[u8] = b"bench/";
/// The number of distinct values. Each value is a slice of the same random bytes, starting at a different offset.
const VALUE_OFFSETS: usize = 4096;

/// Generates a workload's pseudo-random requests. The sequence is the same in every run.
pub struct RequestGenerator {
    /// The percentage of requests that are reads.
    reads: u64,
    /// The number of different keys.
    keys: u64,
    /// A buffer for the current key. Its last `digits` bytes are the key's number.
    key: Vec<u8>,
    digits: usize,
    /// Random letters. A value starts at one of the first [`VALUE_OFFSETS`] offsets.
    bytes: Vec<u8>,
    value_size: usize,
    rng_state: u64,
}

impl RequestGenerator {
    pub fn new(workload: &Workload) -> Self {
        let digits = workload.key_digits();
        let mut key = vec![b'0'; workload.key_size];
        let prefix_length = PREFIX.len().min(workload.key_size - digits);
        key[..prefix_length].copy_from_slice(&PREFIX[..prefix_length]);
        let mut requests = Self {
            reads: u64::from(workload.reads),
            keys: workload.keys,
            key,
            digits,
            bytes: Vec::new(),
            value_size: workload.value_size,
            rng_state: 0x9e37_79b9_7f4a_7c15,
        };
        requests.bytes =
            (0..VALUE_OFFSETS + workload.value_size).map(|_| b'a' + requests.random_below(26) as u8).collect();
        requests
    }

    /// Returns whether the next request is a read, and the encoded request.
    pub fn next_request(&mut self) -> (bool, Bytes) {
        let is_read = self.random_below(100) < self.reads;
        let key_number = self.random_below(self.keys);
        let request = if is_read { self.get(key_number) } else { self.put(key_number) };
        (is_read, request)
    }

    /// Encodes a put of a random value to the key with this number.
    pub fn put(&mut self, number: u64) -> Bytes {
        let offset = self.random_below(VALUE_OFFSETS as u64) as usize;
        self.set_key(number);
        let value = &self.bytes[offset..offset + self.value_size];
        encode(&[Operation::put(&self.key, value)]).expect("one operation within the limits")
    }

    fn get(&mut self, number: u64) -> Bytes {
        self.set_key(number);
        encode(&[Operation::get(&self.key)]).expect("one operation within the limits")
    }

    fn set_key(&mut self, number: u64) {
        let mut rest = number;
        for digit in self.key.iter_mut().rev().take(self.digits) {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
    }

    /// A random number below `limit`, from xorshift64*. Its small bias does not matter here.
    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng_state ^= self.rng_state >> 12;
        self.rng_state ^= self.rng_state << 25;
        self.rng_state ^= self.rng_state >> 27;
        let random = self.rng_state.wrapping_mul(0x2545_f491_4f6c_dd1d);
        ((u128::from(random) * u128::from(limit)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use iosdb_store::{List, Put, Range};

    fn check(text: &str, expected: Expect) {
        let text = match Workload::parse("workload.conf", text) {
            Ok(workload) => format!("{workload:?}"),
            Err(error) => error.to_string(),
        };
        expected.assert_eq(&text);
    }

    #[test]
    fn a_workload_file_is_parsed() {
        check(
            "; from the prototype\n[config]\nreads = 50\ninterval = 2\nkeys = 10\nkeySize=8\nvaluesize = 8 # bytes\n\
             requests = 1000\n",
            expect![
                "Workload { reads: 50, interval: 2ms, keys: 10, key_size: 8, value_size: 8, length: Requests(1000) }"
            ],
        );
    }

    #[test]
    fn errors_name_the_line() {
        check(
            "[config]\nread = 5\n",
            expect![[r#"workload.conf:2: unknown key "read" in [config]; did you mean "reads"?"#]],
        );
        check(
            "[config]\n\ncolour = 5\n",
            expect![[
                r#"workload.conf:3: unknown key "colour" in [config]; known here: reads, interval, keys, keySize, valueSize, requests"#
            ]],
        );
        check(
            "[config]\nreads = 101\n",
            expect![[r#"workload.conf:2: reads in [config] must be a whole number from 0 to 100, not "101""#]],
        );
        check("[servers]\n", expect!["workload.conf:1: unknown section [servers]; known here: config"]);
        check("reads = 1\n", expect![[r#"workload.conf:1: "reads" must come after [config]"#]]);
        check(
            "[config]\nreads\n",
            expect!["workload.conf:2: reads in [config] must be a whole number from 0 to 100, but has no value"],
        );
    }

    #[test]
    fn requests_have_the_configured_sizes_and_read_share() {
        let workload = Workload { reads: 25, keys: 10, key_size: 9, value_size: 3, ..Workload::default() };
        let mut requests = RequestGenerator::new(&workload);
        let mut reads = 0;
        let mut keys = std::collections::BTreeSet::new();
        for _ in 0..1000 {
            let (is_read, request) = requests.next_request();
            let (key, value) = match List::new(&request).items().next().unwrap() {
                Operation::Range(Range { keys, .. }) => (keys.first(), None),
                Operation::Put(Put { key, value, .. }) => (key, value),
                other => panic!("{other:?}"),
            };
            assert_eq!(value.map(<[u8]>::len), if is_read { None } else { Some(3) });
            keys.insert(String::from_utf8(key.to_vec()).unwrap());
            reads += i32::from(is_read);
        }
        assert!((200..300).contains(&reads), "{reads} of 1000");
        assert_eq!((keys.len(), keys.first().unwrap().as_str()), (10, "bench/000"));
    }
}
