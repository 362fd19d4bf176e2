//! Test helpers: an in-memory drive behind the device API and the REST API, which are called
//! without a socket.

#![allow(dead_code, reason = "each test file uses only some of the helpers")]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use larder_api_common::{Api, ApiSettings, AuthError, Body};
use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitTable, LimitUpdate};
use larder_bandwidth::limiter::Limiter;
use larder_core::{
    ChunkId, LazyManifest, Manifest, ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind, Role,
    Timestamp,
};
use larder_device_api::DeviceApi;
use larder_device_proto::FrameHeader;
use larder_drive::{Actor, Clock, Drive, DriveDeps, Frontend, WriteTarget};
use larder_policy::{Rate, Timetable};
use larder_rest_api::{Rest, RestDeps, RoomToken, UserLimitsHandle};
use larder_services::{Caller, NewToken, Services, ServicesDeps, ServicesSettings, retry};
use larder_store::catalog::{Cursor, NewNode};
use larder_store::log::{self, LogStore};
use larder_store::memory::{MemoryChunks, MemoryKv, MemoryProjects};
use larder_store::{Durability, KvCatalog, Op};
use larder_testkit::faulty::{Faults, Faulty};
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;

/// 2026-01-01T00:00:00Z.
pub const START_S: i64 = 1_767_225_600;
/// The maximum time to wait for an expected event.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Fills `bytes` with pseudo-random data, from a sequence that all tests share.
pub fn noise(bytes: &mut [u8]) {
    static STATE: AtomicU64 = AtomicU64::new(1);
    noise_from(&STATE, bytes);
}

/// Fills `bytes` from the sequence whose position is `state`.
pub fn noise_from(state: &AtomicU64, bytes: &mut [u8]) {
    for byte in bytes {
        let mut z = state.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        *byte = (z ^ (z >> 27)) as u8;
    }
}

/// Returns `len` bytes that are different on every call.
pub fn random(len: usize) -> Vec<u8> {
    let mut seed = [0; 8];
    noise(&mut seed);
    larder_testkit::Random::new(u64::from_le_bytes(seed)).bytes(len)
}

pub fn name(name: impl AsRef<[u8]>) -> Name {
    Name::new(name).expect("the name is valid")
}

pub fn actor() -> Actor {
    Actor::new(Frontend::Dav, 1000, 100, "ann")
}

/// A complete response.
#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.text()))
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Checks that the response is a problem document with all required fields, and returns the
    /// document.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, kind: &str) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(
            self.header("content-type"),
            Some("application/problem+json")
        );
        let problem = self.json();
        assert_eq!(problem["type"], "about:blank");
        assert_eq!(
            (&problem["status"], &problem["kind"]),
            (&Value::from(status), &Value::from(kind))
        );
        let code = problem["code"]
            .as_str()
            .and_then(larder_core::ErrorCode::from_name);
        assert!(code.is_some(), "{problem}");
        assert!(
            problem["title"].is_string() && problem["detail"].is_string(),
            "{problem}"
        );
        problem
    }
}

/// The users: an owner, an editor and a viewer.
const USERS: [(&str, Role); 3] = [
    ("ann", Role::Owner),
    ("ed", Role::Editor),
    ("vic", Role::Viewer),
];
/// The hash of the users' password `secret`, with a memory cost so low that verifying it takes no
/// time.
pub const PASSWORD_HASH: &str =
    "$argon2id$v=19$m=8,t=1,p=1$YSBzYWx0IG9mIHRlc3RzIQ$OxgZLOt/j8swpt0WyHZjawmnAOznncaMNjEb5rVd+qU";

/// The device API and the REST API, combined as in a server.
#[derive(Clone)]
pub struct Apis {
    pub shared: Api,
    devices: DeviceApi,
    rest: Rest,
}

impl Apis {
    pub fn new(services: &Arc<Services>, settings: ApiSettings) -> Self {
        let shared = Api::new(services.clone(), settings).expect("the service starts");
        let rest = Rest::new(shared.clone(), RestDeps::default());
        Self {
            devices: DeviceApi::new(shared.clone()),
            rest,
            shared,
        }
    }

    /// Enables bandwidth limits, and returns the limiter.
    pub fn add_limiter(&mut self) -> Arc<Limiter> {
        let limiter = Limiter::new(LimitTable::default());
        let handle = UserLimitsHandle::new(limiter.clone(), self.shared.services().clone());
        self.rest = Rest::new(
            self.shared.clone(),
            RestDeps {
                user_limiter: Some(handle),
                ..RestDeps::default()
            },
        );
        limiter
    }

