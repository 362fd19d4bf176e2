//! Tests that Larder's own files and excluded files stay on their machine.

use super::{DAV, Device, REMOTE, TIMEOUT_SECS};
use crate::server::shares::share;
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::world::{publish, publish_with};
use crate::support::{eventually, process};
use serde_json::{Value, json};
use std::fs;

fn exists(server: &Server, path: &str) -> bool {
    let response = server
        .client()
        .send("PROPFIND", path, &[("Depth", "0")], b"");
    response.expect("the server responds").status == 207
}

fn move_on_server(server: &Server, from: &str, to: &str) {
    server
        .client()
        .ok("MOVE", from, &[("Destination", to)], b"");
}

/// Replaces the rules of `device` from elsewhere.
fn set_rules(server: &Server, device: &Device, text: &str) {
    let path = "/api/v1/projects/home/devices/current/rules";
    let mut client = Client::bearer(server.address(), &device.env.token());
    let old: Value = serde_json::from_slice(&client.ok("GET", path, &[], b"").body)
        .expect("the response is JSON");
    let body = json!({"version": old["version"], "text": text}).to_string();
    client.ok(
        "PUT",
        path,
        &[("Content-Type", "application/json")],
        body.as_bytes(),
    );
}

#[test]
fn no_command_sends_larders_own_files() {
    let [env, device] = [TestEnv::new(), TestEnv::new()];
    let server = env.start();
    let home = device.path("home");
    let device = device.with_config(&format!(
        "data = '~/drive'\nbackup-key = {}",
        json!(home.join("key"))
    ));
    device.log_in(server.address());
    fs::create_dir(home.join("drive")).expect("the folder is created");
    for name in ["drive/index", "key", "letter"] {
        fs::write(home.join(name), name).expect("the file is written");
    }
    fs::hard_link(home.join("key"), home.join("link")).expect("the link is created");

    let url = format!("http://{}", server.address());
    let run =
        |arguments: &[&str]| device.run(&[arguments, &["--server", &url]].concat(), TIMEOUT_SECS);
    run(&["sync", text(&home), "home/synced"]).ok();
    for arguments in [
        &["copy", text(&home), "home/copied"][..],
        &["copy", text(&home.join("drive/index")), "home"],
        &["sync", text(&home.join("drive")), "home/drive"],
        &["publish", text(&home.join("drive")), "home/drive"],
        &["send", text(&home.join(".config"))],
    ] {
        let output = run(arguments);
        let is_refused = ["used by Larder itself", "nothing to send"]
            .iter()
            .any(|reason| output.stderr.contains(reason));
        assert!(output.code() != 0 && is_refused, "{output}");
    }
    let _publisher = publish_with(&device, &home, &["--include-owner-only"]);

    for folder in ["synced", "copied/home", "shared"] {
        let has = |name| exists(&server, &format!("/dav/home/{folder}/{name}"));
        assert!(eventually(|| has("letter")));
        for name in ["drive", "key", "link", ".config/larder"] {
            assert!(!has(name), "{folder}/{name}");
        }
    }
}

#[test]
fn removing_a_device_rule_uploads_nothing() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let published = device.env.path("published");
    fs::create_dir(&published).expect("the folder is created");
    let _publisher = publish(&device.env, &published);
    let publish_file = |name: &str| {
        fs::write(published.join(name), name).expect("the file is written");
        assert!(eventually(|| exists(
            &server,
            &format!("/dav/home/shared/{name}")
        )));
    };

    // The process opens the folder's project only after it has reported that it is ready.
    publish_file("first");
    device
        .env
        .run(&["rules", "add", "exclude", "*.key"], TIMEOUT_SECS)
        .ok();
    device.sync(&["--selective"]);
    device.write("a.key", "secret");
    fs::create_dir(published.join("a.key")).expect("the folder is created");
    // A scan publishes new files after new folders.
    publish_file("before");

    device.env.run(&["rules", "remove", "1"], TIMEOUT_SECS).ok();
    publish_file("after");
    assert!(!exists(&server, "/dav/home/shared/a.key"));
    assert_eq!(device.sync(&["--selective", "--dry-run"]), json!([]));
    let output = device.run(&["--selective"]);
    assert!(
        output.code() == 1 && output.stdout.contains(".larderignore"),
        "{output}"
    );
    device.sync(&["--selective"]);
    assert!(!exists(&server, &format!("{DAV}/a.key")));

    device.write(".larderignore", "");
    assert_eq!(device.sync(&["--selective"])["sent"], 1);
    fs::rename(published.join("a.key"), published.join("b.key")).expect("the folder is renamed");
    assert!(eventually(|| exists(&server, "/dav/home/shared/b.key")));
}

