//! Which contents have to exist.
//!
//! Writing, copying or moving a file makes a *claim* on its content. Deleting or replacing a file
//! cancels the claims on its content, except for those that the deleter cannot have known about:
//! a copy, or a move out of the deleted folder. Content with a claim must end up in a current
//! file. The history and the trash do not count, because nobody would know to look there.

use super::{Checked, Invariant, Links};
use crate::clock;
use crate::operation::{Client, Edit, User};
use crate::tree::{Content, FolderId, Tree, is_within, project, trash_entry};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Reason {
    Wrote,
    Copied,
    Moved {
        from: String,
        to: String,
    },
    /// Moved here from another project.
    Transferred {
        project: String,
    },
    /// A restored server has lost the content, but the client still has it.
    Cached,
}

impl Reason {
    /// Returns true if this work outlasts a concurrent removal of `path`.
    fn survives(&self, path: &str) -> bool {
        match self {
            Self::Wrote | Self::Cached => false,
            Self::Copied => true,
            Self::Transferred { project: to } => project(path) != to,
            Self::Moved { from, to } => {
                from != path && is_within(from, path) && !is_within(to, path)
            }
        }
    }
}

struct Claim {
    content: Content,
    client: Client,
    reason: Reason,
    made_at: Duration,
    /// The clients that may have heard of the claim. Empty until its client contacts the server.
    known_to: BTreeSet<Client>,
}

#[derive(Default)]
pub struct Work {
    claims: Vec<Claim>,
    /// Each removed content, with the path that its user deleted or replaced.
    removals: Vec<(Content, String)>,
    /// The clients that have moved each content.
    movers: BTreeMap<Content, BTreeSet<Client>>,
    /// The contents that each client has changed since it last sent everything.
    unsent: BTreeMap<Client, BTreeSet<Content>>,
    /// The folders that each client has moved or deleted since then. If one side moves a folder and
    /// the other side deletes it, the whole folder survives.
    contested: BTreeSet<(Client, FolderId)>,
    /// Contents for which the server may have had no space, which are not kept as versions.
    skippable: BTreeSet<Content>,
    /// The replaced states that a laptop has yet to send.
    versions: BTreeMap<Content, Client>,
    /// Everything that has been in a current file on the server.
    arrived: BTreeSet<Content>,
    /// Contents that the server had, and may have lost in a purge or a restore.
    erased: BTreeSet<Content>,
}

impl Work {
    fn claim(&mut self, client: Client, content: Content, reason: Reason) {
        if matches!(content, Content::Written(_)) {
            self.claims.push(Claim {
                content,
                client,
                reason,
                made_at: clock::elapsed(),
                known_to: BTreeSet::new(),
            });
        }
    }

    pub fn may_send(&mut self, client: Client, content: Content) {
        self.unsent.entry(client).or_default().insert(content);
    }

    /// Allows `client` to send whatever a restored server may have lost.
    pub fn may_send_anything(&mut self, client: Client) {
        self.unsent.entry(client).or_default().extend(&self.arrived);
    }

    /// Records that an undo or a restore may have taken back a move or a copy of `content`.
    pub fn reverted(&mut self, content: Content) {
        self.claims.retain(|claim| {
            claim.content != content || matches!(claim.reason, Reason::Wrote | Reason::Cached)
        });
    }

    /// Records that an undo or a restore has brought back `path` with `content`. An unsent move of
    /// that file now moves this content, instead of the version that its client saw.
    pub fn returned(&mut self, path: &str, content: Content) {
        self.claims.retain(|claim| {
            let is_moved = matches!(&claim.reason, Reason::Moved { from, .. } if from == path);
            !is_moved || !claim.known_to.is_empty() || claim.content == content
        });
    }

