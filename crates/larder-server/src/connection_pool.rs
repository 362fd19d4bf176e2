//! Limits connections: in total, per address and per user. Decides which connection is closed for a new one.
//!
//! A connection counts towards its address until a user logs in on it, and towards the user from then on. If
//! there is no room for a new connection, the one that has been idle for longest is closed, those without a
//! login first. A connection with a request in progress is never closed, except while the server waits for a
//! client without a login: otherwise, some open forms would keep out all others at the same address. Behind a
//! proxy, such a wait counts towards the client's own address. WebSockets stay open for days, so they have
//! places of their own.

use super::auth::attempts::{network, site};
use larder_gate::SHARES;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Maximum number of connections that are being closed. At this number, no new one is accepted.
const CLOSING_MAX: usize = 128;
/// The limits for one address.
const PER_ADDRESS: SourceLimits = SourceLimits { anonymous: 64, closing: 16 };
/// The limits for all networks of an IPv6 site: a quarter of the default number of connections, and of
/// [`CLOSING_MAX`].
const PER_SITE: SourceLimits = SourceLimits { anonymous: 256, closing: 32 };

/// The most connections from one source.
struct SourceLimits {
    /// Those without a login.
    anonymous: usize,
    /// Those that are being closed.
    closing: usize,
}

/// All connections of the server.
pub(crate) struct ConnectionPool {
    max: usize,
    /// Maximum number of WebSockets that take no place of other connections.
    sockets_max: usize,
    /// Counts the connections and the times at which one became idle.
    turn: AtomicU64,
    state: Mutex<PooledConnections>,
}

#[derive(Default)]
struct PooledConnections {
    connections: HashMap<u64, ConnectionState>,
    closing: usize,
    /// WebSockets that take no place of other connections.
    sockets: usize,
}

struct ConnectionState {
    /// Address of the client. Behind a trusted proxy, which brings many clients, it is that of the last one
    /// without a login for which the server had to wait.
    address: Option<IpAddr>,
    /// The user who logged in on it last.
    user: Option<Box<str>>,
    idle: IdleSince,
    /// True if it carries something else than requests, so that it counts as busy until it closes.
    is_kept: bool,
    /// True if it counts among [`PooledConnections::sockets`].
    is_socket: bool,
    is_closing: bool,
    close: Arc<Notify>,
}

/// The turn at which a connection became idle; [`BUSY`] while a request is in progress. Each request changes
/// it twice, so it does not need the lock of the pool.
type IdleSince = Arc<AtomicU64>;
const BUSY: u64 = u64::MAX;

/// The slot of one connection. Dropping it frees the slot.
pub(crate) struct ConnectionSlot {
    pool: Arc<ConnectionPool>,
    id: u64,
    idle: IdleSince,
    close: Arc<Notify>,
}

impl ConnectionPool {
    /// Allows at most `max` connections, and `sockets_max` WebSockets besides them.
    pub(crate) fn new(max: usize, sockets_max: usize) -> Arc<Self> {
        Arc::new(Self { max, sockets_max, turn: AtomicU64::new(0), state: Mutex::default() })
    }

    /// Returns a slot for a new connection from `address`, or `None` if all others are busy. Without an
    /// address, the limits per address do not apply: a trusted proxy brings many clients.
    pub(crate) fn enter(self: &Arc<Self>, address: Option<IpAddr>) -> Option<ConnectionSlot> {
        let address = address.map(network);
        let mut state = self.state.lock();
        if state.closing >= CLOSING_MAX {
            return None;
        }
        if address.is_some_and(|address| !state.has_room_for(address)) {
            return None;
        }
        let staying = state.connections.len() - state.closing - state.sockets;
        if staying >= self.max
            && !state.close_idle(|connection| !connection.is_known())
            && !state.close_idle(|_| true)
        {
            return None;
        }
        let id = self.next_turn();
        let idle = Arc::new(AtomicU64::new(id));
        let close = Arc::new(Notify::new());
        let connection = ConnectionState {
            address,
            user: None,
            idle: idle.clone(),
            is_kept: false,
            is_socket: false,
            is_closing: false,
            close: close.clone(),
        };
        state.connections.insert(id, connection);
        Some(ConnectionSlot { pool: self.clone(), id, idle, close })
    }

