//! Tests common WebDAV clients against the built binary, with authentication.

use crate::support::http::{Client, JSON, base64};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::watchdog::Watchdog;
use crate::support::{is_root, missing_requirement, process, skip};
use larder_testkit::Random;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Timeout for running a client, in seconds. It is generous enough for the slowest client.
const TIMEOUT_SECS: u64 = 200;

/// Creates a small tree with typical pitfalls for clients: odd names, an empty file, a file of
/// several chunks, and an old time.
fn tree(env: &TestEnv) -> PathBuf {
    let root = env.path("tree");
    std::fs::create_dir_all(root.join("sub dir/deep")).expect("the folders are created");
    std::fs::write(root.join("big"), Random::new(1).bytes(3_000_000)).expect("the file is written");
    std::fs::write(root.join("sub dir/ä & b#?%41.txt"), "hello").expect("the file is written");
    std::fs::write(root.join("sub dir/deep/empty"), "").expect("the file is written");
    process::ok(
        "touch",
        &["-d", "2020-02-03 04:05:06 UTC", path_str(&root.join("big"))],
        TIMEOUT_SECS,
    );
    root
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

fn url(server: &Server) -> String {
    format!("http://{}/dav/home", server.address())
}

#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    process::ok(
        "diff",
        &["-r", path_str(one), path_str(other)],
        TIMEOUT_SECS,
    );
}

fn start_or_skip(mount: bool, programs: &[&str]) -> Option<(TestEnv, Server)> {
    if let Some(reason) = missing_requirement(mount, programs) {
        skip(&reason);
        return None;
    }
    let env = TestEnv::new();
    let server = env.start();
    Some((env, server))
}

fn rclone(
    env: &TestEnv,
    server: &Server,
    vendor: &str,
    arguments: &[&str],
) -> process::ProcessOutput {
    let obscured = process::ok("rclone", &["obscure", PASSWORD], TIMEOUT_SECS).stdout;
    let mut command = Command::new("rclone");
    command
        .args(arguments)
        .env("HOME", env.path("home"))
        .env("RCLONE_CONFIG", "/dev/null");
    command
        .env("RCLONE_WEBDAV_URL", url(server))
        .env("RCLONE_WEBDAV_VENDOR", vendor);
    command
        .env("RCLONE_WEBDAV_USER", "admin")
        .env("RCLONE_WEBDAV_PASS", obscured.trim());
    process::run(&mut command, TIMEOUT_SECS).ok()
}