    fn moved(&mut self, client: Client, content: Content, reason: Reason) {
        // Only a file's last move counts. If two clients move a file, either move may win.
        self.claims.retain(|claim| {
            claim.content != content || !matches!(claim.reason, Reason::Moved { .. })
        });
        let movers = self.movers.entry(content).or_default();
        movers.insert(client);

        let mut removals = self.removals.iter().filter(|(old, _)| *old == content);
        if movers.len() == 1 && removals.all(|(_, path)| reason.survives(path)) {
            self.claim(client, content, reason);
        }
        self.may_send(client, content);
    }

    pub fn wrote(&mut self, client: Client, content: Content) {
        self.claim(client, content, Reason::Wrote);
        self.may_send(client, content);
    }

    pub fn transferred(&mut self, client: Client, content: Content, project: &str) {
        let project = project.to_owned();
        self.claim(client, content, Reason::Transferred { project });
        self.may_send(client, content);
    }

    /// Records that `client` has moved `entry` from its trash to `path`, and shows `view` now.
    pub fn put_back(&mut self, client: Client, view: &Tree, entry: &str, path: &str) {
        self.contest(client, view, path);
        for (_, content) in view.files_in(path) {
            // This takes back one removal. Any other removal of the content still counts.
            let is_undone = |(old, root): &(Content, String)| *old == content && root == path;
            if let Some(index) = self.removals.iter().position(is_undone) {
                self.removals.remove(index);
            }

            let (from, to) = (entry.to_owned(), path.to_owned());
            self.moved(client, content, Reason::Moved { from, to });
        }
    }

    fn contest(&mut self, client: Client, view: &Tree, root: &str) {
        for (path, id) in &view.folders {
            if is_within(path, root) {
                self.contested.extend(id.clone().map(|id| (client, id)));
            }
        }
    }

    /// Records that `client` has removed `content` by deleting or replacing `path`.
    pub fn removed(&mut self, client: Client, content: Content, path: &str) {
        self.claims.retain(|claim| {
            let is_known = claim.client == client || claim.known_to.contains(&client);
            claim.content != content || (!is_known && claim.reason.survives(path))
        });
        self.removals.push((content, path.to_owned()));
    }

    /// Records a successful edit by a client that showed `view` before.
    pub fn edited(&mut self, client: Client, view: &Tree, edit: &Edit, new: Content) {
        let (Edit::Save(target, _)
        | Edit::Move(_, target)
        | Edit::Copy(_, target)
        | Edit::Delete(target)) = edit;
        for (_, old) in view.files_in(target) {
            if matches!((client, edit), (Client::Laptop(_), Edit::Save(..))) && self.has_lasted(old)
            {
                self.versions.insert(old, client);
            }
            self.removed(client, old, target);
        }

        if let Edit::Move(root, _) | Edit::Delete(root) = edit {
            self.contest(client, view, root);
        }

        match edit {
            Edit::Save(..) => self.wrote(client, new),
            Edit::Copy(from, _) => {
                self.claim(client, view.files[from], Reason::Copied);
                self.may_send(client, view.files[from]);
            }
            Edit::Move(from, to) => {
                for (_, content) in view.files_in(from) {
                    self.moved(
                        client,
                        content,
                        Reason::Moved {
                            from: from.clone(),
                            to: to.clone(),
                        },
                    );
                }
            }
            Edit::Delete(_) => {}
        }
    }

    /// Returns true if `content` has waited a minute to be sent.
    fn has_lasted(&self, content: Content) -> bool {
        let is_old =
            |claim: &Claim| claim.content == content && clock::elapsed() > claim.made_at + MINUTE;
        !self.arrived.contains(&content)
            && !self.skippable.contains(&content)
            && self.claims.iter().any(is_old)
    }

    /// Records that `client` may have sent and received changes.
    pub fn contacted_server(&mut self, client: Client) {
        for claim in &mut self.claims {
            if claim.client == client || !claim.known_to.is_empty() {
                claim.known_to.insert(client);
            }
        }
    }

