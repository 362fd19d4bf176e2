//! Tests that a share link in a synced folder serves only what was shared.

use super::{Device, devices, name, node, remote_root};
use larder_core::{Error, NodeId, SECOND_NS};
use larder_drive::{Clock, is_in_tree, removal_time};
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Op};
use larder_sync::folder::{UnsentAt, find_unsent};
use larder_testkit::{Request, Server};
use std::fs;

/// Creates a link to `path` in the synced folder, and returns its target.
fn share(server: &Server, path: &str) -> NodeId {
    let found = server.catalog.node(id_at(server, path));
    let (document, ops) = documents::track(&server.catalog, &found.expect("the node exists"))
        .expect("the catalog is readable");
    for op in ops {
        server.run(op).expect("the file is tracked");
    }
    server.linked.lock().push(document);
    document
}

fn id_at(server: &Server, path: &str) -> NodeId {
    path.split('/').fold(remote_root(server), |folder, part| {
        let found = server.catalog.lookup(folder, &name(part));
        found.unwrap_or_else(|e| panic!("{path}: {e}")).id
    })
}

/// Returns the node that a link serves, unless the link has ended.
fn served(server: &Server, link: NodeId) -> Option<NodeId> {
    let id = documents::current_node(&server.catalog, link).expect("the catalog is readable");
    let is_alive = is_in_tree(&server.catalog, id).expect("the catalog is readable");
    is_alive.then_some(id)
}

fn names_in(server: &Server, folder: NodeId) -> Vec<String> {
    let entries = server.catalog.list(folder, None, 99);
    let entries = entries.expect("the folder is listed").into_iter();
    entries.map(|entry| entry.name.to_string()).collect()
}

fn try_sync_offline(device: &Device) {
    *device.server.fault.lock() = Some(Box::new(|_: Request<'_>| {
        Err(Error::unavailable("the server"))
    }));
    assert!(device.try_sync().is_err());
    *device.server.fault.lock() = None;
}

/// Returns a device with a manual clock, and the link to its file `scan.pdf`.
fn shared_scan() -> (Device, NodeId) {
    let (server, [mut device, _]) = devices(["scan.pdf", "other"]);
    device.clock = Clock::manual(Clock::system().now());
    (device, share(&server, "scan.pdf"))
}

#[test]
fn new_folder_is_not_merged_into_one_with_a_link() {
    for shared in ["Trip", "Trip/day"] {
        let (server, [anna, ben]) = devices([]);
        anna.write("Trip/day/beach", "beach");
        anna.sync();
        let link = share(&server, shared);
        ben.write("Trip/day/passport", "passport");

        ben.sync_as_previewed();
        assert_eq!(id_at(&server, shared), link);
        assert_eq!(names_in(&server, id_at(&server, "Trip/day")), ["beach"]);

        let copy = format!("{shared} (conflict from laptop)");
        let listed = ben.conflicts().into_iter().map(|conflict| conflict.copy);
        assert_eq!(Vec::from_iter(listed), [&copy[..]]);
        anna.sync();
        let passport = "Trip/day/passport".replacen(shared, &copy, 1);
        assert_eq!(anna.read(&passport), "passport");
    }
}

#[test]
fn new_folder_keeps_its_path_while_it_is_being_filled() {
    let (server, [anna, ben]) = devices(["moved", "other"]);
    anna.write("Trip/beach", "beach");
    anna.sync();
    let link = share(&server, "Trip");
    ben.write("Trip/first", "private");
    ben.rename("moved", "Trip/moved");
    let import = fs::File::create(ben.path("Trip/film")).expect("the file is created");

    let summary = ben.try_sync().expect("the folder syncs");
    assert_eq!((summary.sent, summary.received, summary.deleted), (0, 0, 0));
    assert_eq!(Vec::from_iter(summary.waiting.keys()), ["Trip/film"]);
    ben.write("Trip/last", "private");
    drop(import);

    ben.sync();
    assert_eq!(names_in(&server, link), ["beach"]);
    let copy = id_at(&server, "Trip (conflict from laptop)");
    assert_eq!(names_in(&server, copy), ["film", "first", "last", "moved"]);
}

