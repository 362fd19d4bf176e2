//! Tests reading files whose content has to be fetched from a server.

use super::faults::FaultyChunks;
use super::name;
use super::world::{RDONLY, RDWR, ROOT, noise};
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Manifest, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_device_proto::{RulesRecord, SliceCipher, SliceRequest};
use larder_drive::fetch::{self, FetchCommand, ProcessLookup, ReadContext, ReadingProcess};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Frontend, Handle,
    Mount, PinOutcome, Placements, StartedRead,
};
use larder_policy::peers::BloomFilter;
use larder_policy::plan::Priority;
use larder_policy::{NetworkMode, TransferState};
use larder_store::catalog::NewNode;
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_testkit::Server;
use larder_testkit::clock::in_slow_motion;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 100_000;
/// Longer than any of these tests takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A device with an open file, none of whose chunks are cached.
struct Device {
    server: Arc<Server>,
    chunks: Arc<FaultyChunks>,
    drive: Arc<Drive>,
    mount: Mount,
    file: NodeId,
    handle: Handle,
    /// The chunks of the file.
    ids: Vec<ChunkId>,
}

/// Creates a file in the root folder of the device's catalog.
fn create(catalog: &dyn Catalog, text: &str, content: NodeContent) -> NodeId {
    let id = catalog.new_id().expect("an id is reserved");
    let node = Box::new(NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    });
    let ops = vec![Op::Create {
        parent: ROOT,
        name: name(text),
        node,
    }];
    let at = Timestamp(1);
    catalog
        .commit(Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect("the change is committed");
    id
}

