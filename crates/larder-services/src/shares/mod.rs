//! Share links, which give people without an account access to a file or folder. A *parcel* is a
//! one-time link, whose file is deleted when the link expires.
//!
//! This module creates and removes links. `listing` lists them, `update` updates them, `target`
//! resolves their targets, `incoming` publishes uploaded files, and `parcels` removes expired ones.
//! `hidden_uploads` asks before uploads become readable, `logins` ends the links of a lost device,
//! `copies` ties shared photos to their originals, and `copy_places` finds them in a folder.
//! `hard_links` keeps a link at the name that was shared.
//!
//! A link only works while its creator may share the project's files, and an app's link only until
//! the app is revoked. When a member leaves the project, their links are removed, so that a later user
//! with the same name cannot inherit them.
//! See `docs/decisions/0192-share-links-follow-their-creator.md`.

mod copies;
mod copy_places;
mod fetch_budget;
mod hard_links;
mod hidden_uploads;
mod incoming;
mod listing;
mod logins;
mod parcels;
mod target;
mod update;

pub(crate) use copies::CopyLinks;
pub use copies::{ProjectFile, SELECTIONS_FOLDER, SharedCopies};
pub(crate) use copy_places::{CopyPlaces, with_folders_above};
pub(crate) use incoming::over_upload_limit;
pub use logins::LinkFate;
pub use target::{ShareTarget, unknown_link};

use crate::access::{Access, ProjectAction, authorize};
use crate::callers::{Caller, Callers, TokenUses};
use crate::drives::Drives;
use crate::records::{
    AuditEvent, LinkVisits, MemberRecord, Precondition, Prepared, REMOVAL_BATCH_SIZE,
    RecordChanges, Records, ShareKind, ShareLink, Stored, Token, UnknownFields, Versioned,
    project_range, unknown_project,
};
use crate::secrets_key::SecretsKey;
use crate::{SharedDeps, passwords, retry};
use larder_core::{
    DAY_NS, DrivePath, Error, Node, NodeId, NodeKind, ProjectNumber, Result, Role, Timestamp,
    existing,
};
use larder_drive::{Clock, Drive, KeyedLocks};
use larder_rest_proto::NewShare;
use larder_store::catalog::RecordRange;
use larder_store::kv_catalog::documents;
use larder_store::{Commit, Durability};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// How many days a link lasts, unless its creator chooses otherwise.
pub const DEFAULT_LINK_DAYS: i64 = 30;
/// The maximum number of share links per project.
const MAX_SHARES_PER_PROJECT: u64 = 1000;

/// Manages the share links of all projects.
pub struct ShareLinks {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    secrets_key: Arc<SecretsKey>,
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    copies: SharedCopies,
    /// The prefix of link URLs.
    public_url: String,
    /// When each client's last visit was counted.
    recent_visits: TokenUses,
    /// Serializes the publishing of uploaded files for each link.
    upload_locks: KeyedLocks,
    /// What each link has received since the server started, by link ID.
    received: Mutex<HashMap<String, incoming::Received>>,
    /// What each link has fetched from the backup, by link ID.
    fetch_budgets: Mutex<HashMap<String, Arc<Mutex<fetch_budget::FetchBudget>>>>,
    /// The IDs of recently revoked one-time links. Their records cannot tell a download that it has
    /// to stop, because a link that was downloaded is removed in the same way.
    revoked_parcels: Mutex<VecDeque<String>>,
}

