//! A minimal browser that keeps cookies and follows the redirects to the provider and back.

use super::provider::Provider;
use crate::support::http::{Client, TestResponse};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The public URL of the server under test.
pub const PUBLIC_URL: &str = "http://drive.example";
/// The name of the session cookie.
const SESSION_COOKIE: &str = "larder";

/// A browser.
pub struct Browser {
    server: Client,
    cookies: BTreeMap<String, String>,
}

impl Browser {
    /// Opens a browser for the server at `address`.
    pub fn new(address: SocketAddr) -> Browser {
        Browser {
            server: Client::anonymous(address),
            cookies: BTreeMap::new(),
        }
    }

    /// Opens a browser that already has a session cookie, possibly chosen by an attacker.
    pub fn with_session(address: SocketAddr, secret: &str) -> Browser {
        let cookies = BTreeMap::from([(SESSION_COOKIE.to_owned(), secret.to_owned())]);
        Browser {
            cookies,
            ..Browser::new(address)
        }
    }

    /// Returns the secret of the session, if there is one.
    pub fn session(&self) -> Option<&str> {
        self.cookies.get(SESSION_COOKIE).map(String::as_str)
    }

    /// Opens a page of the server.
    pub fn open(&mut self, path: &str) -> TestResponse {
        self.send("GET", path, "")
    }

    /// Submits a form to the server.
    pub fn submit(&mut self, path: &str, form: &str) -> TestResponse {
        self.send("POST", path, form)
    }

    fn send(&mut self, method: &str, path: &str, form: &str) -> TestResponse {
        let cookies = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let cookies = cookies.collect::<Vec<_>>().join("; ");
        let headers = [
            ("Cookie", cookies.as_str()),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ];
        let response = self
            .server
            .send(method, path, &headers, form.as_bytes())
            .expect("the server responds");
        for (_, cookie) in response
            .headers
            .iter()
            .filter(|(name, _)| name == "set-cookie")
        {
            let pair = cookie
                .split(';')
                .next()
                .and_then(|pair| pair.split_once('='));
            let (name, value) = pair.expect("the cookie has a value");
            if cookie.contains("Max-Age=0") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        response
    }

    /// Starts a login, and authenticates at the provider. Returns the callback path that the
    /// browser is redirected to.
    #[track_caller]
    pub fn authorize(&mut self, provider: &Provider, to: &str) -> String {
        let provider_url = location(&self.open(&format!("/oidc/start?to={to}")));
        let page = provider_url
            .strip_prefix(provider.url())
            .expect("the redirect goes to the provider");
        let response = Client::anonymous(provider.address())
            .send("GET", page, &[], b"")
            .expect("the server responds");
        redirect_path(&response)
    }

    /// Performs a complete login, including the callback. Returns the final response.
    #[track_caller]
    pub fn log_in(&mut self, provider: &Provider, to: &str) -> TestResponse {
        let callback = self.authorize(provider, to);
        self.open(&callback)
    }
}

/// Returns the URL that a response redirects to.
#[track_caller]
fn location(response: &TestResponse) -> String {
    let location = response
        .header("location")
        .filter(|_| matches!(response.status, 302 | 303));
    location
        .unwrap_or_else(|| panic!("{}: {}", response.status, response.text()))
        .to_owned()
}

/// Returns the server path that a response redirects to. Panics if the redirect leaves the server.
#[track_caller]
pub fn redirect_path(response: &TestResponse) -> String {
    let location = location(response);
    let path = location
        .strip_prefix(PUBLIC_URL)
        .filter(|path| path.starts_with('/'));
    path.unwrap_or_else(|| panic!("{location} is not on this server"))
        .to_owned()
}
