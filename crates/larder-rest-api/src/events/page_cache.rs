//! A cache of event pages for WebSockets.
//!
//! Members who have the same role and see all of a project's files receive identical text, apart
//! from the cursor, so each page is read once and shared between them. This module does no access
//! control.

use larder_core::Role;
use larder_store::catalog::Cursor;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{OnceCell, watch};

/// Maximum number of cached pages across all projects. Their text takes at most 32 MiB.
const MAX_PAGES: usize = 32;
/// Maximum size of a cached page's text. `feed` ends a page after 512 KiB of paths, so nearly all
/// pages are smaller. However, the paths of a single change can exceed that, and so can their JSON
/// encoding.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// One page of a project's events.
pub(super) struct EventPage {
    /// The list of events, as JSON.
    pub(super) events: String,
    /// True if more events may be available.
    pub(super) more: bool,
    /// True if events were lost, so that the client has to list the project again.
    pub(super) resync: bool,
    /// The position after the page.
    pub(super) next: Cursor,
    /// The project's commit count just before the page was read.
    pub(super) commit_count: u64,
}

impl EventPage {
    /// Returns true if there is nothing to send.
    pub(super) fn is_empty(&self) -> bool {
        self.events == "[]" && !self.more && !self.resync
    }

    /// Builds the message for one user, with that user's base64url `cursor`. It has the same fields
    /// as `ProjectEvents`.
    pub(super) fn message(&self, cursor: &str) -> String {
        let Self {
            events,
            more,
            resync,
            ..
        } = self;
        format!(r#"{{"events":{events},"cursor":"{cursor}","more":{more},"resync":{resync}}}"#)
    }

    /// Returns the message for a client that follows several projects.
    pub(super) fn message_without_cursor(&self) -> String {
        let Self { events, resync, .. } = self;
        format!(r#"{{"events":{events},"resync":{resync}}}"#)
    }
}

/// A page that is filled in by the first member who reads it.
pub(super) type SharedPage = Arc<OnceCell<Arc<EventPage>>>;

/// The most recently requested pages. Clones refer to the same cache.
#[derive(Clone, Default)]
pub(crate) struct PageCache(Arc<Mutex<VecDeque<CachedPage>>>);

struct CachedPage {
    /// The project's commit counter, which also serves to identify the project.
    commits: watch::Sender<u64>,
    /// The position before the page.
    after: Cursor,
    /// The role of the page's readers.
    role: Role,
    page: SharedPage,
}

impl PageCache {
    /// Returns the shared page that follows `after` for readers with `role`. `commits` is the
    /// project's commit counter.
    pub(super) fn get_or_insert(
        &self,
        commits: &watch::Sender<u64>,
        after: &Cursor,
        role: Role,
    ) -> SharedPage {
        // Only an empty page can become stale. If a page has events, later ones belong to the next
        // page.
        let is_outdated =
            |page: &Arc<EventPage>| page.is_empty() && page.commit_count != *commits.borrow();

        let mut pages = self.0.lock();
        let existing = pages.iter().find(|cached| {
            cached.after == *after
                && cached.role == role
                && cached.commits.same_channel(commits)
                && !cached.page.get().is_some_and(is_outdated)
        });
        if let Some(existing) = existing {
            return existing.page.clone();
        }

        if pages.len() == MAX_PAGES {
            pages.pop_front();
        }
        let page = SharedPage::default();
        pages.push_back(CachedPage {
            commits: commits.clone(),
            after: after.clone(),
            role,
            page: page.clone(),
        });
        page
    }

    /// Evicts a page that turned out to be too large to cache. Members who are already waiting for
    /// it still share it.
    pub(super) fn evict_if_large(&self, page: &SharedPage) {
        if page
            .get()
            .is_some_and(|loaded| loaded.events.capacity() > MAX_PAGE_BYTES)
        {
            self.0
                .lock()
                .retain(|cached| !Arc::ptr_eq(&cached.page, page));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(page: &SharedPage, events: &str, commit_count: u64) {
        let next = Cursor::default();
        let read = EventPage {
            events: events.to_owned(),
            more: false,
            resync: false,
            next,
            commit_count,
        };
        assert!(page.set(Arc::new(read)).is_ok(), "it is read once");
    }

    #[test]
    fn a_page_is_shared_until_a_commit_outdates_it() {
        let pages = PageCache::default();
        let commits = watch::Sender::new(1);
        let at = |position| Cursor(vec![position]);
        let find = || pages.get_or_insert(&commits, &at(1), Role::Editor);
        let first = find();
        assert!(Arc::ptr_eq(&first, &find()), "before it is read");
        for (difference, other) in [
            (
                "position",
                pages.get_or_insert(&commits, &at(2), Role::Editor),
            ),
            ("role", pages.get_or_insert(&commits, &at(1), Role::Viewer)),
            (
                "project",
                pages.get_or_insert(&watch::Sender::new(1), &at(1), Role::Editor),
            ),
        ] {
            assert!(!Arc::ptr_eq(&first, &other), "another {difference}");
        }
        set(&first, "[]", 1);
        assert!(Arc::ptr_eq(&first, &find()), "nothing has happened");

        commits.send_replace(2);
        let second = find();
        assert!(!Arc::ptr_eq(&first, &second), "something may have happened");
        set(&second, "[1]", 2);
        commits.send_replace(3);
        assert!(
            Arc::ptr_eq(&second, &find()),
            "the third commit is in the next page"
        );
    }

    #[test]
    fn cache_size_is_limited() {
        let pages = PageCache::default();
        let commits = watch::Sender::new(0);
        for position in 0..2 * MAX_PAGES {
            pages.get_or_insert(
                &commits,
                &Cursor(position.to_be_bytes().to_vec()),
                Role::Editor,
            );
        }
        assert_eq!(pages.0.lock().len(), MAX_PAGES);
    }

    #[test]
    fn large_pages_are_not_cached() {
        let pages = PageCache::default();
        let commits = watch::Sender::new(0);
        for (position, length, is_kept) in
            [(0, MAX_PAGE_BYTES, true), (1, MAX_PAGE_BYTES + 1, false)]
        {
            let after = Cursor(vec![position]);
            let page = pages.get_or_insert(&commits, &after, Role::Editor);
            set(&page, &"1".repeat(length), 0);
            pages.evict_if_large(&page);
            let again = pages.get_or_insert(&commits, &after, Role::Editor);
            assert_eq!(Arc::ptr_eq(&page, &again), is_kept, "{length} bytes");
        }
    }
}
