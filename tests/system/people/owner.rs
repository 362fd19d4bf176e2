//! Tests published folders: an owner shares a folder without uploading it, and members read the
//! files from the owner's device.

mod changes;
mod conflicts;
mod direct;
mod mounted;

use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::rates::{MIB, Transfer};
use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::watchdog::Watchdog;
use crate::support::world::{publish, publish_with, run_folders};
use crate::support::{eventually, missing_requirement, skip, within};
use larder_core::ChunkId;
use larder_drive::Clock;
use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The URL path of the largest file.
const VIDEO: &str = "/dav/home/shared/2026/film";
/// Time limit of a mount, in seconds.
const MOUNT_TIMEOUT_SECS: u64 = 300;
const DAY_SECS: i64 = 86_400;

/// An owner with a folder, and the server through which others access it.
struct Sharing {
    server: Server,
    server_env: TestEnv,
    owner: TestEnv,
    folder: PathBuf,
    video: Vec<u8>,
}

impl Sharing {
    /// Creates an unpublished folder with a video of `video_bytes` bytes.
    fn with_video(video_bytes: usize) -> Sharing {
        let server_env = TestEnv::new();
        let server = server_env.start();
        let owner = TestEnv::new();
        owner.log_in(server.address());
        let folder = owner.path("footage");
        fs::create_dir_all(folder.join("2026")).expect("the folder is created");
        let video = Random::seeded().bytes(video_bytes);
        fs::write(folder.join("2026/film"), &video).expect("the file is written");
        Sharing {
            server,
            server_env,
            owner,
            folder,
            video,
        }
    }

    /// Publishes the folder, and waits until the process is ready.
    fn publish(&self) -> LineProcess {
        publish(&self.owner, &self.folder)
    }

    /// Returns true if others see a file at `path`.
    fn has_file(&self, path: &str) -> bool {
        self.server
            .client()
            .send("HEAD", path, &[], b"")
            .is_ok_and(|response| response.is_success())
    }

    /// Returns the response body for `path`: the file's content, or an error message.
    fn read(&self, path: &str) -> Vec<u8> {
        self.server
            .client()
            .send("GET", path, &[], b"")
            .map(|response| response.body)
            .unwrap_or_default()
    }

    /// Returns the video's metadata.
    fn video_meta(&self) -> Value {
        let path = "/api/projects/home/files/shared/2026/film?meta";
        serde_json::from_slice(&self.read(path)).expect("the content is valid JSON")
    }

    /// Waits until the video is listed, and the server knows that its host is online.
    #[track_caller]
    fn wait_for_host(&self) {
        assert!(eventually(|| self.has_file(VIDEO)));
        let is_online = || self.video_meta()["held_by"][0]["online"] == true;
        assert!(eventually(is_online), "{}", self.video_meta());
    }
}

/// Returns the total size of all files below `folder`.
fn stored_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |path: PathBuf| match fs::symlink_metadata(&path) {
        Ok(metadata) if metadata.is_dir() => stored_bytes(&path),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(|entry| size(entry.path())).sum()
}

/// Returns a rate limit of 0, which pauses uploads, for the day that is `days_ahead` days from now.
/// It also covers the days before and after, so that it applies in every time zone.
fn pause_around(days_ahead: i64) -> String {
    // January 1, 1970 was a Thursday.
    let today = Clock::system().now().secs() / DAY_SECS + 3;
    let name =
        |day: i64| ["mon", "tue", "wed", "thu", "fri", "sat", "sun"][day.rem_euclid(7) as usize];
    let days = [-1, 0, 1].map(|offset| name(today + days_ahead + offset));
    format!("0 {} 00:00-24:00", days.join(","))
}

