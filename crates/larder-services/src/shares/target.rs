//! Resolves a share link's target, checks its password, and counts its downloads. Long requests
//! recheck the link periodically, because it stops working when its creator may no longer share
//! files.

use super::hard_links::{shared_location, shared_path};
use super::{ShareLinks, fetch_budget};
use crate::access::ProjectAction;
use crate::passwords::verify_password;
use crate::records::{
    ABSENT_VERSION, CountedDownload, LinkVisits, Precondition, RecordChanges, ShareLink, Token,
    Versioned,
};
use crate::{id_offset, retry};
use larder_core::{DAY_NS, Error, ErrorCode, Name, Node, NodeId, ProjectNumber, Result, existing};
use larder_drive::{Drive, HiddenFiles, desktop_trash, is_in_tree, is_purged};
use larder_store::Durability;
use std::net::IpAddr;
use std::sync::Arc;

/// How long a recipient can go on with a download after it was counted, in nanoseconds.
const RESUME_WINDOW_NS: i64 = DAY_NS;

/// The target of a share link.
pub struct ShareTarget {
    /// The project's drive without desktop trashes, withdrawn photos and withheld uploads, for a
    /// single request. Reading offloaded files counts against the link's limit on downloads from the
    /// backup.
    pub drive: Arc<Drive>,
    /// The project's [`id_offset`].
    pub id_offset: u64,
    /// The file or folder.
    pub node: Node,
    /// The target's name, or the project name if the whole project is shared.
    pub name: Name,
    /// How many more bytes visitors can upload. It is 0 once the link has reached one of its upload
    /// limits.
    pub upload_bytes_left: u64,
}

/// Hides the files that any of its parts hides.
struct HiddenByAny(Vec<Box<dyn HiddenFiles>>);

impl HiddenFiles for HiddenByAny {
    fn may_hide_in(&self, folder: NodeId) -> Result<bool> {
        self.0
            .iter()
            .try_fold(false, |found, part| Ok(found || part.may_hide_in(folder)?))
    }

    fn hides(&self, file: &Node) -> Result<bool> {
        self.0
            .iter()
            .try_fold(false, |found, part| Ok(found || part.hides(file)?))
    }
}

impl ShareLinks {
    /// Returns the link with this secret. Reads only a few records, and never waits for a project
    /// to open.
    ///
    /// # Errors
    /// `NotFound` if the link is unknown or expired, or its creator may no longer share the
    /// project's files; catalog errors.
    pub fn find_by_secret(&self, secret: &str) -> Result<ShareLink> {
        let key = ShareLink::key_for_secret(secret).ok_or_else(unknown_link)?;
        self.live_share(&key)?.ok_or_else(unknown_link)
    }

    /// Returns the target of a link. The first call for a project opens its drive, which may be
    /// slow.
    ///
    /// # Errors
    /// `NotFound` if the target was deleted or is in a desktop's trash; store errors.
    pub fn open(&self, link: &ShareLink) -> Result<ShareTarget> {
        let drive = self.drives.open(link.project)?;
        self.open_in(link, &*self.as_shown(link, &drive)?)
    }

    /// Returns the drive of a link's project as the link's guests see it, for a single request.
    pub(super) fn as_shown(&self, link: &ShareLink, drive: &Arc<Drive>) -> Result<Arc<Drive>> {
        let mut hidden: Vec<Box<dyn HiddenFiles>> = Vec::new();
        if let Some(copies) = self.copies.withdrawn_from(link)? {
            hidden.push(Box::new(copies));
        }
        if let Some(uploads) = self.withheld_uploads(drive)?
            && let Some(target) = existing(drive.node(link.current_node(drive.catalog())?))?
            && target.is_folder()
        {
            hidden.push(Box::new(uploads));
        }

        if hidden.is_empty() {
            return Ok(drive.clone());
        }
        Ok(drive.hiding(Arc::new(HiddenByAny(hidden))))
    }

