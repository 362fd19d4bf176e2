//! Tests which changes reach the server during a long upload.

use super::salvage::Device;
use larder_core::{ChunkId, Location, Manifest, ManifestRoot, Name, NodeContent, NodeId, NodeKind};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::memory::MemoryChunks;
use larder_store::{Catalog, ChunkStore, Op};
use larder_sync::{StepOutcome, Uploader};
use larder_testkit::{Random, Request, Server};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub const LARGE_BYTES: usize = 8 << 20;

/// A device on which each upload request takes a second.
pub struct SlowDevice {
    pub server: Arc<Server>,
    pub device: Device,
    chunks: Arc<MemoryChunks>,
    pub uploader: Uploader,
    pub now: Instant,
    random: Random,
}

impl SlowDevice {
    /// Creates a device that has sent a small file at each of the `paths`.
    pub fn new(paths: &[&str]) -> Self {
        let server = Server::new();
        server.stores_chunks.store(true, Ordering::Relaxed);
        let chunks = Arc::default();
        let device = Device::new(&server, &chunks);
        let clock = device.clock.clone();
        *server.fault.lock() = Some(Box::new(move |request| {
            if let Request::Chunks = request {
                clock.advance(1_000_000_000);
            }
            Ok(())
        }));

        let now = Instant::now();
        let mut device = Self {
            uploader: device.uploader(now),
            server,
            device,
            chunks,
            now,
            random: Random::new(1),
        };
        for path in paths {
            device.save(path, 10);
        }
        device.finish();
        device
    }

    /// Returns the location of `path`, and creates its folders.
    pub fn locate(&self, path: &str) -> Location {
        let (parent, name) = match path.rsplit_once('/') {
            Some((folder, name)) => (self.find_or_create(folder, NodeKind::Folder), name),
            None => (NodeId::ROOT, path),
        };
        (parent, Name::new(name).expect("the name is valid"))
    }

    pub fn find_or_create(&self, path: &str, kind: NodeKind) -> NodeId {
        let (parent, name) = self.locate(path);
        let mirror = &self.device.deps.mirror;
        if let Ok(node) = mirror.lookup(parent, &name) {
            return node.id;
        }

        let id = mirror.new_id().expect("an id is reserved");
        let content = match kind {
            NodeKind::File => NodeContent::File(ManifestRoot::default()),
            _ => NodeContent::None,
        };
        let node = Box::new(NewNode {
            id,
            kind,
            mode: 0o755,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        });
        self.device.commit(Op::Create { parent, name, node });
        id
    }

    pub fn save(&mut self, path: &str, bytes: usize) {
        let mut manifest = Manifest::default();
        for body in self.random.bytes(bytes).chunks(256 << 10) {
            let id = ChunkId::from_body(body);
            self.chunks
                .put(&self.chunks.lease(), &id, body)
                .expect("the chunk is stored");
            manifest.push(id, body.len() as u64);
        }
        let root = manifest.to_root(|_, _| Ok(())).expect("it is valid");
        self.device
            .write(self.find_or_create(path, NodeKind::File), &root);
    }

    pub fn rename(&self, from: &str, to: &str) {
        self.device.commit(Op::Rename {
            from: self.locate(from),
            to: self.locate(to),
            replace: Replace::Posix,
        });
    }

    pub fn remove(&self, path: &str) {
        let (parent, name) = self.locate(path);
        self.device.commit(Op::Unlink {
            parent,
            name,
            mode: Unlink::File,
        });
    }

    pub fn step(&mut self) -> StepOutcome {
        self.now += Duration::from_secs(600);
        self.uploader.step(self.now)
    }

    pub fn finish(&mut self) {
        assert!((0..20).any(|_| matches!(self.step(), StepOutcome::Idle)));
    }

    pub fn sizes_on_server<const N: usize>(&self, paths: [&str; N]) -> [Option<usize>; N] {
        paths.map(|path| {
            let (parent, name) = self.locate(path);
            let node = self.server.catalog.lookup(parent, &name).ok()?;
            Some(node.size_bytes() as usize)
        })
    }
}

#[test]
fn saves_moves_and_deletions_overtake_a_video_even_in_its_folder() {
    let mut device = SlowDevice::new(&["a/letter", "a/moved", "b/deleted"]);
    device.save("a/video.mp4", LARGE_BYTES);
    device.save("a/letter", 3);
    device.step();
    assert_eq!(
        device.sizes_on_server(["a/video.mp4", "a/letter"]),
        [None, Some(3)]
    );

    device.rename("a/moved", "b/moved");
    device.remove("b/deleted");
    device.step();
    assert_eq!(
        device.sizes_on_server(["a/video.mp4", "b/moved", "b/deleted"]),
        [None, Some(10), None]
    );

    device.finish();
    assert_eq!(device.sizes_on_server(["a/video.mp4"]), [Some(LARGE_BYTES)]);
    assert_eq!(
        device.uploader.sent_bytes(),
        LARGE_BYTES as u64 + 33,
        "nothing is sent twice"
    );
}