#[test]
fn publishing_obeys_rules_and_patterns_from_its_first_scan() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let has = |path| exists(&server, &format!("/dav/home/shared/{path}"));
    // Rules are set through a running process, whose mirror the second publication does not share.
    let empty = device.env.path("empty");
    fs::create_dir(&empty).expect("the folder is created");
    let first = publish(&device.env, &empty);
    // The process opens the folder's project only after it has reported that it is ready.
    let exclude = |pattern| {
        let add_rule = || {
            device
                .env
                .run(&["rules", "add", "exclude", pattern], TIMEOUT_SECS)
        };
        assert!(eventually(|| add_rule().code() == 0));
    };
    exclude("*.key");
    drop(first);

    fs::create_dir(device.path("in")).expect("the folder is created");
    for path in ["a.key", "a.env", "in/b.env", "in/film"] {
        device.write(path, path);
    }
    device.write(".larderignore", "*.env");
    let _publisher = publish(&device.env, &device.path(""));
    // A scan publishes the files of a subfolder last.
    assert!(eventually(|| has("in/film")));
    for path in ["a.key", "a.env", ".larderignore"] {
        assert!(!has(path), "{path}");
    }

    // New patterns also apply to folders that have not changed, and to files that a rule hides.
    exclude("film");
    device.write(".larderignore", "film");
    assert!(eventually(|| has("in/b.env") && !has("in/film")));
    assert!(!has("a.key"));
    assert_eq!(device.read("in/film"), "in/film");
}

#[test]
fn unsent_file_stays_in_its_folder_when_the_server_swaps_two_folders() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    for folder in ["draft", "live"] {
        fs::create_dir(device.path(folder)).expect("the folder is created");
    }
    device.sync(&[]);

    for names in [["draft", "next"], ["live", "draft"], ["next", "live"]] {
        let [from, to] = names.map(|name| format!("{DAV}/{name}"));
        server
            .client()
            .ok("MOVE", &from, &[("Destination", &to)], b"");
    }
    device.write("draft/page", "new");
    device.sync(&[]);
    assert!(exists(&server, &format!("{DAV}/live/page")));
    assert!(!exists(&server, &format!("{DAV}/draft/page")));
}

#[test]
fn excluded_items_of_a_synced_folder_survive_renames() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let url = |path: &str| format!("{DAV}/{path}");
    let top = DAV.strip_prefix("/dav/home").expect("the project is home");
    set_rules(
        &server,
        &device,
        &format!("exclude {top}/a/secret\nexclude {top}/later"),
    );
    fs::create_dir_all(device.path("a/secret")).expect("the folders are created");
    device.write("a/secret/key", "secret");
    device.write("a/letter", "public");
    device.sync(&["--selective"]);

    // The local folder moves as a whole, without a warning.
    move_on_server(&server, &url("a"), &url("b"));
    device.sync(&["--selective"]);
    assert_eq!(device.read("b/secret/key"), "secret");
    assert!(!exists(&server, &url("b/secret")) && !device.path("a").exists());

    // A member cannot carry an exclusion away before its item exists.
    server.client().ok("MKCOL", &url("later"), &[], b"");
    move_on_server(&server, &url("later"), &url("decoy"));
    device.sync(&["--selective"]);
    device.write("later", "secret");
    device.sync(&["--selective"]);
    assert!(!exists(&server, &url("later")) && !device.path("decoy").exists());

    fs::rename(device.path("b/secret"), device.path("renamed")).expect("the folder is renamed");
    let output = device.run(&["--selective"]);
    assert!(output.stdout.contains(".larderignore"), "{output}");
    device.sync(&["--selective"]);
    assert!(!exists(&server, &url("renamed")));

    device.write(".larderignore", "");
    device.sync(&["--selective"]);
    assert!(exists(&server, &url("renamed/key")));
}