impl ShareLinks {
    pub(crate) fn new(deps: &SharedDeps, public_url: &str) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            secrets_key: deps.secrets_key.clone(),
            callers: deps.callers.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            copies: SharedCopies::new(deps),
            public_url: public_url.to_owned(),
            recent_visits: TokenUses::default(),
            upload_locks: KeyedLocks::default(),
            received: Mutex::default(),
            fetch_budgets: Mutex::default(),
            revoked_parcels: Mutex::default(),
        })
    }

    /// Returns the service that ties shared photos to their originals.
    pub fn copies(&self) -> &SharedCopies {
        &self.copies
    }

    /// Prepares a new share link. Returns the link and its secret, which only the creator can
    /// retrieve again.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or path; `Invalid` for an
    /// expiry in the past, a bad password, an upload link to a file, or a limit that allows
    /// nothing; `Denied` if the project has 1,000 links, the link would reveal guests' uploads, or
    /// its target is a copy that the caller may not share; store errors.
    pub fn create(
        &self,
        caller: &Caller,
        project: &str,
        new_share: &NewShare,
    ) -> Result<Prepared<(ShareLink, String)>> {
        let NewShare {
            path,
            kind,
            expires,
            password,
            downloads,
            files,
            upload_bytes,
            parcel,
            reveal_uploads,
        } = new_share;
        let is_parcel = parcel.unwrap_or_default();
        let path = &DrivePath::from_text(path)
            .map_err(|error| Error::invalid(format!("path: {error}")))?;
        let kind = kind.unwrap_or_default();
        let expires = match expires {
            Some(Some(text)) => self.records.parse_expiry(Some(text))?,
            _ if is_parcel => Some(self.records.expiry_after(parcels::PARCEL_LIFETIME_NS)),
            Some(None) => None,
            None => Some(self.default_expiry()),
        };

        let handle = self
            .access
            .open_project(caller, project, ProjectAction::Share)?;
        let node = handle.drive.resolve(path)?;
        check_kind(node.kind, kind, path)?;
        if kind.allows_upload() || is_parcel {
            self.access.check(caller, project, ProjectAction::Write)?;
        }
        if is_parcel && caller.sharing_app().is_some() {
            // The file would be deleted for good, which requires the `admin` scope.
            return Err(Error::denied(
                "an app cannot create a link that deletes its file",
            ));
        }
        if is_parcel {
            parcels::check_parcel_file(&node, *downloads, self.clock.now())?;
        }
        self.check_limits(kind, expires, *downloads, *files, *upload_bytes)?;
        if kind.allows_read() {
            self.copies
                .check_shareable(handle.number, &node, &caller.user)?;
        }

        // Require the account and the membership to be unchanged, so that the commit fails and
        // creates no link if the member is removed concurrently.
        let account = self.records.user(&caller.user)?;
        let member = self
            .records
            .member(handle.number, &caller.user)?
            .ok_or_else(unknown_project)?;

        // Remove expired links first, so that they do not count toward the limit. Errors can be
        // ignored here, because the periodic sweep reports them.
        let _ = self.remove_expired();
        let guard = self.records.guard(&guard_name(handle.number))?;
        if guard.record.count >= MAX_SHARES_PER_PROJECT {
            let message = format!(
                "{} has {MAX_SHARES_PER_PROJECT} share links: remove one first",
                handle.name
            );
            return Err(Error::denied(message));
        }

        let password_hash = match password {
            Some(password) => Some(passwords::hash(password, &[&caller.user], self.random)?),
            None => None,
        };

        if kind.allows_read() {
            self.reveal_uploads(handle.number, &node, *reveal_uploads == Some(true))?;
        }

        // An ordinary link stores a document ID, so that it keeps working if an application saves
        // the file by replacing its node.
        let catalog = handle.drive.catalog();
        let (document, ops) = if is_parcel {
            (node.id, Vec::new())
        } else {
            self.track_at((handle.number, &handle.drive), &node, path)?
        };
        if !ops.is_empty() {
            // All projects share one log, so this is durable once the link is.
            catalog.commit(Commit::new(self.clock.now(), ops, Durability::Process))?;
        }

        let (secret, key) = Token::generate_secret(self.random);
        let id = Token::new_id(self.random);
        let cipher = self.secrets_key.cipher()?;
        let (app, made_with) = match caller.sharing_app() {
            Some(app) => (Some(app), None),
            None => (None, logins::login_of(caller)),
        };
        let mut link = ShareLink {
            key,
            encrypted_secret: Some(cipher.encrypt(&secret_context(&id), secret.as_bytes())),
            id,
            project: handle.number,
            node: document,
            kind,
            creator: caller.user.clone(),
            app: app.map(str::to_owned),
            made_with: made_with.map(str::to_owned),
            is_ended: false,
            created_at: self.clock.now(),
            known_removal: larder_drive::removal_time(catalog, document)?,
            expires,
            password_hash,
            downloads_left: *downloads,
            parcel_version: None,
            max_uploads: None,
            max_upload_bytes: *upload_bytes,
            unknown_fields: UnknownFields::new(),
        };
        if kind.allows_upload() {
            link.max_uploads = Some(files.unwrap_or(incoming::DEFAULT_FILE_LIMIT));
        }
        if is_parcel {
            link.parcel_version = Some(node.version);
            link.downloads_left = downloads.or(Some(1));
        }

        let mut changes = RecordChanges::default();
        changes.require_unchanged(&account);
        changes.require_unchanged(&member);
        changes.set_count(&guard, guard.record.count + 1);
        changes.put(&link, Precondition::Absent);
        changes.audit(share_event(&link, caller, "share-made"));
        Ok(Prepared {
            value: (link, secret),
            changes,
            records: self.records.clone(),
        })
    }

    fn default_expiry(&self) -> Timestamp {
        let now = self.records.latest_now();
        Timestamp(now.0.saturating_add(DEFAULT_LINK_DAYS * DAY_NS))
    }

    /// Revokes a share link. Members can revoke their own links, and owners can revoke any link. That
    /// includes the links of other projects that show copies of this project's files.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or link; catalog errors.
    pub fn remove(&self, caller: &Caller, project: &str, id: &str) -> Result<()> {
        retry(|| {
            let found = self.access.resolve(caller, project)?;
            authorize(caller, found.number, found.role, ProjectAction::Share)?;
            let link = self.find_by_id(id)?;
            let is_foreign = link.record.project != found.number;
            if is_foreign && !self.shows_copies_from(found.number, id)? {
                return Err(unknown_id(id));
            }
            check_editable(caller, found.number, found.role, &link.record)?;

            let mut changes = RecordChanges::default();
            changes.audit(AuditEvent {
                project: Some(found.number),
                ..share_event(&link.record, caller, "share-removed")
            });
            if link.record.is_parcel() {
                // `remove_expired` later removes the link together with its file.
                self.revoke_parcel(&link.record)?;
                return self.records.commit(changes);
            }
            if is_foreign && link.record.creator != caller.user {
                // The link stays in its creator's list, which shows that it has ended.
                let ended = ShareLink {
                    is_ended: true,
                    ..link.record
                };
                changes.put(&ended, Precondition::Version(link.version));
                return self.records.commit(changes);
            }
            self.remove_links(changes, link.record.project, &[link])
        })
    }

    /// Returns true if the link with this ID works, and shows a copy of a file in `project`.
    fn shows_copies_from(&self, project: ProjectNumber, id: &str) -> Result<bool> {
        let links = self.copies_of(project)?;
        Ok(links.iter().any(|(link, _)| link.id == id))
    }

    fn find_by_id(&self, id: &str) -> Result<Versioned<ShareLink>> {
        let link = self
            .records
            .find_in(Some(ShareLink::BY_ID), id.as_bytes())?;
        link.ok_or_else(|| unknown_id(id))
    }

    /// Returns a link that the caller may change and remove.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or link; catalog errors.
    fn find_editable(
        &self,
        caller: &Caller,
        project: &str,
        id: &str,
    ) -> Result<Versioned<ShareLink>> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Share)?;
        let link = self.find_by_id(id)?;
        if link.record.project != found.number {
            return Err(unknown_id(id));
        }
        check_editable(caller, found.number, found.role, &link.record)?;
        Ok(link)
    }

    /// Validates a link's limits. `None` means no limit, or the default.
    ///
    /// # Errors
    /// `Invalid`.
    fn check_limits(
        &self,
        kind: ShareKind,
        expires: Option<Timestamp>,
        downloads: Option<u64>,
        files: Option<u64>,
        upload_bytes: Option<u64>,
    ) -> Result<()> {
        if expires.is_some_and(|expires_at| expires_at <= self.home.retention().accepted_now()) {
            return Err(Error::invalid("expires: expected a time in the future"));
        }
        if downloads == Some(0) || (downloads.is_some() && !kind.allows_read()) {
            return Err(Error::invalid(
                "downloads: expected at least 1, on a link that allows downloads",
            ));
        }
        for (field, limit) in [("files", files), ("upload_bytes", upload_bytes)] {
            if limit == Some(0) || (limit.is_some() && !kind.allows_upload()) {
                return Err(Error::invalid(format!(
                    "{field}: expected at least 1, on a link that accepts uploads"
                )));
            }
        }
        Ok(())
    }

    /// Returns the links of `user` in a project that a successor gets. An app's link has to end with
    /// the app, and a parcel would delete its file with the successor's rights.
    pub(crate) fn transferable(
        &self,
        project: ProjectNumber,
        user: &str,
    ) -> Result<Vec<Versioned<ShareLink>>> {
        let range = RecordRange::Exact(MemberRecord::key_for(project, user));
        let mut links = Vec::new();
        for link in self
            .records
            .all::<ShareLink>(Some(ShareLink::BY_CREATOR), &range)?
        {
            let record = &link.record;
            let is_over = record.is_ended || self.records.has_expired(record.expires);
            if record.app.is_none() && !record.is_parcel() && !is_over {
                links.push(link);
            }
        }
        Ok(links)
    }

    /// Makes `successor` the creator of the [transferable](Self::transferable) links of `user`, and
    /// returns their number.
    pub(crate) fn hand_over(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        user: &str,
        successor: &str,
    ) -> Result<u64> {
        let mut count = 0;
        retry(|| {
            for Versioned { version, record } in self.transferable(project, user)? {
                let member = self.records.member(project, successor)?;
                let link = ShareLink {
                    creator: successor.to_owned(),
                    made_with: None,
                    ..record
                };

                let mut changes = RecordChanges::default();
                changes.require_unchanged(&member.ok_or_else(unknown_project)?);
                changes.put(&link, Precondition::Version(version));
                changes.audit(share_event(&link, caller, "share-changed"));
                self.records.commit(changes)?;
                count += 1;
            }
            Ok(())
        })?;
        Ok(count)
    }

    /// Removes all share links that a member of a project has made.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn remove_created_by(&self, project: ProjectNumber, user: &str) -> Result<()> {
        self.remove_range(
            project,
            &RecordRange::Exact(MemberRecord::key_for(project, user)),
        )
    }

    /// Removes all share links of a project, which no longer has any members.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn remove_for_project(&self, project: ProjectNumber) -> Result<()> {
        self.remove_range(project, &project_range(project))?;
        self.copies.remove_for_project(project)
    }

    /// Keeps guests' uploads hidden, and shared copies tied, when they move to the project `to`,
    /// where `find_copy` finds the counterpart of a node. The caller must make the change durable.
    pub(crate) fn carry_restrictions(
        &self,
        from: ProjectNumber,
        to: ProjectNumber,
        find_copy: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        self.copies.follow_move(from, to, &find_copy)?;
        self.move_hidden_uploads(from, to, &find_copy)
    }

    /// Like [`ShareLinks::carry_restrictions`], for one file that a client has deleted as `source`
    /// and uploaded as `copy`, without reporting the move.
    pub(crate) fn carry_restrictions_to(
        &self,
        (from, source): (ProjectNumber, NodeId),
        (to, copy): (ProjectNumber, NodeId),
    ) -> Result<()> {
        let (old, new) = (self.drives.open(from)?, self.drives.open(to)?);
        let (Some(source), Some(copy)) = (
            existing(old.catalog().node(source))?,
            existing(new.catalog().node(copy))?,
        ) else {
            return Ok(());
        };

        if from != to {
            self.copies.follow_reupload((from, &source), (to, &copy))?;
        }
        self.hide_reuploaded((from, &source), (to, &copy))
    }

    /// Moves the links that `follows` accepts to the project `to`, if `find_copy` returns a copy of
    /// their target there and the project has room for them. The caller must make the change
    /// durable.
    ///
    /// # Errors
    /// `Conflict` if a link was changed concurrently, in which case a retry moves the rest; catalog
    /// errors.
    pub(crate) fn move_to_project(
        &self,
        from: ProjectNumber,
        to: ProjectNumber,
        follows: impl Fn(&ShareLink) -> Result<bool>,
        find_copy: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        // This comes first, so that a link never shows a withdrawn copy in between.
        self.carry_restrictions(from, to, &find_copy)?;

        let links: Vec<Versioned<ShareLink>> = self
            .records
            .all(Some(ShareLink::BY_CREATOR), &project_range(from))?;
        let old_catalog = self.drives.open(from)?.shared_catalog();
        let new_catalog = self.drives.open(to)?.shared_catalog();

        for Versioned {
            version,
            record: link,
        } in links
        {
            if !follows(&link)? {
                continue;
            }
            let source = link.current_node(&*old_catalog)?;
            let Some(mut copy) = find_copy(source)? else {
                continue;
            };
            // Of several hard links, another one may have moved.
            if let Some((folder, name)) = hard_links::shared_location(&*old_catalog, source)? {
                let Some(folder) = find_copy(folder)? else {
                    continue;
                };
                if copy.nlink > 1 {
                    copy = hard_links::with_name(&copy, (folder.id, name));
                }
            }
            if self.records.guard(&guard_name(to))?.record.count >= MAX_SHARES_PER_PROJECT {
                break;
            }
            self.copy_counters(&link, to)?;

            let mut moved = ShareLink {
                project: to,
                node: copy.id,
                ..link.clone()
            };
            if let Some(shared_version) = link.parcel_version {
                // A parcel's file is deleted only if it still has `parcel_version`. If the original
                // has changed since it was shared, protect the copy with 0, which matches no node.
                let is_unchanged = old_catalog.node(link.node)?.version == shared_version;
                moved.parcel_version = Some(if is_unchanged { copy.version } else { 0 });
            } else {
                let (document, ops) = documents::track(&*new_catalog, &copy)?;
                if !ops.is_empty() {
                    new_catalog.commit(Commit::new(self.clock.now(), ops, Durability::Process))?;
                }
                moved.node = document;
            }

            let mut changes = RecordChanges::default();
            changes.put(&moved, Precondition::Version(version));
            for (project, change) in [(from, -1), (to, 1)] {
                let guard = self.records.guard(&guard_name(project))?;
                changes.set_count(&guard, guard.record.count.saturating_add_signed(change));
            }
            self.records.commit_with(changes, Durability::Process)?;
            self.remove_counters(&link);
        }
        Ok(())
    }

    fn remove_range(&self, project: ProjectNumber, range: &RecordRange) -> Result<()> {
        retry(|| {
            let links: Vec<Versioned<ShareLink>> =
                self.records.all(Some(ShareLink::BY_CREATOR), range)?;
            for batch in links.chunks(REMOVAL_BATCH_SIZE) {
                self.remove_links(RecordChanges::default(), project, batch)?;
            }
            Ok(())
        })
    }

    /// Adds the removal of one project's share links to `changes`, and commits.
    fn remove_links(
        &self,
        mut changes: RecordChanges,
        project: ProjectNumber,
        links: &[Versioned<ShareLink>],
    ) -> Result<()> {
        let guard = self.records.guard(&guard_name(project))?;
        for link in links {
            changes.remove(link);
            changes.remove_unchecked(LinkVisits::TABLE, link.record.key.clone());
        }
        changes.set_count(
            &guard,
            guard.record.count.saturating_sub(links.len() as u64),
        );
        self.records.commit(changes)?;
        for link in links {
            self.remove_counters(&link.record);
        }
        Ok(())
    }
}

