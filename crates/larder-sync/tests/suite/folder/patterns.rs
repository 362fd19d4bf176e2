//! Tests ignore patterns on the server that devices cannot use. Clients other than `larder sync`
//! can write such patterns.

use super::{Device, devices, name, node, remote_root, server};
use larder_core::{Attrs, ErrorKind, NodeContent, NodeKind, Timestamp};
use larder_store::catalog::{NewNode, Replace};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::os::unix::fs::PermissionsExt;

const IGNORE_FILE: &str = ".larderignore";
/// One file with valid patterns and one with invalid patterns.
const FILES: [(&str, &[u8]); 2] = [("right", b"*.log\n"), ("wrong", b"*.log\n*.{tmp\n")];

/// Overwrites the server's ignore file with the content of the server's file `from`.
fn put_patterns(server: &Server, from: &str) {
    copy_content(server, from, IGNORE_FILE);
}

/// Overwrites the server's file `to` with the content of `from`.
fn copy_content(server: &Server, from: &str, to: &str) {
    let root = node(server, from)
        .manifest_root()
        .expect("it is a file")
        .clone();
    let node = node(server, to).id;
    let write = Op::SetContent {
        node,
        root,
        mtime: Timestamp(1),
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");
}

/// Syncs a device and asserts that only the ignore file fails.
fn sync_all_but_ignore_file(device: &Device) {
    let summary = device.try_sync().expect("the folder syncs");
    assert_eq!(summary.failed.keys().collect::<Vec<_>>(), [IGNORE_FILE]);
}

#[test]
fn invalid_server_patterns_block_nothing_else() {
    let (server, [one, _]) = devices(["a"]);
    one.write(IGNORE_FILE, "*.tmp\n");
    FILES.iter().for_each(|(path, text)| one.write(path, text));
    // UTF-16, as written on Windows.
    one.write("binary", b"\xff\xfe*\0");
    one.sync();
    for wrong in ["wrong", "binary"] {
        put_patterns(&server, wrong);
        one.write("a", wrong);
        sync_all_but_ignore_file(&one);
        assert_eq!(node(&server, "a").size_bytes(), wrong.len() as u64);
        assert_eq!(one.read(IGNORE_FILE), "*.tmp\n");
    }
    put_patterns(&server, "right");
    one.sync();
    assert_eq!(one.read(IGNORE_FILE), "*.log\n");

    // The ignore file always stays readable on a device.
    let attrs = Attrs {
        mode: Some(0),
        ..Attrs::default()
    };
    let make_unreadable = Op::SetAttrs {
        node: node(&server, IGNORE_FILE).id,
        attrs,
    };
    server
        .run(make_unreadable)
        .expect("the change is committed");
    one.sync();
    let metadata = std::fs::metadata(one.path(IGNORE_FILE)).expect("the file exists");
    assert_eq!(metadata.permissions().mode() & 0o777, 0o400);
}

#[test]
fn nothing_is_uploaded_until_server_patterns_arrive() {
    let server = server();
    let [one, new_device] = [Device::new(&server), Device::new(&server)];
    FILES.iter().for_each(|(path, text)| one.write(path, text));
    one.sync();
    let parent = remote_root(&server);
    let [from, to] = ["wrong", IGNORE_FILE].map(|path| (parent, name(path)));
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    new_device.write("b.log", "private");
    for device in [&one, &new_device] {
        sync_all_but_ignore_file(device);
        assert!(!device.path(IGNORE_FILE).exists());
    }
    put_patterns(&server, "right");
    for device in [&one, &new_device] {
        device.sync();
    }
    assert_eq!(new_device.read(IGNORE_FILE), "*.log\n");
    assert!(
        server
            .lookup(parent, &name("b.log"))
            .expect("the catalog is readable")
            .is_none()
    );
}

#[test]
fn symlinked_ignore_file_is_not_followed() {
    let (server, [one, _]) = devices(["a"]);
    let secret = one.data_dir.path().join("netrc");
    std::fs::write(&secret, "password ab{cd-hunter2\n").expect("the file is written");
    let id = server.catalog.new_id().expect("an id is reserved");
    let content = NodeContent::Target(secret.as_os_str().as_encoded_bytes().to_vec());
    let kind = NodeKind::Symlink;
    let node = NewNode {
        id,
        kind,
        mode: 0o777,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    };
    let node = Box::new(node);
    server
        .run(Op::Create {
            parent: remote_root(&server),
            name: name(IGNORE_FILE),
            node,
        })
        .expect("the name is free");
    sync_all_but_ignore_file(&one);
    assert!(one.path(IGNORE_FILE).symlink_metadata().is_err());

    std::os::unix::fs::symlink(&secret, one.path(IGNORE_FILE)).expect("the symlink is made");
    let error = one.try_sync().expect_err("it is not a file");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[test]
fn pattern_error_gives_the_line_number_but_not_the_text() {
    let (_, [one, _]) = devices([]);
    one.write(IGNORE_FILE, "*.log\npassword ab{cd-hunter2\n");
    let error = one.try_sync().expect_err("a pattern is wrong");
    assert_eq!(
        error.to_string(),
        ".larderignore has an invalid pattern in line 2"
    );
    assert!(!format!("{error:?}").contains("hunter2"));
}

#[test]
fn new_remote_patterns_warn_about_excluded_items() {
    let (_, [one, other]) = devices(["a.txt", "b.txt"]);
    one.write(IGNORE_FILE, "*.txt\n");
    assert!(!one.sync().needs_user(), "its user has written them");
    let summary = other.try_sync().expect("the folder syncs");
    assert!(
        matches!(&summary.warnings[..], [warning] if warning.contains("2 items")),
        "{summary:?}"
    );
    other.write("c.txt", "new");
    let summary = other.sync();
    assert_eq!((summary.excluded, summary.sent), (3, 0));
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
