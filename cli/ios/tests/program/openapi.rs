//! Checks that a member's HTTP responses match the OpenAPI file that the member serves.

use crate::fixture::{
    Cluster, eventually,
    http::{HttpResponse, get, send_request},
};
use iosdb_gateway::METHODS;
use serde_json::{Value, json};

fn resolve_reference<'a>(api: &'a Value, item: &'a Value) -> &'a Value {
    item["$ref"].as_str().map_or(item, |target| api.pointer(&target[1..]).unwrap())
}

/// Whether `value` matches `schema`. The check is stricter than JSON Schema: it rejects fields that the schema omits.
fn matches_schema(api: &Value, schema: &Value, value: &Value) -> bool {
    let schema = resolve_reference(api, schema);
    let list = |name: &str| schema[name].as_array().map_or(&[][..], Vec::as_slice);
    let has_type = |name: &str| schema["type"] == name || list("type").contains(&name.into());
    let schema_of_field = |name: &str| schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
    match value {
        _ if schema == true || list("anyOf").iter().any(|choice| matches_schema(api, choice, value)) => true,
        Value::Null => has_type("null"),
        Value::Bool(_) => has_type("boolean"),
        Value::Number(number) => has_type("number") || has_type("integer") && !number.is_f64(),
        Value::String(_) => has_type("string") && (list("enum").is_empty() || list("enum").contains(value)),
        Value::Array(items) => {
            has_type("array") && items.iter().all(|item| matches_schema(api, &schema["items"], item))
        }
        Value::Object(fields) => {
            has_type("object")
                && list("required").iter().all(|name| fields.contains_key(name.as_str().unwrap()))
                && fields.iter().all(|(name, field)| matches_schema(api, schema_of_field(name), field))
        }
    }
}

#[test]
fn missing_unknown_or_mistyped_field_does_not_match_the_schema() {
    let schema = json!({"type": "object", "required": ["a"], "properties": {"a": {"type": "integer"}}});
    let values = [json!({"a": 1}), json!({}), json!({"a": 1, "b": 1}), json!({"a": "1"})];
    assert_eq!(values.map(|value| matches_schema(&schema, &schema, &value)), [true, false, false, false]);
}

/// An example request body for an operation of the OpenAPI file.
fn example_body<'a>(path: &str, operation: &'a Value) -> &'a str {
    let is_stream = operation["responses"]["default"]["$ref"] == "#/components/responses/StreamError";
    match operation["requestBody"]["content"]["text/plain"]["example"].as_str() {
        Some(example) => example,
        // A successful stream would never end. So a stream gets an invalid body, and only its error response is
        // checked.
        None if is_stream => "[",
        None if path.starts_with("/v3/") => r#"{"key": "Qg==", "lease": 404}"#,
        None => "",
    }
}

#[test]
fn every_route_is_described_and_responds_as_described() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let address = cluster.http_address(leader);
    cluster.ios(&["health", "--wait"]);
    // One member is killed, so that the overview also contains a diagnostic with commands.
    cluster.kill((leader + 1) % 3);
    eventually("there is a finding", || get(address, "/overview").1.contains(r#""commands":[""#));
    let api: Value = serde_json::from_str(&get(address, "/openapi.json").1).unwrap();
    let paths = api["paths"].as_object().unwrap();

    for method in METHODS.iter().filter(|path| !path.contains("Health") && !path.ends_with("RangeStream")) {
        assert!(
            paths.values().any(|path_item| path_item["post"]["operationId"] == method[1..].replace('/', ".")),
            "{method}"
        );
    }
    for route in get(address, "/unknown").1.split([' ', ',', '?']).filter(|word| word.starts_with('/')) {
        assert!(paths.keys().any(|path| path.split('/').nth(1) == route.split('/').nth(1)), "{route}");
    }
    for (path, item) in paths {
        let parameter = item["parameters"][0]["example"].as_str().unwrap_or_default();
        for method in ["put", "get", "post", "delete"] {
            let line = format!("{} {}{parameter}", method.to_uppercase(), path.split('{').next().unwrap());
            let HttpResponse { status, head, body } =
                send_request(address, &line, "", example_body(path, &item[method]).as_bytes());
            let body = String::from_utf8(body).unwrap();
            let responses = &item[method]["responses"];
            let context = format!("{line}: {head}\n{body}");
            if responses.is_null() {
                assert!([400, 405].contains(&status), "{context}");
                continue;
            }
            assert!(![405, 501].contains(&status) && !body.contains("Not Found"), "{context}");
            let error = path.starts_with("/v3/").then_some(&responses["default"]);
            let content =
                &resolve_reference(&api, responses.get(status.to_string()).or(error).expect(&context))["content"];
            let (kind, content) =
                content.as_object().unwrap().iter().find(|media_type| head.contains(media_type.0)).expect(&context);
            if kind == "application/json" {
                // A long reply uses chunked encoding, in which lines with chunk lengths alternate with lines of data.
                let skipped = usize::from(head.contains("chunked"));
                let text: String = body.split("\r\n").skip(skipped).step_by(2).collect();
                assert!(
                    matches_schema(&api, &content["schema"], &serde_json::from_str(&text).expect(&context)),
                    "{context}"
                );
            }
        }
    }
}