#[test]
fn a_deleted_folder_that_stays_for_its_excluded_files_loses_its_links() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let receive_photo = || {
        let photo = format!("{DAV}/trip/a.jpg");
        server.client().ok("PUT", &photo, &[], b"visible");
        device.sync(&[]);
    };
    let sync_with_warning = || {
        let output = device.run(&[]);
        let is_reported = output.stdout.contains("trip was deleted here, but stays");
        assert!(output.code() != 0 && is_reported, "{output}");
    };
    let delete_folder = || {
        fs::remove_dir_all(device.path("trip")).expect("the folder is removed");
        sync_with_warning();
    };
    let raw = format!("{DAV}/trip/a.raw");
    let works = |link: &str| {
        let response = server
            .client()
            .send("GET", &format!("{link}/a.raw"), &[], b"");
        response.expect("the server responds").status == 200
    };
    device.write(".larderignore", "*.raw");
    device.write("letter", "stays");
    fs::create_dir(device.path("trip")).expect("the folder is created");
    device.sync(&[]);
    server.client().ok("PUT", &raw, &[], b"excluded");
    receive_photo();
    let (_, first) = share(&env, &["home/docs/trip"]);
    assert!(works(&first));

    delete_folder();
    assert!(exists(&server, &raw) && !works(&first));

    // Each run tries to delete the folder again, which must not end a newer link.
    let (_, second) = share(&env, &["home/docs/trip"]);
    sync_with_warning();
    receive_photo();
    assert!(!works(&first) && works(&second));
    delete_folder();
    assert!(!works(&second));
}

#[test]
fn renaming_the_synced_folder_itself_exposes_nothing() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let rules = "exclude docs/*.key\nexclude docs/secret\nexclude papers/*.pem\nexclude attic";
    set_rules(&server, &device, rules);
    device.write("old.key", "secret");
    device.sync(&["--selective"]);
    move_on_server(&server, DAV, "/dav/home/papers");
    device.sync(&["--selective"]);

    server.client().ok("MKCOL", "/dav/home/attic", &[], b"");
    move_on_server(&server, "/dav/home/papers", "/dav/home/attic/papers");
    let output = device.run(&["--selective"]);
    assert!(output.stderr.contains("exclude /attic/papers"), "{output}");

    move_on_server(&server, "/dav/home/attic/papers", "/dav/home/last");
    for name in ["new.key", "new.pem", "secret", "letter"] {
        device.write(name, name);
    }
    assert_eq!(device.sync(&["--selective"])["sent"], 1);
    assert!(exists(&server, "/dav/home/last/letter"));
}

#[test]
fn excluding_a_former_path_keeps_the_patterns_for_that_path() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    set_rules(&server, &device, "exclude docs/*.key");
    device.sync(&["--selective"]);
    move_on_server(&server, DAV, "/dav/home/papers");
    device.sync(&["--selective"]);

    set_rules(&server, &device, "exclude docs/*.key\nexclude docs");
    device.sync(&["--selective"]);
    device.write("new.key", "secret");
    device.write("letter", "public");
    assert_eq!(device.sync(&["--selective"])["sent"], 1);
    assert!(exists(&server, "/dav/home/papers/letter"));
}

#[test]
fn an_included_folder_that_is_renamed_among_excluded_ones_is_reported() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    fs::create_dir_all(device.path("all/keep")).expect("the folders are created");
    device.write("all/keep/a", "a");
    device.sync(&["--selective"]);
    set_rules(&server, &device, "exclude docs/all\npin docs/all/keep");
    device.sync(&["--selective"]);

    move_on_server(
        &server,
        "/dav/home/docs/all/keep",
        "/dav/home/docs/all/kept",
    );
    for _ in 0..2 {
        let output = device.run(&["--selective"]);
        assert!(output.stdout.contains("is no longer synced"), "{output}");
    }

    // Follow the hint, and the one that comes next.
    fs::rename(device.path("all/keep"), device.path("all/kept")).expect("the folder is renamed");
    set_rules(&server, &device, "exclude docs/all");
    set_rules(&server, &device, "exclude docs/all\npin docs/all/kept");
    let output = device.run(&["--selective"]);
    assert!(output.stdout.contains(".larderignore"), "{output}");
    device.write(".larderignore", "");
    device.write("all/kept/b", "b");
    assert_eq!(device.sync(&["--selective"])["sent"], 1);
    assert!(exists(&server, "/dav/home/docs/all/kept/a"));
}