#[test]
fn folders_are_merged_if_no_link_would_show_more() {
    for (is_shared, file) in [(false, "Trip/passport"), (true, "Trip/beach")] {
        let (server, [anna, ben]) = devices([]);
        anna.write("Trip/beach", "same");
        anna.sync();
        if is_shared {
            share(&server, "Trip");
        }
        ben.write(file, "same");

        ben.sync();
        assert_eq!(names_in(&server, remote_root(&server)), ["Trip"]);
        assert!(ben.conflicts().is_empty());
    }
}

#[test]
fn late_file_stays_out_of_a_shared_folder_that_has_replaced_its_own() {
    let (server, [anna, ben]) = devices(["Trip/plan", "other"]);
    fs::remove_dir_all(anna.path("Trip")).expect("the folder is removed");
    anna.sync();
    anna.write("Trip/beach", "beach");
    anna.sync();
    let link = share(&server, "Trip");
    ben.write("Trip/passport", "passport");

    ben.sync();
    assert_eq!(names_in(&server, link), ["beach"]);
    anna.sync();
    let paths = anna.snapshot().into_keys();
    assert_eq!(paths.filter(|path| path.ends_with("passport")).count(), 1);
    assert!(!ben.conflicts().is_empty());
}

#[test]
fn starting_over_merges_a_shared_folder_only_with_its_own_local_folder() {
    for is_same_folder in [true, false] {
        let (server, [mut device, _]) = devices(["Trip/beach"]);
        let link = share(&server, "Trip");
        if !is_same_folder {
            fs::remove_dir_all(device.path("Trip")).expect("the folder is removed");
        }
        device.write("Trip/new", "new");

        device.settings.start_over = true;
        device.sync();
        assert_eq!(names_in(&server, link).len() == 2, is_same_folder);
    }
}

#[test]
fn replacement_is_a_save_unless_the_name_was_seen_absent_for_a_minute() {
    for (is_seen, absent_secs, is_save) in
        [(false, 3600, true), (true, 50, true), (true, 66, false)]
    {
        let (device, link) = shared_scan();
        device.remove("scan.pdf");
        if is_seen {
            try_sync_offline(&device);
        }
        // Setting the clock back hides nothing.
        device.clock.advance(absent_secs * SECOND_NS);
        device.clock.jump(-absent_secs * SECOND_NS);
        device.write("scan.pdf", "medical report");
        try_sync_offline(&device);

        device.clock.advance(3600 * SECOND_NS);
        device.sync_as_previewed();
        let server = &device.server;
        let expected = is_save.then_some(id_at(server, "scan.pdf"));
        assert_eq!(served(server, link), expected, "{absent_secs} s");
        assert_eq!(names_in(server, remote_root(server)), ["other", "scan.pdf"]);
        assert!(!device.data_dir.path().join("absences.json").exists());
    }
}

#[test]
fn deletion_that_is_sent_late_begins_no_save() {
    let (device, link) = shared_scan();
    device.remove("scan.pdf");
    try_sync_offline(&device);
    device.clock.advance(3600 * SECOND_NS);
    device.sync();

    device.write("scan.pdf", "medical report");
    device.sync();
    assert_eq!(served(&device.server, link), None);
}

#[test]
fn link_stays_with_a_file_whose_deletion_is_not_synced() {
    let (mut device, link) = shared_scan();
    device.settings.options.sync_deletions = false;
    let content = node(&device.server, "scan.pdf").content;
    device.remove("scan.pdf");
    device.sync();

    device.clock.advance(66 * SECOND_NS);
    device.write("scan.pdf", "medical report");
    device.sync();
    let id = served(&device.server, link).expect("the old file is kept");
    let kept = device.server.catalog.node(id).expect("the node exists");
    assert_eq!(kept.content, content);
}

#[test]
fn file_that_returns_after_a_long_absence_keeps_its_link_through_later_saves() {
    let (device, link) = shared_scan();
    let outside = tempfile::tempdir().expect("the temporary folder is created");
    let away = outside.path().join("scan.pdf");
    fs::rename(device.path("scan.pdf"), &away).expect("the file is moved out");
    try_sync_offline(&device);
    device.clock.advance(3600 * SECOND_NS);
    fs::rename(&away, device.path("scan.pdf")).expect("the file is moved back");
    try_sync_offline(&device);

    device.write("new", "saved");
    device.rename("new", "scan.pdf");
    device.sync();
    let server = &device.server;
    assert_eq!(served(server, link), Some(id_at(server, "scan.pdf")));
}

