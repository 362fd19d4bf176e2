//! Tests `larder copy --move`, and the script that imports a Nextcloud data directory.

use super::TIMEOUT_S;
use crate::support::disk::{SmallDisk, text};
use crate::support::mount::can_mount;
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, TestEnv, binary};
use crate::support::world::{publish, snapshot_tree};
use crate::support::{eventually, is_root, missing_requirement, process, scaled};
use larder_testkit::{Random, skip};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const MB: u64 = 1_000_000;
/// Stops all I/O of a file system. Source: `linux/ext4.h`.
const EXT4_IOC_SHUTDOWN: libc::Ioctl = 0x8004_587d;
/// Commits the journal before the shutdown, but discards file content that has not been synced.
const EXT4_GOING_FLAGS_LOGFLUSH: u32 = 1;

/// A mounted ext4 file system of 1 GiB with default options. Dropping it unmounts it.
struct LoopDisk {
    image: PathBuf,
    dir: PathBuf,
}

impl LoopDisk {
    fn new(env: &TestEnv) -> Self {
        let disk = Self {
            image: env.path("image"),
            dir: env.path("disk"),
        };
        fs::create_dir(&disk.dir).expect("the folder is created");
        process::ok("mkfs.ext4", &["-q", text(&disk.image), "1G"], TIMEOUT_S);
        disk.mount();
        disk
    }

    fn mount(&self) {
        process::ok(
            "mount",
            &["-o", "loop", text(&self.image), text(&self.dir)],
            TIMEOUT_S,
        );
    }

    /// Mounts a copy of the image, because another mount namespace may keep the old file system
    /// alive.
    fn restart(&self) {
        let copy = self.image.with_extension("copy");
        process::ok("umount", &["-l", text(&self.dir)], TIMEOUT_S);
        process::ok("cp", &[text(&self.image), text(&copy)], TIMEOUT_S);
        fs::rename(copy, &self.image).expect("the image is replaced");
        self.mount();
    }

    /// Simulates the worst power cut for a move: every deletion persists, but no unsynced content
    /// does.
    fn cut_power(&self) {
        let dir = File::open(&self.dir).expect("the folder opens");
        // SAFETY: the descriptor is open, and the call only reads one integer.
        assert_eq!(
            unsafe {
                libc::ioctl(
                    dir.as_raw_fd(),
                    EXT4_IOC_SHUTDOWN,
                    &EXT4_GOING_FLAGS_LOGFLUSH,
                )
            },
            0
        );
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        process::run(Command::new("umount").arg("-l").arg(&self.dir), TIMEOUT_S);
    }
}

fn write(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().expect("there is a parent")).expect("the folder is created");
    fs::write(path, content).expect("the file is written");
}

