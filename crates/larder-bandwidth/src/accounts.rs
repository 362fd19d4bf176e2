//! The accounts that traffic is charged to. They form a tree of limits, in which a device is nested
//! under its user, and a fetch under its file.

use crate::shaper::LimitNode;
use larder_policy::{Direction, Rate};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The user, device or file that a limit applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LimitTarget {
    /// A user, by name, across all of the user's devices and connections.
    User(String),
    /// A device, by id.
    Device(String),
    /// Reads and fetches of one file on a device, by project number and node ID.
    File((u32, u64)),
    /// User-requested fetches of one file, by project number and node ID.
    Fetch((u32, u64)),
}

/// The limits of an account in both directions.
pub struct LimitPair {
    /// For bytes that clients send.
    pub up: Arc<LimitNode>,
    /// For bytes that clients receive.
    pub down: Arc<LimitNode>,
}

impl LimitPair {
    /// Creates a new pair of limits that are both nested under `parent`.
    pub(crate) fn below(parent: &Arc<LimitNode>) -> Self {
        Self {
            up: parent.child(),
            down: parent.child(),
        }
    }

    pub(crate) fn node(&self, direction: Direction) -> &Arc<LimitNode> {
        match direction {
            Direction::Up => &self.up,
            Direction::Down => &self.down,
        }
    }

    /// Creates a new pair of limits nested under these.
    pub(crate) fn child(&self) -> Self {
        Self {
            up: self.up.child(),
            down: self.down.child(),
        }
    }

    /// Changes the rates, with immediate effect.
    pub(crate) fn set_rates(&self, rates: RatePair) {
        self.up.set_limit(rates.up);
        self.down.set_limit(rates.down);
    }
}

/// The rates of an account in both directions; `None` is unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RatePair {
    /// For bytes that clients send.
    pub up: Option<Rate>,
    /// For bytes that clients receive.
    pub down: Option<Rate>,
}

/// A callback that returns an account's current rates.
pub(crate) type RateLookup = Box<dyn Fn(&LimitTarget) -> RatePair + Send + Sync>;

/// The tree of accounts that currently have connections.
pub struct AccountTree {
    root: Arc<LimitPair>,
    rate_lookup: RateLookup,
    /// Accounts with connections. Accounts without connections are dropped together with their
    /// limits.
    active: Mutex<HashMap<LimitTarget, Weak<LimitPair>>>,
    /// Serializes looking up and setting rates, so that an older rate never overwrites a newer one.
    rate_lock: Mutex<()>,
}

impl AccountTree {
    /// Creates an empty tree of accounts below `root`.
    pub(crate) fn new(root: Arc<LimitPair>, rate_lookup: RateLookup) -> Arc<Self> {
        Arc::new(Self {
            root,
            rate_lookup,
            active: Mutex::default(),
            rate_lock: Mutex::default(),
        })
    }

    /// Creates a tree whose accounts have no limits of their own, and only share `root` evenly.
    pub(crate) fn unlimited(root: Arc<LimitPair>) -> Arc<Self> {
        Self::new(root, Box::new(|_| RatePair::default()))
    }

    /// Returns the top-level limits, which apply to all accounts combined.
    pub fn root(&self) -> &Arc<LimitPair> {
        &self.root
    }

    /// Refreshes the rates of all accounts.
    pub fn refresh_rates(&self) {
        let active: Vec<_> = {
            let active = self.active.lock();
            active
                .iter()
                .filter_map(|(account, limits)| Some((account.clone(), limits.upgrade()?)))
                .collect()
        };
        for (account, limits) in &active {
            self.refresh_rate(account, limits);
        }
    }

    fn refresh_rate(&self, account: &LimitTarget, limits: &LimitPair) {
        let _guard = self.rate_lock.lock();
        limits.set_rates((self.rate_lookup)(account));
    }

    /// Returns the limits of two nested accounts: `parent`, which is under the total, and `child`,
    /// which is under `parent`.
    pub fn nested_limits(
        &self,
        parent: LimitTarget,
        child: LimitTarget,
    ) -> (Arc<LimitPair>, Arc<LimitPair>) {
        let parent = self.limits(parent, &self.root);
        let child = self.limits(child, &parent);
        (parent, child)
    }

    /// Returns the limits of `account`, creating them under `parent` if necessary. The account
    /// exists for as long as its limits are in use.
    pub fn limits(&self, account: LimitTarget, parent: &LimitPair) -> Arc<LimitPair> {
        let mut active = self.active.lock();
        if let Some(limits) = active.get(&account).and_then(Weak::upgrade) {
            return limits;
        }
        active.retain(|_, limits| limits.strong_count() > 0);
        let limits = Arc::new(parent.child());
        active.insert(account.clone(), Arc::downgrade(&limits));
        drop(active);

        // Register the account before looking up its rates, so that a concurrent `refresh_rates`
        // cannot miss it.
        self.refresh_rate(&account, &limits);
        limits
    }
}
