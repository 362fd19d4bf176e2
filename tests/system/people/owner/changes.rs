//! Tests changes to a published folder that are easy to miss: bursts that overflow the inotify
//! queue, and edits to a file while it is being hashed. Also tests changes on the server while the
//! owner is unresponsive.

use super::{MOUNT_TIMEOUT_SECS, Sharing, VIDEO};
use crate::support::process::{freeze, signal};
use crate::support::server::TestEnv;
use crate::support::world::publish;
use crate::support::{eventually, missing_requirement, skip, within};
use larder_core::ChunkId;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

/// The maximum length of the inotify event queue. The kernel drops any further events. Source:
/// inotify(7).
const MAX_QUEUED_EVENTS_PATH: &str = "/proc/sys/fs/inotify/max_queued_events";
/// Size of a video that takes tens of milliseconds to hash.
const VIDEO_BYTES: usize = 64 << 20;
/// The bytes that the edit writes into the video.
const EDIT: &[u8] = b"changed while it was read";
/// Maximum number of attempts to stop the publisher while it reads the video.
const ATTEMPTS: u64 = 20;
/// How long the test tries to catch the publisher in the middle of a read before it checks whether
/// the video has already been read. It cannot do both at once, because a stopped publisher does not
/// respond.
const CATCH_WINDOW: Duration = Duration::from_secs(3);
/// Number of published files that are changed concurrently. A server's mount has eight request
/// threads.
const NOTES: usize = 12;
/// Number of ordinary files that are written on the server in the meantime.
const OTHER_FILES: usize = 100;

/// Returns true if a process has read part of the video, but not all of it. Source:
/// proc_pid_fdinfo(5).
fn is_reading(id: i32) -> bool {
    let opened = fs::read_dir(format!("/proc/{id}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let mut positions = opened.filter_map(|entry| {
        let is_video = fs::read_link(entry.path()).ok()?.ends_with("2026/film");
        let number = entry.file_name().into_string().ok()?;
        let fdinfo = fs::read_to_string(format!("/proc/{id}/fdinfo/{number}")).ok()?;
        let position = fdinfo
            .lines()
            .next()?
            .strip_prefix("pos:")?
            .trim()
            .parse::<usize>()
            .ok()?;
        is_video.then_some(position)
    });
    positions.any(|position| (1..VIDEO_BYTES).contains(&position))
}

/// Stops a process while it is reading the video. If it does not start reading within
/// [`CATCH_WINDOW`], returns false and leaves it running.
fn stop_while_reading(id: i32) -> bool {
    within(CATCH_WINDOW, || {
        // The process runs for only a few milliseconds between two checks.
        freeze(id);
        let is_reading = is_reading(id);
        if !is_reading {
            signal(id, libc::SIGCONT);
        }
        is_reading
    })
}

#[test]
fn changes_are_published_after_an_inotify_overflow() {
    let sharing = Sharing::with_video(1000);
    let publisher = sharing.publish();
    let is_complete = || sharing.owner.json(&["status"], 60)["published"]["complete"] == true;
    assert!(eventually(|| is_complete() && sharing.has_file(VIDEO)));
    let max_events = fs::read_to_string(MAX_QUEUED_EVENTS_PATH).expect("the setting is read");
    let max_events: usize = max_events.trim().parse().expect("the text is a number");

    freeze(publisher.id());
    let temporary = sharing.folder.join("temporary");
    // Overflow the queue. Each iteration causes three events: the file is created, closed after
    // writing, and deleted.
    for _ in 0..=max_events / 2 {
        fs::write(&temporary, "")
            .and_then(|()| fs::remove_file(&temporary))
            .expect("there is space");
    }
    fs::write(sharing.folder.join("2026/sound"), "not reported").expect("the file is written");
    signal(publisher.id(), libc::SIGCONT);
    assert!(eventually(
        || sharing.read("/dav/home/shared/2026/sound") == b"not reported"
    ));

    // Later changes are reported again.
    fs::write(sharing.folder.join("2026/sound"), "reported").expect("the file is written");
    assert!(eventually(
        || sharing.read("/dav/home/shared/2026/sound") == b"reported"
    ));
    assert!(!sharing.has_file("/dav/home/shared/temporary"));
}

