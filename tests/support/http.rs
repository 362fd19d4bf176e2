//! A simple HTTP/1.1 client with one persistent connection and a timeout on every operation.

use rustix::net::{self, AddressFamily, SocketType};
use serde_json::Value;
use std::io::{BufRead, BufReader, Error, ErrorKind, Read, Result, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

/// Default socket timeout. The server responds to an upload only once it is durable, which can take
/// a minute on a slow disk.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The `Content-Type` header for JSON requests.
pub const JSON: (&str, &str) = ("Content-Type", "application/json");

/// A response.
#[derive(Debug, Clone)]
pub struct TestResponse {
    /// Status code.
    pub status: u16,
    /// Header names in lower case, and values.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Vec<u8>,
}

impl TestResponse {
    /// Returns the first value of the header `name`.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns true for a 2xx status.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body. Panics unless it is JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|e| panic!("invalid JSON ({e}): {}", self.text()))
    }
}

/// A client with credentials.
pub struct Client {
    address: SocketAddr,
    authorization: String,
    stream: Option<BufReader<TcpStream>>,
    timeout: Duration,
}

impl Client {
    /// Creates a client for the server at `address`. It connects at the first request.
    pub fn new(address: SocketAddr, user: &str, password: &str) -> Client {
        let authorization = format!("Basic {}", base64(format!("{user}:{password}").as_bytes()));
        Client {
            authorization,
            ..Client::anonymous(address)
        }
    }

    /// Creates a client that authenticates with a device token.
    pub fn bearer(address: SocketAddr, token: &str) -> Client {
        Client {
            address,
            authorization: format!("Bearer {token}"),
            ..Client::anonymous(address)
        }
    }

    /// Creates a client without credentials.
    pub fn anonymous(address: SocketAddr) -> Client {
        Client {
            address,
            authorization: String::new(),
            stream: None,
            timeout: TIMEOUT,
        }
    }

    /// Points the client at a different server address.
    pub fn with_address(self, address: SocketAddr) -> Client {
        Client {
            address,
            stream: None,
            ..self
        }
    }

    /// Sets the timeout for connecting, reading and writing.
    pub fn with_timeout(self, timeout: Duration) -> Client {
        Client {
            timeout,
            stream: None,
            ..self
        }
    }

    /// Returns the value of the Authorization header.
    pub fn authorization(&self) -> &str {
        &self.authorization
    }

    /// Sends a request line and headers over a new connection. Returns the connection and the
    /// status line and headers of the first response, which may be 100 Continue. The body is left
    /// unread.
    #[track_caller]
    pub fn open(&self, request_line: &str, header_lines: &str) -> (BufReader<TcpStream>, String) {
        let Client {
            address,
            authorization,
            ..
        } = self;
        let mut stream = connect(*address).expect("the client connects");
        let auth_header = if authorization.is_empty() {
            ""
        } else {
            &format!("Authorization: {authorization}\r\n")
        };
        let head = format!(
            "{request_line} HTTP/1.1\r\nHost: {address}\r\n{auth_header}{header_lines}\r\n"
        );
        stream
            .get_mut()
            .write_all(head.as_bytes())
            .expect("the request is sent");
        let mut response = String::new();
        while !response.ends_with("\r\n\r\n") {
            assert_ne!(
                stream
                    .read_line(&mut response)
                    .expect("the server responds"),
                0,
                "{request_line}: {response}"
            );
        }
        (stream, response)
    }

    /// Sends a request and waits for the complete response. Retries once if the server has closed
    /// the reused connection, which it may do at any time. Source: RFC 9112 § 9.3.1.
    ///
    /// # Errors
    /// Any connection error. The next request reconnects.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<TestResponse> {
        let is_reused = self.stream.is_some();
        match self.send_once(method, path, headers, body, || ()) {
            Err(error) if is_reused && is_disconnect(&error) => {
                self.send_once(method, path, headers, body, || ())
            }
            response => response,
        }
    }

    /// Like [`Client::upload_with_larder`], but never retries. Calls `before_response` between
    /// sending the request and reading the response.
    ///
    /// # Errors
    /// Any connection error. The next request reconnects.
    pub fn send_once(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
        before_response: impl FnOnce(),
    ) -> Result<TestResponse> {
        if self.stream.is_none() {
            let stream = TcpStream::connect_timeout(&self.address, self.timeout)?;
            self.stream = Some(configure(stream, self.timeout)?);
        }
        let response = self.request(method, path, headers, body).and_then(|()| {
            before_response();
            let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
            read_response(stream, method == "HEAD")
        });
        let should_close = response.as_ref().map_or(true, |response| {
            response.header("connection") == Some("close")
        });
        if should_close {
            self.stream = None;
        }
        response
    }

    /// Sends a request, and panics unless it succeeds.
    #[track_caller]
    pub fn ok(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> TestResponse {
        let response = self.send(method, path, headers, body);
        let response = response.unwrap_or_else(|e| panic!("{method} {path}: {e}"));
        assert!(
            response.is_success(),
            "{method} {path}: {} {}",
            response.status,
            response.text()
        );
        response
    }

    /// Returns the value of a metric without labels.
    #[track_caller]
    pub fn metric(&mut self, name: &str) -> u64 {
        let metrics = self.ok("GET", "/metrics", &[], b"").text();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value
            .and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("no {name} in {metrics}"))
    }

    fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<()> {
        let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.address);
        if !self.authorization.is_empty() {
            head += &format!("Authorization: {}\r\n", self.authorization);
        }
        head += &format!("Content-Length: {}\r\n", body.len());
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        stream
            .get_mut()
            .write_all(&[head.as_bytes(), b"\r\n"].concat())?;
        stream.get_mut().write_all(body)
    }

    /// Sends a GET, discards the body as it arrives, and returns its length. Panics unless the
    /// request succeeds. The connection is closed afterwards.
    #[track_caller]
    pub fn drain(&mut self, path: &str) -> u64 {
        let mut drain = || {
            self.stream = Some(connect(self.address)?);
            self.request("GET", path, &[], b"")?;
            let mut stream = self.stream.take().ok_or(ErrorKind::NotConnected)?;
            let head = read_head(&mut stream)?;
            let length = head
                .header("content-length")
                .and_then(|length| length.parse().ok());
            let length = length
                .filter(|_| head.is_success())
                .ok_or_else(|| Error::other(head.text()))?;
            std::io::copy(&mut stream.take(length), &mut std::io::sink())
        };
        drain().unwrap_or_else(|e| panic!("GET {path}: {e}"))
    }
}

