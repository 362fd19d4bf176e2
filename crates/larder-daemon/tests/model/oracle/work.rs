//! Which contents have to exist.
//!
//! Writing, copying or moving a file makes a *claim* on its content. Deleting or replacing a file
//! cancels the claims on its content, except for those that the deleter cannot have known about:
//! a copy, or a move out of the deleted folder. Content with a claim must end up in a current
//! file. The history and the trash do not count, because nobody would know to look there.

use super::{Checked, Excuse, Invariant, Links};
use crate::clock;
use crate::operation::{Client, Edit, User};
use crate::tree::{Content, FolderId, LARGE, Tree, file_name, is_within, project};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Reason {
    Wrote,
    Copied,
    Moved {
        from: String,
    },
    /// Moved here from another project.
    Transferred,
    /// A restored server has lost the content, but the client still has it.
    Cached,
}

struct Claim {
    content: Content,
    /// Where the client has put the content.
    path: String,
    client: Client,
    reason: Reason,
    made_at: Duration,
    /// The clients that may have heard of the claim. Empty until its client contacts the server.
    known_to: BTreeSet<Client>,
}

impl Claim {
    fn new(client: Client, path: &str, content: Content, reason: Reason) -> Self {
        Self {
            content,
            path: path.to_owned(),
            client,
            reason,
            made_at: clock::elapsed(),
            known_to: BTreeSet::new(),
        }
    }

    /// Returns true if this work outlasts a concurrent removal of `path`.
    fn survives(&self, path: &str) -> bool {
        match &self.reason {
            Reason::Wrote | Reason::Cached => false,
            Reason::Copied => true,
            Reason::Transferred => project(path) != project(&self.path),
            Reason::Moved { from } => {
                from != path && is_within(from, path) && !is_within(&self.path, path)
            }
        }
    }

    fn is_move(&self) -> bool {
        matches!(self.reason, Reason::Moved { .. })
    }

    fn stored(&self) -> Stored {
        (project(&self.path).to_owned(), self.content)
    }
}

/// A project, and a content in that project.
type Stored = (String, Content);

/// Cancels the claims that `excuse` covers.
fn excuse_claims(claims: &mut Vec<Claim>, excuse: Excuse, covers: impl Fn(&Claim) -> bool) {
    for claim in claims.extract_if(.., |claim| covers(claim)) {
        Invariant::NothingVanishes.excuse(excuse, &claim.path, claim.content);
    }
}

#[derive(Default)]
pub struct Work {
    claims: Vec<Claim>,
    /// Each removed content, with the path that its user deleted or replaced.
    removals: Vec<(Content, String)>,
    /// The clients that have put each content into a file.
    authors: BTreeSet<(Content, Client)>,
    /// The contents that one of their authors has removed again.
    superseded: BTreeSet<Content>,
    /// The clients that have moved each content.
    movers: BTreeMap<Content, BTreeSet<Client>>,
    /// The contents that each client has changed since it last sent everything.
    unsent: BTreeMap<Client, BTreeSet<Content>>,
    /// The folders that each client has moved or deleted since then. If one side moves a folder and
    /// the other side deletes it, the whole folder survives.
    contested: BTreeSet<(Client, FolderId)>,
    /// Contents for which the server may have had no space, which are not kept as versions.
    over_quota: BTreeSet<Stored>,
    /// The replaced states that a laptop has yet to send.
    versions: BTreeMap<Stored, Client>,
    /// Everything that has been in a current file on the server.
    arrived: BTreeSet<Stored>,
    /// Contents that the server had, and why it may have lost them.
    erased: BTreeMap<Stored, Excuse>,
    /// The projects to which moves may have taken each content.
    destinations: BTreeMap<Content, BTreeSet<String>>,
}

impl Work {
    fn claim(&mut self, claim: Claim) {
        self.authored(claim.client, claim.content);
        self.may_send(claim.client, claim.content);
        if matches!(claim.content, Content::Written(_)) {
            self.claims.push(claim);
        }
    }

