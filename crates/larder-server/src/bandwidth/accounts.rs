//! The accounts that bytes are charged to, as a tree of limits: a device is below its user, and the user
//! below the total.

use super::shaper::LimitNode;
use larder_policy::Rate;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// An account that can have limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LimitedAccount {
    /// A user, by name, with all devices and connections together.
    User(String),
    /// A device, by id.
    Device(String),
    /// Reads and fetches of one file of a server's project, by its node.
    File(u64),
    /// Fetches of that file that a user requested.
    Fetch(u64),
}

/// The limits of an account in both directions.
pub struct LimitPair {
    /// For bytes that clients send.
    pub up: Arc<LimitNode>,
    /// For bytes that clients receive.
    pub down: Arc<LimitNode>,
}

impl LimitPair {
    /// Returns a new pair of limits below these.
    pub(crate) fn below(&self) -> Self {
        Self { up: self.up.below(), down: self.down.below() }
    }

    /// Changes the rates now.
    pub(crate) fn set_rates(&self, rates: RatePair) {
        self.up.set_limit(rates.up);
        self.down.set_limit(rates.down);
    }
}

/// The rates of an account in both directions; `None` is unlimited.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RatePair {
    /// For bytes that clients send.
    pub up: Option<Rate>,
    /// For bytes that clients receive.
    pub down: Option<Rate>,
}

/// Returns the rates of an account at this moment.
pub(crate) type Rates = Box<dyn Fn(&LimitedAccount) -> RatePair + Send + Sync>;

/// The accounts that have connections.
pub struct AccountTree {
    top: Arc<LimitPair>,
    rates: Rates,
    /// Accounts with connections. Accounts without connections are dropped together with their limits.
    known: Mutex<HashMap<LimitedAccount, Weak<LimitPair>>>,
    /// Serialises looking up rates and setting them, so that an older rate never replaces a newer one.
    rating: Mutex<()>,
}

impl AccountTree {
    /// Creates an empty tree of accounts below `top`.
    pub(crate) fn new(top: Arc<LimitPair>, rates: Rates) -> Arc<Self> {
        Arc::new(Self { top, rates, known: Mutex::default(), rating: Mutex::default() })
    }

    /// Returns the limits of all accounts together.
    pub(crate) fn top(&self) -> &Arc<LimitPair> {
        &self.top
    }

    /// Looks up and sets the rates of all accounts again.
    pub fn apply(&self) {
        let known: Vec<_> = {
            let known = self.known.lock();
            known.iter().filter_map(|(who, limits)| Some((who.clone(), limits.upgrade()?))).collect()
        };
        known.iter().for_each(|(who, limits)| self.rate(who, limits));
    }

    fn rate(&self, who: &LimitedAccount, limits: &LimitPair) {
        let _one = self.rating.lock();
        limits.set_rates((self.rates)(who));
    }

    /// Returns the limits of `above`, which is below the total, and of `below`, which is below `above`.
    pub(crate) fn pair(
        &self,
        above: LimitedAccount,
        below: LimitedAccount,
    ) -> (Arc<LimitPair>, Arc<LimitPair>) {
        let above = self.limits(above, &self.top);
        let below = self.limits(below, &above);
        (above, below)
    }

    /// Returns the limits of `who`, which are below `above`. The account exists for as long as they are used.
    pub(crate) fn limits(&self, who: LimitedAccount, above: &LimitPair) -> Arc<LimitPair> {
        let mut known = self.known.lock();
        if let Some(limits) = known.get(&who).and_then(Weak::upgrade) {
            return limits;
        }
        known.retain(|_, limits| limits.strong_count() > 0);
        let limits = Arc::new(above.below());
        known.insert(who.clone(), Arc::downgrade(&limits));
        drop(known);
        // The account is registered first, so that a change of limits from now on includes it.
        self.rate(&who, &limits);
        limits
    }
}
