//! Compares indexes with sorted listings, while a folder changes at random, and tests which are kept.

use super::*;
use larder_core::{Head, Name, NodeContent, NodeKind, Timestamp};
use larder_store::catalog::{Attrs, Commit, Durability, NewNode, Op, Replace, Unlink, entries};
use larder_store::memory::MemoryKv;
use larder_store::{Committed, KvCatalog};
use larder_testkit::{Random, million, scaled};

const ROOT: NodeId = NodeId::ROOT;

/// A folder that is sorted, and one beside it.
struct World {
    catalog: KvCatalog,
    folders: [NodeId; 2],
    random: Random,
    /// The time of the last commit.
    at: i64,
}

impl World {
    fn new(random: Random) -> Self {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(0), (0, 0)).expect("the catalog opens");
        let mut world = Self { catalog, folders: [ROOT; 2], random, at: 1000 };
        for place in 0..2 {
            let folder = world.node(NodeKind::Folder);
            world.folders[place] = folder.id;
            let name = Name::new(format!("folder {place}")).expect("the name is valid");
            let ops = vec![Op::Create { parent: ROOT, name, node: Box::new(folder) }];
            world.commit(ops).expect("the folder is created");
        }
        world
    }

    fn index(&self, folder: NodeId, step_len: usize) -> FolderIndex {
        FolderIndex::new(folder, step_len, &self.catalog).expect("the catalog answers")
    }

    fn node(&mut self, kind: NodeKind) -> NewNode {
        let content = if kind == NodeKind::File { NodeContent::File(self.head()) } else { NodeContent::None };
        let id = self.catalog.new_id().expect("an id is reserved");
        NewNode { id, kind, mode: 0o755, uid: 0, gid: 0, content, mtime: None, draft: false }
    }

    fn head(&mut self) -> Head {
        Head { size_bytes: self.random.below(5), ..Head::default() }
    }

    fn commit(&mut self, ops: Vec<Op>) -> Result<Committed> {
        // Commits may have the same time, and the clock may be set back.
        self.at += self.random.below(4) as i64 - 1;
        let at = Timestamp(self.at);
        let durability = Durability::Process;
        self.catalog.commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability })
    }

    /// Returns a name in one of the folders, which may be free.
    fn place(&mut self) -> (NodeId, Name) {
        let folder = self.folders[usize::from(self.random.once_in(4))];
        let number = self.random.below(30);
        (folder, Name::new("x".repeat(number as usize % 7) + &number.to_string()).expect("the name is valid"))
    }

    /// Makes a change, unless it is impossible now.
    fn change(&mut self) {
        let (parent, name) = self.place();
        let to = self.place();
        let mtime = Timestamp(self.random.below(9) as i64 - 4);
        let Ok(node) = self.catalog.lookup(parent, &name) else {
            let kind = if self.random.once_in(4) { NodeKind::Folder } else { NodeKind::File };
            let draft = kind == NodeKind::File && self.random.once_in(4);
            let node = Box::new(NewNode { draft, ..self.node(kind) });
            self.commit(vec![Op::Create { parent, name, node }]).expect("the name is free");
            return;
        };
        let id = node.id;
        let op = match self.random.below(8) {
            0 => Op::Unlink { parent, name, what: Unlink::Tree },
            1 => Op::Rename { from: (parent, name), to, replace: Replace::Tree },
            2 => Op::Exchange { a: (parent, name), b: to },
            3 => Op::Link { node: id, parent: to.0, name: to.1 },
            4 => Op::SetAttrs { node: id, attrs: Attrs { mtime: Some(mtime), ..Attrs::default() } },
            // A folder has another time afterwards.
            _ if node.is_folder() => {
                let node = Box::new(self.node(NodeKind::File));
                let name = Name::new(node.id.to_string()).expect("the name is valid");
                Op::Create { parent: id, name, node }
            }
            _ => Op::SetContent { node: id, head: self.head(), mtime, interim: None, base: None },
        };
        // Some are impossible, such as a second name for a folder.
        let _ = self.commit(vec![op]);
    }

    /// Returns the names in the folder as they should be listed.
    fn sorted(&self, order: SortOrder) -> Vec<Name> {
        let all = entries(&self.catalog, self.folders[0]).map(|entry| entry.expect("the folder is readable"));
        let all = all.filter(|entry| !entry.node.draft);
        let mut all: Vec<(i64, Name)> = all
            .map(|DirEntry { name, node }| match order.by {
                SortBy::Name => (0, name),
                SortBy::Size => (node.size_bytes() as i64, name),
                SortBy::ModifiedAt => (node.mtime.0, name),
            })
            .collect();
        all.sort();
        if order.is_descending {
            all.reverse();
        }
        all.into_iter().map(|(_, name)| name).collect()
    }
}

/// All orders.
fn orders() -> impl Iterator<Item = SortOrder> {
    let all = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
    all.into_iter().flat_map(|by| [false, true].map(|is_descending| SortOrder { by, is_descending }))
}

