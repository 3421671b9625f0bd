//! The requests of `methods.txt`, in gRPC and in JSON.

use crate::{
    request::{Door, Effect, Request, Shape, Wire},
    scene::Scene,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use iosdb_gateway::{METHODS, messages::DEFINITIONS};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::Deserializer;

/// Three nested lists of this length are within etcd's limit of 128 operations.
const LIST_MAX: usize = 40;

/// Whether the call has become a transaction, and its messages as JSON.
fn body(method: &MethodDescriptor, fields: &str, scene: &Scene, shape: Shape) -> (bool, String) {
    let template = format!("{{{}}}", fields.replace("<RANGE>", r#""key":"<PREFIX>","range_end":"<END>""#));
    let fill = |template: &str, number| scene.fill(template, number, |text| BASE64_STANDARD.encode(text));
    let once = fill(&template, 0);
    let repeated = (0..scene.repeats(once.len())).map(|number| fill(&template, number));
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
    while list.len() > LIST_MAX {
        list = list.chunks(LIST_MAX).map(|part| format!(r#"{{"request_txn":{}}}"#, transaction(part))).collect();
    }
    if is_read && shape == Shape::Logged {
        list.push(fill(r#"{"request_put":{"key":"<NEW>"}}"#, 0));
    }
    (true, transaction(&list))
}

fn protobuf(method: &MethodDescriptor, body: &str) -> Vec<Vec<u8>> {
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
    /// The health service has no definition.
    definition: Option<MethodDescriptor>,
}

impl Method {
    fn find(pool: &DescriptorPool, name: &str) -> Self {
        let path = METHODS.iter().find(|path| path.ends_with(&format!(".{name}")));
        let path = path.unwrap_or_else(|| panic!("{name} is not a method"));
        let (service, method) = path[1..].split_once('/').expect("a path has two parts");
        let definition = pool.get_service_by_name(service).and_then(|it| it.methods().find(|it| it.name() == method));
        Self { path, definition }
    }

    fn json_path(&self) -> Option<String> {
        let definition = self.definition.as_ref()?;
        let options = definition.options();
        let rule = definition.parent_pool().get_extension_by_name("google.api.http")?;
        let path = options.get_extension(&rule).as_message()?.get_field_by_name("post")?.as_str()?.to_owned();
        Some(path).filter(|path| !path.is_empty())
    }

    fn encode(&self, door: Door, fields: &str, scene: &Scene, shape: Shape) -> Wire {
        let Some(definition) = &self.definition else { return Wire::Grpc { path: self.path, messages: vec![vec![]] } };
        let (is_transaction, body) = body(definition, fields, scene, shape);
        let method = if is_transaction { &Self::find(definition.parent_pool(), "KV/Txn") } else { self };
        match method.json_path().filter(|_| door == Door::Json) {
            Some(path) => Wire::Http { line: format!("POST {path}"), body: body.into(), is_monitoring: false },
            None => {
                let messages = protobuf(method.definition.as_ref().expect("both methods are defined"), &body);
                Wire::Grpc { path: method.path, messages }
            }
        }
    }
}

pub fn requests(door: Door) -> Vec<Request> {
    let pool = DescriptorPool::decode(DEFINITIONS).expect("a test of the gateway checks the definitions");
    let request = |line: &'static str| {
        let (name, effect, fields) = match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            [name, "", fields] => (name, Effect::Answers, fields),
            [name, "waits", fields] => (name, Effect::Waits, fields),
            [name, "destroys", fields] => (name, Effect::Destroys, fields),
            [name, "disables", fields] => (name, Effect::Disables, fields),
            _ => panic!("not a row of methods.txt: {line}"),
        };
        let method = Method::find(&pool, name.split(' ').next()?);
        (door == Door::Grpc || method.json_path().is_some()).then(|| Request {
            door,
            name: name.to_owned(),
            effect,
            encode: Box::new(move |scene, shape| method.encode(door, fields, scene, shape)),
        })
    };
    include_str!("methods.txt").lines().filter(|line| !line.starts_with('#')).filter_map(request).collect()
}
