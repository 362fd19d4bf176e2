//! Limits the number of connections in total, per address and per user, and chooses which
//! connection to close to make room for a new one.
//!
//! A connection counts against its address until a user logs in on it, and against that user
//! afterward. When there is no room, the connection that has been idle the longest is closed, with
//! users' connections going last.
//!
//! Links and rooms cost nothing to create, so their guests share one part of the pool. Guests also
//! count against their address, but separately from its anonymous connections, because a member at
//! the same address needs one of those to log in.
//!
//! A connection with a request in progress is never closed, unless the server is waiting for an
//! anonymous client. Without that exception, a few unfinished form submissions could lock out
//! everyone else at the same address. Behind a proxy, such a wait counts against the client's own
//! address. WebSockets stay open for days, so they have their own slots.

use super::auth::login_limiter::{network, site};
use larder_http::USER_SHARE_DIVISOR;
use larder_policy::Tick;
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum number of connections that are being closed. Once it is reached, no new connections are
/// accepted.
const MAX_CLOSING: usize = 128;
/// The limits for one address.
const PER_ADDRESS: SourceLimits = SourceLimits {
    anonymous: 64,
    guests: 64,
    closing: 16,
};
/// The limits for all networks of an IPv6 site (a /48). They are a quarter of the default
/// connection limit and a quarter of [`MAX_CLOSING`].
const PER_SITE: SourceLimits = SourceLimits {
    anonymous: 256,
    guests: 256,
    closing: 32,
};
/// The guests of all links and rooms together may hold half of the connections, and half of the
/// slots for WebSockets.
const GUEST_SHARE_DIVISOR: usize = 2;
/// The minimum time between warnings that the pool is full.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of paused transfers. Each holds 2 or 3 MiB of the memory budget.
const MAX_PAUSES: usize = 32;
/// The maximum number of paused transfers of one user or share link.
const MAX_PAUSES_PER_USER: usize = MAX_PAUSES / USER_SHARE_DIVISOR;
/// The maximum number of paused transfers of all share links together, because one user can create
/// many links.
const MAX_GUEST_PAUSES: usize = MAX_PAUSES / 2;

/// The kind of client that may pause a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PauseKind {
    User,
    Guest,
}

/// Counts a transfer as paused until it is dropped.
pub(crate) struct Pause {
    pool: Arc<ConnectionPool>,
    id: u64,
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.pool.state.lock().pauses.remove(&self.id);
    }
}

/// The maximum numbers of connections from one source.
struct SourceLimits {
    /// Connections of neither a user nor a guest.
    anonymous: usize,
    /// Connections of guests.
    guests: usize,
    /// Connections that are being closed.
    closing: usize,
}

/// All connections of the server.
pub(crate) struct ConnectionPool {
    max_connections: usize,
    /// The number of slots dedicated to WebSockets.
    max_websockets: usize,
    /// A logical clock that assigns connection IDs and orders the moments at which connections
    /// became idle.
    clock: AtomicU64,
    state: Mutex<PooledConnections>,
}

#[derive(Default)]
struct PooledConnections {
    connections: HashMap<u64, ConnectionState>,
    closing: usize,
    /// The number of WebSockets in dedicated slots.
    websockets: usize,
    /// The user or share link of each paused transfer.
    pauses: HashMap<u64, (Box<str>, PauseKind)>,
    /// When the last warning about a full pool was logged.
    warned_at: Option<Tick>,
}

/// The client that a connection counts against.
#[derive(PartialEq, Eq)]
enum Holder {
    Anonymous,
    User(Box<str>),
    Guest {
        /// The account of the share link or room.
        account: Box<str>,
        /// The guest's own address, even behind a proxy.
        address: IpAddr,
    },
}

impl Holder {
    fn account(&self) -> Option<&str> {
        match self {
            Holder::Anonymous => None,
            Holder::User(account) | Holder::Guest { account, .. } => Some(account),
        }
    }

    fn guest_address(&self) -> Option<IpAddr> {
        match self {
            Holder::Guest { address, .. } => Some(*address),
            Holder::Anonymous | Holder::User(_) => None,
        }
    }

    fn is_guest(&self) -> bool {
        matches!(self, Holder::Guest { .. })
    }
}

