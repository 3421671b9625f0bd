//! Generates the part of the OpenAPI file that describes the JSON gateway: the paths below `/v3/`, and the schemas
//! with a dot in their names. The rest of the file is written by hand.

use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};
use serde_json::{Map, Value, json};

/// A method that etcd defines but Ios does not serve.
const UNSERVED: &str = "etcdserverpb.Maintenance.Downgrade";

type Schemas = Map<String, Value>;

pub fn update(document: &mut Value, pool: &DescriptorPool) {
    let mut schemas = document["components"]["schemas"].as_object().unwrap().clone();
    schemas.retain(|name, _| !name.contains('.'));
    document["paths"].as_object_mut().unwrap().retain(|path, _| !path.starts_with("/v3/"));
    for service in pool.services() {
        for method in service.methods().filter(|method| method.full_name() != UNSERVED) {
            for (position, path) in http_paths(pool, &method).into_iter().enumerate() {
                document["paths"][path] = json!({"post": operation(&method, position, &mut schemas)});
            }
        }
    }
    document["components"]["schemas"] = schemas.into();
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();
}

/// The path of a method, and its aliases.
fn http_paths(pool: &DescriptorPool, method: &MethodDescriptor) -> Vec<String> {
    let options = method.options();
    let rule = options.get_extension(&pool.get_extension_by_name("google.api.http").unwrap());
    let aliases = rule.as_message().unwrap().get_field_by_name("additional_bindings").unwrap();
    let rules = [&*rule].into_iter().chain(aliases.as_list().unwrap()).filter_map(|rule| rule.as_message());
    let path = |rule: &DynamicMessage| rule.get_field_by_name("post").unwrap().as_str().unwrap().to_owned();
    rules.map(path).filter(|path| !path.is_empty()).collect()
}

fn operation(method: &MethodDescriptor, path_number: usize, schemas: &mut Schemas) -> Value {
    let content = |schema| json!({"application/json": {"schema": schema}});
    let request = add_message_schema(&method.input(), schemas);
    let reply = add_message_schema(&method.output(), schemas);
    let (description, reply, error) = if method.is_server_streaming() {
        let line =
            json!({"anyOf": [{"type": "object", "properties": {"result": reply}}, schema_reference("StreamError")]});
        ("A stream of JSON objects, one per line.", line, "StreamError")
    } else {
        ("Done.", reply, "Error")
    };
    let suffix = if path_number == 0 { String::new() } else { format!(".{path_number}") };
    let operation = json!({
        "operationId": format!("{}{suffix}", method.full_name()),
        "tags": [method.parent_service().full_name()],
        "requestBody": {"content": content(request)},
        "responses": {
            "200": {"description": description, "content": content(reply)},
            "default": {"$ref": format!("#/components/responses/{error}")},
        },
    });
    with_comment(operation, &method.parent_file(), method.path())
}

fn schema_reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

/// Adds the schema of a message, and returns a reference to it.
fn add_message_schema(message: &MessageDescriptor, schemas: &mut Schemas) -> Value {
    let name = message.full_name();
    if !schemas.contains_key(name) {
        // A message type can be recursive, as a transaction is. Reserving the name before visiting the fields ends the
        // recursion.
        schemas.insert(name.to_owned(), Value::Null);
        let properties = Map::from_iter(
            message.fields().map(|descriptor| (descriptor.name().to_owned(), field_schema(&descriptor, schemas))),
        );
        let schema = json!({"type": "object", "properties": properties});
        schemas[name] = with_comment(schema, &message.parent_file(), message.path());
    }
    schema_reference(name)
}

fn field_schema(field: &FieldDescriptor, schemas: &mut Schemas) -> Value {
    let item = match field.kind() {
        Kind::Bool => json!({"type": "boolean"}),
        Kind::String => json!({"type": "string"}),
        Kind::Bytes => json!({"type": "string", "contentEncoding": "base64"}),
        Kind::Int32 | Kind::Uint32 => json!({"type": "integer"}),
        Kind::Int64 => json!({"type": "string", "format": "int64"}),
        Kind::Uint64 => json!({"type": "string", "format": "uint64"}),
        Kind::Enum(enumeration) => {
            json!({"type": "string", "enum": Vec::from_iter(enumeration.values().map(|value| value.name().to_owned()))})
        }
        Kind::Message(inner) if !field.is_map() => add_message_schema(&inner, schemas),
        other => panic!("{}: there is no schema for {other:?}", field.full_name()),
    };
    let schema = if field.is_list() { json!({"type": "array", "items": item}) } else { item };
    with_comment(schema, &field.parent_file(), field.path())
}

/// Sets the description of `object` to the comment of the `.proto` definition at `path`, if that definition belongs to
/// Ios. The comments of etcd's definitions are left out: they are in etcd's documentation, under etcd's licence.
fn with_comment(mut object: Value, file: &FileDescriptor, path: &[i32]) -> Value {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let comment =
        locations.find(|location| location.path == path).and_then(|location| location.leading_comments.as_ref());
    if let Some(comment) = comment.filter(|_| file.package_name() == "iospb") {
        object["description"] = Vec::from_iter(comment.split_whitespace()).join(" ").into();
    }
    object
}