#[test]
fn excluded_items_of_a_published_folder_survive_renames() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let has = |path: &str| exists(&server, &format!("/dav/home/shared/{path}"));
    // The excluded items are folders, because a scan publishes new files after new folders.
    let make_folder = |path| fs::create_dir_all(device.path(path)).expect("the folder is created");
    let publish_file = |local: &str, remote: &str| {
        device.write(local, local);
        assert!(eventually(|| has(remote)), "{}", device.env.log());
    };
    set_rules(
        &server,
        &device,
        "exclude shared/secret\nexclude shared/a/*.key",
    );
    make_folder("secret");
    make_folder("a");
    let publisher = publish(&device.env, &device.path(""));
    publish_file("a/1", "a/1");

    move_on_server(&server, "/dav/home/shared/a", "/dav/home/shared/b");
    publish_file("a/2", "b/2");
    make_folder("a/new.key");
    fs::rename(device.path("secret"), device.path("renamed")).expect("the folder is renamed");
    publish_file("a/3", "b/3");
    assert!(!has("b/new.key") && !has("renamed"));

    // The publication follows its folder, also across a restart without any rules.
    move_on_server(&server, "/dav/home/shared", "/dav/home/taken");
    device.write("4", "4");
    assert!(eventually(|| exists(&server, "/dav/home/taken/4")));
    drop(publisher);
    make_folder("secret");
    set_rules(&server, &device, "");
    let _publisher = publish(&device.env, &device.path(""));
    device.write("a/5", "5");
    assert!(eventually(|| exists(&server, "/dav/home/taken/b/5")));
    assert!(!exists(&server, "/dav/home/shared"));
    for path in ["secret", "renamed", "b/new.key"] {
        assert!(
            !exists(&server, &format!("/dav/home/taken/{path}")),
            "{path}"
        );
    }
}

#[test]
fn commands_say_what_they_keep_private_and_can_include_it() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let run = |arguments: &[&str]| device.env.run(arguments, TIMEOUT_SECS);
    let has = |path: &str| exists(&server, &format!("/dav/home/{path}"));
    let url = format!("http://{}", server.address());
    let folder = device.path("app");
    fs::create_dir_all(folder.join("in")).expect("the folder is created");
    for path in ["app/in/.env", "app/in/key", "app/in/main.c"] {
        device.write(path, path);
    }
    device.write("app/in/.larderignore", ".env");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(folder.join("in/key"), mode).expect("the mode is set");

    let output = run(&["copy", "--server", &url, text(&folder), "home"]);
    assert!(
        output.code() == 0 && output.stderr.contains("1 item (add --no-ignore"),
        "{output}"
    );
    assert!(has("app/in/key") && !has("app/in/.env"));
    run(&[
        "copy",
        "--server",
        &url,
        "--no-ignore",
        text(&folder),
        "home",
    ])
    .ok();
    assert!(has("app/in/.env") && !has("app/in/.larderignore"));

    run(&["publish", text(&folder), "home/shared"]).ok();
    assert!(eventually(
        || has("shared/in/main.c") && run(&["folders"]).stdout.contains("--include-owner-only")
    ));
    assert!(!has("shared/in/key"));
    run(&[
        "publish",
        "--include-owner-only",
        text(&folder),
        "home/shared",
    ])
    .ok();
    assert!(eventually(|| has("shared/in/key")));

    run(&["stop"]).ok();
    fs::remove_file(folder.join("in/.larderignore")).expect("the file is removed");
    run(&["folders", "start"]).ok();
    assert!(eventually(|| run(&["folders"])
        .stdout
        .contains(".larderignore is missing")));
    assert!(!has("shared/in/.env"));
}

#[test]
fn a_published_file_that_is_ignored_later_leaves_the_history() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let published = device.env.path("published");
    fs::create_dir_all(published.join("taxes")).expect("the folder is created");
    let names = ["deleted", "diary", "taxes/2026"];
    for name in names {
        fs::write(published.join(name), name).expect("the file is written");
    }
    let _publisher = publish(&device.env, &published);
    let get = |url: &str| {
        let response = server.client().send("GET", url, &[], b"");
        response.expect("the server responds").is_success()
    };
    for name in names {
        assert!(eventually(|| get(&format!("/dav/home/shared/{name}"))));
    }

    fs::remove_file(published.join("deleted")).expect("the file is removed");
    fs::write(published.join(".larderignore"), "diary\ntaxes\n").expect("the file is written");
    let has_history = |name| get(&format!("/api/projects/home/versions?path=shared/{name}"));
    assert!(eventually(|| !exists(&server, "/dav/home/shared/deleted")));
    let all = ["deleted", "diary", "taxes/2026", "taxes"];
    assert!(eventually(
        || all.map(has_history) == [true, false, false, false]
    ));
}