#[test]
fn members_read_a_published_folder_from_its_owner() {
    let sharing = Sharing::with_video(64 << 20);
    let Sharing {
        server,
        server_env,
        owner,
        folder,
        video,
    } = &sharing;
    fs::write(folder.join("notes"), "to do").expect("the file is written");
    let before_bytes = stored_bytes(&server_env.data_dir());
    let publisher = sharing.publish();

    // All files are listed, and only what is opened leaves the device.
    assert!(eventually(
        || sharing.has_file(VIDEO) && sharing.has_file("/dav/home/shared/notes")
    ));
    assert!(eventually(
        || sharing.read("/dav/home/shared/notes") == b"to do"
    ));
    let grown_bytes = stored_bytes(&server_env.data_dir()).saturating_sub(before_bytes);
    assert!(
        grown_bytes < video.len() as u64 / 50,
        "{grown_bytes} bytes were stored"
    );
    assert_eq!(sharing.video_meta()["residency"], "online-only");
    let page =
        String::from_utf8(sharing.read("/dav/home/shared/2026/")).expect("the text is UTF-8");
    let device = sharing.video_meta()["held_by"][0]["name"]
        .as_str()
        .expect("there is a name")
        .to_owned();
    assert!(
        page.contains(&format!("Online-only, hosted by {device}<")),
        "{page}"
    );
    assert_eq!(
        sharing.video_meta()["hash"],
        ChunkId::from_body(video).to_string()
    );
    assert!(sharing.read(VIDEO) == *video);

    // An edit is visible to others, and so is a new file.
    fs::write(folder.join("notes"), "done").expect("the file is written");
    fs::write(folder.join("later"), "kept here").expect("the file is written");
    assert!(eventually(
        || sharing.read("/dav/home/shared/notes") == b"done"
    ));
    assert!(eventually(|| sharing.has_file("/dav/home/shared/later")));

    // While the owner is offline, the file is still listed, and the error tells a reader which
    // device hosts it.
    drop(publisher);
    let get_offline_file = || {
        server
            .client()
            .send("GET", "/api/projects/home/files/shared/later", &[], b"")
            .ok()
    };
    assert!(eventually(
        || get_offline_file().is_some_and(|response| response.status == 503)
    ));
    let rejected = get_offline_file().expect("the server responds");
    let reason = rejected.text();
    assert!(
        rejected.header("retry-after").is_some() && reason.contains("last seen"),
        "{reason}"
    );

    // Guests learn nothing about the device.
    let created = server_env.json(&["share", "add", "home/shared"], 60);
    let (_, secret) = created["link"]
        .as_str()
        .and_then(|url| url.split_once("/s/"))
        .expect("it is a link");
    let path = format!("/s/{}/later", secret.trim_end_matches('/'));
    for accept in ["*/*", "application/problem+json"] {
        let response =
            Client::anonymous(server.address()).send("GET", &path, &[("Accept", accept)], b"");
        let reason = response.expect("the server responds").text();
        assert!(
            reason.contains("temporarily unavailable") && !reason.contains("last seen"),
            "{reason}"
        );
    }

    // When the owner comes back, no file is read and hashed again.
    let _publisher = run_folders(&mut owner.command(&[]));
    assert!(eventually(
        || sharing.read("/dav/home/shared/later") == b"kept here"
    ));
    assert!(eventually(
        || owner.json(&["status"], 60)["published"]["complete"] == true
    ));
    assert_eq!(owner.json(&["status"], 60)["published"]["read_bytes"], 0);
}

#[test]
fn read_survives_a_host_crash_and_pause() {
    let sharing = Sharing::with_video(8 << 20);
    let publisher = sharing.publish();
    sharing.wait_for_host();
    // Limit the rate, so that most of the video is still unsent after its first bytes arrive.
    sharing.owner.run(&["limit", "--up", "2MiB/s"], 60).ok();
    let (mut stream, _) = sharing.server.client().open(&format!("GET {VIDEO}"), "");
    let mut body = vec![0; sharing.video.len()];
    let (first, rest) = body.split_at_mut(1 << 20);
    stream.read_exact(first).expect("the first bytes are read");
    drop(publisher);
    // A reader gets chunks before the server has stored them, so wait for the server to catch up.
    assert!(
        eventually(|| sharing.video_meta()["residency"] == "partial"),
        "{}",
        sharing.video_meta()
    );
    let _publisher = sharing.publish();
    for command in ["pause", "resume"] {
        sharing.owner.run(&[command], 60).ok();
    }
    stream
        .read_exact(rest)
        .expect("the remaining bytes are read");
    assert!(body == sharing.video);
}

#[test]
fn published_files_stay_readable_after_a_new_login() {
    let sharing = Sharing::with_video(1000);
    let Sharing {
        server,
        owner,
        video,
        ..
    } = &sharing;
    let publisher = sharing.publish();
    assert!(eventually(|| sharing.has_file(VIDEO)));
    drop(publisher);
    // After a new login, the server sees this machine as a different device.
    owner
        .run(&["logout", &format!("http://{}", server.address())], 60)
        .ok();
    owner.log_in(server.address());
    let _publisher = sharing.publish();
    assert!(eventually(|| sharing.read(VIDEO) == *video));
}

