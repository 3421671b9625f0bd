//! Limits the TLS records that carry no application data.
//!
//! The limits on requests never see such records, and some are expensive: a `KeyUpdate` of 27 bytes makes the receiver
//! derive new keys. `rustls` limits only how many arrive in a row, which a single byte of data resets.

/// How many records without data a session may receive. A handshake needs about ten, or 130 with the largest
/// certificate chain in the smallest negotiable records.
const RECORDS_WITHOUT_DATA_MAX: u64 = 256;
/// One more record without data is allowed for this many records with data, because a long session has to update its
/// keys.
const DATA_RECORDS_PER_ALLOWANCE: u64 = 64;
/// A record begins with its type, its version, and two bytes for the length of its payload.
const HEADER_BYTES: usize = 5;

#[derive(Default, Debug)]
pub(super) struct RecordCounter {
    header: [u8; HEADER_BYTES],
    /// How much of `header` has arrived.
    header_length: usize,
    /// The bytes of the current record's payload that have not arrived yet.
    missing_payload: usize,
    /// Grows by [`DATA_RECORDS_PER_ALLOWANCE`] with each record. A record with data reduces it by that amount plus one,
    /// so that this many records with data pay for one record without.
    debt: u64,
}

impl RecordCounter {
    /// Counts the records that begin in the next `bytes` of the encrypted stream.
    pub fn count_records(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.missing_payload.min(bytes.len());
            self.missing_payload -= skipped;
            let Some((&byte, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.header[self.header_length] = byte;
            self.header_length += 1;
            if self.header_length == HEADER_BYTES {
                let [.., high, low] = self.header;
                self.missing_payload = u16::from_be_bytes([high, low]).into();
                self.header_length = 0;
                self.debt += DATA_RECORDS_PER_ALLOWANCE;
            }
        }
    }

    /// Records that one of the counted TLS records has carried application data.
    pub fn count_record_with_data(&mut self) {
        self.debt = self.debt.saturating_sub(DATA_RECORDS_PER_ALLOWANCE + 1);
    }

    pub fn is_over_limit(&self) -> bool {
        self.debt > RECORDS_WITHOUT_DATA_MAX * DATA_RECORDS_PER_ALLOWANCE
    }
}
