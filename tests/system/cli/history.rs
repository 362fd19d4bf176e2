//! Tests `versions` and `restore`.

use crate::support::server::TestEnv;
use crate::support::{eventually, process};
use larder_testkit::Random;

#[test]
fn restores_versions_and_deleted_files() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for text in ["one", "two", "three"] {
        client.ok("PUT", "/dav/home/note.txt", &[], text.as_bytes());
    }
    let versions = env.json(&["versions", "/note.txt"], 60);
    let sizes: Vec<u64> = versions
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(|v| v["size"].as_u64())
        .collect();
    assert_eq!(sizes, [3, 3, 5]);
    assert_eq!(
        versions[2].get("until"),
        Some(&serde_json::Value::Null),
        "the last version is current"
    );

    env.run(&["restore", "/note.txt", "--version", "1"], 60)
        .ok();
    assert_eq!(
        client.ok("GET", "/dav/home/note.txt", &[], b"").text(),
        "one"
    );

    client.ok("DELETE", "/dav/home/note.txt", &[], b"");
    assert_eq!(
        client
            .send("GET", "/dav/home/note.txt", &[], b"")
            .expect("the server responds")
            .status,
        404
    );
    env.run(&["restore", "/note.txt"], 60).ok();
    assert_eq!(
        client.ok("GET", "/dav/home/note.txt", &[], b"").text(),
        "one"
    );
    assert!(server.stop().success());

    // Listing versions also works without a running server.
    let versions = env.json(&["versions", "/note.txt"], 60);
    assert!(
        versions.as_array().expect("there is a list").len() >= 4,
        "{versions}"
    );
    let server = env.start();
    server.client().ok("PUT", "/dav/home/at.txt", &[], b"first");
    let time_between_writes = jiff::Timestamp::now().to_string();
    server
        .client()
        .ok("PUT", "/dav/home/at.txt", &[], b"second");
    env.run(&["restore", "/at.txt", "--at", &time_between_writes], 60)
        .ok();
    assert_eq!(
        server
            .client()
            .ok("GET", "/dav/home/at.txt", &[], b"")
            .text(),
        "first"
    );
    assert_eq!(
        env.run(&["restore", "/at.txt", "--at", "1h"], 60).code(),
        1,
        "restored a file that did not exist at that time"
    );
    assert!(server.stop().success());

    let missing = env.run(&["restore", "/nothing"], 60);
    assert_eq!(missing.code(), 1, "{missing}");
    let bad = env.run(&["restore", "/note.txt", "--at", "last week"], 60);
    assert_eq!(bad.code(), 2, "{bad}");
    assert!(bad.stderr.contains("2026-11-20T18:00:00Z"), "{bad}");
}

fn deleted_names(listed: &serde_json::Value) -> Vec<&str> {
    let entries = listed["deleted"]
        .as_array()
        .expect("there is a list")
        .iter();
    entries
        .map(|entry| entry["name"].as_str().expect("there is a name"))
        .collect()
}

#[test]
fn a_removed_folder_is_restored_with_its_content() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for folder in ["/dav/home/g", "/dav/home/g/h"] {
        client.ok("MKCOL", folder, &[], b"");
    }
    for file in ["a0", "a1", "h/a2"] {
        client.ok("PUT", &format!("/dav/home/g/{file}"), &[], file.as_bytes());
    }
    // Delete in the order of `rm -r`.
    for path in ["g/a0", "g/a1", "g/h/a2", "g/h", "g"] {
        client.ok("DELETE", &format!("/dav/home/{path}"), &[], b"");
    }
    assert_eq!(deleted_names(&env.json(&["deleted"], 60)), ["g"]);
    let first = env.json(&["deleted", "/g", "--limit", "2"], 60);
    assert_eq!(deleted_names(&first), ["a0", "a1"]);
    let next = first["next"].as_str().expect("there is a next page");
    let rest = env.json(&["deleted", "/g", "--after", next], 60);
    assert_eq!(
        (deleted_names(&rest), rest["next"].is_null()),
        (vec!["h"], true)
    );
    let output = env.run(&["deleted", "/g"], 60).ok().stdout;
    assert!(
        output.starts_with("Deleted") && output.contains("2 B") && output.contains("folder"),
        "{output}"
    );

    let restored = env.run(&["restore", "/g"], 60).ok().stdout;
    assert_eq!(
        restored,
        "Restored /g: 5 items brought back, 0 files reverted\n"
    );
    for file in ["a0", "a1", "h/a2"] {
        assert_eq!(
            client
                .ok("GET", &format!("/dav/home/g/{file}"), &[], b"")
                .text(),
            file
        );
    }
    assert!(deleted_names(&env.json(&["deleted"], 60)).is_empty());
    client.ok("MKCOL", "/dav/home/there", &[], b"");
    let existing = env.run(&["restore", "/there"], 60);
    assert!(
        existing.code() == 1 && existing.stderr.contains("/there was not deleted"),
        "{existing}"
    );
    let bad = env.run(&["deleted", "--after", "x"], 60);
    assert_eq!(bad.code(), 2, "{bad}");
    assert_eq!(env.run(&["deleted", "/nothing"], 60).code(), 1);
}

