//! A minimal S3 server that keeps its objects in memory. It implements only the requests that
//! backups use, with one thread per connection.

use super::{Bucket, BucketServer};
use crate::objects::MemoryObjects;
use bytes::Bytes;
use larder_store::log::backup::ObjectStore;
use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the listener is polled. It must not block in `accept`, because waking it would require
/// a connection to its address, which may no longer exist when it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Endpoint {
    address: SocketAddr,
    objects: MemoryObjects,
    running: Option<(Arc<RunningServer>, JoinHandle<()>)>,
}

/// The state of the server between one start and the next kill.
struct RunningServer {
    objects: MemoryObjects,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_paused: bool,
    is_killed: bool,
    connections: HashMap<SocketAddr, Arc<TcpStream>>,
}

#[derive(Default)]
struct Request {
    method: String,
    target: String,
    range: Option<Range<u64>>,
    body: Vec<u8>,
}

struct Response {
    status: u16,
    /// Header lines, each including its line ending.
    headers: String,
    body: Bytes,
}

impl Endpoint {
    pub(super) fn new(address: SocketAddr, objects: MemoryObjects) -> Self {
        let mut endpoint = Self {
            address,
            objects,
            running: None,
        };
        endpoint.start();
        endpoint
    }
}

impl BucketServer for Endpoint {
    fn start(&mut self) {
        let listener = TcpListener::bind(self.address).expect("the port is free");
        listener.set_nonblocking(true).expect("the socket is open");
        let server = Arc::new(RunningServer {
            objects: self.objects.clone(),
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        self.running = Some((
            Arc::clone(&server),
            std::thread::spawn(move || server.listen(&listener)),
        ));
    }

    fn kill(&mut self) {
        let Some((server, thread)) = self.running.take() else {
            return;
        };
        server.state.lock().is_killed = true;
        server.changed.notify_all();
        thread.join().expect("the listener does not panic");
        for connection in server.state.lock().connections.values() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        let Some((server, _)) = &self.running else {
            return;
        };
        server.state.lock().is_paused = is_paused;
        server.changed.notify_all();
    }
}

impl RunningServer {
    fn listen(self: Arc<Self>, listener: &TcpListener) {
        while self.wait_while_paused().is_ok() {
            let Ok((stream, peer)) = listener.accept() else {
                self.changed.wait_for(&mut self.state.lock(), POLL_INTERVAL);
                continue;
            };
            let stream = Arc::new(stream);
            self.state
                .lock()
                .connections
                .insert(peer, Arc::clone(&stream));
            let server = Arc::clone(&self);
            std::thread::spawn(move || {
                let _ = server.serve(&stream);
                server.state.lock().connections.remove(&peer);
            });
        }
    }

    /// Waits while the store is paused, and fails if it was killed.
    fn wait_while_paused(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        self.changed
            .wait_while(&mut state, |state| state.is_paused && !state.is_killed);
        if state.is_killed {
            Err(io::ErrorKind::ConnectionAborted.into())
        } else {
            Ok(())
        }
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        while let Some(request) = read_request(&mut reader) {
            self.wait_while_paused()?;
            let Response {
                status,
                headers,
                body,
            } = self.handle(request);
            self.wait_while_paused()?;
            let head = format!(
                "HTTP/1.1 {status} \r\ncontent-length: {}\r\n{headers}\r\n",
                body.len()
            );
            stream.write_all(head.as_bytes())?;
            stream.write_all(&body)?;
        }
        Ok(())
    }

    fn handle(&self, request: Request) -> Response {
        let (path, query) = request.target.split_once('?').unwrap_or_default();
        if !query.contains(&format!("X-Amz-Credential={}%2F", Bucket::KEY_ID)) {
            return rejection(403, "InvalidAccessKeyId");
        }
        if !query.contains(&format!("%2F{}%2Fs3%2F", Bucket::REGION)) {
            return rejection(400, "AuthorizationQueryParametersError");
        }
        let Some(name) = path.strip_prefix(&format!("/{}/", Bucket::NAME)) else {
            return rejection(404, "NoSuchBucket");
        };
        let response_with = |status, body| Response {
            status,
            headers: String::new(),
            body,
        };
        let handle = match request.method.as_str() {
            "PUT" => self
                .objects
                .put(name, request.body.into())
                .map(|()| response_with(200, Bytes::new())),
            "DELETE" => self
                .objects
                .delete(name)
                .map(|()| response_with(204, Bytes::new())),
            "GET" => self.objects.get(name, request.range.clone()).map(|body| {
                match (body, request.range) {
                    (None, _) => rejection(404, "NoSuchKey"),
                    (Some(body), None) => response_with(200, body),
                    (Some(body), Some(_)) if body.is_empty() => rejection(416, "InvalidRange"),
                    (Some(body), Some(Range { start, .. })) => {
                        let last = start + body.len() as u64 - 1;
                        Response {
                            status: 206,
                            headers: format!("content-range: bytes {start}-{last}/*\r\n"),
                            body,
                        }
                    }
                }
            }),
            _ => Ok(rejection(501, "NotImplemented")),
        };
        handle.unwrap_or_else(|_| rejection(503, "SlowDown"))
    }
}

/// Reads one request. Returns `None` if the connection closes before the request is complete.
fn read_request(reader: &mut impl BufRead) -> Option<Request> {
    let mut lines = reader.by_ref().lines();
    let first = lines.next()?.ok()?;
    let mut fields = first.split(' ').map(str::to_owned);
    let mut request = Request {
        method: fields.next()?,
        target: fields.next()?,
        ..Request::default()
    };
    while let Some((name, value)) = lines.next()?.ok()?.to_ascii_lowercase().split_once(": ") {
        if name == "content-length" {
            request.body = vec![0; value.parse().ok()?];
        } else if name == "range" {
            let (first, last) = value.strip_prefix("bytes=")?.split_once('-')?;
            request.range = Some(first.parse().ok()?..last.parse::<u64>().ok()? + 1);
        }
    }
    reader.read_exact(&mut request.body).ok()?;
    Some(request)
}

fn rejection(status: u16, code: &str) -> Response {
    let body = format!(
        "<Error><Code>{code}</Code><Region>{}</Region></Error>",
        Bucket::REGION
    );
    Response {
        status,
        headers: String::new(),
        body: body.into(),
    }
}
