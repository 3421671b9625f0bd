//! Requests for every HTTP route outside the JSON gateway, and for every text command.

use crate::{
    parameters::StateParameters,
    request::{Effect, EncodedRequest, Interface, Request, Shape},
};

/// These routes are also served at the address of the setting `metrics`.
const PROBE_ROUTES: [&str; 5] =
    ["GET /metrics", "GET /livez", "GET /readyz?verbose&exclude=<WORD>", "GET /health?exclude=<WORD>", "GET /version"];

/// Each row has a method, a path and optionally a body, separated by spaces.
const ROUTES: &[&str] = &[
    "GET /ui/",
    "GET /ui/main.js",
    "GET /openapi.json",
    "GET /overview",
    "OPTIONS /<WORD>",
    "GET /keys/<KEY>",
    "HEAD /keys/<KEY>",
    "PUT /keys/eve/value <WORD>",
    "DELETE /keys/<NEW>",
    "GET /request/get/eve%2F<WORD>",
    "POST /request get <KEY>",
    "POST /request exists <NEW>",
    "POST /request count --prefix <PREFIX>",
    "POST /request print",
    "POST /request ls <PREFIX>",
    "POST /request ls <PREFIX> --keys-only --at <FIRST>",
    "POST /request update <NEW> \"<WORD>\" --lease <LEASE>",
    "POST /request put <NEW> <WORD> --sequential",
    "POST /request cas <KEY> <WORD> <WORD>",
    "POST /request incr <NEW>/number",
    "POST /request if version(prefix <PREFIX>) != 999999999 then exists <KEY> end",
    "POST /request lease grant 60s",
    "POST /request lease refresh <LEASE>",
    "POST /request lease show <LEASE>",
    "POST /request lease ls",
];

const DESTRUCTIVE_ROUTES: [&str; 3] =
    ["POST /request delete --prefix <PREFIX>", "POST /request lease revoke <LEASE>", "POST /request compact <LAST>"];

fn encode(interface: Interface, row: &str, parameters: &StateParameters, shape: Shape) -> EncodedRequest {
    let (line, body) = row.match_indices(' ').nth(1).map_or((row, ""), |(at, _)| (&row[..at], &row[at + 1..]));
    let fill = |template, number| parameters.fill_template(template, number, str::to_owned);
    let mut commands = vec![fill(body, 0)];
    if line == "POST /request" && matches!(shape, Shape::Repeated | Shape::Logged) {
        commands.extend((1..parameters.repeat_count(commands[0].len())).map(|number| fill(body, number)));
        commands.extend((shape == Shape::Logged).then(|| "put eve/logged 1".to_owned()));
    }
    EncodedRequest::Http {
        line: fill(line, 0),
        body: commands.join("; ").into(),
        is_monitoring: interface == Interface::Monitoring,
    }
}

pub fn requests() -> impl Iterator<Item = Request> {
    let tables: [(_, _, &[&str]); 4] = [
        (Interface::Monitoring, Effect::Responds, &PROBE_ROUTES),
        (Interface::Http, Effect::Responds, &PROBE_ROUTES),
        (Interface::Http, Effect::Responds, ROUTES),
        (Interface::Http, Effect::Destroys, &DESTRUCTIVE_ROUTES),
    ];
    tables.into_iter().flat_map(|(interface, effect, rows)| {
        rows.iter().map(move |&row| Request {
            interface,
            name: row.to_owned(),
            effect,
            encode: Box::new(move |parameters, shape| encode(interface, row, parameters, shape)),
        })
    })
}