#[test]
fn deleted_and_search_cover_all_projects_and_print_paths_that_work() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for folder in ["home/Documents", "home/Documents/Taxes", "home/Music"] {
        client.ok("MKCOL", &format!("/dav/{folder}"), &[], b"");
    }
    let files = [
        "home/Documents/Taxes/diary",
        "home/Music/diary",
        "private/diary",
    ];
    for file in files {
        client.ok("PUT", &format!("/dav/{file}"), &[], b"text");
    }

    let paths = |arguments: &[&str]| {
        let output = env.run(arguments, 60).ok().stdout;
        let words = output
            .split_whitespace()
            .filter(|word| word.ends_with("diary"));
        let mut paths: Vec<String> = words.map(str::to_owned).collect();
        paths.sort();
        paths
    };
    assert_eq!(paths(&["search", "diary"]), files);
    assert_eq!(paths(&["search", "diary", "home/Documents"]), files[..1]);

    for file in files {
        client.ok("DELETE", &format!("/dav/{file}"), &[], b"");
    }
    assert_eq!(paths(&["deleted", "home/Documents"]), files[..1]);
    assert_eq!(paths(&["deleted"]), files);
    for file in files {
        assert_eq!(paths(&["restore", file]), [file]);
    }
    assert!(paths(&["deleted"]).is_empty());
}

#[test]
fn a_restore_says_where_to_find_the_files_that_it_left_out() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/album", &[], b"");
    let time = jiff::Timestamp::now().to_string();
    client.ok("PUT", "/dav/home/album/newer", &[], b"x");
    client.ok("DELETE", "/dav/home/album", &[], b"");

    let output = env.run(&["restore", "/", "--at", &time], 60).ok().stdout;

    assert!(output.contains("Left out 1 item"), "{output}");
    assert!(output.contains("on each restored folder"), "{output}");
    let deleted = env.json(&["deleted", "/album"], 60);
    assert_eq!(deleted_names(&deleted), ["newer"]);
}

#[test]
fn versions_of_a_path_are_found_after_its_folder_was_replaced() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/d", &[], b"");
    client.ok("PUT", "/dav/home/d/a", &[], b"one");
    client.ok("DELETE", "/dav/home/d", &[], b"");
    client.ok("MKCOL", "/dav/home/d", &[], b"");
    assert_eq!(env.json(&["versions", "/d/a"], 60)[0]["deleted"], true);
    let rejected = env.run(&["restore", "/d", "--version", "1"], 60);
    assert!(
        rejected.code() != 0 && rejected.stderr.contains("--to"),
        "{rejected}"
    );
    env.run(&["restore", "/d/a"], 60).ok();
    assert_eq!(client.ok("GET", "/dav/home/d/a", &[], b"").text(), "one");
    env.run(&["restore", "/d", "--version", "1", "--to", "/d.old"], 60)
        .ok();
    assert_eq!(
        client.ok("GET", "/dav/home/d.old/a", &[], b"").text(),
        "one"
    );

    client.ok(
        "MOVE",
        "/dav/home/d",
        &[("Destination", "/dav/home/e2")],
        b"",
    );
    let versions = env.json(&["versions", "/d/a"], 60);
    let now_at = |version: &serde_json::Value| version["now_at"].as_str().map(str::to_owned);
    let found: Vec<_> = versions
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(now_at)
        .collect();
    assert!(found.contains(&"e2/a".to_owned()), "{versions}");
    assert!(
        env.run(&["versions", "/d/a"], 60)
            .ok()
            .stdout
            .contains("/e2/a")
    );
}