#[test]
fn ignoring_a_published_file_never_purges_the_last_copy_of_a_version() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let run = |arguments: &[&str]| device.env.run(arguments, TIMEOUT_SECS).ok();
    let published = device.env.path("published");
    fs::create_dir_all(published.join("docs")).expect("the folder is created");
    let write = |name: &str, text: &str| {
        fs::write(published.join(name), text).expect("the file is written");
    };
    let kept = ["docs/deleted", "docs/edited", "docs/revised", "replaced"];
    let purged = ["docs/unchanged", "docs/unread"];
    for name in kept.iter().chain(&purged) {
        write(name, name);
    }

    let _publisher = publish_with(&device.env, &published, &["--keep-at-server", "always"]);
    let get = |url: &str| {
        let response = server.client().send("GET", url, &[], b"");
        response.expect("the server responds")
    };
    let read = |name: &str| get(&format!("/dav/home/shared/{name}"));
    for name in kept.iter().chain(&["docs/unchanged"]) {
        assert!(eventually(|| read(name).is_success()));
    }

    // Only the server has the first version of one file, and nobody has that of the other.
    assert!(eventually(|| exists(
        &server,
        "/dav/home/shared/docs/unread"
    )));
    for name in ["docs/revised", "docs/unread"] {
        let second = format!("second version of {name}");
        write(name, &second);
        let is_listed = || {
            let url = format!("/dav/home/shared/{name}");
            let listing = server
                .client()
                .send("PROPFIND", &url, &[("Depth", "0")], b"");
            let body = listing.expect("the server responds").body;
            String::from_utf8_lossy(&body).contains(&format!("length>{}<", second.len()))
        };
        assert!(eventually(is_listed));
    }

    run(&["pause", text(&published)]);
    fs::remove_file(published.join("docs/deleted")).expect("the file is removed");
    write("docs/edited", "edited before the scan");
    write("other", "another file");
    fs::rename(published.join("other"), published.join("replaced")).expect("the file is renamed");
    write(".larderignore", "/docs/\n/replaced\n");
    run(&["resume", text(&published)]);

    let has_history =
        |name| get(&format!("/api/projects/home/versions?path=shared/{name}")).is_success();
    for name in ["docs", "replaced"] {
        let url = format!("/dav/home/shared/{name}");
        assert!(eventually(|| !exists(&server, &url)));
    }
    assert!(eventually(|| purged.map(has_history) == [false; 2]));
    assert_eq!(kept.map(has_history), [true; 4]);

    // Each of those files is a problem until it is purged.
    let problems = || device.env.json(&["status"], TIMEOUT_SECS)["device_problems"].to_string();
    let is_listed = |name: &str| problems().contains(&format!("{name} is ignored"));
    assert!(eventually(|| kept.into_iter().any(is_listed)));
    assert!(problems().contains("larder deleted --purge"));
    let purge = |name: &str| {
        let path = format!("home/shared/{name}");
        env.run(&["deleted", "--purge", &path], TIMEOUT_SECS).ok();
        device.env.run(&["push"], TIMEOUT_SECS);
    };
    purge("docs");
    assert!(eventually(|| is_listed("replaced")), "{}", problems());
    purge("replaced");
    assert!(eventually(|| problems() == "null"), "{}", problems());
}

