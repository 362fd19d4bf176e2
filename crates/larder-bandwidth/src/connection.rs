//! Applies the limits of a server to one of its connections.
//!
//! A connection is charged twice: to its user or device, wherever that client is, and to the
//! server's own limits, which depend on the [`NetworkPath`]. These are two trees, because a user can
//! be at home and outside at the same time. The second tree also has a node for each user or device,
//! so that they share the server's limits evenly.

use crate::accounts::{AccountTree, LimitPair, LimitTarget};
use crate::limiter::Limiter;
use crate::shaper::StreamShare;
use larder_core::LineSample;
use larder_policy::{Direction, StreamClass};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The first 48 bits of Tailscale's IPv6 addresses. Source: <https://tailscale.com/kb/1033>.
const TAILSCALE_PREFIX: [u16; 3] = [0xfd7a, 0x115c, 0xa1e0];

/// How the traffic of a connection reaches the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkPath {
    /// Within the local network, which the server's own limits can exempt.
    Lan,
    /// Over the internet, through a tunnel or proxy on the local network. TCP only measures the way
    /// to that proxy, so `auto` does not apply.
    Tunnel,
    /// Over the internet, on a connection that ends there.
    Direct,
}

impl NetworkPath {
    /// Returns the path of a connection from this machine's address `own` to `peer`.
    pub fn between(own: Option<IpAddr>, peer: IpAddr) -> Self {
        // A home network with IPv6 uses public addresses from one /64 (RFC 4291 § 2.5.4).
        let is_same_subnet = match (own, peer.to_canonical()) {
            (Some(IpAddr::V6(own)), IpAddr::V6(peer)) => {
                !peer.is_unique_local() && own.segments()[..4] == peer.segments()[..4]
            }
            _ => false,
        };
        if is_same_subnet || is_lan_address(peer) {
            Self::Lan
        } else {
            Self::Direct
        }
    }
}

/// Returns true for loopback, link-local and private addresses (RFC 1918, RFC 4193). Tailscale's
/// addresses do not count, because its peers can be anywhere.
pub fn is_lan_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.is_private(),
        IpAddr::V6(v6) if v6.segments()[..3] == TAILSCALE_PREFIX => false,
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unique_local(),
    }
}

/// The limits that a connection is charged to. They exist for as long as a connection holds them.
#[derive(Clone)]
pub struct ConnectionLimits {
    path: NetworkPath,
    /// Keeps the user's account alive while `account` is one of the user's devices.
    _user: Arc<LimitPair>,
    account: Arc<LimitPair>,
    server_wide: Arc<LimitPair>,
}

impl ConnectionLimits {
    /// Returns the limits of a connection that belongs to no user.
    pub fn anonymous(limiter: &Limiter, path: NetworkPath) -> Self {
        let account = limiter.accounts().root();
        Self {
            path,
            _user: account.clone(),
            account: account.clone(),
            server_wide: server_wide_tree(limiter, path).root().clone(),
        }
    }

    /// Returns the limits of a connection of `user`, or of one of the user's devices.
    pub fn of_user(limiter: &Limiter, path: NetworkPath, user: &str, device: Option<&str>) -> Self {
        let accounts = limiter.accounts();
        let user_target = LimitTarget::User(user.to_owned());
        let user = accounts.limits(user_target.clone(), accounts.root());
        let target = device.map_or(user_target, |id| LimitTarget::Device(id.to_owned()));

        let tree = server_wide_tree(limiter, path);
        Self {
            path,
            account: accounts.limits(target.clone(), &user),
            _user: user,
            server_wide: tree.limits(target, tree.root()),
        }
    }

    /// Returns the path for which these limits were chosen.
    pub fn path(&self) -> NetworkPath {
        self.path
    }
}

fn server_wide_tree(limiter: &Limiter, path: NetworkPath) -> &AccountTree {
    match path {
        NetworkPath::Lan | NetworkPath::Tunnel => limiter.fixed_shares(),
        NetworkPath::Direct => limiter.steered_shares(),
    }
}

/// Requests the bytes for one direction of a connection from all its limits.
pub struct ConnectionShare {
    limiter: Arc<Limiter>,
    direction: Direction,
    class: StreamClass,
    path: NetworkPath,
    account: StreamShare,
    server_wide: StreamShare,
    max_burst_bytes: usize,
}

