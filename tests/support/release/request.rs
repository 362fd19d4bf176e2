//! Sends single requests to a fixture's server, which may use TLS.

use crate::support::http::{self, TestResponse, base64, read_response};
use crate::support::server::PASSWORD;
use larder_http::client::tls_builder;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

/// The address of every server in a fixture, which logins have recorded.
pub const ADDRESS: &str = "127.0.0.1:19150";

/// Who sends a request.
#[derive(Clone, Copy, Debug)]
pub enum Login<'a> {
    Nobody,
    /// A user with the password that the fixture script derives from the name.
    User(&'a str),
    /// A user with an app password or a token.
    Secret(&'a str, &'a str),
    /// Like `User`, with the code of a second factor.
    WithCode(&'a str, &'a str),
}

impl Login<'_> {
    fn headers(self) -> String {
        match self {
            Login::Nobody => String::new(),
            Login::User("admin") => Login::Secret("admin", PASSWORD).headers(),
            Login::User(user) => Login::Secret(user, &format!("the password of {user}")).headers(),
            Login::Secret(user, secret) => {
                let credentials = base64(format!("{user}:{secret}").as_bytes());
                format!("Authorization: Basic {credentials}\r\n")
            }
            Login::WithCode(user, code) => {
                format!("{}Larder-Code: {code}\r\n", Login::User(user).headers())
            }
        }
    }
}

/// A client of the server at [`ADDRESS`].
pub struct Endpoint(Option<Arc<ClientConfig>>);

impl Endpoint {
    /// Returns a client that uses plain HTTP.
    pub fn plain() -> Endpoint {
        Endpoint(None)
    }

    /// Returns a client that trusts only the certificate in this file.
    pub fn trusting(certificate: &str) -> Endpoint {
        let certificate = CertificateDer::from_pem_file(certificate).expect("the file is read");
        let mut roots = RootCertStore::empty();
        roots.add(certificate).expect("the certificate is valid");
        let builder = tls_builder().expect("TLS is available");
        let config = builder.with_root_certificates(roots);
        Endpoint(Some(Arc::new(config.with_no_client_auth())))
    }

    /// Sends a request on a new connection.
    #[track_caller]
    pub fn send(&self, login: Login, method: &str, path: &str, body: &str) -> TestResponse {
        let headers = if method == "PROPFIND" {
            "Depth: 1\r\n"
        } else {
            ""
        };
        self.send_with(login, method, path, headers, body)
    }

    /// Like [`Endpoint::send`], with further `headers`, each of which ends in a line break.
    #[track_caller]
    pub fn send_with(
        &self,
        login: Login,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> TestResponse {
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {ADDRESS}\r\n{}{headers}Content-Length: {}\r\n\r\n{body}",
            login.headers(),
            body.len()
        );
        let address: SocketAddr = ADDRESS.parse().expect("the address is valid");
        let socket = http::connect(address).expect("the server accepts connections");
        let socket = socket.into_inner();

        let response = match &self.0 {
            None => exchange(socket, &request),
            Some(config) => {
                let tls = ClientConnection::new(config.clone(), address.ip().into());
                let tls = tls.expect("the configuration is valid");
                exchange(StreamOwned::new(tls, socket), &request)
            }
        };
        response.unwrap_or_else(|e| panic!("{method} {path}: {e}"))
    }

    /// Sends a GET request, and panics unless it succeeds.
    #[track_caller]
    pub fn get(&self, login: Login, path: &str) -> TestResponse {
        let response = self.send(login, "GET", path, "");
        let (status, text) = (response.status, response.text());
        assert_eq!(status, 200, "{path} as {login:?}: {text}");
        response
    }

    /// Returns the status of a request without a body.
    #[track_caller]
    pub fn status(&self, login: Login, method: &str, path: &str) -> u16 {
        self.send(login, method, path, "").status
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> std::io::Result<TestResponse> {
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    read_response(&mut BufReader::new(stream), false)
}
