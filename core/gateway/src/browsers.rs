//! Protects against browser-based attacks. A web page can make its visitor's browser connect to this port from inside
//! the private network, so requests from other sites' pages may neither read nor write data.
//!
//! Two attacks are prevented:
//! - *Cross-site requests*: a page sends a request to this member's address. Browsers describe the sending page in the
//!   headers `Origin`, `Referer` and `Sec-Fetch-Site`, but may omit any of them. Each of these headers that is present
//!   must show that the page has this member's origin. A write needs at least one of these headers, and must not be a
//!   GET: a prefetch or a redirect sends `Sec-Fetch-Site: none`, as if the user had typed the address.
//! - *DNS rebinding*: an attacker serves a page from `evil.example`, and then makes that name resolve to this member's
//!   address. The browser now treats the member as same-origin with the page. The page's requests still have that name
//!   as `Host`. So `Host` must be an IP address or a name from the configuration; an attacker can rebind neither.
//!
//! Non-browser clients are exempt from these checks, because their `Host` can be any name, such as a load balancer's.
//! Browsers are recognized by `Accept-Language`, which every browser sends and a page cannot remove. `fetch` in Node.js
//! and Deno also sends browser headers, but in combinations that a web page cannot produce.

use http::{
    HeaderValue, Method, Request,
    header::{HOST, ORIGIN},
};
use iosdb_core::service::Access;
use std::{collections::BTreeSet, net::IpAddr};

/// Which HTTP requests a member serves. The rules do not apply to gRPC.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HttpRules {
    /// Host names by which browsers may address this member, besides `localhost` and IP addresses.
    pub names: BTreeSet<String>,
    /// The origins of other sites whose pages may use this member.
    pub origins: Vec<String>,
    /// If not empty, a request without TLS must address one of these hosts, whoever sends it.
    pub plaintext_hosts: Vec<String>,
    /// Only health checks, metrics and the version are served.
    pub is_monitoring_only: bool,
}

impl HttpRules {
    /// Adds the names in addresses of the form `host:port`.
    pub fn with_addresses<'a>(mut self, addresses: impl Iterator<Item = &'a String>) -> Self {
        self.names.extend(addresses.map(|address| host_name(address)));
        self.names.extend(self.plaintext_hosts.iter().map(|host| host.to_ascii_lowercase()));
        self
    }

    fn is_own_host(&self, authority: &str) -> bool {
        let name = host_name(authority);
        name == "localhost" || name.parse::<IpAddr>().is_ok() || self.names.contains(&name)
    }

    /// The request's `Origin` header, if it is one of [`HttpRules::origins`]. A web page cannot forge this header.
    pub(crate) fn listed_origin<'r, B>(&self, request: &'r Request<B>) -> Option<&'r HeaderValue> {
        request.headers().get(ORIGIN).filter(|origin| self.origins.iter().any(|listed| *origin == listed))
    }

    /// Whether [`HttpRules::plaintext_hosts`] allows the host that the request addresses.
    pub(crate) fn admits_host<B>(&self, request: &Request<B>) -> bool {
        let is_addressed = |host: &String| host.eq_ignore_ascii_case(&host_name(host_of(request)));
        self.plaintext_hosts.is_empty() || self.plaintext_hosts.iter().any(is_addressed)
    }

    pub(crate) fn serves_path(&self, path: &str) -> bool {
        !self.is_monitoring_only
            || matches!(path.split('/').nth(1), Some("health" | "livez" | "readyz" | "metrics" | "version"))
    }
}

/// The host in `host:port`, without the brackets of IPv6.
fn host_name(authority: &str) -> String {
    let host = match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => authority.rsplit_once(':').map_or(authority, |(host, _)| host),
    };
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// The host that the client addressed: the authority of an absolute target, or the `Host` header. Empty if there is
/// neither.
fn host_of<B>(request: &Request<B>) -> &str {
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let header = || request.headers().get(HOST).and_then(|host| host.to_str().ok());
    authority.or_else(header).unwrap_or_default()
}

