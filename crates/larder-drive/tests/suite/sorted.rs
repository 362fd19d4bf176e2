//! Tests listing large folders by size and time, including while they change.

use larder_core::{ErrorKind, ManifestRoot, Name, NodeId, Timestamp};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, ListStart, SortBy, SortOrder,
    SortedPage,
};
use larder_store::catalog::{Attrs, Unlink};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Durability, KvCatalog, Op};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use larder_testkit::{Random, million, sample, scaled};
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;
const ORDERS: [SortBy; 3] = [SortBy::Name, SortBy::Size, SortBy::ModifiedAt];
/// The number of entries per page.
const LIMIT: usize = 1000;

struct Server {
    drive: Arc<Drive>,
    actor: Actor,
    faults: Faults,
}

impl Server {
    fn new() -> Self {
        let clock = Clock::manual(Timestamp(0));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let chunks = Arc::new(MemoryChunks::default());
        let faults = Faults::default();
        let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
        let deps = DriveDeps {
            chunks,
            catalog,
            clock,
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        Self {
            drive,
            actor: Actor::new(Frontend::Api, 0, 0, "ann"),
            faults,
        }
    }

    fn commit(&self, ops: Vec<Op>) {
        let committed = self
            .drive
            .commit(&self.actor, Vec::new(), ops, Durability::Process);
        committed.expect("the change is committed");
    }

    fn page(&self, order: SortOrder, start: ListStart<'_>) -> SortedPage {
        loop {
            match self.drive.listing().page(ROOT, order, start, LIMIT) {
                // A slow machine may need several calls to read the folder.
                Err(error) if error.kind() == ErrorKind::Unavailable => {}
                page => return page.expect("the folder is listed"),
            }
        }
    }

    /// Changes a file's size and mtime, or deletes it. Does nothing if the file is already deleted.
    fn change(&self, number: u64, random: &mut Random) {
        let name = Name::new(million::file_name(number)).expect("the name is valid");
        let Ok(node) = self.drive.lookup(ROOT, &name) else {
            return;
        };
        if random.one_in(4) {
            return self.commit(vec![Op::Unlink {
                parent: ROOT,
                name,
                mode: Unlink::File,
            }]);
        }
        let root = ManifestRoot {
            size_bytes: random.below(100),
            ..ManifestRoot::default()
        };
        let mtime = Timestamp(random.below(100) as i64);
        self.commit(vec![Op::SetContent {
            node: node.id,
            root,
            mtime,
            interim: None,
            base: None,
        }]);
    }
}

fn start_after(last: Option<&[u8]>) -> ListStart<'_> {
    last.map_or(ListStart::First, ListStart::After)
}

#[test]
fn unchanged_entries_appear_exactly_once_while_others_change() {
    let server = Server::new();
    let mut random = Random::seeded();
    let ops = million::batches(server.drive.catalog(), ROOT)
        .next()
        .expect("there is a batch");
    let count = ops.len();
    server.commit(ops);
    (0..count as u64).for_each(|number| server.change(number, &mut random));
    for by in sample(ORDERS) {
        for is_descending in [false, true] {
            let order = SortOrder { by, is_descending };
            let exists = |number: u64| {
                let name = Name::new(million::file_name(number)).expect("the name is valid");
                server.drive.lookup(ROOT, &name).is_ok()
            };
            let mut seen = vec![0; count];
            let mut next: Option<Vec<u8>> = None;
            loop {
                let page = server.page(order, start_after(next.as_deref()));
                for entry in page.items {
                    let number: usize = entry
                        .name
                        .to_string_lossy()
                        .parse()
                        .expect("the text is a number");
                    seen[number] += 1;
                }
                next = page.next;
                if next.is_none() {
                    break;
                }
                // Only files with odd numbers change.
                for _ in 0..100 {
                    server.change(random.below(count as u64 / 2) * 2 + 1, &mut random);
                }
            }
            for number in (0..count).step_by(2) {
                assert_eq!(
                    seen[number],
                    u32::from(exists(number as u64)),
                    "{number} in {order:?}"
                );
            }
        }
    }
}

#[test]
fn next_page_reflects_a_change() {
    let server = Server::new();
    server.commit(
        million::batches(server.drive.catalog(), ROOT)
            .next()
            .expect("there is a batch"),
    );
    let newest_first = SortOrder {
        by: SortBy::ModifiedAt,
        is_descending: true,
    };
    for number in [7, 4000, 9999] {
        let name = Name::new(million::file_name(number)).expect("the name is valid");
        let node = server
            .drive
            .lookup(ROOT, &name)
            .expect("the file exists")
            .id;
        let later = Timestamp((1 << 60) + number as i64);
        let attrs = Attrs {
            mtime: Some(later),
            ..Attrs::default()
        };
        server.commit(vec![Op::SetAttrs { node, attrs }]);
        assert_eq!(
            server.page(newest_first, ListStart::First).items[0].name,
            name
        );
    }
}

