//! Tests what `ios top`, `ios clients` and `ios du` show to a user about the clients and keys of other users.

use super::{as_root, basic_auth_header, command_as, start_with_authentication};
use crate::fixture::{connect, eventually, exit_code_and_output, http::send_request, usage::has_row};
use serde_json::{Value, json};
use std::io::Write;

#[test]
fn a_user_sees_only_own_clients_and_a_monitor_sees_no_keys() {
    let (cluster, _) = start_with_authentication(2);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "ada/"]);
    as_root(&cluster, &["user", "grant", "eve", "ios:monitor"]);
    let mut watch = connect(cluster.etcd_address(1));
    let body = r#"{"create_request": {"key": "c2VjcmV0"}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: h\r\nUser-Agent: vault\r\n{}", basic_auth_header("root"));
    write!(watch, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let outputs_by_user = |command| {
        let output_for = |user| command_as(&cluster, user, &[command, "--json"]).output().unwrap().stdout;
        let outputs = ["ada", "eve", "root"].map(|user| serde_json::from_slice::<Value>(&output_for(user)).unwrap());
        let [ada, eve, _] = outputs.each_ref().map(Value::to_string);
        assert!(!ada.contains("secret") && !ada.contains("vault"), "{ada}");
        assert!(!eve.contains("secret") && !eve.contains("ada/"), "{eve}");
        outputs
    };
    eventually("each user sees only the requests that it may see", || {
        send_request(
            cluster.http_address(1),
            "PUT /keys/secret/k",
            &(basic_auth_header("root") + "User-Agent: vault\r\n"),
            b"",
        );
        send_request(cluster.http_address(1), "PUT /keys/ada/k", &basic_auth_header("ada"), b"");
        let [ada, eve, root] = outputs_by_user("top");
        has_row(&ada["clients"], json!({"user": "ada", "key": "ada/k"}))
            && has_row(&ada["prefixes"], json!({"prefix": "ada/"}))
            && has_row(&eve["clients"], json!({"user": "root", "program": "vault"}))
            && has_row(&root["prefixes"], json!({"prefix": "secret/"}))
    });
    eventually("each user sees only the connections that it may see", || {
        let [ada, eve, root] = outputs_by_user("clients");
        (ada["watch_count"] == 0 && has_row(&ada["connections"], json!({"user": "ada"})))
            && has_row(&eve["connections"], json!({"user": "root", "program": "vault", "watches": 1}))
            && has_row(&root["watches"], json!({"key": "secret"}))
    });
    let du = |prefix| exit_code_and_output(&mut command_as(&cluster, "ada", &["du", prefix])).0;
    assert_eq!(["ada/", "ada", ""].map(du), [0, 4, 4]);
}
