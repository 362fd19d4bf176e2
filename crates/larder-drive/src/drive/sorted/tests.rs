//! Compares indexes with sorted listings while a folder changes at random, and tests index
//! eviction.

use super::*;
use larder_core::{ManifestRoot, Name, NodeContent, NodeKind, Timestamp};
use larder_store::catalog::{Attrs, Commit, Durability, NewNode, Op, Replace, Unlink, entries};
use larder_store::memory::MemoryKv;
use larder_store::{Committed, KvCatalog};
use larder_testkit::{Random, million, rounds};

const ROOT: NodeId = NodeId::ROOT;

/// The folder under test, and a sibling folder.
struct Fixture {
    catalog: KvCatalog,
    folders: [NodeId; 2],
    random: Random,
    /// The time of the last commit.
    time_ns: i64,
}

impl Fixture {
    fn new(random: Random) -> Self {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        let mut fixture = Self {
            catalog,
            folders: [ROOT; 2],
            random,
            time_ns: 1000,
        };
        for number in 0..2 {
            let folder = fixture.node(NodeKind::Folder);
            fixture.folders[number] = folder.id;
            let name = Name::new(format!("folder {number}")).expect("the name is valid");
            let ops = vec![Op::Create {
                parent: ROOT,
                name,
                node: Box::new(folder),
            }];
            fixture.commit(ops).expect("the folder is created");
        }
        fixture
    }

    fn index(&self, folder: NodeId, step_len: usize) -> FolderIndex {
        FolderIndex::new(folder, step_len, &self.catalog).expect("the catalog is readable")
    }

    fn node(&mut self, kind: NodeKind) -> NewNode {
        let content = if kind == NodeKind::File {
            NodeContent::File(self.manifest_root())
        } else {
            NodeContent::None
        };
        let id = self.catalog.new_id().expect("an id is reserved");
        NewNode {
            id,
            kind,
            mode: 0o755,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        }
    }

    fn manifest_root(&mut self) -> ManifestRoot {
        ManifestRoot {
            size_bytes: self.random.below(5),
            ..ManifestRoot::default()
        }
    }

    fn commit(&mut self, ops: Vec<Op>) -> Result<Committed> {
        // Commits may have the same time, and the clock may be set back.
        self.time_ns += self.random.below(4) as i64 - 1;
        let time_ns = Timestamp(self.time_ns);
        let durability = Durability::Process;
        self.catalog.commit(Commit {
            at: time_ns,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        })
    }

    /// Returns a random name in one of the folders. The name may be unused.
    fn random_location(&mut self) -> (NodeId, Name) {
        let folder = self.folders[usize::from(self.random.one_in(4))];
        let number = self.random.below(30);
        let letter = ["x", "X"][number as usize % 2];
        (
            folder,
            Name::new(letter.repeat(number as usize % 7) + &number.to_string())
                .expect("the name is valid"),
        )
    }

    /// Makes a random change, if it is currently possible.
    fn change(&mut self) {
        let (parent, name) = self.random_location();
        let to = self.random_location();
        let mtime = Timestamp(self.random.below(9) as i64 - 4);
        let Ok(node) = self.catalog.lookup(parent, &name) else {
            let kind = if self.random.one_in(4) {
                NodeKind::Folder
            } else {
                NodeKind::File
            };
            let draft = kind == NodeKind::File && self.random.one_in(4);
            let node = Box::new(NewNode {
                draft,
                ..self.node(kind)
            });
            self.commit(vec![Op::Create { parent, name, node }])
                .expect("the name is free");
            return;
        };
        let id = node.id;
        let op = match self.random.below(8) {
            0 => Op::Unlink {
                parent,
                name,
                mode: Unlink::Tree,
            },
            1 => Op::Rename {
                from: (parent, name),
                to,
                replace: Replace::Tree,
            },
            2 => Op::Exchange {
                a: (parent, name),
                b: to,
            },
            3 => Op::Link {
                node: id,
                parent: to.0,
                name: to.1,
            },
            4 => Op::SetAttrs {
                node: id,
                attrs: Attrs {
                    mtime: Some(mtime),
                    ..Attrs::default()
                },
            },
            // This changes the folder's mtime.
            _ if node.is_folder() => {
                let node = Box::new(self.node(NodeKind::File));
                let name = Name::new(node.id.to_string()).expect("the name is valid");
                Op::Create {
                    parent: id,
                    name,
                    node,
                }
            }
            _ => Op::SetContent {
                node: id,
                root: self.manifest_root(),
                mtime,
                interim: None,
                base: None,
            },
        };
        // Some operations fail, such as a hard link to a folder.
        let _ = self.commit(vec![op]);
    }