/// Whether the request has any of the three headers that say which page sent it.
fn has_origin_header<B>(request: &Request<B>) -> bool {
    ["sec-fetch-site", "origin", "referer"].iter().any(|header| request.headers().contains_key(*header))
}

fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    // A browser sends `Sec-Fetch-Mode` only together with `Sec-Fetch-Site`, and a page can neither set nor remove them.
    // So `Sec-Fetch-Mode` alone indicates a non-browser client.
    let has_fetch_mode = headers.contains_key("sec-fetch-mode");
    // A script in a page can set the language to `*`, but the browser adds `Origin` to each of the script's requests
    // except GET and HEAD. So with every other method, `*` without `Origin` indicates a non-browser client.
    let has_wildcard_language = headers.get("accept-language").is_some_and(|language| language == "*")
        && ![Method::GET, Method::HEAD].contains(request.method());
    has_origin_header(request)
        || headers.contains_key("sec-purpose")
        || (headers.contains_key("accept-language") && !has_fetch_mode && !has_wildcard_language)
}

/// Rejects a read or write that a browser may have sent on behalf of another site's page. The error gives the reason.
pub fn check<B>(request: &Request<B>, http_rules: &HttpRules, access: Access) -> Result<(), String> {
    if !is_from_browser(request) {
        return Ok(());
    }
    let headers = request.headers();
    let host = host_of(request);
    let is_listed = http_rules.listed_origin(request).is_some();
    if !is_listed && !http_rules.is_own_host(host) {
        let reason = "is neither an IP address nor a name in this member's configuration. Use an IP address; or, if \
                   the name is yours, use it in an address of this member in ios.toml";
        return Err(format!("a browser asks for {host:?}, which {reason}"));
    }
    let same_origin = |value: &HeaderValue| value.to_str().is_ok_and(|origin| is_same_origin(origin, host));
    let mut sites = headers.get_all("sec-fetch-site").iter();
    let mut pages = headers.get_all("origin").iter().chain(headers.get_all("referer"));
    let is_own_site = sites.all(|site| site == "none" || site == "same-origin") && pages.all(same_origin);
    if !is_own_site && !is_listed {
        return Err("a web page from another site may not send requests to this member".to_owned());
    }
    if access == Access::Write && request.method().is_safe() {
        return Err(format!("a browser must not write with {}; send it with POST, or use curl", request.method()));
    }
    if access == Access::Write && !has_origin_header(request) {
        return Err("a write from a browser needs an Origin, Referer or Sec-Fetch-Site header".to_owned());
    }
    Ok(())
}

/// Like [`check`], for the handshake of a WebSocket. A browser lets any page open a WebSocket and read its messages,
/// whatever CORS says, so only this check keeps other sites out. The handshake is a GET, yet its call may write. That
/// is safe, because a link, a prefetch or a redirect cannot make a browser send a handshake.
pub(crate) fn check_websocket<B>(request: &Request<B>, http_rules: &HttpRules) -> Result<(), String> {
    check(request, http_rules, Access::Read)?;
    if is_from_browser(request) && !request.headers().contains_key(ORIGIN) {
        return Err("a WebSocket from a browser needs an Origin header".to_owned());
    }
    Ok(())
}

