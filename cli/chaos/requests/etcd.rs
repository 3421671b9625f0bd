//! The etcd requests that `methods.txt` lists, encoded for gRPC and for the JSON gateway.

use crate::{
    parameters::StateParameters,
    request::{Effect, EncodedRequest, Interface, Request, Shape},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use iosdb_gateway::{METHODS, messages::DEFINITIONS};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::Deserializer;

/// The most operations in one branch of a transaction. Three nested lists of this length are within etcd's limit of 128
/// operations.
const BRANCH_OPERATIONS_MAX: usize = 40;

/// Builds the messages of a call as JSON. To repeat a KV request, this wraps its copies in a transaction. The first
/// result says whether that has happened, because the caller must then use the method `KV/Txn`.
fn json_body(method: &MethodDescriptor, fields: &str, parameters: &StateParameters, shape: Shape) -> (bool, String) {
    let template = format!("{{{}}}", fields.replace("<RANGE>", r#""key":"<PREFIX>","range_end":"<END>""#));
    let fill = |template: &str, number| parameters.fill_template(template, number, |text| BASE64_STANDARD.encode(text));
    let once = fill(&template, 0);
    let repeated = (0..parameters.repeat_count(once.len())).map(|number| fill(&template, number));
    let (field, is_read) = match (shape, method.name()) {
        (Shape::Once | Shape::Long, _) => return (false, once),
        (_, "Range") => ("range", true),
        (_, "Txn") => ("txn", true),
        (_, "Put") => ("put", false),
        (_, "DeleteRange") => ("delete_range", false),
        _ => return (false, if method.is_client_streaming() { repeated.collect() } else { once }),
    };
    let mut list: Vec<String> = repeated.map(|message| format!(r#"{{"request_{field}":{message}}}"#)).collect();
    let transaction = |list: &[String]| format!(r#"{{"success":[{}]}}"#, list.join(","));
    while list.len() > BRANCH_OPERATIONS_MAX {
        list = list
            .chunks(BRANCH_OPERATIONS_MAX)
            .map(|part| format!(r#"{{"request_txn":{}}}"#, transaction(part)))
            .collect();
    }
    if is_read && shape == Shape::Logged {
        list.push(fill(r#"{"request_put":{"key":"<NEW>"}}"#, 0));
    }
    (true, transaction(&list))
}

/// Converts a sequence of JSON messages to protobuf.
fn json_to_protobuf(method: &MethodDescriptor, body: &str) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    let mut reader = Deserializer::from_str(body);
    while reader.end().is_err() {
        let message = DynamicMessage::deserialize(method.input(), &mut reader);
        messages.push(message.unwrap_or_else(|error| panic!("{}: {error}", method.name())).encode_to_vec());
    }
    messages
}

#[derive(Clone)]
struct Method {
    path: &'static str,
    /// `None` for the health service, which is not among the gateway's protobuf definitions.
    definition: Option<MethodDescriptor>,
}

impl Method {
    fn find(pool: &DescriptorPool, name: &str) -> Self {
        let path = METHODS.iter().find(|path| path.ends_with(&format!(".{name}")));
        let path = path.unwrap_or_else(|| panic!("{name} is not a method"));
        let (service, method) = path[1..].split_once('/').expect("a path has two parts");
        let definition = pool
            .get_service_by_name(service)
            .and_then(|service| service.methods().find(|candidate| candidate.name() == method));
        Self { path, definition }
    }

    /// The path of this method in the JSON gateway, if it has one.
    fn json_path(&self) -> Option<String> {
        let definition = self.definition.as_ref()?;
        let options = definition.options();
        let rule = definition.parent_pool().get_extension_by_name("google.api.http")?;
        let path = options.get_extension(&rule).as_message()?.get_field_by_name("post")?.as_str()?.to_owned();
        Some(path).filter(|path| !path.is_empty())
    }

    fn encode(&self, interface: Interface, fields: &str, parameters: &StateParameters, shape: Shape) -> EncodedRequest {
        let Some(definition) = &self.definition else {
            return EncodedRequest::Grpc { path: self.path, messages: vec![vec![]] };
        };
        let (is_transaction, body) = json_body(definition, fields, parameters, shape);
        let method = if is_transaction { &Self::find(definition.parent_pool(), "KV/Txn") } else { self };
        match method.json_path().filter(|_| interface == Interface::Json) {
            Some(path) => {
                EncodedRequest::Http { line: format!("POST {path}"), body: body.into(), is_monitoring: false }
            }
            None => {
                let messages = json_to_protobuf(method.definition.as_ref().expect("both methods are defined"), &body);
                EncodedRequest::Grpc { path: method.path, messages }
            }
        }
    }
}

pub fn requests(interface: Interface) -> Vec<Request> {
    let pool = DescriptorPool::decode(DEFINITIONS).expect("a test of the gateway checks the definitions");
    let request = |line: &'static str| {
        let (name, effect, fields) = match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            [name, "", fields] => (name, Effect::Responds, fields),
            [name, "waits", fields] => (name, Effect::Waits, fields),
            [name, "destroys", fields] => (name, Effect::Destroys, fields),
            [name, "disables", fields] => (name, Effect::Disables, fields),
            _ => panic!("not a row of methods.txt: {line}"),
        };
        let method = Method::find(&pool, name.split(' ').next()?);
        (interface == Interface::Grpc || method.json_path().is_some()).then(|| Request {
            interface,
            name: name.to_owned(),
            effect,
            encode: Box::new(move |parameters, shape| method.encode(interface, fields, parameters, shape)),
        })
    };
    include_str!("methods.txt").lines().filter(|line| !line.starts_with('#')).filter_map(request).collect()
}
