//! Share links, which open a file or a folder of a project to people without an account: makes and removes
//! them. `listed` lists them, and `changed` changes what one allows. `opened` finds what a link opens,
//! `received` adds the files that people send, and `parcels` removes links that have ended.
//!
//! A link works only while its maker may share files of the project. Links of a member who leaves the project
//! are removed, so that no later user with this name inherits them.
//!
//! See `docs/decisions/0192-a-share-link-opens-what-its-maker-may-share.md`.

mod changed;
mod listed;
mod opened;
mod parcels;
mod received;

pub use opened::OpenShare;

use crate::access::{Access, ProjectAction, permit};
use crate::callers::{Caller, Callers, TokenUses};
use crate::drives::Drives;
use crate::records::{
    AuditEvent, LinkVisits, Member, Precondition, Prepared, REMOVED_AT_ONCE, RecordChanges, Records,
    ShareKind, ShareLink, Stored, Token, UnknownFields, Versioned, of_project, unknown_project,
};
use crate::seal_key::SealKey;
use crate::{ServiceParts, passwords, retry};
use larder_core::{DrivePath, Error, NodeKind, ProjectNumber, Result, Timestamp};
use larder_drive::{Clock, Drive, KeyedLocks};
use larder_messages::{NewShare, time};
use larder_store::catalog::RecordRange;
use std::sync::Arc;

/// The most share links of a project.
const SHARES_MAX: u64 = 1000;

/// The share links of all projects.
pub struct ShareLinks {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    seal_key: Arc<SealKey>,
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    /// What links begin with.
    public_url: String,
    /// When the visits of clients were counted.
    visits: TokenUses,
    /// Lets one file at a time arrive by a link.
    arrivals: KeyedLocks,
}

