//! Finds names of a project by a part of them, regardless of the case and the accents of their letters.
//!
//! The names are in memory from the first search on. Commits do not update them: each search first applies
//! the new entries of the change feed. Names in deleted folders stay, because the feed does not repeat them
//! if the folder is restored. So callers check that a found name is in the tree.
//!
//! `sorted` keeps the names in the parts of `block`, `letters` says which letters count as the same, and
//! `memory` limits the names of all projects together.
//!
//! See `docs/decisions/0260-names-are-searched-in-memory.md`.

mod block;
mod letters;
mod memory;
mod sorted;

pub(crate) use memory::NameMemory;

use crate::events::changes_after;
use larder_core::{Error, ErrorKind, Location, Result, stop};
use larder_store::catalog::{Cursor, PAGE};
use larder_store::{Catalog, CatalogChange};
use letters::plain;
use parking_lot::Mutex;
use sorted::SortedNames;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The most pages of names and changes that one search reads. All names that fit into memory have fewer.
const PAGES_MAX: usize = 100_000;
/// The most pages of changes that are followed. If there are more, all names are read again, which is faster.
const CHANGE_PAGES_MAX: usize = 256;
/// Interval at which a search that waits for another one checks whether its client has left.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The names of a project, for searches.
pub(crate) struct SearchableNames {
    catalog: Arc<dyn Catalog>,
    memory: Arc<NameMemory>,
    known: Mutex<KnownNames>,
    /// About the memory of `known`, in bytes. It changes only while that is locked.
    size_bytes: AtomicUsize,
}

/// The names that were read from the catalog.
#[derive(Default)]
struct KnownNames {
    names: SortedNames,
    /// The position up to which the change feed was followed; `None` before the first name is read.
    followed: Option<Cursor>,
    /// True once all names were read.
    is_complete: bool,
    /// The number of names minus the number of nodes when all names had been read. Files can have several
    /// names.
    links: u64,
    /// The number of nodes when there were too many names; 0 if there never were.
    refused_nodes: u64,
}

impl KnownNames {
    /// Returns true if most names are those of nodes that a purge has deleted. The feed does not report them.
    fn is_outdated(&self, nodes: u64) -> bool {
        self.is_complete && self.names.count() > 2 * (nodes + self.links)
    }
}

impl SearchableNames {
    /// Creates the names of the project with this catalog. They are read by the first search.
    pub(crate) fn new(catalog: Arc<dyn Catalog>, memory: Arc<NameMemory>) -> Arc<Self> {
        Arc::new(Self { catalog, memory, known: Mutex::default(), size_bytes: AtomicUsize::new(0) })
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` names that contain `text`, after the name `after`, by folder and in byte order.
    /// Every commit that ended before this call counts.
    ///
    /// # Errors
    /// `Unsupported` on a device, and for too many names; `Unavailable` if others need the memory, or if the
    /// client has left; errors of the catalog.
    pub(crate) fn find(
        self: &Arc<Self>,
        text: &str,
        after: Option<&Location>,
        limit: usize,
    ) -> Result<Vec<Location>> {
        // The first search of a large project takes seconds.
        let mut known = loop {
            stop::check()?;
            if let Some(known) = self.known.try_lock_for(LOOK_INTERVAL) {
                break known;
            }
        };
        self.update(&mut known)?;
        Ok(known.names.find(&plain(text.as_bytes()), after, limit))
    }

    /// Reads the new entries. After an error, the next search goes on from there.
    fn update(self: &Arc<Self>, known: &mut KnownNames) -> Result<()> {
        let nodes = self.catalog.counts()?.nodes;
        if known.is_outdated(nodes) {
            *known = KnownNames::default();
        }
        // Another attempt would take long, fail again, and make other projects lose their names in memory.
        if known.refused_nodes > 0 && nodes > known.refused_nodes / 10 * 9 {
            return Err(memory::too_many_names());
        }
        known.refused_nodes = 0;
        for number in 0..PAGES_MAX {
            stop::check()?;
            if number == CHANGE_PAGES_MAX && known.is_complete {
                *known = KnownNames::default();
            }
            let is_current = self.read_page(known)?;
            self.size_bytes.store(known.names.size_bytes(), Ordering::Relaxed);
            if let Err(error) = self.memory.make_room(self) {
                let is_too_large = error.kind() == ErrorKind::Unsupported;
                // Names that came one by one take more memory than those that are read in order.
                let can_shrink = is_too_large && known.is_complete;
                let refused_nodes = if is_too_large && !can_shrink { nodes } else { 0 };
                *known = KnownNames { refused_nodes, ..KnownNames::default() };
                self.size_bytes.store(0, Ordering::Relaxed);
                if !can_shrink {
                    return Err(error);
                }
            } else if is_current {
                return Ok(());
            }
        }
        Err(Error::unavailable("names change faster than they can be read"))
    }

    /// Reads a page of all names or, once these are known, of changes. Returns true if there are no more.
    fn read_page(&self, known: &mut KnownNames) -> Result<bool> {
        let Some(followed) = &known.followed else {
            // Before the first name, so that no change is missed.
            known.followed = Some(self.catalog.now()?);
            return Ok(false);
        };
        if !known.is_complete {
            let page = self.catalog.all_names(known.names.last().as_ref(), PAGE)?;
            page.iter().for_each(|place| known.names.insert(place));
            known.is_complete = page.is_empty();
            known.links = known.names.count().saturating_sub(self.catalog.counts()?.nodes);
            return Ok(false);
        }
        let Some((changes, end)) = changes_after(&*self.catalog, followed, PAGE)? else {
            *known = KnownNames::default();
            return Ok(false);
        };
        changes.iter().for_each(|change| self.follow(change, &mut known.names));
        known.followed = Some(end);
        Ok(changes.len() < PAGE)
    }

    fn follow(&self, change: &CatalogChange, names: &mut SortedNames) {
        match change {
            CatalogChange::Named { parent, name, .. } => names.insert(&(*parent, name.clone())),
            CatalogChange::Unnamed { parent, name, .. } => {
                // The feed also has the end of a folder that never got its name. Another node may have it. If
                // that cannot be read, the name stays, which only takes memory.
                let is_gone = self.catalog.lookup_here(*parent, name).is_err_and(|error| {
                    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                });
                if is_gone {
                    names.remove(&(*parent, name.clone()));
                }
            }
            CatalogChange::Content(_)
            | CatalogChange::Attrs(_)
            | CatalogChange::Record { .. }
            | CatalogChange::Lock(_) => {}
        }
    }

    /// Forgets all names, unless they are being searched. Returns the freed memory in bytes.
    fn forget(&self) -> Option<usize> {
        let mut known = self.known.try_lock()?;
        *known = KnownNames::default();
        Some(self.size_bytes.swap(0, Ordering::Relaxed))
    }
}