#[test]
fn renamed_files_and_folders_are_not_read_again() {
    let sharing = Sharing::with_video(1 << 20);
    let Sharing {
        owner,
        folder,
        video,
        ..
    } = &sharing;
    if fs::metadata(folder)
        .and_then(|metadata| metadata.created())
        .is_err()
    {
        return skip("the file system does not record creation times");
    }
    fs::write(folder.join("notes"), "to do").expect("the file is written");
    let _publisher = sharing.publish();
    let published = || owner.json(&["status"], 60)["published"].clone();
    assert!(eventually(
        || published()["complete"] == true && sharing.has_file(VIDEO)
    ));
    let read_bytes = || {
        published()["read_bytes"]
            .as_u64()
            .expect("the value is a number")
    };
    let before = read_bytes();
    fs::set_permissions(folder.join("2026"), fs::Permissions::from_mode(0o700))
        .expect("the mode is changed");
    for [from, to] in [
        ["2026", "old"],
        ["notes", "old/notes"],
        ["old/film", "film"],
    ] {
        fs::rename(folder.join(from), folder.join(to)).expect("it is renamed");
        let [from, to] = [from, to].map(|name| format!("/dav/home/shared/{name}"));
        assert!(
            eventually(|| sharing.has_file(&to) && !sharing.has_file(&from)),
            "{from} is not renamed to {to}"
        );
    }
    assert!(
        read_bytes() - before < video.len() as u64,
        "the video is not read again"
    );
    assert!(eventually(
        || sharing.read("/dav/home/shared/film") == *video
    ));
    assert!(eventually(
        || sharing.read("/dav/home/shared/old/notes") == b"to do"
    ));
}

#[test]
fn folders_are_published_with_their_permissions() {
    let sharing = Sharing::with_video(1000);
    let Sharing { owner, folder, .. } = &sharing;
    let _publisher = sharing.publish();
    assert!(eventually(|| sharing.has_file(VIDEO)));
    let copy = owner.path("copy");
    fs::create_dir(&copy).expect("the folder is created");
    // Check what others see by syncing a copy of the folder.
    let arrives = |name: &str, mode: u32| {
        owner
            .run(&["sync", &copy.display().to_string(), "home/shared"], 60)
            .ok();
        fs::metadata(copy.join(name))
            .is_ok_and(|metadata| metadata.permissions().mode() & 0o777 == mode)
    };
    let [old, new] = ["2026", "old"].map(|name| folder.join(name));
    fs::set_permissions(&old, fs::Permissions::from_mode(0o750)).expect("the mode is changed");
    assert!(eventually(|| arrives("2026", 0o750)));
    fs::set_permissions(&old, fs::Permissions::from_mode(0o700)).expect("the mode is changed");
    fs::rename(old, new).expect("it is renamed");
    assert!(eventually(|| arrives("old", 0o700)));
}

#[test]
fn readers_learn_that_the_owner_has_paused() {
    let sharing = Sharing::with_video(1000);
    let _publisher = sharing.publish();
    sharing.wait_for_host();
    let is_online = || sharing.video_meta()["held_by"][0]["online"] == true;
    sharing.owner.run(&["pause"], 60).ok();
    assert!(
        eventually(|| !is_online()),
        "the server does not learn of the pause"
    );
    let path = "/api/projects/home/files/shared/2026/film";
    let rejected = sharing
        .server
        .client()
        .send("GET", path, &[], b"")
        .expect("the server responds");
    assert_eq!(rejected.status, 503);
    assert!(rejected.text().contains("paused"), "{}", rejected.text());
    sharing.owner.run(&["resume"], 60).ok();
    assert!(eventually(|| sharing.read(VIDEO) == sharing.video));
}

