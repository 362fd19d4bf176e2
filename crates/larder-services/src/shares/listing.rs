//! Lists share links: those of a project, and those that a user has made in all projects.

use super::{ShareLinks, context_of};
use crate::access::{ProjectAction, permit};
use crate::callers::Caller;
use crate::records::{LinkVisits, Member, RecordPage, ShareLink, Versioned, of_project};
use larder_core::{DrivePath, Result, Role, existing};
use larder_messages::{Share, time};
use larder_store::catalog::{RecordCursor, RecordRange};

/// The length of all paths in a page of share links, in bytes, after which it ends early. One path can have
/// 512 KiB.
const PATHS_BYTES: usize = 64 << 10;

impl ShareLinks {
    /// Returns a page of the share links of a project, by maker, without those that have expired. A page with
    /// long paths is shorter than `limit`.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; errors of the store.
    pub fn list(
        &self,
        by: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Share>> {
        let entered = self.access.enter(by, project, ProjectAction::Share)?;
        self.shares_in(by, &of_project(entered.number), after, limit)
    }

    /// Returns a page of the links that the caller has made in all projects, as [`ShareLinks::list`] does.
    ///
    /// # Errors
    /// `Denied` for a token that may not share files; errors of the store.
    pub fn list_own(
        &self,
        by: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Share>> {
        let page = self.access.in_projects(by, after, limit, |project, after, limit| {
            // The links of a viewer open nothing.
            if project.role == Role::Viewer {
                return Ok(RecordPage { items: Vec::new(), next: None });
            }
            permit(by, project.number, Some(project.role), ProjectAction::Share)?;
            let own = RecordRange::Is(Member::key_of(project.number, &by.user));
            self.shares_in(by, &own, after, limit)
        })?;
        Ok(RecordPage { items: page.items.into_iter().map(|(_, share)| share).collect(), next: page.next })
    }

    /// Returns a link as lists have it.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or link; errors of the store.
    pub fn find(&self, by: &Caller, project: &str, id: &str) -> Result<Share> {
        let link = self.own_share(by, project, id)?;
        self.listed(by, link.record)
    }

    fn shares_in(
        &self,
        by: &Caller,
        range: &RecordRange,
        after: Option<&RecordCursor>,
        mut limit: usize,
    ) -> Result<RecordPage<Share>> {
        loop {
            let page: RecordPage<ShareLink> =
                self.records.list(Some(ShareLink::BY_MAKER), range.clone(), after, limit)?;
            let count = page.items.len();
            let items = self.with_paths(by, page.items)?;
            if items.len() == count {
                return Ok(RecordPage { items, next: page.next });
            }
            // Read again with this limit, so that the cursor fits the shorter page.
            limit = items.len();
        }
    }

    /// Returns the links with their present paths, up to the one at which these take more than
    /// [`PATHS_BYTES`].
    fn with_paths(&self, by: &Caller, links: Vec<ShareLink>) -> Result<Vec<Share>> {
        let mut listed = Vec::with_capacity(links.len());
        let mut bytes = 0;
        for link in links {
            let share = self.listed(by, link)?;
            bytes += share.path.as_ref().map_or(0, String::len);
            listed.push(share);
            if bytes > PATHS_BYTES {
                break;
            }
        }
        Ok(listed)
    }

    /// Describes a link, which need not be stored yet.
    pub fn listed(&self, by: &Caller, link: ShareLink) -> Result<Share> {
        let drive = self.drives.open(link.project)?;
        let path = existing(drive.path_of(link.node))?;
        let node = existing(drive.node(link.node))?;
        let sealed = link.sealed.as_deref().filter(|_| link.by == by.user);
        let opened = match sealed {
            Some(sealed) => self.seal_key.sealer()?.open(&context_of(&link.id), sealed),
            None => None,
        };
        let visits: Option<Versioned<LinkVisits>> = self.records.find(&link.key)?;
        let secret = opened.and_then(|secret| String::from_utf8(secret).ok());
        Ok(Share {
            id: link.id,
            project: self.records.project(link.project)?.record.id,
            path: path.as_ref().map(DrivePath::to_text),
            is_folder: node.is_some_and(|node| node.is_folder()),
            kind: link.kind,
            by: link.by,
            made: time::rfc3339(link.made),
            expires: link.expires.map(time::rfc3339),
            password: link.hash.is_some(),
            downloads: link.downloads_left,
            files: link.files,
            link: secret.map(|secret| format!("{}/s/{secret}", self.public_url)),
            opened: visits.as_ref().map_or(0, |visits| visits.record.count),
            last_opened_at: visits.map(|visits| time::rfc3339(visits.record.last)),
        })
    }
}