    fn next_turn(&self) -> u64 {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

impl ConnectionState {
    fn is_known(&self) -> bool {
        self.user.is_some()
    }
}

impl PooledConnections {
    fn count(&self, is_counted: impl Fn(&ConnectionState) -> bool) -> usize {
        self.connections.values().filter(|connection| is_counted(connection)).count()
    }

    /// Returns true if there is room for another connection from a network.
    fn has_room_for(&mut self, address: IpAddr) -> bool {
        self.has_room(|other| other == address, &PER_ADDRESS)
            && self.has_room(|other| site(other) == site(address), &PER_SITE)
    }

    /// Returns true if `limits` allow another connection from the source whose addresses match
    /// `is_of_source`. Closes an idle one for it if necessary.
    fn has_room(&mut self, is_of_source: impl Fn(IpAddr) -> bool, limits: &SourceLimits) -> bool {
        let is_own = |connection: &ConnectionState| connection.address.is_some_and(&is_of_source);
        let is_anonymous = |connection: &ConnectionState| {
            is_own(connection) && !connection.is_known() && !connection.is_closing
        };
        self.count(|connection| is_own(connection) && connection.is_closing) < limits.closing
            && (self.count(is_anonymous) < limits.anonymous || self.close_idle(is_anonymous))
    }

    /// Closes the matching connection that has been idle for longest. Returns false if there is none.
    fn close_idle(&mut self, may_go: impl Fn(&ConnectionState) -> bool) -> bool {
        let idle =
            self.connections.values_mut().filter(|connection| !connection.is_closing && may_go(connection));
        let idle = idle.filter(|connection| !connection.is_kept);
        let idle = idle.map(|connection| (connection.idle.load(Ordering::Acquire), connection));
        let Some((_, connection)) = idle.filter(|(since, _)| *since != BUSY).min_by_key(|(since, _)| *since)
        else {
            return false;
        };
        connection.is_closing = true;
        connection.close.notify_one();
        self.closing += 1;
        true
    }
}

impl ConnectionSlot {
    /// Returns once this connection must close.
    pub(crate) async fn close_requested(&self) {
        self.close.notified().await;
    }

    /// Marks the connection as busy, because a request has begun.
    pub(crate) fn busy(&self) {
        self.idle.store(BUSY, Ordering::Release);
    }

    /// Marks the connection as idle, because the request is answered.
    pub(crate) fn idle(&self) {
        self.idle.store(self.pool.next_turn(), Ordering::Release);
    }

    /// Marks the connection as idle while a client without a login sends the rest of its request, and counts
    /// it towards that client. Returns false if the client has too many connections.
    pub(crate) fn wait_for_stranger(&self, client: IpAddr) -> bool {
        let client = network(client);
        let mut state = self.pool.state.lock();
        let is_counted =
            |connection: &ConnectionState| connection.address == Some(client) && !connection.is_known();
        if !state.connections.get(&self.id).is_some_and(is_counted) && !state.has_room_for(client) {
            return false;
        }
        if let Some(connection) = state.connections.get_mut(&self.id) {
            connection.address = Some(client);
            connection.user = None;
        }
        self.idle();
        true
    }

    /// Marks the connection as busy until it closes, because it no longer carries requests.
    pub(crate) fn mark_upgraded(&self) {
        let mut state = self.pool.state.lock();
        let has_room = state.sockets < self.pool.sockets_max;
        let Some(connection) = state.connections.get_mut(&self.id) else { return };
        let is_socket = has_room && !connection.is_closing;
        connection.is_kept = true;
        connection.is_socket = is_socket;
        state.sockets += usize::from(is_socket);
    }

    /// Returns true while a request is being answered.
    pub(crate) fn is_busy(&self) -> bool {
        self.idle.load(Ordering::Acquire) == BUSY
    }

    /// Counts the connection towards `user`, who logged in on it. Returns false if the user already has a
    /// quarter of all connections and all of them are busy.
    pub(crate) fn belongs_to(&self, user: &str) -> bool {
        let mut state = self.pool.state.lock();
        let is_own = |connection: &ConnectionState| {
            connection.user.as_deref() == Some(user) && !connection.is_closing && !connection.is_socket
        };
        if state.connections.get(&self.id).is_none_or(is_own) {
            return true;
        }
        if state.count(is_own) >= self.pool.max.div_ceil(SHARES) && !state.close_idle(is_own) {
            return false;
        }
        if let Some(connection) = state.connections.get_mut(&self.id) {
            connection.user = Some(user.into());
        }
        true
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        let Some(connection) = state.connections.remove(&self.id) else { return };
        state.closing -= usize::from(connection.is_closing);
        state.sockets -= usize::from(connection.is_socket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(n: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, n]))
    }

    fn know(slot: &ConnectionSlot) {
        assert!(slot.belongs_to(&format!("user {}", slot.id)), "a user may have one connection");
    }

    fn must_close(slot: &ConnectionSlot) -> bool {
        slot.pool.state.lock().connections[&slot.id].is_closing
    }

    #[test]
    fn one_address_leaves_places_to_others() {
        let pool = ConnectionPool::new(1024, 0);
        let greedy: Vec<ConnectionSlot> =
            (0..PER_ADDRESS.anonymous).filter_map(|_| pool.enter(ip(1))).collect();
        greedy.iter().for_each(ConnectionSlot::busy);
        assert!(pool.enter(ip(1)).is_none(), "no connection is idle");
        assert!(pool.enter(ip(2)).is_some());
        greedy[7].idle();
        greedy[3].idle();
        let _more = pool.enter(ip(1)).expect("an idle connection is closed");
        assert!(
            must_close(&greedy[7]) && !must_close(&greedy[3]),
            "the connection that was idle longest is closed"
        );
        greedy.iter().for_each(know);
        assert!(pool.enter(ip(1)).is_some(), "connections of users do not count");
    }

    #[test]
    fn strangers_are_disconnected_before_users() {
        let pool = ConnectionPool::new(3, 0);
        let slots: Vec<ConnectionSlot> = (1..=3).filter_map(|n| pool.enter(ip(n))).collect();
        know(&slots[0]);
        slots[1].busy();
        let _fourth = pool.enter(ip(4)).expect("an idle connection is replaced");
        assert!(must_close(&slots[2]), "the idle connection without a user is closed first");
        _fourth.busy();
        let _fifth = pool.enter(ip(5)).expect("an idle connection is replaced");
        assert!(must_close(&slots[0]), "then the idle connection of a user is closed");
        _fifth.busy();
        assert!(pool.enter(ip(6)).is_none(), "all connections are busy");
        drop(slots);
        assert!(pool.enter(ip(6)).is_some());
        assert_eq!(pool.state.lock().closing, 0);
    }

    #[test]
    fn one_user_leaves_connections_to_others() {
        let pool = ConnectionPool::new(16, 0);
        let slots: Vec<ConnectionSlot> = (0..6).filter_map(|n| pool.enter(ip(n))).collect();
        slots.iter().for_each(ConnectionSlot::busy);
        let is_taken = |slot: &ConnectionSlot| slot.belongs_to("greedy");
        assert!(
            slots[..4].iter().all(is_taken) && !is_taken(&slots[4]),
            "a user gets a quarter of 16 connections"
        );
        assert!(is_taken(&slots[0]) && slots[4].belongs_to("modest"));
        slots[1].idle();
        assert!(is_taken(&slots[5]) && must_close(&slots[1]), "an idle connection is closed");
    }

    #[test]
    fn closing_connections_of_one_address_do_not_block_others() {
        let pool = ConnectionPool::new(1024, 0);
        let slots: Vec<ConnectionSlot> = (0..500).map_while(|_| pool.enter(ip(1))).collect();
        assert_eq!(slots.len(), PER_ADDRESS.anonymous + PER_ADDRESS.closing);
        assert!(pool.enter(ip(2)).is_some());
    }

    #[test]
    fn one_site_of_ipv6_leaves_places_to_others() {
        let from = |site: u16, n: u16| Some(IpAddr::from([0x2001, 0xdb8, site, n, 0, 0, 0, 1]));
        for is_busy in [true, false] {
            let pool = ConnectionPool::new(1024, 0);
            let enter = |n: u16| {
                let slot = pool.enter(from(1, n))?;
                if is_busy {
                    slot.busy();
                }
                Some(slot)
            };
            let greedy: Vec<ConnectionSlot> = (0..1024).filter_map(enter).collect();
            let closing = if is_busy { 0 } else { PER_SITE.closing };
            assert_eq!(greedy.len(), PER_SITE.anonymous + closing);
            assert!(pool.enter(from(2, 0)).is_some());
        }
    }

    #[test]
    fn sockets_take_no_place_of_requests_up_to_their_limit() {
        let pool = ConnectionPool::new(2, 1);
        let sockets: Vec<ConnectionSlot> = (1..=2).filter_map(|n| pool.enter(ip(n))).collect();
        sockets.iter().for_each(ConnectionSlot::mark_upgraded);
        let third = pool.enter(ip(3)).expect("one of the sockets takes no place");
        third.busy();
        assert!(pool.enter(ip(4)).is_none());
        drop(sockets);
        assert!(pool.enter(ip(4)).is_some());
        assert_eq!(pool.state.lock().sockets, 0);
    }

    #[test]
    fn strangers_who_keep_the_server_waiting_give_way() {
        let pool = ConnectionPool::new(1024, 0);
        for address in [ip(1), None] {
            let client = IpAddr::from([10, 0, 0, 1]);
            let begin = || {
                let slot = pool.enter(address).expect("there is room for a new connection");
                slot.busy();
                assert!(slot.wait_for_stranger(client), "there is room for another form");
                slot
            };
            let waiting: Vec<ConnectionSlot> = (0..PER_ADDRESS.anonymous).map(|_| begin()).collect();
            assert!(!waiting.iter().any(must_close));
            let _next = begin();
            assert!(must_close(&waiting[0]) && !must_close(&waiting[1]), "{address:?}: the oldest is closed");
        }
    }

    #[test]
    fn a_trusted_proxy_has_no_limit_per_address() {
        let pool = ConnectionPool::new(1024, 0);
        let all: Vec<ConnectionSlot> = (0..500).filter_map(|_| pool.enter(None)).collect();
        all.iter().for_each(ConnectionSlot::busy);
        assert_eq!(all.len(), 500);
    }
}
