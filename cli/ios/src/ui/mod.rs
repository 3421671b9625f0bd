//! `ios ui` serves the console on loopback, and forwards its requests with the credentials of the command line.
//!
//! Any local user and any web page can reach the port, so a request needs a secret. The browser gets it for the code
//! in the printed link. A code works once, because a link ends up in command lines and in the browser's history. The
//! secret travels in a header: a cookie would also go to the other ports of this machine.

mod browser;
mod members;

use crate::{
    exit::{CommandError, Exit},
    options::Global,
    process::{output, signals},
};
use browser::{Reply, header, is_cross_origin, read_body};
use clap::Args;
use http::{Method, Request, StatusCode, header::CONTENT_LENGTH, request::Parts};
use hyper::body::Incoming;
use iosdb_backup::temporary::TemporaryPath;
use iosdb_core::Credentials;
use iosdb_net::child::{self, Purpose};
use members::Members;
use std::{
    cell::Cell,
    collections::VecDeque,
    env,
    fs::File,
    io::{self, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    process::Stdio,
    sync::{Arc, Mutex, PoisonError, Weak},
    thread,
};
use subtle::ConstantTimeEq;

/// The maximum number of connections that have not presented the secret. Beyond that, the oldest is closed, so that
/// idle connections cannot lock the user out.
const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 64;

#[derive(Args, Debug)]
pub struct Ui {
    /// Listen on this port of 127.0.0.1, for example to forward it with `ssh -L` [default: a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Print the link without opening it. By default, the link is opened with $BROWSER, or with xdg-open on a desktop
    #[arg(long)]
    no_open: bool,
}

struct Console {
    address: SocketAddr,
    secret: String,
    link: Mutex<LoginLink>,
    members: Members,
}

struct LoginLink {
    code: String,
    url: String,
    /// A temporary HTML page that redirects to `url`.
    file: Option<TemporaryPath>,
}

pub fn run(global: &Global, options: &Ui, credentials: Option<Credentials>) -> Result<Exit, CommandError> {
    signals::clean_up_on_stop()?;
    let members = Members::find(global, credentials)?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port.unwrap_or(0)));
    let to_error = |error: io::Error| CommandError::system(&format!("serve the console at {address}"), error);
    let listener = TcpListener::bind(address).map_err(to_error)?;
    let address = listener.local_addr().map_err(to_error)?;
    let mut link = LoginLink::new(address).map_err(to_error)?;
    output::print_notice("The console runs with your permissions until you press Ctrl-C. This link works once:");
    output::print_line(&link.url)?;
    if !options.no_open
        && let Err(error) = link.open_in_browser()
    {
        output::print_notice(format_args!("cannot start a browser: {error}; open the link yourself"));
    }
    let console = Console { address, secret: new_secret().map_err(to_error)?, link: link.into(), members };
    Arc::new(console).accept(&listener).map_err(to_error)
}

fn new_secret() -> io::Result<String> {
    Ok(format!("{:032x}", iosdb_net::random()?))
}

impl LoginLink {
    fn new(address: SocketAddr) -> io::Result<Self> {
        let code = new_secret()?;
        Ok(Self { url: format!("http://{address}/ui/#code={code}"), code, file: None })
    }

    /// Opens the link in a browser, if one is available. The link is passed in a private file, because another user
    /// could read it on a command line and use it first.
    fn open_in_browser(&mut self) -> io::Result<()> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let desktop = if cfg!(target_os = "macos") {
            variable("SSH_CONNECTION").is_none().then(|| "open".into())
        } else {
            variable("DISPLAY").or(variable("WAYLAND_DISPLAY")).map(|_| "xdg-open".into())
        };
        let Some(program) = variable("BROWSER").or(desktop) else { return Ok(()) };
        let path = env::temp_dir().join(format!("ios-ui-{}.html", new_secret()?));
        let (page, mut file) =
            TemporaryPath::create(path, |path| File::options().write(true).create_new(true).mode(0o600).open(path))?;
        write!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={}">"#, self.url)?;
        let mut command = child::command(program, Purpose::Helper);
        command.arg(page.path());
        // A separate process group keeps Ctrl-C from terminating the browser.
        command.process_group(0);
        let mut browser = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        self.file = Some(page);
        thread::Builder::new().spawn(move || browser.wait()).map(drop)
    }
}

