//! Changes of a published folder that are easy to miss: more at a time than the system reports, and edits of
//! a file that is being hashed. Also changes at the server, while the owner does not respond.

use super::{FILM, MOUNTED_S, Sharing};
use crate::support::process::signal;
use crate::support::server::Place;
use crate::support::world::publish;
use crate::support::{lacking, skip, soon, within};
use larder_core::ChunkId;
use std::fs::{self, DirEntry, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::{Duration, UNIX_EPOCH};

/// How many events wait at most until a program reads them. The system drops all further ones. Source:
/// inotify(7).
const QUEUE_MAX: &str = "/proc/sys/fs/inotify/max_queued_events";
/// Size of a film whose hash takes some tens of milliseconds.
const FILM_BYTES: usize = 64 << 20;
/// What the edit writes into it.
const EDIT: &[u8] = b"changed while it was read";
/// Maximum number of attempts to stop the publisher while it reads the film.
const ATTEMPTS: u64 = 20;
/// How long the test looks for that before it asks whether the film was read already. It cannot do both.
const LOOK: Duration = Duration::from_secs(3);
/// Published files that are changed at the same time. The mount of a server has eight threads for requests.
const NOTES: usize = 12;
/// Files of the server that are written meanwhile.
const OTHERS: usize = 100;

/// Stops a process, and waits until none of its threads runs.
#[track_caller]
fn stop(id: i32) {
    signal(id, libc::SIGSTOP);
    let is_stopped = |thread: DirEntry| {
        fs::read_to_string(thread.path().join("status")).is_ok_and(|status| status.contains("State:\tT"))
    };
    let threads = || fs::read_dir(format!("/proc/{id}/task")).expect("the process exists").flatten();
    assert!(soon(|| threads().all(is_stopped)), "the process does not stop");
}

/// Returns true if a process has read a part of the film, but not all of it. Source: proc_pid_fdinfo(5).
fn is_reading(id: i32) -> bool {
    let opened = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
    let mut positions = opened.filter_map(|entry| {
        let is_film = fs::read_link(entry.path()).ok()?.ends_with("2026/film");
        let number = entry.file_name().into_string().ok()?;
        let about = fs::read_to_string(format!("/proc/{id}/fdinfo/{number}")).ok()?;
        let position = about.lines().next()?.strip_prefix("pos:")?.trim().parse::<usize>().ok()?;
        is_film.then_some(position)
    });
    positions.any(|position| (1..FILM_BYTES).contains(&position))
}

/// Stops a process while it reads the film. If it does not begin to read within [`LOOK`], returns false, and
/// lets it run.
fn stop_while_reading(id: i32) -> bool {
    within(LOOK, || {
        // It runs only for some milliseconds between two looks.
        stop(id);
        let is_reading = is_reading(id);
        if !is_reading {
            signal(id, libc::SIGCONT);
        }
        is_reading
    })
}

#[test]
fn changes_arrive_although_the_system_has_dropped_events() {
    let sharing = Sharing::of(1000);
    let publisher = sharing.publish();
    let is_complete = || sharing.owner.json(&["status"], 60)["published"]["complete"] == true;
    assert!(soon(|| is_complete() && sharing.has(FILM)));
    let queue_max = fs::read_to_string(QUEUE_MAX).expect("the setting is read");
    let queue_max: usize = queue_max.trim().parse().expect("the text is a number");

    stop(publisher.id());
    let temporary = sharing.folder.join("temporary");
    // The file is created, closed after writing and deleted: three events.
    for _ in 0..=queue_max / 2 {
        fs::write(&temporary, "").and_then(|()| fs::remove_file(&temporary)).expect("there is space");
    }
    fs::write(sharing.folder.join("2026/sound"), "not reported").expect("the file is written");
    signal(publisher.id(), libc::SIGCONT);
    assert!(soon(|| sharing.read("/dav/home/shared/2026/sound") == b"not reported"));

    // Later changes are reported again.
    fs::write(sharing.folder.join("2026/sound"), "reported").expect("the file is written");
    assert!(soon(|| sharing.read("/dav/home/shared/2026/sound") == b"reported"));
    assert!(!sharing.has("/dav/home/shared/temporary"));
}

#[test]
fn a_file_that_is_edited_while_it_is_hashed_is_hashed_again() {
    let mut sharing = Sharing::of(FILM_BYTES);
    let publisher = sharing.publish();
    let published = || sharing.owner.json(&["status"], 60)["published"].clone();
    let read_bytes = || published()["read_bytes"].as_u64().expect("there is a number");
    assert!(soon(|| published()["complete"] == true && sharing.has(FILM)));
    let film = File::options().write(true).open(sharing.folder.join("2026/film")).expect("the film opens");
    let mut before_bytes = 0;
    let is_stopped = (1..=ATTEMPTS).any(|attempt| {
        before_bytes = read_bytes();
        // With another time, it may have another content.
        film.set_modified(UNIX_EPOCH + Duration::from_secs(attempt)).expect("the time is set");
        let mut is_stopped = false;
        let is_read = soon(|| {
            is_stopped = stop_while_reading(publisher.id());
            is_stopped || read_bytes() > before_bytes
        });
        assert!(is_read, "the film is not read again");
        is_stopped
    });
    assert!(is_stopped, "the film is always hashed before this test can edit it");

    // One edit is in what was read already, and one in the rest.
    for at in [0, FILM_BYTES - EDIT.len()] {
        film.write_all_at(EDIT, at as u64).expect("the film is written");
        sharing.film[at..][..EDIT.len()].copy_from_slice(EDIT);
    }
    signal(publisher.id(), libc::SIGCONT);
    let hash = ChunkId::from_body(&sharing.film).to_string();
    assert!(soon(|| sharing.described()["hash"] == hash), "{}", sharing.described());
    assert_eq!(read_bytes() - before_bytes, FILM_BYTES as u64, "a mixed content counted as read");
    assert!(sharing.read(FILM) == sharing.film);
}

#[test]
fn a_silent_owner_delays_only_changes_of_its_own_files() {
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    let home = Place::new().mounted(MOUNTED_S);
    let server = home.start();
    let owner = Place::new();
    owner.log_in(server.address());
    let folder = owner.path("notes");
    fs::create_dir(&folder).expect("the folder is created");
    let notes: Vec<String> = (0..NOTES).map(|number| format!("note {number}")).collect();
    notes.iter().for_each(|note| fs::write(folder.join(note), note).expect("the file is written"));
    let publisher = publish(&owner, &folder);
    let shared = home.mount().join("shared");
    assert!(soon(|| notes.iter().all(|note| shared.join(note).exists())), "{}", home.log());
    stop(publisher.id());
    // The server needs the last chunk of the file, which only the owner has.
    let append = |note: &String| -> std::io::Result<()> {
        File::options().append(true).open(shared.join(note))?.write_all(b"changed")
    };
    std::thread::scope(|scope| {
        let appends: Vec<_> = notes.iter().map(|note| scope.spawn(move || append(note))).collect();
        for number in 0..OTHERS {
            fs::write(home.mount().join(number.to_string()), "text").expect("the file is written");
        }
        let is_any_over = appends.iter().any(|append| append.is_finished());
        signal(publisher.id(), libc::SIGCONT);
        assert!(!is_any_over, "the other files waited, too");
    });
    home.assert_no_panic();
}
