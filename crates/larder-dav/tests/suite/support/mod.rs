//! Test support: a WebDAV server with an in-memory store on a free port, and a client that writes
//! raw requests.

#![allow(dead_code, reason = "each test file uses only some of the helpers")]

use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use larder_core::{DrivePath, Node, Role, Timestamp};
use larder_dav::{Body, DavService, DavSettings, User};
use larder_drive::{Actor, Clock, Drive, DriveDeps, Frontend};
use larder_store::KvCatalog;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_testkit::faulty::{Faults, Faulty};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// 2026-01-01T00:00:00Z.
pub const START_S: i64 = 1_767_225_600;
/// Timeout for an expected response.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Fills `bytes` with pseudo-random data, the same in each run.
pub fn noise(bytes: &mut [u8]) {
    static STATE: AtomicU64 = AtomicU64::new(1);
    for byte in bytes {
        let mut z = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        *byte = (z ^ (z >> 27)) as u8;
    }
}

/// Decompresses a gzip stream using the `gzip` command.
pub fn gunzip(bytes: Vec<u8>) -> Vec<u8> {
    let mut gzip = Command::new("gzip");
    let mut gzip = gzip
        .arg("-dc")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("gzip starts");
    let mut input = gzip.stdin.take().expect("the input is piped");
    let sender = std::thread::spawn(move || input.write_all(&bytes));
    let done = gzip.wait_with_output().expect("gzip exits");
    sender
        .join()
        .expect("no panic")
        .expect("gzip reads everything");
    assert!(done.status.success(), "an invalid gzip stream");
    done.stdout
}

type MemoryStore = (Arc<MemoryChunks>, Arc<KvCatalog>);

/// Returns an empty catalog.
fn empty_catalog(clock: &Clock) -> KvCatalog {
    KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("an empty index opens")
}

pub struct Server {
    pub addr: SocketAddr,
    pub drive: Arc<Drive>,
    pub clock: Clock,
    /// The store, which survives a restart.
    store: Option<MemoryStore>,
    _runtime: tokio::runtime::Runtime,
}

impl Server {
    pub fn start() -> Self {
        Self::with_role(Role::Owner)
    }

    pub fn with_role(role: Role) -> Self {
        let clock = Clock::manual(Timestamp::new(START_S, 0));
        let settings = DavSettings::home(0, 0, noise);
        let memory = (
            Arc::new(MemoryChunks::default()),
            Arc::new(empty_catalog(&clock)),
        );
        Self::with_store(memory, clock, settings, role)
    }

    /// Starts a server whose store fails according to `faults`. This server cannot be restarted.
    pub fn with_faults(faults: &Faults) -> Self {
        let clock = Clock::manual(Timestamp::new(START_S, 0));
        let deps = DriveDeps {
            chunks: Arc::new(Faulty::new(MemoryChunks::default(), faults.clone())),
            catalog: Arc::new(Faulty::new(empty_catalog(&clock), faults.clone())),
            clock,
            random: noise,
        };
        Self::with_deps(deps, None, DavSettings::home(0, 0, noise), Role::Owner)
    }

    /// Starts a new drive and a new service over the same store, as a restart does.
    pub fn restart(&self) -> Self {
        let store = self
            .store
            .clone()
            .expect("only servers without faults can restart");
        Self::with_store(
            store,
            self.clock.clone(),
            DavSettings::home(0, 0, noise),
            Role::Owner,
        )
    }

    fn with_store(memory: MemoryStore, clock: Clock, settings: DavSettings, role: Role) -> Self {
        let (chunks, catalog) = memory.clone();
        let deps = DriveDeps {
            chunks,
            catalog,
            clock,
            random: noise,
        };
        Self::with_deps(deps, Some(memory), settings, role)
    }

    fn with_deps(
        deps: DriveDeps,
        memory: Option<MemoryStore>,
        settings: DavSettings,
        role: Role,
    ) -> Self {
        let drive = Drive::open(deps, Default::default()).expect("the drive opens");
        let service = DavService::new(drive.clone(), settings);
        Server {
            store: memory,
            ..Self::with_service(service, drive, role)
        }
    }

    /// Starts a server that handles requests with `service`. `drive` is the drive of the project
    /// `home`.
    pub fn with_service(service: DavService, drive: Arc<Drive>, role: Role) -> Self {
        Self::with_handler(drive, move |request| {
            let service = service.clone();
            let user = User {
                name: "ann".to_owned(),
                role,
                may_star: true,
                device: None,
            };
            async move { service.handle(request, user).await }
        })
    }

