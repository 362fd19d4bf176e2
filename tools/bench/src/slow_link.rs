//! Simulates a slow network link with a TCP proxy that adds latency and a bandwidth limit in each direction.
//! The proxy stands in for netem, which the benchmark machine's kernel lacks. Packet loss is left to the
//! kernel, which drops packets between a device and the proxy.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::machine::sleep;

/// The size of one read.
const READ_BYTES: usize = 16 << 10;
/// Maximum bytes in flight per connection. Exceeds the bandwidth-delay product of 1 Gbit/s at 40 ms.
const WINDOW_BYTES: usize = 8 << 20;

/// Dropped packets per 1000 on the loopback interface. A loopback packet carries up to 64 KiB, as much as 45
/// Ethernet packets. If Ethernet loses 0.1 % of its packets, at least one of 45 is lost with a probability of
/// 4.4 %.
const LOSS_PER_MILLE: u32 = 44;

/// A simulated link to a port.
pub struct SlowLink {
    /// The port on which the link accepts connections.
    pub port: u16,
}

/// Injects packet loss on a port, in both directions, for as long as this guard lives.
pub struct PacketLoss {
    table: String,
}

impl PacketLoss {
    /// Starts dropping packets.
    ///
    /// # Errors
    /// Fails if nft(8) is not installed or reports an error.
    pub fn start(port: u16) -> io::Result<PacketLoss> {
        let table = format!("larder_bench_{port}");
        let chain = "type filter hook input priority filter";
        let rules = ["sport", "dport"]
            .map(|end| format!("iif lo tcp {end} {port} numgen random mod 1000 < {LOSS_PER_MILLE} drop"))
            .join("\n")
            + "\n";
        nft(&format!("table inet {table} {{ chain loss {{ {chain}\n{rules}}}\n}}\n"))?;
        Ok(PacketLoss { table })
    }
}

impl Drop for PacketLoss {
    fn drop(&mut self) {
        // The rules were created successfully, so deleting them fails only if the benchmark has lost
        // permission.
        let _ = nft(&format!("delete table inet {}", self.table));
    }
}

fn nft(script: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    let mut child = command.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(script.as_bytes()))?;
    if child.wait()?.success() { Ok(()) } else { Err(io::Error::other("nft rejected the rules")) }
}

/// One direction of the link, shared by all connections.
struct Direction {
    one_way_delay: Duration,
    bytes_per_s: Option<f64>,
    /// The time at which the link has transmitted all accepted bytes.
    free_at: Mutex<Instant>,
}

impl Direction {
    /// Returns the time at which `bytes` sent at `at` arrive.
    fn arrival(&self, at: Instant, bytes: usize) -> Instant {
        let Some(rate) = self.bytes_per_s else { return at + self.one_way_delay };
        let mut free_at = self.free_at.lock().unwrap_or_else(|e| e.into_inner());
        *free_at = (*free_at).max(at) + Duration::from_secs_f64(bytes as f64 / rate);
        *free_at + self.one_way_delay
    }
}

impl SlowLink {
    /// Starts a link to `port` with the round-trip time `rtt` and a limit of `bytes_per_s` in each direction.
    /// The link runs until the process exits.
    pub fn start(port: u16, rtt: Duration, bytes_per_s: Option<f64>) -> io::Result<SlowLink> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let listen_port = listener.local_addr()?.port();
        let direction = || {
            Arc::new(Direction { one_way_delay: rtt / 2, bytes_per_s, free_at: Mutex::new(Instant::now()) })
        };
        let up = direction();
        let down = direction();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let up = up.clone();
                let down = down.clone();
                std::thread::spawn(move || {
                    // Opening a connection takes a round trip before the first byte.
                    sleep(rtt);
                    // An error means that one side closed the connection, so there is nothing left to
                    // forward.
                    let _ = forward(&stream, port, &up, &down);
                });
            }
        });
        Ok(SlowLink { port: listen_port })
    }
}

fn forward(from: &TcpStream, port: u16, up: &Arc<Direction>, down: &Arc<Direction>) -> io::Result<()> {
    let to = TcpStream::connect(("127.0.0.1", port))?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    spawn_relay(from.try_clone()?, to.try_clone()?, up.clone());
    spawn_relay(to, from.try_clone()?, down.clone());
    Ok(())
}

/// Data in flight, with arrival times. An empty buffer marks the end of the stream.
#[derive(Default)]
struct Wire {
    in_flight: Mutex<InFlight>,
    changed: Condvar,
}

#[derive(Default)]
struct InFlight {
    queue: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
}

fn spawn_relay(mut from: TcpStream, mut to: TcpStream, direction: Arc<Direction>) {
    let wire = Arc::new(Wire::default());
    let receiver_wire = wire.clone();
    std::thread::spawn(move || {
        loop {
            let mut packet = vec![0; READ_BYTES];
            let read = from.read(&mut packet).unwrap_or(0);
            packet.truncate(read);
            let arrival = direction.arrival(Instant::now(), read);
            let mut in_flight = wire.in_flight.lock().unwrap_or_else(|e| e.into_inner());
            while in_flight.bytes > WINDOW_BYTES {
                in_flight = wire.changed.wait(in_flight).unwrap_or_else(|e| e.into_inner());
            }
            in_flight.queue.push_back((arrival, packet));
            in_flight.bytes += read;
            drop(in_flight);
            wire.changed.notify_all();
            if read == 0 {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        loop {
            let mut in_flight = receiver_wire.in_flight.lock().unwrap_or_else(|e| e.into_inner());
            let (arrival, packet) = loop {
                match in_flight.queue.pop_front() {
                    Some(packet) => break packet,
                    None => {
                        in_flight = receiver_wire.changed.wait(in_flight).unwrap_or_else(|e| e.into_inner())
                    }
                }
            };
            in_flight.bytes -= packet.len();
            drop(in_flight);
            receiver_wire.changed.notify_all();
            sleep(arrival.saturating_duration_since(Instant::now()));
            if packet.is_empty() || to.write_all(&packet).is_err() {
                let _ = to.shutdown(Shutdown::Both);
                // Further data is discarded. The reader thread exits when its peer closes the connection.
                return;
            }
        }
    });
}
