//! The load generator: a blocking HTTP/1.1 client with minimal overhead.
//!
//! The client shares CPU cores with the server under test, so it parses only the status, a few
//! headers and the chunk sizes, and reads all bodies into one reused buffer.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use crate::contender::Server;

/// The size of the read buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// Bodies up to this size are sent in one write with the headers.
const COALESCE_BYTES: usize = 64 << 10;
/// Socket read and write timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(120);

/// A request body.
pub enum Body<'a> {
    /// No body.
    Empty,
    /// A body held in memory.
    Bytes(&'a [u8]),
    /// `length` bytes, generated block by block while they are sent.
    Generated {
        /// The length of the body.
        length: u64,
        /// Fills the next block.
        fill: &'a mut dyn FnMut(&mut [u8]),
    },
}

/// A response without its body.
#[derive(Debug, Clone, Copy)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The length of the body in bytes.
    pub length: u64,
}

impl HttpResponse {
    /// Turns any status but 2xx into an error.
    pub fn success(self, what: &str) -> io::Result<HttpResponse> {
        match self.status {
            200..=299 => Ok(self),
            status => Err(io::Error::other(format!(
                "{what}: unexpected status {status}"
            ))),
        }
    }
}

/// A persistent connection.
pub struct Connection {
    stream: TcpStream,
    prefix: String,
    common_headers: String,
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
    /// The Location header of the last response.
    pub location: Option<String>,
    /// The Lock-Token header of the last response.
    pub lock_token: Option<String>,
}

impl Connection {
    /// Connects to `server`.
    pub fn connect(server: &Server) -> io::Result<Connection> {
        Connection::connect_with(server, server.authorization.as_deref())
    }

    /// Connects to `server`. If `authorization` is given, it is sent as the Authorization header of
    /// every request.
    pub fn connect_with(server: &Server, authorization: Option<&str>) -> io::Result<Connection> {
        Self::open(server, server.port, authorization)
    }

    /// Connects to `server` through the link that listens on `port`.
    pub fn connect_through(server: &Server, port: u16) -> io::Result<Connection> {
        Self::open(server, port, server.authorization.as_deref())
    }