/// Checks that a caller who may share the files of `project` may also change or remove `link`.
fn check_editable(
    caller: &Caller,
    project: ProjectNumber,
    role: Option<Role>,
    link: &ShareLink,
) -> Result<()> {
    if link.creator != caller.user {
        authorize(caller, project, role, ProjectAction::Manage)?;
    }
    if !caller.may_handle(link) {
        return Err(Error::denied(
            "this link was created elsewhere: change it in a browser",
        ));
    }
    Ok(())
}

fn unknown_id(id: &str) -> Error {
    Error::not_found(format!("there is no share link {id}"))
}

/// Returns the document ID of a file, which follows the file through saves from now on.
fn track(drive: &Drive, file: NodeId) -> Result<NodeId> {
    let catalog = drive.catalog();
    retry(|| {
        let (document, ops) = documents::track(catalog, &catalog.node(file)?)?;
        if !ops.is_empty() {
            catalog.commit(Commit::new(drive.now(), ops, Durability::Process))?;
        }
        Ok(document)
    })
}

/// Checks that a link of this kind can point to a node of this kind.
fn check_kind(node: NodeKind, kind: ShareKind, path: &DrivePath) -> Result<()> {
    match (node, kind) {
        (NodeKind::Folder, _) | (NodeKind::File, ShareKind::Read) => Ok(()),
        (NodeKind::File, ShareKind::Upload | ShareKind::Both) => Err(Error::invalid(format!(
            "{path} is a file: only folders accept uploads"
        ))),
        _ => Err(Error::invalid(format!(
            "{path} is neither a file nor a folder"
        ))),
    }
}

/// Returns the name of the guard record that counts the share links of a project.
fn guard_name(project: ProjectNumber) -> String {
    format!("shares/{project}")
}

/// Returns the encryption context for a link's secret. It differs from the context of every listing
/// cursor.
fn secret_context(id: &str) -> String {
    format!("secret of link {id}")
}

/// Returns an audit event about a share link.
fn share_event(link: &ShareLink, caller: &Caller, event: &'static str) -> AuditEvent {
    AuditEvent {
        project: Some(link.project),
        ..caller.audit_event(event, &link.id)
    }
}