    pub async fn handle<B>(
        &self,
        request: Request<B>,
        caller: Result<Caller, AuthError>,
    ) -> http::Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<larder_api_common::BodyError>,
    {
        let mut request = request.map(larder_api_common::incoming);
        if let Some(Ok(secret)) = request
            .headers()
            .get("larder-room")
            .map(|token| token.to_str())
        {
            let token = RoomToken {
                secret: secret.to_owned(),
                is_cookie: false,
            };
            request.extensions_mut().insert(token);
        }
        if larder_rest_api::is_rest_path(request.uri().path()) {
            self.rest.handle(request, caller).await
        } else {
            self.devices.handle(request, caller).await
        }
    }
}

pub struct World {
    pub api: Apis,
    pub services: Arc<Services>,
    pub drive: Arc<Drive>,
    pub clock: Clock,
    pub faults: Faults,
    pub runtime: Runtime,
}

impl World {
    /// Limits the downloads of `account` to 1 MiB/s, as `larder limit` does on the server.
    pub fn impose_limit(&self, limiter: &Limiter, account: LimitTarget) {
        let mut change = LimitUpdate {
            account: Some(account),
            ..LimitUpdate::default()
        };
        change.limits.down = Some(Timetable::always(Some(Rate::mib_per_s(1))));
        limiter
            .change(self.services.home(), change, Vec::new())
            .expect("the limit is saved");
    }

    pub fn new() -> World {
        Self::with(|settings| settings)
    }

    pub fn with(change: impl FnOnce(ApiSettings) -> ApiSettings) -> World {
        Self::with_random(noise, change)
    }

