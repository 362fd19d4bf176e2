//! Tests ignore patterns, and that no change on the server exposes an excluded file.

use super::{devices, name, node, remote_root};
use larder_core::{ErrorKind, NodeKind};
use larder_store::Catalog;

const IGNORE_FILE: &str = ".larderignore";

#[test]
fn ignore_file_on_the_server_has_no_effect() {
    let (server, [one, _]) = devices(["a"]);
    one.write(IGNORE_FILE, ".env\n");
    one.write(".env", "secret");
    server.create(remote_root(&server), IGNORE_FILE, NodeKind::File);
    assert!(one.sync_as_previewed().is_empty());
    assert_eq!(one.read(IGNORE_FILE), ".env\n");

    let error = super::Device::new(&server)
        .try_sync()
        .expect_err("its user may rely on the server's patterns");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[test]
fn remote_file_at_an_excluded_path_leaves_the_local_file_alone() {
    let (_, [one, other]) = devices(["a", "b"]);
    one.write(IGNORE_FILE, ".env\n");
    one.write(".env", "secret");
    for (from, to) in [("a", ".env"), (".env", "public")] {
        other.rename(from, to);
        other.sync();
        assert_eq!(one.sync_as_previewed().sent, 0);
    }
    assert_eq!([one.read(".env"), one.read("public")], ["secret", "a"]);
}

#[test]
fn remote_rename_exposes_no_excluded_files() {
    let (_, [one, other]) = devices(["site/in/a", "config/a", "logs/a"]);
    one.write(IGNORE_FILE, "site/in/secret\n*.log\n");
    for path in ["site/in/secret", "config/larder/token", "logs/a.log"] {
        one.write(path, "secret");
    }
    for folder in ["site", "config", "logs"] {
        other.rename(folder, &format!("new {folder}"));
    }
    other.sync();

    assert_eq!(one.sync_as_previewed().sent, 0);
    assert!(one.sync_as_previewed().is_empty());
    assert_eq!(one.read("new site/in/a"), "site/in/a");
    // A file moves with its folder if it is excluded there too.
    for path in [
        "new site/in/secret",
        "config/larder/token",
        "new logs/a.log",
    ] {
        assert_eq!(one.read(path), "secret");
    }
}

#[test]
fn items_that_a_local_move_excludes_are_no_longer_sent() {
    let (_, [one, other]) = devices(["inbox/p/private/a", "inbox/p/b", "work/c"]);
    one.write(IGNORE_FILE, "/work/*/private\n");
    one.sync();
    one.rename("inbox/p", "work/p");
    one.sync();

    one.write("work/p/private/a", "secret");
    one.write("work/p/private/new", "secret");
    assert_eq!(one.sync().sent, 0);
    other.sync();
    assert_eq!(other.read("work/p/b"), "inbox/p/b");
    assert!(!other.path("work/p/private/new").exists());
}

#[test]
fn conflict_copy_of_a_folder_exposes_nothing() {
    let (_, [one, other]) = devices(["a"]);
    one.write(IGNORE_FILE, "site/secret\n");
    one.write("site/secret", "secret");
    other.write("site", "a file");
    other.sync();
    let summary = one.sync_as_previewed();
    assert_eq!((summary.sent, summary.warnings.len()), (0, 1));
}

#[test]
fn dry_run_lists_the_steps_of_all_rounds() {
    let (_, [one, other]) = devices(["both", "in/edited", "in/deleted", "kind"]);
    other.rename("in", "out");
    other.write("both", "there");
    other.write("out/theirs", "new");
    other.sync_as_previewed();
    one.remove("in/deleted");
    one.remove("kind");
    for path in ["both", "in/edited", "in/new", "kind/new"] {
        one.write(path, "here");
    }
    assert_eq!(one.sync_as_previewed().sent, 5);
    other.sync_as_previewed();
}

#[test]
fn symlinked_ignore_file_is_not_followed() {
    let (_, [one, _]) = devices(["a"]);
    let secret = one.data_dir.path().join("netrc");
    std::fs::write(&secret, "password ab{cd-hunter2\n").expect("the file is written");

    std::os::unix::fs::symlink(&secret, one.path(IGNORE_FILE)).expect("the symlink is made");
    let error = one.try_sync().expect_err("it is not a file");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[test]
fn pattern_error_gives_the_line_number_but_not_the_text() {
    let (_, [one, _]) = devices([]);
    one.write(IGNORE_FILE, "*.log\npassword ab{cd,hunter2}\n");
    let error = one.try_sync().expect_err("a pattern is wrong");
    let start = format!("line 2 of {} has", one.path(IGNORE_FILE).display());
    assert!(error.to_string().starts_with(&start), "{error}");
    assert!(!format!("{error:?}").contains("hunter2"));
}

#[test]
fn trashing_a_file_deletes_it_on_the_server() {
    let (server, [one, _]) = devices(["a"]);
    let file = node(&server, "a");
    std::fs::create_dir_all(one.path(".Trash-1000/files")).expect("the trash is created");
    std::fs::rename(one.path("a"), one.path(".Trash-1000/files/a")).expect("the file is trashed");
    one.write("b", "other");
    one.try_sync().expect("the folder syncs");
    assert_eq!(
        server
            .catalog
            .node(file.id)
            .expect("the file is in the history")
            .nlink,
        0
    );
    assert!(
        server
            .catalog
            .lookup(file.parent, &name(".Trash-1000"))
            .is_err()
    );
}
