//! Serves the files of the web console, from `runtime/store-server/console`. The files contain no cluster data, so
//! fetching them needs no login.

use super::response::Response;

/// The content security policy. The console loads scripts and styles only from this member, and sends requests only to
/// this member. Scripts cannot turn strings into markup, and no other page may embed the console in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("../../../console/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files! {
    "index.html" "icon.svg" "style.css" "main.js" "operations.js"
    "api.js" "bytes.js" "chart.js" "dialog.js" "diff.js" "dom.js" "format.js" "icons.js" "live.js" "widgets.js"
    "pages/access.js" "pages/clients.js" "pages/history.js" "pages/key.js" "pages/keys.js" "pages/locks.js"
    "pages/events.js" "pages/login.js" "pages/overview.js" "pages/undo.js"
};

/// The response to a GET of `/`, of `/ui` or of a path below it.
pub fn console_file(path: &str) -> http::Response<bytes::Bytes> {
    file(path).into_http()
}

pub(super) fn file(path: &str) -> Response {
    let name = match path.strip_prefix("/ui/") {
        // All URLs are relative, so that the console also works behind a proxy that adds a path prefix.
        None => {
            return Response::text(if path == "/" { 307 } else { 308 }, "the console is at /ui/")
                .with_header("Location", "ui/");
        }
        Some("") => "index.html",
        Some(name) => name,
    };
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Response::text(404, "not found; the console is at /ui/");
    };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Response::bytes((*text).into())
        .with_content_type(content_type)
        .with_header("Content-Security-Policy", CONTENT_SECURITY_POLICY)
        .with_header("Referrer-Policy", "same-origin")
}