impl Console {
    fn accept(self: Arc<Self>, listener: &TcpListener) -> io::Result<Exit> {
        let mut unauthenticated_sockets = VecDeque::<Weak<TcpStream>>::new();
        loop {
            let socket = match listener.accept() {
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                accepted => accepted?.0,
            };
            unauthenticated_sockets.retain(|unauthenticated| unauthenticated.strong_count() > 0);
            if unauthenticated_sockets.len() == UNAUTHENTICATED_CONNECTIONS_MAX
                && let Some(oldest) = unauthenticated_sockets.pop_front().and_then(|oldest| oldest.upgrade())
            {
                _ = oldest.shutdown(Shutdown::Both);
            }
            let console = self.clone();
            let unauthenticated = Arc::new(socket.try_clone()?);
            unauthenticated_sockets.push_back(Arc::downgrade(&unauthenticated));
            thread::Builder::new().spawn(move || console.serve(&socket, unauthenticated))?;
        }
    }

    /// Handles one request. The connection counts towards [`UNAUTHENTICATED_CONNECTIONS_MAX`] until `unauthenticated`
    /// is dropped.
    fn serve(&self, socket: &TcpStream, unauthenticated: Arc<TcpStream>) -> io::Result<()> {
        let unauthenticated = Cell::new(Some(unauthenticated));
        browser::serve(socket, async |request: Request<Incoming>| {
            let (request, body) = request.into_parts();
            let path = request.uri.path();
            if is_cross_origin(&request) {
                Reply::text(StatusCode::FORBIDDEN, "only the console's own pages may use this port")
            } else if request.method == Method::GET && (matches!(path, "/" | "/ui") || path.starts_with("/ui/")) {
                console_file(path)
            } else if request.method == Method::POST && path == "/session" {
                self.redeem_link_code(&request)
            } else if has_bearer_token(&request, &self.secret) {
                drop(unauthenticated.take());
                match read_body(body).await {
                    Ok(body) => self.members.forward(&request, &body, socket),
                    Err(rejection) => rejection,
                }
            } else {
                Reply::text(StatusCode::UNAUTHORIZED, "open the last link that `ios ui` has printed")
            }
        })
    }

    /// Exchanges the code of the link for the secret.
    fn redeem_link_code(&self, request: &Parts) -> Reply {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        if !has_bearer_token(request, &link.code) {
            return Reply::text(StatusCode::UNAUTHORIZED, "this link is not valid, or was used before");
        }
        *link = match LoginLink::new(self.address) {
            Ok(next_link) => next_link,
            Err(error) => {
                return Reply::text(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot make a link: {error}"));
            }
        };
        output::print_notice(format_args!("A browser has used the link. For another tab:\n{}", link.url));
        Reply::text(StatusCode::OK, &self.secret)
    }
}

/// A file of the console, with the mark that tells its scripts that `ios ui` serves them.
fn console_file(path: &str) -> Reply {
    let mut response = iosdb_store_server::console_file(path);
    response.headers_mut().remove(CONTENT_LENGTH);
    Reply::Response(response.map(|file| String::from_utf8_lossy(&file).replace("<body>", "<body data-local>")))
}

fn has_bearer_token(request: &Parts, secret: &str) -> bool {
    let authorization = header(request, "authorization").unwrap_or_default();
    authorization.strip_prefix("Bearer ").is_some_and(|token| token.as_bytes().ct_eq(secret.as_bytes()).into())
}
