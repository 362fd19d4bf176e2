//! Lists share links, by project, or by creator across all projects.

use super::hard_links::shared_path;
use super::{CopyLinks, CopyPlaces, ProjectFile, ShareLinks, incoming, secret_context};
use crate::access::{ProjectAction, authorize};
use crate::callers::Caller;
use crate::records::{LinkVisits, MemberRecord, RecordPage, ShareLink, Versioned, project_range};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, Name, NodeId, ProjectNumber, Result, Role, existing};
use larder_drive::{desktop_trash, is_purged};
use larder_rest_proto::{Share, time};
use larder_store::Catalog;
use larder_store::catalog::{RecordCursor, RecordRange};
use larder_store::kv_catalog::documents;

/// A page of share links is cut short once its paths exceed this many bytes in total. A single path
/// can be 512 KiB.
const MAX_PATH_BYTES_PER_PAGE: usize = 64 << 10;

impl ShareLinks {
    /// Returns a page of a project's unexpired share links, sorted by creator. A page with long
    /// paths may be shorter than `limit`.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; store errors.
    pub fn list(
        &self,
        caller: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Share>> {
        let handle = self
            .access
            .open_project(caller, project, ProjectAction::Read)?;
        self.list_range(caller, &project_range(handle.number), after, limit)
    }

    /// Returns the links of a project that are neither expired nor used up.
    pub(crate) fn active_in(&self, project: ProjectNumber) -> Result<Vec<ShareLink>> {
        let all: Vec<Versioned<ShareLink>> = self
            .records
            .all(Some(ShareLink::BY_CREATOR), &project_range(project))?;
        let mut links = Vec::new();
        for Versioned { record: link, .. } in all {
            if self.is_active(&link)? {
                links.push(link);
            }
        }
        Ok(links)
    }

    /// Returns the working links that show copies of the files in `project`, each with the nodes of
    /// those originals. The links may belong to other projects.
    pub(crate) fn copies_of(
        &self,
        project: ProjectNumber,
    ) -> Result<Vec<(ShareLink, Vec<NodeId>)>> {
        self.copies
            .links_to_copies(project, |project| self.active_in(project))
    }

    /// Returns true if a working link shows a copy of `file`.
    pub(crate) fn shows_copy_of(
        &self,
        file: ProjectFile<'_>,
        known: &mut CopyLinks,
    ) -> Result<bool> {
        self.copies
            .has_shown_copy(file, known, |project| self.active_in(project))
    }

    /// Returns true if a new visitor can use the link, provided that its target exists.
    fn is_active(&self, link: &ShareLink) -> Result<bool> {
        let is_used_up = link.downloads_left == Some(0) && !link.kind.allows_upload();
        Ok(!is_used_up && self.is_live(link)?)
    }

    /// Returns a page of the links that the caller has created, across all projects. As with
    /// [`ShareLinks::list`], a page with long paths may be shorter than `limit`.
    ///
    /// # Errors
    /// `Denied` for a token that may not share files; store errors.
    pub fn list_own(
        &self,
        caller: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Share>> {
        let page =
            self.access
                .list_across_projects(caller, after, limit, |project, after, limit| {
                    // A viewer's links do not work.
                    if project.role == Role::Viewer {
                        return Ok(RecordPage {
                            items: Vec::new(),
                            next: None,
                        });
                    }

                    authorize(
                        caller,
                        project.number,
                        Some(project.role),
                        ProjectAction::Share,
                    )?;
                    let own =
                        RecordRange::Exact(MemberRecord::key_for(project.number, &caller.user));
                    self.list_range(caller, &own, after, limit)
                })?;

        Ok(RecordPage {
            items: page.items.into_iter().map(|(_, share)| share).collect(),
            next: page.next,
        })
    }

    /// Returns the number of unexpired links that a user has created, across all projects.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn count_created_by(&self, user: &str) -> Result<usize> {
        let now = self.records.latest_now();
        let mut count = 0;
        for project in self.access.own_projects(user)?.active.iter() {
            let own = RecordRange::Exact(MemberRecord::key_for(project.number, user));
            let links: Vec<Versioned<ShareLink>> =
                self.records.all(Some(ShareLink::BY_CREATOR), &own)?;
            count += links
                .iter()
                .filter(|link| !link.record.is_ended)
                .filter(|link| link.record.expires.is_none_or(|at| at > now))
                .count();
        }
        Ok(count)
    }

    /// Returns a single link, in the same form as in listings.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or link; store errors.
    pub fn find(&self, caller: &Caller, project: &str, id: &str) -> Result<Share> {
        let link = self.find_editable(caller, project, id)?;
        self.describe(caller, link.record)
    }

    fn list_range(
        &self,
        caller: &Caller,
        range: &RecordRange,
        after: Option<&RecordCursor>,
        mut limit: usize,
    ) -> Result<RecordPage<Share>> {
        loop {
            let page: RecordPage<ShareLink> =
                self.records
                    .list(Some(ShareLink::BY_CREATOR), range.clone(), after, limit)?;
            let count = page.items.len();
            let items = self.with_paths(caller, page.items)?;
            if items.len() == count {
                return Ok(RecordPage {
                    items,
                    next: page.next,
                });
            }
            // The page was cut short. Read it again with the smaller limit, so that the cursor
            // points just past the last link returned.
            limit = items.len();
        }
    }

    /// Resolves the links' current paths, stopping once their total length exceeds
    /// [`MAX_PATH_BYTES_PER_PAGE`].
    fn with_paths(&self, caller: &Caller, links: Vec<ShareLink>) -> Result<Vec<Share>> {
        let mut shares = Vec::with_capacity(links.len());
        let mut bytes = 0;
        let mut places = CopyPlaces::default();
        for link in links {
            let share = self.describe_with(caller, link, &mut places)?;
            let path = share.path.as_ref().or(share.former_path.as_ref());
            bytes += path.map_or(0, String::len);
            shares.push(share);
            if bytes > MAX_PATH_BYTES_PER_PAGE {
                break;
            }
        }
        Ok(shares)
    }

    /// Describes a link, which need not be stored yet.
    pub fn describe(&self, caller: &Caller, link: ShareLink) -> Result<Share> {
        self.describe_with(caller, link, &mut CopyPlaces::default())
    }

    /// Like [`ShareLinks::describe`], for one of several links that share `places`.
    pub(crate) fn describe_with(
        &self,
        caller: &Caller,
        link: ShareLink,
        places: &mut CopyPlaces,
    ) -> Result<Share> {
        let drive = self.drives.open(link.project)?;
        let id = link.current_node(drive.catalog())?;
        let path = existing(shared_path(&desktop_trash::hide_in(&drive), id))?;
        let node = existing(drive.node(id))?;
        let former_path = if path.is_none() && link.creator == caller.user {
            last_path(drive.catalog(), &link)?
        } else {
            None
        };

        let shown = self.as_shown(&link, &drive)?;
        let inactive =
            path.is_none() || existing(shown.path_of(id))?.is_none() || !self.is_active(&link)?;
        let is_folder = node.is_some_and(|node| node.is_folder());
        let withdrawn = if is_folder {
            self.copies.count_withdrawn(&link, id, places)?
        } else {
            0
        };

        // A token that cannot create links must not learn a secret, which would outlive the token.
        let may_see_secret = link.creator == caller.user
            && caller.may_handle(&link)
            && self
                .access
                .permits(caller, link.project, ProjectAction::Share)?;
        let decrypted = if may_see_secret && let Some(encrypted) = &link.encrypted_secret {
            let cipher = self.secrets_key.cipher()?;
            cipher.decrypt(&secret_context(&link.id), encrypted)
        } else {
            None
        };
        let secret = decrypted.and_then(|secret| String::from_utf8(secret).ok());
        let visits: Option<Versioned<LinkVisits>> = self.records.find(&link.key)?;
        let upload_bytes = link
            .kind
            .allows_upload()
            .then(|| incoming::byte_limit(&link));

        Ok(Share {
            id: link.id,
            project: self.records.project(link.project)?.record.id,
            path: path.as_ref().map(DrivePath::to_text),
            former_path: former_path.as_ref().map(DrivePath::to_text),
            is_folder,
            kind: link.kind,
            by: link.creator,
            created_at: time::rfc3339(link.created_at),
            expires: link.expires.map(time::rfc3339),
            password: link.password_hash.is_some(),
            downloads: link.downloads_left,
            files: link.max_uploads,
            upload_bytes,
            link: secret.map(|secret| format!("{}/s/{secret}", self.public_url)),
            inactive,
            withdrawn,
            opened: visits.as_ref().map_or(0, |visits| visits.record.count),
            last_opened_at: visits.map(|visits| time::rfc3339(visits.record.last_visit_at)),
        })
    }
}

/// Returns the last path of a link's target, even if the target is deleted, or only still exists as
/// the path to other items. Returns `None` once the target has been purged.
fn last_path(catalog: &dyn Catalog, link: &ShareLink) -> Result<Option<DrivePath>> {
    let mut id = documents::current_node(catalog, link.node)?;
    let target = match existing(catalog.node(id))? {
        Some(target) if !is_purged(catalog, &target)? => target,
        _ => return Ok(None),
    };

    let mut names = Vec::new();
    if let Some((folder, name)) = documents::location(catalog, id)?
        && (target.parent, target.name) != (folder, Some(name.clone()))
    {
        // The node only knows the names of the file's other hard links.
        names.push(name);
        id = folder;
    }
    while id != NodeId::ROOT && names.len() < MAX_PATH_DEPTH {
        let node = existing(catalog.node(id))?;
        let Some((parent, name)) = node.and_then(|node| Some((node.parent, node.name?))) else {
            return Ok(None);
        };
        // A synced or published folder adds this label just before it deletes a replaced item.
        let label = format!(" (replaced {:x})", id.0);
        match str::from_utf8(name.as_bytes()) {
            Ok(text) => names.push(Name::new(text.replace(&label, "")).unwrap_or(name)),
            Err(_) => names.push(name),
        }
        id = parent;
    }
    let names = names.into_iter().rev();
    Ok(Some(
        names.fold(DrivePath::default(), |path, name| path.join(name)),
    ))
}