/// Returns true if the other side has closed the connection.
fn is_disconnect(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

/// Connects, with a timeout on connecting, reading and writing.
///
/// # Errors
/// Errors from connect(2).
pub fn connect(address: SocketAddr) -> Result<BufReader<TcpStream>> {
    configure(TcpStream::connect_timeout(&address, TIMEOUT)?, TIMEOUT)
}

/// Connects from the local address `source`, with a timeout on reading and writing.
///
/// # Errors
/// Errors from socket(2), bind(2) and connect(2).
pub fn connect_from(source: IpAddr, address: SocketAddr) -> Result<BufReader<TcpStream>> {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    net::bind(&socket, &SocketAddr::new(source, 0))?;
    net::connect(&socket, &address)?;
    configure(TcpStream::from(socket), TIMEOUT)
}

fn configure(stream: TcpStream, timeout: Duration) -> Result<BufReader<TcpStream>> {
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Reads one response, skipping any 1xx responses.
///
/// # Errors
/// `UnexpectedEof` if the connection closes early; `InvalidData` if the response is malformed.
pub fn read_response(stream: &mut impl BufRead, no_body: bool) -> Result<TestResponse> {
    let mut response = read_head(stream)?;
    if !no_body && response.status != 204 && response.status != 304 {
        response.body = body(stream, &response)?;
    }
    Ok(response)
}

/// Reads a response up to its body.
fn read_head(stream: &mut impl BufRead) -> Result<TestResponse> {
    loop {
        let status = line(stream)?;
        let code = status
            .strip_prefix("HTTP/1.1 ")
            .and_then(|rest| rest.get(..3)?.parse().ok());
        let code: u16 = code.ok_or_else(|| Error::new(ErrorKind::InvalidData, status))?;
        let mut headers = Vec::new();
        loop {
            let text = line(stream)?;
            let Some((name, value)) = text.split_once(':') else {
                break;
            };
            headers.push((name.to_lowercase(), value.trim().to_string()));
        }
        if code >= 200 {
            return Ok(TestResponse {
                status: code,
                headers,
                body: Vec::new(),
            });
        }
    }
}

fn body(stream: &mut impl BufRead, response: &TestResponse) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    if response.header("transfer-encoding") == Some("chunked") {
        loop {
            let size = line(stream)?;
            let size = usize::from_str_radix(size.split(';').next().unwrap_or_default(), 16);
            let size = size.map_err(|e| Error::new(ErrorKind::InvalidData, e))?;
            let start = body.len();
            body.resize(start + size, 0);
            stream.read_exact(&mut body[start..])?;
            line(stream)?;
            if size == 0 {
                return Ok(body);
            }
        }
    }
    match response
        .header("content-length")
        .map(|length| length.parse())
    {
        Some(Ok(length)) => {
            body.resize(length, 0);
            stream.read_exact(&mut body)?;
        }
        Some(Err(e)) => return Err(Error::new(ErrorKind::InvalidData, e)),
        None => {
            stream.read_to_end(&mut body)?;
        }
    }
    Ok(body)
}

/// Reads a line and strips the line ending.
fn line(stream: &mut impl BufRead) -> Result<String> {
    let mut bytes = Vec::new();
    stream.read_until(b'\n', &mut bytes)?;
    if bytes.pop() != Some(b'\n') {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&bytes)
        .trim_end_matches('\r')
        .to_string())
}

/// Encodes Base64. Source: RFC 4648 § 4.
pub fn base64(bytes: &[u8]) -> String {
    const CHARACTERS: &[u8; 64] =
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let word = group
            .iter()
            .fold(0u32, |word, byte| word << 8 | u32::from(*byte))
            << (8 * (3 - group.len()));
        for index in 0..4 {
            let character = CHARACTERS[(word >> (18 - 6 * index) & 63) as usize];
            text.push(if index <= group.len() {
                character.into()
            } else {
                '='
            });
        }
    }
    text
}
