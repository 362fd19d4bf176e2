//! Checks what a laptop keeps in its cache.

use super::World;
use crate::laptop::Rule;
use crate::operation::{Client, User};
use crate::oracle::{Checked, Invariant};
use crate::tree::Content;

impl World {
    fn pinned_contents(&self, user: User) -> Vec<Content> {
        let laptop = &self.laptops[&user];
        let Some(Rule::Pin(path)) = &laptop.rule else {
            return Vec::new();
        };

        // The bytes of a file that is still being written may be in memory.
        let client = Client::Laptop(user);
        let open = self.open_content(client);
        let contents = self.views[&client].files_in(path).map(|(_, own)| own);
        contents
            .filter(|own| matches!(own, Content::Written(_)) && Some(*own) != open)
            .collect()
    }

    /// Checks a laptop that is in sync.
    pub(super) fn check_pins(&self, user: User) -> Checked {
        self.check_cached(user, &self.pinned_contents(user))
    }

    fn check_cached(&self, user: User, pinned: &[Content]) -> Checked {
        for content in pinned {
            let is_cached = self.laptops[&user].device.is_cached(*content);
            Invariant::PinnedFilesAreLocal.check(is_cached, || {
                format!("{user:?}'s laptop lacks the pinned {content:?}")
            })?;
        }
        Ok(())
    }

    /// Runs a laptop's evictor, and returns true if a file has left the cache.
    pub(super) fn evict(&self, user: User) -> Checked<bool> {
        let laptop = &self.laptops[&user];
        let mut cached = self.views[&Client::Laptop(user)].contents();
        cached.retain(|content| laptop.device.is_cached(*content));
        let mut pinned = self.pinned_contents(user);
        pinned.retain(|content| cached.contains(content));

        laptop.evict()?;

        self.check_cached(user, &pinned)?;
        Ok(cached.iter().any(|own| !laptop.device.is_cached(*own)))
    }
}
