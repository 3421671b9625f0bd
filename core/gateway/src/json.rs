//! The JSON gateway of etcd: the path of each method, and the JSON form of the messages.
//!
//! Both come from the `.proto` files in `core/gateway/proto`, where each method has a `google.api.http` rule. As in
//! etcd, responses use the field names of these files, write 64-bit integers as strings and bytes in base64, and omit
//! fields that have their default value. Requests may also have integers as JSON numbers, and field names in camelCase;
//! unknown fields are ignored.

use crate::{
    error::{self, Code, Error},
    messages::DEFINITIONS,
};
use bytes::{Buf, Bytes};
use http::Uri;
use iosdb_core::work::{self, Work};
use prost::{
    Message,
    encoding::{WireType, decode_key, decode_varint},
};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde_json::{Deserializer, Serializer};
use std::{collections::BTreeMap, sync::LazyLock};

/// The path prefixes that old versions of etcd use instead of `/v3/`.
const OLD_PREFIXES: [&str; 2] = ["/v3beta/", "/v3alpha/"];
const DESERIALIZE_OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const SERIALIZE_OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// The work of decoding or rendering one field.
pub(crate) const FIELD_WORK: Work = 1000;
/// A message of up to this many bytes is rendered as one chunk. The limit is low, because a message may consist of many
/// fields of a few bytes each.
pub(crate) const CHUNK_BYTES_MAX: usize = 512;

/// Maximum number of [elements](count_elements) in one JSON body, or in one request on a WebSocket.
pub(crate) const ELEMENTS_MAX: usize = 1 << 15;

/// Estimates the number of objects and fields in a JSON body. Each such element costs far more to decode than its few
/// bytes suggest.
pub(crate) fn count_elements(body: &[u8]) -> usize {
    body.iter().filter(|byte| matches!(byte, b'{' | b',')).count()
}

/// A method that can be called through the JSON gateway.
#[derive(Debug)]
pub(crate) struct Method {
    /// The method's path in gRPC.
    pub path: String,
    /// Whether the method is server-streaming. If so, the response has one line for each message.
    pub is_server_streaming: bool,
    pub is_client_streaming: bool,
    request: MessageDescriptor,
    reply: MessageDescriptor,
}

static METHODS: LazyLock<BTreeMap<String, Method>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DEFINITIONS).expect("a test checks the definitions against their source");
    let services: Vec<_> = pool.services().collect();
    let methods = services.iter().flat_map(|service| service.methods());
    methods
        .flat_map(|method| {
            http_paths(&pool, &method).into_iter().map(move |path| (path, Method::from_descriptor(&method)))
        })
        .collect()
});

/// The paths of a method in its `google.api.http` rule. Every path takes a POST whose body is a message.
fn http_paths(pool: &DescriptorPool, method: &MethodDescriptor) -> Vec<String> {
    let extension = pool.get_extension_by_name("google.api.http").expect("the definitions include this extension");
    let options = method.options();
    let rule = options.get_extension(&extension);
    let rule = rule.as_message().expect("a rule is a message");
    let bindings = rule.get_field_by_name("additional_bindings").expect("every rule has this field");
    let bindings = bindings.as_list().expect("the bindings are a list").iter().filter_map(|item| item.as_message());
    let post_path = |rule: &DynamicMessage| rule.get_field_by_name("post")?.as_str().map(str::to_owned);
    [rule].into_iter().chain(bindings).filter_map(post_path).filter(|path| !path.is_empty()).collect()
}

/// Looks up the method at a path. Returns `None` if the path is outside the JSON gateway, and an error if the path is
/// inside but names no method.
pub(crate) fn find(uri: &Uri) -> Option<Result<&'static Method, Error>> {
    let path = uri.path();
    let v3_path = OLD_PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix)).map(|rest| format!("/v3/{rest}"));
    let path = v3_path.as_deref().unwrap_or(path);
    path.starts_with("/v3/").then(|| METHODS.get(path).ok_or(error::PATH_NOT_FOUND))
}

impl Method {
    fn from_descriptor(method: &MethodDescriptor) -> Self {
        Self {
            path: format!("/{}/{}", method.parent_service().full_name(), method.name()),
            is_server_streaming: method.is_server_streaming(),
            is_client_streaming: method.is_client_streaming(),
            request: method.input(),
            reply: method.output(),
        }
    }

    /// Translates the JSON body of a request into protobuf messages. An empty body counts as one empty message, unless
    /// the method is client-streaming.
    pub fn decode(&self, body: &[u8]) -> Result<Vec<Bytes>, Error> {
        let mut messages = Vec::new();
        let mut reader = Deserializer::from_slice(body);
        while reader.end().is_err() && (self.is_client_streaming || messages.is_empty()) {
            let message =
                DynamicMessage::deserialize_with_options(self.request.clone(), &mut reader, &DESERIALIZE_OPTIONS);
            let message = message.map_err(|invalid| Error::with_text(Code::InvalidArgument, invalid.to_string()))?;
            messages.push(message.encode_to_vec().into());
        }
        if messages.is_empty() && !self.is_client_streaming {
            messages.push(Bytes::new());
        }
        Ok(messages)
    }

    /// Appends a reply as JSON.
    pub fn encode(&self, reply: Bytes, text: &mut Vec<u8>) {
        encode(&self.reply, reply, text);
    }

