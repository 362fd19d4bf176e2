//! Tests listing and pausing single uploads, and ending them by deleting the file.

use super::overtaking::{LARGE_BYTES, SlowDevice};
use larder_core::{DAY_NS, ErrorKind, MINUTE_NS, Manifest, NodeId, NodeKind, Result};
use larder_drive::desktop_trash::{Trash, TrashItem};
use larder_store::Op;
use larder_sync::SyncDeps;
use larder_sync::UploadState::{self, BehindPaused, Paused};
use larder_testkit::Request;
use std::sync::atomic::{AtomicBool, Ordering};

/// The size of an upload's first request.
const REQUEST_BYTES: u64 = 1 << 20;

impl SlowDevice {
    fn id(&self, path: &str) -> NodeId {
        self.find_or_create(path, NodeKind::File)
    }

    fn pause(&self, path: &str) -> Result<()> {
        self.uploader.uploads.pause(self.id(path))
    }

    fn resume(&self, path: &str) -> Result<()> {
        self.uploader.uploads.resume(self.id(path))
    }

    fn states(&self) -> Result<Vec<UploadState>> {
        let files = self.uploader.uploads.list(NodeId::ROOT)?;
        Ok(files.iter().map(|file| file.state).collect())
    }

    fn trash(&self, path: &str) -> TrashItem {
        let deps = &self.device.deps;
        let entry = deps.drive.mount().trash(&deps.actor, self.locate(path));
        entry.expect("it is trashed")
    }

    /// Trashes `path` during the next upload request.
    fn trash_during_upload(&self, path: &str) {
        let at = self.locate(path);
        self.run_during_upload(move |deps| {
            deps.drive.mount().trash(&deps.actor, at.clone()).map(drop)
        });
    }

    fn restore_trash(&self) -> Result<()> {
        let SyncDeps { drive, actor, .. } = &self.device.deps;
        for entry in Trash::of(drive).entries(actor.uid)? {
            let to = entry.location.clone();
            drive
                .mount()
                .restore_trashed(actor, &entry, to, false, &mut Vec::new())?;
        }
        Ok(())
    }

    /// Starts a new uploader, for which all entries count as claimed.
    fn restart(&mut self) -> Result<()> {
        self.device.deps.mirror.claim_from(0, 1000)?;
        self.uploader = self.device.uploader(self.now);
        Ok(())
    }

    /// Commits `op` during the next upload request, which lasts long enough for a version.
    fn during_upload(&self, op: Op) {
        self.run_during_upload(move |deps| {
            let durability = larder_store::Durability::Process;
            deps.drive
                .commit(&deps.actor, Vec::new(), vec![op.clone()], durability)
                .map(drop)
        });
    }

    fn run_during_upload(&self, change: impl Fn(&SyncDeps) -> Result<()> + Send + Sync + 'static) {
        let (deps, clock) = (self.device.deps.clone(), self.device.clock.clone());
        let is_done = AtomicBool::new(false);
        *self.server.fault.lock() = Some(Box::new(move |request| {
            if matches!(request, Request::Chunks) && !is_done.swap(true, Ordering::Relaxed) {
                clock.advance(2 * MINUTE_NS);
                change(&deps)?;
            }
            Ok(())
        }));
    }

    fn remove_during_upload(&self, path: &str) {
        let (parent, name) = self.locate(path);
        let mode = larder_store::catalog::Unlink::File;
        self.during_upload(Op::Unlink { parent, name, mode });
    }

    fn rename_during_upload(&self, from: &str, to: &str) {
        self.during_upload(Op::Rename {
            from: self.locate(from),
            to: self.locate(to),
            replace: larder_store::catalog::Replace::Posix,
        });
    }
}

