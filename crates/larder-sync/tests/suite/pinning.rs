//! Tests that pinned and requested files reach a device whatever goes wrong on the way, and that the
//! device knows whether they have.

use larder_core::{ChunkId, Error, Manifest, Name, NodeId, NodeKind, Result, Timestamp};
use larder_device_proto::RulesRecord;
use larder_drive::fetch::{FetchCommand, FetchSettings};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Frontend, Placements,
};
use larder_policy::NetworkMode;
use larder_policy::plan::Priority;
use larder_rest_proto::PinState;
use larder_store::catalog::Replace;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, KvCatalog, Op};
use larder_sync::{Mirror, Pinner, SyncDeps, catch_up};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;
/// Much longer than a test should take.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Device {
    pinner: Pinner,
    deps: SyncDeps,
    chunks: Arc<MemoryChunks>,
}

impl Device {
    fn open(server: &Arc<Server>) -> Result<Self> {
        let clock = Clock::manual(Timestamp(1));
        let store = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?;
        let mirror = Arc::new(Mirror::open(
            Arc::new(store),
            server.clone(),
            || Timestamp(1),
            1,
        )?);
        let placements = Arc::new(Placements::fixed(RulesRecord::default()));
        let chunks = Arc::<MemoryChunks>::default();
        let deps = DriveDeps {
            chunks: chunks.clone(),
            catalog: Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone())),
            clock,
            random: |bytes| bytes.fill(7),
        };

        let settings = FetchSettings { deadline: TIMEOUT };
        let fetcher = Fetcher::start(server.clone(), &deps, settings, NetworkMode::Online)?;
        let drive = Drive::open_remote(deps, DriveSettings::default(), fetcher, placements)?;
        let actor = Actor::new(Frontend::Api, 0, 0, "");
        let recovery_folder = Arc::new(|_| "Recovered".to_owned());
        Ok(Self {
            pinner: Pinner::start(drive.clone())?.expect("the drive has rules"),
            deps: SyncDeps::new(drive, mirror, server.clone(), actor, recovery_folder),
            chunks,
        })
    }

    fn fetcher(&self) -> &Fetcher {
        self.deps.drive.fetcher().expect("the drive is a mirror")
    }

    fn set_rules(&self, text: &str) -> Result<()> {
        let record = RulesRecord {
            text: text.to_owned(),
            ..RulesRecord::default()
        };
        let update = self.deps.drive.begin_rules_update();
        update.apply(&record, self.deps.mirror.local())
    }

    fn fetch_everything(&self) -> Result<()> {
        self.fetcher()
            .request_files(ROOT, Priority::new(5)?, None, None)?;
        Ok(())
    }

    fn has(&self, chunk: &ChunkId) -> bool {
        self.chunks.get(chunk).is_ok()
    }

    #[track_caller]
    fn wait_for(&self, state: PinState) {
        wait_until(|| self.pinner.state() == state);
    }
}

#[track_caller]
fn wait_until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out");
        thread::yield_now();
    }
}

/// Replaces the content of a file on the server, and returns its only chunk.
fn write(server: &Server, file: NodeId, text: &str) -> Result<ChunkId> {
    let chunk = server.chunks.add(text.to_owned().into());
    let mut manifest = Manifest::default();
    manifest.push(chunk, text.len() as u64);
    server.run(Op::SetContent {
        node: file,
        root: manifest.to_root(|_, _| Ok(()))?,
        mtime: Timestamp(1),
        interim: None,
        base: None,
    })?;
    Ok(chunk)
}

/// Creates a file whose content is its name.
fn create(server: &Server, folder: NodeId, name: &str) -> Result<ChunkId> {
    write(server, server.create(folder, name, NodeKind::File), name)
}

#[test]
fn unlistable_folder_does_not_delay_other_pins() -> Result<()> {
    let server = Server::new();
    let listed_folder = server.create(ROOT, "known", NodeKind::Folder);
    // The scan starts with the last folder, which is this one.
    let unlisted_folder = server.create(ROOT, "unknown", NodeKind::Folder);
    let listed = create(&server, listed_folder, "listed")?;
    let unlisted = create(&server, unlisted_folder, "unlisted")?;
    let device = Device::open(&server)?;
    for folder in [ROOT, listed_folder] {
        device.deps.mirror.list(folder, None, 9)?;
    }

    server.is_unreachable.store(true, Ordering::Relaxed);
    device.set_rules("pin /known\npin /unknown")?;
    wait_until(|| device.has(&listed) && !device.fetcher().has_unfinished());
    assert!(!device.pinner.state().is_settled());

    server.is_unreachable.store(false, Ordering::Relaxed);
    device.wait_for(PinState::Complete);
    assert!(device.has(&unlisted));
    Ok(())
}