#[test]
fn file_names_are_escaped_for_the_terminal() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    // This name is an escape sequence that sets the terminal title.
    client.ok("PUT", "/dav/home/%1B%5D0;pwned%07", &[], b"one");
    client.ok("DELETE", "/dav/home/%1B%5D0;pwned%07", &[], b"");
    for command in [&["deleted"][..], &["restore", "/\x1b]0;pwned\x07"]] {
        let output = env.run(command, 60).ok().stdout;
        assert!(
            output.contains("\\x1b]0;pwned\\x07") && !output.contains('\x1b'),
            "{command:?}: {output:?}"
        );
    }
    assert!(server.stop().success());
}

#[test]
fn purge_frees_space_immediately() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let noise: Vec<u8> = (0..8 << 20)
        .map(|at: u32| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    for name in ["large.bin", "letter.txt"] {
        let content = if name == "large.bin" {
            &noise[..]
        } else {
            b"x"
        };
        client.ok("PUT", &format!("/dav/home/{name}"), &[], content);
        client.ok("DELETE", &format!("/dav/home/{name}"), &[], b"");
    }
    assert_eq!(env.run(&["deleted", "--purge", "/nothing"], 60).code(), 1);
    let stored = || {
        env.json(&["admin", "stats"], 60)["stored_bytes"]
            .as_u64()
            .expect("there is a size")
    };
    let before = stored();
    assert_eq!(
        env.json(&["deleted", "--purge", "/large.bin"], 60)["purged"],
        1
    );
    assert!(
        stored() < before / 2,
        "{} of {before} bytes are left",
        stored()
    );
    assert_eq!(
        deleted_names(&env.json(&["deleted", "/"], 60)),
        ["letter.txt"]
    );
    assert_eq!(env.json(&["deleted", "--purge"], 60)["purged"], 1);
    assert_eq!(env.json(&["deleted", "--purge"], 60)["purged"], 0);
    let audit = env.run(&["admin", "audit"], 60).ok().stdout;
    assert_eq!(audit.matches("history-purged").count(), 2, "{audit}");
    assert!(deleted_names(&env.json(&["deleted", "/"], 60)).is_empty());
    assert!(server.stop().success());
}

#[test]
fn status_shows_where_the_space_went_and_versions_can_be_purged() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let mut random = Random::new(1);
    for name in ["vm.img", "vm.img", "vm.img", "old"] {
        client.ok(
            "PUT",
            &format!("/dav/home/{name}"),
            &[],
            &random.bytes(1 << 20),
        );
    }
    client.ok("DELETE", "/dav/home/old", &[], b"");
    let space = || env.json(&["status"], 60)["space"].take();
    let parts = |space: &serde_json::Value| {
        ["current", "version", "deleted", "garbage", "other"]
            .map(|part| space[format!("{part}_bytes")].as_u64().unwrap_or_default())
    };
    let has_mib = |expected: [u64; 4]| parts(&space()).map(|bytes| bytes >> 20)[..4] == expected;
    assert!(eventually(|| has_mib([1, 2, 1, 0])), "{}", space());
    let du = process::ok("du", &["-sk", &env.data_dir().display().to_string()], 60).stdout;
    let du_kib: u64 = du
        .split('\t')
        .next()
        .and_then(|kib| kib.parse().ok())
        .expect("du prints a size");
    let total_bytes: u64 = parts(&space()).iter().sum();
    assert!(
        total_bytes.abs_diff(du_kib << 10) < 2 << 20,
        "{du}: {}",
        space()
    );
    assert!(
        env.run(&["status"], 60)
            .ok()
            .stdout
            .contains("2.0 MiB  home/vm.img, 2 earlier versions\n")
    );

    assert_eq!(
        env.json(&["versions", "--purge", "/vm.img"], 60)["purged"],
        2
    );
    assert!(eventually(|| has_mib([1, 0, 1, 2])), "{}", space());
    let destination = [("Destination", "/dav/home/moved")];
    client.ok("MOVE", "/dav/home/vm.img", &destination, b"");
    client.ok("PUT", "/dav/home/vm.img", &[], b"another file");
    let partly = env.run(&["versions", "--purge", "home/vm.img"], 60);
    assert!(
        partly.code() == 1 && partly.stdout.contains("Kept 1 version of other files"),
        "{partly}"
    );
    assert!(server.stop().success());
}

