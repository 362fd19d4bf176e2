//! Runs the events that happen to a laptop.

use super::errors::Attempt;
use super::{Held, World};
use crate::clock;
use crate::laptop::{Laptop, Rule};
use crate::operation::{Client, Edit, Fullness, LaptopEvent, SaveStyle, User};
use crate::oracle::{Checked, Excuse, Invariant};
use crate::tree::{Content, parent};
use larder_policy::NetworkMode;
use larder_sync::StepOutcome;
use std::time::Duration;

/// A crash may lose what was written to an open file within this time. Timers only run while a
/// history waits, and this is longer than all of its other steps together.
const CRASH_WINDOW: Duration = Duration::from_secs(100);

impl World {
    pub(super) fn laptop_mut(&mut self, user: User) -> &mut Laptop {
        self.laptops.get_mut(&user).expect("the laptop exists")
    }

    /// Returns the content of the file that `client` has open.
    pub(super) fn open_content(&self, client: Client) -> Option<Content> {
        let Client::Laptop(user) = client else {
            return None;
        };
        Some(self.laptops[&user].recording.as_ref()?.content)
    }

    pub(super) fn laptop_event(
        &mut self,
        user: User,
        event: &LaptopEvent,
        content: Content,
    ) -> Checked<bool> {
        let client = Client::Laptop(user);
        let Some(laptop) = self.laptops.get_mut(&user) else {
            return Ok(false);
        };
        let token = &self.tokens[&client];
        let is_online = laptop.is_online();
        let before = self.views[&client].clone();

        match event {
            LaptopEvent::Pull if is_online => {
                laptop.pull(&self.server, token)?;
                self.check_exchange(client)?;
                return Ok(before != self.views[&client]);
            }
            LaptopEvent::PushOnce if is_online => {
                let outcome = laptop.replica("home").push_once();
                self.check_exchange(client)?;
                return Ok(matches!(outcome, StepOutcome::Sent));
            }
            LaptopEvent::GoOffline if is_online => laptop.set_network_mode(NetworkMode::Paused),
            LaptopEvent::GoOnline if !is_online => laptop.go_online(&self.server),
            LaptopEvent::Hide(path) if is_online => {
                laptop.set_rule(Some(Rule::Hide(path.clone())), &self.server, token)?;
                self.check_exchange(client)?;
                return Ok(before != self.views[&client]);
            }
            LaptopEvent::Pin(path) if is_online => {
                laptop.resume()?;
                laptop.set_rule(Some(Rule::Pin(path.clone())), &self.server, token)?;
                // The server resolves the path, so both sides have to mean the same folder.
                let folder = before.folders.get(path);
                if folder == self.tree.folders.get(path) {
                    self.laptop_mut(user).pinned_folder = folder.cloned().flatten();
                }
                self.check_exchange(client)?;
            }
            LaptopEvent::ClearRules if is_online && laptop.rule().is_some() => {
                laptop.set_rule(None, &self.server, token)?;
                self.check_exchange(client)?;
            }
            // The oracle expects pinned files to arrive with each sync.
            LaptopEvent::Pause(path)
                if before.has_path(path) && !matches!(laptop.rule(), Some(Rule::Pin(_))) =>
            {
                let replica = laptop.replica(path);
                let node = replica.node(path)?.id;
                replica.uploader.uploads.pause(node)?;
                return Ok(!replica.uploader.uploads.list(node)?.is_empty());
            }
            LaptopEvent::Resume => return Ok(laptop.resume()?),
            LaptopEvent::ShrinkCache => {
                laptop.has_small_cache = true;
                return self.evict(user);
            }
            // The oracle cannot follow a file that stays in memory after it is closed.
            LaptopEvent::FillDisk(Fullness::Completely) if laptop.recording.is_some() => {
                return Ok(false);
            }
            LaptopEvent::FillDisk(fullness) if laptop.fullness.is_none() => {
                laptop.fill_disk(Some(*fullness))
            }
            LaptopEvent::EmptyDisk if laptop.fullness.is_some() => laptop.fill_disk(None),
            LaptopEvent::Free(path) if is_online && before.has_path(path) => {
                return self.free(user, path);
            }
            LaptopEvent::Record(path)
                if laptop.recording.is_none()
                    && before.has_path(parent(path))
                    && !before.has_path(path) =>
            {
                let recorded = laptop.record(path, content);
                self.work.may_send(client, Content::Empty);
                self.members.wrote(user, path, content);
                if !self.check_change(client, &Attempt::at(path, &[content]), recorded)? {
                    return Ok(false);
                }

                let edit = Edit::Save(path.clone(), SaveStyle::InPlace);
                self.work.wrote(client, path, content);
                self.links
                    .edited(client, &edit, &before, &self.views[&client]);
            }
            LaptopEvent::Close if laptop.recording.is_some() => laptop.close()?,
            LaptopEvent::Crash => {
                if let Some(recording) = &laptop.recording
                    && clock::elapsed() < recording.started + CRASH_WINDOW
                {
                    self.work.forget(recording.content, Excuse::Crashed);
                }
                self.documents.remove(&client);
                laptop.restart(&self.server, token)?;
            }
            LaptopEvent::Revoke if is_online => {
                let stored = self.server.tree()?;
                self.server.revoke(token)?;
                laptop.push();
                let is_unchanged = self.server.tree()? == stored;
                Invariant::RevokedChangesAreHeld.check(is_unchanged, || {
                    format!("{client} has used a revoked token")
                })?;
                self.log_in_again(user)?;
            }
            LaptopEvent::SendHeld if self.held.contains_key(&user) => {
                laptop.release(false)?;
                self.held.remove(&user);
            }
            LaptopEvent::DiscardHeld if is_online && self.held.contains_key(&user) => {
                laptop.close()?;
                laptop.release(true)?;
                let held = &self.held[&user];
                self.work.discarded(client, held.since);
                // While the laptop counts as held, its sync must not change the server.
                if held.has_later_changes || self.restored.contains(&client) {
                    self.held.remove(&user);
                }
                self.sync(client)?;
                self.held.remove(&user);
            }
            _ => return Ok(false),
        }

        self.look_at(client)?;
        self.observe_shared_folders();
        Ok(true)
    }

    pub(super) fn note_change(&mut self, client: Client) {
        if let Client::Laptop(user) = client
            && let Some(held) = self.held.get_mut(&user)
        {
            held.has_later_changes = true;
        }
    }

    /// Mounts a laptop's projects again as a new device.
    pub(super) fn log_in_again(&mut self, user: User) -> Checked {
        self.close_document(Client::Laptop(user))?;
        self.tokens.remove(&Client::Laptop(user));
        let token = self.token(Client::Laptop(user))?;

        let laptop = self.laptops.get_mut(&user).expect("the laptop exists");
        laptop.close()?;
        let projects = laptop.unsent_projects()?;
        if !projects.is_empty() {
            self.held.insert(
                user,
                Held {
                    projects,
                    since: clock::elapsed(),
                    has_later_changes: false,
                },
            );
        }
        Ok(laptop.restart(&self.server, &token)?)
    }
}
