//! Reads of files whose content is at a server.

use super::faults::FaultyChunks;
use super::name;
use super::world::{RDONLY, RDWR, ROOT, noise};
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Manifest, NodeContent, NodeId, NodeKind, Result, Timestamp};
use larder_drive::fetch::{self, FetchOrder, Program, ReadContext, Threads};
use larder_drive::{
    Actor, Clock, Door, Drive, DriveParts, DriveSettings, Fetch, FilteredCatalog, Handle, Mount, Pinned,
    Placements, StartedRead,
};
use larder_policy::peers::Summary;
use larder_policy::plan::Priority;
use larder_policy::{TransferScope, TransferState};
use larder_protocol::{RulesRecord, SealedFile, SliceRequest};
use larder_store::catalog::NewNode;
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 100_000;
/// More than any of these tests takes.
const LONG: Duration = Duration::from_secs(60);

/// A device with an open file of which it has nothing.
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

/// Creates a file in the root of what the device knows.
fn create(known: &dyn Catalog, text: &str, content: NodeContent) -> NodeId {
    let id = known.new_id().expect("an id is reserved");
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
    let ops = vec![Op::Create { parent: ROOT, name: name(text), node }];
    let at = Timestamp(1);
    known
        .commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process })
        .expect("the change is committed");
    id
}