#[test]
fn a_paused_upload_continues_where_it_stopped() -> Result<()> {
    let mut device = SlowDevice::new(&["later/letter"]);
    device.pause("later")?;
    device.save("video.mp4", LARGE_BYTES);
    device.rename_during_upload("video.mp4", "later/video.mp4");
    device.finish();

    device.restart()?;
    device.finish();
    let file = &device.uploader.uploads.list(NodeId::ROOT)?[0];
    assert_eq!(
        (file.state, file.done_bytes, file.total_bytes),
        (Paused, REQUEST_BYTES, LARGE_BYTES as u64)
    );
    assert!(device.uploader.uploads.pause_reason()?.is_some());
    let refused = device
        .resume("later/video.mp4")
        .map_err(|error| error.kind());
    assert_eq!(refused, Err(ErrorKind::Conflict));

    device.resume("later")?;
    assert_eq!(device.uploader.uploads.pause_reason()?, None);
    device.finish();
    assert_eq!(device.states()?, []);
    assert_eq!(
        device.uploader.sent_bytes(),
        LARGE_BYTES as u64 - REQUEST_BYTES
    );
    Ok(())
}

#[test]
fn a_paused_video_holds_up_nothing_else() -> Result<()> {
    let mut device = SlowDevice::new(&["a/letter"]);
    device.save("a/video.mp4", LARGE_BYTES);
    device.pause("a/video.mp4")?;
    device.rename("a", "b");
    device.restart()?;
    device.rename("b/video.mp4", "b/holiday.mp4");
    device.save("b/large", LARGE_BYTES);
    device.rename("b/large", "b/letter");

    device.finish();
    assert_eq!(
        device.sizes_on_server(["a", "b/holiday.mp4", "b/letter"]),
        [None, None, Some(LARGE_BYTES)]
    );
    Ok(())
}

#[test]
fn a_repository_waits_for_its_paused_pack() -> Result<()> {
    let mut device = SlowDevice::new(&["code/loose", "code/refs/main"]);
    device.remove("code/loose");
    device.save("code/new.pack", LARGE_BYTES);
    device.save("code/refs/main", 41);
    device.save("code/photo.jpg", 5);
    device.save("docs/letter", 3);
    device.pause("code/new.pack")?;

    device.finish();
    assert_eq!(device.states()?, [Paused, BehindPaused]);
    assert_eq!(
        device.sizes_on_server([
            "code/loose",
            "code/refs/main",
            "code/photo.jpg",
            "docs/letter"
        ]),
        [10, 10, 5, 3].map(Some)
    );
    Ok(())
}

#[test]
fn a_pause_survives_every_way_of_saving() -> Result<()> {
    let mut device = SlowDevice::new(&["a/text"]);
    device.pause("a/text")?;
    for bytes in 1..=4 {
        if bytes % 2 == 0 {
            device.rename("a/text", "a/text~");
            device.save("a/text", bytes);
            device.remove("a/text~");
        } else {
            device.save("a/new", bytes);
            device.rename("a/new", "a/text");
        }
        device.device.clock.advance(2 * MINUTE_NS);
        device.finish();
        assert_eq!(device.uploader.sent_bytes(), 10);
        assert_eq!(device.sizes_on_server(["a/text"]), [Some(10)]);
    }

    device.resume("a/text")?;
    device.finish();
    assert_eq!(device.sizes_on_server(["a/text"]), [Some(4)]);
    assert_eq!(device.uploader.sent_bytes(), 20, "all versions are sent");
    Ok(())
}

#[test]
fn the_source_of_a_paused_copy_stays_on_the_server() -> Result<()> {
    let mut device = SlowDevice::new(&[]);
    let mut manifest = Manifest::default();
    manifest.push(device.server.chunks.add(vec![1; 1 << 20].into()), 1 << 20);
    let online_only = manifest.to_root(|_, _| Ok(()))?;
    device.device.write(device.id("b/source"), &online_only);
    device.finish();

    device.device.write(device.id("a/copy.mp4"), &online_only);
    device.pause("a/copy.mp4")?;
    device.remove("b/source");
    device.finish();
    assert_eq!(device.sizes_on_server(["b/source"]), [Some(1 << 20)]);
    Ok(())
}

