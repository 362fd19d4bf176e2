//! Finds the target of a share link, checks its password, and counts its downloads. Long requests ask again
//! and again whether the link still opens, because it ends when its maker may no longer share files.

use super::ShareLinks;
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::passwords::is_right;
use crate::records::{LinkVisits, Precondition, RecordChanges, ShareLink, Versioned};
use crate::retry;
use larder_core::{Error, Name, Node, NodeId, Result};
use larder_drive::{Drive, is_in_tree, is_purged};
use larder_store::Durability;
use larder_store::catalog::RecordVersion;
use std::net::IpAddr;
use std::sync::Arc;

/// The target of a share link.
pub struct OpenShare {
    /// The drive of its project.
    pub drive: Arc<Drive>,
    /// The file or folder.
    pub node: Node,
    /// Its name; for a whole project, the name of the project.
    pub name: Name,
    /// True for a link that has got all files that it takes.
    pub is_full: bool,
}

impl ShareLinks {
    /// Returns the link with this secret. Reads a few records, and never waits for a project.
    ///
    /// # Errors
    /// `NotFound` for an unknown link, for one that has ended, and for one whose maker may not share files of
    /// the project any more. Errors of the catalog.
    pub fn with_secret(&self, secret: &str) -> Result<ShareLink> {
        let key = ShareLink::key_of(secret).ok_or_else(unknown_link)?;
        self.live_share(&key)?.ok_or_else(unknown_link)
    }

    /// Returns the target of a link. The first call about a project opens its drive, which may take time.
    ///
    /// # Errors
    /// `NotFound` if the target was deleted; errors of the store.
    pub fn open(&self, link: &ShareLink) -> Result<OpenShare> {
        let drive = self.drives.open(link.project)?;
        if !is_in_tree(drive.catalog(), link.node)? {
            return Err(unknown_link());
        }
        let node = drive.node(link.node)?;
        // A file of which some names are unknown seems to be in the tree.
        if is_purged(drive.catalog(), &node)? {
            return Err(unknown_link());
        }
        let name = if node.id == NodeId::ROOT {
            Some(Name::new(self.records.project(link.project)?.record.name)?)
        } else if node.name.is_some() {
            node.name.clone()
        } else {
            // The newest of several names is gone.
            drive.catalog().names(node.id)?.into_iter().next().map(|(_, name)| name)
        };
        let is_full = self.is_full(link, &drive)?;
        Ok(OpenShare { drive, node, name: name.ok_or_else(unknown_link)?, is_full })
    }

    /// Repeats the permission check during a long request: returns true if the link still exists, and its
    /// maker may still share files of the project. If a record cannot be read, the link counts as valid.
    /// So does a parcel: it ends while its last bytes are on their way, and cannot be fetched again.
    pub fn still_opens(&self, link: &ShareLink) -> bool {
        link.parcel.is_some() || self.live_share(&link.key).map_or(true, |found| found.is_some())
    }

    /// Returns the link with this key, unless its maker has lost the right to share.
    fn live_share(&self, key: &[u8]) -> Result<Option<ShareLink>> {
        let found: Option<Versioned<ShareLink>> = self.records.find(key)?;
        let Some(Versioned { record: link, .. }) = found else { return Ok(None) };
        if link.expires.is_some_and(|end| end <= self.records.latest_now()) {
            return Ok(None);
        }
        let maker = Caller::operator(&link.by);
        let is_active = self.callers.identity(&link.by)?.is_some();
        Ok((is_active && self.access.permits(&maker, link.project, ProjectAction::Share)?).then_some(link))
    }

    /// Returns true if the link has no password, or this one. Comparing takes as long as for a log-in.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record.
    pub fn is_password(&self, link: &ShareLink, password: &str) -> Result<bool> {
        link.hash.as_deref().map_or(Ok(true), |hash| is_right(password, hash))
    }

    /// Counts a visit from `client`: once a minute, so that a reload is none. A failure is only logged.
    pub fn note_visit(&self, link: &ShareLink, client: IpAddr) {
        let visitor = [&link.key[..], client.to_string().as_bytes()].concat();
        if !self.visits.claim(&visitor, self.clock.monotonic()) {
            return;
        }
        let counted = retry(|| {
            let Some(link) = self.records.find::<ShareLink>(&link.key)? else { return Ok(()) };
            let known: Option<Versioned<LinkVisits>> = self.records.find(&link.record.key)?;
            let (version, count) =
                known.map_or((RecordVersion(0), 0), |known| (known.version, known.record.count));
            let key = link.record.key.clone();
            let visits = LinkVisits { key, count: count + 1, last: self.clock.now() };
            let mut changes = RecordChanges::default();
            // If the link is removed meanwhile, nothing of it must stay.
            changes.expect(&link);
            changes.put(&visits, Precondition::Version(version));
            self.records.apply(changes, Durability::Process)
        });
        if let Err(error) = counted {
            tracing::debug!(%error, link = %link.id, "visit of a link not recorded");
        }
    }

    /// Counts a download, if the link allows a limited number. Returns false if none is left.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn count_download(&self, link: &ShareLink) -> Result<bool> {
        if link.downloads_left.is_none() {
            return Ok(true);
        }
        retry(|| {
            let Some(Versioned { version, record }) = self.records.find::<ShareLink>(&link.key)? else {
                return Ok(false);
            };
            let Some(left) = record.downloads_left.unwrap_or_default().checked_sub(1) else {
                return Ok(false);
            };
            let mut changes = RecordChanges::default();
            changes.put(&ShareLink { downloads_left: Some(left), ..record }, Precondition::Version(version));
            self.records.commit(changes).map(|()| true)
        })
    }
}

fn unknown_link() -> Error {
    Error::not_found("this link does not exist, or has ended")
}
