//! An in-memory index of the names that nodes have lost. The history is keyed by name, but a view
//! of the past must also find a node's names from its id. The index is built on first use and then
//! updated from the change feed, so it adds no cost to commits.
//!
//! The index covers the whole history, so that it serves views of any time. It is built page by
//! page, and a request that is canceled or times out leaves its progress to the next one.

use crate::Clock;
use crate::events::changes_after;
use crate::indexing::{EvictableIndex, INDEXING_TIMEOUT, IndexMemory, lock_index};
use larder_core::{Cursor, Error, ErrorKind, Location, NodeId, Result, stop};
use larder_store::catalog::PAGE_SIZE;
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The approximate memory that an entry takes in addition to the bytes of its name.
const ENTRY_OVERHEAD_BYTES: usize = 100;
/// How long a history that was too large is not scanned again. A purge may have shrunk it by then.
const RESCAN_DELAY: Duration = Duration::from_secs(3600);

/// The projects whose removed names are in memory.
pub(crate) type RemovedNamesMemory = IndexMemory<RemovedNames>;

/// The names that the nodes of a project have lost by a move or a deletion.
pub(crate) struct RemovedNames {
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    memory: Arc<RemovedNamesMemory>,
    /// The memory that the names take. Changes only while `index` is locked.
    size_bytes: AtomicUsize,
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    phase: Phase,
    /// Each name with its node. The name is optional only so that `None` can start a range.
    names: BTreeSet<(NodeId, Option<Location>)>,
}

#[derive(Default)]
enum Phase {
    /// Nothing has been read.
    #[default]
    Empty,
    /// The history has been read up to `after`. The scan began at `cursor` in the change feed.
    Scanning {
        cursor: Cursor,
        after: Option<Vec<u8>>,
    },
    /// The index has all names that were lost up to `cursor` in the change feed.
    Following { cursor: Cursor },
    /// The names did not fit. `retry_at` is a monotonic time.
    TooLarge { retry_at: Duration },
}

impl RemovedNames {
    pub(crate) fn new(
        catalog: Arc<dyn Catalog>,
        clock: Clock,
        memory: Arc<RemovedNamesMemory>,
    ) -> Arc<Self> {
        Arc::new(Self {
            catalog,
            clock,
            memory,
            size_bytes: AtomicUsize::new(0),
            index: Mutex::default(),
        })
    }

    /// Returns the names that `node` has lost. May include names that are no longer in the history.
    ///
    /// # Errors
    /// `Unavailable` while the index is being built, or while other projects need the memory;
    /// `Unsupported` if the project's names alone exceed the memory limit; catalog errors.
    pub(crate) fn of(self: &Arc<Self>, node: NodeId) -> Result<Vec<Location>> {
        let still_indexing = || Error::unavailable("the history is still being indexed");
        let deadline = Instant::now() + INDEXING_TIMEOUT;
        let mut index = lock_index(&self.index, deadline).ok_or_else(still_indexing)?;
        while !self.step(&mut index)? {
            if stop::check().is_err() || Instant::now() >= deadline {
                return Err(still_indexing());
            }
        }
        let names = index.names.range((node, None)..);
        Ok(names
            .take_while(|(id, _)| *id == node)
            .filter_map(|(_, name)| name.clone())
            .collect())
    }