impl Device {
    /// Opens a file of `count` chunks. Reads end after `deadline`.
    fn new(count: u64, deadline: Duration) -> Self {
        let server = Server::new();
        let clock = Clock::manual(Timestamp(1));
        let chunks = Arc::<FaultyChunks>::default();
        let mut manifest = Manifest::default();
        let add = |seed| server.chunks.add(noise(seed, CHUNK_BYTES).into());
        let ids: Vec<ChunkId> = (0..count).map(add).collect();
        ids.iter().for_each(|id| manifest.push(*id, CHUNK_BYTES as u64));
        let content = NodeContent::File(manifest.to_head(|_, _| Ok(())).expect("the manifest is valid"));
        let known = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let id = create(&known, "file", content);

        let placements = Arc::new(Placements::fixed(RulesRecord::default()));
        let catalog = Arc::new(FilteredCatalog::new(Arc::new(known), placements.clone()));
        let parts = || DriveParts {
            chunks: chunks.clone(),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let settings = fetch::FetchSettings { deadline, pause_holds_readers: false };
        let fetch = Fetch::start(server.clone(), &parts(), settings).expect("threads start");
        let drive =
            Drive::open_remote(parts(), DriveSettings::default(), fetch, placements).expect("drive opens");
        let mount = drive.mount();
        let handle = mount.open(&Actor::new(Door::Mount, 0, 0, ""), id, RDONLY).expect("the file is opened");
        Self { server, chunks, drive, mount, file: id, handle, ids }
    }

    /// Starts to read `count` chunks from the chunk `first` on. The result arrives in the channel.
    fn start(&self, first: usize, count: usize, context: ReadContext) -> Receiver<Result<Vec<Bytes>>> {
        let (sender, receiver) = channel();
        let offset = (first * CHUNK_BYTES) as u64;
        match self
            .mount
            .start_read(self.handle, offset, count * CHUNK_BYTES, context)
            .expect("the read starts")
        {
            StartedRead::Done(pieces) => sender.send(Ok(pieces)).expect("received below"),
            StartedRead::Partial(read) => read.fetch(context, move |pieces| _ = sender.send(pieces)),
            StartedRead::Blocked => panic!("the manifest is on this device"),
        }
        receiver
    }

    /// Returns how many bytes of the file are on the device.
    fn here(&self) -> u64 {
        let node = self.drive.catalog().node(self.file).expect("the file exists");
        self.drive.contents().residency(&node).expect("the index is readable").bytes
    }

    /// Reads one chunk.
    fn read(&self, chunk: usize) -> Result<Vec<Bytes>> {
        self.start(chunk, 1, ReadContext::default()).recv_timeout(LONG).expect("there is an answer")
    }
}

#[test]
fn each_missing_chunk_is_looked_up_and_requested_once() {
    let device = Device::new(8, LONG);
    let read = device.mount.read(device.handle, 0, 8 * CHUNK_BYTES).expect("the file is read").concat();
    assert!(read == (0..8).flat_map(|seed| noise(seed, CHUNK_BYTES)).collect::<Vec<u8>>());
    assert_eq!(
        (device.chunks.gets.load(Ordering::Relaxed), device.drive.contents().cache_counts().misses),
        (8, 8)
    );
    let calls = device.server.chunks.calls();
    assert_eq!((calls.len(), &calls[0]), (1, &device.ids));
}

#[test]
fn no_neighbour_learns_of_a_draft_or_a_deleted_file() {
    let device = Device::new(2, LONG);
    let summary = &Summary::new(2, [0; 16]).to_bytes();
    let slices = |of: NodeId| {
        let node = device.drive.catalog().node(of).expect("the file exists");
        let file_id = SealedFile::new(node.head().expect("the node is a file")).id();
        let request = SliceRequest { of, file_id, count: 2, summary };
        device.drive.fetching().expect("it is a device").slices_for(&request).map(|(_, ids)| ids)
    };
    assert_eq!(slices(device.file), Some(device.ids.clone()));
    let actor = Actor::new(Door::Mount, 0, 0, "");
    let (draft, _open) = device.mount.create(&actor, (ROOT, name("new")), 0o644, RDWR).expect("it is made");
    device.mount.unlink(&actor, ROOT, &name("file")).expect("the file is deleted");
    assert_eq!([slices(draft.id), slices(device.file)], [None, None]);
}

#[test]
fn a_read_waits_only_for_its_own_chunks() {
    let device = Device::new(40, LONG);
    device.server.chunks.hold(&device.ids[..1]);
    let slow = device.start(0, 1, ReadContext::default());
    assert_eq!(device.read(30).expect("the file arrives").concat(), noise(30, CHUNK_BYTES));
    assert!(slow.try_recv().is_err(), "its chunk is still at the server");
    device.server.chunks.release();
    assert!(slow.recv_timeout(LONG).expect("there is an answer").is_ok());
}

#[test]
fn reads_are_answered_before_their_chunks_are_stored() {
    let device = Device::new(8, LONG);
    device.chunks.close_gate();
    for _ in 0..2 {
        assert_eq!(device.read(0).expect("the file arrives").concat(), noise(0, CHUNK_BYTES));
    }
    device.chunks.wait_for_blocked_writer();
    assert_eq!((device.chunks.size().0, device.server.chunks.sent()), (0, 1));
    assert_eq!(device.here(), CHUNK_BYTES as u64, "what was read counts as being here");
    device.chunks.open_gate();
}

#[test]
fn a_call_goes_on_only_when_its_last_chunk_is_stored() {
    let device = Device::new(8, LONG);
    device.chunks.close_gate();
    let all = device.start(0, 8, ReadContext::default());
    device.chunks.wait_for_blocked_writer();
    assert_eq!(device.server.chunks.sent(), 1, "memory for chunks that are not stored is bounded");
    device.chunks.open_gate();
    assert_eq!(
        all.recv_timeout(LONG).expect("there is an answer").expect("the data is read").concat().len(),
        8 * CHUNK_BYTES
    );
}

#[test]
fn chunks_of_a_long_read_are_stored_together() {
    let begun = Instant::now();
    let mut together = 0;
    // On a busy machine, they may not follow one another quickly at first.
    while together == 0 {
        let device = Device::new(60, LONG);
        let read = device.mount.read(device.handle, 0, 60 * CHUNK_BYTES).expect("the file is read");
        assert!(read.concat() == (0..60).flat_map(|seed| noise(seed, CHUNK_BYTES)).collect::<Vec<u8>>());
        while device.chunks.size().0 < 60 {
            assert!(begun.elapsed() < LONG, "all chunks are stored");
            std::thread::yield_now();
        }
        together = device.chunks.together.load(Ordering::Relaxed);
        assert!(begun.elapsed() < LONG, "chunks are stored together");
    }
}

#[test]
fn arrived_chunks_can_be_read_while_the_server_stalls() {
    // The last ten of them wait for the next one before they are stored, unless they arrive slowly.
    const ARRIVED: usize = 27;
    let device = Device::new(32, LONG);
    device.server.chunks.hold(&device.ids[ARRIVED..]);
    let all = device.start(0, 32, ReadContext::default());
    let begun = Instant::now();
    while device.here() < (ARRIVED * CHUNK_BYTES) as u64 {
        assert!(begun.elapsed() < LONG, "the first chunks arrive");
        std::thread::yield_now();
    }
    // After the first round, the buffer for unread chunks has dropped most of them.
    for chunk in (0..ARRIVED).chain(0..ARRIVED) {
        let answer = device.start(chunk, 1, ReadContext::default()).try_recv();
        let read = answer.expect("the read does not wait").expect("the data is read");
        assert!(read.concat() == noise(chunk as u64, CHUNK_BYTES));
    }
    device.server.chunks.release();
    assert!(all.recv_timeout(LONG).expect("there is an answer").is_ok());
}

#[test]
fn reads_need_no_space_on_the_disk() {
    let device = Device::new(8, LONG);
    device.chunks.full.store(true, Ordering::Release);
    for _ in 0..2 {
        let read = device.start(0, 8, ReadContext::default()).recv_timeout(LONG).expect("there is an answer");
        assert_eq!(read.expect("the data is read").concat().len(), 8 * CHUNK_BYTES);
    }
    assert_eq!((device.chunks.size().0, device.server.chunks.calls().len()), (0, 1));
}

#[test]
fn copies_refer_only_to_chunks_on_the_device() {
    let device = Device::new(2, LONG);
    let actor = Actor::new(Door::Mount, 0, 0, "");
    let made = device.mount.create(&actor, (ROOT, name("copy")), 0o644, RDWR);
    let (_, copy) = made.expect("the file is created");
    let all = 2 * CHUNK_BYTES as u64;
    let copied = || device.mount.copy_range(device.handle.at(0), copy.at(0), all);
    // The server does not know the copy, and so would send none of its chunks.
    assert_eq!(copied().expect_err("the content is at the server").kind(), ErrorKind::Unsupported);
    device.mount.read(device.handle, 0, 2 * CHUNK_BYTES).expect("the file is read");
    let begun = Instant::now();
    while device.chunks.size().0 < 2 {
        assert!(begun.elapsed() < LONG, "both chunks are stored");
        std::thread::yield_now();
    }
    assert_eq!(copied().expect("the content is on the device"), all);
    device.mount.release(copy).expect("the copy is published");
}

#[test]
fn a_chunk_that_arrives_after_a_pause_is_fetched_once() {
    let device = Device::new(1, LONG);
    let fetches = device.drive.fetching().expect("the content is at a server");
    device.chunks.close_gate();
    let priority = Priority::new(5).expect("the priority is valid");
    fetches.ask(device.file, priority, None, None).expect("the file is requested");
    device.chunks.wait_for_blocked_writer();
    fetches.order(FetchOrder::Pause, TransferScope::All).expect("everything is paused");
    device.chunks.open_gate();
    let begun = Instant::now();
    let state = || fetches.report(ROOT).files[0].progress.state;
    while state() != TransferState::Completed {
        assert!(begun.elapsed() < LONG, "the file does not lack anything");
        std::thread::yield_now();
    }
    assert_eq!(device.server.chunks.calls().len(), 1);
}

#[test]
fn paused_requests_hold_up_no_pinned_file() {
    let device = Device::new(1, LONG);
    device.server.chunks.hold(&device.ids);
    let fetches = device.drive.fetching().expect("the content is at a server");
    let catalog = device.drive.catalog();
    let content = catalog.node(device.file).expect("the file exists").content;
    (0..1000).for_each(|number| _ = create(catalog, &number.to_string(), content.clone()));
    let priority = Priority::new(5).expect("the priority is valid");
    fetches.ask(ROOT, priority, None, None).expect("all files are requested");
    let paused = fetches.order(FetchOrder::Pause, TransferScope::Only(ROOT));
    assert_eq!(paused.expect("the files are paused"), 1001);
    let pinned = create(catalog, "pinned", content);
    assert_eq!(fetches.pin(pinned).expect("the index is readable"), Pinned::Coming);
}

#[test]
fn a_panic_in_an_answer_stops_no_other_read() {
    let device = Device::new(12, LONG);
    // More panics than threads, and backwards, so that nothing is fetched ahead.
    for chunk in (1..12_usize).rev() {
        let context = ReadContext::default();
        let offset = (chunk * CHUNK_BYTES) as u64;
        match device.mount.start_read(device.handle, offset, CHUNK_BYTES, context).expect("the read starts") {
            StartedRead::Partial(read) => read.fetch(context, |_| panic!("on purpose")),
            _ => panic!("the chunk is at the server"),
        }
    }
    assert_eq!(device.read(0).expect("the file arrives").concat(), noise(0, CHUNK_BYTES));
}

#[test]
fn after_a_timeout_reads_fail_at_once_until_the_server_responds() {
    let device = Device::new(40, Duration::from_secs(1));
    device.server.chunks.hold(&device.ids);
    assert_eq!(device.read(0).expect_err("the server is silent").kind(), ErrorKind::Unavailable);
    // One read in 5 s asks the server again, and waits for that. On a busy machine, it may be one of these.
    let begun = Instant::now();
    let fails_at_once = |chunk| {
        let answer = device.start(chunk, 1, ReadContext::default());
        let at_once = answer.try_recv();
        let is_at_once = at_once.is_ok();
        let read = at_once.unwrap_or_else(|_| answer.recv_timeout(LONG).expect("there is an answer"));
        assert!(read.is_err(), "the server is silent");
        is_at_once
    };
    while ![0, 10, 39].into_iter().all(fails_at_once) {
        assert!(begun.elapsed() < LONG, "the answers do not wait");
    }
    device.server.chunks.release();
    let begun = Instant::now();
    while device.read(39).is_err() {
        assert!(begun.elapsed() < LONG, "the server responds again");
        std::thread::yield_now();
    }
}

/// Threads of one process, which was killed.
struct Killed(&'static str);

impl Threads for Killed {
    fn program(&self, thread: u32) -> Option<Program> {
        Some(Program { pid: thread, name: self.0.to_owned(), file: None })
    }

    fn has_ended(&self, _: u32) -> bool {
        true
    }
}

#[test]
fn reads_of_killed_programs_end_before_their_deadline() {
    let device = Device::new(8, 100 * LONG);
    device.server.chunks.hold(&device.ids);
    let read = device.start(0, 1, ReadContext::new(7, &Killed("cat")));
    assert!(read.recv_timeout(LONG).expect("there is an answer").is_err());
}

#[test]
fn nothing_is_fetched_for_indexers() {
    let device = Device::new(8, LONG);
    let read = |context| device.start(0, 1, context).recv_timeout(LONG).expect("there is an answer");
    let error = read(ReadContext::new(7, &Killed("updatedb"))).expect_err("the file is at the server");
    assert_eq!((error.kind(), device.server.chunks.sent()), (ErrorKind::Denied, 0));
    device.read(0).expect("the file arrives");
    read(ReadContext::new(7, &Killed("updatedb"))).expect("the chunk is on this device now");
}

#[test]
fn appending_needs_no_former_content() {
    let device = Device::new(1, Duration::from_millis(100));
    let small = device.server.chunks.add(Bytes::from_static(b"one\n"));
    device.server.chunks.hold(&[small, device.ids[0]]);
    let mut manifest = Manifest::default();
    manifest.push(small, 4);
    let content = NodeContent::File(manifest.to_head(|_, _| Ok(())).expect("the manifest is valid"));
    let todo = create(device.drive.catalog(), "todo", content);
    for (file, first, len) in [(todo, small, 4), (device.file, device.ids[0], CHUNK_BYTES)] {
        let actor = Actor::new(Door::Mount, 0, 0, "");
        let handle = device.mount.open(&actor, file, RDWR).expect("the file is opened");
        device.mount.append(handle, b"two\n").expect("the server is not needed");
        device.mount.flush(handle).expect("the file is published");
        let node = device.drive.catalog().node(file).expect("the file exists");
        let head = node.head().expect("the node is a file");
        assert_eq!((head.size_bytes, head.extents[0].id), (len as u64 + 4, first));
    }
}