#[test]
fn a_large_folder_is_read_once_for_all_orders() {
    let server = Server::new();
    let ops = million::batches(server.drive.catalog(), ROOT)
        .next()
        .expect("there is a batch");
    let count = ops.len();
    server.commit(ops);
    let name_count = || {
        server
            .drive
            .listing()
            .count_names(ROOT, 10)
            .expect("the folder is readable")
    };
    assert_eq!(name_count(), None);
    server.page(
        SortOrder {
            by: SortBy::Size,
            is_descending: true,
        },
        ListStart::First,
    );
    let name = Name::new(million::file_name(7)).expect("the name is valid");
    server.commit(vec![Op::Unlink {
        parent: ROOT,
        name,
        mode: Unlink::File,
    }]);
    assert_eq!(
        (name_count(), server.drive.listing().indexed_entries()),
        (Some(count - 1), count - 1)
    );
    for by in ORDERS {
        // Allow only enough reads for the change feed and one file. Reading the whole folder would
        // take ten calls.
        server
            .faults
            .fail(StoreCall::Read, 4, u64::MAX, ErrorKind::Internal);
        let page = server.drive.listing().page(
            ROOT,
            SortOrder {
                by,
                is_descending: false,
            },
            ListStart::First,
            1,
        );
        server.faults.clear();
        assert_eq!(page.expect("the folder is not read").items.len(), 1);
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn pages_start_at_any_offset_while_a_folder_changes() {
    let server = Server::new();
    for ops in million::batches(server.drive.catalog(), ROOT).take(10) {
        server.commit(ops);
    }
    let mut random = Random::new(1);
    let mut slowest = Duration::ZERO;
    for by in ORDERS {
        for is_descending in [false, true] {
            for offset in [0, 1, 33_333, 99_000, usize::MAX] {
                (0..100).for_each(|_| server.change(random.below(100_000), &mut random));
                let started = Instant::now();
                let page = server.page(SortOrder { by, is_descending }, ListStart::Offset(offset));
                slowest = slowest.max(started.elapsed());
                assert_eq!(page.offset, offset.min(page.total));
                assert_eq!(page.items.len(), LIMIT.min(page.total - page.offset));
            }
        }
    }
    println!("the slowest of 30 pages took {slowest:?}");
    let name = Name::new("0004").expect("the name is valid");
    let by_name = SortOrder {
        by: SortBy::Name,
        is_descending: false,
    };
    let page = server.page(by_name, ListStart::Name(&name));
    assert!(
        page.items[0].name > name && page.offset > 30_000,
        "{}",
        page.offset
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn huge_folders_are_listed_by_time() {
    /// A prime, so that each modification time occurs exactly once.
    const STEP: u64 = 1_000_000_007;
    let server = Server::new();
    let batches = scaled(2).min(million::FILE_COUNT / million::BATCH_SIZE);
    let file_count = batches * million::BATCH_SIZE;
    let mut number = 0;
    for mut ops in million::batches(server.drive.catalog(), ROOT).take(batches as usize) {
        for op in &mut ops {
            let Op::Create { node, .. } = op else {
                continue;
            };
            node.mtime = Some(Timestamp((number * STEP % file_count) as i64));
            number += 1;
        }
        server.commit(ops);
    }
    let started = Instant::now();
    server.page(
        SortOrder {
            by: SortBy::ModifiedAt,
            is_descending: false,
        },
        ListStart::First,
    );
    println!("the first page took {:?}", started.elapsed());
    for is_descending in [false, true] {
        let order = SortOrder {
            by: SortBy::ModifiedAt,
            is_descending,
        };
        let mut slowest = Duration::ZERO;
        let mut next: Option<Vec<u8>> = None;
        let mut expected = 0..file_count as i64;
        for _ in 0..batches {
            let started = Instant::now();
            let page = server.page(order, start_after(next.as_deref()));
            slowest = slowest.max(started.elapsed());
            assert_eq!(page.items.len(), LIMIT);
            for entry in page.items {
                let time = if is_descending {
                    expected.next_back()
                } else {
                    expected.next()
                };
                assert_eq!(Some(entry.node.mtime.0), time);
            }
            next = page.next;
        }
        println!("the slowest of {batches} later pages took {slowest:?}");
    }
}