struct ConnectionState {
    /// The client's address. Behind a trusted proxy, which carries many clients, it is the address
    /// of the last anonymous client that the server had to wait for.
    address: Option<IpAddr>,
    /// The user or guest who most recently used this connection.
    holder: Holder,
    idle: IdleSince,
    /// True if the connection was upgraded. An upgraded connection counts as busy until it closes.
    is_upgraded: bool,
    /// True if it counts among [`PooledConnections::websockets`].
    has_websocket_slot: bool,
    is_closing: bool,
    close: Arc<Notify>,
}

/// The logical time at which a connection became idle, or [`BUSY`] while a request is in progress.
/// It changes twice per request, so it is kept outside the pool's lock.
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
    /// Allows at most `max_connections` connections, and `max_websockets` WebSockets besides them.
    pub(crate) fn new(max_connections: usize, max_websockets: usize) -> Arc<Self> {
        Arc::new(Self {
            max_connections,
            max_websockets,
            clock: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// Returns a slot for a new connection from `address`, or `None` if no room can be made. Pass
    /// no address for a trusted proxy, which carries many clients and is exempt from the
    /// per-address limits.
    pub(crate) fn admit(self: &Arc<Self>, address: Option<IpAddr>) -> Option<ConnectionSlot> {
        let address = address.map(network);
        let mut state = self.state.lock();
        if state.closing >= MAX_CLOSING {
            return None;
        }
        if let Some(address) = address
            && !state.make_room_for(address)
        {
            return None;
        }

        let open = state.connections.len() - state.closing - state.websockets;
        if open >= self.max_connections {
            let mut has_room =
                state.close_idle(|connection| !matches!(connection.holder, Holder::User(_)));
            if !has_room {
                has_room = state.close_idle(|_| true);
            }
            if !has_room {
                state.warn_full("all clients", self.max_connections);
                return None;
            }
        }

        let id = self.next_tick();
        // The ID is also the logical time since which the new connection has been idle.
        let idle = Arc::new(AtomicU64::new(id));
        let close = Arc::new(Notify::new());
        let connection = ConnectionState {
            address,
            holder: Holder::Anonymous,
            idle: idle.clone(),
            is_upgraded: false,
            has_websocket_slot: false,
            is_closing: false,
            close: close.clone(),
        };
        state.connections.insert(id, connection);
        Some(ConnectionSlot {
            pool: self.clone(),
            id,
            idle,
            close,
        })
    }

    /// Returns the maximum number of connections of one user, share link or room.
    fn max_per_account(&self) -> usize {
        self.max_connections.div_ceil(USER_SHARE_DIVISOR)
    }

    fn next_tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }
}

impl ConnectionState {
    fn is_authenticated(&self) -> bool {
        self.holder != Holder::Anonymous
    }
}

impl PooledConnections {
    fn count(&self, is_counted: impl Fn(&ConnectionState) -> bool) -> usize {
        self.connections
            .values()
            .filter(|connection| is_counted(connection))
            .count()
    }

    /// Makes room for another connection from a network. Returns false if that is not possible.
    fn make_room_for(&mut self, address: IpAddr) -> bool {
        if !self.make_room(|other| other == address, &PER_ADDRESS) {
            return false;
        }
        self.make_room(|other| site(other) == site(address), &PER_SITE)
    }

    /// Returns true if `limits` allow another connection from the source whose addresses match
    /// `matches_source`. If necessary, makes room by closing one of the source's idle anonymous
    /// connections.
    fn make_room(
        &mut self,
        matches_source: impl Fn(IpAddr) -> bool,
        limits: &SourceLimits,
    ) -> bool {
        let is_from_source =
            |connection: &ConnectionState| connection.address.is_some_and(&matches_source);
        let is_anonymous = |connection: &ConnectionState| {
            is_from_source(connection) && !connection.is_authenticated() && !connection.is_closing
        };

        let closing = self.count(|connection| is_from_source(connection) && connection.is_closing);
        if closing >= limits.closing {
            return false;
        }
        if self.count(is_anonymous) < limits.anonymous {
            return true;
        }
        self.close_idle(is_anonymous)
    }

    /// Returns true if the matching holders have fewer than `limit` connections, not counting the
    /// connection `id` and WebSockets in dedicated slots. If necessary, makes room by closing one
    /// of their idle connections.
    fn make_room_in_share(
        &mut self,
        id: u64,
        limit: usize,
        matches_holder: impl Fn(&Holder) -> bool,
    ) -> bool {
        let is_in_share = |connection: &ConnectionState| {
            matches_holder(&connection.holder)
                && !connection.is_closing
                && !connection.has_websocket_slot
        };

        // A connection that only changes its holder within the share needs no more room.
        if self.connections.get(&id).is_some_and(is_in_share) {
            return true;
        }
        if self.count(is_in_share) < limit {
            return true;
        }
        self.close_idle(is_in_share)
    }

    /// Logs that `clients` have reached their limit, unless a warning was logged recently.
    fn warn_full(&mut self, clients: &str, limit: usize) {
        let now = tick();
        if let Some(warned_at) = self.warned_at
            && now.since(warned_at) < WARNING_INTERVAL
        {
            return;
        }

        self.warned_at = Some(now);
        tracing::warn!(clients, limit, "too many connections, rejecting new ones");
    }

    /// Closes the matching connection that has been idle for longest. Returns false if there is
    /// none.
    fn close_idle(&mut self, may_close: impl Fn(&ConnectionState) -> bool) -> bool {
        let longest_idle = self
            .connections
            .values_mut()
            .filter(|connection| !connection.is_closing && !connection.is_upgraded)
            .filter(|connection| may_close(connection))
            .map(|connection| (connection.idle.load(Ordering::Acquire), connection))
            .filter(|(since, _)| *since != BUSY)
            .min_by_key(|(since, _)| *since);
        let Some((_, connection)) = longest_idle else {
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

    /// Marks the connection as idle, because the response has been sent.
    pub(crate) fn idle(&self) {
        self.idle.store(self.pool.next_tick(), Ordering::Release);
    }

    /// Marks the connection as idle while an anonymous client sends the rest of its request, and
    /// counts the connection against that client. Returns false if the client has too many
    /// connections.
    pub(crate) fn begin_anonymous_wait(&self, client: IpAddr) -> bool {
        let client = network(client);
        let mut state = self.pool.state.lock();
        let is_counted = |connection: &ConnectionState| {
            connection.address == Some(client) && !connection.is_authenticated()
        };
        if !state.connections.get(&self.id).is_some_and(is_counted) {
            let has_room = state.make_room_for(client);
            if !has_room {
                return false;
            }
        }
        if let Some(connection) = state.connections.get_mut(&self.id) {
            connection.address = Some(client);
            connection.holder = Holder::Anonymous;
        }
        self.idle();
        true
    }

    /// Marks the connection as busy until it closes, because it no longer carries requests.
    pub(crate) fn mark_upgraded(&self) {
        let mut state = self.pool.state.lock();
        let mut has_room = state.websockets < self.pool.max_websockets;
        let Some(connection) = state.connections.get(&self.id) else {
            return;
        };
        if has_room && connection.holder.is_guest() {
            let guests = state.count(|other| other.has_websocket_slot && other.holder.is_guest());
            has_room = guests < self.pool.max_websockets / GUEST_SHARE_DIVISOR;
        }

        let Some(connection) = state.connections.get_mut(&self.id) else {
            return;
        };
        let has_websocket_slot = has_room && !connection.is_closing;
        connection.is_upgraded = true;
        connection.has_websocket_slot = has_websocket_slot;
        if has_websocket_slot {
            state.websockets += 1;
        }
    }

    /// Counts the connection's transfer as paused. Returns `None` if there are too many paused
    /// transfers.
    pub(crate) fn begin_pause(&self, kind: PauseKind) -> Option<Pause> {
        let mut state = self.pool.state.lock();
        let user: Box<str> = state.connections.get(&self.id)?.holder.account()?.into();
        let own = state
            .pauses
            .values()
            .filter(|(other, _)| *other == user)
            .count();
        let guests = state
            .pauses
            .values()
            .filter(|(_, kind)| *kind == PauseKind::Guest)
            .count();
        if state.pauses.len() >= MAX_PAUSES
            || own >= MAX_PAUSES_PER_USER
            || (kind == PauseKind::Guest && guests >= MAX_GUEST_PAUSES)
        {
            return None;
        }

        let id = self.pool.next_tick();
        state.pauses.insert(id, (user, kind));
        Some(Pause {
            pool: self.pool.clone(),
            id,
        })
    }

    /// Returns true while a request is being handled.
    pub(crate) fn is_busy(&self) -> bool {
        self.idle.load(Ordering::Acquire) == BUSY
    }

    /// Counts the connection towards `user`, who logged in on it. Returns false if the user already
    /// has a quarter of all connections and all of them are busy.
    pub(crate) fn assign_to(&self, user: &str) -> bool {
        let mut state = self.pool.state.lock();
        let is_same_user = |holder: &Holder| holder.account() == Some(user);
        if !state.make_room_in_share(self.id, self.pool.max_per_account(), is_same_user) {
            return false;
        }

        if let Some(connection) = state.connections.get_mut(&self.id) {
            connection.holder = Holder::User(user.into());
        }
        true
    }

    /// Counts the connection towards a guest at `client`, who uses the link or room `account`.
    /// Returns false if that address, that account or all guests together have reached their limit,
    /// and all of their connections are busy.
    pub(crate) fn assign_to_guest(&self, account: &str, client: IpAddr) -> bool {
        let address = network(client);
        let is_same_address = |holder: &Holder| holder.guest_address() == Some(address);
        let is_same_site =
            |holder: &Holder| holder.guest_address().map(site) == Some(site(address));
        let is_same_account = |holder: &Holder| holder.account() == Some(account);

        // Start with the narrow limits, so that guests replace their own idle connections first.
        let mut state = self.pool.state.lock();
        if !state.make_room_in_share(self.id, PER_ADDRESS.guests, is_same_address) {
            return false;
        }
        if !state.make_room_in_share(self.id, PER_SITE.guests, is_same_site) {
            return false;
        }
        if !state.make_room_in_share(self.id, self.pool.max_per_account(), is_same_account) {
            return false;
        }

        let max_guests = self.pool.max_connections / GUEST_SHARE_DIVISOR;
        if !state.make_room_in_share(self.id, max_guests, Holder::is_guest) {
            state.warn_full("guests", max_guests);
            return false;
        }

        if let Some(connection) = state.connections.get_mut(&self.id) {
            let account = account.into();
            connection.holder = Holder::Guest { account, address };
        }
        true
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        let Some(connection) = state.connections.remove(&self.id) else {
            return;
        };

        if connection.is_closing {
            state.closing -= 1;
        }
        if connection.has_websocket_slot {
            state.websockets -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(n: u8) -> Option<IpAddr> {
        Some(IpAddr::from([10, 0, 0, n]))
    }

    fn authenticate(slot: &ConnectionSlot) {
        assert!(
            slot.assign_to(&format!("user {}", slot.id)),
            "a user may have one connection"
        );
    }

    fn must_close(slot: &ConnectionSlot) -> bool {
        slot.pool.state.lock().connections[&slot.id].is_closing
    }

    #[test]
    fn one_address_cannot_take_all_slots() {
        let pool = ConnectionPool::new(1024, 0);
        let greedy: Vec<ConnectionSlot> = (0..PER_ADDRESS.anonymous)
            .filter_map(|_| pool.admit(ip(1)))
            .collect();
        greedy.iter().for_each(ConnectionSlot::busy);
        assert!(pool.admit(ip(1)).is_none(), "no connection is idle");
        assert!(pool.admit(ip(2)).is_some());
        greedy[7].idle();
        greedy[3].idle();
        let _more = pool.admit(ip(1)).expect("an idle connection is closed");
        assert!(
            must_close(&greedy[7]) && !must_close(&greedy[3]),
            "the connection that was idle longest is closed"
        );
        greedy.iter().for_each(authenticate);
        assert!(
            pool.admit(ip(1)).is_some(),
            "authenticated connections do not count"
        );
    }

    #[test]
    fn anonymous_connections_are_closed_first() {
        let pool = ConnectionPool::new(3, 0);
        let slots: Vec<ConnectionSlot> = (1..=3).filter_map(|n| pool.admit(ip(n))).collect();
        authenticate(&slots[0]);
        slots[1].busy();
        let _fourth = pool.admit(ip(4)).expect("an idle connection is replaced");
        assert!(
            must_close(&slots[2]),
            "the idle connection without a user is closed first"
        );
        _fourth.busy();
        let _fifth = pool.admit(ip(5)).expect("an idle connection is replaced");
        assert!(
            must_close(&slots[0]),
            "then the idle connection of a user is closed"
        );
        _fifth.busy();
        assert!(pool.admit(ip(6)).is_none(), "all connections are busy");
        drop(slots);
        assert!(pool.admit(ip(6)).is_some());
        assert_eq!(pool.state.lock().closing, 0);
    }

    #[test]
    fn pauses_are_limited_per_user_for_guests_and_in_total() {
        let pool = ConnectionPool::new(1024, 0);
        let take_all = |user: &str, kind| -> Vec<Pause> {
            let slot = pool.admit(None).expect("there is room");
            assert!(slot.begin_pause(kind).is_none() && slot.assign_to(user));
            (0..100).filter_map(|_| slot.begin_pause(kind)).collect()
        };
        let guests = ["link 1", "link 2", "link 3"].map(|link| take_all(link, PauseKind::Guest));
        let users = ["ann", "ben", "cy"].map(|user| take_all(user, PauseKind::User));
        assert_eq!(
            [
                guests.each_ref().map(Vec::len),
                users.each_ref().map(Vec::len)
            ],
            [[8, 8, 0]; 2]
        );
        drop(guests);
        assert_eq!(take_all("cy", PauseKind::User).len(), 8);
    }

    #[test]
    fn one_user_cannot_take_all_slots() {
        let pool = ConnectionPool::new(16, 0);
        let slots: Vec<ConnectionSlot> = (0..6).filter_map(|n| pool.admit(ip(n))).collect();
        slots.iter().for_each(ConnectionSlot::busy);
        let is_assigned = |slot: &ConnectionSlot| slot.assign_to("greedy");
        assert!(
            slots[..4].iter().all(is_assigned) && !is_assigned(&slots[4]),
            "a user gets a quarter of 16 connections"
        );
        assert!(is_assigned(&slots[0]) && slots[4].assign_to("modest"));
        slots[1].idle();
        assert!(
            is_assigned(&slots[5]) && must_close(&slots[1]),
            "an idle connection is closed"
        );
    }

    /// Opens up to `count` busy connections for a guest of `link`, and returns the accepted ones.
    /// `peer` is `None` for a proxy.
    fn connect_guest(
        pool: &Arc<ConnectionPool>,
        peer: Option<IpAddr>,
        (link, address): (&str, IpAddr),
        count: usize,
    ) -> Vec<ConnectionSlot> {
        let mut slots = Vec::new();
        for _ in 0..count {
            let slot = pool.admit(peer).expect("guests leave room for others");
            slot.busy();
            if slot.assign_to_guest(link, address) {
                slots.push(slot);
            }
        }
        slots
    }

    #[test]
    fn guests_of_all_links_share_half_of_the_slots() {
        let pool = ConnectionPool::new(16, 0);
        let guest = IpAddr::from([10, 0, 0, 1]);
        let links = ["a", "b", "c", "d"].map(|link| connect_guest(&pool, None, (link, guest), 9));
        assert_eq!(links.each_ref().map(Vec::len), [4, 4, 0, 0]);
        assert!(
            links[0][0].assign_to_guest("c", guest),
            "a connection can move to another link"
        );

        let member = pool.admit(None).expect("there is room for a member");
        authenticate(&member);
        links[1][0].idle();
        assert_eq!(connect_guest(&pool, None, ("d", guest), 2).len(), 1);
        assert!(must_close(&links[1][0]) && !must_close(&member));
    }

    #[test]
    fn guests_count_against_their_address_without_blocking_its_members() {
        let [guest, other] = [1, 2].map(|n| IpAddr::from([10, 0, 0, n]));
        for peer in [Some(guest), None] {
            let pool = ConnectionPool::new(1024, 0);
            let links = ["a", "b"].map(|link| connect_guest(&pool, peer, (link, guest), 100));
            assert_eq!(links.each_ref().map(Vec::len), [PER_ADDRESS.guests, 0]);
            assert_eq!(connect_guest(&pool, None, ("a", other), 1).len(), 1);
            authenticate(&pool.admit(peer).expect("there is room for a member"));
        }
    }

    #[test]
    fn guests_count_against_their_ipv6_site() {
        let pool = ConnectionPool::new(1024, 0);
        let mut slots = Vec::new();
        for n in 0..8 {
            let guest = IpAddr::from([0x2001, 0xdb8, 1, n, 0, 0, 0, 1]);
            slots.extend(connect_guest(&pool, None, (&n.to_string(), guest), 64));
        }
        assert_eq!(slots.len(), PER_SITE.guests);
    }

    #[test]
    fn guests_take_at_most_half_of_the_websocket_slots() {
        let pool = ConnectionPool::new(16, 4);
        let guests = connect_guest(&pool, None, ("room", IpAddr::from([10, 0, 0, 1])), 4);
        guests.iter().for_each(ConnectionSlot::mark_upgraded);
        assert_eq!(pool.state.lock().websockets, 2);

        let member = pool.admit(None).expect("there is room for a member");
        authenticate(&member);
        member.mark_upgraded();
        assert_eq!(pool.state.lock().websockets, 3);
    }

    #[test]
    fn closing_connections_of_one_address_do_not_block_others() {
        let pool = ConnectionPool::new(1024, 0);
        let slots: Vec<ConnectionSlot> = (0..500).map_while(|_| pool.admit(ip(1))).collect();
        assert_eq!(slots.len(), PER_ADDRESS.anonymous + PER_ADDRESS.closing);
        assert!(pool.admit(ip(2)).is_some());
    }

    #[test]
    fn one_ipv6_site_cannot_take_all_slots() {
        let from = |site: u16, n: u16| Some(IpAddr::from([0x2001, 0xdb8, site, n, 0, 0, 0, 1]));
        for is_busy in [true, false] {
            let pool = ConnectionPool::new(1024, 0);
            let admit = |n: u16| {
                let slot = pool.admit(from(1, n))?;
                if is_busy {
                    slot.busy();
                }
                Some(slot)
            };
            let greedy: Vec<ConnectionSlot> = (0..1024).filter_map(admit).collect();
            let closing = if is_busy { 0 } else { PER_SITE.closing };
            assert_eq!(greedy.len(), PER_SITE.anonymous + closing);
            assert!(pool.admit(from(2, 0)).is_some());
        }
    }

    #[test]
    fn websockets_use_dedicated_slots_up_to_their_limit() {
        let pool = ConnectionPool::new(2, 1);
        let sockets: Vec<ConnectionSlot> = (1..=2).filter_map(|n| pool.admit(ip(n))).collect();
        sockets.iter().for_each(ConnectionSlot::mark_upgraded);
        let third = pool
            .admit(ip(3))
            .expect("one WebSocket has a dedicated slot");
        third.busy();
        assert!(pool.admit(ip(4)).is_none());
        drop(sockets);
        assert!(pool.admit(ip(4)).is_some());
        assert_eq!(pool.state.lock().websockets, 0);
    }

    #[test]
    fn stalled_anonymous_requests_are_closed_to_make_room() {
        let pool = ConnectionPool::new(1024, 0);
        for address in [ip(1), None] {
            let client = IpAddr::from([10, 0, 0, 1]);
            let begin = || {
                let slot = pool
                    .admit(address)
                    .expect("there is room for a new connection");
                slot.busy();
                assert!(
                    slot.begin_anonymous_wait(client),
                    "there is room for another form"
                );
                slot
            };
            let waiting: Vec<ConnectionSlot> =
                (0..PER_ADDRESS.anonymous).map(|_| begin()).collect();
            assert!(!waiting.iter().any(must_close));
            let _next = begin();
            assert!(
                must_close(&waiting[0]) && !must_close(&waiting[1]),
                "{address:?}: the oldest is closed"
            );
        }
    }

    #[test]
    fn a_trusted_proxy_has_no_limit_per_address() {
        let pool = ConnectionPool::new(1024, 0);
        let all: Vec<ConnectionSlot> = (0..500).filter_map(|_| pool.admit(None)).collect();
        all.iter().for_each(ConnectionSlot::busy);
        assert_eq!(all.len(), 500);
    }
}