#[test]
fn deleting_a_file_ends_its_upload() -> Result<()> {
    for path in ["new", "existing", "new/file"] {
        for is_restarted in [false, true] {
            let mut device = SlowDevice::new(&["existing"]);
            device.save(path, LARGE_BYTES);
            if is_restarted {
                device.restart()?;
            }
            let before = device.uploader.sent_bytes();
            device.remove_during_upload(path);

            device.finish();
            assert_eq!(
                device.uploader.sent_bytes() - before,
                REQUEST_BYTES,
                "{path}"
            );
            assert_eq!(device.sizes_on_server([path]), [None]);
            assert_eq!(device.states()?, []);
        }
    }
    Ok(())
}

#[test]
fn a_file_that_is_deleted_while_paused_is_never_sent() -> Result<()> {
    for paused in ["a", "a/file"] {
        let mut device = SlowDevice::new(&[]);
        device.save("a/file", 100);
        device.pause(paused)?;
        device.restart()?;
        device.device.clock.advance(2 * MINUTE_NS);
        device.remove("a/file");

        device.finish();
        assert_eq!(device.uploader.sent_bytes(), 0);
        assert_eq!(device.device.deps.mirror.queue_state()?.len, 0);
    }
    Ok(())
}

#[test]
fn a_new_file_that_is_deleted_or_trashed_offline_is_never_sent() {
    for is_trashed in [false, true] {
        let mut device = SlowDevice::new(&[]);
        device.save("import", LARGE_BYTES);
        device.rename("import", "video.mp4");
        device.device.clock.advance(2 * MINUTE_NS);
        if is_trashed {
            device.trash("video.mp4");
        } else {
            device.remove("video.mp4");
        }

        device.finish();
        assert_eq!(device.uploader.sent_bytes(), 0);
    }
}

#[test]
fn an_edit_that_is_deleted_offline_stays_restorable() -> Result<()> {
    for last_name in ["text", "moved/text"] {
        for first_step in ["none", "delete", "truncate"] {
            for saved_as in ["text", "new"] {
                let mut device = SlowDevice::new(&["text"]);
                if first_step == "delete" {
                    device.remove("text");
                } else if first_step == "truncate" {
                    device.save("text", 0);
                    device.restart()?;
                }
                device.save(saved_as, LARGE_BYTES);
                for (from, to) in [(saved_as, "text"), ("text", last_name)] {
                    if from != to {
                        device.rename(from, to);
                    }
                }
                device.device.clock.advance(2 * MINUTE_NS);
                device.remove(last_name);

                let before = device.uploader.sent_bytes();
                device.finish();
                assert_eq!(
                    device.uploader.sent_bytes() - before,
                    LARGE_BYTES as u64,
                    "{first_step}, {saved_as}, {last_name}"
                );
            }
        }
    }
    Ok(())
}

#[test]
fn another_name_or_a_copy_keeps_the_upload_going() -> Result<()> {
    for is_link in [true, false] {
        let mut device = SlowDevice::new(&[]);
        device.save("first", LARGE_BYTES);
        let node = device.id("first");
        if is_link {
            let (parent, name) = device.locate("second");
            device.device.commit(Op::Link { node, parent, name });
        } else {
            let file = device.device.deps.mirror.local().node(node)?;
            device.device.write(
                device.id("second"),
                file.manifest_root().expect("it is a file"),
            );
        }
        device.remove_during_upload("first");

        device.finish();
        assert_eq!(
            device.sizes_on_server(["first", "second"]),
            [None, Some(LARGE_BYTES)]
        );
        assert_eq!(device.uploader.sent_bytes(), LARGE_BYTES as u64);
    }
    Ok(())
}