/// Whether `page` (a URL or an origin) points to `host`. The scheme is not compared, because a proxy may terminate TLS.
fn is_same_origin(page: &str, host: &str) -> bool {
    let Some((scheme, rest)) = page.split_once("://") else { return false };
    let default_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => return false,
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let normalize = |authority: &str| authority.strip_suffix(default_port).unwrap_or(authority).to_ascii_lowercase();
    normalize(authority) == normalize(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a read and a write are permitted.
    fn permitted(method: &str, headers: &str) -> (bool, bool) {
        let http_rules =
            HttpRules::default().with_addresses(["ios-0.ios:12345".to_owned(), "10.0.0.1:7100".to_owned()].iter());
        let mut request = Request::builder().method(method).uri("/keys/a");
        for line in headers.lines() {
            let (name, value) = line.split_once(": ").unwrap();
            request = request.header(name, value);
        }
        let request = request.body(()).unwrap();
        let check = |access| check(&request, &http_rules, access).is_ok();
        (check(Access::Read), check(Access::Write))
    }

    const BOTH: (bool, bool) = (true, true);
    const NONE: (bool, bool) = (false, false);

    #[test]
    fn non_browser_clients_may_use_any_host_name() {
        for headers in ["Host: ios.prod.svc:80\r\n", "Host: evil.example\r\nContent-Type: text/plain\r\n"] {
            assert_eq!((permitted("GET", headers), permitted("PUT", headers)), (BOTH, BOTH), "{headers}");
        }
    }

    #[test]
    fn node_js_and_deno_fetch_count_as_non_browser_clients() {
        let node_js = "Host: ios.prod.svc\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors\r\n";
        assert_eq!((permitted("GET", node_js), permitted("POST", node_js)), (BOTH, BOTH));
        // Deno's GET is rejected, because a page could send the same GET after DNS rebinding.
        let deno = "Host: ios.prod.svc\r\nAccept-Language: *\r\n";
        assert_eq!((permitted("GET", deno), permitted("POST", deno)), (NONE, BOTH));
        for page in ["Sec-Fetch-Site: same-origin\r\n", "Origin: http://ios.prod.svc\r\n"] {
            assert_eq!(permitted("POST", &format!("{node_js}{page}")), NONE, "{page}");
        }
    }

    #[test]
    fn same_origin_pages_have_access() {
        for headers in [
            "Host: 127.0.0.1:24020\r\nOrigin: http://127.0.0.1:24020\r\n",
            "Host: [::1]:24020\r\nOrigin: http://[::1]:24020\r\n",
            "Host: LocalHost:80\r\nOrigin: http://localhost\r\n",
            "Host: ios-0.ios\r\nOrigin: https://ios-0.ios\r\nReferer: https://ios-0.ios/keys/b\r\n",
            "Host: 127.0.0.1\r\nSec-Fetch-Site: none\r\nAccept-Language: en\r\n",
        ] {
            assert_eq!(permitted("POST", headers), BOTH, "{headers}");
        }
    }

    #[test]
    fn dns_rebinding_gives_no_access() {
        for headers in [
            "Host: evil.example\r\nOrigin: http://evil.example\r\n",
            "Host: evil.example:24020\r\nOrigin: http://evil.example:24020\r\nSec-Fetch-Site: same-origin\r\n",
            "Host: evil.example\r\nReferer: http://evil.example/\r\n",
            "Host: evil.example\r\nAccept-Language: en\r\n",
            "Host: 127.0.0.1.evil.example\r\nAccept-Language: en\r\n",
        ] {
            assert_eq!((permitted("GET", headers), permitted("POST", headers)), (NONE, NONE), "{headers}");
        }
    }

    #[test]
    fn pages_of_other_sites_have_no_access() {
        for header in [
            "Origin: http://evil.example\r\nContent-Type: text/plain\r\n",
            "Origin: null\r\n",
            "Origin: http://127.0.0.1:8080\r\n",
            "Origin: http://127.0.0.1\r\nOrigin: http://evil.example\r\n",
            "Referer: http://evil.example/127.0.0.1\r\n",
            "Referer: http://127.0.0.1@evil.example/\r\n",
            "Sec-Fetch-Site: cross-site\r\n",
            "Origin: http://127.0.0.1\r\nSec-Fetch-Site: same-site\r\n",
        ] {
            let headers = format!("Host: 127.0.0.1\r\n{header}");
            assert_eq!((permitted("GET", &headers), permitted("POST", &headers)), (NONE, NONE), "{headers}");
        }
    }

    #[test]
    fn no_browser_writes_by_get() {
        for header in [
            "Sec-Fetch-Site: none",
            "Sec-Fetch-Site: same-origin",
            "Referer: http://10.0.0.1/ui/",
            "Sec-Purpose: prefetch",
        ] {
            assert_eq!(permitted("GET", &format!("Host: 10.0.0.1\r\n{header}")), (true, false), "{header}");
        }
    }

    #[test]
    fn browser_without_origin_headers_can_only_read() {
        assert_eq!(permitted("POST", "Host: 10.0.0.1\r\nAccept-Language: en\r\n"), (true, false));
    }
}