#[test]
fn renaming_a_video_during_its_upload_holds_up_nothing_else() {
    let mut device = SlowDevice::new(&["a/letter", "b/letter"]);
    device.save("a/video.mp4", LARGE_BYTES);
    device.save("a/letter", 2);
    device.step();

    device.rename("a/video.mp4", "b/holiday.mp4");
    device.save("a/letter", 3);
    device.save("b/letter", 4);
    device.step();
    let videos = ["a/video.mp4", "b/holiday.mp4"];
    assert_eq!(device.sizes_on_server(videos), [None, None]);
    assert_eq!(
        device.sizes_on_server(["a/letter", "b/letter"]),
        [Some(3), Some(4)]
    );

    device.finish();
    assert_eq!(device.sizes_on_server(videos), [None, Some(LARGE_BYTES)]);
}

#[test]
fn a_repository_arrives_as_a_whole_while_other_folders_go_ahead() {
    let repository = [
        "code/.git/objects/ab/loose",
        "code/.git/refs/main",
        "code/.git/objects/pack/new.pack",
    ];
    let [loose, branch, pack] = repository;
    let mut device = SlowDevice::new(&[loose, branch, "docs/letter"]);
    device.remove(loose);
    device.save(pack, LARGE_BYTES);
    device.save(branch, 41);
    device.save("docs/letter", 3);

    device.step();
    assert_eq!(device.sizes_on_server(["docs/letter"]), [Some(3)]);
    assert_eq!(
        device.sizes_on_server(repository),
        [Some(10), Some(10), None]
    );
    device.step();
    assert_eq!(
        device.sizes_on_server(repository),
        [None, Some(41), Some(LARGE_BYTES)]
    );
}

#[test]
fn a_save_of_a_large_file_is_not_split() {
    for written_as in ["a/video.mp4", "a/temporary.mp4"] {
        let mut device = SlowDevice::new(&["a/video.mp4", "b/letter"]);
        device.rename("a/video.mp4", "a/backup");
        device.save(written_as, LARGE_BYTES);
        device.rename(written_as, "a/video.mp4");
        device.save("b/new", 3);
        device.rename("b/new", "b/letter");

        device.step();
        assert_eq!(
            device.sizes_on_server(["a/video.mp4", "a/backup", "b/letter"]),
            [Some(10), None, Some(3)]
        );
    }
}

#[test]
fn a_lost_response_to_overtaking_changes_causes_no_conflict() {
    let mut device = SlowDevice::new(&["letter"]);
    device.save("video.mp4", LARGE_BYTES);
    device.save("letter", 3);
    device.server.loses_response.store(true, Ordering::Relaxed);
    assert!(matches!(device.step(), StepOutcome::Failed(..)));

    device.save("letter", 4);
    device.finish();
    assert_eq!(
        device.sizes_on_server(["video.mp4", "letter"]),
        [Some(LARGE_BYTES), Some(4)]
    );
    assert_eq!(
        device
            .device
            .deps
            .mirror
            .conflicts()
            .expect("they are readable"),
        []
    );
}

#[test]
fn the_source_of_a_copy_by_reference_is_not_deleted_ahead_of_the_copy() {
    let mut device = SlowDevice::new(&["c/letter"]);
    let mut manifest = Manifest::default();
    manifest.push(device.server.chunks.add(vec![1; 1 << 20].into()), 1 << 20);
    let online_only = manifest.to_root(|_, _| Ok(())).expect("it is valid");
    let source = device.find_or_create("b/source", NodeKind::File);
    device.device.write(source, &online_only);
    device.finish();

    device.save("a/large", LARGE_BYTES);
    let copy = device.find_or_create("a/copy", NodeKind::File);
    device.device.write(copy, &online_only);
    device.remove("b/source");
    device.save("c/letter", 3);
    device.step();
    assert_eq!(
        device.sizes_on_server(["a/copy", "b/source", "c/letter"]),
        [None, Some(1 << 20), Some(3)]
    );
}

#[test]
fn deleting_a_new_video_cancels_its_upload_after_it_was_overtaken() {
    let mut device = SlowDevice::new(&["letter"]);
    device.save("video.mp4", LARGE_BYTES);
    for path in ["new", "letter"] {
        device.save(path, 3);
        device.step();
    }

    device.remove("video.mp4");
    device.finish();
    assert!(device.uploader.sent_bytes() < LARGE_BYTES as u64 / 2);
}
