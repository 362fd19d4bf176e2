//! A simple HTTP/1.1 client with one persistent connection and a limit on every wait.

use rustix::net::{self, AddressFamily, SocketType};
use serde_json::Value;
use std::io::{BufRead, BufReader, Error, ErrorKind, Read, Result, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

/// Maximum time to wait for any byte. An upload is answered when it is durable, and a slow disk may need a
/// minute for that.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// The header of a request with JSON.
pub const JSON: (&str, &str) = ("Content-Type", "application/json");

/// A response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Status code.
    pub status: u16,
    /// Header names in lower case, and values.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: Vec<u8>,
}

impl Answer {
    /// Returns the first value of the header `name`.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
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
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("invalid JSON ({e}): {}", self.text()))
    }
}

/// A client with credentials.
pub struct Client {
    address: SocketAddr,
    authorization: String,
    stream: Option<BufReader<TcpStream>>,
    patience: Duration,
}

impl Client {
    /// Creates a client for the server at `address`. It connects at the first request.
    pub fn new(address: SocketAddr, user: &str, password: &str) -> Client {
        let authorization = format!("Basic {}", base64(format!("{user}:{password}").as_bytes()));
        Client { authorization, ..Client::anonymous(address) }
    }

    /// Creates a client with the token of a device.
    pub fn bearer(address: SocketAddr, token: &str) -> Client {
        Client { address, authorization: format!("Bearer {token}"), ..Client::anonymous(address) }
    }

    /// Creates a client without credentials.
    pub fn anonymous(address: SocketAddr) -> Client {
        Client { address, authorization: String::new(), stream: None, patience: PATIENCE }
    }

    /// Returns the same client for a server at another address.
    pub fn moved(self, address: SocketAddr) -> Client {
        Client { address, stream: None, ..self }
    }

    /// Returns the same client, which waits at most this long for a connection or a byte.
    pub fn impatient(self, patience: Duration) -> Client {
        Client { patience, stream: None, ..self }
    }

    /// Returns the value of the Authorization header.
    pub fn authorization(&self) -> &str {
        &self.authorization
    }

    /// Sends the head of a request over a new connection. Returns the connection after the head of the first
    /// answer, which may be 100 Continue, and that head.
    #[track_caller]
    pub fn open(&self, line: &str, fields: &str) -> (BufReader<TcpStream>, String) {
        let Client { address, authorization, .. } = self;
        let mut stream = connect(*address).expect("the client connects");
        let own = if authorization.is_empty() { "" } else { &format!("Authorization: {authorization}\r\n") };
        let head = format!("{line} HTTP/1.1\r\nHost: {address}\r\n{own}{fields}\r\n");
        stream.get_mut().write_all(head.as_bytes()).expect("the request is sent");
        let mut answer = String::new();
        while !answer.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut answer).expect("the server answers"), 0, "{line}: {answer}");
        }
        (stream, answer)
    }

    /// Sends a request and waits for the complete response. Sends it again if the server has closed the
    /// connection of an earlier one, as it may at any time. Source: RFC 9112 § 9.3.1.
    ///
    /// # Errors
    /// Errors of the connection. The next request opens a new one.
    pub fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Answer> {
        let is_kept = self.stream.is_some();
        match self.send_once(method, path, headers, body, || ()) {
            Err(error) if is_kept && is_end(&error) => self.send_once(method, path, headers, body, || ()),
            answer => answer,
        }
    }

    /// Does the same as [`Client::send`], but never sends the request again. Calls `meanwhile` when the
    /// request is on its way.
    ///
    /// # Errors
    /// Errors of the connection. The next request opens a new one.
    pub fn send_once(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
        meanwhile: impl FnOnce(),
    ) -> Result<Answer> {
        if self.stream.is_none() {
            let stream = TcpStream::connect_timeout(&self.address, self.patience)?;
            self.stream = Some(ready(stream, self.patience)?);
        }
        let answer = self.request(method, path, headers, body).and_then(|()| {
            meanwhile();
            let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
            read_answer(stream, method == "HEAD")
        });
        let close = answer.as_ref().map_or(true, |answer| answer.header("connection") == Some("close"));
        if close {
            self.stream = None;
        }
        answer
    }

    /// Sends a request, and panics unless it succeeds.
    #[track_caller]
    pub fn ok(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        let answer = self.send(method, path, headers, body);
        let answer = answer.unwrap_or_else(|e| panic!("{method} {path}: {e}"));
        assert!(answer.is_success(), "{method} {path}: {} {}", answer.status, answer.text());
        answer
    }

    /// Returns the value of a metric without labels.
    #[track_caller]
    pub fn metric(&mut self, name: &str) -> u64 {
        let metrics = self.ok("GET", "/metrics", &[], b"").text();
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {metrics}"))
    }

    fn request(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Result<()> {
        let stream = self.stream.as_mut().ok_or(ErrorKind::NotConnected)?;
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.address);
        if !self.authorization.is_empty() {
            head += &format!("Authorization: {}\r\n", self.authorization);
        }
        head += &format!("Content-Length: {}\r\n", body.len());
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        stream.get_mut().write_all(&[head.as_bytes(), b"\r\n"].concat())?;
        stream.get_mut().write_all(body)
    }

    /// Sends a GET, drops the body as it arrives, and returns its length. Panics unless the request succeeds.
    /// The connection is closed afterwards.
    #[track_caller]
    pub fn drain(&mut self, path: &str) -> u64 {
        let mut drain = || {
            self.stream = Some(connect(self.address)?);
            self.request("GET", path, &[], b"")?;
            let mut stream = self.stream.take().ok_or(ErrorKind::NotConnected)?;
            let head = read_head(&mut stream)?;
            let length = head.header("content-length").and_then(|length| length.parse().ok());
            let length = length.filter(|_| head.is_success()).ok_or_else(|| Error::other(head.text()))?;
            std::io::copy(&mut stream.take(length), &mut std::io::sink())
        };
        drain().unwrap_or_else(|e| panic!("GET {path}: {e}"))
    }
}