    /// Returns the names in the folder as they should be listed.
    fn expected_names(&self, order: SortOrder) -> Vec<Name> {
        let all = entries(&self.catalog, self.folders[0])
            .map(|entry| entry.expect("the folder is readable"));
        let all = all.filter(|entry| !entry.node.draft);
        let mut all: Vec<DirEntry> = all.collect();
        all.sort_by_key(|DirEntry { name, node }| match order.by {
            SortBy::Name => (0, name_rank(name)),
            SortBy::Size => (node.size_bytes() as i64, name_rank(name)),
            SortBy::ModifiedAt | SortBy::TakenAt => (node.mtime.0, name_rank(name)),
        });
        if order.is_descending {
            all.reverse();
        }
        all.sort_by_key(|entry| !entry.node.is_folder());
        all.into_iter().map(|entry| entry.name).collect()
    }
}

/// Returns the natural order of a name from `random_location`: its number of letters, then its
/// number.
fn name_rank(name: &Name) -> (usize, u64) {
    let text = name.to_string_lossy();
    let digits = text.trim_start_matches(['x', 'X']);
    (
        text.len() - digits.len(),
        digits.parse().expect("the name ends with a number"),
    )
}

/// Returns all sort orders.
fn orders() -> impl Iterator<Item = SortOrder> {
    let all = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
    all.into_iter()
        .flat_map(|by| [false, true].map(|is_descending| SortOrder { by, is_descending }))
}

/// Returns a page of an index, and the names in it.
fn page(
    index: &FolderIndex,
    order: SortOrder,
    start: ListStart<'_>,
    limit: usize,
) -> (IndexPage, Vec<Name>) {
    let page = index.page(IndexQuery {
        order,
        start,
        limit,
    });
    let names = page.names.clone();
    (page, names)
}

/// Pages through an index and returns all names.
fn list_all(index: &FolderIndex, order: SortOrder, limit: usize) -> Vec<Name> {
    let mut all_names = Vec::new();
    let mut last: Option<Vec<u8>> = None;
    loop {
        let start = last.as_deref().map_or(ListStart::First, ListStart::After);
        let (page, names) = page(index, order, start, limit);
        assert_eq!(page.offset, all_names.len(), "{order:?}");
        all_names.extend(names);
        last = page.next;
        if last.is_none() {
            assert_eq!(page.total, all_names.len(), "{order:?}");
            return all_names;
        }
    }
}

