//! A proxy between a device and its server. Tests use it to count, stop, cut and corrupt the traffic.

use parking_lot::{Condvar, Mutex};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Size of the copy buffer.
const STEP: usize = 64 << 10;
/// Reads longer than this contain file content.
const LONG: usize = 8 << 10;
/// Time limit of a connection to a server, whose network may drop all packets.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);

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
    open: Mutex<Vec<Arc<TcpStream>>>,
    moved: AtomicU64,
    sent: AtomicU64,
    requests: AtomicU64,
    closed: AtomicU64,
    /// Total numbers of bytes that may go to the server and to devices; `None` means no limit.
    limits: Mutex<[Option<u64>; 2]>,
    changed: Condvar,
    /// True while a connection waits for a higher limit.
    held: AtomicBool,
    /// The number of pieces of file content that are still corrupted.
    corrupts: AtomicU64,
    corrupted: AtomicU64,
    /// The end of a path to which no request gets through.
    cut_path: Mutex<Option<&'static str>>,
    /// A text, and what takes its place.
    edit: Mutex<Option<[&'static str; 2]>>,
    /// All that has passed since the recording began.
    recorded: Mutex<Option<Vec<u8>>>,
}

impl Proxy {
    /// Starts a proxy that forwards to `target`.
    pub fn start(target: SocketAddr) -> Proxy {
        Self::on(TcpListener::bind("127.0.0.1:0").expect("a port is free"), target)
    }