    /// Reads a page of the history or of the change feed. Returns true if the index is up to date.
    fn step(self: &Arc<Self>, index: &mut Index) -> Result<bool> {
        match &index.phase {
            Phase::TooLarge { retry_at } if self.clock.monotonic() < *retry_at => {
                return Err(Self::too_large_error());
            }
            Phase::Empty | Phase::TooLarge { .. } => {
                // Take the cursor first, so that no change is missed.
                index.phase = Phase::Scanning {
                    cursor: self.catalog.latest_cursor()?,
                    after: None,
                };
            }
            Phase::Scanning { cursor, after } => {
                let page = self
                    .catalog
                    .removed_names_page(after.as_deref(), PAGE_SIZE)?;
                let cursor = cursor.clone();
                let fits = self.add(index, page.names)?;
                if fits {
                    index.phase = match page.next {
                        None => Phase::Following { cursor },
                        after => Phase::Scanning { cursor, after },
                    };
                } else {
                    self.clear(index);
                    index.phase = Phase::TooLarge {
                        retry_at: self.clock.monotonic() + RESCAN_DELAY,
                    };
                }
            }
            Phase::Following { cursor } => {
                if let Some((changes, cursor)) = changes_after(&*self.catalog, cursor, PAGE_SIZE)? {
                    let is_end = changes.len() < PAGE_SIZE;
                    let names = changes.into_iter().filter_map(removed_name).collect();
                    let fits = self.add(index, names)?;
                    if fits {
                        index.phase = Phase::Following { cursor };
                        return Ok(is_end);
                    }
                }

                // The feed no longer reaches back to the cursor, or the index is full, so scan
                // again. The new index may be smaller, because it omits names that were purged.
                self.clear(index);
            }
        }
        Ok(false)
    }

    /// Makes room for `names` and adds them. Returns false if the index alone would exceed the
    /// memory limit.
    fn add(self: &Arc<Self>, index: &mut Index, names: Vec<(NodeId, Location)>) -> Result<bool> {
        let entry_bytes = |at: &Location| ENTRY_OVERHEAD_BYTES + at.1.as_bytes().len();
        // Reserve memory for all names first, and then give back what was not needed.
        let mut unused_bytes = names.iter().map(|(_, at)| entry_bytes(at)).sum();
        self.size_bytes.fetch_add(unused_bytes, Ordering::Relaxed);
        let room = self.memory.make_room(self);
        if room.is_ok() {
            for (node, at) in names {
                let bytes = entry_bytes(&at);
                let is_new = index.names.insert((node, Some(at)));
                if is_new {
                    unused_bytes -= bytes;
                }
            }
        }
        self.size_bytes.fetch_sub(unused_bytes, Ordering::Relaxed);
        match room {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
            room => room.map(|()| true),
        }
    }

    /// Empties the index, and returns the number of bytes freed.
    fn clear(&self, index: &mut Index) -> usize {
        *index = Index::default();
        self.size_bytes.swap(0, Ordering::Relaxed)
    }
}

impl EvictableIndex for RemovedNames {
    /// About 2 million 20-character names.
    const MAX_MEMORY_BYTES: usize = 256 << 20;

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn evict(&self) -> Option<usize> {
        let mut index = self.index.try_lock()?;
        Some(self.clear(&mut index))
    }

    fn too_large_error() -> Error {
        Error::unsupported("the history has too many moved or deleted files to open the past")
            .with_hint("use `larder restore --at` instead")
    }

    fn busy_error() -> Error {
        Error::unavailable("too many views of the past are being read at the moment")
    }
}

