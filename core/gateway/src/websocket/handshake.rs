//! The HTTP request that opens a WebSocket, and its response.

use crate::{
    browsers::{self, HttpRules},
    calls::credentials_of,
    error::{Code, Error},
    exchange::{rejection, response_from_http_rules},
    json::{self, Method},
};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode,
    header::{CONNECTION, COOKIE, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE},
};
use tungstenite::handshake::server::create_response_with_body;

/// A script in a browser cannot set the headers of a handshake. So, as in etcd, it may offer this subprotocol, followed
/// by its token as a second one.
const TOKEN_SUBPROTOCOL: &str = "Bearer";
/// The start of the cookie in which etcd accepts a token.
const TOKEN_COOKIE_PREFIX: &[u8] = b"token=";

/// Whether a request wants to call the JSON gateway over a WebSocket.
pub(crate) fn is_handshake(request: &Request<Bytes>) -> bool {
    let has_item =
        |name, wanted: &[u8]| list_items(request.headers(), name, b',').any(|item| item.eq_ignore_ascii_case(wanted));
    request.method() == http::Method::GET
        && has_item(UPGRADE, b"websocket")
        && has_item(CONNECTION, b"upgrade")
        && json::find(request.uri()).is_some()
}

/// Checks a request for which [`is_handshake`] holds. Returns the method that it calls and the response that accepts
/// it, or else the response that rejects it.
pub(super) fn check(
    request: &Request<Bytes>,
    http_rules: &HttpRules,
) -> Result<(&'static Method, Response<Bytes>), Response<Bytes>> {
    if let Some(response) = response_from_http_rules(request, http_rules) {
        return Err(response);
    }
    let method = json::find(request.uri()).expect("the path of a handshake is inside the JSON gateway");
    let method = method.map_err(|error| rejection(StatusCode::NOT_FOUND, &error))?;
    browsers::check_websocket(request, http_rules)
        .map_err(|reason| rejection(StatusCode::FORBIDDEN, &Error::with_text(Code::PermissionDenied, reason)))?;
    if !request.body().is_empty() {
        return Err(bad_handshake("the handshake of a WebSocket must not have a body".to_owned()));
    }
    let mut response =
        create_response_with_body(request, Bytes::new).map_err(|error| bad_handshake(error.to_string()))?;
    if subprotocols(request.headers()).next() == Some(TOKEN_SUBPROTOCOL.as_bytes()) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(TOKEN_SUBPROTOCOL));
    }
    Ok((method, response))
}

fn bad_handshake(reason: String) -> Response<Bytes> {
    let mut response = rejection(StatusCode::BAD_REQUEST, &Error::with_text(Code::InvalidArgument, reason));
    response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

/// The token or password of a handshake. The headers of any other request come first. After them, the cookie takes
/// precedence over the subprotocol, as in etcd.
pub(super) fn credentials(headers: &HeaderMap) -> Option<HeaderValue> {
    if let Some(header) = credentials_of(headers) {
        return Some(header);
    }
    let cookie = list_items(headers, COOKIE, b';').find_map(|cookie| cookie.strip_prefix(TOKEN_COOKIE_PREFIX));
    let token = match cookie.filter(|token| !token.is_empty()) {
        Some([b'"', token @ .., b'"']) | Some(token) => token,
        None => subprotocols(headers).skip_while(|name| *name != TOKEN_SUBPROTOCOL.as_bytes()).nth(1)?,
    };
    // The scheme keeps the token from being read as a password.
    let mut header = HeaderValue::from_bytes(&[b"Bearer ", token].concat()).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    list_items(headers, SEC_WEBSOCKET_PROTOCOL, b',')
}

/// The items of all headers with this name.
fn list_items(headers: &HeaderMap, name: HeaderName, separator: u8) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator)).map(<[u8]>::trim_ascii)
}