#[test]
fn gc_without_a_server_honors_the_retention_of_home() {
    let (clock, env) = TestEnv::new()
        .with_config("history-days = 0\n")
        .with_clock();
    let server = env.start();
    env.run(&["project", "change", "home", "--keep-days", "90"], 60)
        .ok();
    for text in ["one", "two"] {
        server
            .client()
            .ok("PUT", "/dav/home/note.txt", &[], text.as_bytes());
    }
    assert!(server.stop().success());
    clock.outlast_shortest_history();
    env.run(&["admin", "gc", "--accept-clock"], 60).ok();
    assert_eq!(
        env.json(&["versions", "/note.txt"], 60)
            .as_array()
            .map(Vec::len),
        Some(2)
    );
}

#[test]
fn purge_does_not_mistake_a_project_for_a_folder_in_home() {
    let env = TestEnv::new();
    let server = env.start();
    env.run(&["project", "add", "photos"], 60).ok();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/photos", &[], b"");
    client.ok("PUT", "/dav/home/photos/beach.jpg", &[], b"sand");
    client.ok("DELETE", "/dav/home/photos/beach.jpg", &[], b"");

    let rejected = env.run(&["deleted", "--purge", "photos"], 60);
    assert!(
        rejected.code() != 0 && rejected.stderr.contains("nothing was deleted"),
        "{rejected}"
    );
    env.run(&["restore", "home/photos/beach.jpg"], 60).ok();
}

#[test]
fn every_command_on_the_server_reads_a_project_path() {
    let env = TestEnv::new();
    let server = env.start();
    env.run(&["project", "add", "photos"], 60).ok();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/photos", &[], b"");
    client.ok("MKCOL", "/dav/photos/trip", &[], b"");
    let lock = b"<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
    for (url, content) in [("/dav/photos/a", "sand"), ("/dav/home/photos/a", "x")] {
        client.ok("PUT", url, &[], content.as_bytes());
        client.ok("LOCK", url, &[], lock);
    }

    let status = env.run(&["status", "photos/a"], 60).ok();
    assert!(status.stdout.contains("4 B"), "{status}");

    env.run(&["admin", "unlock", "photos/a"], 60).ok();
    let statuses = ["/dav/photos/a", "/dav/home/photos/a"].map(|url| {
        client
            .send("DELETE", url, &[], b"")
            .expect("it responds")
            .status
    });
    assert_eq!(statuses, [204, 423]);

    client.ok("PUT", "/dav/photos/trip/b", &[], b"");
    for (path, page) in [
        ("photos/trip", "/p/photos/trip\n"),
        ("photos/trip/b", "/p/photos/trip?open=b\n"),
    ] {
        let url = env.run(&["admin", "url", path], 60).ok();
        assert!(url.stdout.ends_with(page), "{url}");
    }
    assert_eq!(env.json(&["deleted", "--purge", "photos"], 60)["purged"], 1);
}

#[test]
fn a_path_may_begin_with_its_project() {
    let env = TestEnv::new();
    let server = env.start();
    env.run(&["project", "add", "photos"], 60).ok();
    let mut client = server.client();
    client.ok("PUT", "/dav/photos/beach.jpg", &[], b"sand");
    client.ok("DELETE", "/dav/photos/beach.jpg", &[], b"");

    let deleted = env.run(&["deleted", "photos"], 60).ok();
    assert!(
        deleted.stdout.contains("file  admin  photos/beach.jpg"),
        "{deleted}"
    );
    env.run(&["restore", "photos/beach.jpg"], 60).ok();
    assert_eq!(
        client.ok("GET", "/dav/photos/beach.jpg", &[], b"").text(),
        "sand"
    );
    let versions = env.json(&["versions", "photos/beach.jpg"], 60);
    assert_eq!(versions[0]["type"], "file", "{versions}");
    env.run(
        &[
            "restore",
            "photos/beach.jpg",
            "--version",
            "1",
            "--to",
            "photos/copy.jpg",
        ],
        60,
    )
    .ok();
    assert_eq!(
        client.ok("GET", "/dav/photos/copy.jpg", &[], b"").text(),
        "sand"
    );

    // An absolute path outside of any mount is a path in `home`.
    client.ok("PUT", "/dav/home/film.mkv", &[], b"film");
    let versions = env.json(&["versions", "/film.mkv"], 60);
    assert_eq!(versions[0]["size"], 4, "{versions}");
    assert!(server.stop().success());
}