#[test]
fn rclone_round_trips_a_tree() {
    let Some((env, server)) = start_or_skip(false, &["rclone"]) else {
        return;
    };
    let tree = tree(&env);
    rclone(
        &env,
        &server,
        "other",
        &["copy", path_str(&tree), ":webdav:plain"],
    );
    rclone(
        &env,
        &server,
        "other",
        &["check", "--download", path_str(&tree), ":webdav:plain"],
    );
    rclone(
        &env,
        &server,
        "other",
        &["copy", ":webdav:plain", path_str(&env.path("back"))],
    );
    assert_same(&tree, &env.path("back"));
    rclone(
        &env,
        &server,
        "other",
        &["moveto", ":webdav:plain/big", ":webdav:plain/moved"],
    );
    rclone(&env, &server, "other", &["purge", ":webdav:plain"]);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn rclone_compares_checksums_and_keeps_times() {
    let Some((env, server)) = start_or_skip(false, &["rclone"]) else {
        return;
    };
    let tree = tree(&env);
    rclone(
        &env,
        &server,
        "owncloud",
        &["copy", "--checksum", path_str(&tree), ":webdav:sums"],
    );
    let listed = rclone(
        &env,
        &server,
        "owncloud",
        &["lsjson", "--hash", "-R", ":webdav:sums"],
    )
    .stdout;
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("the text is valid JSON");
    let big = listed
        .as_array()
        .and_then(|all| all.iter().find(|entry| entry["Path"] == "big"));
    let big = big.expect("the file is listed");
    let sum = process::ok("sha1sum", &[path_str(&tree.join("big"))], TIMEOUT_SECS).stdout;
    assert_eq!(
        big["Hashes"]["sha1"].as_str(),
        sum.split_whitespace().next(),
        "{big}"
    );
    assert!(
        big["ModTime"]
            .as_str()
            .is_some_and(|time| time.starts_with("2020-02-03T04:05:06")),
        "{big}"
    );
    let again = rclone(
        &env,
        &server,
        "owncloud",
        &["copy", "-v", path_str(&tree), ":webdav:sums"],
    );
    assert!(!again.stderr.contains("Copied"), "{again}");
    // With `--checksum`, rclone detects a change that affects neither size nor modification time.
    let odd = tree.join("sub dir/ä & b#?%41.txt");
    let time = std::fs::metadata(&odd)
        .and_then(|meta| meta.modified())
        .expect("the time is readable");
    std::fs::write(&odd, "HELLO").expect("the file is written");
    std::fs::File::options()
        .write(true)
        .open(&odd)
        .and_then(|file| file.set_modified(time))
        .expect("times were set");
    let changed = rclone(
        &env,
        &server,
        "owncloud",
        &["copy", "-v", "--checksum", path_str(&tree), ":webdav:sums"],
    );
    assert_eq!(changed.stderr.matches("Copied").count(), 1, "{changed}");
    let checked = rclone(
        &env,
        &server,
        "owncloud",
        &["check", path_str(&tree), ":webdav:sums"],
    );
    assert!(checked.stderr.contains("0 differences"), "{checked}");
    assert!(
        !checked.stderr.contains("could not be checked"),
        "{checked}"
    );
    server.stop();
    env.assert_no_panic();
}

/// Maximum additional disk space of a copy, as a percentage of what is stored.
const COPY_COST_PERCENT: u64 = 1;

#[test]
fn copies_made_by_any_client_share_their_chunks() {
    if let Some(reason) = missing_requirement(true, &["fusermount3", "cp", "rclone"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(2 * TIMEOUT_SECS);
    let server = env.start();
    let mut client = server.client();
    let mount = env.project_root();
    let content = Random::seeded().bytes(64 << 20);
    client.ok("PUT", "/dav/home/film", &[], &content);
    client.ok("MKCOL", "/dav/home/many", &[], b"");
    for number in 0..300 {
        client.ok(
            "PUT",
            &format!("/dav/home/many/{number}"),
            &[],
            format!("file {number}").as_bytes(),
        );
    }
    let disk_usage = || {
        let stats = env.json(&["admin", "stats"], TIMEOUT_SECS);
        ["stored_bytes", "log_bytes"].map(|key| stats[key].as_u64().expect("the value is a number"))
    };
    let before = disk_usage();
    let assert_deduplicated = |scenario: &str| {
        for (now, before) in disk_usage().into_iter().zip(before) {
            println!("{scenario}: {} bytes more", now - before);
            assert!(
                (now - before) * 100 < before * COPY_COST_PERCENT,
                "{scenario}: {before} bytes grew to {now}"
            );
        }
    };
    let copy = |from: &str, to: &str| {
        process::ok(
            "cp",
            &["-r", path_str(&mount.join(from)), path_str(&mount.join(to))],
            TIMEOUT_SECS,
        );
    };
    copy("film", "by cp");
    assert_deduplicated("cp");
    rclone(
        &env,
        &server,
        "owncloud",
        &["copyto", ":webdav:film", ":webdav:by rclone"],
    );
    assert_deduplicated("rclone");
    client.ok(
        "MOVE",
        "/dav/home/film",
        &[("Destination", "/dav/home/many/film")],
        b"",
    );
    client.ok(
        "COPY",
        "/dav/home/many",
        &[("Destination", "/dav/home/folder")],
        b"",
    );
    assert_deduplicated("COPY of a folder");
    copy("many", "folder by cp");
    assert_deduplicated("cp -r");
    for path in ["by cp", "by rclone", "folder/film", "folder by cp/film"] {
        assert!(
            std::fs::read(mount.join(path)).expect("the file is read") == content,
            "{path}"
        );
    }
    assert_same(&mount.join("many"), &mount.join("folder"));
    assert_same(&mount.join("many"), &mount.join("folder by cp"));
    server.stop();
    env.assert_no_panic();
}

#[test]
fn curl_reads_ranges_and_resumes() {
    let Some((env, server)) = start_or_skip(false, &["curl"]) else {
        return;
    };
    let tree = tree(&env);
    let content = std::fs::read(tree.join("big")).expect("the file is read");
    let user = format!("admin:{PASSWORD}");
    let url = format!("{}/big", url(&server));
    let curl = |arguments: &[&str]| {
        process::ok(
            "curl",
            &[&["-sSf", "-u", &user], arguments].concat(),
            TIMEOUT_SECS,
        )
    };
    curl(&["-T", path_str(&tree.join("big")), &url]);
    let downloaded = env.path("got");
    for (range, expected) in [
        ("0-99", &content[..100]),
        ("2999990-", &content[2_999_990..]),
        ("-10", &content[2_999_990..]),
    ] {
        curl(&["-r", range, "-o", path_str(&downloaded), &url]);
        assert!(
            std::fs::read(&downloaded).expect("the file is read") == expected,
            "{range}"
        );
    }
    std::fs::write(&downloaded, &content[..1_234_567]).expect("the file is written");
    curl(&["-C", "-", "-o", path_str(&downloaded), &url]);
    assert!(
        std::fs::read(&downloaded).expect("the file is read") == content,
        "resumed"
    );
    // An interrupted upload resumes where it stopped.
    let part = env.path("part");
    std::fs::write(&part, &content[..1_000_000]).expect("the file is written");
    curl(&["-T", path_str(&part), &url]);
    curl(&["-C", "1000000", "-T", path_str(&tree.join("big")), &url]);
    curl(&["-o", path_str(&downloaded), &url]);
    assert!(
        std::fs::read(&downloaded).expect("the file is read") == content,
        "upload resumed"
    );
    let rejected = process::run(
        Command::new("curl").args(["-sf", "-u", "admin:wrong", &url]),
        TIMEOUT_SECS,
    );
    assert_ne!(rejected.code(), 0);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn cadaver_works_through_a_session() {
    let Some((env, server)) = start_or_skip(false, &["cadaver"]) else {
        return;
    };
    let tree = tree(&env);
    let secrets = env.path("home").join(".netrc");
    std::fs::write(
        &secrets,
        format!("machine 127.0.0.1 login admin password \"{PASSWORD}\"\n"),
    )
    .expect("the file is written");
    std::fs::set_permissions(&secrets, std::fs::Permissions::from_mode(0o600))
        .expect("the mode is changed");
    let big = tree.join("big");
    let downloaded = env.path("got");
    let session = format!(
        "mkcol cad\ncd cad\nput {}\nls\nlock big\ndiscover big\npropset big color blue\npropget big color\n\
         unlock big\n\
         copy big two\nmove two three\nget three {}\nchexec + big\ndelete big\ndelete three\ncd ..\n\
         rmcol cad\nls\nquit\n",
        path_str(&big),
        path_str(&downloaded)
    );
    let mut command = Command::new("cadaver");
    command
        .arg(format!("{}/", url(&server)))
        .env("HOME", env.path("home"))
        .current_dir(env.path("home"));
    let output = process::start(&mut command)
        .feed(session.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    assert!(!output.stdout.contains("failed"), "{}", output.stdout);
    assert!(output.stdout.contains("blue"), "{}", output.stdout);
    assert_same(&big, &downloaded);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn davfs2_mounts_the_drive() {
    if !is_root() {
        return skip("mount.davfs needs root");
    }
    let Some((env, server)) = start_or_skip(true, &["mount.davfs"]) else {
        return;
    };
    let tree = tree(&env);
    let point = env.path("davfs");
    let cache = env.path("cache");
    let config = env.path("davfs.conf");
    let secrets = env.path("secrets");
    std::fs::create_dir(&point).expect("the mount point is created");
    std::fs::create_dir(&cache).expect("the cache is created");
    // mount.davfs drops its privileges before it creates subfolders.
    for folder in [&cache, &env.path("")] {
        std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o777))
            .expect("the mode is changed");
    }
    let settings = format!(
        "secrets {}\ncache_dir {}\ndelay_upload 0\nbuf_size 64\n",
        path_str(&secrets),
        path_str(&cache)
    );
    std::fs::write(&config, settings).expect("the file is written");
    std::fs::write(&secrets, format!("{} admin \"{PASSWORD}\"\n", url(&server)))
        .expect("it is written");
    std::fs::set_permissions(&secrets, std::fs::Permissions::from_mode(0o600))
        .expect("the mode is changed");
    let watchdog = Watchdog::start(&point, TIMEOUT_SECS * 2);
    let option = format!("conf={}", path_str(&config));
    process::ok(
        "mount.davfs",
        &["-o", &option, &url(&server), path_str(&point)],
        TIMEOUT_SECS,
    );
    let remote_dir = point.join("there");
    process::ok(
        "cp",
        &["-r", path_str(&tree), path_str(&remote_dir)],
        TIMEOUT_SECS,
    );
    process::ok(
        "mv",
        &[
            path_str(&remote_dir.join("sub dir")),
            path_str(&remote_dir.join("renamed")),
        ],
        TIMEOUT_SECS,
    );
    process::ok(
        "rm",
        &[path_str(&remote_dir.join("renamed/deep/empty"))],
        TIMEOUT_SECS,
    );
    process::ok("df", &[path_str(&point)], TIMEOUT_SECS);
    process::ok("umount", &[path_str(&point)], TIMEOUT_SECS);
    // The server has what davfs2 wrote.
    let mut client = server.client();
    let back = client.ok("GET", "/dav/home/there/big", &[], b"");
    assert!(back.body == std::fs::read(tree.join("big")).expect("the file is read"));
    let odd = client.ok(
        "GET",
        "/dav/home/there/renamed/%C3%A4%20%26%20b%23%3F%2541.txt",
        &[],
        b"",
    );
    assert_eq!(odd.body, b"hello");
    let deleted = client.send("GET", "/dav/home/there/renamed/deep/empty", &[], b"");
    assert_eq!(deleted.expect("the server responds").status, 404);
    drop(watchdog);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn gvfs_mounts_the_drive() {
    if !Path::new("/usr/libexec/gvfsd-dav").exists() {
        return skip("gvfsd-dav is not installed");
    }
    let Some((env, server)) = start_or_skip(false, &["gio", "dbus-run-session"]) else {
        return;
    };
    let tree = tree(&env);
    let location = format!("dav://admin@{}/dav/home", server.address());
    let script = format!(
        "set -eu\ngio mount {location} <<<{PASSWORD:?}\ngio mkdir {location}/g\n\
         gio copy {tree}/big {location}/g/big\n\
         gio cat {location}/g/big | cmp - {tree}/big\ngio move {location}/g/big {location}/g/two\n\
         gio info -f {location} | grep filesystem::free\ngio list {location}/g\n\
         gio remove {location}/g/two\ngio remove {location}/g\ngio mount -u {location}\n",
        tree = path_str(&tree)
    );
    let mut command = Command::new("dbus-run-session");
    command
        .args(["--", "bash", "-c", &script])
        .env("HOME", env.path("home"))
        .env("GVFS_DISABLE_FUSE", "1");
    command
        .env("XDG_RUNTIME_DIR", env.path("home"))
        .env_remove("XDG_CACHE_HOME")
        .env_remove("DISPLAY");
    let output = process::run(&mut command, TIMEOUT_SECS).ok();
    assert!(
        output.stdout.contains("two") && output.stdout.contains("filesystem::free"),
        "{output}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn lftp_uploads_renames_and_deletes() {
    let Some((env, server)) = start_or_skip(false, &["lftp"]) else {
        return;
    };
    let script = format!(
        "set cmd:fail-exit yes; open -u 'admin,{PASSWORD}' {}/; \
         mkdir d; put {1} -o d/a; put {1} -o d/b; set http:use-propfind yes; mv d/a d/c; rm d/c; rm -r d",
        url(&server),
        tree(&env).join("big").display(),
    );
    process::run(
        Command::new("lftp")
            .args(["-c", &script])
            .env("HOME", env.path("home")),
        TIMEOUT_SECS,
    )
    .ok();
    assert_eq!(
        server
            .client()
            .send("GET", "/dav/home/d/", &[], b"")
            .expect("the server responds")
            .status,
        404
    );
    server.stop();
}

#[test]
fn spellings_of_common_http_libraries_are_accepted() {
    let Some((_env, server)) = start_or_skip(false, &[]) else {
        return;
    };
    let mut admin = server.client();
    admin.ok("MKCOL", "//dav/home/new", &[], b"");
    let destination = format!("http://{}//dav/home/My%20C++", server.address());
    admin.ok(
        "MOVE",
        "//dav/home/new",
        &[("Destination", &destination)],
        b"",
    );
    admin.ok(
        "GET",
        "/api/projects/home/entries?path=My+C%2B%2B",
        &[],
        b"",
    );
    admin.ok(
        "GET",
        "/api/audit?since=2026-01-01T00:00:00+01:00",
        &[],
        b"",
    );
    admin.ok(
        "POST",
        "/api/users",
        &[JSON],
        br#"{"name": "jo", "password": "aus-Ko\u0308ln-1"}"#,
    );
    for pair in [
        "jo:aus-K\u{f6}ln-1".as_bytes(),
        "jo:aus-Ko\u{308}ln-1".as_bytes(),
        b"jo:aus-K\xf6ln-1",
    ] {
        let header = format!("Basic {}", base64(pair));
        Client::anonymous(server.address()).ok(
            "GET",
            "/api/projects",
            &[("Authorization", &header)],
            b"",
        );
    }
    server.stop();
}

#[test]
#[ignore = "Java is large; tests/run soak runs it"]
fn java_reads_an_archive_as_a_stream() {
    let Some((env, server)) = start_or_skip(false, &["jar", "rclone"]) else {
        return;
    };
    let tree = tree(&env);
    std::fs::write(tree.join("one block"), vec![7; 65_535]).expect("the file is written");
    rclone(
        &env,
        &server,
        "other",
        &["copy", path_str(&tree), ":webdav:tree"],
    );
    let archive = server
        .client()
        .ok("GET", "/api/projects/home/files/tree?zip", &[], b"")
        .body;
    std::fs::write(env.path("tree.zip"), archive).expect("the archive is written");
    let script = "mkdir back && cd back && LC_ALL=C.UTF-8 jar x <../tree.zip";
    process::run(
        Command::new("sh")
            .args(["-c", script])
            .current_dir(env.path("")),
        TIMEOUT_SECS,
    )
    .ok();
    assert_same(&tree, &env.path("back"));
    server.stop();
}

#[test]
fn players_and_pipes_can_pause_beyond_the_client_timeout() {
    if let Some(reason) = missing_requirement(false, &["ffmpeg", "mpv", "curl"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_args(&["--client-timeout", "2"]);
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/sound", &[], &vec![7; 24_000_000]);
    let (_, link) = super::shares::share(&env, &["home/sound"]);
    let script = r#"
        pause() { { dd bs=1 count=1 status=none; sleep 5; cat; } | wc -c; }
        play() { ffmpeg -nostdin -v error -f s32le "$@" -c copy -f s32le - | pause; }
        mpv --no-config --no-terminal --stream-lavf-o=reconnect=0 --stream-dump=/dev/stdout "$3/sound" | pause &
        play -headers "$1" -i "$2/sound" &
        play -i "$3/sound" &
        { echo one; sleep 5; echo two; } | curl -fsS -H "$1" -T - "$2/piped"
        wait
    "#;
    let header = format!("Authorization: {}", server.client().authorization());
    let link = format!("http://{}{link}", server.address());
    let played = process::ok(
        "sh",
        &["-c", script, "sh", &header, &url(&server), &link],
        TIMEOUT_SECS,
    );
    assert_eq!(played.stdout, "24000000\n".repeat(3), "{played}");
    assert_eq!(
        server
            .client()
            .ok("GET", "/dav/home/piped", &[], b"")
            .text(),
        "one\ntwo\n"
    );
    server.stop();
}