impl ShareLinks {
    pub(crate) fn new(parts: &ServiceParts, public_url: &str) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            seal_key: parts.seal_key.clone(),
            callers: parts.callers.clone(),
            drives: parts.drives.clone(),
            access: parts.access.clone(),
            public_url: public_url.to_owned(),
            visits: TokenUses::default(),
            arrivals: KeyedLocks::default(),
        })
    }

    /// Prepares a share link. Returns it with its secret, which only its maker can read again.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or path; `Invalid` for an end in the past, a
    /// bad password, uploads to a file, and a number of downloads or files that allows nothing; `Denied` if
    /// the project has 1,000 links; errors of the store.
    pub fn make(&self, by: &Caller, project: &str, new: &NewShare) -> Result<Prepared<(ShareLink, String)>> {
        let NewShare { path, kind, expires, password, downloads, files, parcel } = new;
        let is_parcel = parcel.unwrap_or_default();
        let path = &DrivePath::from_text(path).map_err(|error| Error::invalid(format!("path: {error}")))?;
        let kind = kind.unwrap_or_default();
        let expires = time::parse_given("expires", expires.as_deref())?;
        let entered = self.access.enter(by, project, ProjectAction::Share)?;
        let node = entered.drive.resolve(path)?;
        check_kind(node.kind, kind, path)?;
        if is_parcel {
            parcels::check(&node, *downloads, self.clock.now())?;
        }
        self.check_limits(kind, expires, *downloads, *files)?;
        // The commit expects both records: if the member leaves meanwhile, it fails, and no link remains.
        let account = self.records.user(&by.user)?;
        let member = self.records.member(entered.number, &by.user)?.ok_or_else(unknown_project)?;
        // Expired links do not count towards the limit. The sweep reports errors.
        let _ = self.remove_expired();
        let guard = self.records.guard(&guard_of(entered.number))?;
        if guard.record.count >= SHARES_MAX {
            let what = format!("{} has {SHARES_MAX} share links: remove one first", entered.name);
            return Err(Error::denied(what));
        }
        let hash = password.as_deref().map(|password| passwords::hash(password, self.random)).transpose()?;
        let (secret, key) = Token::secret(self.random);
        let id = Token::new_id(self.random);
        let link = ShareLink {
            key,
            sealed: Some(self.seal_key.sealer()?.seal(&context_of(&id), secret.as_bytes())),
            id,
            project: entered.number,
            node: node.id,
            kind,
            by: by.user.clone(),
            made: self.clock.now(),
            expires: expires.or_else(|| is_parcel.then(|| self.records.end_after(parcels::PARCEL_NS))),
            hash,
            downloads_left: downloads.or(is_parcel.then_some(1)),
            parcel: is_parcel.then_some(node.version),
            files: kind.takes_files().then(|| files.unwrap_or(received::FILES_MAX)),
            other: UnknownFields::new(),
        };
        let mut changes = RecordChanges::default();
        changes.expect(&account);
        changes.expect(&member);
        changes.count(&guard, guard.record.count + 1);
        changes.put(&link, Precondition::Absent);
        changes.note(about(&link, by, "share-made"));
        Ok(Prepared { value: (link, secret), changes, records: self.records.clone() })
    }

    /// Removes a share link, which then opens nothing. Members remove their own links, and owners all.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or link; errors of the catalog.
    pub fn remove(&self, by: &Caller, project: &str, id: &str) -> Result<()> {
        retry(|| {
            let link = self.own_share(by, project, id)?;
            let mut changes = RecordChanges::default();
            changes.note(about(&link.record, by, "share-removed"));
            if link.record.parcel.is_some() {
                self.end_parcel(&link.record)?;
                return self.records.commit(changes);
            }
            self.forget_shares(changes, link.record.project, &[link])
        })
    }

    /// Returns a link that the caller may change and remove.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or link; errors of the catalog.
    fn own_share(&self, by: &Caller, project: &str, id: &str) -> Result<Versioned<ShareLink>> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Share)?;
        let link: Option<Versioned<ShareLink>> =
            self.records.find_in(Some(ShareLink::BY_ID), id.as_bytes())?;
        let link = link.filter(|link| link.record.project == found.number);
        let link = link.ok_or_else(|| Error::not_found(format!("there is no share link {id}")))?;
        if link.record.by != by.user {
            permit(by, found.number, found.role, ProjectAction::Manage)?;
        }
        Ok(link)
    }

    /// Checks the limits of a link. `None` is none, or the default.
    ///
    /// # Errors
    /// `Invalid`.
    fn check_limits(
        &self,
        kind: ShareKind,
        expires: Option<Timestamp>,
        downloads: Option<u64>,
        files: Option<u64>,
    ) -> Result<()> {
        if expires.is_some_and(|end| end <= self.home.retention().accepted_now()) {
            return Err(Error::invalid("expires: expected a time in the future"));
        }
        if downloads == Some(0) || (downloads.is_some() && !kind.shows()) {
            return Err(Error::invalid("downloads: expected at least 1, for a link that shows files"));
        }
        if files == Some(0) || (files.is_some() && !kind.takes_files()) {
            return Err(Error::invalid("files: expected at least 1, for a link that takes files"));
        }
        Ok(())
    }

    /// Removes all share links that a member of a project has made.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn end_shares_of(&self, project: ProjectNumber, user: &str) -> Result<()> {
        self.end_shares(project, &RecordRange::Is(Member::key_of(project, user)))
    }

    /// Removes all share links of a project, which has no members any more.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn end_shares_in(&self, project: ProjectNumber) -> Result<()> {
        self.end_shares(project, &of_project(project))
    }

    fn end_shares(&self, project: ProjectNumber, range: &RecordRange) -> Result<()> {
        retry(|| {
            let links: Vec<Versioned<ShareLink>> = self.records.all(Some(ShareLink::BY_MAKER), range)?;
            let mut parts = links.chunks(REMOVED_AT_ONCE);
            parts.try_for_each(|links| self.forget_shares(RecordChanges::default(), project, links))
        })
    }

    /// Removes share links of one project with `changes`, which it commits.
    fn forget_shares(
        &self,
        mut changes: RecordChanges,
        project: ProjectNumber,
        links: &[Versioned<ShareLink>],
    ) -> Result<()> {
        let guard = self.records.guard(&guard_of(project))?;
        for link in links {
            changes.remove(link);
            changes.forget(LinkVisits::TABLE, link.record.key.clone());
        }
        changes.count(&guard, guard.record.count.saturating_sub(links.len() as u64));
        self.records.commit(changes)?;
        links.iter().for_each(|link| self.forget_number(&link.record));
        Ok(())
    }
}

/// Checks that a link of this kind can open a node.
fn check_kind(node: NodeKind, kind: ShareKind, path: &DrivePath) -> Result<()> {
    match (node, kind) {
        (NodeKind::Folder, _) | (NodeKind::File, ShareKind::Read) => Ok(()),
        (NodeKind::File, ShareKind::Upload | ShareKind::Both) => {
            Err(Error::invalid(format!("{path} is a file: only a folder takes uploads")))
        }
        _ => Err(Error::invalid(format!("{path} is neither a file nor a folder"))),
    }
}

/// Returns the name of the guard that counts the share links of a project.
fn guard_of(project: ProjectNumber) -> String {
    format!("shares/{project}")
}

/// Returns the context in which the secret of a link is sealed. No cursor of a list has this context.
fn context_of(id: &str) -> String {
    format!("secret of link {id}")
}

/// Returns an audit event about a share link.
fn about(link: &ShareLink, by: &Caller, event: &'static str) -> AuditEvent {
    AuditEvent { project: Some(link.project), ..by.event(event, &link.id) }
}
