//! Tests that work on many remote files costs far fewer requests than there are files, and that
//! small reads of large files cost far less than a chunk.

use super::name;
use super::world::{RDONLY, ROOT, noise};
use larder_core::{ChunkId, DrivePath, Manifest, NodeContent, NodeId, NodeKind, Timestamp};
use larder_device_proto::RulesRecord;
use larder_drive::fetch::{
    FetchCommand, FetchSettings, ProcessLookup, ReadContext, ReadingProcess,
};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Frontend, Mount,
    Placements,
};
use larder_policy::NetworkMode;
use larder_policy::plan::Priority;
use larder_store::catalog::NewNode;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_testkit::Server;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

const FILE_BYTES: usize = 1000;
/// The size of each chunk of a large file.
const CHUNK_BYTES: usize = 256 << 10;

#[expect(
    clippy::disallowed_methods,
    reason = "polls a condition, with a deadline"
)]
fn wait_until(expectation: &str, is_met: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_met() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {expectation}"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns a chunk of a large file, which differs from all others in its first bytes.
fn large_chunk(file: u64, index: u64) -> Vec<u8> {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(0, CHUNK_BYTES - 16));
    [&file.to_le_bytes(), &index.to_le_bytes(), &NOISE[..]].concat()
}

/// Makes every thread a process with this name.
struct Program(&'static str);

impl ProcessLookup for Program {
    fn process(&self, pid: u32) -> Option<ReadingProcess> {
        Some(ReadingProcess {
            pid,
            name: self.0.to_owned(),
            executable: None,
            is_thumbnailer: false,
        })
    }

    fn has_exited(&self, _: u32) -> bool {
        false
    }
}

fn viewer() -> ReadContext {
    ReadContext::new(1, &Program("viewer"))
}

/// A device that knows the files `0000.txt`, `0001.txt` and so on, but has none of their content.
struct Device {
    server: Arc<Server>,
    drive: Arc<Drive>,
    mount: Mount,
    files: Vec<NodeId>,
    /// The chunks of all files, in order.
    chunks: Vec<ChunkId>,
}

impl Device {
    fn new(count: u64, rules: &str) -> Self {
        Self::with_content(count, rules, |number| vec![noise(number, FILE_BYTES)])
    }

    /// Creates files of `chunk_count` chunks. See [`large_chunk`].
    fn with_large_files(count: u64, chunk_count: u64) -> Self {
        Self::with_content(count, "", |number| {
            (0..chunk_count)
                .map(|index| large_chunk(number, index))
                .collect()
        })
    }

    fn with_content(count: u64, rules: &str, content: impl Fn(u64) -> Vec<Vec<u8>>) -> Self {
        let server = Server::new();
        let clock = Clock::manual(Timestamp(1));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let (mut files, mut chunks, mut ops) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..count {
            let mut manifest = Manifest::default();
            for body in content(number) {
                let len = body.len() as u64;
                let chunk = server.chunks.add(body.into());
                manifest.push(chunk, len);
                chunks.push(chunk);
            }
            let store_page = |_, page: &[u8]| {
                server.chunks.add(page.to_vec().into());
                Ok(())
            };
            let content =
                NodeContent::File(manifest.to_root(store_page).expect("the manifest is valid"));
            let id = catalog.new_id().expect("an id is reserved");
            let kind = NodeKind::File;
            let node = NewNode {
                id,
                kind,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content,
                mtime: None,
                draft: false,
            };
            ops.push(Op::Create {
                parent: ROOT,
                name: name(&format!("{number:04}.txt")),
                node: node.into(),
            });
            files.push(id);
        }
        catalog
            .commit(Commit::new(clock.now(), ops, Durability::Process))
            .expect("the files are created");

        let rules = RulesRecord {
            text: rules.to_owned(),
            ..RulesRecord::default()
        };
        let placements = Arc::new(Placements::fixed(rules));
        let catalog = Arc::new(FilteredCatalog::new(Arc::new(catalog), placements.clone()));
        let deps = DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog,
            clock,
            random: |bytes| bytes.fill(7),
        };
        let settings = FetchSettings {
            deadline: Duration::from_secs(60),
        };
        let fetcher = Fetcher::start(server.clone(), &deps, settings, NetworkMode::Online)
            .expect("the threads start");
        let drive = Drive::open_remote(deps, DriveSettings::default(), fetcher, placements)
            .expect("the drive opens");
        Self {
            server,
            mount: drive.mount(),
            drive,
            files,
            chunks,
        }
    }

    fn fetcher(&self) -> &Fetcher {
        self.drive.fetcher().expect("a device has a fetcher")
    }

    fn command(&self, command: FetchCommand) {
        match command {
            FetchCommand::Pause => self.fetcher().set_network_mode(NetworkMode::Metered),
            FetchCommand::Resume => self.fetcher().set_network_mode(NetworkMode::Online),
            FetchCommand::Cancel => {
                let canceled = self.fetcher().command(command, NodeId::ROOT);
                canceled.expect("the command succeeds");
            }
        }
    }

    /// Reads a file, checks its content, and waits for the prefetching that this causes.
    fn read(&self, number: usize) {
        let actor = Actor::new(Frontend::Mount, 0, 0, "");
        let handle = self
            .mount
            .open(&actor, self.files[number], RDONLY)
            .expect("the file opens");
        let content = self
            .mount
            .read(handle, 0, FILE_BYTES)
            .expect("the file is read")
            .concat();
        assert!(content == noise(number as u64, FILE_BYTES));
        self.mount.release(handle).expect("the file closes");
        wait_until("the fetcher is idle", || self.fetcher().is_idle());
    }

    /// Like [`Device::read`], for 4 KiB at each of the `offsets` in a large file.
    fn read_pages(&self, number: usize, offsets: impl IntoIterator<Item = usize>) {
        let actor = Actor::new(Frontend::Mount, 0, 0, "");
        let handle = self.mount.open(&actor, self.files[number], RDONLY);
        let handle = handle.expect("the file opens");
        for offset in offsets {
            let index = (offset / CHUNK_BYTES) as u64;
            let expected = [index, index + 1].map(|index| large_chunk(number as u64, index));
            let page = self.mount.read(handle, offset as u64, 4096);
            assert!(
                page.expect("it is read").concat()
                    == expected.concat()[offset % CHUNK_BYTES..][..4096]
            );
        }
        self.mount.release(handle).expect("the file closes");
        wait_until("the fetcher is idle", || self.fetcher().is_idle());
    }

    /// Opens a file as an application, and reads its first `len` bytes.
    fn read_start(&self, number: usize, len: usize, context: ReadContext) {
        let actor = Actor::new(Frontend::Mount, 0, 0, "");
        let handle = self.mount.open(&actor, self.files[number], RDONLY);
        let handle = handle.expect("the file opens");
        self.mount.record_open(handle, context);
        self.mount
            .read_with_context(handle, 0, len, context)
            .expect("the file is read");
        self.mount.release(handle).expect("the file closes");
        wait_until("the fetcher is idle", || self.fetcher().is_idle());
    }

    fn wait_for_documents(&self) {
        wait_until("the documents are complete", || {
            !self.fetcher().is_detecting_documents() && self.fetcher().unfinished().is_empty()
        });
    }

    fn received_bytes(&self) -> u64 {
        self.fetcher()
            .causes()
            .iter()
            .map(|cause| cause.bytes)
            .sum()
    }

    /// Fetches all files. They are queued during a pause, so that the calls do not depend on
    /// timing.
    fn fetch_all(&self, limit_bytes_per_s: Option<u64>) {
        let fetcher = self.fetcher();
        self.command(FetchCommand::Pause);
        let priority = Priority::new(5).expect("the priority is valid");
        fetcher
            .request_files(ROOT, priority, None, limit_bytes_per_s)
            .expect("the files are requested");
        wait_until("all files are queued", || {
            fetcher.counts().queued_chunks == self.files.len()
        });
        self.command(FetchCommand::Resume);
        wait_until("all files are fetched", || fetcher.unfinished().is_empty());
        assert_eq!(self.stored_count(), self.files.len());
    }

    fn stored_count(&self) -> usize {
        self.chunks.len()
            - self
                .drive
                .chunks()
                .missing(&self.chunks)
                .expect("the index is readable")
                .len()
    }

    fn call_lengths(&self) -> Vec<usize> {
        self.server.chunks.calls().iter().map(Vec::len).collect()
    }
}

