//! Pages of events for WebSockets. All members with one role who see every file of a project get the same
//! text, except for the cursor, so a page is read once for all of them. This module decides nothing about
//! access.

use larder_core::Role;
use larder_store::catalog::Cursor;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{OnceCell, watch};

/// The most pages that are kept, of all projects together. Their texts take at most 32 MiB.
const PAGES_MAX: usize = 32;
/// The most memory for the text of a kept page. `feed` ends pages after 512 KiB of paths, so nearly all are
/// shorter. But the paths of a single change can be longer, and so can their text in JSON.
const PAGE_MAX_BYTES: usize = 1 << 20;

/// Events of a project.
pub(super) struct EventPage {
    /// The list of events, as JSON.
    pub(super) events: String,
    /// True if there may be more events now.
    pub(super) more: bool,
    /// True if events are missing, so that the project has to be listed again.
    pub(super) resync: bool,
    /// The position after the page.
    pub(super) next: Cursor,
    /// The number of commits that the project had before the page was read.
    pub(super) commits: u64,
}

impl EventPage {
    /// Returns true if there is nothing to send.
    pub(super) fn is_empty(&self) -> bool {
        self.events == "[]" && !self.more && !self.resync
    }

    /// Returns the message with the `cursor` of one user, which is in base64url. It has the fields of
    /// `ProjectEvents`.
    pub(super) fn message(&self, cursor: &str) -> String {
        let Self { events, more, resync, .. } = self;
        format!(r#"{{"events":{events},"cursor":"{cursor}","more":{more},"resync":{resync}}}"#)
    }

    /// Returns the message for a client that follows several projects.
    pub(super) fn message_without_cursor(&self) -> String {
        let Self { events, resync, .. } = self;
        format!(r#"{{"events":{events},"resync":{resync}}}"#)
    }
}

/// A page that has a value once a member has read it.
pub(super) type SharedPage = Arc<OnceCell<Arc<EventPage>>>;

/// The pages that were requested last. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedPages(Arc<Mutex<VecDeque<KeptPage>>>);

struct KeptPage {
    /// Counts the commits of the project, which it identifies.
    commits: watch::Sender<u64>,
    /// The position before the page.
    after: Cursor,
    /// The role of its readers.
    role: Role,
    page: SharedPage,
}

impl SharedPages {
    /// Returns the page for readers with a role, after a position in the feed of the project whose commits
    /// `commits` counts.
    pub(super) fn find(&self, commits: &watch::Sender<u64>, after: &Cursor, role: Role) -> SharedPage {
        // If a page has events, later ones are in the next page.
        let is_outdated = |page: &Arc<EventPage>| page.is_empty() && page.commits != *commits.borrow();
        let mut pages = self.0.lock();
        let known = pages.iter().find(|kept| {
            (&kept.after, kept.role) == (after, role)
                && kept.commits.same_channel(commits)
                && !kept.page.get().is_some_and(is_outdated)
        });
        if let Some(known) = known {
            return known.page.clone();
        }
        if pages.len() == PAGES_MAX {
            pages.pop_front();
        }
        let page = SharedPage::default();
        pages.push_back(KeptPage {
            commits: commits.clone(),
            after: after.clone(),
            role,
            page: page.clone(),
        });
        page
    }

    /// Forgets a page that was read, if it is too long to be kept. Members who wait for it already still
    /// share it.
    pub(super) fn forget_long(&self, page: &SharedPage) {
        if page.get().is_some_and(|read| read.events.capacity() > PAGE_MAX_BYTES) {
            self.0.lock().retain(|kept| !Arc::ptr_eq(&kept.page, page));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(page: &SharedPage, events: &str, commits: u64) {
        let next = Cursor::default();
        let read = EventPage { events: events.to_owned(), more: false, resync: false, next, commits };
        assert!(page.set(Arc::new(read)).is_ok(), "it is read once");
    }

    #[test]
    fn a_page_is_shared_until_a_commit_outdates_it() {
        let pages = SharedPages::default();
        let commits = watch::Sender::new(1);
        let at = |position| Cursor(vec![position]);
        let find = || pages.find(&commits, &at(1), Role::Editor);
        let first = find();
        assert!(Arc::ptr_eq(&first, &find()), "before it is read");
        for (about, other) in [
            ("position", pages.find(&commits, &at(2), Role::Editor)),
            ("role", pages.find(&commits, &at(1), Role::Viewer)),
            ("project", pages.find(&watch::Sender::new(1), &at(1), Role::Editor)),
        ] {
            assert!(!Arc::ptr_eq(&first, &other), "another {about}");
        }
        set(&first, "[]", 1);
        assert!(Arc::ptr_eq(&first, &find()), "nothing has happened");

        commits.send_replace(2);
        let second = find();
        assert!(!Arc::ptr_eq(&first, &second), "something may have happened");
        set(&second, "[1]", 2);
        commits.send_replace(3);
        assert!(Arc::ptr_eq(&second, &find()), "the third commit is in the next page");
    }

    #[test]
    fn the_number_of_kept_pages_is_limited() {
        let pages = SharedPages::default();
        let commits = watch::Sender::new(0);
        for position in 0..2 * PAGES_MAX {
            pages.find(&commits, &Cursor(position.to_be_bytes().to_vec()), Role::Editor);
        }
        assert_eq!(pages.0.lock().len(), PAGES_MAX);
    }

    #[test]
    fn long_pages_are_not_kept() {
        let pages = SharedPages::default();
        let commits = watch::Sender::new(0);
        for (position, length, is_kept) in [(0, PAGE_MAX_BYTES, true), (1, PAGE_MAX_BYTES + 1, false)] {
            let after = Cursor(vec![position]);
            let page = pages.find(&commits, &after, Role::Editor);
            set(&page, &"1".repeat(length), 0);
            pages.forget_long(&page);
            let again = pages.find(&commits, &after, Role::Editor);
            assert_eq!(Arc::ptr_eq(&page, &again), is_kept, "{length} bytes");
        }
    }
}