    fn open_in(&self, link: &ShareLink, drive: &Drive) -> Result<ShareTarget> {
        let id = link.current_node(drive.catalog())?;
        if !is_in_tree(drive.catalog(), id)? {
            return Err(unknown_link());
        }

        let node = drive.node(id)?;
        let drive = desktop_trash::hide_in(drive);
        // Hidden nodes, such as those in a trash, have no path in this view.
        if existing(shared_path(&drive, id))?.is_none() {
            return Err(unknown_link());
        }
        // If not all names of a hard-linked file are known, `is_in_tree` can return true even
        // though the file has been purged.
        if is_purged(drive.catalog(), &node)? {
            return Err(unknown_link());
        }

        let project = self.records.project(link.project)?.record;
        let id_offset = id_offset(project.number, &project.id);
        let name = if node.id == NodeId::ROOT {
            Some(Name::new(project.name)?)
        } else if let Some((_, name)) = shared_location(drive.catalog(), id)? {
            Some(name)
        } else if node.name.is_some() {
            node.name.clone()
        } else {
            // The node stores only the name of its newest hard link, and that link has been
            // removed. Use one of the remaining names.
            let names = drive.catalog().names(node.id)?;
            names.into_iter().next().map(|(_, name)| name)
        };

        let upload_bytes_left = self.upload_bytes_left(link, &drive)?;
        let budget = self
            .fetch_budgets
            .lock()
            .entry(link.id.clone())
            .or_default()
            .clone();
        let meter = fetch_budget::meter(budget, link.id.clone(), drive.clone(), node.clone());
        Ok(ShareTarget {
            drive: drive.metered(meter),
            id_offset,
            node,
            name: name.ok_or_else(unknown_link)?,
            upload_bytes_left,
        })
    }

    /// Returns the target of a link, if the link still accepts uploads. Its drive must not serve
    /// files: it shows the files that guests must not see, so that uploads avoid their names.
    ///
    /// # Errors
    /// `NotFound` if it does not; errors from [`ShareLinks::open`].
    pub fn open_for_upload(&self, link: &ShareLink) -> Result<ShareTarget> {
        let current = self
            .live_share(&link.key)?
            .filter(|current| current.kind.allows_upload());
        let current = current.ok_or_else(unknown_link)?;
        let drive = self.drives.open(current.project)?;
        self.open_in(&current, &drive)
    }

    /// Returns true if the link with this ID still accepts uploads to `project`.
    pub(crate) fn accepts_uploads(&self, id: &str, project: ProjectNumber) -> Result<bool> {
        let found: Option<Versioned<ShareLink>> = self
            .records
            .find_in(Some(ShareLink::BY_ID), id.as_bytes())?;
        let Some(Versioned { record: link, .. }) = found else {
            return Ok(false);
        };
        Ok(link.project == project && existing(self.open_for_upload(&link))?.is_some())
    }

    /// Repeats the permission check during a long request. Returns true if the link still exists
    /// and its creator may still share the project's files.
    ///
    /// If a record cannot be read, the link is assumed to be valid. A one-time link passes until
    /// it is revoked, because it expires while its last bytes are in flight and cannot be
    /// downloaded again.
    pub fn is_still_valid(&self, link: &ShareLink) -> bool {
        if link.is_parcel() {
            let is_revoked = self.revoked_parcels.lock().contains(&link.id);
            return !is_revoked && self.creator_may_share(link).unwrap_or(true);
        }
        match self.live_share(&link.key) {
            Ok(found) => found.is_some(),
            Err(_) => true,
        }
    }

    /// Returns the link with this key, unless it has expired or its creator may no longer share.
    fn live_share(&self, key: &[u8]) -> Result<Option<ShareLink>> {
        let found: Option<Versioned<ShareLink>> = self.records.find(key)?;
        let Some(Versioned { record: link, .. }) = found else {
            return Ok(None);
        };
        Ok(self.is_live(&link)?.then_some(link))
    }

    /// Returns true if the link has neither expired nor ended, and its creator may still share.
    pub(super) fn is_live(&self, link: &ShareLink) -> Result<bool> {
        let has_expired = link
            .expires
            .is_some_and(|expires_at| expires_at <= self.records.latest_now());
        Ok(!has_expired && !link.is_ended && self.creator_may_share(link)?)
    }

    /// Returns true if the app that created the link has been revoked.
    fn is_revoked(&self, link: &ShareLink) -> Result<bool> {
        let Some(app) = &link.app else {
            return Ok(false);
        };
        let token: Option<Versioned<Token>> =
            self.records.find_in(Some(Token::BY_ID), app.as_bytes())?;
        Ok(token.is_none_or(|token| self.records.has_expired(token.record.expires)))
    }