#[test]
fn index_stays_sorted_while_the_folder_changes() {
    let mut random = Random::seeded();
    for _ in 0..rounds(6) {
        let mut fixture = Fixture::new(Random::new(random.next()));
        // A small step size exercises the same code paths as a large folder.
        let mut index = fixture.index(fixture.folders[0], 1 + random.below(20) as usize);
        for _ in 0..30 {
            for _ in 0..random.below(30) {
                fixture.change();
            }
            while !index
                .step(&fixture.catalog)
                .expect("the folder is readable")
            {
                if random.one_in(8) {
                    fixture.change();
                }
            }
            let limit = 1 + random.below(10) as usize;
            for order in orders() {
                let expected = fixture.expected_names(order);
                assert_eq!(list_all(&index, order, limit), expected, "{order:?}");
                let position = random.below(expected.len() as u64 + 2) as usize;
                let (_, names) = page(&index, order, ListStart::Offset(position), limit);
                assert_eq!(
                    names,
                    expected
                        .iter()
                        .skip(position)
                        .take(limit)
                        .cloned()
                        .collect::<Vec<_>>()
                );
            }
            // Half of these names are unused.
            let (_, name) = fixture.random_location();
            for is_descending in [false, true] {
                let order = SortOrder {
                    by: SortBy::Name,
                    is_descending,
                };
                let names = fixture.expected_names(order);
                let lowercase = |name: &Name| name.as_bytes().to_ascii_lowercase();
                let is_later_file = |other: &Name| {
                    let node = fixture
                        .catalog
                        .lookup(fixture.folders[0], other)
                        .expect("the entry exists");
                    !node.is_folder() && (name_rank(other) > name_rank(&name)) != is_descending
                };
                let exact = names.iter().position(|other| *other == name);
                let prefixed = names
                    .iter()
                    .position(|other| lowercase(other).starts_with(&lowercase(&name)));
                let later = names.iter().position(is_later_file);
                let expected = exact.or(prefixed).or(later).unwrap_or(names.len());
                assert_eq!(
                    page(&index, order, ListStart::Name(&name), limit).0.offset,
                    expected
                );
            }
        }
    }
}

#[test]
fn slow_scan_resumes_across_calls() {
    let mut fixture = Fixture::new(Random::new(1));
    for _ in 0..100 {
        fixture.change();
    }
    let mut index = fixture.index(fixture.folders[0], 2);
    let mut calls = 1;
    while !index
        .update(&fixture.catalog, Instant::now())
        .expect("the folder is readable")
    {
        calls += 1;
    }
    let order = SortOrder {
        by: SortBy::Size,
        is_descending: false,
    };
    let expected = fixture.expected_names(order);
    assert!(
        calls > expected.len() / 2,
        "{calls} calls for {} entries",
        expected.len()
    );
    assert_eq!(list_all(&index, order, 7), expected);
}

fn folder_key(folder: u64) -> IndexedFolder {
    IndexedFolder {
        project: Weak::<KvCatalog>::new(),
        folder: NodeId(folder),
        has_dates_taken: false,
    }
}

#[test]
fn evicts_least_recently_used_indexes() {
    let fixture = Fixture::new(Random::new(1));
    let cache = FolderIndexCache::default();
    let add = |folder: u64| cache.add(folder_key(folder), fixture.index(NodeId(folder), 1));
    let is_cached = |folder: u64| cache.find(&folder_key(folder)).is_some();
    let half = IndexSize {
        memory_bytes: MAX_MEMORY_BYTES / 2,
        ..IndexSize::default()
    };
    let [first, second] = [1, 2].map(add);
    cache.resize(&first, half);
    cache.resize(&second, half);
    assert!(is_cached(2) && is_cached(1), "both fit");
    let third = add(3);
    cache.resize(&third, half);
    assert_eq!([1, 2, 3].map(is_cached), [true, false, true]);
    cache.resize(
        &third,
        IndexSize {
            memory_bytes: 2 * MAX_MEMORY_BYTES,
            ..half
        },
    );
    assert_eq!(
        [1, 3].map(is_cached),
        [false, true],
        "the last index is kept regardless of its size"
    );
    for folder in 4..100 {
        cache.resize(&add(folder), IndexSize::default());
    }
    assert_eq!(cache.cached.lock().len(), MAX_INDEXES);
}

#[test]
fn counts_names_up_to_a_limit() {
    let mut fixture = Fixture::new(Random::new(1));
    let [first, second] = fixture.folders;
    for (folder, count) in [(first, 31), (second, 3 * PAGE_SIZE)] {
        let ops = million::batches(&fixture.catalog, folder)
            .next()
            .expect("there is a batch");
        fixture
            .commit(ops[..count].to_vec())
            .expect("the files are created");
        for max in [
            0,
            1,
            31,
            32,
            33,
            160,
            PAGE_SIZE,
            3 * PAGE_SIZE,
            4 * PAGE_SIZE,
        ] {
            let counted =
                count_names(&fixture.catalog, folder, max).expect("the names are readable");
            assert_eq!(counted, (count <= max).then_some(count));
        }
    }
}
