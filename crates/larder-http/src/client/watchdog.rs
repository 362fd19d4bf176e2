//! Finds and closes connections that the network has dropped, for example after the machine has
//! changed its address. TCP itself keeps retransmitting on them for minutes.
//!
//! The evidence is missing TCP acknowledgments, not a missing response. The kernel of a busy or
//! rate-limiting server still acknowledges. A connection is watched only while it has data in
//! flight, so an idle connection costs nothing. See tcp(7).

use crate::tcp::tcp_info;
use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown, sockopt};
use std::collections::BTreeMap;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a dead connection has been silent, not counting the delay of the line.
const MIN_SILENCE: Duration = Duration::from_secs(4);
/// How many times in a row the kernel has tried again on a dead connection. The kernel adapts the
/// intervals to the line, and one or two losses are normal.
const MIN_ATTEMPTS: u8 = 3;
/// How often a connection is checked while its data stays in flight.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the connections of one client.
#[derive(Default)]
pub(super) struct Watchdog(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    next_id: u64,
    open: BTreeMap<u64, Connection>,
}

struct Connection {
    socket: RawFd,
    opened_at: Instant,
    /// True while a task checks this connection.
    is_checked: bool,
}

/// A connection's registration with a [`Watchdog`].
pub(super) struct Watched {
    watchdog: Arc<Watchdog>,
    id: u64,
}

impl Watchdog {
    /// Registers a connection.
    ///
    /// # Safety
    /// `socket` must stay open until the result is dropped.
    pub(super) unsafe fn watch(self: Arc<Self>, socket: RawFd) -> Watched {
        let connection = Connection {
            socket,
            opened_at: Instant::now(),
            is_checked: false,
        };

        let mut connections = self.0.lock();
        let id = connections.next_id;
        connections.next_id += 1;
        connections.open.insert(id, connection);
        drop(connections);
        Watched { watchdog: self, id }
    }

    /// Closes the connections that share the fate of one that was found dead.
    pub(super) fn close_stale(&self) {
        self.0.lock().close_stale();
    }

    /// Closes the connection if it is dead. Returns true if it needs another check.
    fn check(&self, id: u64) -> bool {
        let mut connections = self.0.lock();
        let Some(connection) = connections.open.get_mut(&id) else {
            return false;
        };
        let info = tcp_info(connection.socket());
        if info.tcpi_unacked == 0 && info.tcpi_notsent_bytes == 0 {
            connection.is_checked = false;
            return false;
        }
        if !is_dead(&info, connections.longest_round_trip()) {
            return true;
        }

        tracing::warn!("closing a dead connection");
        connections.close(id);
        connections.close_stale();
        false
    }
}

impl Connections {
    /// A connection that was idle does not know yet that an upload has filled the line's queue, so
    /// all connections are consulted.
    fn longest_round_trip(&self) -> Duration {
        let round_trips_us = self
            .open
            .values()
            .map(|open| tcp_info(open.socket()).tcpi_rtt);
        Duration::from_micros(round_trips_us.max().unwrap_or(0).into())
    }

    /// Closes the connections from before the silence. If one of them still receives something, the
    /// network has not changed, and they all stay open.
    fn close_stale(&mut self) {
        let mut stale = Vec::new();
        for (id, connection) in &self.open {
            if connection.opened_at.elapsed() < MIN_SILENCE {
                continue;
            }
            if silence(&tcp_info(connection.socket())) < MIN_SILENCE / 2 {
                return;
            }
            stale.push(*id);
        }

        for id in stale {
            self.close(id);
        }
    }

    /// Fails the reads and writes of a connection, on whichever thread they wait.
    fn close(&mut self, id: u64) {
        if let Some(connection) = self.open.remove(&id) {
            // Unsent data is discarded, so that a request cannot arrive after its retry. These
            // calls fail only if the connection has ended already.
            let _ = sockopt::set_socket_linger(connection.socket(), Some(Duration::ZERO));
            let _ = shutdown(connection.socket(), Shutdown::Both);
        }
    }
}

impl Connection {
    fn socket(&self) -> BorrowedFd<'_> {
        // SAFETY: the socket outlives its `Watched`, which removes this entry under the lock.
        unsafe { BorrowedFd::borrow_raw(self.socket) }
    }
}

impl Watched {
    /// Checks the connection until everything that has been written is acknowledged.
    pub(super) fn record_write(&self) {
        match self.watchdog.0.lock().open.get_mut(&self.id) {
            Some(connection) if !connection.is_checked => connection.is_checked = true,
            _ => return,
        }

        let (watchdog, id) = (self.watchdog.clone(), self.id);
        tokio::spawn(async move {
            tokio::time::sleep(MIN_SILENCE).await;
            while watchdog.check(id) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
    }

    /// Returns true if the watchdog has closed the connection.
    pub(super) fn is_closed(&self) -> bool {
        !self.watchdog.0.lock().open.contains_key(&self.id)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.watchdog.0.lock().open.remove(&self.id);
    }
}

fn is_dead(info: &libc::tcp_info, round_trip: Duration) -> bool {
    // If the machine has lost the connection's address, nothing can be sent or retransmitted, and
    // the kernel counts its attempts as unanswered probes.
    let attempts = info.tcpi_retransmits.max(info.tcpi_probes);
    attempts >= MIN_ATTEMPTS && silence(info) >= MIN_SILENCE + 2 * round_trip
}

/// Returns how long ago the last packet arrived.
fn silence(info: &libc::tcp_info) -> Duration {
    Duration::from_millis(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn only_repeated_attempts_and_a_long_silence_mean_death() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        for (case, retransmits, probes, silence_s, round_trip_s, expected) in [
            ("expired NAT entry", 4, 0, 5, 0, true),
            ("lost address", 0, 4, 5, 0, true),
            ("server that does not read", 0, 1, 100, 0, false),
            ("burst of losses", 3, 0, 2, 0, false),
            ("slow line", 2, 0, 9, 0, false),
            ("full queue", 4, 0, 6, 5, false),
        ] {
            let mut info = tcp_info(socket.as_fd());
            info.tcpi_retransmits = retransmits;
            info.tcpi_probes = probes;
            info.tcpi_last_ack_recv = silence_s * 1000;
            info.tcpi_last_data_recv = u32::MAX;
            let round_trip = Duration::from_secs(round_trip_s);
            assert_eq!(is_dead(&info, round_trip), expected, "{case}");
        }
    }
}
