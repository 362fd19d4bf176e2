//! A browser: keeps cookies, and goes to the provider and back.

use super::provider::Provider;
use crate::support::http::{Answer, Client};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The public URL of the server under test.
pub const PUBLIC: &str = "http://drive.example";
/// The cookie of a session.
const SESSION: &str = "larder";

/// A browser.
pub struct Browser {
    server: Client,
    cookies: BTreeMap<String, String>,
}

impl Browser {
    /// Opens a browser for the server at `address`.
    pub fn new(address: SocketAddr) -> Browser {
        Browser { server: Client::anonymous(address), cookies: BTreeMap::new() }
    }

    /// Opens one that has a session already, perhaps one that an attacker has chosen.
    pub fn with_session(address: SocketAddr, secret: &str) -> Browser {
        let cookies = BTreeMap::from([(SESSION.to_owned(), secret.to_owned())]);
        Browser { cookies, ..Browser::new(address) }
    }

    /// Returns the secret of the session, if there is one.
    pub fn session(&self) -> Option<&str> {
        self.cookies.get(SESSION).map(String::as_str)
    }

    /// Opens a page of the server.
    pub fn open(&mut self, path: &str) -> Answer {
        self.send("GET", path, "")
    }

    /// Sends a form of such a page.
    pub fn submit(&mut self, path: &str, form: &str) -> Answer {
        self.send("POST", path, form)
    }

    fn send(&mut self, method: &str, path: &str, form: &str) -> Answer {
        let cookies = self.cookies.iter().map(|(name, value)| format!("{name}={value}"));
        let cookies = cookies.collect::<Vec<_>>().join("; ");
        let headers = [("Cookie", cookies.as_str()), ("Content-Type", "application/x-www-form-urlencoded")];
        let answer = self.server.send(method, path, &headers, form.as_bytes()).expect("the server answers");
        for (_, cookie) in answer.headers.iter().filter(|(name, _)| name == "set-cookie") {
            let pair = cookie.split(';').next().and_then(|pair| pair.split_once('='));
            let (name, value) = pair.expect("the cookie has a value");
            if cookie.contains("Max-Age=0") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        answer
    }

    /// Begins a log-in, and logs in at the provider. Returns the path at which the browser comes back.
    #[track_caller]
    pub fn leave(&mut self, provider: &Provider, to: &str) -> String {
        let away = location(&self.open(&format!("/oidc/start?to={to}")));
        let page = away.strip_prefix(provider.url()).expect("the page is of the provider");
        let back =
            Client::anonymous(provider.address()).send("GET", page, &[], b"").expect("the server answers");
        own_path(&back)
    }

    /// Does the same, and comes back. Returns the last answer.
    #[track_caller]
    pub fn log_in(&mut self, provider: &Provider, to: &str) -> Answer {
        let back = self.leave(provider, to);
        self.open(&back)
    }
}

/// Returns the address to which an answer sends a browser.
#[track_caller]
fn location(answer: &Answer) -> String {
    let location = answer.header("location").filter(|_| matches!(answer.status, 302 | 303));
    location.unwrap_or_else(|| panic!("{}: {}", answer.status, answer.text())).to_owned()
}

/// Returns the path of the server to which an answer sends a browser.
#[track_caller]
pub fn own_path(answer: &Answer) -> String {
    let location = location(answer);
    let path = location.strip_prefix(PUBLIC).filter(|path| path.starts_with('/'));
    path.unwrap_or_else(|| panic!("{location} is elsewhere")).to_owned()
}