    fn open(server: &Server, port: u16, authorization: Option<&str>) -> io::Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        let mut common_headers = format!("Host: 127.0.0.1:{port}\r\n");
        if let Some(credentials) = authorization {
            common_headers += &format!("Authorization: {credentials}\r\n");
        }
        let buffer = vec![0; BUFFER_BYTES].into_boxed_slice();
        let prefix = server.url_prefix.clone();
        Ok(Connection {
            stream,
            prefix,
            common_headers,
            buffer,
            start: 0,
            end: 0,
            location: None,
            lock_token: None,
        })
    }

    /// Sends a request, reads the response and discards its body.
    pub fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &str,
        body: Body,
    ) -> io::Result<HttpResponse> {
        self.send(method, path, headers, body)?;
        self.receive(&mut |_| Ok(()))
    }

    /// Downloads `path`, streaming the body to `sink`. Returns the body's length.
    pub fn get(
        &mut self,
        path: &str,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<u64> {
        self.send("GET", path, "", Body::Empty)?;
        Ok(self.receive(sink)?.success(path)?.length)
    }

    /// Lists the folder `path` at depth 1 and appends the response to `response`.
    pub fn propfind(&mut self, path: &str, query: &[u8], response: &mut Vec<u8>) -> io::Result<()> {
        let headers = "Depth: 1\r\nContent-Type: application/xml\r\n";
        self.send("PROPFIND", path, headers, Body::Bytes(query))?;
        let received = self.receive(&mut |block| {
            response.extend_from_slice(block);
            Ok(())
        })?;
        received.success(path).map(drop)
    }

    /// Posts JSON to `path` and returns the response body.
    pub fn post_json(&mut self, path: &str, json: &str) -> io::Result<String> {
        self.send(
            "POST",
            path,
            "Content-Type: application/json\r\n",
            Body::Bytes(json.as_bytes()),
        )?;
        self.receive_text(path)
    }

    /// Sends a GET request for `path` and returns the response body.
    pub fn read_text(&mut self, path: &str) -> io::Result<String> {
        self.send("GET", path, "", Body::Empty)?;
        self.receive_text(path)
    }

    fn receive_text(&mut self, path: &str) -> io::Result<String> {
        let mut response = Vec::new();
        let received = self.receive(&mut |block| {
            response.extend_from_slice(block);
            Ok(())
        })?;
        received.success(path)?;
        String::from_utf8(response).map_err(io::Error::other)
    }

    /// Uploads `bytes` to `path`.
    pub fn put(&mut self, path: &str, bytes: &[u8]) -> io::Result<HttpResponse> {
        self.request("PUT", path, "", Body::Bytes(bytes))
    }

    /// Copies or moves the folder `from` to `to`.
    pub fn copy_or_move(&mut self, method: &str, from: &str, to: &str) -> io::Result<()> {
        let target = format!(
            "Destination: http://127.0.0.1:{}{}{to}\r\n",
            self.stream.peer_addr()?.port(),
            self.prefix
        );
        self.request(method, from, &target, Body::Empty)?
            .success(method)
            .map(drop)
    }

    fn send(&mut self, method: &str, path: &str, headers: &str, body: Body) -> io::Result<()> {
        let length = match &body {
            Body::Empty => 0,
            Body::Bytes(bytes) => bytes.len() as u64,
            Body::Generated { length, .. } => *length,
        };
        // Larder's API, share links and metrics are not under the WebDAV prefix.
        let is_outside_webdav =
            path.starts_with("/api/") || path.starts_with("/s/") || path == "/metrics";
        let prefix = if is_outside_webdav { "" } else { &self.prefix };
        let mut request = format!(
            "{method} {prefix}{path} HTTP/1.1\r\n{}{headers}",
            self.common_headers
        )
        .into_bytes();
        if length > 0 || method == "PUT" {
            write!(request, "Content-Length: {length}\r\n")?;
        }
        request.extend_from_slice(b"\r\n");
        match body {
            Body::Empty => self.stream.write_all(&request),
            Body::Bytes(bytes) if bytes.len() <= COALESCE_BYTES => {
                request.extend_from_slice(bytes);
                self.stream.write_all(&request)
            }
            Body::Bytes(bytes) => {
                self.stream.write_all(&request)?;
                bytes
                    .chunks(BUFFER_BYTES)
                    .try_for_each(|block| self.stream.write_all(block))
            }
            Body::Generated { length, fill } => {
                self.stream.write_all(&request)?;
                let mut remaining = length;
                while remaining > 0 {
                    let block = &mut self.buffer[..remaining.min(BUFFER_BYTES as u64) as usize];
                    fill(block);
                    self.stream.write_all(block)?;
                    remaining -= block.len() as u64;
                }
                Ok(())
            }
        }
    }

    fn receive(
        &mut self,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<HttpResponse> {
        let head = self.read_head()?;
        let malformed = || io::Error::other("malformed response");
        let status: u16 = head
            .get(9..12)
            .and_then(|s| s.parse().ok())
            .ok_or_else(malformed)?;
        let field = |name: &str| {
            head.lines().find_map(|line| {
                let (start, value) = line.split_at_checked(name.len())?;
                start.eq_ignore_ascii_case(name).then(|| value.trim())
            })
        };
        self.location = field("location:").map(str::to_owned);
        self.lock_token = field("lock-token:").map(str::to_owned);
        if status == 204 || status == 304 {
            return Ok(HttpResponse { status, length: 0 });
        }
        if let Some(length) = field("content-length:") {
            let length = length.parse().map_err(|_| malformed())?;
            self.read_exact(length, sink)?;
            return Ok(HttpResponse { status, length });
        }
        if field("transfer-encoding:").is_none() {
            return Err(malformed());
        }
        let mut length = 0;
        loop {
            let line = self.read_line()?;
            let size = line.split(';').next().unwrap_or_default().trim();
            let size = u64::from_str_radix(size, 16).map_err(|_| malformed())?;
            self.read_exact(size, sink)?;
            self.read_line()?;
            if size == 0 {
                return Ok(HttpResponse { status, length });
            }
            length += size;
        }
    }

    /// Reads the header lines, up to the empty line.
    fn read_head(&mut self) -> io::Result<String> {
        let mut head = String::new();
        loop {
            let line = self.read_line()?;
            if line.is_empty() {
                return Ok(head);
            }
            head += &line;
            head.push('\n');
        }
    }

    fn read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        loop {
            let buffered = &self.buffer[self.start..self.end];
            if let Some(at) = buffered.iter().position(|b| *b == b'\n') {
                line.extend_from_slice(&buffered[..at]);
                self.start += at + 1;
                if line.last() == Some(&b'\r') {
                    line.pop();
                }
                return String::from_utf8(line).map_err(io::Error::other);
            }
            line.extend_from_slice(buffered);
            self.refill(BUFFER_BYTES)?;
        }
    }

    /// Passes exactly `length` bytes to `sink`.
    fn read_exact(
        &mut self,
        length: u64,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut remaining = length;
        while remaining > 0 {
            if self.start == self.end {
                self.refill(remaining.min(BUFFER_BYTES as u64) as usize)?;
            }
            let take = remaining.min((self.end - self.start) as u64) as usize;
            sink(&self.buffer[self.start..self.start + take])?;
            self.start += take;
            remaining -= take as u64;
        }
        Ok(())
    }

    fn refill(&mut self, max_bytes: usize) -> io::Result<()> {
        self.start = 0;
        self.end = 0;
        self.end = self.stream.read(&mut self.buffer[..max_bytes])?;
        if self.end == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the server closed the connection",
            ));
        }
        Ok(())
    }
}