    /// Does the same for the connections that `listener` gets.
    pub fn on(listener: TcpListener, target: SocketAddr) -> Proxy {
        let address = listener.local_addr().expect("the address is bound");
        let shared = Arc::new(Shared { target: Mutex::new(Some(target)), ..Shared::default() });
        let serving = shared.clone();
        // The thread runs until the test program exits.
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

    /// Cuts all connections. New ones go to `target`, or are refused if it is `None`.
    pub fn redirect(&self, target: Option<SocketAddr>) {
        *self.shared.target.lock() = target;
        for stream in self.shared.open.lock().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Returns the number of bytes sent from the server to devices so far.
    pub fn moved(&self) -> u64 {
        self.shared.moved.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes sent from devices to the server so far.
    pub fn sent(&self) -> u64 {
        self.shared.sent.load(Ordering::Relaxed)
    }

    /// Returns the number of requests from devices so far.
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that devices have closed so far.
    pub fn closed(&self) -> u64 {
        self.shared.closed.load(Ordering::Relaxed)
    }

    /// Sets the approximate total number of bytes that may go to devices; `None` removes the limit.
    pub fn pause_at(&self, limit: Option<u64>) {
        self.shared.pause_at(true, limit);
    }

    /// Sets the approximate total number of bytes that may go to the server; `None` removes the limit.
    pub fn pause_sending_at(&self, limit: Option<u64>) {
        self.shared.pause_at(false, limit);
    }

    /// Returns true if bytes are waiting for a higher limit.
    pub fn is_paused(&self) -> bool {
        self.shared.held.load(Ordering::SeqCst)
    }

    /// Corrupts all file content on its way, or stops doing so.
    pub fn corrupt_content(&self, corrupts: bool) {
        self.corrupt_pieces(if corrupts { u64::MAX } else { 0 });
    }

    /// Corrupts this many pieces of file content on their way, and no further ones.
    pub fn corrupt_pieces(&self, count: u64) {
        self.shared.corrupts.store(count, Ordering::Relaxed);
    }

    /// Returns how many pieces of file content were corrupted so far.
    pub fn corrupted(&self) -> u64 {
        self.shared.corrupted.load(Ordering::Relaxed)
    }

    /// Cuts connections at requests to paths that end with `path`; `None` lets all requests through.
    pub fn cut_requests_to(&self, path: Option<&'static str>) {
        *self.shared.cut_path.lock() = path;
    }

    /// Replaces the first text by the second one in both directions, unless it is split between two reads.
    pub fn edit(&self, edit: Option<[&'static str; 2]>) {
        *self.shared.edit.lock() = edit;
    }

    /// Records the traffic from now on. Returns what was recorded since the last call.
    pub fn record(&self) -> Vec<u8> {
        self.shared.recorded.lock().replace(Vec::new()).unwrap_or_default()
    }
}

impl Shared {
    fn pause_at(&self, down: bool, limit: Option<u64>) {
        // Locked until the end, because a connection that begins to wait in between would count as moving.
        let mut limits = self.limits.lock();
        limits[usize::from(down)] = limit;
        self.held.store(false, Ordering::SeqCst);
        self.changed.notify_all();
    }

    fn forward(self: &Arc<Self>, device: TcpStream) {
        // Locked until the connection is listed, because `redirect` would not cut it otherwise.
        let target = self.target.lock();
        let server = target.and_then(|target| TcpStream::connect_timeout(&target, CONNECTED_WITHIN).ok());
        let Some(server) = server else { return };
        let ends = [Arc::new(device), Arc::new(server)];
        self.open.lock().extend(ends.clone());
        drop(target);
        for down in [false, true] {
            let shared = self.clone();
            let [device, server] = ends.clone();
            std::thread::spawn(move || {
                if down { shared.copy(&server, &device, down) } else { shared.copy(&device, &server, down) }
            });
        }
    }

    fn copy(&self, from: &Arc<TcpStream>, to: &Arc<TcpStream>, down: bool) {
        let mut buffer = vec![0; STEP];
        while let Ok(len @ 1..) = (&**from).read(&mut buffer) {
            if !down && contains(&buffer[..len], " HTTP/1.1") {
                self.requests.fetch_add(1, Ordering::Relaxed);
                let cut = *self.cut_path.lock();
                if cut.is_some_and(|path| contains(&buffer[..len], &format!("{path} HTTP/1.1"))) {
                    break;
                }
            }
            let moved = if down { &self.moved } else { &self.sent };
            let mut limits = self.limits.lock();
            while limits[usize::from(down)].is_some_and(|limit| moved.load(Ordering::Relaxed) >= limit) {
                self.held.store(true, Ordering::SeqCst);
                self.changed.wait(&mut limits);
            }
            drop(limits);
            moved.fetch_add(len as u64, Ordering::Relaxed);
            if down && len > LONG && self.corrupts_next() {
                buffer[len / 2] ^= 1;
                self.corrupted.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(recorded) = self.recorded.lock().as_mut() {
                recorded.extend_from_slice(&buffer[..len]);
            }
            let edited = self.edit.lock().map(|edit| replaced(&buffer[..len], edit));
            if (&**to).write_all(edited.as_deref().unwrap_or(&buffer[..len])).is_err() {
                break;
            }
        }
        self.closed.fetch_add(u64::from(!down), Ordering::Relaxed);
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
        // While one end is open here, the other side may wait for it to accept data that is never read.
        self.open.lock().retain(|end| !Arc::ptr_eq(end, from) && !Arc::ptr_eq(end, to));
    }

    /// Returns true if the next piece of file content has to be corrupted, and counts that.
    fn corrupts_next(&self) -> bool {
        let left = |left: u64| left.checked_sub(1);
        self.corrupts.fetch_update(Ordering::Relaxed, Ordering::Relaxed, left).is_ok()
    }
}

fn replaced(mut bytes: &[u8], [old, new]: [&str; 2]) -> Vec<u8> {
    let mut edited = Vec::new();
    while let Some(at) = bytes.windows(old.len()).position(|part| part == old.as_bytes()) {
        edited.extend_from_slice(&bytes[..at]);
        edited.extend_from_slice(new.as_bytes());
        bytes = &bytes[at + old.len()..];
    }
    [&edited, bytes].concat()
}

/// Returns true if `text` occurs in `bytes`.
pub fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}
