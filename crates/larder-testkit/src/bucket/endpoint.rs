//! As much of S3 over HTTP as a copy uses, on objects in memory. Each connection has a thread.

use super::{Bucket, Engine};
use crate::objects::MemoryObjects;
use bytes::Bytes;
use larder_store::log::copy::Objects;
use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How often the listener is checked. It cannot block: its address may be gone when it has to end.
const LOOK: Duration = Duration::from_millis(5);

pub(super) struct Endpoint {
    address: SocketAddr,
    objects: MemoryObjects,
    running: Option<(Arc<Run>, JoinHandle<()>)>,
}

/// The time from a start to the next kill.
struct Run {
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
    /// Lines, each with its end.
    headers: String,
    body: Bytes,
}

impl Endpoint {
    pub(super) fn new(address: SocketAddr, objects: MemoryObjects) -> Self {
        let mut endpoint = Self { address, objects, running: None };
        endpoint.start();
        endpoint
    }
}

impl Engine for Endpoint {
    fn start(&mut self) {
        let listener = TcpListener::bind(self.address).expect("the port is free");
        listener.set_nonblocking(true).expect("the socket is open");
        let run =
            Arc::new(Run { objects: self.objects.clone(), state: Mutex::default(), changed: Condvar::new() });
        self.running = Some((Arc::clone(&run), std::thread::spawn(move || run.listen(&listener))));
    }

    fn kill(&mut self) {
        let Some((run, thread)) = self.running.take() else { return };
        run.state.lock().is_killed = true;
        run.changed.notify_all();
        thread.join().expect("the listener does not panic");
        for connection in run.state.lock().connections.values() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        let Some((run, _)) = &self.running else { return };
        run.state.lock().is_paused = is_paused;
        run.changed.notify_all();
    }
}

impl Run {
    fn listen(self: Arc<Self>, listener: &TcpListener) {
        while self.go_on().is_ok() {
            let Ok((stream, peer)) = listener.accept() else {
                self.changed.wait_for(&mut self.state.lock(), LOOK);
                continue;
            };
            let stream = Arc::new(stream);
            self.state.lock().connections.insert(peer, Arc::clone(&stream));
            let run = Arc::clone(&self);
            std::thread::spawn(move || {
                let _ = run.serve(&stream);
                run.state.lock().connections.remove(&peer);
            });
        }
    }

    /// Waits while the store is paused, and fails if it was killed.
    fn go_on(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_paused && !state.is_killed);
        if state.is_killed { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        while let Some(request) = read_request(&mut reader) {
            self.go_on()?;
            let Response { status, headers, body } = self.answer(request);
            self.go_on()?;
            let head = format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\n{headers}\r\n", body.len());
            stream.write_all(head.as_bytes())?;
            stream.write_all(&body)?;
        }
        Ok(())
    }

    fn answer(&self, request: Request) -> Response {
        let (path, query) = request.target.split_once('?').unwrap_or_default();
        if !query.contains(&format!("X-Amz-Credential={}%2F", Bucket::KEY_ID)) {
            return refusal(403, "InvalidAccessKeyId");
        }
        if !query.contains(&format!("%2F{}%2Fs3%2F", Bucket::REGION)) {
            return refusal(400, "AuthorizationQueryParametersError");
        }
        let Some(name) = path.strip_prefix(&format!("/{}/", Bucket::NAME)) else {
            return refusal(404, "NoSuchBucket");
        };
        let plain = |status, body| Response { status, headers: String::new(), body };
        let answer = match request.method.as_str() {
            "PUT" => self.objects.put(name, request.body.into()).map(|()| plain(200, Bytes::new())),
            "DELETE" => self.objects.delete(name).map(|()| plain(204, Bytes::new())),
            "GET" => self.objects.get(name, request.range.clone()).map(|body| match (body, request.range) {
                (None, _) => refusal(404, "NoSuchKey"),
                (Some(body), None) => plain(200, body),
                (Some(body), Some(_)) if body.is_empty() => refusal(416, "InvalidRange"),
                (Some(body), Some(Range { start, .. })) => {
                    let last = start + body.len() as u64 - 1;
                    Response {
                        status: 206,
                        headers: format!("content-range: bytes {start}-{last}/*\r\n"),
                        body,
                    }
                }
            }),
            _ => Ok(refusal(501, "NotImplemented")),
        };
        answer.unwrap_or_else(|_| refusal(503, "SlowDown"))
    }
}

/// Returns `None` if the connection ends before a whole request.
fn read_request(reader: &mut impl BufRead) -> Option<Request> {
    let mut lines = reader.by_ref().lines();
    let first = lines.next()?.ok()?;
    let mut words = first.split(' ').map(str::to_owned);
    let mut request = Request { method: words.next()?, target: words.next()?, ..Request::default() };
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

fn refusal(status: u16, code: &str) -> Response {
    let body = format!("<Error><Code>{code}</Code><Region>{}</Region></Error>", Bucket::REGION);
    Response { status, headers: String::new(), body: body.into() }
}