    /// Begins the JSON of a reply that arrives in parts. `length` is the size of the whole reply in protobuf.
    pub fn begin(&self, length: usize, text: &mut Vec<u8>) -> Encoder {
        text.push(b'{');
        Encoder {
            open_messages: vec![OpenMessage { descriptor: self.reply.clone(), bytes_left: length, last_field: None }],
        }
    }
}

const VALID_REPLY: &str = "the reply is valid, because this member has encoded it";

fn encode(descriptor: &MessageDescriptor, message: Bytes, text: &mut Vec<u8>) {
    DynamicMessage::decode(descriptor.clone(), message)
        .expect(VALID_REPLY)
        .serialize_with_options(&mut Serializer::new(text), &SERIALIZE_OPTIONS)
        .expect("writing to a vector cannot fail");
}

/// The work of rendering one chunk. A chunk that is longer than [`CHUNK_BYTES_MAX`] is a single key or value.
pub(crate) fn rendering_work(bytes: usize) -> Work {
    FIELD_WORK * (2 + bytes.min(CHUNK_BYTES_MAX) as Work / 32) + 3 * work::cost_of_copying(bytes)
}

/// Translates a message to JSON [part by part](crate::transport::ReplyPart).
#[derive(Default)]
pub(crate) struct Encoder {
    /// The messages that have begun and not ended, outermost first.
    open_messages: Vec<OpenMessage>,
}

struct OpenMessage {
    descriptor: MessageDescriptor,
    bytes_left: usize,
    last_field: Option<FieldDescriptor>,
}

impl Encoder {
    pub fn is_complete(&self) -> bool {
        self.open_messages.is_empty()
    }

    /// Appends the JSON of `part` to `text`, and consumes `part` as far as `budget` allows. Returns the work that was
    /// done.
    pub fn encode(&mut self, part: &mut Bytes, text: &mut Vec<u8>, budget: Work) -> Work {
        let mut object = Vec::new();
        let mut work = 0;
        while let Some(message) = self.open_messages.last_mut() {
            if message.bytes_left == 0 {
                message.end_field(text);
                text.push(b'}');
                self.open_messages.pop();
                continue;
            }
            if part.is_empty() || work >= budget {
                break;
            }
            // etcd's messages have no fixed-width fields, so a varint follows every field key.
            let mut rest = &part[..];
            let (tag, wire_type) = decode_key(&mut rest).expect(VALID_REPLY);
            let number = decode_varint(&mut rest).expect(VALID_REPLY);
            let length = if wire_type == WireType::LengthDelimited { number as usize } else { 0 };
            let prefix = part.len() - rest.len();
            let field = message.descriptor.get_field(tag).expect(VALID_REPLY);
            message.bytes_left -= prefix + length;
            message.begin_value(&field, text);
            if prefix + length > part.len() || length > CHUNK_BYTES_MAX && field.kind().as_message().is_some() {
                part.advance(prefix);
                text.push(b'{');
                let descriptor = field.kind().as_message().expect("only a message is split").clone();
                self.open_messages.push(OpenMessage { descriptor, bytes_left: length, last_field: None });
            } else {
                // Encode an object with only this field, and then extract the value from it.
                object.clear();
                work += rendering_work(length);
                encode(&message.descriptor, part.split_to(prefix + length), &mut object);
                let brackets = usize::from(field.is_list());
                text.extend(&object["{\"\":".len() + field.name().len() + brackets..object.len() - brackets - 1]);
            }
        }
        work
    }
}

impl OpenMessage {
    /// Appends what comes before a value of `field`.
    fn begin_value(&mut self, field: &FieldDescriptor, text: &mut Vec<u8>) {
        if self.last_field.as_ref().is_some_and(|last| last.number() == field.number()) {
            return text.push(b',');
        }
        self.end_field(text);
        let comma = if self.last_field.replace(field.clone()).is_some() { "," } else { "" };
        text.extend(format!("{comma}\"{}\":{}", field.name(), if field.is_list() { "[" } else { "" }).bytes());
    }

    fn end_field(&self, text: &mut Vec<u8>) {
        if self.last_field.as_ref().is_some_and(FieldDescriptor::is_list) {
            text.push(b']');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{
        etcdserverpb::{RangeResponse, ResponseOp, TxnResponse, response_op::Response},
        mvccpb::KeyValue,
    };

    #[test]
    fn a_message_in_parts_has_the_same_json_as_a_whole_one() {
        let pair = KeyValue { key: "k".into(), version: 1, ..Default::default() };
        let range = Response::ResponseRange(RangeResponse { kvs: vec![pair; 2], count: 2, ..Default::default() });
        let responses =
            [range, Response::ResponsePut(Default::default())].map(|response| ResponseOp { response: Some(response) });
        let transaction = TxnResponse { header: None, succeeded: true, responses: responses.to_vec() };
        let message = Bytes::from(transaction.encode_to_vec());
        let method = &METHODS["/v3/kv/txn"];
        let mut whole = Vec::new();
        method.encode(message.clone(), &mut whole);
        // Split points: after `succeeded`, after the lengths of both nested messages, after each key-value pair, and
        // after the range response.
        for end in [2, 4, 6, 13, 20, 22] {
            let mut text = Vec::new();
            let mut encoder = method.begin(message.len(), &mut text);
            for mut part in [message.slice(..end), message.slice(end..)] {
                while !part.is_empty() {
                    encoder.encode(&mut part, &mut text, 1);
                }
            }
            assert_eq!(str::from_utf8(&text), str::from_utf8(&whole), "{end}");
        }
    }
}