    /// Starts a server that handles requests with `handler`. `drive` is the drive that tests
    /// inspect.
    pub fn with_handler<F>(
        drive: Arc<Drive>,
        handler: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let clock = drive.clock().clone();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("the runtime starts");
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .expect("a free port");
        let addr = listener.local_addr().expect("the address is bound");
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let handler = handler.clone();
                let service = hyper::service::service_fn(move |request| {
                    let pending = handler(request);
                    async move { Ok::<_, !>(pending.await) }
                });
                let _ = stream.set_nodelay(true);
                let connection = hyper::server::conn::http1::Builder::new();
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Server {
            addr,
            drive,
            clock,
            store: None,
            _runtime: runtime,
        }
    }

    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.addr).expect("the server listens");
        stream
            .set_read_timeout(Some(TIMEOUT))
            .expect("the timeout is set");
        stream
    }

    /// Sends raw bytes and reads responses until the server closes the connection.
    pub fn raw(&self, request: impl AsRef<[u8]>) -> Vec<u8> {
        let mut stream = self.connect();
        stream
            .write_all(request.as_ref())
            .expect("the data is sent");
        let mut response = Vec::new();
        // Treat a connection reset as the end of the response.
        let _ = stream.read_to_end(&mut response);
        response
    }

    /// Sends one request on a new connection.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> TestResponse {
        let body = body.as_ref();
        let mut request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n",
            self.addr
        );
        for (name, value) in headers {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
        if !body.is_empty() || method == "PUT" {
            request.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        request.push_str("\r\n");
        let mut bytes = request.into_bytes();
        bytes.extend_from_slice(body);
        TestResponse::parse(&self.raw(bytes))
    }

    pub fn put(&self, path: &str, body: impl AsRef<[u8]>) -> TestResponse {
        self.send("PUT", path, &[], body)
    }

    pub fn get(&self, path: &str) -> TestResponse {
        self.send("GET", path, &[], "")
    }

    pub fn status(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> u16 {
        self.send(method, path, headers, "").status
    }

    pub fn propfind(&self, path: &str, depth: &str, body: &str) -> TestResponse {
        self.send("PROPFIND", path, &[("Depth", depth)], body)
    }

    /// Locks a resource and returns the lock token.
    pub fn lock(&self, path: &str, headers: &[(&str, &str)]) -> String {
        let response = self.send("LOCK", path, headers, LOCKINFO);
        assert!(
            matches!(response.status, 200 | 201),
            "LOCK {path}: {} {}",
            response.status,
            response.text()
        );
        response
            .header("lock-token")
            .expect("there is a token")
            .trim_matches(['<', '>'])
            .to_owned()
    }

    pub fn node(&self, path: &str) -> Node {
        self.drive
            .resolve(&DrivePath::parse(path).expect("the path is valid"))
            .expect("the path exists")
    }

    pub fn actor(&self) -> Actor {
        Actor::new(Frontend::Mount, 0, 0, "root")
    }
}

pub const LOCKINFO: &str = "<?xml version=\"1.0\"?><D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/>\
</D:lockscope><D:locktype><D:write/></D:locktype><D:owner><D:href>mailto:ann</D:href></D:owner></D:lockinfo>";

#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl TestResponse {
    pub fn parse(bytes: &[u8]) -> Self {
        let end = bytes.windows(4).position(|w| w == b"\r\n\r\n");
        let end =
            end.unwrap_or_else(|| panic!("no response in {:?}", String::from_utf8_lossy(bytes)));
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let rest = &bytes[end + 4..];
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|s| s.parse().ok())
            .expect("there is a status");
        if status == 100 {
            return Self::parse(rest);
        }
        let mut response = TestResponse {
            status,
            head,
            body: Vec::new(),
        };
        response.body = if response.header("transfer-encoding").is_some() {
            unchunk(rest)
        } else {
            rest.to_vec()
        };
        response
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().skip(1).find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then_some(value.trim())
        })
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the content of the first element called `name`.
    pub fn element(&self, name: &str) -> Option<String> {
        let text = self.text();
        let (_, after) = text.split_once(&format!("<{name}>"))?;
        Some(after.split_once(&format!("</{name}>"))?.0.to_owned())
    }
}

fn unchunk(mut rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    loop {
        let end = rest
            .windows(2)
            .position(|w| w == b"\r\n")
            .expect("the chunk has a length");
        let len = std::str::from_utf8(&rest[..end])
            .ok()
            .and_then(|s| usize::from_str_radix(s, 16).ok());
        let len = len.expect("the length is hexadecimal");
        if len == 0 {
            return out;
        }
        out.extend_from_slice(&rest[end + 2..end + 2 + len]);
        rest = &rest[end + 4 + len..];
    }
}