#[test]
fn file_edited_during_hashing_is_rehashed() {
    let mut sharing = Sharing::with_video(VIDEO_BYTES);
    let publisher = sharing.publish();
    let published = || sharing.owner.json(&["status"], 60)["published"].clone();
    let read_bytes = || {
        published()["read_bytes"]
            .as_u64()
            .expect("the value is a number")
    };
    assert!(eventually(
        || published()["complete"] == true && sharing.has_file(VIDEO)
    ));
    let video = File::options()
        .write(true)
        .open(sharing.folder.join("2026/film"))
        .expect("the video opens");
    let mut before_bytes = 0;
    let is_stopped = (1..=ATTEMPTS).any(|attempt| {
        before_bytes = read_bytes();
        // A new mtime makes the publisher hash the file again.
        video
            .set_modified(UNIX_EPOCH + Duration::from_secs(attempt))
            .expect("the time is set");
        let mut is_stopped = false;
        let is_read = eventually(|| {
            is_stopped = stop_while_reading(publisher.id());
            is_stopped || read_bytes() > before_bytes
        });
        assert!(is_read, "the video is not read again");
        is_stopped
    });
    assert!(
        is_stopped,
        "the video was always hashed before the test could edit it"
    );

    // Make one edit in the part that was already read, and one in the rest.
    for at in [0, VIDEO_BYTES - EDIT.len()] {
        video
            .write_all_at(EDIT, at as u64)
            .expect("the video is written");
        sharing.video[at..][..EDIT.len()].copy_from_slice(EDIT);
    }
    signal(publisher.id(), libc::SIGCONT);
    let hash = ChunkId::from_body(&sharing.video).to_string();
    assert!(
        eventually(|| sharing.video_meta()["hash"] == hash),
        "{}",
        sharing.video_meta()
    );
    assert_eq!(
        read_bytes() - before_bytes,
        VIDEO_BYTES as u64,
        "a torn read was counted as complete"
    );
    assert!(sharing.read(VIDEO) == sharing.video);
}

#[test]
fn unresponsive_owner_delays_only_changes_to_its_own_files() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let home = TestEnv::new().with_mount(MOUNT_TIMEOUT_SECS);
    let server = home.start();
    let owner = TestEnv::new();
    owner.log_in(server.address());
    let folder = owner.path("notes");
    fs::create_dir(&folder).expect("the folder is created");
    let notes: Vec<String> = (0..NOTES).map(|number| format!("note {number}")).collect();
    notes
        .iter()
        .for_each(|note| fs::write(folder.join(note), note).expect("the file is written"));
    fs::write(folder.join("probe"), "probe").expect("the file is written");
    let publisher = publish(&owner, &folder);
    let shared = home.project_root().join("shared");
    assert!(
        eventually(|| notes.iter().all(|note| shared.join(note).exists())),
        "{}",
        home.log()
    );
    // The names can arrive before the owner serves their content. A write would then fail at once.
    assert!(eventually(|| fs::read(shared.join("probe")).is_ok()));
    freeze(publisher.id());
    // To append to a file, the server needs its last chunk, which only the owner has.
    let append = |note: &String| -> std::io::Result<()> {
        File::options()
            .append(true)
            .open(shared.join(note))?
            .write_all(b"changed")
    };
    std::thread::scope(|scope| {
        let appends: Vec<_> = notes
            .iter()
            .map(|note| scope.spawn(move || append(note)))
            .collect();
        for number in 0..OTHER_FILES {
            fs::write(home.project_root().join(number.to_string()), "text")
                .expect("the file is written");
        }
        let is_any_finished = appends.iter().any(|append| append.is_finished());
        signal(publisher.id(), libc::SIGCONT);
        assert!(!is_any_finished, "the other files were blocked too");
    });
    home.assert_no_panic();
}
