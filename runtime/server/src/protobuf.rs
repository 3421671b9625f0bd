//! The messages of `usage.proto` that members exchange in cluster-wide queries, and keep in their event file.
//!
//! The gateway has the same messages as generated code, but a server for another service does not depend on the
//! gateway. A test compares the two.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MissingMember {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub reason: String,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Traffic {
    #[prost(uint64, tag = "1")]
    pub requests: u64,
    #[prost(uint64, tag = "2")]
    pub writes: u64,
    #[prost(uint64, tag = "3")]
    pub errors: u64,
    #[prost(uint64, tag = "4")]
    pub received_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub sent_bytes: u64,
    #[prost(uint64, tag = "6")]
    pub mean_latency_us: u64,
    #[prost(uint64, tag = "7")]
    pub max_latency_us: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopClient {
    #[prost(string, tag = "1")]
    pub user: String,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub program: String,
    #[prost(message, optional, tag = "4")]
    pub traffic: Option<Traffic>,
    #[prost(string, repeated, tag = "5")]
    pub members: Vec<String>,
    #[prost(string, tag = "6")]
    pub operation: String,
    #[prost(bytes = "bytes", tag = "7")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopPrefix {
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    #[prost(message, optional, tag = "2")]
    pub traffic: Option<Traffic>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopResponse {
    #[prost(message, repeated, tag = "1")]
    pub clients: Vec<TopClient>,
    #[prost(message, repeated, tag = "2")]
    pub prefixes: Vec<TopPrefix>,
    #[prost(message, repeated, tag = "3")]
    pub missing: Vec<MissingMember>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClientConnection {
    #[prost(string, tag = "1")]
    pub member: String,
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(string, tag = "3")]
    pub address: String,
    #[prost(string, tag = "4")]
    pub program: String,
    #[prost(string, tag = "5")]
    pub protocol: String,
    #[prost(uint64, tag = "6")]
    pub age_ms: u64,
    #[prost(uint64, tag = "7")]
    pub idle_ms: u64,
    #[prost(uint64, tag = "8")]
    pub unsent_bytes: u64,
    #[prost(string, repeated, tag = "9")]
    pub sessions: Vec<String>,
    #[prost(uint64, tag = "10")]
    pub watches: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClientWatch {
    #[prost(string, tag = "1")]
    pub member: String,
    #[prost(string, tag = "2")]
    pub user: String,
    #[prost(string, tag = "3")]
    pub address: String,
    #[prost(string, tag = "4")]
    pub program: String,
    #[prost(bytes = "bytes", tag = "5")]
    pub key: Bytes,
    #[prost(bool, tag = "6")]
    pub is_range: bool,
    #[prost(bool, tag = "7")]
    pub is_hidden: bool,
    #[prost(uint64, tag = "8")]
    pub behind: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClientsResponse {
    #[prost(message, repeated, tag = "1")]
    pub connections: Vec<ClientConnection>,
    #[prost(message, repeated, tag = "2")]
    pub watches: Vec<ClientWatch>,
    #[prost(uint64, tag = "3")]
    pub connection_count: u64,
    #[prost(uint64, tag = "4")]
    pub watch_count: u64,
    #[prost(message, repeated, tag = "5")]
    pub missing: Vec<MissingMember>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberEvent {
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    #[prost(string, tag = "2")]
    pub member: String,
    #[prost(string, tag = "3")]
    pub kind: String,
    #[prost(string, tag = "4")]
    pub level: String,
    #[prost(string, tag = "5")]
    pub text: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EventsResponse {
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<MemberEvent>,
    #[prost(message, repeated, tag = "2")]
    pub missing: Vec<MissingMember>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_gateway::messages::iospb;
    use std::fmt::Debug;

    /// Fills each field of the generated message with a distinct value. The message of this file must decode to the
    /// same values, and encode to the same bytes.
    fn assert_same<Generated: Message + Default + Debug, Ours: Message + Default + Debug>() {
        let mut generated = Generated::default();
        for tag in 1..16 {
            // Try two encodings: a number, and a length-delimited value that is valid as a string, as bytes and as a
            // message.
            let fields = [vec![tag << 3, tag], vec![tag << 3 | 2, 2, 15 << 3, tag]];
            let field = fields.iter().find(|field| Generated::decode(&field[..]).is_ok()).unwrap();
            generated.merge(&field[..]).unwrap();
        }
        let ours = Ours::decode(&generated.encode_to_vec()[..]).unwrap();
        assert_eq!(format!("{ours:?}"), format!("{generated:?}"));
        assert_eq!((ours.encoded_len(), ours.encode_to_vec()), (generated.encoded_len(), generated.encode_to_vec()));
        assert_eq!(Ours::default().encoded_len(), 0);
    }

    #[test]
    fn the_messages_are_those_of_the_definitions() {
        macro_rules! compare {
            ($($name:ident)*) => { $(assert_same::<iospb::$name, $name>();)* };
        }
        compare!(MissingMember Traffic TopClient TopPrefix TopResponse ClientConnection ClientWatch ClientsResponse);
        compare!(MemberEvent EventsResponse);
    }
}