    /// Cancels the copies that a push has merged with an identical file of the same name.
    pub fn merge_copies(&mut self, client: Client, before: &Tree, after: &Tree) {
        self.claims.retain(|claim| {
            let is_new_copy = claim.client == client
                && claim.reason == Reason::Copied
                && claim.known_to.is_empty();
            let count = after.count(claim.content);
            !is_new_copy || count == 0 || count > before.count(claim.content)
        });
    }

    pub fn observe_server(&mut self, server: &Tree) {
        self.arrived.extend(server.files.values());
        self.arrived.extend(server.trash.values());
    }

    /// Gives up content that was never promised to survive.
    pub fn forget(&mut self, content: Content) {
        self.claims.retain(|claim| claim.content != content);
        self.removals.push((content, String::new()));
    }

    /// Records that `client` keeps `contents` of a project that is gone, and has told its user.
    pub fn kept_on_device(&mut self, client: Client, contents: &[Content]) {
        self.claims.retain(|claim| {
            let is_kept =
                contents.contains(&claim.content) || matches!(claim.reason, Reason::Moved { .. });
            claim.client != client || !is_kept
        });
        self.versions.retain(|_, owner| *owner != client);
    }

    /// Records that a user has discarded the unsent changes that `client` made up to `until`.
    pub fn discarded(&mut self, client: Client, until: Duration, server: &Tree) {
        self.claims.retain(|claim| {
            let is_kept = match claim.reason {
                Reason::Wrote => claim.made_at > until || server.count(claim.content) > 0,
                Reason::Copied | Reason::Transferred { .. } => claim.made_at > until,
                Reason::Moved { .. } | Reason::Cached => false,
            };
            claim.client != client || is_kept
        });
        self.versions.retain(|_, owner| *owner != client);
    }

    /// Records that the server may have lost everything but its current files.
    pub fn purged(&mut self, server: &Tree) {
        self.erased.extend(&self.arrived - &server.contents());

        // A laptop's late `rm -r` leaves the files of a moved folder among the deleted files until
        // its next requests. Whoever purges them in between has chosen to delete them forever.
        let mut clients = self.contested.iter().map(|(client, _)| client);
        if clients.any(|client| matches!(client, Client::Laptop(_))) {
            self.claims.retain(|claim| {
                let is_sent_move =
                    matches!(claim.reason, Reason::Moved { .. }) && !claim.known_to.is_empty();
                !is_sent_move || server.count(claim.content) > 0
            });
        }
    }

    /// Cancels the copies and moves that refer to erased content which their client never had.
    pub fn drop_dangling(&mut self, has_bytes: impl Fn(Client, Content) -> bool) {
        self.claims.retain(|claim| {
            !self.erased.contains(&claim.content) || has_bytes(claim.client, claim.content)
        });
    }

    /// Records a restore of the server. Lost content has to come back if a client has it `cached`.
    pub fn server_restored(&mut self, server: &Tree, cached: &[(Client, Content)]) {
        self.purged(server);
        self.versions.clear();
        // The backup may be older than the moves and copies that were sent.
        self.claims.retain(|claim| {
            claim.known_to.is_empty() || matches!(claim.reason, Reason::Wrote | Reason::Cached)
        });

        let claimed: BTreeSet<Content> = self.claims.iter().map(|claim| claim.content).collect();
        for content in claimed {
            let was_removed = self.removals.iter().any(|(old, _)| *old == content);
            if !self.arrived.contains(&content) || (server.count(content) > 0 && !was_removed) {
                continue;
            }

            self.forget(content);
            for (client, _) in cached
                .iter()
                .filter(|(_, own)| *own == content && !was_removed)
            {
                self.claim(*client, content, Reason::Cached);
            }
        }
    }

    /// Checks an undo of the changes of `user`, which took the server from `before` to `after`.
    pub fn check_undo(&self, user: User, before: &Tree, after: &Tree) -> Checked {
        for Claim {
            content,
            client,
            reason,
            ..
        } in &self.claims
        {
            let is_removed = before.count(*content) > 0 && after.count(*content) == 0;
            if is_removed && *reason == Reason::Wrote && client.user() != user {
                return Invariant::UndoKeepsOthersWork
                    .violated(format!("the undo removed {content:?} of {client}"));
            }
        }
        Ok(())
    }

