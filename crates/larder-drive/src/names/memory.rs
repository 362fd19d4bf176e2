//! Limits the total memory used by the search indexes of all projects on a server. An evicted index
//! is rebuilt by the project's next search.

use super::{IndexState, NameIndex};
use crate::indexing::{EvictableIndex, IndexMemory};
use larder_core::Error;
use std::sync::atomic::Ordering;

/// The projects whose names are in memory.
pub(crate) type SearchMemory = IndexMemory<NameIndex>;

impl EvictableIndex for NameIndex {
    /// About 4 million 20-character names.
    const MAX_MEMORY_BYTES: usize = 256 << 20;

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn evict(&self) -> Option<usize> {
        let mut state = self.state.try_lock()?;
        *state = IndexState::default();
        Some(self.size_bytes.swap(0, Ordering::Relaxed))
    }

    fn too_large_error() -> Error {
        too_many_names()
    }

    fn busy_error() -> Error {
        Error::unavailable("too many names are being searched at the moment")
    }
}

/// Returns the error for a project whose names alone exceed the memory limit.
pub(super) fn too_many_names() -> Error {
    Error::unsupported("the project has too many names to search")
}

#[cfg(test)]
mod tests {
    use super::super::block::NameBlock;
    use super::*;
    use larder_core::{ErrorKind, ManifestRoot, Name, NodeContent, NodeId, NodeKind, Timestamp};
    use larder_store::catalog::NewNode;
    use larder_store::memory::MemoryKv;
    use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
    use std::sync::Arc;

    /// Creates a project with files whose names fill about this many blocks.
    fn project(memory: &Arc<SearchMemory>, blocks: u64) -> Arc<NameIndex> {
        let at = Timestamp(1);
        let catalog = KvCatalog::open(MemoryKv::default(), at, (0, 0)).expect("the catalog opens");
        let create = |number: u64| {
            let node = Box::new(NewNode {
                id: catalog.new_id().expect("an id is reserved"),
                kind: NodeKind::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content: NodeContent::File(ManifestRoot::default()),
                mtime: None,
                draft: false,
            });
            let name = Name::new(format!("{number:04}")).expect("the name is valid");
            Op::Create {
                parent: NodeId::ROOT,
                name,
                node,
            }
        };
        let ops = (0..1000 * blocks).map(create).collect();
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        catalog.commit(commit).expect("the files are made");
        NameIndex::new(Arc::new(catalog), memory.clone())
    }

    #[test]
    fn evicts_least_recently_searched_indexes() {
        let max_bytes = 3 * NameBlock::SIZE_BYTES;
        let memory = Arc::new(SearchMemory::new(max_bytes));
        let projects: Vec<_> = (0..4).map(|_| project(&memory, 1)).collect();
        let search = |names: &Arc<NameIndex>| names.find("0007", None, 10).map(|found| found.len());
        let loaded = || {
            projects
                .iter()
                .map(|names| names.size_bytes() > 0)
                .collect::<Vec<bool>>()
        };
        for at in [0, 1, 2, 0, 3] {
            assert_eq!(search(&projects[at]).expect("there is room"), 1);
        }
        assert_eq!(loaded(), [true, false, true, true]);
        assert_eq!(search(&projects[1]).expect("names are read again"), 1);
        assert_eq!(loaded(), [true, true, false, true]);

        let large = project(&memory, 4);
        assert_eq!(
            search(&large).expect_err("too many names").kind(),
            ErrorKind::Unsupported
        );
        assert_eq!(loaded(), [false; 4]);
        assert_eq!(large.size_bytes(), 0);
        for names in &projects[..3] {
            assert_eq!(search(names).expect("there is room"), 1);
        }
        assert_eq!(
            search(&large).expect_err("too many names").kind(),
            ErrorKind::Unsupported
        );
        assert_eq!(
            loaded(),
            [true, true, true, false],
            "an index that is known to be too large is not rebuilt"
        );
        let busy = [0, 1, 2].map(|at| projects[at].state.lock());
        assert_eq!(
            search(&projects[3]).expect_err("there is no room").kind(),
            ErrorKind::Unavailable
        );
        drop(busy);
        assert_eq!(search(&projects[3]).expect("there is room"), 1);
    }
}