#[test]
fn a_trashed_file_is_sent_only_if_it_is_restored() -> Result<()> {
    for trashed in ["a/file", "a"] {
        for on_server in [&[][..], &["a/file"]] {
            let mut device = SlowDevice::new(on_server);
            let before = device.uploader.sent_bytes();
            device.save("a/file", LARGE_BYTES);
            let id = device.id("a/file");
            device.trash_during_upload(trashed);
            device.finish();
            assert_eq!(device.states()?, []);
            assert_eq!(device.uploader.sent_bytes() - before, REQUEST_BYTES);

            device.restore_trash()?;
            device.finish();
            assert_eq!(device.id("a/file"), id);
            assert_eq!(device.sizes_on_server(["a/file"]), [Some(LARGE_BYTES)]);
            assert_eq!(device.uploader.sent_bytes() - before, LARGE_BYTES as u64);
        }
    }
    Ok(())
}

#[test]
fn an_unsent_file_stays_in_the_trash_beyond_the_history() -> Result<()> {
    let mut device = SlowDevice::new(&["a/sent"]);
    device.save("a/database", 7);
    device.finish();
    device.save("a/database-wal", 9);
    device.save("a/unsent", LARGE_BYTES);
    device.trash("a");
    device.finish();

    device.device.clock.advance(100 * DAY_NS);
    let drive = &device.device.deps.drive;
    drive.retention().accept_clock()?;
    drive.retention().purge_history()?;
    Trash::of(drive).prune()?;

    device.restore_trash()?;
    device.finish();
    assert_eq!(
        device.sizes_on_server(["a/sent", "a/unsent"]),
        [None, Some(LARGE_BYTES)]
    );
    assert_eq!(
        device.sizes_on_server(["a/database", "a/database-wal"]),
        [Some(7), Some(9)],
        "a log is useless without its database"
    );
    Ok(())
}

#[test]
fn a_trashed_file_that_the_server_has_as_empty_counts_as_new() -> Result<()> {
    let mut device = SlowDevice::new(&[]);
    device.save("file", 0);
    device.finish();
    device.save("file", LARGE_BYTES);
    device.trash_during_upload("file");
    device.finish();
    assert_eq!(device.states()?, []);
    assert_eq!(device.sizes_on_server(["file"]), [None]);
    assert_eq!(device.uploader.sent_bytes(), REQUEST_BYTES);
    Ok(())
}

#[test]
fn a_trashed_file_holds_up_no_other_change() {
    let mut device = SlowDevice::new(&[]);
    device.save("file", LARGE_BYTES);
    device.trash_during_upload("file");
    device.finish();
    device.save("file", 3);
    device.finish();
    assert_eq!(device.sizes_on_server(["file"]), [Some(3)]);
}

#[test]
fn deleting_a_paused_file_keeps_a_version_from_before_a_restart() -> Result<()> {
    let mut device = SlowDevice::new(&["text"]);
    device.pause("text")?;
    device.save("text", 100);
    device.restart()?;
    device.device.clock.advance(2 * MINUTE_NS);
    device.save("text", 7);

    device.remove("text");
    device.finish();
    assert_eq!(device.uploader.sent_bytes(), 100);
    Ok(())
}

#[test]
fn trashing_a_folder_sends_a_small_edit_but_no_large_file() {
    let mut device = SlowDevice::new(&["a/text"]);
    let before = device.uploader.sent_bytes();
    device.save("a/film.mp4", LARGE_BYTES);
    device.save("a/text", 17);
    device.device.clock.advance(2 * MINUTE_NS);

    device.trash("a");
    device.finish();
    assert_eq!(device.uploader.sent_bytes() - before, 17);
}

#[test]
fn a_pause_survives_a_save_that_deletes_the_file_first() {
    let mut device = SlowDevice::new(&["text"]);
    device.pause("text").expect("the file is paused");

    device.save("new", 5);
    device.remove("text");
    device.rename("new", "text");
    device.finish();
    assert_eq!(
        device.sizes_on_server(["text"]),
        [Some(10)],
        "the file stays paused"
    );
}
