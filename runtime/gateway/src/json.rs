//! The JSON gateway of etcd: the path of each method, and the JSON form of the messages.
//!
//! Both come from the `.proto` files in `runtime/gateway/proto`, where each method has a `google.api.http` rule. As in
//! etcd, answers use the field names of these files, write 64-bit integers as strings and bytes in base64, and omit
//! fields that have their default value. Requests may also have integers as JSON numbers, and field names in camelCase;
//! unknown fields are ignored.

use crate::{
    error::{self, Code, Error},
    messages::DEFINITIONS,
};
use bytes::Bytes;
use http::Uri;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Deserializer, Serializer};
use std::{collections::BTreeMap, sync::LazyLock};

/// The path prefixes that old versions of etcd use instead of `/v3/`.
const OLD_PREFIXES: [&str; 2] = ["/v3beta/", "/v3alpha/"];
const DESERIALIZE_OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const SERIALIZE_OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// A method that can be called through the JSON gateway.
#[derive(Debug)]
pub(crate) struct Method {
    /// The method's path in gRPC.
    pub path: String,
    /// The method is server-streaming: the response has one line for each message.
    pub is_server_streaming: bool,
    is_client_streaming: bool,
    request: MessageDescriptor,
    reply: MessageDescriptor,
}

static METHODS: LazyLock<BTreeMap<String, Method>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DEFINITIONS).expect("a test checks the definitions against their source");
    let services: Vec<_> = pool.services().collect();
    let methods = services.iter().flat_map(|service| service.methods());
    methods
        .flat_map(|method| paths(&pool, &method).into_iter().map(move |path| (path, Method::from_descriptor(&method))))
        .collect()
});

/// The paths of a method in its `google.api.http` rule. All are called with POST and a message as the body.
fn paths(pool: &DescriptorPool, method: &MethodDescriptor) -> Vec<String> {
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

    /// The messages in the body of a request. An empty body is an empty message, unless the method is client-streaming.
    pub fn decode(&self, body: &[u8]) -> Result<Vec<Bytes>, Error> {
        let (mut messages, mut reader) = (Vec::new(), Deserializer::from_slice(body));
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
        let reply = DynamicMessage::decode(self.reply.clone(), reply).expect("this member encoded the reply");
        reply
            .serialize_with_options(&mut Serializer::new(text), &SERIALIZE_OPTIONS)
            .expect("writing to a vector cannot fail");
    }
}