    /// Like [`World::with`], but with the given source of random bytes, for a test that has to know
    /// the generated IDs and tokens.
    pub fn with_random(
        random: fn(&mut [u8]),
        change: impl FnOnce(ApiSettings) -> ApiSettings,
    ) -> World {
        let clock = Clock::manual(Timestamp::new(START_S, 0));
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (1000, 100))
            .expect("the catalog opens");
        let faults = Faults::default();
        let deps = DriveDeps {
            chunks: Arc::new(Faulty::new(MemoryChunks::default(), faults.clone())),
            catalog: Arc::new(Faulty::new(catalog, faults.clone())),
            clock,
            random,
        };
        // Disable the drive's chunk cache, so that store faults become visible.
        let settings = larder_drive::DriveSettings {
            chunk_cache_bytes: 0,
            ..Default::default()
        };
        World {
            faults,
            ..Self::from_deps(deps, settings, change)
        }
    }

    /// Creates a world backed by a log in `folder`. Also returns the log.
    pub fn on_disk(
        folder: &Path,
        settings: log::LogSettings,
        change: impl FnOnce(ApiSettings) -> ApiSettings,
    ) -> (World, Arc<LogStore>) {
        let deps = log::LogDeps {
            boot_id: "test".to_owned(),
            random: noise,
            key: None,
            trace: None,
        };
        let store = LogStore::open(folder, settings, &deps).expect("the store opens");
        let clock = Clock::system();
        let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
        let deps = DriveDeps {
            chunks: store.clone(),
            catalog: Arc::new(catalog),
            clock,
            random: noise,
        };
        (Self::from_deps(deps, Default::default(), change), store)
    }

    pub fn from_deps(
        deps: DriveDeps,
        settings: larder_drive::DriveSettings,
        change: impl FnOnce(ApiSettings) -> ApiSettings,
    ) -> World {
        let catalog = deps.catalog.clone();
        let clock = deps.clock.clone();
        let random = deps.random;
        let drive = Drive::open(deps, settings).expect("the drive opens");
        let store = Arc::new(MemoryProjects::new(catalog));
        let deps = ServicesDeps {
            store,
            home: drive.clone(),
            clock: clock.clone(),
            random,
        };
        let services =
            Services::open(deps, ServicesSettings::default()).expect("the services open");
        // A reopened store already has its users.
        if services
            .accounts()
            .list(None, 1)
            .expect("the users are readable")
            .items
            .is_empty()
        {
            for (name, role) in USERS {
                services
                    .accounts()
                    .add_with_hash(name, role, PASSWORD_HASH)
                    .expect("the user is added");
            }
        }
        let api = Apis::new(&services, change(ApiSettings::new(random)));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        let runtime = runtime.expect("the runtime starts");
        World {
            api,
            services,
            drive,
            clock,
            faults: Faults::default(),
            runtime,
        }
    }

    /// Authenticates a request as `larder-server` does.
    fn authenticate(&self, authorization: Option<&str>) -> Result<Caller, AuthError> {
        let (scheme, credentials) = authorization
            .and_then(|a| a.split_once(' '))
            .ok_or(AuthError::Unknown)?;
        let caller = match scheme {
            "Basic" => {
                let plain = STANDARD
                    .decode(credentials)
                    .map_err(|_| AuthError::Unknown)?;
                let plain = String::from_utf8(plain).map_err(|_| AuthError::Unknown)?;
                let (user, password) = plain.split_once(':').ok_or(AuthError::Unknown)?;
                self.services.accounts().verify(user, password)
            }
            _ => self.services.callers().token_caller(credentials),
        };
        // A test may make any catalog read fail, so report such a failure as `Busy`.
        caller
            .map_err(|_| AuthError::Busy(1))?
            .ok_or(AuthError::Unknown)
    }

    /// Creates a device for `user` and returns its Authorization header.
    pub fn device(&self, user: &str) -> String {
        let caller = Caller::operator(user);
        let created = retry(|| {
            self.services
                .tokens()
                .create(&caller, NewToken::device("test"))?
                .commit()
        });
        let (_, token) = created.expect("the device is added");
        format!("Bearer {token}")
    }

    /// Sends a request and returns the response before its body is read.
    pub fn send_streaming(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> http::Response<Body> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request
            .body(Full::new(Bytes::copy_from_slice(body)))
            .expect("the request is valid");
        let authorization = headers
            .iter()
            .find(|(name, _)| *name == "Authorization")
            .map(|(_, value)| *value);
        self.runtime
            .block_on(self.api.handle(request, self.authenticate(authorization)))
    }

    /// Sends a request and reads the whole response.
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> TestResponse {
        self.response(self.send_streaming(method, path, headers, body))
    }

    pub fn response(&self, response: http::Response<Body>) -> TestResponse {
        let (head, body) = response.into_parts();
        let body = self
            .runtime
            .block_on(body.collect())
            .expect("the whole body arrives")
            .to_bytes();
        TestResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        }
    }

    /// Serves a connection on which every request is authenticated as `caller`.
    pub fn serve(
        &self,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        caller: &Caller,
    ) {
        let api = self.api.clone();
        let caller = caller.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let api = api.clone();
            let caller = caller.clone();
            async move { Ok::<_, !>(api.handle(request, Ok(caller)).await) }
        });
        let connection = http1::Builder::new().serve_connection(TokioIo::new(connection), service);
        self.runtime.spawn(connection.with_upgrades());
    }

    /// Sends a GET below `/api/v1/projects/home` as a device.
    pub fn get(&self, device: &str, path: &str) -> TestResponse {
        self.send(
            "GET",
            &format!("/api/v1/projects/home{path}"),
            &[("Authorization", device)],
            b"",
        )
    }

    /// Requests chunks as a device.
    pub fn chunks(&self, device: &str, node: NodeId, chunk_ids: &[ChunkId]) -> TestResponse {
        self.send(
            "POST",
            &chunks_path(node),
            &chunks_headers(device),
            &encode_ids(chunk_ids),
        )
    }

    /// Sends a POST below `/api/v1/projects/home` as a device.
    pub fn post(&self, device: &str, path: &str, media: &str, body: &[u8]) -> TestResponse {
        let headers = [("Authorization", device), ("Content-Type", media)];
        self.send(
            "POST",
            &format!("/api/v1/projects/home{path}"),
            &headers,
            body,
        )
    }

    /// Returns the next bytes of a response body, or `None` at its end.
    pub fn next_frame(&self, body: &mut Body) -> Option<Bytes> {
        let frame = async { tokio::time::timeout(TIMEOUT, body.frame()).await };
        let frame = self
            .runtime
            .block_on(frame)
            .expect("a frame arrives in time");
        frame.map(|frame| {
            frame
                .expect("the frame arrives")
                .into_data()
                .expect("the frame has data")
        })
    }

    /// Opens the notification stream of a device, and skips its first event.
    pub fn follow(&self, device: &str) -> Body {
        let headers = [("Authorization", device)];
        let response = self.send_streaming("GET", "/api/v1/news", &headers, b"");
        let mut stream = response.into_body();
        assert_eq!(self.next_news(&mut stream)["check"], true);
        stream
    }

    /// Returns the data of the next event, which must be a `device` event.
    pub fn next_news(&self, stream: &mut Body) -> Value {
        let frame = self.next_frame(stream).expect("an event arrives");
        let data = frame.strip_prefix(b"event: device\ndata: ");
        serde_json::from_slice(data.expect("it is a device event")).expect("the data is JSON")
    }

    pub fn put(&self, parent: NodeId, file: &str, body: &[u8]) -> Node {
        let mut upload = self.drive.upload();
        upload.write(body).expect("the file is stored");
        let target = WriteTarget {
            parent,
            name: name(file),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let published = upload
            .finish(&actor(), target)
            .expect("the upload is published");
        self.drive.node(published.id).expect("the node exists")
    }

    pub fn folder(&self, parent: NodeId, folder: &str) -> Node {
        self.drive
            .make_folder(&actor(), parent, name(folder), 0o755)
            .expect("the folder is created")
    }

    pub fn commit(&self, ops: Vec<Op>) {
        self.drive
            .commit(&actor(), Vec::new(), ops, Durability::Power)
            .expect("the change is committed");
    }

    /// Returns the end of the change feed.
    pub fn feed_end(&self) -> Cursor {
        self.drive
            .catalog()
            .latest_cursor()
            .expect("the catalog is readable")
    }

    /// Creates a draft: a new file that a mount is still writing.
    pub fn draft(&self, parent: NodeId, file: &str) -> NodeId {
        let id = self.drive.catalog().new_id().expect("an id is reserved");
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content: NodeContent::File(ManifestRoot::default()),
            mtime: None,
            draft: true,
        };
        self.commit(vec![Op::Create {
            parent,
            name: name(file),
            node: Box::new(node),
        }]);
        id
    }

    pub fn manifest(&self, node: &Node) -> Arc<Manifest> {
        let mut lazy_manifest =
            LazyManifest::new(node.manifest_root().expect("the node is a file"))
                .expect("the content is consistent");
        while lazy_manifest.manifest().is_none() {
            let page = |id: &ChunkId| self.drive.contents().chunk(node.id, id).map(Some);
            lazy_manifest
                .expand_pages(&(0..u64::MAX), page)
                .expect("the pages are readable");
        }
        lazy_manifest.manifest().expect("the manifest is complete")
    }

    pub fn chunk_ids(&self, node: &Node) -> Vec<ChunkId> {
        self.manifest(node)
            .extents()
            .iter()
            .map(|extent| extent.id)
            .collect()
    }

    pub fn cursor(&self, device: &str) -> String {
        self.get(device, "").json()["cursor"]
            .as_str()
            .expect("there is a cursor")
            .to_owned()
    }
}