#[test]
fn requested_files_share_a_call() {
    let device = Device::new(200, "");
    device.fetch_all(None);
    (0..200).for_each(|number| device.read(number));
    assert_eq!(device.call_lengths(), [200]);
}

#[test]
fn a_file_that_a_shared_call_leaves_out_is_requested_alone() {
    let device = Device::new(20, "");
    device
        .server
        .chunk_files
        .lock()
        .extend([7, 8].map(|at| (device.chunks[at], device.files[at])));
    device.fetch_all(None);
    assert_eq!(device.call_lengths(), [20, 1, 1]);
}

#[test]
fn files_with_their_own_rate_limit_do_not_share_calls() {
    let device = Device::new(3, "");
    device.fetch_all(Some(100_000));
    assert_eq!(device.call_lengths(), [1, 1, 1]);
}

#[test]
fn reading_a_folder_takes_few_calls_and_wastes_nothing() {
    let device = Device::new(200, "");
    (0..200).for_each(|number| device.read(number));
    assert!(
        device.call_lengths().len() <= 15,
        "{:?}",
        device.call_lengths()
    );
    assert_eq!(
        (device.server.chunks.sent(), device.stored_count()),
        (200, 200)
    );
    let counts = device.fetcher().counts().prefetch;
    assert_eq!(
        (counts.used_bytes, counts.wasted_bytes),
        (198 * FILE_BYTES as u64, 0)
    );
}