fn removed_name(change: CatalogChange) -> Option<(NodeId, Location)> {
    match change {
        CatalogChange::Unlinked { parent, name, node } => Some((node, (parent, name))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::stop::Stop;
    use larder_core::{Name, NodeContent, NodeKind, Timestamp};
    use larder_store::catalog::{NewNode, Unlink};
    use larder_store::memory::MemoryKv;
    use larder_store::{Commit, Durability, KvCatalog, Op};

    /// The memory that one name of [`delete_folders`] takes.
    const NAME_BYTES: usize = ENTRY_OVERHEAD_BYTES + 200;

    fn project(memory: &Arc<RemovedNamesMemory>) -> Arc<RemovedNames> {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        RemovedNames::new(
            Arc::new(catalog),
            Clock::manual(Timestamp(0)),
            memory.clone(),
        )
    }

    fn commit(names: &RemovedNames, ops: Vec<Op>) {
        let (at, durability) = (Timestamp(1), Durability::Process);
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        };
        names.catalog.commit(commit).expect("it is committed");
    }

    /// Creates and deletes folders, and returns their ids.
    fn delete_folders(names: &RemovedNames, count: usize) -> Vec<NodeId> {
        let ids: Vec<_> = (0..count)
            .map(|_| names.catalog.new_id().expect("an id is reserved"))
            .collect();
        for &id in &ids {
            let (kind, content) = (NodeKind::Folder, NodeContent::None);
            let node = NewNode {
                id,
                kind,
                mode: 0o755,
                uid: 0,
                gid: 0,
                content,
                mtime: None,
                draft: false,
            };
            let (parent, name) = (
                NodeId::ROOT,
                Name::new(format!("{:0200}", id.0)).expect("it is valid"),
            );
            commit(
                names,
                vec![Op::Create {
                    parent,
                    name: name.clone(),
                    node: Box::new(node),
                }],
            );
            commit(
                names,
                vec![Op::Unlink {
                    parent,
                    name,
                    mode: Unlink::Tree,
                }],
            );
        }
        ids
    }

    fn count(names: &Arc<RemovedNames>, node: NodeId) -> Result<usize, ErrorKind> {
        names
            .of(node)
            .map(|found| found.len())
            .map_err(|error| error.kind())
    }

    fn canceled<T>(work: impl FnOnce() -> T) -> T {
        let stop = Stop::new();
        stop.set();
        stop.scope(work)
    }

    #[test]
    fn canceled_requests_leave_their_progress_to_the_next() {
        let names = project(&Arc::default());
        let mut ids = delete_folders(&names, PAGE_SIZE + 1);
        let mut attempts = 0;
        while canceled(|| count(&names, ids[0])) == Err(ErrorKind::Unavailable) {
            attempts += 1;
            assert!(attempts < 20, "the scan makes no progress");
            ids.extend(delete_folders(&names, 1));
        }
        assert!(attempts > 1);
        assert!(ids.iter().all(|id| count(&names, *id) == Ok(1)));
    }

    #[test]
    fn a_canceled_request_stops_waiting_for_the_index() {
        let names = project(&Arc::default());
        let _busy = names.index.lock();
        assert_eq!(
            canceled(|| count(&names, NodeId::ROOT)),
            Err(ErrorKind::Unavailable)
        );
    }

    #[test]
    fn a_history_that_is_too_large_is_scanned_only_once_an_hour() {
        let names = project(&Arc::new(IndexMemory::new(3 * NAME_BYTES)));
        let ids = delete_folders(&names, 3);
        assert_eq!(count(&names, ids[0]), Ok(1));
        delete_folders(&names, 1);
        assert_eq!(count(&names, ids[0]), Err(ErrorKind::Unsupported));
        assert_eq!(names.size_bytes(), 0);

        commit(&names, vec![Op::Expire { node: ids[1] }]);
        assert_eq!(
            count(&names, ids[0]),
            Err(ErrorKind::Unsupported),
            "a scan would have succeeded"
        );
        names.clock.advance(larder_core::HOUR_NS);
        assert_eq!(count(&names, ids[0]), Ok(1));
    }

    #[test]
    fn projects_share_the_memory_limit() {
        let memory = Arc::new(IndexMemory::new(3 * NAME_BYTES));
        let projects = [project(&memory), project(&memory)];
        let ids = projects.each_ref().map(|names| delete_folders(names, 2)[0]);
        let sizes = || {
            projects
                .each_ref()
                .map(|names| names.size_bytes() / NAME_BYTES)
        };
        assert_eq!(count(&projects[0], ids[0]), Ok(1));

        let busy = projects[0].index.lock();
        assert_eq!(count(&projects[1], ids[1]), Err(ErrorKind::Unavailable));
        assert_eq!(sizes(), [2, 0]);
        drop(busy);
        assert_eq!(count(&projects[1], ids[1]), Ok(1));
        assert_eq!(sizes(), [0, 2]);
        assert_eq!(count(&projects[0], ids[0]), Ok(1));
        assert_eq!(sizes(), [2, 0]);
    }
}