/// Returns true if the other side has closed the connection.
fn is_end(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Connects, with a limit on all waits.
///
/// # Errors
/// Errors from connect(2).
pub fn connect(address: SocketAddr) -> Result<BufReader<TcpStream>> {
    ready(TcpStream::connect_timeout(&address, PATIENCE)?, PATIENCE)
}

/// Connects from the local address `source`, with a limit on all waits.
///
/// # Errors
/// Errors from socket(2), bind(2) and connect(2).
pub fn connect_from(source: IpAddr, address: SocketAddr) -> Result<BufReader<TcpStream>> {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    net::bind(&socket, &SocketAddr::new(source, 0))?;
    net::connect(&socket, &address)?;
    ready(TcpStream::from(socket), PATIENCE)
}

fn ready(stream: TcpStream, patience: Duration) -> Result<BufReader<TcpStream>> {
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Reads one response, and skips 1xx ones.
///
/// # Errors
/// `UnexpectedEof` if the connection ends early; `InvalidData` if it is not a response.
pub fn read_answer(stream: &mut impl BufRead, no_body: bool) -> Result<Answer> {
    let mut answer = read_head(stream)?;
    if !no_body && answer.status != 204 && answer.status != 304 {
        answer.body = body(stream, &answer)?;
    }
    Ok(answer)
}

/// Reads a response up to its body.
fn read_head(stream: &mut impl BufRead) -> Result<Answer> {
    loop {
        let status = line(stream)?;
        let code = status.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
        let code: u16 = code.ok_or_else(|| Error::new(ErrorKind::InvalidData, status))?;
        let mut headers = Vec::new();
        loop {
            let text = line(stream)?;
            let Some((name, value)) = text.split_once(':') else { break };
            headers.push((name.to_lowercase(), value.trim().to_string()));
        }
        if code >= 200 {
            return Ok(Answer { status: code, headers, body: Vec::new() });
        }
    }
}

fn body(stream: &mut impl BufRead, answer: &Answer) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    if answer.header("transfer-encoding") == Some("chunked") {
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
    match answer.header("content-length").map(|length| length.parse()) {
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

/// Reads a line, and returns it without its end.
fn line(stream: &mut impl BufRead) -> Result<String> {
    let mut bytes = Vec::new();
    stream.read_until(b'\n', &mut bytes)?;
    if bytes.pop() != Some(b'\n') {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&bytes).trim_end_matches('\r').to_string())
}

/// Encodes Base64. Source: RFC 4648 § 4.
pub fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let word =
            group.iter().fold(0u32, |word, byte| word << 8 | u32::from(*byte)) << (8 * (3 - group.len()));
        for place in 0..4 {
            let letter = LETTERS[(word >> (18 - 6 * place) & 63) as usize];
            text.push(if place <= group.len() { letter.into() } else { '=' });
        }
    }
    text
}
