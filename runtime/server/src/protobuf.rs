//! The messages of `usage.proto` that members exchange in cluster-wide queries, and keep in their event file.
//!
//! The gateway has the same messages as generated code. The server declares them with a small macro, so that a binary
//! without the gateway does not have to compile the derive macro of `prost`. A test compares the two.

use bytes::{Buf, BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};

macro_rules! messages {
    ($(
        $(#[$attribute:meta])*
        $name:ident { $($tag:literal $field:ident: $type:ty as $kind:ident $($many:ident)?),* }
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Default, PartialEq, Debug)]
        pub(crate) struct $name {
            $(pub $field: $type),*
        }

        impl Message for $name {
            fn encode_raw(&self, out: &mut impl BufMut) {
                $(for value in messages!(@values self.$field, $type $(, $many)?) {
                    encoding::$kind::encode($tag, value, out);
                })*
            }

            fn encoded_len(&self) -> usize {
                let mut length = 0;
                $(for value in messages!(@values self.$field, $type $(, $many)?) {
                    length += encoding::$kind::encoded_len($tag, value);
                })*
                length
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: WireType,
                from: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                match tag {
                    $($tag => messages!(@merge $kind $($many)?, wire_type, self.$field, from, context),)*
                    _ => encoding::skip_field(wire_type, tag, from, context),
                }
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    )*};
    (@values $field:expr, $type:ty) => { Some(&$field).filter(|value| **value != <$type>::default()).into_iter() };
    (@values $field:expr, $type:ty, $many:ident) => { $field.iter() };
    (@merge $kind:ident, $wire:ident, $field:expr, $($rest:ident),*) => {
        encoding::$kind::merge($wire, &mut $field, $($rest),*)
    };
    (@merge $kind:ident optional, $wire:ident, $field:expr, $($rest:ident),*) => {
        encoding::$kind::merge($wire, $field.get_or_insert_default(), $($rest),*)
    };
    (@merge $kind:ident repeated, $wire:ident, $field:expr, $($rest:ident),*) => {
        encoding::$kind::merge_repeated($wire, &mut $field, $($rest),*)
    };
}

messages! {
    MissingMember { 1 name: String as string, 2 reason: String as string }
    #[derive(Copy)]
    Traffic {
        1 requests: u64 as uint64, 2 writes: u64 as uint64, 3 errors: u64 as uint64, 4 received_bytes: u64 as uint64,
        5 sent_bytes: u64 as uint64, 6 mean_latency_us: u64 as uint64, 7 max_latency_us: u64 as uint64
    }
    TopClient {
        1 user: String as string, 2 address: String as string, 3 program: String as string,
        4 traffic: Option<Traffic> as message optional, 5 members: Vec<String> as string repeated,
        6 operation: String as string, 7 key: Bytes as bytes
    }
    TopPrefix { 1 prefix: Bytes as bytes, 2 traffic: Option<Traffic> as message optional }
    TopResponse {
        1 clients: Vec<TopClient> as message repeated, 2 prefixes: Vec<TopPrefix> as message repeated,
        3 missing: Vec<MissingMember> as message repeated
    }
    ClientConnection {
        1 member: String as string, 2 user: String as string, 3 address: String as string, 4 program: String as string,
        5 protocol: String as string, 6 age_ms: u64 as uint64, 7 idle_ms: u64 as uint64, 8 unsent_bytes: u64 as uint64,
        9 sessions: Vec<String> as string repeated, 10 watches: u64 as uint64
    }
    ClientWatch {
        1 member: String as string, 2 user: String as string, 3 address: String as string, 4 program: String as string,
        5 key: Bytes as bytes, 6 is_range: bool as bool, 7 is_hidden: bool as bool, 8 behind: u64 as uint64
    }
    ClientsResponse {
        1 connections: Vec<ClientConnection> as message repeated, 2 watches: Vec<ClientWatch> as message repeated,
        3 connection_count: u64 as uint64, 4 watch_count: u64 as uint64,
        5 missing: Vec<MissingMember> as message repeated
    }
    MemberEvent {
        1 time_ms: u64 as uint64, 2 member: String as string, 3 kind: String as string, 4 level: String as string,
        5 text: String as string
    }
    EventsResponse {
        1 events: Vec<MemberEvent> as message repeated, 2 missing: Vec<MissingMember> as message repeated
    }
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