#[test]
fn owner_sends_nothing_while_the_rate_limit_is_zero() {
    if let Some(reason) = missing_requirement(false, &["cc"]) {
        return skip(&reason);
    }
    let mut sharing = Sharing::with_video(8 << 20);
    let (clock, owner) = std::mem::replace(&mut sharing.owner, TestEnv::new()).with_clock();
    sharing.owner = owner;
    fs::write(sharing.folder.join("notes"), "to do").expect("the file is written");
    let _publisher = sharing.publish();
    assert!(eventually(
        || sharing.has_file(VIDEO) && sharing.has_file("/dav/home/shared/notes")
    ));
    // Limit the rate, so that most of the video is still unsent when the pause begins.
    sharing
        .owner
        .run(
            &["limit", "--up", &pause_around(3), "--total", "2MiB/s"],
            60,
        )
        .ok();
    let (mut stream, _) = sharing.server.client().open(&format!("GET {VIDEO}"), "");
    let mut body = vec![0; sharing.video.len()];
    let (first, rest) = body.split_at_mut(1 << 20);
    stream.read_exact(first).expect("the first bytes are read");

    clock.set(3 * DAY_SECS);
    let is_online = || sharing.video_meta()["held_by"][0]["online"] == true;
    assert!(eventually(|| !is_online()), "the pause does not begin");
    let read = || {
        let path = "/api/projects/home/files/shared/notes";
        let response = sharing.server.client().send("GET", path, &[], b"");
        response.expect("the server responds")
    };
    // A pause in the middle of a chunk ends the connection, and is announced on the next one.
    assert!(
        eventually(|| read().text().contains("paused sending until")),
        "{}",
        read().text()
    );
    let rejected = read();
    let wait_secs = rejected
        .header("retry-after")
        .and_then(|wait| wait.parse::<i64>().ok());
    assert!(
        rejected.status == 503 && wait_secs > Some(3600),
        "{wait_secs:?}"
    );
    clock.set(0);
    stream
        .read_exact(rest)
        .expect("the remaining bytes are read");
    assert!(body == sharing.video);

    // Changes are also held back during the pause.
    clock.set(3 * DAY_SECS);
    assert!(
        eventually(|| !is_online()),
        "the pause does not begin again"
    );
    fs::write(sharing.folder.join("later"), "kept here").expect("the file is written");
    let unsent = || sharing.owner.json(&["status"], 60)["unsent"].clone();
    assert!(
        eventually(|| unsent()["error"].to_string().contains("larder limit")),
        "{}",
        unsent()
    );
    assert!(!sharing.has_file("/dav/home/shared/later"));
    clock.set(0);
    assert!(
        eventually(|| sharing.read("/dav/home/shared/later") == b"kept here"),
        "{}",
        unsent()
    );
}

#[test]
fn an_owner_sends_no_faster_than_its_limit() {
    let sharing = Sharing::with_video(8 << 20);
    let _publisher = sharing.publish();
    sharing.wait_for_host();
    sharing.owner.run(&["limit", "--up", "4MiB/s"], 60).ok();
    let read = Transfer::measure(|| {
        let video = sharing.read(VIDEO);
        assert!(
            video == sharing.video,
            "{:.200}",
            String::from_utf8_lossy(&video)
        );
        video.len()
    });
    // A chunk counts against the limit only after it is sent, so up to 1 MiB arrives early.
    assert!(read.rate() < 6.0 * MIB, "{} bytes per second", read.rate());
}

#[test]
fn server_honors_the_keep_at_server_option() {
    for (keep, residency) in [("never", "online-only"), ("always", "available")] {
        let sharing = Sharing::with_video(16 << 20);
        let _publisher = publish_with(&sharing.owner, &sharing.folder, &["--keep-at-server", keep]);
        assert!(eventually(|| sharing.has_file(VIDEO)));
        let before_bytes = stored_bytes(&sharing.server_env.data_dir());
        assert!(eventually(|| sharing.read(VIDEO) == sharing.video));
        assert!(
            eventually(|| sharing.video_meta()["residency"] == residency),
            "{keep}: {}",
            sharing.video_meta()
        );
        let grown_bytes = stored_bytes(&sharing.server_env.data_dir()).saturating_sub(before_bytes);
        // Compare roughly, because the log had already allocated space for its next records.
        let eighths = grown_bytes * 8 / sharing.video.len() as u64;
        let is_kept = if keep == "always" {
            eighths >= 7
        } else {
            eighths == 0
        };
        assert!(is_kept, "{keep}: {grown_bytes} bytes were stored");
    }
}