/// From a scale of 13, all 900 MB are moved. Below that, a filler takes up the rest.
#[test]
fn files_move_within_a_nearly_full_disk_despite_kills_and_power_cuts() {
    if let Some(reason) = missing_requirement(false, &["mkfs.ext4", "unshare"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("mounting a disk needs root");
    }
    let outside = TestEnv::new();
    let disk = LoopDisk::new(&outside);
    let env = TestEnv::in_folder(&disk.dir);
    let photos = env.path("photos");
    let total_bytes = scaled(72).min(900) * MB;
    let mut random = Random::seeded();
    let mut count = 0;
    for album in 0..total_bytes / (4 * MB) {
        for size in [0, 100, 9900, 490_000, 3_500_000] {
            write(&photos.join(format!("{album}/{size}")), random.bytes(size));
            count += 1;
        }
    }
    let filler_bytes = (900 * MB - total_bytes).max(1).to_string();
    process::ok(
        "fallocate",
        &["-l", &filler_bytes, text(&env.path("filler"))],
        TIMEOUT_S,
    );
    process::ok("sync", &["-f", text(&photos)], TIMEOUT_S);
    let expected = snapshot_tree(&photos, |_| String::new());

    let arguments = ["copy", "--move", text(&photos), "home", "--json"];
    let mut server = env.start();
    let proxy = Proxy::start(server.address());
    outside.log_in(proxy.address());
    let url = format!("http://{}", proxy.address());
    for fault in ["client", "power", "server", "power"] {
        // Keep the client from finishing before the last fault.
        proxy.redirect(Some(server.address()));
        proxy.pause_sending_at(Some(proxy.bytes_to_server() + total_bytes / 5));
        let client = LineProcess::start(
            outside
                .command(&arguments)
                .args(["--server", &url])
                .stderr(Stdio::null()),
        );
        for _ in 0..count / 12 {
            assert!(client.line(TIMEOUT_S).contains(r#""moved":true"#));
        }
        if fault == "client" {
            continue;
        }
        if fault == "power" {
            disk.cut_power();
        }
        server.kill();
        drop(client);
        if fault == "power" {
            disk.restart();
            // Recovery depends on the boot id, which would have changed.
            let script = r#"cd /proc/sys/kernel/random && mount --bind uuid boot_id && exec "$@""#;
            let mut recover = Command::new("unshare");
            recover.args([
                "--mount",
                "sh",
                "-c",
                script,
                "sh",
                binary(),
                "admin",
                "stats",
                "--data",
            ]);
            process::run(recover.arg(env.data_dir()), TIMEOUT_S).ok();
        }
        server = env.start();
    }
    env.run(&arguments, TIMEOUT_S).ok();
    assert!(!photos.exists());
    env.run(
        &["copy", "home/photos", text(&outside.path("back"))],
        TIMEOUT_S,
    )
    .ok();
    assert!(snapshot_tree(&outside.path("back"), |_| String::new()) == expected);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn file_larger_than_the_free_space_stays_until_there_is_room() {
    if !is_root() {
        return skip("mounting a disk needs root");
    }
    let outside = TestEnv::new();
    let disk = SmallDisk::with_size(outside.path("disk"), 48);
    let env = TestEnv::in_folder(&outside.path("disk"));
    let film = Random::seeded().bytes(30 << 20);
    let tree = env.path("tree");
    write(&tree.join("film"), &film);
    write(&tree.join("note"), "note");
    let server = env.start();
    let arguments = ["copy", "--move", text(&tree), "home"];
    let output = env.run(&arguments, TIMEOUT_S);
    assert!(
        output.code() == 1 && output.stderr.contains("tree/film"),
        "{output}"
    );
    assert!(tree.join("film").exists() && !tree.join("note").exists());
    disk.grow();
    env.run(&arguments, TIMEOUT_S).ok();
    assert!(
        !tree.exists()
            && server
                .client()
                .ok("GET", "/dav/home/tree/film", &[], b"")
                .body
                == film
    );
    server.stop();
}

/// Stores the file `old`, damages it on the disk, and returns its original content.
fn store_damaged_file(env: &TestEnv) -> Vec<u8> {
    let server = env.start();
    let photo = Random::seeded().bytes(1 << 20);
    server.client().ok("PUT", "/dav/home/old", &[], &photo);
    server.stop();
    for entry in fs::read_dir(env.data_dir().join("segments")).expect("the folder is listed") {
        let path = entry.expect("the entry is readable").path();
        let mut segment = fs::read(&path).expect("the segment is read");
        if let Some(at) = segment.windows(32).position(|bytes| bytes == &photo[..32]) {
            segment[at] ^= 1;
            write(&path, segment);
        }
    }
    photo
}

#[test]
fn download_skips_a_damaged_file() {
    let env = TestEnv::new();
    store_damaged_file(&env);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/text", &[], b"text");
    let to = env.path("copy");
    for sources in [&["home"][..], &["home/old", "home/text"]] {
        let output = env.run(&[&["copy"], sources, &[text(&to)]].concat(), TIMEOUT_S);
        assert!(
            output.code() == 1 && output.stderr.contains("skipped old: the file is damaged"),
            "{output}"
        );
        assert!(!to.join("old").exists());
        fs::remove_file(to.join("text")).expect("the other file was copied");
    }
    server.stop();
}

#[test]
fn file_stays_if_its_deduplicated_copy_is_damaged() {
    let env = TestEnv::new();
    let photo = store_damaged_file(&env);
    let server = env.start();
    let tree = env.path("tree");
    write(&tree.join("photo"), &photo);
    write(&tree.join("text"), "text");
    let arguments = ["copy", "--move", text(&tree), "home"];
    let output = env.run(&arguments, TIMEOUT_S);
    assert!(
        output.code() == 1 && output.stderr.contains("failed verification"),
        "{output}"
    );
    assert!(tree.join("photo").exists() && !tree.join("text").exists());
    env.run(&["admin", "scrub"], TIMEOUT_S);
    env.run(&arguments, TIMEOUT_S).ok();
    assert!(
        server
            .client()
            .ok("GET", "/dav/home/tree/photo", &[], b"")
            .body
            == photo
    );
    server.stop();
}

#[test]
fn root_leaves_no_state_in_the_drive_of_another_user() {
    if !is_root() {
        return skip("changing an owner needs root");
    }
    let env = TestEnv::new();
    let server = env.start();
    let data = env.data_dir();
    process::ok(
        "chown",
        &[
            "12345",
            text(&data.join("superblock")),
            text(&data.join("segments")),
        ],
        TIMEOUT_S,
    );
    write(&env.path("notes"), "to do");
    env.run(&["copy", text(&env.path("notes")), "home"], TIMEOUT_S)
        .ok();
    assert!(!data.join(".larder-sync").exists());
    server.stop();
}

#[test]
fn mounts_and_synced_folders_and_the_drive_are_left_alone() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new().with_mount(TIMEOUT_S);
    let server = env.start();
    env.log_in(server.address());
    for name in ["mount/home/a/file", "synced/file", "plain/file"] {
        write(&env.path(name), name);
    }
    env.run(
        &["sync", text(&env.path("synced")), "home/synced"],
        TIMEOUT_S,
    )
    .ok();
    for source in ["mount/home/a", "synced/file", "data/segments", ""] {
        let output = env.run(
            &["copy", "--move", text(&env.path(source)), "home"],
            TIMEOUT_S,
        );
        assert!(
            output.code() == 1 && output.stderr.contains("skipped"),
            "{output}"
        );
    }
    for name in [
        "mount/home/a/file",
        "synced/file",
        "data/superblock",
        "home/.config/larder/servers",
    ] {
        assert!(env.path(name).exists(), "{name}");
    }
    assert!(!env.path("plain").exists());
    server.stop();
}

#[test]
fn certificates_and_secrets_are_left_alone() {
    let env = TestEnv::new();
    let server = env.start();
    let kept = [
        ("tls/configured-key", "unrecognizable"),
        ("tls/configured-cert", "unrecognizable"),
        ("tls/secret", "unrecognizable"),
        ("tls/pkcs8", "-----BEGIN PRIVATE KEY-----\n"),
        (
            "tls/sec1",
            "Bag Attributes\r\n-----BEGIN EC PRIVATE KEY-----\r\n",
        ),
        ("tls/chain", "-----BEGIN CERTIFICATE-----\n"),
    ];
    for (name, content) in kept {
        write(&env.path(name), content);
    }
    write(
        &env.path("tls/notes"),
        "Keys start with -----BEGIN PRIVATE KEY-----\n",
    );
    let (folder, config) = (env.path("tls"), env.path("tls.toml"));
    std::os::unix::fs::symlink("configured-cert", folder.join("link"))
        .expect("the link is created");
    let settings = format!(
        "tls-key = '{0}/configured-key'\ntls-cert = '{0}/link'\noidc-client-secret = '{0}/secret'",
        folder.display()
    );
    fs::write(&config, settings).expect("the file is written");
    let output = env.run(
        &[
            "copy",
            "--move",
            text(&folder),
            "home",
            "--config",
            text(&config),
        ],
        TIMEOUT_S,
    );
    assert!(
        output.code() == 1 && !folder.join("notes").exists(),
        "{output}"
    );
    assert!(
        folder.join("link").exists() && kept.iter().all(|(name, _)| env.path(name).exists()),
        "{output}"
    );
    server.stop();
}

#[test]
fn published_folder_is_left_alone_even_by_another_user() {
    let env = TestEnv::new();
    let server = env.start();
    let host = TestEnv::new();
    host.log_in(server.address());
    let shared = host.path("shared");
    write(&shared.join("file"), "hosted");
    let _publisher = publish(&host, &shared);
    assert!(eventually(|| env
        .run(&["search", "file"], TIMEOUT_S)
        .stdout
        .contains("shared/file")));
    let output = env.run(&["copy", "--move", text(&shared), "home"], TIMEOUT_S);
    assert!(
        output.code() == 1 && output.stderr.contains("published folder"),
        "{output}"
    );
    assert!(shared.join("file").exists());
    server.stop();
}

#[test]
fn nextcloud_users_get_their_files_in_their_private_projects() {
    if let Some(reason) = missing_requirement(false, &["python3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_args(&["--admin-name", "zoe"]);
    let server = env.start();
    let data = env.path("nextcloud");
    let files = ["Photos/a.jpg", ".hidden", "-dash"];
    for name in files {
        write(&data.join("anna/files").join(name), name);
    }
    for name in [
        ".ncdata",
        "zoe/files/a",
        "Ben Berg/files/b",
        "anna/files_versions/v",
        "appdata_x/files/c",
    ] {
        write(&data.join(name), name);
    }
    let encrypted = data.join("Ben Berg/files/secret");
    write(
        &encrypted,
        "HBEGIN:oc_encryption_module:OC_DEFAULT_MODULE:cipher:AES-256-CTR:HEND",
    );
    let import = |options: &[&str]| {
        let mut command = Command::new(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/import-nextcloud.py"),
        );
        command
            .env("LARDER", binary())
            .env("LARDER_DATA", env.data_dir())
            .env("HOME", env.path("home"));
        process::run(command.arg(&data).args(options), TIMEOUT_S)
    };
    let refused = import(&["--move"]);
    assert!(
        refused.code() == 1 && refused.stderr.contains("encryption:decrypt-all"),
        "{refused}"
    );
    assert!(refused.stdout.is_empty(), "nothing is imported: {refused}");
    fs::remove_file(encrypted).expect("the file is removed");

    let copied = import(&[]).ok();
    assert!(data.join("anna/files/.hidden").exists());
    for _ in 0..2 {
        import(&["--move"]).ok();
    }
    for user in ["zoe", "anna", "Ben Berg"] {
        assert!(
            snapshot_tree(&data.join(user).join("files"), |_| String::new()).is_empty(),
            "{user}"
        );
    }
    assert!(data.join("anna/files_versions/v").exists() && data.join("appdata_x/files/c").exists());
    let projects = env.json(&["project", "list"], TIMEOUT_S);
    for user in ["anna", "Ben-Berg"] {
        let mut projects = projects.as_array().expect("it is a list").iter();
        assert!(
            projects.any(|project| project["payer"] == user && project["private"] == true),
            "{user}"
        );
    }
    let password = copied
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix("Added anna with the password "));
    let laptop = TestEnv::new();
    laptop.log_in_as(
        server.address(),
        ["anna", password.expect("the password is shown")],
    );
    let url = format!("http://{}", server.address());
    laptop
        .run(
            &[
                "copy",
                "private",
                text(&laptop.path("back")),
                "--server",
                &url,
            ],
            TIMEOUT_S,
        )
        .ok();
    for name in files {
        assert_eq!(
            fs::read_to_string(laptop.path("back").join(name)).expect("the file is read"),
            name
        );
    }
    server.stop();
}
