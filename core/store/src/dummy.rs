//! The application `dummy`: it answers `ping` with `pong` and has no state, so its cost is that of consensus alone.

use crate::application::{Invalid, Verb};
use alloc::{string::ToString, vec::Vec};
use bytes::Bytes;
use iosdb_core::{
    ids::Revision,
    service::{Access, Applied, Captured, Objection, Service},
};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Dummy;

const PING: &str = "ping";
const PONG: &str = "pong";
const WHY_NOT: &str = "error: the dummy application understands only ping";

/// The text commands.
pub const VERBS: &[Verb] = &[Verb { name: PING, arguments: "", meaning: "ping dummy application" }];

impl Service for Dummy {
    fn apply(&mut self, _at: &Applied, request: &[u8], reply: &mut Vec<u8>) {
        self.query(request, reply);
    }

    fn revision(&self) -> Revision {
        Revision(0)
    }

    fn query(&self, request: &[u8], reply: &mut Vec<u8>) {
        let answer = if request == PING.as_bytes() { PONG } else { WHY_NOT };
        reply.extend_from_slice(answer.as_bytes());
    }

    /// All its replies are short.
    fn abridge(&self, _reply: &[u8], _brief: &mut Vec<u8>) {}

    fn check(&self, _access: Access, request: &[u8]) -> Result<(), Objection> {
        if request != PING.as_bytes() {
            return Err(Objection::Invalid("the dummy application understands only ping".to_string()));
        }
        Ok(())
    }

    fn fingerprint(&self) -> u64 {
        0
    }

    fn snapshot_begin(&mut self) {}

    fn snapshot_next(&mut self, _part: &mut Vec<u8>) -> Captured {
        Captured::End
    }

    fn snapshot_end(&mut self) {}

    fn blank(&self) -> Self {
        Dummy
    }

    fn restore(&mut self, _part: &[u8]) -> bool {
        false
    }
}

/// Parses a command line into a request.
pub fn parse_line(line: &str) -> Result<(Access, Bytes), Invalid> {
    if line != PING {
        return Err(Invalid("this cluster understands nothing but ping".to_string()));
    }
    Ok((Access::Read, Bytes::from_static(PING.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{ids::Index, time::Time};

    #[test]
    fn ping_is_answered_pong_and_anything_else_an_error() {
        let at = Applied { index: Index(1), position: 0, log_time: Time::ZERO };
        for (request, answer) in [(&b"ping"[..], PONG), (b"", WHY_NOT), (b"ping ", WHY_NOT), (b"\xff\x00", WHY_NOT)] {
            let (mut applied, mut queried) = (Vec::new(), Vec::new());
            Dummy.apply(&at, request, &mut applied);
            Dummy.query(request, &mut queried);
            assert_eq!((&applied[..], &queried), (answer.as_bytes(), &applied));
            assert_eq!(Dummy.check(Access::Write, request).is_ok(), answer == PONG);
        }
    }

    #[test]
    fn the_line_is_ping() {
        assert_eq!(parse_line("ping"), Ok((Access::Read, Bytes::from_static(b"ping"))));
        for line in ["", "Ping", "ping ping", "update A 1"] {
            assert!(parse_line(line).is_err(), "{line:?}");
        }
    }
}