    /// Checks that a push by `client` has added only files that the client had changed.
    pub fn check_push(
        &self,
        client: Client,
        before: &Tree,
        after: &Tree,
        links: &Links,
    ) -> Checked {
        // A moved file comes back with the last content that it had on the server.
        let unsent = self.unsent.get(&client).into_iter().flatten();
        let changed: BTreeSet<Content> = unsent.map(|content| links.document(*content)).collect();
        let is_contested = |id: &FolderId| self.contested.contains(&(client, id.clone()));

        // A late change takes its whole entry out of the trash.
        let mut untrashed = BTreeSet::new();
        for (path, content) in &before.trash {
            let entry = trash_entry(path);
            if !changed.is_empty() && !after.trash.keys().any(|file| is_within(file, entry)) {
                untrashed.insert(*content);
            }
        }

        for (path, content) in &after.files {
            let mut ancestors = after
                .folders
                .iter()
                .filter(|(folder, _)| is_within(path, folder));
            let is_expected = changed.contains(&links.document(*content))
                || ancestors.any(|(_, id)| id.as_ref().is_some_and(is_contested))
                || untrashed.contains(content)
                || *content == Content::Empty
                || (*content == Content::Garbage && path.contains("incomplete"));
            let is_new = before.files.get(path) != Some(content)
                && after.count(*content) > before.count(*content);
            if is_new && !is_expected {
                return Invariant::NothingReappears.violated(format!(
                    "{client} added {path} with {content:?}, which it had not changed"
                ));
            }
        }
        Ok(())
    }

    /// Records that a quota may have rejected the unsent changes of `client`.
    pub fn may_skip_versions(&mut self, client: Client) {
        self.versions.retain(|_, owner| *owner != client);
        self.skippable
            .extend(self.unsent.get(&client).into_iter().flatten());
    }

    pub fn expects_versions(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Records the contents that are in the server's history.
    pub fn observe_history(&mut self, history: &BTreeSet<Content>) {
        self.versions
            .retain(|content, _| !history.contains(content));
    }

    /// Checks a client's report that it has sent everything but the file that it has `open`.
    pub fn check_all_sent(
        &mut self,
        client: Client,
        server: &Tree,
        open: Option<Content>,
    ) -> Checked {
        // Another laptop's late `rm -r` empties a moved folder until that laptop's next requests.
        // The claim stays, and is checked again later.
        let mut clients = self.contested.iter().map(|(other, _)| *other);
        let may_be_restored =
            clients.any(|other| other != client && matches!(other, Client::Laptop(_)));

        for Claim {
            content, reason, ..
        } in self.claims.iter().filter(|claim| claim.client == client)
        {
            if may_be_restored && matches!(reason, Reason::Moved { .. }) {
                continue;
            }
            if server.count(*content) == 0 && Some(*content) != open {
                return Invariant::AllSentIsTrue.violated(format!(
                    "{client} has sent everything, but the server lacks {content:?} ({reason:?})"
                ));
            }
        }
        if let Some((content, _)) = self.versions.iter().find(|(_, owner)| **owner == client) {
            return Invariant::OfflineVersionsArrive
                .violated(format!("the server's history lacks {content:?}"));
        }

        self.unsent.insert(client, open.into_iter().collect());
        self.contested.retain(|(owner, _)| *owner != client);
        Ok(())
    }

    /// Checks that all claimed content is among `existing`.
    pub fn check_exists(&self, existing: &BTreeSet<Content>) -> Checked {
        match self
            .claims
            .iter()
            .find(|claim| !existing.contains(&claim.content))
        {
            Some(Claim {
                content,
                client,
                reason,
                ..
            }) => Invariant::NothingVanishes
                .violated(format!("{content:?} is gone ({client}: {reason:?})")),
            None => Ok(()),
        }
    }
}