/// Returns the request that opens the WebSocket at `path`. Source: RFC 6455 § 1.3.
pub fn handshake(path: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    )
}

pub fn chunks_path(node: NodeId) -> String {
    format!("/api/v1/projects/home/nodes/{node}/chunks")
}

pub fn chunks_headers(device: &str) -> [(&str, &str); 2] {
    [
        ("Authorization", device),
        ("Content-Type", "application/octet-stream"),
    ]
}

pub fn encode_ids(ids: &[ChunkId]) -> Vec<u8> {
    ids.iter().flat_map(|id| id.0).collect()
}

/// Decodes the frames of a response. Unavailable chunks become `None`.
pub fn frames(mut bytes: &[u8]) -> Vec<Option<Vec<u8>>> {
    let mut frames = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk() {
        let header = FrameHeader::decode(*header);
        let (payload, rest) = rest.split_at(header.payload_bytes());
        frames.push(match header {
            FrameHeader::Absent => None,
            FrameHeader::Damaged(_) => panic!("a chunk is damaged"),
            FrameHeader::Plain(_) => Some(payload.to_vec()),
            FrameHeader::Compressed(_) => {
                Some(zstd::decode_all(payload).expect("the payload is valid"))
            }
        });
        bytes = rest;
    }
    assert!(bytes.is_empty(), "an incomplete frame");
    frames
}
