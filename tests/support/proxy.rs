//! A proxy between a device and its server. Tests use it to count, pause, drop and corrupt traffic.

use memchr::memmem;
use parking_lot::{Condvar, Mutex};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Size of the copy buffer.
const BUFFER_BYTES: usize = 64 << 10;
/// Extra space in the copy buffer, for the rest of a match that a read has cut off.
const MATCH_MARGIN_BYTES: usize = 1 << 10;
/// How long to wait for the rest of a match. A message may also just end like the start of one.
const MATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// A response is assumed to contain file content from this offset on.
const CONTENT_OFFSET_BYTES: usize = 8 << 10;
/// The distance between corrupted bytes in a response.
const CORRUPTION_INTERVAL_BYTES: usize = 32 << 10;
/// Timeout for connecting to the server, whose network may be dropping all packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards connections to a server.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Address of the server; `None` refuses connections.
    target: Mutex<Option<SocketAddr>>,
    /// Both ends of all connections.
    streams: Mutex<Vec<Arc<TcpStream>>>,
    bytes_to_devices: AtomicU64,
    bytes_to_server: AtomicU64,
    requests: AtomicU64,
    closed_connections: AtomicU64,
    rejected_connections: AtomicU64,
    /// Total numbers of bytes that may go to the server and to devices; `None` means no limit.
    limits: Mutex<[Option<u64>; 2]>,
    changed: Condvar,
    /// True while a connection is blocked by a limit.
    is_paused: AtomicBool,
    /// The number of content bytes that remain to be corrupted.
    bytes_to_corrupt: AtomicU64,
    corrupted_bytes: AtomicU64,
    /// Requests whose path ends with this suffix are dropped.
    dropped_path: Mutex<Option<&'static str>>,
    /// How long each request is delayed.
    round_trip: Mutex<Duration>,
    /// A search string and its replacement.
    replacement: Mutex<Option<[&'static str; 2]>>,
    /// The number of reads in which the search string was replaced.
    edits: AtomicU64,
    /// All traffic since the recording started.
    recorded: Mutex<Option<Vec<u8>>>,
}

/// The state that both directions of a connection share.
#[derive(Default)]
struct Connection {
    /// The number of bytes that the server has sent since the device last sent any.
    response_bytes: AtomicUsize,
    is_websocket: AtomicBool,
}

impl Proxy {
    /// Starts a proxy that forwards to `target`.
    pub fn start(target: SocketAddr) -> Proxy {
        Self::with_listener(
            TcpListener::bind("127.0.0.1:0").expect("a port is free"),
            target,
        )
    }