#[test]
fn pins_and_fetches_report_an_error_and_resume_by_themselves() -> Result<()> {
    let errors: [fn() -> Error; 3] = [
        || Error::denied("a proxy says no"),
        || Error::invalid("a portal answers"),
        || Error::unavailable("the host is offline").hosted_elsewhere(),
    ];
    for error in errors {
        for is_pinned in [true, false] {
            let server = Server::new();
            let chunk = create(&server, ROOT, "file")?;
            *server.chunks.fault.lock() = Some(Box::new(move || Err(error())));
            let device = Device::open(&server)?;
            if is_pinned {
                device.set_rules("pin /file")?;
                device.wait_for(PinState::Blocked);
            } else {
                device.fetch_everything()?;
                wait_until(|| !device.fetcher().failures().is_empty());
            }
            assert_eq!(device.fetcher().failures()[0].failure, (&error()).into());

            *server.chunks.fault.lock() = None;
            wait_until(|| !device.fetcher().has_unfinished());
            assert!(device.has(&chunk) && device.fetcher().failures().is_empty());
        }
    }
    Ok(())
}

#[test]
fn a_lost_chunk_blocks_only_its_file_until_a_new_version_arrives() -> Result<()> {
    let server = Server::new();
    let file = server.create(ROOT, "lost", NodeKind::File);
    server.chunks.lose(&write(&server, file, "old")?);
    let other = create(&server, ROOT, "other")?;
    let device = Device::open(&server)?;
    device.set_rules("pin /")?;
    wait_until(|| {
        device.pinner.retry_now();
        device.pinner.state() == PinState::Blocked && device.has(&other)
    });

    let new = write(&server, file, "new")?;
    catch_up(&device.deps)?;
    device.wait_for(PinState::Complete);
    assert!(device.has(&new));
    Ok(())
}

#[test]
fn a_new_pin_or_version_is_never_complete_before_its_content_is_there() -> Result<()> {
    let server = Server::new();
    let device = Device::open(&server)?;
    for round in 0..50 {
        let name = format!("file{round}");
        let file = server.create(ROOT, &name, NodeKind::File);
        let first = write(&server, file, &name)?;
        // The pinned name is not the newest one.
        server.run(Op::Link {
            node: file,
            parent: ROOT,
            name: Name::new(format!("link{round}"))?,
        })?;
        catch_up(&device.deps)?;

        device.set_rules(&format!("pin /{name}"))?;
        device.wait_for(PinState::Complete);
        assert!(device.has(&first));

        let second = write(&server, file, &format!("new {name}"))?;
        catch_up(&device.deps)?;
        device.wait_for(PinState::Complete);
        assert!(device.has(&second));
    }
    Ok(())
}

#[test]
fn a_pin_may_have_more_files_than_the_queue_holds() -> Result<()> {
    // The planner holds the chunks of 8,192 files, and 1,000 more files wait for it.
    const QUEUED_FILES: usize = 9192;
    let server = Server::new();
    for number in 0..QUEUED_FILES + 100 {
        create(&server, ROOT, &number.to_string())?;
    }
    let device = Device::open(&server)?;
    device.fetcher().set_network_mode(NetworkMode::Metered);
    device.set_rules("pin /")?;
    wait_until(|| device.fetcher().counts().queued_chunks >= QUEUED_FILES - 1000);
    assert_eq!(device.pinner.state(), PinState::Fetching);

    device.fetcher().set_network_mode(NetworkMode::Online);
    wait_until(|| device.pinner.is_idle() && !device.fetcher().has_unfinished());
    assert_eq!(device.chunks.size().0, QUEUED_FILES + 100);
    Ok(())
}

#[test]
fn canceling_ends_a_fetch_but_not_a_pin() -> Result<()> {
    let server = Server::new();
    let pinned = create(&server, ROOT, "pinned")?;
    let other = create(&server, ROOT, "other")?;
    let device = Device::open(&server)?;
    device.fetcher().set_network_mode(NetworkMode::Metered);
    device.fetch_everything()?;
    device.set_rules("pin /pinned")?;
    device.wait_for(PinState::Fetching);

    assert_eq!(device.fetcher().command(FetchCommand::Cancel, ROOT)?, 2);
    assert_eq!(device.fetcher().command(FetchCommand::Cancel, ROOT)?, 0);
    device.fetcher().set_network_mode(NetworkMode::Online);
    device.wait_for(PinState::Complete);
    assert!(device.has(&pinned) && !device.has(&other));
    Ok(())
}

#[test]
fn a_fetch_survives_a_rename_and_ends_when_its_file_is_deleted() -> Result<()> {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    create(&server, folder, "inside")?;
    create(&server, ROOT, "deleted")?;
    create(&server, ROOT, "moved")?;
    let device = Device::open(&server)?;
    device.fetcher().set_network_mode(NetworkMode::Metered);
    device.fetch_everything()?;
    let rename = |from: &str, parent| {
        server.run(Op::Rename {
            from: (ROOT, Name::new(from)?),
            to: (parent, Name::new("renamed")?),
            replace: Replace::Nothing,
        })
    };
    let wait_for_fetches = |count| -> Result<()> {
        catch_up(&device.deps)?;
        wait_until(|| device.fetcher().unfinished().len() == count);
        Ok(())
    };

    rename("moved", ROOT)?;
    server.remove(ROOT, "deleted");
    wait_for_fetches(2)?;
    server.remove(ROOT, "folder");
    wait_for_fetches(1)?;
    server.remove(ROOT, "renamed");
    wait_for_fetches(0)?;
    assert!(device.fetcher().failures().is_empty());
    Ok(())
}