#[test]
fn reading_one_file_fetches_nothing_else() {
    let device = Device::new(20, "");
    device.read(3);
    device.read(3);
    assert_eq!(device.call_lengths(), [1]);
}

#[test]
fn prefetched_files_take_no_space_in_the_cache_until_they_are_read() {
    let device = Device::new(100, "");
    (0..10).for_each(|number| device.read(number));
    assert!(device.server.chunks.sent() > 20);
    assert_eq!(device.stored_count(), 10);
}

#[test]
fn a_prefetched_file_is_stored_when_it_is_pinned() {
    let device = Device::new(4, "");
    (0..2).for_each(|number| device.read(number));
    assert_eq!((device.server.chunks.sent(), device.stored_count()), (4, 2));
    device
        .fetcher()
        .pin(device.files[3])
        .expect("the file is pinned");
    wait_until("the file is fetched", || {
        device.fetcher().unfinished().is_empty()
    });
    assert_eq!(device.stored_count(), 3);
}

#[test]
fn nothing_is_prefetched_while_paused_or_metered() {
    let restrictions: [fn(&Device); 2] = [
        |device| device.command(FetchCommand::Pause),
        |device| device.fetcher().set_network_mode(NetworkMode::Metered),
    ];
    for restrict in restrictions {
        let device = Device::new(20, "");
        restrict(&device);
        (0..5).for_each(|number| device.read(number));
        assert_eq!(device.call_lengths(), [1; 5]);
    }
}

#[test]
fn a_prefetch_that_a_shared_call_leaves_out_is_dropped() {
    let device = Device::new(4, "");
    device
        .server
        .chunk_files
        .lock()
        .insert(device.chunks[3], device.files[3]);
    (0..2).for_each(|number| device.read(number));
    assert_eq!(device.call_lengths().len(), 3);
    device.read(3);
}

#[test]
fn excluded_files_are_not_prefetched() {
    let device = Device::new(30, "exclude 001*\n");
    (0..10).for_each(|number| device.read(number));
    let requested = device.server.chunks.calls().concat();
    assert!(requested.contains(&device.chunks[20]));
    assert!(
        device.chunks[10..20]
            .iter()
            .all(|id| !requested.contains(id))
    );
}

#[test]
fn small_reads_fetch_slices_that_do_not_count_as_cached() {
    let device = Device::with_large_files(1, 16);
    // Within a slice, across two slices, and across two chunks.
    let offsets = [100, 5 * CHUNK_BYTES + 16_000, 9 * CHUNK_BYTES - 1];
    device.read_pages(0, offsets);
    device.read_pages(0, offsets);

    assert_eq!(device.call_lengths(), [1, 2, 2]);
    assert_eq!(device.received_bytes(), 5 * 16_384);
    assert_eq!(device.stored_count(), 0);
}