#[test]
fn a_pinned_folder_is_published_without_its_content() {
    let sharing = Sharing::with_video(8 << 20);
    let _publisher = sharing.publish();
    assert!(eventually(|| sharing.has_file(VIDEO)));
    sharing
        .owner
        .run(&["rules", "add", "pin", "shared"], 60)
        .ok();
    // With this rule, a mount on the same device would fetch the video immediately. The publisher
    // must not do so, or the content would be uploaded to the server.
    let is_uploaded = || sharing.video_meta()["residency"] != "online-only";
    assert!(
        !within(Duration::from_secs(3), is_uploaded),
        "{}",
        sharing.video_meta()
    );
}

#[test]
fn mounts_are_neither_published_nor_synced() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let sharing = Sharing::with_video(1000);
    let mount_point = sharing.folder.join("drive");
    fs::create_dir(&mount_point).expect("the mount point is created");
    let watchdog = Watchdog::start(&mount_point, MOUNT_TIMEOUT_SECS);
    let device = TestEnv::new();
    device.log_in(sharing.server.address());
    let project = format!("http://{}/home", sharing.server.address());
    let mounted = LineProcess::start(device.command(&["mount", &project]).arg(&mount_point));
    while !mounted.line(60).starts_with("Ready") {}
    sharing
        .server
        .client()
        .ok("PUT", "/dav/home/letter", &[], b"at the server");
    assert!(eventually(|| mount_point.join("letter").exists()));

    let [inner, folder] = [&mount_point, &sharing.folder].map(|path| path.display().to_string());
    for command in ["publish", "sync"] {
        let rejected = sharing.owner.run(&[command, &inner, "home/again"], 60);
        assert!(
            rejected.code() > 0 && rejected.stderr.contains("mount"),
            "{rejected}"
        );
    }
    let _publisher = sharing.publish();
    assert!(eventually(
        || sharing.owner.json(&["status"], 60)["published"]["complete"] == true
    ));
    sharing.owner.run(&["push", "--wait"], 60).ok();
    let synced = sharing.owner.run(&["sync", &folder, "home/plain"], 60);
    assert!(
        synced.code() == 1 && synced.stdout.contains("Skipped: drive"),
        "{synced}"
    );
    for copy in ["shared", "plain"] {
        assert!(
            sharing.has_file(&format!("/dav/home/{copy}/2026/film")),
            "{copy}"
        );
        assert!(
            !sharing.has_file(&format!("/dav/home/{copy}/drive")),
            "{copy} contains a mount"
        );
    }
    signal(mounted.id(), libc::SIGTERM);
    assert!(mounted.exit_status().success());
    // Drop the watchdog before the folder that contains the mount point is removed.
    drop(watchdog);
}

#[test]
fn owner_edits_do_not_overwrite_changes_by_others() {
    let sharing = Sharing::with_video(1000);
    let notes = sharing.folder.join("notes");
    fs::write(&notes, "to do").expect("the file is written");
    let _publisher = sharing.publish();
    let path = "/dav/home/shared/notes";
    assert!(eventually(|| sharing.read(path) == b"to do"));
    sharing.server.client().ok("PUT", path, &[], b"by others");
    // Publishes a new file. Once it shows up, the publisher must have compared the folder after the
    // earlier changes. Returns true if the folder is up to date.
    let publish_later = |name: &str| {
        fs::write(sharing.folder.join(name), name).expect("the file is written");
        assert!(
            eventually(|| sharing.has_file(&format!("/dav/home/shared/{name}"))),
            "{name} does not appear"
        );
        sharing.owner.run(&["push", "--wait"], 60).code() == 0
    };
    let read_bytes = || {
        sharing.owner.json(&["status"], 60)["published"]["read_bytes"]
            .as_u64()
            .expect("the value is a number")
    };
    let local_text = "our notes";
    fs::write(&notes, local_text).expect("the file is written");
    let [_, is_up_to_date] = ["a", "b"].map(publish_later);
    // The edit is skipped, unless it was queued before the device heard of the other version.
    let has_conflict = sharing.owner.json(&["conflicts"], 60)[0].is_object();
    assert_eq!(is_up_to_date, has_conflict);
    assert_eq!(sharing.read(path), b"by others");
    let before = read_bytes();
    assert_eq!(["c", "d"].map(publish_later), [has_conflict; 2]);
    assert!(
        read_bytes() - before < local_text.len() as u64,
        "a skipped file is read only once"
    );
    fs::remove_file(&notes).expect("the file is removed");
    assert_eq!(["e", "f"].map(publish_later), [true; 2]);
    assert_eq!(sharing.read(path), b"by others");
}

