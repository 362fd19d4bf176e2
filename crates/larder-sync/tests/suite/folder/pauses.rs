//! Tests how a synced folder lists its transfers, and obeys pauses.

use super::watched::finish_transfers;
use super::{Device, devices, server};
use larder_core::{Error, ErrorKind};
use larder_rest_proto::{TransferActivity, TransferDirection};
use larder_sync::ChangedFolders;
use larder_sync::folder::{FolderSync, SyncSummary};
use larder_testkit::{Random, Request};
use std::time::Duration;

const FILM_BYTES: u64 = 5 << 20;

impl Device {
    pub(super) fn pause<const N: usize>(&self, paths: [&str; N]) {
        self.transfers
            .set_paused(paths.map(|path| self.path(path)).into());
    }

    pub(super) fn write_film(&self) {
        self.write("film.mp4", Random::new(1).bytes(FILM_BYTES as usize));
    }

    /// Runs `action` during the next request that uploads chunks.
    pub(super) fn during_upload(&self, action: impl FnOnce() + Send + 'static) {
        let mut action = Some(action);
        *self.server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
            if matches!(request, Request::Chunks)
                && let Some(action) = action.take()
            {
                action();
            }
            Ok(())
        }));
    }

    fn pause_during_upload(&self, path: &str) {
        let (transfers, path) = (self.transfers.clone(), self.path(path));
        self.during_upload(move || transfers.set_paused([path].into()));
    }
}

fn run(sync: &FolderSync) -> SyncSummary {
    let summary = sync
        .run(ChangedFolders::All, &|_| {})
        .expect("the folder syncs");
    assert!(
        summary.failed.is_empty() && summary.waiting.is_empty(),
        "{summary:?}"
    );
    summary
}

#[test]
fn paused_upload_lets_others_pass_and_continues_where_it_stopped() {
    let (_, [one, other]) = devices(["note"]);
    let sync = one.open();
    one.write_film();
    one.write("note", "new");
    // The note needs no upload, so that only a request for the film can trigger the pause.
    one.server.chunks.add(bytes::Bytes::from_static(b"new"));
    one.pause_during_upload("film.mp4");

    let first = run(&sync);
    assert_eq!(
        (first.sent, first.paused),
        (1, ["film.mp4".to_owned()].into())
    );
    let [film] = &one.transfers.list()[..] else {
        panic!("only the film is listed")
    };
    assert_eq!(
        (film.state, film.total_bytes),
        (TransferActivity::Paused, FILM_BYTES)
    );
    assert_eq!(film.done_bytes, first.sent_bytes);
    assert!((1..FILM_BYTES / 2).contains(&film.done_bytes));

    one.pause([]);
    assert_eq!(run(&sync).sent_bytes, FILM_BYTES - film.done_bytes);
    assert_eq!(one.transfers.list(), []);
    other.sync();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn background_upload_continues_after_a_pause() {
    let (_, [one, other]) = devices(["note"]);
    let sync = one.open();
    sync.transfer_in_background().expect("the threads start");
    one.write_film();
    let (transfers, film) = (one.transfers.clone(), one.path("film.mp4"));
    let (sender, paused) = std::sync::mpsc::channel();
    one.during_upload(move || {
        transfers.set_paused([film].into());
        sender.send(()).expect("the test waits");
    });
    run(&sync);
    paused.recv().expect("the upload starts");

    one.pause([]);
    finish_transfers(&sync);
    assert_eq!(other.sync().received_bytes, FILM_BYTES);
}

#[test]
fn paused_download_is_no_deletion_and_keeps_the_order_of_its_area() {
    let (_, [one, other]) = devices(["git/old", "git/ref", "notes/a"]);
    other.remove("git/old");
    for path in ["git/pack", "git/ref", "notes/a"] {
        other.write(path, "new");
    }
    other.sync();

    one.pause(["git/pack"]);
    for received in [1, 0] {
        let summary = one.sync();
        assert_eq!((summary.received, summary.deleted), (received, 0));
        assert_eq!(
            Vec::from_iter(summary.paused),
            ["git/old", "git/pack", "git/ref"]
        );
    }

    one.pause([]);
    one.sync();
    assert!(other.sync().is_empty());
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn paused_folder_changes_nothing_but_lists_both_directions() {
    let (_, [one, other]) = devices(["a", "b", "c"]);
    other.write("a", "theirs");
    other.sync();
    one.write("b", "ours");
    one.rename("c", "d");
    one.pause([""]);

    let sync = one.open();
    assert_eq!(Vec::from_iter(run(&sync).paused), ["."]);
    let listed = one.transfers.list().into_iter();
    let listed: Vec<_> = listed
        .map(|file| (file.direction, file.total_bytes))
        .collect();
    assert_eq!(
        listed,
        [(TransferDirection::Down, 6), (TransferDirection::Up, 4)]
    );
    assert!(other.sync().is_empty());
}

#[test]
fn first_sync_of_a_paused_device_is_listed() {
    let device = Device::new(&server());
    device.write("in/a", "text");
    *device.server.fault.lock() = Some(Box::new(|request: Request<'_>| match request {
        Request::Chunks => Err(Error::unavailable("paused").held()),
        _ => Ok(()),
    }));

    let sync = device.open();
    assert!(
        sync.run(ChangedFolders::All, &|_| {})
            .is_err_and(|error| error.is_held())
    );
    let states: Vec<_> = device
        .transfers
        .list()
        .iter()
        .map(|file| file.state)
        .collect();
    assert_eq!(states, [TransferActivity::Queued]);
}

#[test]
fn deleting_a_file_ends_its_upload() {
    let (_, [one, _]) = devices(["note"]);
    one.write_film();
    let film = one.path("film.mp4");
    one.during_upload(move || std::fs::remove_file(film).expect("the file is removed"));

    let sync = one.open();
    let summary = run(&sync);
    assert!(
        summary.sent == 0 && summary.sent_bytes < FILM_BYTES / 2,
        "{summary:?}"
    );
    assert_eq!(one.transfers.list(), []);
}

#[test]
fn a_save_does_not_repeat_an_upload_that_has_filled_the_server() -> Result<(), Error> {
    let (server, [one, _]) = devices(["note"]);
    let sync = one.open();
    sync.transfer_in_background()?;
    one.write_film();
    let mut uploads = 0;
    *server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        if matches!(request, Request::Chunks) {
            uploads += 1;
            if uploads == 2 {
                return Err(Error::new(ErrorKind::NoSpace, "the disk is full"));
            }
        }
        Ok(())
    }));
    while !sync
        .run(ChangedFolders::All, &|_| {})?
        .transferring
        .is_empty()
    {
        sync.watcher().changes().wait(Duration::from_secs(60));
    }

    one.write("note", "new");
    let summary = sync.run(ChangedFolders::All, &|_| {})?;

    assert_eq!((summary.sent, summary.sent_bytes), (1, 3));
    assert_eq!(summary.failed["film.mp4"], "the disk is full");
    Ok(())
}
