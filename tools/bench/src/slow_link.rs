//! Simulates a slow network link with a TCP proxy that adds latency and a bandwidth limit in each
//! direction. The proxy stands in for netem, which the benchmark machine's kernel lacks. Packet
//! loss is left to the kernel, which drops packets between a device and the proxy.

use std::io::{self, Read, Write};
use std::mem::take;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::machine::sleep;

/// The size of one read.
const READ_BYTES: usize = 16 << 10;
/// Maximum bytes in flight per connection. Exceeds the bandwidth-delay product of 1 Gbit/s at
/// 40 ms.
const WINDOW_BYTES: usize = 8 << 20;

/// Dropped packets per 1000 on the loopback interface. A loopback packet carries up to 64 KiB, as
/// much as 45 Ethernet packets. If Ethernet loses 0.1 % of its packets, at least one of 45 is lost
/// with a probability of 4.4 %.
const LOSS_PER_MILLE: u32 = 44;

/// A simulated link to a port.
pub struct SlowLink {
    /// The port on which the link accepts connections.
    pub port: u16,
    down: Arc<Direction>,
    up: Arc<Direction>,
}

/// The traffic on a link, without TCP and IP headers.
#[derive(Default)]
pub struct Traffic {
    /// The number of HTTP requests.
    pub requests: u64,
    /// Bytes from the server.
    pub down_bytes: u64,
    /// Bytes to the server.
    pub up_bytes: u64,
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
            .map(|end| {
                format!("iif lo tcp {end} {port} numgen random mod 1000 < {LOSS_PER_MILLE} drop")
            })
            .join("\n")
            + "\n";
        nft(&format!(
            "table inet {table} {{ chain loss {{ {chain}\n{rules}}}\n}}\n"
        ))?;
        Ok(PacketLoss { table })
    }
}

impl Drop for PacketLoss {
    fn drop(&mut self) {
        // The rules were created successfully, so deleting them fails only if the benchmark has
        // lost permission.
        let _ = nft(&format!("delete table inet {}", self.table));
    }
}

fn nft(script: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    let mut child = command
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    child
        .stdin
        .take()
        .map_or(Ok(()), |mut stdin| stdin.write_all(script.as_bytes()))?;
    if child.wait()?.success() {
        Ok(())
    } else {
        Err(io::Error::other("nft rejected the rules"))
    }
}

/// One direction of the link, shared by all connections.
struct Direction {
    rtt: Duration,
    bytes_per_s: Option<f64>,
    state: Mutex<DirectionState>,
}

struct DirectionState {
    /// The time at which the link has transmitted all accepted bytes.
    free_at: Instant,
    is_bypassed: bool,
    bytes: u64,
    requests: u64,
}

impl Direction {
    fn new(rtt: Duration, bytes_per_s: Option<f64>) -> Arc<Direction> {
        let state = DirectionState {
            free_at: Instant::now(),
            is_bypassed: false,
            bytes: 0,
            requests: 0,
        };
        Arc::new(Direction {
            rtt,
            bytes_per_s,
            state: Mutex::new(state),
        })
    }

    fn state(&self) -> MutexGuard<'_, DirectionState> {
        self.state.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Counts a packet that is sent at `at`, and returns the time at which it arrives.
    fn send(&self, at: Instant, packet: &[u8]) -> Instant {
        // No client pipelines its requests, so a request line is always at the start of a packet.
        let first_line = packet
            .split(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        let mut state = self.state();
        state.requests += u64::from(first_line.ends_with(b" HTTP/1.1\r"));
        state.bytes += packet.len() as u64;
        let seconds = self
            .bytes_per_s
            .map_or(0.0, |rate| packet.len() as f64 / rate);
        if state.is_bypassed {
            state.free_at = at;
            return at;
        }
        state.free_at = state.free_at.max(at) + Duration::from_secs_f64(seconds);
        state.free_at + self.rtt / 2
    }
}

impl SlowLink {
    /// Starts a link to `port` with the round-trip time `rtt`, and optional limits in bytes per
    /// second: first from `port` (down), then to it (up). The link runs until the process exits.
    pub fn start(port: u16, rtt: Duration, bytes_per_s: Option<[f64; 2]>) -> io::Result<SlowLink> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let down = Direction::new(rtt, bytes_per_s.map(|[down, _]| down));
        let up = Direction::new(rtt, bytes_per_s.map(|[_, up]| up));
        let link = SlowLink {
            port: listener.local_addr()?.port(),
            down: down.clone(),
            up: up.clone(),
        };
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let up = up.clone();
                let down = down.clone();
                std::thread::spawn(move || {
                    // Opening a connection takes a round trip before the first byte.
                    sleep(rtt);
                    // An error means that one side closed the connection, so there is nothing left
                    // to forward.
                    let _ = forward(&stream, port, &up, &down);
                });
            }
        });
        Ok(link)
    }

    /// While the link is bypassed, it forwards data without delay. This shortens steps that are not
    /// timed.
    pub fn set_bypassed(&self, is_bypassed: bool) {
        self.down.state().is_bypassed = is_bypassed;
        self.up.state().is_bypassed = is_bypassed;
    }

    /// Returns the time since the link last transmitted anything.
    pub fn idle_time(&self) -> Duration {
        self.down
            .state()
            .free_at
            .max(self.up.state().free_at)
            .elapsed()
    }

    /// Returns the traffic since the previous call.
    pub fn take_traffic(&self) -> Traffic {
        let down_bytes = take(&mut self.down.state().bytes);
        let mut up = self.up.state();
        Traffic {
            requests: take(&mut up.requests),
            down_bytes,
            up_bytes: take(&mut up.bytes),
        }
    }
}

fn forward(
    from: &TcpStream,
    port: u16,
    up: &Arc<Direction>,
    down: &Arc<Direction>,
) -> io::Result<()> {
    let to = TcpStream::connect(("127.0.0.1", port))?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    spawn_relay(from.try_clone()?, to.try_clone()?, up.clone());
    spawn_relay(to, from.try_clone()?, down.clone());
    Ok(())
}

fn spawn_relay(mut from: TcpStream, mut to: TcpStream, direction: Arc<Direction>) {
    // Packets in flight, with their arrival times. An empty packet marks the end of the stream.
    let (wire, in_flight) = sync_channel(WINDOW_BYTES / READ_BYTES);
    std::thread::spawn(move || {
        loop {
            let mut packet = vec![0; READ_BYTES];
            let read = from.read(&mut packet).unwrap_or(0);
            packet.truncate(read);
            let arrival = direction.send(Instant::now(), &packet);
            if wire.send((arrival, packet)).is_err() || read == 0 {
                return;
            }
            // Like a router, the link queues about one round trip's worth of data, in addition to
            // the half that is under way. Otherwise, a large response would hold up all other
            // connections.
            sleep(arrival.saturating_duration_since(Instant::now() + direction.rtt * 3 / 2));
        }
    });
    std::thread::spawn(move || {
        for (arrival, packet) in in_flight {
            sleep(arrival.saturating_duration_since(Instant::now()));
            if to.write_all(&packet).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_share_the_bandwidth_and_are_counted() {
        let up = Direction::new(Duration::from_secs(2), Some(16.0));
        let now = Instant::now();
        assert_eq!(
            up.send(now, b"PUT / HTTP/1.1\r\n") - now,
            Duration::from_secs(2)
        );
        assert_eq!(up.send(now, &[0; 32]) - now, Duration::from_secs(4));
        let state = up.state();
        assert_eq!((state.requests, state.bytes), (1, 48));
    }
}
