//! Tests that a node on the server stays with its item when another item takes the local path.

use super::{devices, node};
use larder_core::ErrorKind;
use larder_store::kv_catalog::documents;
use std::fs;
use std::sync::atomic::Ordering;

#[test]
fn long_chain_of_renames_keeps_every_node() {
    let (server, [one, other]) = devices([]);
    for number in 1..50 {
        one.write(&number.to_string(), number.to_string());
    }
    one.sync();
    other.sync();
    let id = node(&server, "25").id;

    for number in 1..50 {
        one.rename(&number.to_string(), &(number - 1).to_string());
    }
    let summary = one.sync_as_previewed();
    assert_eq!((summary.renamed, summary.sent), (49, 0));
    assert_eq!(node(&server, "24").id, id);
    other.sync_as_previewed();
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn rename_is_detected_while_the_new_file_is_being_written() {
    let (server, [one, _]) = devices(["scan"]);
    let id = node(&server, "scan").id;
    one.rename("scan", "contract");
    let _writer = fs::File::create(one.path("scan")).expect("the file is created");
    one.try_sync().expect("the folder syncs");
    assert_eq!(node(&server, "contract").id, id);
}

#[test]
fn rejected_rename_waits_for_a_later_run() {
    let (server, [one, _]) = devices(["out/a"]);
    let id = node(&server, "out").id;
    one.rename("out", "sent");
    one.write("out/b", "private");
    server.locked.lock().push(id);
    let summary = one.try_sync().expect("the folder syncs");
    assert_eq!((summary.sent, summary.waiting.len()), (0, 1));

    server.locked.lock().clear();
    one.sync_as_previewed();
    assert_eq!(node(&server, "sent").id, id);
}

#[test]
fn recreated_folder_keeps_its_files_and_the_work_of_others() {
    let (server, [mut one, other]) = devices([]);
    one.settings.max_delete.percent = None;
    let build = || {
        for number in 0..50 {
            one.write(&format!("build/{number}"), "same");
        }
    };
    build();
    one.sync();
    other.sync();
    other.write("build/theirs", "new");
    other.sync();
    let old = node(&server, "build").id;

    fs::remove_dir_all(one.path("build")).expect("the folder is removed");
    build();
    let summary = one.sync_as_previewed();
    assert_eq!(
        (summary.renamed, summary.deleted, summary.sent_bytes),
        (51, 1, 0)
    );
    assert!(!summary.needs_user());
    assert_ne!(node(&server, "build").id, old);
    assert_eq!(one.read("build/theirs"), "new");
}

#[test]
fn next_run_finishes_an_interrupted_swap() {
    for is_locked in [false, true] {
        let (server, [one, _]) = devices(["a", "b"]);
        let ids = ["a", "b"].map(|name| node(&server, name).id);
        for (from, to) in [("a", "t"), ("b", "a"), ("t", "b")] {
            one.rename(from, to);
        }

        if is_locked {
            server.locked.lock().push(ids[1]);
        } else {
            server.loses_response.store(true, Ordering::Relaxed);
        }
        assert_eq!(one.try_sync().is_ok(), is_locked);
        server.locked.lock().clear();
        one.sync();
        assert_eq!(["b", "a"].map(|name| node(&server, name).id), ids);
    }
}

#[test]
fn saving_one_hard_link_is_not_a_rename() {
    let (_, [one, _]) = devices(["a"]);
    fs::hard_link(one.path("a"), one.path("snapshot")).expect("the link is created");
    one.sync();
    one.write("new", "saved");
    one.rename("new", "a");
    let summary = one.sync();
    assert_eq!((summary.renamed, summary.deleted), (0, 0));
}

#[test]
fn copy_of_the_whole_folder_keeps_its_nodes() {
    let (server, [mut one, _]) = devices(["out/a"]);
    let id = node(&server, "out").id;
    let marker = one.read(".larder-sync/marker");
    let new_disk = tempfile::tempdir().expect("the temporary folder is created");
    let _old_disk = std::mem::replace(&mut one.local, new_disk);
    one.write("out/a", "out/a");
    one.write(".larder-sync/marker", marker);
    one.sync_as_previewed();
    assert_eq!(node(&server, "out").id, id);
}

#[test]
fn copy_of_the_whole_folder_gives_no_node_to_an_unrelated_item() {
    let (server, [mut one, _]) = devices(["scan", "notes", "out/a", "in/b", "old/c"]);
    let [scan, notes, out, inbox] =
        ["scan", "notes", "out", "in"].map(|path| node(&server, path).id);
    let marker = one.read(".larder-sync/marker");
    let new_disk = tempfile::tempdir().expect("the temporary folder is created");
    let _old_disk = std::mem::replace(&mut one.local, new_disk);
    one.write(".larder-sync/marker", marker);
    one.write("contract", "scan");
    one.write("scan", "private");
    one.write("notes", "edited");
    one.write("sent/a", "out/a");
    one.write("out/b", "private too");
    one.write("old/b", "in/b");
    one.write("old/c", "old/c");
    fs::create_dir(one.path("in")).expect("the folder is created");

    one.sync_as_previewed();
    assert_ne!(node(&server, "contract").id, scan);
    assert_ne!(node(&server, "scan").id, scan);
    assert_eq!(node(&server, "in").id, inbox);
    assert_eq!(node(&server, "notes").id, notes);
    assert_ne!(node(&server, "out").id, out);
}

#[test]
fn a_copy_does_not_take_the_node_of_its_renamed_original() {
    let (server, [one, _]) = devices(["m"]);
    let original = node(&server, "m").id;
    one.rename("m", "z");
    one.write("a", "m");

    one.sync();
    assert_eq!(node(&server, "z").id, original);
}

#[test]
fn an_edit_of_a_deleted_file_does_not_overwrite_its_copy() {
    let (_, [one, other]) = devices(["original"]);
    other.write("copy", "original");
    other.sync();
    other.remove("original");
    other.sync();

    one.write("original", "edited");
    one.sync();
    assert_eq!(one.read("copy"), "original");
    assert_eq!(one.read("original"), "edited");
}

#[test]
fn changes_of_others_keep_their_paths_in_a_recreated_folder() {
    let (_, [one, other]) = devices(["src/a", "src/kept/b", "src/gone/c", "src/gone/d"]);
    let changed = ["src/a", "src/kept/new", "src/gone/c", "src/new/e"];
    for path in changed {
        other.write(path, format!("their {path}"));
    }
    other.sync();

    fs::remove_dir_all(one.path("src")).expect("the folder is removed");
    for path in ["src/a", "src/kept/b"] {
        one.write(path, path);
    }
    one.sync_as_previewed();
    other.sync();
    for path in changed {
        assert_eq!(one.read(path), format!("their {path}"));
    }
    assert!(!one.path("src/gone/d").exists());
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn changes_of_others_stay_out_of_an_existing_folder_that_takes_the_name() {
    let (_, [one, other]) = devices(["out/a", "public/b"]);
    other.write("out/private", "new");
    other.sync();
    fs::remove_dir_all(one.path("out")).expect("the folder is removed");
    one.rename("public", "out");
    one.sync();
    assert!(!one.path("out/private").exists());
}

#[test]
fn ignored_file_does_not_follow_a_parked_folder() {
    let (server, [one, other]) = devices(["app/a", "app/api/b"]);
    other.write(".larderignore", ".env");
    other.write("app/.env", "secret");
    other.write("app/api/.env", "secret");
    other.sync();
    one.rename(
        "app",
        &format!("app (replaced {:x})", node(&server, "app").id.0),
    );
    one.sync();
    other.sync();
    assert_eq!(other.read("app/.env"), "secret");
    assert_eq!(other.read("app/api/.env"), "secret");
}

#[test]
fn unsent_file_follows_a_folder_whose_name_another_device_has_reused() {
    for sent in ["sent", "archive/sent"] {
        let (_, [one, other]) = devices(["out/a", "out/template"]);
        one.write("archive/index", "new");
        one.rename("out", sent);
        one.write("out/b", "for B");
        one.rename(&format!("{sent}/template"), "out/template");
        one.sync();

        other.write("out/late", "for A");
        other.sync_as_previewed();
        one.sync();
        assert_eq!(one.read(&format!("{sent}/late")), "for A");
        assert_eq!(other.read("out/template"), "out/template");
        assert!(!one.path("out/late").exists());
        assert_eq!(one.snapshot(), other.snapshot());
    }
}

#[test]
fn an_edit_of_a_moved_file_does_not_overwrite_its_copy() {
    let (_, [one, other]) = devices(["original"]);
    other.write("copy", "original");
    other.sync();
    other.remove("original");
    other.sync();

    one.write("original", "edited");
    one.rename("original", "moved");
    one.sync_as_previewed();
    assert_eq!(
        [one.read("copy"), one.read("moved")],
        ["original", "edited"]
    );
}

#[test]
fn an_edit_does_not_overwrite_a_copy_that_has_taken_the_name() {
    let (_, [one, other]) = devices(["form"]);
    other.rename("form", "filled");
    other.write("filled", "theirs");
    other.write("form", "form");
    other.sync();

    one.write("form", "edited");
    assert_eq!(one.sync_as_previewed().conflicts.len(), 1);
    assert_eq!([one.read("form"), one.read("filled")], ["form", "theirs"]);
}

#[test]
fn move_onto_another_file_begins_a_save_only_if_that_file_is_a_backup() {
    for (target, is_save) in [("b", false), ("a~", true)] {
        let (server, [one, _]) = devices(["a", target]);
        let (document, ops) = documents::track(&server.catalog, &node(&server, "a"))
            .expect("the catalog is readable");
        for op in ops {
            server.run(op).expect("the file is tracked");
        }

        one.rename("a", target);
        one.sync();
        one.write("a", "new");
        one.sync();
        let current =
            documents::current_node(&server.catalog, document).expect("the catalog is readable");
        assert_eq!(current == node(&server, "a").id, is_save, "{target}");
    }
}

#[test]
fn save_through_a_synced_file_is_sent_as_renames_and_keeps_the_link() -> larder_core::Result<()> {
    let (server, [one, other]) = devices(["doc", "first", "second"]);
    let (document, ops) = documents::track(&server.catalog, &node(&server, "doc"))?;
    for op in ops {
        server.run(op)?;
    }

    for (old, new) in [("doc", "first"), ("first", "second")] {
        let moved = node(&server, new).id;
        one.rename("doc", "doc~");
        one.rename(new, "doc");
        one.sync_as_previewed();
        assert_eq!(node(&server, "doc").id, moved);
        assert_eq!(documents::current_node(&server.catalog, document)?, moved);

        other.sync();
        assert_eq!([other.read("doc~"), other.read("doc")], [old, new]);
    }
    Ok(())
}

#[test]
fn file_waits_for_a_folder_with_ignored_files() {
    let (_, [one, other]) = devices(["app/a"]);
    one.write(".larderignore", ".env");
    one.write("app/.env", "secret");
    fs::remove_dir_all(other.path("app")).expect("the folder is removed");
    other.write("app", "file");
    other.sync();

    let summary = one.sync_as_previewed();
    assert!(summary.needs_user());
    assert_eq!(
        summary.warnings,
        ["app contains excluded items here, but is a file on the server; rename that file"]
    );

    other.rename("app", "program");
    other.sync();
    assert!(!one.sync().needs_user());
    assert_eq!(
        [one.read("app/.env"), one.read("program")],
        ["secret", "file"]
    );
}

#[test]
fn safeguards_count_the_files_of_a_recreated_folder_as_changed() {
    let (_, [mut one, mut other]) = devices(["source", "build/0"]);
    one.settings.max_delete.percent = Some(10);
    other.settings.max_delete.percent = Some(10);
    let rebuild = |files: u32, text: &str| {
        fs::remove_dir_all(one.path("build")).expect("the folder is removed");
        for number in 0..files {
            one.write(&format!("build/{number}"), text);
        }
    };
    for text in ["first", "second"] {
        rebuild(100, text);
        assert!(!one.sync_as_previewed().needs_user());
        assert!(!other.sync_as_previewed().needs_user());
        assert_eq!(one.snapshot(), other.snapshot());
    }

    rebuild(50, "incomplete");
    let preview = one.open().preview().expect("the folders are compared");
    assert_eq!(
        preview.warnings,
        [
            "50 of 151 files would be deleted at the server; if that is right, run the same sync once \
          with --max-delete 100 and without --watch, which replaces or deletes these files on the \
          other side"
        ]
    );

    rebuild(100, "encrypted");
    one.write("source", "encrypted");
    let error = one.try_sync().expect_err("every file has changed");
    assert!(error.to_string().contains("all 101 files"), "{error}");
}

#[test]
fn unsent_changes_follow_folders_that_another_device_has_swapped_or_rotated() {
    for count in [2, 30] {
        let (_, [one, other]) = devices([]);
        for number in 0..count {
            one.write(&format!("{number}/file"), number.to_string());
        }
        one.sync();
        other.sync();
        for number in (0..count).rev() {
            one.rename(&number.to_string(), &(number + 1).to_string());
        }
        one.rename(&count.to_string(), "0");
        one.sync();

        other.write("0/late", "new");
        other.write("0/file", "edited");
        let summary = other.sync_as_previewed();
        assert_eq!((summary.received, summary.needs_user()), (0, false));
        one.sync();
        assert_eq!([one.read("1/late"), one.read("1/file")], ["new", "edited"]);
        assert_eq!(one.snapshot(), other.snapshot());
    }
}

#[test]
fn a_folder_left_under_the_parked_name_does_not_block_a_swap() {
    let (server, [one, other]) = devices(["a/first", "b/second"]);
    for (from, to) in [("a", "c"), ("b", "a"), ("c", "b")] {
        one.rename(from, to);
    }
    one.sync();

    let leftover = format!("a (replaced {:x})/old", node(&server, "b").id.0);
    other.write(&leftover, "old");
    other.write("a/late", "new");
    other.sync();
    one.sync();
    assert_eq!([one.read("b/late"), one.read(&leftover)], ["new", "old"]);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn a_synced_folder_under_the_parked_name_does_not_block_a_replacement() {
    let (server, [one, other]) = devices(["out/a"]);
    let id = node(&server, "out").id;
    let leftover = format!("out (replaced {:x})/old", id.0);
    one.write(&leftover, "old");
    one.sync();

    one.rename("out", "sent");
    one.write("out/b", "new");
    assert!(!one.sync_as_previewed().needs_user());
    assert_eq!(node(&server, "sent").id, id);

    other.sync();
    assert_eq!([other.read("out/b"), other.read(&leftover)], ["new", "old"]);
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn folders_with_the_same_name_are_merged_only_if_both_are_new() {
    for is_moved in [[false, false], [false, true], [true, false], [true, true]] {
        let (_, devices) = devices(["public/a", "private/b"]);
        for (index, name) in ["public", "private"].into_iter().enumerate() {
            if is_moved[index] {
                devices[index].rename(name, "out");
            }
            devices[index].write(&format!("out/{name}"), name);
            devices[index].sync_as_previewed();
        }

        let [one, other] = devices;
        one.sync();
        let folder = if is_moved.contains(&true) {
            "out (conflict from laptop)"
        } else {
            "out"
        };
        assert_eq!(one.read(&format!("{folder}/private")), "private");
        assert!(!one.path("out/b").exists());
        assert_eq!(one.snapshot(), other.snapshot());
    }
}

#[test]
fn unsent_file_stays_out_of_an_existing_folder_that_takes_the_name() {
    let (server, [one, other]) = devices(["out/a", "public/b"]);
    let kept = format!("out (replaced {:x})", node(&server, "out").id.0);
    fs::remove_dir_all(one.path("out")).expect("the folder is removed");
    one.rename("public", "out");
    one.sync();

    other.write("out/private", "new");
    assert!(other.sync_as_previewed().revived.contains(&kept));
    one.sync();
    assert_eq!(one.read(&format!("{kept}/private")), "new");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn run_stops_if_a_replaced_folder_can_neither_move_nor_merge() {
    let (_, [one, other]) = devices(["out/a"]);
    one.rename("out", "sent");
    one.write("out/b", "for B");
    one.sync();

    other.write(".larderignore", "/out/key");
    other.write("out/key", "secret");
    other.write("out/late", "for A");
    let error = other.try_sync().expect_err("either file would be exposed");
    assert_eq!(error.kind(), ErrorKind::Exists);

    other.rename("out/late", "late");
    other.sync_as_previewed();
    assert_eq!(
        [other.read("out/key"), other.read("sent/a")],
        ["secret", "out/a"]
    );
}

#[test]
fn run_stops_if_a_replaced_folder_cannot_be_renamed() {
    let (server, [one, other]) = devices(["out/a"]);
    let label = format!(" (replaced {:x})", node(&server, "out").id.0);
    one.rename("out", "sent");
    one.write("out/b", "for B");
    one.sync();

    // Take every name that the folder could be parked under.
    for count in 1..=8 {
        other.write(&format!("out{}", label.repeat(count)), "in the way");
    }
    other.write("out/late", "for A");
    for _ in 0..2 {
        let error = other.try_sync().expect_err("the folders would be merged");
        assert_eq!(error.kind(), ErrorKind::Exists);
    }

    other.rename("out", "mine");
    other.sync();
    one.sync();
    assert!(!one.path("out/late").exists());
    assert_eq!(
        [one.read("mine/late"), one.read("out/b")],
        ["for A", "for B"]
    );
}

#[test]
fn unsent_changes_follow_a_folder_that_is_moved_onto_an_empty_folder() {
    let (_, [one, other]) = devices(["old/a", "old/sub/b"]);
    one.rename("old", "new");
    one.sync();

    fs::create_dir(other.path("new")).expect("the folder is created");
    other.write("old/a", "edited");
    other.write("old/sub/late", "new");
    assert!(!other.sync_as_previewed().needs_user());
    one.sync();
    assert_eq!(
        [one.read("new/a"), one.read("new/sub/late")],
        ["edited", "new"]
    );
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn folder_follows_a_move_into_a_subfolder_that_both_sides_have_moved_out() {
    let (_, [one, other]) = devices(["a/x", "a/b/z"]);
    other.rename("a/b", "c");
    one.rename("a/b", "c");
    one.sync();
    one.rename("a", "c/a");
    one.sync();

    other.sync();
    assert_eq!(other.read("c/a/x"), "a/x");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn move_onto_another_file_is_sent_as_a_rename() {
    let (server, [one, other]) = devices(["a", "b"]);
    let id = node(&server, "a").id;

    one.rename("a", "b");
    let summary = one.sync_as_previewed();
    assert_eq!(node(&server, "b").id, id);
    assert_eq!((summary.renamed, summary.sent, summary.deleted), (1, 0, 0));

    other.sync_as_previewed();
    assert_eq!(other.read("b"), "a");
    assert_eq!(one.snapshot(), other.snapshot());
}

#[test]
fn move_onto_another_file_does_not_replace_a_concurrent_edit() {
    let (_, [one, other]) = devices(["a", "b"]);
    other.write("b", "edited");
    other.sync();

    one.rename("a", "b");
    assert_eq!(one.sync_as_previewed().conflicts.len(), 1);
    assert_eq!(one.read("b"), "edited");
}