impl ConnectionShare {
    /// Creates a share of `limits`, which must belong to `limiter`.
    pub fn new(
        limiter: Arc<Limiter>,
        limits: &ConnectionLimits,
        direction: Direction,
        class: StreamClass,
    ) -> Self {
        Self {
            limiter,
            direction,
            class,
            path: limits.path,
            account: StreamShare::new(limits.account.node(direction).clone()),
            server_wide: StreamShare::new(limits.server_wide.node(direction).clone()),
            max_burst_bytes: usize::MAX,
        }
    }

    /// Charges later bytes to `limits`.
    pub fn switch_to(&mut self, limits: &ConnectionLimits) {
        self.path = limits.path;
        self.account.switch_to(limits.account.node(self.direction));
        self.server_wide
            .switch_to(limits.server_wide.node(self.direction));
    }

    /// Steers the limit `auto` with a sample of the connection, if that limit applies to it.
    pub fn observe_line(&mut self, sample: LineSample) {
        if self.path == NetworkPath::Direct {
            self.max_burst_bytes = self.limiter.auto_limit().steer(sample);
        }
    }

    /// See [`StreamShare::poll_allowed`].
    pub fn poll_allowed(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        let wanted = wanted.min(self.max_burst_bytes);
        let allowed = ready!(self.account.poll_allowed(context, self.class, wanted));
        if self.path == NetworkPath::Lan && self.limiter.exempts_lan() {
            self.server_wide.reset();
            return Poll::Ready(allowed);
        }
        self.server_wide.poll_allowed(context, self.class, allowed)
    }

    /// Records that `bytes` were transferred.
    pub fn record_transferred(&mut self, bytes: usize) {
        self.account.record_transferred(bytes);
        self.server_wide.record_transferred(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit_table::{LimitTable, RateLimits};
    use NetworkPath::{Direct, Lan, Tunnel};
    use larder_policy::{Rate, Timetable};
    use std::task::Waker;

    fn slow_downloads() -> RateLimits {
        RateLimits {
            down: Some(Timetable::always(Some(Rate::new(1024)))),
            ..RateLimits::default()
        }
    }

    /// Returns, for the LAN, a tunnel and a direct connection, whether Ann's download is limited.
    fn limited_paths(limiter: &Arc<Limiter>) -> [bool; 3] {
        [Lan, Tunnel, Direct].map(|path| {
            let limits = ConnectionLimits::of_user(limiter, path, "ann", Some("laptop"));
            let mut share =
                ConnectionShare::new(limiter.clone(), &limits, Direction::Down, StreamClass::Bulk);
            let mut context = Context::from_waker(Waker::noop());
            share.poll_allowed(&mut context, 1 << 20) != Poll::Ready(1 << 20)
        })
    }

    #[test]
    fn the_lan_can_be_exempt_from_the_servers_limits_but_not_from_a_users() {
        let mut table = LimitTable {
            global: slow_downloads(),
            ..LimitTable::default()
        };
        assert_eq!(limited_paths(&Limiter::new(table.clone())), [true; 3]);

        table.exempts_lan = true;
        let limited = limited_paths(&Limiter::new(table.clone()));
        assert_eq!(limited, [false, true, true]);

        let ann = LimitTarget::User("ann".into());
        table.per_account.insert(ann, slow_downloads());
        assert_eq!(limited_paths(&Limiter::new(table)), [true; 3]);
    }

    #[test]
    fn auto_limits_only_direct_connections() {
        let limiter = Limiter::new(LimitTable::default());
        assert_eq!(limited_paths(&limiter), [false; 3]);

        limiter.auto_limit().node().set_limit(Some(Rate::new(1024)));
        assert_eq!(limited_paths(&limiter), [false, false, true]);
    }

    #[test]
    fn only_the_own_network_counts_as_lan() {
        for (own, peer, path) in [
            ("::ffff:10.0.0.2", "::ffff:192.168.1.9", Lan),
            ("127.0.0.1", "127.0.0.1", Lan),
            ("fd00::2", "fd00:0:0:1::9", Lan),
            ("2001:db8:0:1::2", "2001:db8:0:1::9", Lan),
            ("2001:db8:0:1::2", "2001:db8:0:2::9", Direct),
            ("::ffff:10.0.0.2", "::ffff:203.0.113.9", Direct),
            ("100.64.0.2", "100.64.0.9", Direct),
            ("fd7a:115c:a1e0::2", "fd7a:115c:a1e0::9", Direct),
        ] {
            let address = peer.parse().expect(peer);
            assert_eq!(
                NetworkPath::between(own.parse().ok(), address),
                path,
                "{peer}"
            );
        }
    }
}
