//! Locks and devices. A server takes locks on behalf of devices, and tells each device about the
//! locks of others. The device loads those into its own table, where its mounts check them.
//!
//! A device's lock is an ordinary WebDAV lock, so it also blocks the same user's other clients. Its
//! token identifies the device, which therefore does not have to remember any tokens.

use super::{Lock, LockRequest, Locks, nanoseconds};
use crate::Actor;
use larder_core::{ChunkId, ErrorKind, Location, NodeId, Result, Timestamp, existing};
use larder_device_proto::{DEVICE_LOCK_TIMEOUT_S, MAX_FEED_LOCKS, RemoteLock};
use larder_store::catalog::ancestors;
use larder_store::locks::{HeldLock, LockWithAncestors};
use std::time::Duration;

/// How long a device respects a lock after its expiry, while it asks whether the lock was renewed.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

impl Locks {
    /// Locks `files` for the device with the id `device`, or renews their locks, and releases the
    /// device's other locks. Returns the locked files, which exclude any that are missing or in
    /// use.
    pub fn set_for_device(
        &self,
        actor: &Actor,
        device: &str,
        files: Vec<Location>,
    ) -> Result<Vec<Location>> {
        use ErrorKind::{Locked, NoSpace, NotADirectory, NotFound};

        let mut unwanted = self.device_tokens(&actor.user, device);
        let mut locked = Vec::new();
        for file in files {
            match self.lock_for_device(actor, device, &file) {
                Ok(lock) => {
                    unwanted.retain(|token| *token != lock.token);
                    locked.push(file);
                }
                Err(error)
                    if [Locked, NoSpace, NotADirectory, NotFound].contains(&error.kind()) => {}
                Err(error) => return Err(error),
            }
        }

        self.release_durably(self.commit_lock.write(), unwanted)?;
        Ok(locked)
    }

    fn lock_for_device(&self, actor: &Actor, device: &str, file: &Location) -> Result<Lock> {
        let root = self.catalog.lookup(file.0, &file.1)?.id;
        let prefix = token_prefix(device);
        if let Some(held) = self.on_node(root, &actor.user, 1).pop()
            && held.token.starts_with(&prefix)
            && let Some(lock) = existing(self.refresh(actor, &held.token, DEVICE_LOCK_TIMEOUT_S))?
        {
            return Ok(lock);
        }

        // Office programs show the owner to a user who opens the file over WebDAV.
        let owner = actor.user.replace('&', "&amp;").replace('<', "&lt;");
        let request = LockRequest {
            root,
            deep: false,
            shared: false,
            owner_xml: format!(r#"<owner xmlns="DAV:">{owner}</owner>"#),
            timeout_s: DEVICE_LOCK_TIMEOUT_S,
        };
        let token = self.new_token().replace("urn:uuid:", &prefix);
        let exempts_user = false;
        self.acquire_inner(actor, request, token, exempts_user)
    }

    /// Returns the tokens of the locks that a device of `user` holds.
    pub fn device_tokens(&self, user: &str, device: &str) -> Vec<String> {
        let prefix = token_prefix(device);
        let mut tokens = self.current().user_tokens(user);
        tokens.retain(|token| token.starts_with(&prefix));
        tokens
    }

    /// Returns up to [`MAX_FEED_LOCKS`] of the locks that block changes by a device of `user`.
    pub fn blocking_device(&self, user: &str, device: &str) -> Vec<RemoteLock> {
        // A lock appears in the feed just before it appears in the table, so wait for its commit.
        let _shared = self.commit_lock.read();
        let locks = self.current();
        let uptime = self.clock.monotonic();
        let prefix = token_prefix(device);

        let is_own = |lock: &Lock| {
            lock.user == user && (lock.exempts_holder || lock.token.starts_with(&prefix))
        };
        locks
            .tokens_within(NodeId::ROOT)
            .iter()
            .filter_map(|token| locks.find(token))
            .filter(|held| !is_own(&held.lock))
            .take(MAX_FEED_LOCKS)
            .map(|held| RemoteLock {
                node: held.lock.root,
                deep: held.lock.deep,
                user: held.lock.user.clone(),
                remaining_s: held.deadline.saturating_sub(uptime).as_secs_f64().ceil() as u32,
            })
            .collect()
    }

    /// Replaces the locks of a device's drive with those that its server has reported. They are
    /// kept only in memory.
    pub fn adopt(&self, reported: &[RemoteLock]) {
        let mut locks = Vec::new();
        for (index, remote) in reported.iter().take(MAX_FEED_LOCKS).enumerate() {
            let timeout_s = u64::from(remote.remaining_s);
            let lock = Lock {
                token: index.to_string(),
                root: remote.node,
                deep: remote.deep,
                shared: false,
                owner_xml: String::new(),
                user: remote.user.clone(),
                expires: Timestamp(self.clock.now().0.saturating_add(nanoseconds(timeout_s))),
                timeout_s,
                exempts_holder: false,
            };
            let held = HeldLock {
                lock,
                deadline: self.clock.monotonic() + Duration::from_secs(timeout_s) + GRACE_PERIOD,
                boot_id: None,
                unconfirmed_boot_id: None,
            };
            // Without its ancestors, the lock still protects the node itself.
            let ancestors = ancestors(&*self.catalog, remote.node).unwrap_or_default();
            locks.push(LockWithAncestors { held, ancestors });
        }
        self.catalog.locks().load(locks);
    }
}

/// Returns the start of a device's tokens. The id is hashed, because other users can see tokens.
fn token_prefix(device: &str) -> String {
    let hash = ChunkId::from_body(device.as_bytes()).prefix();
    format!("urn:larder:lock:{hash:016x}:")
}