#[test]
fn links_come_back_with_a_folder_that_returns_unchanged_from_the_trash() {
    for added in [None, Some("new file"), Some("older folder")] {
        let trash = tempfile::tempdir().expect("the temporary folder is created");
        let older = trash.path().join("Passports");
        fs::create_dir(&older).expect("the folder is created");
        fs::write(older.join("anna"), "private").expect("the file is written");

        let (server, [one, other]) = devices(["all/Trip/beach", "all/Trip/plan", "other"]);
        let shared = ["all/Trip", "all/Trip/plan"];
        let links = shared.map(|path| share(&server, path));
        let trashed = trash.path().join("all");
        fs::rename(one.path("all"), &trashed).expect("the folder is trashed");
        one.sync();
        assert_eq!(links.map(|link| served(&server, link)), [None; 2]);

        let addition = trashed.join("Trip/added");
        match added {
            Some("new file") => fs::write(addition, "private").expect("the file is written"),
            Some(_) => fs::rename(older, addition).expect("the folder is moved"),
            None => {}
        }
        fs::rename(&trashed, one.path("all")).expect("the folder is restored");
        one.sync();
        assert_eq!(
            links.map(|link| served(&server, link)),
            shared.map(|path| added.is_none().then_some(id_at(&server, path)))
        );

        other.sync();
        assert_eq!(other.read("all/Trip/beach"), "all/Trip/beach");
        assert!(one.conflicts().is_empty());
    }
}

#[test]
fn folder_that_someone_has_restored_elsewhere_returns_from_the_trash_as_a_new_one() {
    let trash = tempfile::tempdir().expect("the temporary folder is created");
    let (server, [one, _]) = devices(["Trip/plan", "other"]);
    let node = id_at(&server, "Trip");
    share(&server, "Trip/plan");
    let trashed = trash.path().join("Trip");
    fs::rename(one.path("Trip"), &trashed).expect("the folder is trashed");
    one.sync();

    let to = (NodeId::ROOT, name("public"));
    let restored = server.run(Op::ReviveEmpty { node, to });
    restored.expect("the folder is restored");
    fs::rename(&trashed, one.path("Trip")).expect("the folder is restored");
    one.sync();

    assert_eq!(names_in(&server, node), [""; 0]);
    assert_eq!(names_in(&server, id_at(&server, "Trip")), ["plan"]);
}

#[test]
fn file_in_the_place_of_a_folder_with_excluded_items_ends_its_links_once() {
    let (server, [one, other]) = devices(["Trip/beach", "other"]);
    other.write(".larderignore", "*.raw");
    one.write("Trip/beach.raw", "excluded");
    one.sync();
    let link = share(&server, "Trip");
    let removal = || removal_time(&server.catalog, link).expect("the catalog is readable");

    fs::remove_dir_all(other.path("Trip")).expect("the folder is removed");
    other.write("Trip", "a file");
    assert!(other.try_sync().expect("the folder syncs").needs_user());
    let ended_at = removal();
    assert!(ended_at.is_some());

    other.try_sync().expect("the folder syncs");
    assert_eq!(removal(), ended_at);
}

#[test]
fn only_deletions_renames_and_edits_count_as_unsent() {
    let (_, [device, _]) = devices(["deleted/a", "edited/a", "renamed/a", "growing/a"]);
    let unsent = |path: &str, sync_deletions| {
        let (data_dir, local) = (device.data_dir.path(), device.local.path());
        find_unsent(data_dir, local, path.as_bytes(), sync_deletions).expect("the journal is read")
    };
    device.remove("deleted/a");
    device.write("edited/a", "redacted");
    device.rename("renamed/a", "renamed/b");
    device.write("growing/b", "new");

    // A run has the journal open.
    let sync = device.open();
    for folder in ["deleted", "edited", "renamed"] {
        let file = device.path(folder).join("a");
        assert_eq!(unsent(folder, true), UnsentAt::in_file(&file));
    }
    assert_eq!(unsent("deleted", false), UnsentAt::Nothing);
    assert_eq!(unsent("growing", true), UnsentAt::Nothing);
    assert_eq!(unsent("growing/b", true), UnsentAt::NewItem);
    drop(sync);

    device.sync();
    assert_eq!(unsent("", true), UnsentAt::Nothing);
}