#[test]
fn a_queued_file_that_is_ignored_before_a_restart_is_never_sent() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let run = |arguments: &[&str]| device.env.run(arguments, TIMEOUT_SECS);
    let has = |name: &str| exists(&server, &format!("/dav/home/shared/{name}"));
    device.write("first", "first");
    run(&["publish", text(&device.path("")), "home/shared"]).ok();
    run(&["push", "--wait"]).ok();

    run(&["limit", "--metered"]).ok();
    for name in ["deleted", "diary", "film"] {
        device.write(name, name);
    }
    let queued = || device.env.json(&["push"], TIMEOUT_SECS)["changes"].as_u64();
    assert!(
        eventually(|| queued() == Some(3)),
        "{}",
        run(&["push", "--json"])
    );
    run(&["stop"]).ok();

    fs::remove_file(device.path("deleted")).expect("the file is removed");
    device.write(".larderignore", "diary");
    // A file that has changed would stay in the history if the server ever got it.
    device.write("diary", "second entry");
    run(&["limit", "--online"]).ok();
    run(&["folders", "start"]).ok();
    assert!(eventually(|| has("film")), "{}", device.env.log());
    run(&["push", "--wait"]).ok();
    for name in ["deleted", "diary"] {
        let url = format!("/api/projects/home/versions?path=shared/{name}");
        let history = server.client().send("GET", &url, &[], b"");
        assert_eq!(history.expect("the server responds").status, 404);
    }
}

#[test]
fn a_copy_of_a_synced_folder_leaves_out_its_trash() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.write("kept", "kept");
    device.write("gone", "gone");
    device.sync(&[]);
    server
        .client()
        .ok("DELETE", &format!("{DAV}/gone"), &[], b"");
    device.sync(&[]);
    assert!(device.path(".larder-trash").exists());

    let folder = device.env.path("folder");
    let url = format!("http://{}", server.address());
    let copy = [
        "copy",
        "--server",
        &url,
        "--no-ignore",
        text(&folder),
        "home/",
    ];
    device.env.run(&copy, TIMEOUT_SECS).ok();
    let names = ["kept", ".larder-trash", ".larder-sync"];
    let copied = names.map(|name| exists(&server, &format!("/dav/home/folder/{name}")));
    assert_eq!(copied, [true, false, false]);
}

#[test]
fn an_ignored_file_gets_a_link_only_while_the_server_has_the_same_version() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    device.write("cv", "skills, salary");
    device.sync(&["--keep"]);
    let push = || device.env.run(&["push", "--wait"], TIMEOUT_SECS).ok();
    push();
    device.write(".larderignore", "cv");
    push();

    let cv = device.path("cv");
    let share = || {
        process::start(&mut device.env.command(&["share", "add", text(&cv)]))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
    };
    share().ok();
    device.write("cv", "skills");
    let refusal = share();
    assert!(
        refusal.code() != 0 && refusal.stderr.contains("is not synced"),
        "{refusal}"
    );
}

#[test]
fn a_link_to_a_folder_shows_ignored_files_only_if_the_user_agrees() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    for folder in ["edited", "deleted", "parent/old", "clean", "nested/videos"] {
        fs::create_dir_all(device.path(folder)).expect("the folder is created");
        device.write(&format!("{folder}/cv"), "skills, salary");
    }
    device.sync(&[]);
    let patterns = "/edited/cv\n/deleted/cv\nold/\n*.key\n/nested/videos/\n";
    device.write(".larderignore", patterns);
    device.write("clean/never-sent.key", "secret");
    device.sync(&[]);
    let videos = device.path("nested/videos");
    let remote_videos = format!("{REMOTE}/nested/videos");
    let sync_videos = ["sync", text(&videos), &remote_videos];
    device.env.run(&sync_videos, TIMEOUT_SECS).ok();
    device.write("edited/cv", "skills");
    fs::remove_file(device.path("deleted/cv")).expect("the file is removed");

    let share = |command: &str, folder: &str, options: &[&str]| {
        let folder = device.path(folder);
        let arguments = [&["share", command, text(&folder)], options].concat();
        process::start(&mut device.env.command(&arguments))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
    };
    for (folder, item) in [
        ("edited", "edited/cv"),
        ("deleted", "deleted/cv"),
        ("parent", "parent/old"),
        ("parent/old", "parent/old"),
    ] {
        for command in ["add", "show"] {
            let refusal = share(command, folder, &[]);
            let reason = format!("{item} is not synced");
            assert!(
                refusal.code() != 0 && refusal.stderr.contains(&reason),
                "{refusal}"
            );
            share(command, folder, &["--reveal-ignored"]).ok();
        }
    }
    for folder in ["clean", "nested", "nested/videos"] {
        share("add", folder, &[]).ok();
    }
    share("add", "edited", &["--upload"]).ok();
}
