//! Sends one HTTP request per connection.

use larder_core::{Error, Result};
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

#[derive(Clone)]
pub struct HttpClient {
    pub server: SocketAddr,
    /// A guest has no token.
    pub token: Option<String>,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Response {
    /// Returns the body as JSON, or null if it is something else.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl HttpClient {
    /// Sends a request. Each of the `headers` ends with a line break.
    pub fn request(&self, method: &str, url: &str, headers: &str, body: &[u8]) -> Result<Response> {
        // A response in HTTP/1.0 is never chunked.
        let mut head = format!(
            "{method} {} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n{headers}",
            encode(url),
            self.server,
            body.len()
        );
        if let Some(token) = &self.token {
            head += &format!("Authorization: Bearer {token}\r\n");
        }

        let response = self.exchange(&[head.as_bytes(), b"\r\n", body].concat());
        let response = response.map_err(|e| Error::io("send a request", e))?;
        let status = response.split(' ').nth(1).and_then(|own| own.parse().ok());
        let (Some(status), Some((_, body))) = (status, response.split_once("\r\n\r\n")) else {
            return Err(Error::invalid(response));
        };
        let body = body.to_owned();
        Ok(Response { status, body })
    }

    pub fn post(&self, url: &str, body: &Value) -> Result<Response> {
        let headers = "Content-Type: application/json\r\n";
        self.request("POST", url, headers, body.to_string().as_bytes())
    }

    fn exchange(&self, request: &[u8]) -> io::Result<String> {
        let mut stream = TcpStream::connect(self.server)?;
        stream.write_all(request)?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

/// Escapes the only special character that the names of a history contain.
pub fn encode(url: &str) -> String {
    url.replace(' ', "%20")
}