impl Device {
    /// Opens a file of `count` chunks. Reads time out after `deadline`.
    fn new(count: u64, deadline: Duration) -> Self {
        let server = Server::new();
        let clock = Clock::manual(Timestamp(1));
        let chunks = Arc::<FaultyChunks>::default();
        let mut manifest = Manifest::default();
        let add = |seed| server.chunks.add(noise(seed, CHUNK_BYTES).into());
        let ids: Vec<ChunkId> = (0..count).map(add).collect();
        ids.iter()
            .for_each(|id| manifest.push(*id, CHUNK_BYTES as u64));
        let content = NodeContent::File(
            manifest
                .to_root(|_, _| Ok(()))
                .expect("the manifest is valid"),
        );
        let local_catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let id = create(&local_catalog, "file", content);

        let placements = Arc::new(Placements::fixed(RulesRecord::default()));
        let catalog = Arc::new(FilteredCatalog::new(
            Arc::new(local_catalog),
            placements.clone(),
        ));
        let deps = || DriveDeps {
            chunks: chunks.clone(),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let settings = fetch::FetchSettings { deadline };
        let fetch = Fetcher::start(server.clone(), &deps(), settings, NetworkMode::Online)
            .expect("threads start");
        let drive = Drive::open_remote(deps(), DriveSettings::default(), fetch, placements)
            .expect("drive opens");
        let mount = drive.mount();
        let handle = mount
            .open(&Actor::new(Frontend::Mount, 0, 0, ""), id, RDONLY)
            .expect("the file is opened");
        Self {
            server,
            chunks,
            drive,
            mount,
            file: id,
            handle,
            ids,
        }
    }

    /// Starts reading `count` chunks at chunk index `first`. The result is sent to the returned
    /// channel.
    fn start_read(
        &self,
        first: usize,
        count: usize,
        context: ReadContext,
    ) -> Receiver<Result<Vec<Bytes>>> {
        let (sender, receiver) = channel();
        let offset = (first * CHUNK_BYTES) as u64;
        match self
            .mount
            .start_read(self.handle, offset, count * CHUNK_BYTES, context)
            .expect("the read starts")
        {
            StartedRead::Done(parts) => sender.send(Ok(parts)).expect("received below"),
            StartedRead::Partial(read) => read.fetch_missing(move |parts| _ = sender.send(parts)),
            StartedRead::Blocked => panic!("the manifest is on this device"),
        }
        receiver
    }

    /// Returns how many bytes of the file are on the device.
    fn local_bytes(&self) -> u64 {
        let node = self
            .drive
            .catalog()
            .node(self.file)
            .expect("the file exists");
        self.drive
            .contents()
            .residency(&node)
            .expect("the index is readable")
            .bytes
    }

    /// Reads one chunk.
    fn read(&self, chunk: usize) -> Result<Vec<Bytes>> {
        self.start_read(chunk, 1, ReadContext::default())
            .recv_timeout(TIMEOUT)
            .expect("there is a response")
    }
}

#[test]
fn each_missing_chunk_is_looked_up_and_requested_once() {
    let device = Device::new(8, TIMEOUT);
    let read = device
        .mount
        .read(device.handle, 0, 8 * CHUNK_BYTES)
        .expect("the file is read")
        .concat();
    assert!(
        read == (0..8)
            .flat_map(|seed| noise(seed, CHUNK_BYTES))
            .collect::<Vec<u8>>()
    );
    assert_eq!(
        (
            device.chunks.gets.load(Ordering::Relaxed),
            device.drive.contents().cache_counts().misses
        ),
        (8, 8)
    );
    let calls = device.server.chunks.calls();
    assert_eq!((calls.len(), &calls[0]), (1, &device.ids));
}

#[test]
fn peers_get_no_slices_of_drafts_or_deleted_files() {
    let device = Device::new(2, TIMEOUT);
    let filter = &BloomFilter::new(2, [0; 16]).to_bytes();
    let slices = |id: NodeId| {
        let node = device.drive.catalog().node(id).expect("the file exists");
        let file_id = SliceCipher::new(node.manifest_root().expect("the node is a file")).id();
        let request = SliceRequest {
            node: id,
            file_id,
            count: 2,
            filters: filter,
        };
        device
            .drive
            .fetcher()
            .expect("it is a device")
            .slices_for(&request)
            .map(|(_, ids)| ids)
    };
    assert_eq!(slices(device.file), Some(device.ids.clone()));
    let actor = Actor::new(Frontend::Mount, 0, 0, "");
    let (draft, _open) = device
        .mount
        .create(&actor, (ROOT, name("new")), 0o644, RDWR)
        .expect("it is created");
    device
        .mount
        .unlink(&actor, ROOT, &name("file"))
        .expect("the file is deleted");
    assert_eq!([slices(draft.id), slices(device.file)], [None, None]);
}

#[test]
fn a_read_waits_only_for_its_own_chunks() {
    let device = Device::new(40, TIMEOUT);
    device.server.chunks.hold(&device.ids[..1]);
    let slow = device.start_read(0, 1, ReadContext::default());
    assert_eq!(
        device.read(30).expect("the file arrives").concat(),
        noise(30, CHUNK_BYTES)
    );
    assert!(slow.try_recv().is_err(), "its chunk is still on the server");
    device.server.chunks.release();
    assert!(
        slow.recv_timeout(TIMEOUT)
            .expect("there is a response")
            .is_ok()
    );
}

#[test]
fn a_read_does_not_wait_for_the_pins_of_other_projects() {
    // These are more calls than there are threads for pins, so the last one never starts as a pin.
    let projects: Vec<Device> = (0..80).map(|_| Device::new(1, TIMEOUT)).collect();
    let deadline = Instant::now() + TIMEOUT;
    for project in &projects {
        project.server.chunks.hold(&project.ids);
        let fetcher = project.drive.fetcher().expect("it is a device");
        fetcher.pin(project.file).expect("the file is pinned");
        while fetcher.counts().queued_chunks == 0 {
            assert!(Instant::now() < deadline, "the pin reaches the planner");
            std::thread::yield_now();
        }
    }

    let last = projects.last().expect("there are projects");
    last.server.chunks.release();
    let read = last.read(0);
    for project in &projects {
        project.server.chunks.release();
    }
    assert_eq!(
        read.expect("the file arrives").concat(),
        noise(0, CHUNK_BYTES)
    );
}

#[test]
fn reads_complete_before_their_chunks_are_stored() {
    let device = Device::new(8, TIMEOUT);
    device.chunks.close_gate();
    for _ in 0..2 {
        assert_eq!(
            device.read(0).expect("the file arrives").concat(),
            noise(0, CHUNK_BYTES)
        );
    }
    device.chunks.wait_for_blocked_writer();
    assert_eq!(
        (device.chunks.size().0, device.server.chunks.sent()),
        (0, 1)
    );
    assert_eq!(
        device.local_bytes(),
        CHUNK_BYTES as u64,
        "a chunk that was read counts as local"
    );
    device.chunks.open_gate();
}

#[test]
fn storing_applies_backpressure_to_a_call() {
    let device = Device::new(8, TIMEOUT);
    device.chunks.close_gate();
    let full_read = device.start_read(0, 8, ReadContext::default());
    device.chunks.wait_for_blocked_writer();
    assert_eq!(
        device.server.chunks.sent(),
        1,
        "memory for chunks that are not stored is bounded"
    );
    device.chunks.open_gate();
    assert_eq!(
        full_read
            .recv_timeout(TIMEOUT)
            .expect("there is a response")
            .expect("the data is read")
            .concat()
            .len(),
        8 * CHUNK_BYTES
    );
}

#[test]
fn chunks_of_a_long_read_are_stored_in_batches() {
    // Chunks form a batch only if they arrive in quick succession.
    in_slow_motion(|_| {
        let started = Instant::now();
        let device = Device::new(60, TIMEOUT);
        let read = device
            .mount
            .read(device.handle, 0, 60 * CHUNK_BYTES)
            .expect("the file is read");
        assert!(
            read.concat()
                == (0..60)
                    .flat_map(|seed| noise(seed, CHUNK_BYTES))
                    .collect::<Vec<u8>>()
        );
        while device.chunks.size().0 < 60 {
            assert!(started.elapsed() < TIMEOUT, "all chunks are stored");
            std::thread::yield_now();
        }
        assert!(device.chunks.batched_puts.load(Ordering::Relaxed) > 0);
    });
}

#[test]
fn arrived_chunks_can_be_read_while_the_server_stalls() {
    // Unless they arrive slowly, the last ten of these chunks are held back to be stored with the
    // next chunk.
    const ARRIVED: usize = 27;
    let device = Device::new(32, TIMEOUT);
    device.server.chunks.hold(&device.ids[ARRIVED..]);
    let full_read = device.start_read(0, 32, ReadContext::default());
    let started = Instant::now();
    while device.local_bytes() < (ARRIVED * CHUNK_BYTES) as u64 {
        assert!(started.elapsed() < TIMEOUT, "the first chunks arrive");
        std::thread::yield_now();
    }
    // Read each chunk twice. After the first round, the fetch buffer has dropped most of them.
    for chunk in (0..ARRIVED).chain(0..ARRIVED) {
        let response = device
            .start_read(chunk, 1, ReadContext::default())
            .try_recv();
        let read = response
            .expect("the read does not wait")
            .expect("the data is read");
        assert!(read.concat() == noise(chunk as u64, CHUNK_BYTES));
    }
    device.server.chunks.release();
    assert!(
        full_read
            .recv_timeout(TIMEOUT)
            .expect("there is a response")
            .is_ok()
    );
}

#[test]
fn reads_need_no_space_on_the_disk() {
    let device = Device::new(8, TIMEOUT);
    device.chunks.full.store(true, Ordering::Release);
    for _ in 0..2 {
        let read = device
            .start_read(0, 8, ReadContext::default())
            .recv_timeout(TIMEOUT)
            .expect("there is a response");
        assert_eq!(
            read.expect("the data is read").concat().len(),
            8 * CHUNK_BYTES
        );
    }
    assert_eq!(
        (device.chunks.size().0, device.server.chunks.calls().len()),
        (0, 1)
    );
}

#[test]
fn small_copies_refer_only_to_chunks_on_the_device() {
    let device = Device::new(2, TIMEOUT);
    let actor = Actor::new(Frontend::Mount, 0, 0, "");
    let created = device
        .mount
        .create(&actor, (ROOT, name("copy")), 0o644, RDWR);
    let (_, copy) = created.expect("the file is created");
    let file_bytes = 2 * CHUNK_BYTES as u64;
    let copied = || {
        device
            .mount
            .copy_range(device.handle.at(0), copy.at(0), file_bytes)
    };
    assert_eq!(
        copied().expect_err("the content is on the server").kind(),
        ErrorKind::Unsupported
    );
    device
        .mount
        .read(device.handle, 0, 2 * CHUNK_BYTES)
        .expect("the file is read");
    let started = Instant::now();
    while device.chunks.size().0 < 2 {
        assert!(started.elapsed() < TIMEOUT, "both chunks are stored");
        std::thread::yield_now();
    }
    assert_eq!(copied().expect("the content is on the device"), file_bytes);
    device.mount.release(copy).expect("the copy is published");
}

#[test]
fn large_copies_refer_to_chunks_that_the_server_has_confirmed() {
    let device = Device::new(4, TIMEOUT);
    let actor = Actor::new(Frontend::Mount, 0, 0, "");
    let created = device
        .mount
        .create(&actor, (ROOT, name("copy")), 0o644, RDWR);
    let (_, copy) = created.expect("the file is created");
    let file_bytes = 4 * CHUNK_BYTES as u64;
    let copied = || {
        device
            .mount
            .copy_range(device.handle.at(0), copy.at(0), file_bytes)
            .map_err(|e| e.kind())
    };

    device.server.missing_chunks.lock().push(device.ids[3]);
    assert_eq!(
        copied(),
        Err(ErrorKind::Unsupported),
        "the chunk is purged, or only on a host device"
    );
    device.server.missing_chunks.lock().clear();
    device.server.is_read_only.store(true, Ordering::Relaxed);
    assert_eq!(
        copied(),
        Err(ErrorKind::Unsupported),
        "the copy could not be pushed"
    );
    device.server.is_read_only.store(false, Ordering::Relaxed);
    assert_eq!(copied(), Ok(file_bytes));
    assert_eq!(device.server.chunks.sent(), 0);

    // The server does not know the copy yet.
    device
        .server
        .chunk_files
        .lock()
        .extend(device.ids.iter().map(|id| (*id, ROOT)));
    let read = device
        .mount
        .read(copy, 3 * CHUNK_BYTES as u64, CHUNK_BYTES)
        .expect("the copy is read");
    assert!(read.concat() == noise(3, CHUNK_BYTES));
    device.mount.release(copy).expect("the copy is published");
}

#[test]
fn a_chunk_that_arrives_after_a_pause_is_fetched_once() {
    let device = Device::new(1, TIMEOUT);
    let fetcher = device.drive.fetcher().expect("the content is on a server");
    device.chunks.close_gate();
    let priority = Priority::new(5).expect("the priority is valid");
    fetcher
        .request_files(device.file, priority, None, None)
        .expect("the file is requested");
    device.chunks.wait_for_blocked_writer();
    fetcher.set_network_mode(NetworkMode::Metered);
    device.chunks.open_gate();
    let started = Instant::now();
    let state = || fetcher.report(ROOT).files[0].progress.state;
    while state() != TransferState::Completed {
        assert!(started.elapsed() < TIMEOUT, "the fetch completes");
        std::thread::yield_now();
    }
    assert_eq!(device.server.chunks.calls().len(), 1);
}

#[test]
fn a_restart_does_not_resume_requests_on_a_paused_or_metered_device() -> Result<()> {
    for mode in [NetworkMode::Paused, NetworkMode::Metered] {
        let device = Device::new(1, TIMEOUT);
        let fetcher = device.drive.fetcher().expect("the content is on a server");
        fetcher.set_network_mode(mode);
        let priority = Priority::new(5).expect("the priority is valid");
        fetcher.request_files(device.file, priority, None, None)?;

        let deps = DriveDeps {
            chunks: device.chunks.clone(),
            catalog: device.drive.shared_catalog(),
            clock: device.drive.clock().clone(),
            random: |bytes| bytes.fill(7),
        };
        let settings = fetch::FetchSettings { deadline: TIMEOUT };
        let restarted = Fetcher::start(device.server.clone(), &deps, settings, mode)?;

        let state = restarted.report(ROOT).files[0].progress.state;
        assert_eq!(state, TransferState::Paused);
        assert!(device.server.chunks.calls().is_empty());
    }
    Ok(())
}

#[test]
fn a_pin_waits_for_disk_space_and_resumes_by_itself() -> Result<()> {
    let device = Device::new(3, TIMEOUT);
    let fetcher = device.drive.fetcher().expect("the content is on a server");
    let started = Instant::now();
    device.chunks.full.store(true, Ordering::Release);
    fetcher.pin(device.file)?;
    while fetcher.failures().is_empty() {
        assert!(started.elapsed() < TIMEOUT, "the full disk is reported");
        std::thread::yield_now();
    }
    assert_eq!(fetcher.failures()[0].failure.kind, ErrorKind::NoSpace);

    device.chunks.full.store(false, Ordering::Release);
    while fetcher.has_unfinished() {
        assert!(started.elapsed() < TIMEOUT, "the pin completes");
        std::thread::yield_now();
    }
    assert_eq!(device.local_bytes(), 3 * CHUNK_BYTES as u64);
    Ok(())
}

#[test]
fn paused_requests_do_not_block_pinned_files() {
    let device = Device::new(1, TIMEOUT);
    device.server.chunks.hold(&device.ids);
    let fetcher = device.drive.fetcher().expect("the content is on a server");
    let catalog = device.drive.catalog();
    let content = catalog.node(device.file).expect("the file exists").content;
    (0..1000).for_each(|number| _ = create(catalog, &number.to_string(), content.clone()));
    let priority = Priority::new(5).expect("the priority is valid");
    fetcher
        .request_files(ROOT, priority, None, None)
        .expect("all files are requested");
    let paused = fetcher.command(FetchCommand::Pause, ROOT);
    assert_eq!(paused.expect("the files are paused"), 1001);
    let pinned = create(catalog, "pinned", content);
    assert_eq!(
        fetcher.pin(pinned).expect("the file is pinned"),
        PinOutcome::Fetching
    );
}

#[test]
fn panicking_callback_does_not_affect_other_reads() {
    let device = Device::new(12, TIMEOUT);
    // Panic more times than there are threads. Read backwards, so that nothing is read ahead.
    for chunk in (1..12_usize).rev() {
        let context = ReadContext::default();
        let offset = (chunk * CHUNK_BYTES) as u64;
        match device
            .mount
            .start_read(device.handle, offset, CHUNK_BYTES, context)
            .expect("the read starts")
        {
            StartedRead::Partial(read) => read.fetch_missing(|_| panic!("on purpose")),
            _ => panic!("the chunk is on the server"),
        }
    }
    assert_eq!(
        device.read(0).expect("the file arrives").concat(),
        noise(0, CHUNK_BYTES)
    );
}

#[test]
fn reads_fail_fast_after_a_timeout_until_the_server_responds() {
    let device = Device::new(40, Duration::from_secs(1));
    device.server.chunks.hold(&device.ids);
    assert_eq!(
        device.read(0).expect_err("the server is silent").kind(),
        ErrorKind::Unavailable
    );
    // Every 5 s, one read retries the server and waits for the result. On a busy machine, that may
    // be one of these reads.
    let started = Instant::now();
    let fails_at_once = |chunk| {
        let response = device.start_read(chunk, 1, ReadContext::default());
        let at_once = response.try_recv();
        let is_at_once = at_once.is_ok();
        let read = at_once
            .unwrap_or_else(|_| response.recv_timeout(TIMEOUT).expect("there is a response"));
        assert!(read.is_err(), "the server is silent");
        is_at_once
    };
    while ![0, 10, 39].into_iter().all(fails_at_once) {
        assert!(started.elapsed() < TIMEOUT, "the reads fail immediately");
    }
    device.server.chunks.release();
    let started = Instant::now();
    while device.read(39).is_err() {
        assert!(started.elapsed() < TIMEOUT, "the server responds again");
        std::thread::yield_now();
    }
}

/// Reports every thread as belonging to a killed process with the given name.
struct Killed(&'static str);

impl ProcessLookup for Killed {
    fn process(&self, thread: u32) -> Option<ReadingProcess> {
        Some(ReadingProcess {
            pid: thread,
            name: self.0.to_owned(),
            executable: None,
            is_thumbnailer: false,
        })
    }

    fn has_exited(&self, _: u32) -> bool {
        true
    }
}

#[test]
fn reads_of_killed_processes_are_canceled_early() {
    let device = Device::new(8, 100 * TIMEOUT);
    device.server.chunks.hold(&device.ids);
    let read = device.start_read(0, 1, ReadContext::new(7, &Killed("cat")));
    assert!(
        read.recv_timeout(TIMEOUT)
            .expect("there is a response")
            .is_err()
    );
}

#[test]
fn nothing_is_fetched_for_indexers() {
    let device = Device::new(8, TIMEOUT);
    let read = |context| {
        device
            .start_read(0, 1, context)
            .recv_timeout(TIMEOUT)
            .expect("there is a response")
    };
    let error =
        read(ReadContext::new(7, &Killed("updatedb"))).expect_err("the file is on the server");
    assert_eq!(
        (error.kind(), device.server.chunks.sent()),
        (ErrorKind::Denied, 0)
    );
    device.read(0).expect("the file arrives");
    read(ReadContext::new(7, &Killed("updatedb"))).expect("the chunk is on this device now");
}

#[test]
fn appending_does_not_need_the_existing_content() {
    let device = Device::new(1, Duration::from_millis(100));
    let small = device.server.chunks.add(Bytes::from_static(b"one\n"));
    device.server.chunks.hold(&[small, device.ids[0]]);
    let mut manifest = Manifest::default();
    manifest.push(small, 4);
    let content = NodeContent::File(
        manifest
            .to_root(|_, _| Ok(()))
            .expect("the manifest is valid"),
    );
    let todo = create(device.drive.catalog(), "todo", content);
    for (file, first, len) in [(todo, small, 4), (device.file, device.ids[0], CHUNK_BYTES)] {
        let actor = Actor::new(Frontend::Mount, 0, 0, "");
        let handle = device
            .mount
            .open(&actor, file, RDWR)
            .expect("the file is opened");
        device
            .mount
            .append(handle, b"two\n")
            .expect("the server is not needed");
        device.mount.flush(handle).expect("the file is published");
        let node = device.drive.catalog().node(file).expect("the file exists");
        let root = node.manifest_root().expect("the node is a file");
        assert_eq!(
            (root.size_bytes, root.extents[0].id),
            (len as u64 + 4, first)
        );
    }
}