    fn creator_may_share(&self, link: &ShareLink) -> Result<bool> {
        if self.callers.active_account(&link.creator)?.is_none() || self.is_revoked(link)? {
            return Ok(false);
        }
        self.access
            .permits_user(&link.creator, link.project, ProjectAction::Share)
    }

    /// Returns true if `password` is correct or the link has no password. Verification takes as
    /// long as a login.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record.
    pub fn check_password(&self, link: &ShareLink, password: &str) -> Result<bool> {
        match &link.password_hash {
            Some(hash) => verify_password(password, hash),
            None => Ok(true),
        }
    }

    /// Counts a visit from `client`, at most once a minute so that reloads are not counted. Errors
    /// are only logged.
    pub fn record_visit(&self, link: &ShareLink, client: IpAddr) {
        let visitor = [&link.key[..], client.to_string().as_bytes()].concat();
        if self.recent_visits.claim(&visitor, self.clock.monotonic()) {
            self.update_visits(link, |count| count + 1);
        }
    }

    /// Records a request for something behind the link, at most once a minute. It counts as a visit
    /// only if there has been none, because one page causes many requests, and curl loads no page.
    pub fn record_use(&self, link: &ShareLink) {
        if self.recent_visits.claim(&link.key, self.clock.monotonic()) {
            self.update_visits(link, |count| count.max(1));
        }
    }

    fn update_visits(&self, link: &ShareLink, new_count: fn(u64) -> u64) {
        let counted = retry(|| {
            let Some(link) = self.records.find::<ShareLink>(&link.key)? else {
                return Ok(());
            };
            let stored: Option<Versioned<LinkVisits>> = self.records.find(&link.record.key)?;
            let (version, count) = match stored {
                Some(stored) => (stored.version, stored.record.count),
                None => (ABSENT_VERSION, 0),
            };
            let visits = LinkVisits {
                key: link.record.key.clone(),
                count: new_count(count),
                last_visit_at: self.clock.now(),
            };

            let mut changes = RecordChanges::default();
            // Do not leave an orphaned record if the link is removed concurrently.
            changes.require_unchanged(&link);
            changes.put(&visits, Precondition::Version(version));
            self.records.commit_with(changes, Durability::Process)
        });

        if let Err(error) = counted {
            tracing::debug!(%error, link = %link.id, "cannot record share link visit");
        }
    }

    /// Returns true if [`ShareLinks::count_download`] has counted `download` within the last day.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn is_counted(&self, link: &ShareLink, download: &[u8]) -> Result<bool> {
        let key = CountedDownload::key_for(&link.key, download);
        Ok(self.records.find::<CountedDownload>(&key)?.is_some())
    }

    /// Counts a download, if the link allows a limited number. Returns false if none is left.
    /// `download` identifies the recipient and the content, and counts only once a day.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn count_download(&self, link: &ShareLink, download: &[u8]) -> Result<bool> {
        if link.downloads_left.is_none() {
            return Ok(true);
        }

        retry(|| {
            let Some(Versioned { version, record }) = self.records.find::<ShareLink>(&link.key)?
            else {
                return Ok(false);
            };
            // The limit may have been removed during the download.
            let Some(downloads_left) = record.downloads_left else {
                return Ok(true);
            };
            // This is read after the link, so that the commit fails if a parallel request counts it.
            if self.is_counted(link, download)? {
                return Ok(true);
            }
            let Some(remaining) = downloads_left.checked_sub(1) else {
                return Ok(false);
            };

            let counted = ShareLink {
                downloads_left: Some(remaining),
                ..record
            };
            let receipt = CountedDownload {
                key: CountedDownload::key_for(&link.key, download),
                expires: self.records.expiry_after(RESUME_WINDOW_NS),
            };
            let mut changes = RecordChanges::default();
            changes.put(&counted, Precondition::Version(version));
            changes.put(&receipt, Precondition::Any);
            self.records.commit(changes)?;
            Ok(true)
        })
    }
}

/// Returns the error for a link that does not work. It does not reveal the reason.
pub fn unknown_link() -> Error {
    Error::not_found("this link does not exist or has expired").with_code(ErrorCode::LinkExpired)
}