#[test]
fn an_unpublished_file_is_a_problem_until_the_other_file_is_renamed() {
    let sharing = Sharing::with_video(1000);
    let Sharing { owner, folder, .. } = &sharing;
    let mut member = sharing.server.client();
    let path = "/dav/home/shared/2026/notes";
    member.ok("MKCOL", "/dav/home/shared", &[], b"");
    member.ok("MKCOL", "/dav/home/shared/2026", &[], b"");
    member.ok("PUT", path, &[], b"by others");
    fs::write(folder.join("2026/notes"), "our notes").expect("the file is written");
    fs::create_dir(folder.join("lost+found")).expect("the folder is created");

    let _publisher = sharing.publish();
    let status = || owner.run(&["status"], 60).stdout;
    let is_reported = || status().contains("2026/notes was not published");
    assert!(eventually(is_reported), "{}", status());

    let destination = [("Destination", "/dav/home/shared/2026/theirs")];
    member.ok("MOVE", path, &destination, b"");
    let local = folder.display().to_string();
    let is_sent = || owner.run(&["push", "--wait", &local], 60).code() == 0;
    assert!(eventually(is_sent), "{}", status());
    assert_eq!(sharing.read(path), b"our notes");
    assert!(!sharing.has_file("/dav/home/shared/lost+found/"));
}

#[test]
fn a_reader_waits_for_a_paused_file_while_others_are_served() {
    let sharing = Sharing::with_video(4 << 20);
    let Sharing { owner, folder, .. } = &sharing;
    fs::write(folder.join("notes"), "to do").expect("the file is written");
    let _publisher = sharing.publish();
    owner.run(&["push", "--wait"], 60).ok();
    assert!(eventually(
        || sharing.video_meta()["held_by"][0]["online"] == true
    ));

    let film = folder.join("2026/film").display().to_string();
    owner.run(&["pause", &film], 60).ok();
    let mut client = sharing.server.client();
    let reader = std::thread::spawn(move || client.ok("GET", VIDEO, &[], b"").body);
    let listed = || owner.json(&["transfers"], 60)["transfers"][0].clone();
    assert!(eventually(|| listed()["state"] == "paused"), "{}", listed());
    assert_eq!(sharing.read("/dav/home/shared/notes"), b"to do");
    assert_eq!(listed()["done_bytes"], 0);

    owner.run(&["resume", &film], 60).ok();
    assert!(reader.join().expect("the read succeeds") == sharing.video);
}

#[test]
fn a_missing_disk_is_a_problem_and_max_delete_applies_once() {
    let sharing = Sharing::with_video(1000);
    let Sharing { owner, folder, .. } = &sharing;
    let _publisher = sharing.publish();
    let path = folder.display().to_string();

    for _ in 0..2 {
        assert!(eventually(|| sharing.has_file(VIDEO)));
        fs::rename(folder.join("2026"), owner.path("away")).expect("it is moved");
        assert!(eventually(|| owner
            .run(&["status", "--json"], 60)
            .stdout
            .contains("folder_failed")));
        assert!(sharing.has_file(VIDEO));

        owner
            .run(&["publish", &path, "home/shared", "--max-delete=100"], 60)
            .ok();
        assert!(eventually(|| !sharing.has_file(VIDEO)));
        fs::rename(owner.path("away"), folder.join("2026")).expect("it is moved back");
    }
}

#[test]
fn a_removed_folder_continues_from_its_records_beside_another() {
    let sharing = Sharing::with_video(1000);
    let Sharing { owner, folder, .. } = &sharing;
    let _publisher = sharing.publish();
    let [path, inner] = [folder, &folder.join("2026")].map(|path| path.display().to_string());
    owner.run(&["publish", &inner, "home/second"], 60).ok();
    owner.run(&["push", "--wait"], 60).ok();

    owner.run(&["folders", "remove", &path], 60).ok();
    fs::write(folder.join("2026/film"), "cut").expect("the file is written");
    assert!(eventually(
        || sharing.read("/dav/home/second/film") == b"cut"
    ));
    assert_eq!(
        sharing.video_meta()["hash"],
        ChunkId::from_body(&sharing.video).to_string()
    );

    owner.run(&["publish", &path, "home/shared"], 60).ok();
    assert!(eventually(|| sharing.read(VIDEO) == b"cut"));
}
