//! Checks what a laptop keeps in its cache.

use super::World;
use crate::laptop::Rule;
use crate::operation::{Client, LaptopEvent, User};
use crate::oracle::{Checked, Excuse, Invariant};
use crate::tree::{Content, project};
use larder_core::ErrorKind;
use larder_rest_proto::PinState;

/// The number of syncs in which a laptop has to recover. A sync can cause further changes, such as
/// the copies of files that a restored server has lost.
const MAX_RECOVERY_SYNCS: usize = 4;

impl World {
    fn pinned_contents(&self, user: User) -> Vec<Content> {
        let laptop = &self.laptops[&user];
        let Some(Rule::Pin(path)) = &laptop.rule() else {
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
        let laptop = &self.laptops[&user];
        self.check_complete_pins(user)?;
        self.check_pins_are_at_rest(user)?;

        for content in self.pinned_contents(user) {
            if laptop.fullness.is_none() || laptop.device.is_cached(content) {
                self.check_cached(user, &[content])?;
                continue;
            }

            Invariant::PinnedFilesAreLocal.excuse(Excuse::DiskFull, "home", content);
            let state = laptop.replicas["home"].pin_state();
            Invariant::PinnedFilesAreLocal.check(state == Some(PinState::Blocked), || {
                format!("{content:?} does not fit on {user:?}'s laptop, whose pins are {state:?}")
            })?;
        }
        Ok(())
    }

    /// Runs a laptop's evictor and pinner after a step. The status must be true at each point.
    pub(super) fn run_background_work(&mut self, user: User) -> Checked {
        let Some(laptop) = self.laptops.get(&user) else {
            return Ok(());
        };
        self.check_complete_pins(user)?;
        if laptop.has_small_cache || laptop.fullness.is_some() {
            self.evict(user)?;
        }

        self.laptop_mut(user).fetch_pinned()?;
        self.check_pinned_folder(user)?;
        self.check_complete_pins(user)
    }

    /// Checks that a laptop's pin has the path of the folder that the user chose.
    fn check_pinned_folder(&mut self, user: User) -> Checked {
        let laptop = &self.laptops[&user];
        let Some(folder) = &laptop.pinned_folder else {
            return Ok(());
        };
        let client = Client::Laptop(user);
        let [local, remote] = [&self.views[&client], &self.tree].map(|tree| {
            let mut folders = tree.folders.iter();
            folders.find(|(_, id)| id.as_ref() == Some(folder))
        });

        // A restored server has older rules, and a new login has none.
        if let (Some((path, _)), Some(_)) = (local, remote)
            && let Some(Rule::Pin(pinned)) = laptop.rule()
            && !self.restored.contains(&client)
        {
            return Invariant::PinsFollowFolders.check(pinned == *path, || {
                format!("{client} pins {pinned}, but that folder is now {path}")
            });
        }
        self.laptop_mut(user).pinned_folder = None;
        Ok(())
    }

    /// Checks the part of ✓ that concerns pins, even while there are unsent changes.
    fn check_complete_pins(&self, user: User) -> Checked {
        let laptop = &self.laptops[&user];
        let state = laptop.replicas["home"].pin_state();
        if !state.is_some_and(|state| state.is_settled()) {
            return Ok(());
        }

        for content in self.pinned_contents(user) {
            Invariant::CompletePinsWorkOffline.check(laptop.device.is_cached(content), || {
                format!("{user:?}'s laptop calls its pins complete, but lacks {content:?}")
            })?;
        }
        Ok(())
    }

    /// Checks that the pins of a laptop that has just synced are complete, or are a problem.
    fn check_pins_are_at_rest(&self, user: User) -> Checked {
        let Some(state) = self.laptops[&user].replicas["home"].pin_state() else {
            return Ok(());
        };
        Invariant::LaptopsRecover.check(state.is_settled() || state == PinState::Blocked, || {
            format!("the pins of {user:?}'s laptop stay {state:?} without a problem")
        })
    }

    /// Gives a laptop its network and its disk space back. Rules, pauses and quotas stay.
    pub(super) fn check_recovery(&mut self, user: User) -> Checked {
        let laptop = self.laptops.get(&user);
        if !laptop.is_some_and(|laptop| laptop.has_pin() || laptop.fullness.is_some()) {
            return Ok(());
        }
        for event in [LaptopEvent::GoOnline, LaptopEvent::EmptyDisk] {
            self.laptop_event(user, &event, Content::Empty)?;
        }

        for _ in 0..MAX_RECOVERY_SYNCS {
            self.sync(Client::Laptop(user))?;
            if self.laptops[&user].shows_check_mark()? {
                break;
            }
        }
        self.check_complete_pins(user)?;

        // A problem with the uploads does not explain pins that hang, or the reverse.
        self.check_pins_are_at_rest(user)?;
        for (name, replica) in &self.laptops[&user].replicas {
            let is_at_rest = replica.is_all_sent()? || replica.has_upload_problem()?;
            Invariant::LaptopsRecover.check(is_at_rest, || {
                format!("{user:?}'s laptop neither sends its changes in {name} nor says why")
            })?;
        }
        Ok(())
    }

    /// Frees `path` on a laptop that is online, and returns true if a file has left the cache.
    pub(super) fn free(&self, user: User, path: &str) -> Checked<bool> {
        let client = Client::Laptop(user);
        let laptop = &self.laptops[&user];
        let files = self.views[&client].files_in(path).map(|(_, own)| own);
        let cached: Vec<Content> = files.filter(|own| laptop.device.is_cached(*own)).collect();
        let mut pinned = self.pinned_contents(user);
        pinned.retain(|content| laptop.device.is_cached(*content));

        if let Err(error) = laptop.free(path) {
            let is_expected = match error.kind() {
                ErrorKind::Denied => laptop.pins(path),
                ErrorKind::Conflict => {
                    self.restored.contains(&client)
                        || laptop.replicas[project(path)].is_cursor_expired()?
                }
                ErrorKind::NotFound => !self.tree.has_path(project(path)),
                _ => false,
            };
            Invariant::NoUnexpectedErrors
                .check(is_expected, || format!("{client} got {error:?}"))?;
            return Ok(false);
        }
        self.check_cached(user, &pinned)?;

        // Any of these may need content that a file at `path` shares.
        let is_busy = !laptop.unsent_projects()?.is_empty()
            || laptop.recording.is_some()
            || self.documents.contains_key(&client)
            || laptop.replicas.values().any(|replica| replica.is_gone());
        for content in &cached {
            let is_on_server = self
                .tree
                .files_in(project(path))
                .any(|(_, own)| own == *content);
            let mut files = self.views[&client].files.iter();
            let is_pinned = files.any(|(file, own)| own == content && laptop.pins(file));
            let is_needed = is_pinned || self.unsent_trash.contains(&(user, *content));
            if is_on_server && !is_busy && !is_needed {
                Invariant::FreeingFrees.check(!laptop.device.is_cached(*content), || {
                    format!("{client} has kept {content:?}")
                })?;
            }
        }
        Ok(cached.iter().any(|own| !laptop.device.is_cached(*own)))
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