#[test]
fn a_file_that_is_read_completely_in_small_pieces_ends_up_cached() {
    let page_count = 8 * CHUNK_BYTES / 4096;
    for stride in [1, 67, page_count - 1] {
        let device = Device::with_large_files(1, 8);
        device.read_pages(0, (0..page_count).map(|n| n * stride % page_count * 4096));
        assert_eq!(device.stored_count(), 8);
        assert!(device.call_lengths().len() <= 16);
    }
}

#[test]
fn a_document_that_is_mostly_read_also_caches_the_chunk_of_its_index() {
    let device = Device::with_large_files(1, 32);
    let body = (0..17 * CHUNK_BYTES).step_by(4096);
    device.read_pages(0, [32 * CHUNK_BYTES - 4096].into_iter().chain(body));
    assert!(device.drive.chunks().get(&device.chunks[31]).is_ok());
}

#[test]
fn a_chunk_without_slices_is_fetched_whole() {
    let device = Device::with_large_files(1, 8);
    let hosted = device.chunks.iter().map(|id| (*id, device.files[0]));
    device.server.chunk_files.lock().extend(hosted);

    device.read_pages(0, [16_000, 7 * CHUNK_BYTES]);
    assert_eq!(device.call_lengths(), [2, 1, 1]);
    assert_eq!(device.stored_count(), 2);
}

#[test]
fn a_header_scan_prefetches_the_same_ranges_of_the_neighbors() {
    let device = Device::with_large_files(40, 4);
    for number in 0..40 {
        device.read_pages(number, [0, 4 * CHUNK_BYTES - 4096]);
    }
    assert_eq!(device.received_bytes(), 40 * 2 * 16_384);
    assert!(
        device.call_lengths().len() <= 16,
        "{:?}",
        device.call_lengths()
    );
}

#[test]
fn a_header_scan_also_prefetches_behind_manifest_pages() {
    let device = Device::with_large_files(3, 70);
    device.read_pages(0, [0]);
    device.read_pages(1, [0]);

    // Each file needs its page and one slice.
    wait_until("the third header is sent", || {
        device.server.chunks.sent() == 6
    });
    device.read_pages(2, [0]);
    assert_eq!(device.server.chunks.sent(), 6);
}

#[test]
fn a_document_is_completed_and_kept_up_to_date_unless_it_is_large() {
    for (chunk_count, stored_count) in [(2, 2), (70, 70), (129, 0)] {
        let device = Device::with_large_files(1, chunk_count);
        device.read_start(0, 4096, viewer());
        device.wait_for_documents();
        assert_eq!(device.stored_count(), stored_count);
        assert_eq!(device.drive.opened_files().is_empty(), stored_count == 0);
    }
}

#[test]
fn a_document_that_was_read_while_metered_is_completed_when_it_is_next_opened() {
    let device = Device::with_large_files(1, 8);
    device.fetcher().set_network_mode(NetworkMode::Metered);
    device.read_start(0, 4096, viewer());
    device.wait_for_documents();
    assert_eq!(device.stored_count(), 0);

    // The kernel has cached the pages, so the mount sees no read.
    device.fetcher().set_network_mode(NetworkMode::Online);
    device.read_start(0, 0, viewer());
    device.wait_for_documents();
    assert_eq!(device.stored_count(), 8);
}

#[test]
fn a_freed_document_is_not_completed() {
    let device = Device::with_large_files(1, 8);
    device.read_start(0, 4096, viewer());
    let opened = device.drive.opened_files();
    opened
        .forget_below(&DrivePath::default())
        .expect("the files are forgotten");
    device.wait_for_documents();
    assert_eq!(device.stored_count(), 0);
}

#[test]
fn detecting_the_type_of_one_file_does_not_complete_it() {
    let device = Device::with_large_files(1, 8);
    device.read_start(0, 4096, viewer().inspecting());
    device.read_start(0, 4096, ReadContext::new(1, &Program("file")));
    device.wait_for_documents();
    assert_eq!(device.received_bytes(), 16_384);
}

#[test]
fn detecting_types_costs_one_slice_of_each_small_file_and_few_calls() {
    let device = Device::with_large_files(40, 1);
    for number in 0..40 {
        device.read_start(number, 16_384, viewer().inspecting());
    }
    assert_eq!(device.received_bytes(), 40 * 16_384);
    assert!(device.call_lengths().len() <= 16);
}
