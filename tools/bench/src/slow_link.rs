//! Simulates a slow link: forwards connections to a port with a delay and a bandwidth limit in each
//! direction. It replaces netem, which the kernel here lacks. Packet loss comes from the kernel, which drops
//! packets between a device and the link.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::machine::pause;

/// The size of one read.
const PIECE_BYTES: usize = 16 << 10;
/// The most bytes in flight on one connection: more than a link of 1 Gbit/s holds in 40 ms.
const WINDOW_BYTES: usize = 8 << 20;

/// Dropped packets per 1000 on the loopback interface. A loopback packet carries up to 64 KiB, as much as 45
/// Ethernet packets. If Ethernet loses 0.1 % of its packets, at least one of 45 is lost with a probability of
/// 4.4 %.
const LOST: u32 = 44;

/// A simulated link to a port.
pub struct Link {
    /// The port on which the link accepts connections.
    pub port: u16,
}

/// Drops packets to and from a port until it is dropped itself.
pub struct Loss {
    table: String,
}

impl Loss {
    /// Starts to drop packets.
    ///
    /// # Errors
    /// nft(8) is not installed or fails.
    pub fn start(port: u16) -> io::Result<Loss> {
        let table = format!("larder_bench_{port}");
        let chain = "type filter hook input priority filter";
        let rules = ["sport", "dport"]
            .map(|end| format!("iif lo tcp {end} {port} numgen random mod 1000 < {LOST} drop"))
            .join("\n")
            + "\n";
        nft(&format!("table inet {table} {{ chain loss {{ {chain}\n{rules}}}\n}}\n"))?;
        Ok(Loss { table })
    }
}

impl Drop for Loss {
    fn drop(&mut self) {
        // Creating the rules succeeded, so removing them fails only if the bench has lost the permission.
        let _ = nft(&format!("delete table inet {}", self.table));
    }
}

fn nft(script: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    let mut child = command.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(script.as_bytes()))?;
    if child.wait()?.success() { Ok(()) } else { Err(io::Error::other("nft rejected the rules")) }
}

/// One direction of all connections.
struct Lane {
    half: Duration,
    bytes_per_s: Option<f64>,
    /// The time at which the link has transmitted all accepted bytes.
    free: Mutex<Instant>,
}

impl Lane {
    /// Returns the time at which `bytes` sent at `at` arrive.
    fn arrival(&self, at: Instant, bytes: usize) -> Instant {
        let Some(rate) = self.bytes_per_s else { return at + self.half };
        let mut free = self.free.lock().unwrap_or_else(|e| e.into_inner());
        *free = (*free).max(at) + Duration::from_secs_f64(bytes as f64 / rate);
        *free + self.half
    }
}

impl Link {
    /// Starts a link to `port` with the round-trip time `rtt` and `bytes_per_s` in each direction. It runs
    /// until the program ends.
    pub fn start(port: u16, rtt: Duration, bytes_per_s: Option<f64>) -> io::Result<Link> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let begin = listener.local_addr()?.port();
        let lane = || Arc::new(Lane { half: rtt / 2, bytes_per_s, free: Mutex::new(Instant::now()) });
        let up = lane();
        let down = lane();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let up = up.clone();
                let down = down.clone();
                std::thread::spawn(move || {
                    // Opening a connection takes a round trip before the first byte.
                    pause(rtt);
                    // An error means that a peer closed the connection, which ends it.
                    let _ = forward(&stream, port, &up, &down);
                });
            }
        });
        Ok(Link { port: begin })
    }
}

fn forward(from: &TcpStream, port: u16, up: &Arc<Lane>, down: &Arc<Lane>) -> io::Result<()> {
    let to = TcpStream::connect(("127.0.0.1", port))?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    carry(from.try_clone()?, to.try_clone()?, up.clone());
    carry(to, from.try_clone()?, down.clone());
    Ok(())
}

/// The data in flight with its arrival times. An empty piece marks the end.
#[derive(Default)]
struct Wire {
    pieces: Mutex<Pieces>,
    changed: Condvar,
}

#[derive(Default)]
struct Pieces {
    queue: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
}

fn carry(mut from: TcpStream, mut to: TcpStream, lane: Arc<Lane>) {
    let wire = Arc::new(Wire::default());
    let arriving = wire.clone();
    std::thread::spawn(move || {
        loop {
            let mut piece = vec![0; PIECE_BYTES];
            let read = from.read(&mut piece).unwrap_or(0);
            piece.truncate(read);
            let arrival = lane.arrival(Instant::now(), read);
            let mut pieces = wire.pieces.lock().unwrap_or_else(|e| e.into_inner());
            while pieces.bytes > WINDOW_BYTES {
                pieces = wire.changed.wait(pieces).unwrap_or_else(|e| e.into_inner());
            }
            pieces.queue.push_back((arrival, piece));
            pieces.bytes += read;
            drop(pieces);
            wire.changed.notify_all();
            if read == 0 {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        loop {
            let mut pieces = arriving.pieces.lock().unwrap_or_else(|e| e.into_inner());
            let (arrival, piece) = loop {
                match pieces.queue.pop_front() {
                    Some(piece) => break piece,
                    None => pieces = arriving.changed.wait(pieces).unwrap_or_else(|e| e.into_inner()),
                }
            };
            pieces.bytes -= piece.len();
            drop(pieces);
            arriving.changed.notify_all();
            pause(arrival.saturating_duration_since(Instant::now()));
            if piece.is_empty() || to.write_all(&piece).is_err() {
                let _ = to.shutdown(Shutdown::Both);
                // Further data is discarded. The reading thread ends when its peer closes.
                return;
            }
        }
    });
}