    fn excuse_versions(&mut self, excuse: Excuse, covers: impl Fn(Client, &str) -> bool) {
        let versions = &mut self.versions;
        for ((project, content), _) in versions.extract_if(.., |key, owner| covers(*owner, &key.0))
        {
            Invariant::OfflineVersionsArrive.excuse(excuse, &project, content);
        }
    }

    fn arrived_contents(&self) -> BTreeSet<Content> {
        self.arrived.iter().map(|(_, content)| *content).collect()
    }

    pub fn authored(&mut self, client: Client, content: Content) {
        self.authors.insert((content, client));
    }

    pub fn may_send(&mut self, client: Client, content: Content) {
        self.unsent.entry(client).or_default().insert(content);
    }

    pub fn is_unsent(&self, client: Client, content: Content) -> bool {
        let unsent = self.unsent.get(&client);
        unsent.is_some_and(|unsent| unsent.contains(&content))
    }

    /// Records that an undo or a restore may have taken back a move or a copy of `content`.
    pub fn reverted(&mut self, content: Content) {
        self.claims.retain(|claim| {
            claim.content != content || matches!(claim.reason, Reason::Wrote | Reason::Cached)
        });
    }

    /// Records that an undo or a restore has brought back `path` with `content`. An unsent move of
    /// that file now moves this content, instead of the version that its client saw, and so does a
    /// later move by a client that still shows `last_content`.
    pub fn returned(&mut self, path: &str, content: Content, last_content: Option<Content>) {
        if let Some(replaced) = last_content.filter(|last| *last != content) {
            self.removals.push((replaced, path.to_owned()));
        }
        // Taking the file out of the trash is a move too.
        let sources = [path.to_owned(), format!("trash/{path}")];
        self.claims.retain(|claim| {
            let is_moved =
                matches!(&claim.reason, Reason::Moved { from } if sources.contains(from));
            !is_moved || !claim.known_to.is_empty() || claim.content == content
        });
    }

    fn moved(&mut self, client: Client, content: Content, from: &str, to: &str) {
        // Only a file's last move counts. If two clients move a file, either move may win.
        self.claims
            .retain(|claim| claim.content != content || !claim.is_move());
        for claim in &mut self.claims {
            if claim.client == client && claim.path == from {
                claim.path = to.to_owned();
            }
        }
        let movers = self.movers.entry(content).or_default();
        movers.insert(client);

        let from = from.to_owned();
        let claim = Claim::new(client, to, content, Reason::Moved { from });
        let mut removals = self.removals.iter().filter(|(old, _)| *old == content);
        if movers.len() == 1 && removals.all(|(_, path)| claim.survives(path)) {
            self.claim(claim);
        }
        self.may_send(client, content);
    }

    pub fn wrote(&mut self, client: Client, path: &str, content: Content) {
        self.claim(Claim::new(client, path, content, Reason::Wrote));
    }

    pub fn transferred(&mut self, client: Client, path: &str, content: Content) {
        self.claim(Claim::new(client, path, content, Reason::Transferred));
    }