/// Returns a page of an index, and the names in it.
fn page(index: &FolderIndex, order: SortOrder, start: ListStart<'_>, limit: usize) -> (IndexPage, Vec<Name>) {
    let page = index.page(IndexQuery { order, start, limit });
    let names = page.names.clone();
    (page, names)
}

/// Returns the names that the pages of an index have.
fn listed(index: &FolderIndex, order: SortOrder, limit: usize) -> Vec<Name> {
    let mut all = Vec::new();
    let mut last: Option<Vec<u8>> = None;
    loop {
        let start = last.as_deref().map_or(ListStart::First, ListStart::After);
        let (page, names) = page(index, order, start, limit);
        assert_eq!(page.offset, all.len(), "{order:?}");
        all.extend(names);
        last = page.last;
        if last.is_none() {
            assert_eq!(page.total, all.len(), "{order:?}");
            return all;
        }
    }
}

#[test]
fn an_index_has_the_order_of_a_changing_folder() {
    let mut random = Random::seeded();
    for _ in 0..scaled(6) {
        let mut world = World::new(Random::new(random.next()));
        // With some entries a step, all that happens to a large folder happens here.
        let mut index = world.index(world.folders[0], 1 + random.below(20) as usize);
        for _ in 0..30 {
            for _ in 0..random.below(30) {
                world.change();
            }
            while !index.step(&world.catalog).expect("the folder is readable") {
                if random.once_in(8) {
                    world.change();
                }
            }
            let limit = 1 + random.below(10) as usize;
            for order in orders() {
                let expected = world.sorted(order);
                assert_eq!(listed(&index, order, limit), expected, "{order:?}");
                let place = random.below(expected.len() as u64 + 2) as usize;
                let (_, names) = page(&index, order, ListStart::Place(place), limit);
                assert_eq!(names, expected.iter().skip(place).take(limit).cloned().collect::<Vec<_>>());
            }
            // Half of these names are free.
            let (_, name) = world.place();
            for is_descending in [false, true] {
                let order = SortOrder { by: SortBy::Name, is_descending };
                let is_before = |other: &&Name| if is_descending { **other > name } else { **other < name };
                let expected = world.sorted(order).iter().take_while(is_before).count();
                assert_eq!(page(&index, order, ListStart::Name(&name), limit).0.offset, expected);
            }
        }
    }
}

#[test]
fn a_folder_that_takes_long_is_read_in_several_calls() {
    let mut world = World::new(Random::new(1));
    for _ in 0..100 {
        world.change();
    }
    let mut index = world.index(world.folders[0], 2);
    let mut calls = 1;
    while !index.update(&world.catalog, Instant::now()).expect("the folder is readable") {
        calls += 1;
    }
    let order = SortOrder { by: SortBy::Size, is_descending: false };
    let expected = world.sorted(order);
    assert!(calls > expected.len() / 2, "{calls} calls for {} entries", expected.len());
    assert_eq!(listed(&index, order, 7), expected);
}

fn subject(folder: u64) -> IndexedFolder {
    IndexedFolder { project: Weak::<KvCatalog>::new(), folder: NodeId(folder) }
}

#[test]
fn indexes_that_were_not_used_for_long_make_room() {
    let world = World::new(Random::new(1));
    let all = SortedFolders::default();
    let add = |folder: u64| all.add(subject(folder), world.index(NodeId(folder), 1));
    let is_kept = |folder: u64| all.find(&subject(folder)).is_some();
    let half = IndexSize { memory_bytes: MEMORY_MAX_BYTES / 2, ..IndexSize::default() };
    let [first, second] = [1, 2].map(add);
    all.resize(&first, half);
    all.resize(&second, half);
    assert!(is_kept(2) && is_kept(1), "both fit");
    let third = add(3);
    all.resize(&third, half);
    assert_eq!([1, 2, 3].map(is_kept), [true, false, true]);
    all.resize(&third, IndexSize { memory_bytes: 2 * MEMORY_MAX_BYTES, ..half });
    assert_eq!([1, 3].map(is_kept), [false, true], "one is kept whatever its size");
    for folder in 4..100 {
        all.resize(&add(folder), IndexSize::default());
    }
    assert_eq!(all.kept.lock().len(), INDEXES_MAX);
}

#[test]
fn names_in_a_folder_are_counted_up_to_a_limit() {
    let mut world = World::new(Random::new(1));
    let [first, second] = world.folders;
    for (folder, count) in [(first, 31), (second, 3 * PAGE)] {
        let ops = million::batches(&world.catalog, folder).next().expect("there is a batch");
        world.commit(ops[..count].to_vec()).expect("the files are created");
        for most in [0, 1, 31, 32, 33, 160, PAGE, 3 * PAGE, 4 * PAGE] {
            let counted = count_names(&world.catalog, folder, most).expect("the names are readable");
            assert_eq!(counted, count.min(most));
        }
    }
}