impl Server {
    /// Returns true if the server responds successfully to an authenticated request for its root.
    pub fn is_responding(&self) -> bool {
        let probe = |mut http: Connection| http.request("OPTIONS", "/", "", Body::Empty);
        Connection::connect(self)
            .and_then(probe)
            .is_ok_and(|response| response.status < 300)
    }
}

/// Runs `work` on `clients` concurrent connections. Returns the seconds until the last client
/// finishes, excluding connection setup.
pub fn run_concurrently<F>(server: &Server, clients: usize, work: F) -> io::Result<f64>
where
    F: Fn(usize, &mut Connection) -> io::Result<()> + Sync,
{
    run_on(
        (0..clients)
            .map(|_| Connection::connect(server))
            .collect::<io::Result<_>>()?,
        work,
    )
}

/// Like `run_concurrently`, but uses existing connections.
pub fn run_on<F>(connections: Vec<Connection>, work: F) -> io::Result<f64>
where
    F: Fn(usize, &mut Connection) -> io::Result<()> + Sync,
{
    let ready = Barrier::new(connections.len() + 1);
    let work = &work;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (index, mut connection) in connections.into_iter().enumerate() {
            let ready = &ready;
            threads.push(scope.spawn(move || {
                ready.wait();
                work(index, &mut connection)
            }));
        }
        ready.wait();
        let start = Instant::now();
        for thread in threads {
            thread
                .join()
                .map_err(|_| io::Error::other("a client thread panicked"))??;
        }
        Ok(start.elapsed().as_secs_f64())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// Serves the requests on one connection with `responses`, a few bytes at a time.
    fn with_fake_server(responses: &'static [&'static str], client: impl FnOnce(&mut Connection)) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("the address is bound");
        let stream = TcpStream::connect(listener.local_addr().expect("it is known"))
            .expect("the client connects");
        let buffer = vec![0; BUFFER_BYTES].into_boxed_slice();
        let prefix = String::new();
        let common_headers = String::new();
        let mut http = Connection {
            stream,
            prefix,
            common_headers,
            buffer,
            start: 0,
            end: 0,
            location: None,
            lock_token: None,
        };
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("the client connects");
            stream.set_nodelay(true).expect("TCP_NODELAY is set");
            for response in responses {
                let mut request = [0; 1024];
                assert!(stream.read(&mut request).expect("the request is read") > 0);
                response
                    .as_bytes()
                    .chunks(3)
                    .for_each(|block| stream.write_all(block).expect("the response is sent"));
            }
        });
        client(&mut http);
        drop(http);
        server.join().expect("the server does not panic");
    }

    #[test]
    fn bodies_are_read_to_their_declared_end() {
        let responses = &[
            // Byte offset 15, the length of "content-length:", falls in the middle of a character
            // in this line.
            "HTTP/1.1 200 OK\r\nX-File-Name: aé\r\ncontent-length: 4\r\n\r\nbody",
            "HTTP/1.1 207 Multi\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\nA;x=y\r\n0123456789\r\n\
             0\r\n\r\n",
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\nno",
        ];
        with_fake_server(responses, |http| {
            let mut seen = Vec::new();
            let mut keep = |block: &[u8]| {
                seen.extend_from_slice(block);
                Ok(())
            };
            assert_eq!(
                http.get("/a", &mut keep)
                    .expect("the whole response is read"),
                4
            );
            assert_eq!(
                http.get("/b", &mut keep)
                    .expect("the chunked response is read"),
                13
            );
            assert_eq!(
                http.put("/c", b"x")
                    .expect("the empty response is read")
                    .status,
                204
            );
            assert!(http.get("/d", &mut |_| Ok(())).is_err());
            assert_eq!(seen, b"bodyabc0123456789");
        });
    }
}