    /// Records that the server has moved `content` from another project to `path`.
    pub fn moved_in(&mut self, client: Client, path: &str, content: Content) {
        // Only a file's last move counts.
        self.claims.retain(|claim| {
            claim.content != content
                || claim.reason != Reason::Transferred
                || claim.known_to.is_empty()
        });
        // An undo brings back the original, to which an unsent deletion or save still applies.
        let is_removal =
            |(old, root): &(Content, String)| *old == content && project(root) == project(path);
        if !self.removals.iter().any(is_removal) {
            self.transferred(client, path, content);
        }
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

            self.moved(client, content, entry, path);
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
            claim.content != content || (!is_known && claim.survives(path))
        });
        self.removals.push((content, path.to_owned()));
        if self.authors.contains(&(content, client)) {
            self.superseded.insert(content);
        }
    }

    /// Records a successful edit by a client that showed `view` before.
    pub fn edited(&mut self, client: Client, view: &Tree, edit: &Edit, new: Content) {
        let target = edit.target();
        for (_, old) in view.files_in(target) {
            // An editor's leftovers get no versions.
            let is_temporary = target.ends_with(".tmp") || target.ends_with('~');
            if let (Client::Laptop(_), Edit::Save(..), false) = (client, edit, is_temporary) {
                self.expect_version(client, project(target), old);
            }
            self.removed(client, old, target);
        }

        if let Edit::Move(root, _) | Edit::Delete(root) = edit {
            self.contest(client, view, root);
        }

        match edit {
            Edit::Save(..) => self.wrote(client, target, new),
            Edit::Copy(from, to) => {
                self.claim(Claim::new(client, to, view.files[from], Reason::Copied));
            }
            Edit::Move(from, to) => {
                for (_, content) in view.files_in(from) {
                    self.moved(client, content, from, to);
                }
            }
            Edit::Delete(_) => {}
        }
    }

    /// Expects replaced `content` in the server's history, if it has waited a minute to be sent.
    fn expect_version(&mut self, client: Client, project: &str, content: Content) {
        let stored = (project.to_owned(), content);
        let is_old =
            |claim: &Claim| claim.stored() == stored && clock::elapsed() > claim.made_at + MINUTE;
        if self.arrived_contents().contains(&content) || !self.claims.iter().any(is_old) {
            return;
        }

        if self.over_quota.contains(&stored) {
            Invariant::OfflineVersionsArrive.excuse(Excuse::OverQuota, project, content);
        } else {
            self.versions.insert(stored, client);
        }
    }

    /// Records that `client` may have sent and received changes.
    pub fn contacted_server(&mut self, client: Client) {
        for claim in &mut self.claims {
            if claim.client == client || !claim.known_to.is_empty() {
                claim.known_to.insert(client);
            }
        }
    }

    /// Cancels the copies that a push to `server` may merge with an identical file of that name.
    pub fn merge_copies(&mut self, client: Client, server: &Tree) {
        excuse_claims(&mut self.claims, Excuse::SameCopy, |claim| {
            let mut files = server.files_in(project(&claim.path));
            let twin = (file_name(&claim.path), claim.content);
            claim.client == client
                && claim.reason == Reason::Copied
                && claim.known_to.is_empty()
                && files.any(|(path, content)| (file_name(path), content) == twin)
        });
    }

    pub fn observe_server(&mut self, server: &Tree) {
        for (path, content) in &server.files {
            self.arrived.insert((project(path).to_owned(), *content));
        }
    }

    /// Gives up content that was never promised to survive.
    pub fn forget(&mut self, content: Content, excuse: Excuse) {
        excuse_claims(&mut self.claims, excuse, |claim| claim.content == content);
        self.removals.push((content, String::new()));
    }

    /// Records that `client` keeps `contents` of a project that a restored server does not have,
    /// and has told its user.
    pub fn kept_on_device(&mut self, client: Client, gone: &str, contents: &[Content]) {
        excuse_claims(&mut self.claims, Excuse::NewerThanBackup, |claim| {
            let is_moved_there = claim.is_move() && project(&claim.path) == gone;
            claim.client == client && (contents.contains(&claim.content) || is_moved_there)
        });
        self.excuse_versions(Excuse::NewerThanBackup, |owner, project| {
            owner == client && project == gone
        });
    }

    /// Records that a user has discarded the unsent changes that `client` made up to `until`.
    pub fn discarded(&mut self, client: Client, until: Duration) {
        let arrived = self.arrived_contents();
        let unsent = self.unsent.entry(client).or_default();
        excuse_claims(&mut self.claims, Excuse::Discarded, |claim| {
            let is_kept = match claim.reason {
                Reason::Wrote => claim.made_at > until || arrived.contains(&claim.content),
                Reason::Copied | Reason::Transferred => claim.made_at > until,
                Reason::Moved { .. } | Reason::Cached => false,
            };
            claim.client == client && unsent.contains(&claim.content) && !is_kept
        });
        self.excuse_versions(Excuse::Discarded, |owner, _| owner == client);
    }

    /// Records that a project may have lost everything but its current files.
    pub fn erased(&mut self, project: &str, server: &Tree, excuse: Excuse) {
        for stored in self.arrived.iter().filter(|(own, _)| own == project) {
            if server.files_in(project).all(|(_, own)| own != stored.1) {
                self.erased.insert(stored.clone(), excuse);
            }
        }
    }

    /// Records that a move may have taken `content` from the history of `from` to that of `to`.
    pub fn took_along(&mut self, from: &str, to: &str, content: Content) {
        self.erased
            .insert((from.to_owned(), content), Excuse::TakenAlong);
        let destinations = self.destinations.entry(content).or_default();
        destinations.insert(to.to_owned());
    }

    pub fn has_taken_along(&self) -> bool {
        !self.destinations.is_empty()
    }

    /// Checks a step that has changed the server's histories from `before` to `after`. Whatever it
    /// has removed under [`Excuse::TakenAlong`] must be where its file has gone.
    pub fn check_taken_along(
        &self,
        before: &BTreeSet<Stored>,
        after: &BTreeSet<Stored>,
    ) -> Checked {
        for (project, content) in before.difference(after) {
            if *content != Content::Empty && self.may_have_left(project, *content) {
                let mut destinations = self.destinations[content].iter();
                let has_arrived = destinations.any(|to| after.contains(&(to.clone(), *content)));
                Invariant::VersionsFollowMoves.check(has_arrived, || {
                    format!("{content:?} has left the history of {project}, and arrived nowhere")
                })?;
            }
        }
        Ok(())
    }

    pub fn may_have_left(&self, project: &str, content: Content) -> bool {
        self.erased.get(&(project.to_owned(), content)) == Some(&Excuse::TakenAlong)
    }

    /// Checks that a version with `content` may be thinned, and records that it was.
    pub fn thinned(&mut self, project: &str, content: Content) -> Checked {
        let is_superseded = self.superseded.contains(&content);
        Invariant::ThinningKeepsWhatOthersReplaced.check(is_superseded, || {
            format!("{content:?} was thinned, although its author had not replaced it")
        })?;
        self.erased
            .insert((project.to_owned(), content), Excuse::Thinned);
        Ok(())
    }

    pub fn is_thinned(&self, project: &str, content: Content) -> bool {
        self.erased.get(&(project.to_owned(), content)) == Some(&Excuse::Thinned)
    }

    /// Returns the versions that have been thinned.
    pub fn thinned_versions(&self) -> Vec<Stored> {
        let versions = self.erased.keys().cloned();
        versions
            .filter(|(project, content)| self.is_thinned(project, *content))
            .collect()
    }

    /// Records that the server has returned to a backup in which `versions` were thinned.
    pub fn restored_thinned(&mut self, versions: Vec<Stored>) {
        for version in versions {
            self.erased.insert(version, Excuse::Thinned);
        }
    }

    pub fn is_erased(&self, project: &str, content: Content) -> bool {
        self.erased.contains_key(&(project.to_owned(), content))
    }

    /// Cancels the unsent copies and moves of erased content that their client does not have.
    pub fn drop_dangling(&mut self, has_bytes: impl Fn(Client, Content) -> bool) {
        for (stored, excuse) in &self.erased {
            excuse_claims(&mut self.claims, *excuse, |claim| {
                // The evictor has to keep the bytes that an unsent change has written.
                let may_lack_bytes = match claim.reason {
                    Reason::Wrote | Reason::Transferred => false,
                    Reason::Copied => claim.content == LARGE,
                    Reason::Moved { .. } | Reason::Cached => true,
                };
                let unsent = self.unsent.get(&claim.client);
                claim.stored() == *stored
                    && may_lack_bytes
                    && unsent.is_some_and(|unsent| unsent.contains(&claim.content))
                    && !has_bytes(claim.client, claim.content)
            });
        }
    }

    /// Records a restore of the server. Lost content has to come back if a client has it `cached`.
    pub fn server_restored(&mut self, server: &Tree, cached: &[(Client, &str, Content)]) {
        let excuse = Excuse::NewerThanBackup;
        let projects: BTreeSet<String> = self.arrived.iter().map(|(own, _)| own.clone()).collect();
        for project in projects {
            self.erased(&project, server, excuse);
        }
        // The backup may be older than the moves and copies that were sent.
        excuse_claims(&mut self.claims, excuse, |claim| {
            !claim.known_to.is_empty() && !matches!(claim.reason, Reason::Wrote | Reason::Cached)
        });

        let claimed: BTreeSet<Content> = self.claims.iter().map(|claim| claim.content).collect();
        for content in &claimed & &self.arrived_contents() {
            let was_removed = self.removals.iter().any(|(old, _)| *old == content);
            if server.count(content) > 0 && !was_removed {
                continue;
            }

            self.forget(content, excuse);
            for (client, path, own) in cached {
                if *own == content && !was_removed {
                    self.claim(Claim::new(*client, path, content, Reason::Cached));
                }
            }
        }
    }

    /// Checks an undo of the changes of `user`, which took the server from `before` to `after`.
    pub fn check_undo(&self, user: User, before: &Tree, after: &Tree) -> Checked {
        for claim in &self.claims {
            let Claim {
                content, client, ..
            } = *claim;
            if before.count(content) > 0 && claim.reason == Reason::Wrote && client.user() != user {
                Invariant::UndoKeepsOthersWork.check(after.count(content) > 0, || {
                    format!("the undo removed {content:?} of {client}")
                })?;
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

        let invariant = Invariant::NothingReappears;
        for (path, content) in &after.files {
            let is_new = before.files.get(path) != Some(content)
                && after.count(*content) > before.count(*content);
            if !is_new {
                continue;
            }

            let is_own = changed.contains(&links.document(*content))
                || (*content == Content::Garbage && path.contains("incomplete"));
            if !is_own && after.folders_above(path).any(is_contested) {
                invariant.excuse(Excuse::ContestedFolder, path, *content);
            } else {
                invariant.check(is_own, || {
                    format!("{client} added {path} with {content:?}, which it had not changed")
                })?;
            }
        }
        Ok(())
    }

    /// Records that the quota of `project` may have rejected the unsent changes of `client`.
    pub fn met_quota(&mut self, client: Client, project: &str) {
        self.excuse_versions(Excuse::OverQuota, |owner, own| {
            owner == client && own == project
        });
        for content in self.unsent.get(&client).into_iter().flatten() {
            self.over_quota.insert((project.to_owned(), *content));
        }
    }

    pub fn expects_versions(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Checks the versions that have reached the server's `history`, and all versions of a client
    /// that has `finished` sending.
    pub fn check_versions(
        &mut self,
        history: &BTreeSet<Content>,
        finished: Option<Client>,
    ) -> Checked {
        let due = self.versions.extract_if(.., |(_, content), owner| {
            history.contains(content) || Some(*owner) == finished
        });
        for ((project, content), _) in due {
            Invariant::OfflineVersionsArrive.check(history.contains(&content), || {
                format!("the history of {project} lacks {content:?}")
            })?;
        }
        Ok(())
    }

    /// Checks a client's report that it has sent everything but the file that it has `open`.
    pub fn check_all_sent(
        &mut self,
        client: Client,
        server: &Tree,
        open: Option<Content>,
    ) -> Checked {
        for claim in &self.claims {
            let Claim {
                content, reason, ..
            } = claim;
            if claim.client == client && Some(*content) != open {
                Invariant::AllSentIsTrue.check(server.count(*content) > 0, || {
                    format!("{client} is done, but the server lacks {content:?} ({reason:?})")
                })?;
            }
        }

        self.unsent.insert(client, open.into_iter().collect());
        self.contested.retain(|(owner, _)| *owner != client);
        if open.is_some() {
            // A crash may leave the file empty.
            self.may_send(client, Content::Empty);
        }
        Ok(())
    }

    /// Checks that the server has all claimed content.
    pub fn check_exists(&self, server: &Tree) -> Checked {
        for claim in &self.claims {
            let Claim {
                content, client, ..
            } = claim;
            Invariant::NothingVanishes.check(server.count(*content) > 0, || {
                format!("{content:?} is gone ({client}: {:?})", claim.reason)
            })?;
        }
        Ok(())
    }
}