    /// Starts a proxy that forwards connections from `listener` to `target`.
    pub fn with_listener(listener: TcpListener, target: SocketAddr) -> Proxy {
        let address = listener.local_addr().expect("the address is bound");
        let shared = Arc::new(Shared {
            target: Mutex::new(Some(target)),
            ..Shared::default()
        });
        let serving = shared.clone();
        // The thread runs until the test process exits.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                serving.forward(stream);
            }
        });
        Proxy { address, shared }
    }

    /// Returns the address that devices connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Drops all connections. New connections go to `target`, or are rejected if it is `None`.
    pub fn redirect(&self, target: Option<SocketAddr>) {
        *self.shared.target.lock() = target;
        for stream in self.shared.streams.lock().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Returns the number of bytes sent from the server to devices so far.
    pub fn bytes_to_devices(&self) -> u64 {
        self.shared.bytes_to_devices.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes sent from devices to the server so far.
    pub fn bytes_to_server(&self) -> u64 {
        self.shared.bytes_to_server.load(Ordering::Relaxed)
    }

    /// Returns the number of requests from devices so far.
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that devices have closed so far.
    pub fn closed_connections(&self) -> u64 {
        self.shared.closed_connections.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that were rejected because there was no server.
    pub fn rejected_connections(&self) -> u64 {
        self.shared.rejected_connections.load(Ordering::Relaxed)
    }

    /// Pauses traffic to devices once about `limit` bytes have been sent to them in total. `None`
    /// removes the limit.
    pub fn pause_at(&self, limit: Option<u64>) {
        self.shared.pause_at(true, limit);
    }

    /// Pauses traffic to the server once about `limit` bytes have been sent to it in total. `None`
    /// removes the limit.
    pub fn pause_sending_at(&self, limit: Option<u64>) {
        self.shared.pause_at(false, limit);
    }

    /// Returns true if traffic is blocked by a limit.
    pub fn is_paused(&self) -> bool {
        self.shared.is_paused.load(Ordering::SeqCst)
    }

    /// Turns corruption of all file content in transit on or off.
    pub fn corrupt_content(&self, enabled: bool) {
        self.corrupt_bytes(if enabled { u64::MAX } else { 0 });
    }

    /// Corrupts only `count` bytes of the next file content from the server.
    pub fn corrupt_bytes(&self, count: u64) {
        self.shared.bytes_to_corrupt.store(count, Ordering::Relaxed);
    }

    /// Returns how many bytes of file content have been corrupted so far.
    pub fn corrupted_bytes(&self) -> u64 {
        self.shared.corrupted_bytes.load(Ordering::Relaxed)
    }

    /// Drops any connection that requests a path ending in `path`; `None` lets all requests
    /// through.
    pub fn drop_requests_to(&self, path: Option<&'static str>) {
        *self.shared.dropped_path.lock() = path;
    }

    /// Delays each request, as a distant server would.
    pub fn set_round_trip(&self, round_trip: Duration) {
        *self.shared.round_trip.lock() = round_trip;
    }

    /// Replaces the first string with the second in both directions.
    pub fn edit(&self, edit: Option<[&'static str; 2]>) {
        *self.shared.replacement.lock() = edit;
    }

    /// Returns how often traffic has been edited so far.
    pub fn edits(&self) -> u64 {
        self.shared.edits.load(Ordering::Relaxed)
    }

    /// Records the traffic from now on. Returns what was recorded since the last call.
    pub fn record(&self) -> Vec<u8> {
        self.shared
            .recorded
            .lock()
            .replace(Vec::new())
            .unwrap_or_default()
    }
}

impl Shared {
    fn pause_at(&self, to_device: bool, limit: Option<u64>) {
        // Hold the lock throughout. Otherwise a connection that blocks in between would not be
        // reported as paused.
        let mut limits = self.limits.lock();
        limits[usize::from(to_device)] = limit;
        self.is_paused.store(false, Ordering::SeqCst);
        self.changed.notify_all();
    }

    fn forward(self: &Arc<Self>, device: TcpStream) {
        // Hold the lock until the connection is registered, or `redirect` could miss it.
        let target = self.target.lock();
        let server =
            target.and_then(|target| TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).ok());
        let Some(server) = server else {
            self.rejected_connections.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let ends = [Arc::new(device), Arc::new(server)];
        self.streams.lock().extend(ends.clone());
        drop(target);

        let connection = Arc::new(Connection::default());
        for to_device in [false, true] {
            let connection = connection.clone();
            let shared = self.clone();
            let [device, server] = ends.clone();
            std::thread::spawn(move || {
                if to_device {
                    shared.copy(&server, &device, to_device, &connection)
                } else {
                    shared.copy(&device, &server, to_device, &connection)
                }
            });
        }
    }

    fn copy(
        &self,
        from: &Arc<TcpStream>,
        to: &Arc<TcpStream>,
        to_device: bool,
        connection: &Connection,
    ) {
        let mut buffer = vec![0; BUFFER_BYTES + MATCH_MARGIN_BYTES];
        while let Ok(mut len @ 1..) = (&**from).read(&mut buffer[..BUFFER_BYTES]) {
            let replacement = *self.replacement.lock();
            if let Some([old, _]) = replacement {
                len = read_rest_of_match(from, &mut buffer, len, old);
            }

            if !to_device && contains(&buffer[..len], " HTTP/1.1") {
                self.requests.fetch_add(1, Ordering::Relaxed);
                let round_trip = *self.round_trip.lock();
                #[expect(clippy::disallowed_methods, reason = "imitates a slow network")]
                std::thread::sleep(round_trip);

                let dropped_path = *self.dropped_path.lock();
                if dropped_path
                    .is_some_and(|path| contains(&buffer[..len], &format!("{path} HTTP/1.1")))
                {
                    break;
                }
            }
            let transferred = if to_device {
                &self.bytes_to_devices
            } else {
                &self.bytes_to_server
            };
            let mut limits = self.limits.lock();
            while limits[usize::from(to_device)]
                .is_some_and(|limit| transferred.load(Ordering::Relaxed) >= limit)
            {
                self.is_paused.store(true, Ordering::SeqCst);
                self.changed.wait(&mut limits);
            }
            drop(limits);
            // The other end may have closed the connection during the pause, and receives nothing
            // more.
            if !self.streams.lock().iter().any(|end| Arc::ptr_eq(end, to)) {
                break;
            }
            transferred.fetch_add(len as u64, Ordering::Relaxed);

            if to_device {
                self.corrupt(&mut buffer[..len], connection);
            } else {
                connection.response_bytes.store(0, Ordering::SeqCst);
            }
            if let Some(recorded) = self.recorded.lock().as_mut() {
                recorded.extend_from_slice(&buffer[..len]);
            }

            let mut edited = None;
            if let Some([old, new]) = replacement
                && contains(&buffer[..len], old)
            {
                edited = Some(replace_all(&buffer[..len], [old, new]));
                self.edits.fetch_add(1, Ordering::Relaxed);
            }
            if (&**to)
                .write_all(edited.as_deref().unwrap_or(&buffer[..len]))
                .is_err()
            {
                break;
            }
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
        // Close both sockets. While one stays open, its peer may block sending data that is never
        // read.
        self.streams
            .lock()
            .retain(|end| !Arc::ptr_eq(end, from) && !Arc::ptr_eq(end, to));
        if !to_device {
            self.closed_connections.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Corrupts the file content in the next `bytes` of a response, if that is turned on. Content
    /// is recognized by its offset in the response, because TCP may deliver it in reads of any
    /// size.
    fn corrupt(&self, bytes: &mut [u8], connection: &Connection) {
        let start = connection
            .response_bytes
            .fetch_add(bytes.len(), Ordering::SeqCst);
        if start == 0 && bytes.starts_with(b"HTTP/1.1 101") {
            connection.is_websocket.store(true, Ordering::Relaxed);
        }
        if connection.is_websocket.load(Ordering::Relaxed) {
            return;
        }

        let passed = start.saturating_sub(CONTENT_OFFSET_BYTES);
        let first = CONTENT_OFFSET_BYTES + passed.next_multiple_of(CORRUPTION_INTERVAL_BYTES);
        for offset in (first..start + bytes.len()).step_by(CORRUPTION_INTERVAL_BYTES) {
            if self.should_corrupt() {
                bytes[offset - start] ^= 1;
                self.corrupted_bytes.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns true if another byte of file content should be corrupted, and decrements the
    /// remaining count.
    fn should_corrupt(&self) -> bool {
        let decrement = |count: u64| count.checked_sub(1);
        self.bytes_to_corrupt
            .try_update(Ordering::Relaxed, Ordering::Relaxed, decrement)
            .is_ok()
    }
}

/// Continues a read of `len` bytes for as long as it ends inside a possible match of `text`.
/// Returns the new length.
fn read_rest_of_match(
    mut from: &TcpStream,
    buffer: &mut [u8],
    mut len: usize,
    text: &str,
) -> usize {
    let text = text.as_bytes();
    let ends_inside_match = |bytes: &[u8]| (1..text.len()).any(|end| bytes.ends_with(&text[..end]));

    let _ = from.set_read_timeout(Some(MATCH_TIMEOUT));
    while len < buffer.len() && ends_inside_match(&buffer[..len]) {
        if from.read_exact(&mut buffer[len..=len]).is_err() {
            break;
        }
        len += 1;
    }
    let _ = from.set_read_timeout(None);
    len
}

fn replace_all(mut bytes: &[u8], [old, new]: [&str; 2]) -> Vec<u8> {
    let mut edited = Vec::new();
    while let Some(at) = memmem::find(bytes, old.as_bytes()) {
        edited.extend_from_slice(&bytes[..at]);
        edited.extend_from_slice(new.as_bytes());
        bytes = &bytes[at + old.len()..];
    }
    [&edited, bytes].concat()
}

/// Returns true if `text` occurs in `bytes`.
pub fn contains(bytes: &[u8], text: &str) -> bool {
    memmem::find(bytes, text.as_bytes()).is_some()
}
