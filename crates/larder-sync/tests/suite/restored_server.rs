//! Tests that a device keeps the cached files that its server lost in a restore from a backup.

use crate::salvage::Device;
use larder_core::{
    ChunkId, DrivePath, Error, Manifest, ManifestRoot, Name, NodeId, NodeKind, Timestamp,
};
use larder_drive::{Actor, Frontend, RestorePoint};
use larder_store::catalog::{Attrs, CatalogFeed, PAGE_SIZE, Replace, entries};
use larder_store::memory::MemoryChunks;
use larder_store::{Catalog, ChunkStore, Durability, Op};
use larder_sync::conflict::{Keep, conflicts_below, resolve_conflict};
use larder_sync::{StepOutcome, SyncDeps, catch_up};
use larder_testkit::{Request, Server};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;

/// A server and a device. The content of a file is given as text, in which each word is one chunk.
struct World {
    server: Arc<Server>,
    cache: Arc<MemoryChunks>,
    device: Device,
}

impl World {
    fn new() -> Self {
        let server = Server::new();
        server.stores_chunks.store(true, Ordering::Relaxed);
        let cache = Arc::default();
        let device = Device::new(&server, &cache);
        Self {
            server,
            cache,
            device,
        }
    }

    /// Creates a file on the server, without storing its chunks anywhere.
    fn create(&self, folder: NodeId, name: &str, text: &str) -> NodeId {
        let file = self.server.create(folder, name, NodeKind::File);
        self.write(file, text);
        file
    }

    fn write(&self, node: NodeId, text: &str) {
        self.server
            .run(set_content(node, text))
            .expect("the file is written");
    }

    /// Stores the chunks of `backed_up` on the server, and the chunks of `cached` on the device.
    fn store(&self, backed_up: &str, cached: &str) {
        for word in backed_up.split_whitespace() {
            self.server.chunks.add(word.to_owned().into());
        }
        for word in cached.split_whitespace().map(str::as_bytes) {
            self.cache
                .put(&self.cache.lease(), &ChunkId::from_body(word), word)
                .expect("the chunk is stored");
        }
    }

    /// Brings the device up to date, and then makes the server reject its cursor. The test then
    /// undoes the changes that the backup lacks.
    fn begin_restore(&self) {
        catch_up(&self.device.deps).expect("the device catches up");
        files(&*self.device.deps.mirror, ROOT, "");
        *self.server.lost_cursor.lock() = self.device.deps.mirror.cursor().ok();
    }

    /// Syncs the device, and checks that both sides have exactly these files.
    fn assert_syncs_to(self, expected: &[(&str, &str)]) {
        let deps = self.device.deps.clone();
        catch_up(&deps).expect("the device catches up");
        self.device.push();
        let expected = expected
            .iter()
            .map(|(path, text)| ((*path).to_owned(), content(text)))
            .collect();
        assert_eq!(files(&self.server.catalog, ROOT, ""), expected);
        assert_eq!(files(&*deps.mirror, ROOT, ""), expected);
        for (path, root) in expected {
            assert!(
                root.extents
                    .iter()
                    .all(|extent| self.server.chunks.has(&extent.id)),
                "{path}"
            );
        }
    }
}

/// Returns a device that has noticed a restore, but has not recovered its file yet.
pub(crate) fn interrupted_recovery() -> SyncDeps {
    let world = World::new();
    world.store("", "new");
    world.create(ROOT, "file", "new");
    world.begin_restore();
    world.server.remove(ROOT, "file");
    *world.server.fault.lock() = Some(Box::new(|request| match request {
        Request::Names => Err(Error::unavailable("the connection was lost")),
        _ => Ok(()),
    }));
    catch_up(&world.device.deps).expect_err("the search fails");
    *world.server.fault.lock() = None;
    world.device.deps
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn content(text: &str) -> ManifestRoot {
    let mut manifest = Manifest::default();
    for word in text.split_whitespace() {
        manifest.push(ChunkId::from_body(word.as_bytes()), word.len() as u64);
    }
    manifest
        .to_root(|_, _| Ok(()))
        .expect("the manifest is valid")
}

fn set_content(node: NodeId, text: &str) -> Op {
    Op::SetContent {
        node,
        root: content(text),
        mtime: Timestamp(7),
        interim: None,
        base: None,
    }
}

fn files(catalog: &dyn Catalog, folder: NodeId, prefix: &str) -> BTreeMap<String, ManifestRoot> {
    let mut found = BTreeMap::new();
    for entry in entries(catalog, folder) {
        let entry = entry.expect("the folder is listed");
        let path = format!("{prefix}/{}", entry.name);
        match entry.node.manifest_root() {
            Some(root) => _ = found.insert(path, root.clone()),
            None => found.extend(files(catalog, entry.node.id, &path)),
        }
    }
    found
}

#[test]
fn newer_files_are_recovered_if_all_of_their_content_survives() {
    let world = World::new();
    world.store("old same head", "new same photo tail half");
    let edited = world.create(ROOT, "edited", "new");
    let appended = world.create(ROOT, "appended", "head tail");
    world.create(ROOT, "unchanged", "same");
    let trip = world.server.create(ROOT, "trip", NodeKind::Folder);
    let day = world.server.create(trip, "day", NodeKind::Folder);
    world.create(day, "cached", "photo");
    world.create(day, "partly cached", "half gone");
    world.create(day, "never read", "gone");
    world.begin_restore();
    world.write(edited, "old");
    world.write(appended, "head");
    world.server.remove(ROOT, "trip");
    world.server.purge(usize::MAX);
    world.assert_syncs_to(&[
        ("/Recovered/appended", "head tail"),
        ("/Recovered/edited", "new"),
        ("/Recovered/trip/day/cached", "photo"),
        ("/appended", "head"),
        ("/edited", "old"),
        ("/unchanged", "same"),
    ]);
}

#[test]
fn the_user_can_keep_either_version_of_a_recovered_file() {
    let world = World::new();
    world.store("old", "new only");
    let edited = ["a", "b"].map(|name| world.create(ROOT, name, "new"));
    world.create(ROOT, "c", "only");
    world.begin_restore();
    for file in edited {
        world.write(file, "old");
    }
    world.server.remove(ROOT, "c");
    catch_up(&world.device.deps).expect("the device catches up");

    let actor = Actor::new(Frontend::Api, 0, 0, "ann");
    let resolve = |path: &str, keep| {
        let path = DrivePath::parse(path).expect("the path is valid");
        resolve_conflict(&world.device.deps.drive, &actor, &path, keep)
    };
    resolve("/a", Keep::Copy).expect("the old path names the conflict");
    resolve("/Recovered/b", Keep::Original).expect("the copy names the conflict");
    resolve("/c", Keep::Original).expect_err("the copy is the only version");
    world.assert_syncs_to(&[("/Recovered/c", "only"), ("/a", "new"), ("/b", "old")]);
}

#[test]
fn an_expired_cursor_does_not_bring_deleted_files_back() {
    let world = World::new();
    world.store("", "secret");
    world.create(ROOT, "deleted", "secret");
    world.begin_restore();
    *world.server.expired_cursor.lock() = world.server.lost_cursor.lock().take();
    world.server.remove(ROOT, "deleted");
    world.assert_syncs_to(&[]);
}

#[test]
fn pushing_before_the_feed_is_read_loses_nothing() {
    let world = World::new();
    world.store("old", "new offline");
    let edited = world.create(ROOT, "edited", "new");
    world.begin_restore();
    world.write(edited, "old");
    // The response to this rename contains the old content.
    let [from, to] = ["edited", "renamed"].map(|text| (ROOT, name(text)));
    world.device.commit(Op::Rename {
        from,
        to,
        replace: Replace::Posix,
    });
    world.device.create("unsent", content("offline"));
    let started = Instant::now();
    let mut uploader = world.device.uploader(started);
    for minutes in 0..5 {
        let outcome = uploader.step(started + Duration::from_mins(minutes));
        assert!(
            matches!(outcome, StepOutcome::Deferred(_) | StepOutcome::Failed(..)),
            "{outcome:?}"
        );
    }
    world.assert_syncs_to(&[
        ("/Recovered/renamed", "new"),
        ("/renamed", "old"),
        ("/unsent", "offline"),
    ]);
}

#[test]
fn an_interrupted_recovery_copies_each_file_once() {
    let mut interruptions = 0;
    for failing_request in 0..20 {
        let world = World::new();
        world.store("", "a b");
        let folders =
            ["a", "b"].map(|name| (world.server.create(ROOT, name, NodeKind::Folder), name));
        for (folder, text) in folders {
            world.create(folder, "file", text);
        }
        world.begin_restore();
        for (folder, _) in folders {
            world.server.remove(folder, "file");
        }
        let requests = AtomicUsize::new(0);
        *world.server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
            if requests.fetch_add(1, Ordering::Relaxed) == failing_request {
                return Err(Error::unavailable("the connection was lost"));
            }
            Ok(())
        }));
        interruptions += usize::from(catch_up(&world.device.deps).is_err());
        *world.server.fault.lock() = None;
        world.assert_syncs_to(&[("/Recovered/a/file", "a"), ("/Recovered/b/file", "b")]);
    }
    assert!(
        (4..20).contains(&interruptions),
        "each request has failed once: {interruptions}"
    );
}

#[test]
fn a_damaged_folder_on_the_server_blocks_neither_the_recovery_nor_uploads() {
    let world = World::new();
    world.store("", "a b offline");
    let [damaged, intact] =
        ["damaged", "intact"].map(|name| world.server.create(ROOT, name, NodeKind::Folder));
    world.create(damaged, "file", "a");
    world.create(intact, "file", "b");
    world.begin_restore();
    world.server.remove(intact, "file");
    *world.server.damaged_folder.lock() = Some(damaged);
    world.device.create("unsent", content("offline"));
    catch_up(&world.device.deps).expect_err("the damaged folder cannot be reconciled");
    world.device.push();
    let stored = files(&world.server.catalog, ROOT, "");
    for (path, text) in [
        ("/Recovered/damaged/file", "a"),
        ("/Recovered/intact/file", "b"),
        ("/unsent", "offline"),
    ] {
        assert_eq!(stored.get(path), Some(&content(text)), "{path}");
    }
}

#[test]
fn a_restore_is_noticed_in_the_middle_of_a_reconciliation() {
    let world = World::new();
    world.store("", "new");
    let folder = world.server.create(ROOT, "folder", NodeKind::Folder);
    world.create(folder, "file", "new");
    world.begin_restore();
    *world.server.expired_cursor.lock() = world.server.lost_cursor.lock().take();
    world
        .server
        .create(ROOT, "advances the feed", NodeKind::Folder);
    world.server.tree_page_entries.store(2, Ordering::Relaxed);
    *world.server.after_listing.lock() = Some(Box::new(|server| {
        server.is_unreachable.store(true, Ordering::Relaxed)
    }));
    catch_up(&world.device.deps).expect_err("the server fails after listing the root");
    *world.server.lost_cursor.lock() = world.server.catalog.latest_cursor().ok();
    world.server.remove(folder, "file");
    world.server.is_unreachable.store(false, Ordering::Relaxed);
    world.assert_syncs_to(&[("/Recovered/folder/file", "new")]);
}

#[test]
fn a_listing_from_a_restored_server_reverts_nothing() {
    for is_removed in [false, true] {
        let world = World::new();
        world.store("old", "new");
        let file = world.create(ROOT, "file", "new");
        world.begin_restore();
        // The server is restored just after the reconciliation has read its cursor.
        let server = Arc::downgrade(&world.server);
        let requests = AtomicUsize::new(0);
        *world.server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
            let server = server.upgrade().expect("the server is running");
            match requests.fetch_add(1, Ordering::Relaxed) {
                1 if is_removed => server.remove(ROOT, "file"),
                1 => server.run(set_content(file, "old"))?,
                _ => {}
            }
            Ok(())
        }));
        let mirror = &*world.device.deps.mirror;
        mirror
            .reconcile(|_| ())
            .expect_err("the file has not been recovered yet");
        assert_eq!(files(mirror, ROOT, "")["/file"], content("new"));
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_file_that_moves_during_the_search_is_recovered() {
    let world = World::new();
    world.store("old same", "new same");
    // These files fill a batch, so the root is compared before the folder is searched.
    let unchanged: Vec<String> = (0..2 * PAGE_SIZE)
        .map(|number| format!("/unchanged {number}"))
        .collect();
    for path in &unchanged {
        world.create(ROOT, &path[1..], "same");
    }
    let folder = world.server.create(ROOT, "folder", NodeKind::Folder);
    let file = world.create(folder, "file", "new");
    world.begin_restore();
    world.write(file, "old");
    let deps = world.device.deps.clone();
    *world.server.after_listing.lock() = Some(Box::new(move |_| {
        let rename = Op::Rename {
            from: (folder, name("file")),
            to: (ROOT, name("file")),
            replace: Replace::Posix,
        };
        deps.drive
            .commit(&deps.actor, Vec::new(), vec![rename], Durability::Process)
            .expect("the file moves");
    }));
    let mut expected = vec![("/Recovered/file", "new"), ("/file", "old")];
    expected.extend(unchanged.iter().map(|path| (path.as_str(), "same")));
    world.assert_syncs_to(&expected);
}

#[test]
fn recovered_folders_keep_their_owner_and_mode() {
    let world = World::new();
    world.store("", "new");
    let private = world.server.create(ROOT, "private", NodeKind::Folder);
    for (node, uid, mode) in [(ROOT, 1000, 0o775), (private, 1001, 0o700)] {
        let attrs = Attrs {
            uid: Some(uid),
            mode: Some(mode),
            ..Attrs::default()
        };
        world
            .server
            .run(Op::SetAttrs { node, attrs })
            .expect("the attributes are set");
    }
    world.create(private, "file", "new");
    world.begin_restore();
    world.server.remove(private, "file");
    catch_up(&world.device.deps).expect("the device catches up");
    let lookup = |folder, text| {
        world
            .device
            .deps
            .mirror
            .lookup(folder, &name(text))
            .expect("the item exists")
    };
    let top = lookup(ROOT, "Recovered");
    let copy = lookup(top.id, "private");
    assert_eq!(
        [(top.uid, top.mode), (copy.uid, copy.mode)],
        [(1000, 0o775), (1001, 0o700)]
    );
    assert_eq!(lookup(copy.id, "file").mtime, Timestamp(7));
}

#[test]
fn a_recovered_file_is_listed_until_it_is_moved_back() {
    let world = World::new();
    world.store("", "new");
    world.create(ROOT, "file", "new");
    world.begin_restore();
    world.server.remove(ROOT, "file");
    let deps = &world.device.deps;
    catch_up(deps).expect("the device catches up");
    let listed = || {
        conflicts_below(&deps.drive, &DrivePath::from(Vec::new()))
            .expect("the records are readable")
    };
    assert_eq!(listed().len(), 1);
    let folder = deps
        .mirror
        .lookup(ROOT, &name("Recovered"))
        .expect("the folder exists")
        .id;
    world.device.commit(Op::Rename {
        from: (folder, name("file")),
        to: (ROOT, name("file")),
        replace: Replace::Posix,
    });
    assert!(listed().is_empty());
}

#[test]
fn restoring_a_lost_folder_says_that_the_server_lacks_it() {
    let world = World::new();
    world.server.create(ROOT, "lost", NodeKind::Folder);
    world.begin_restore();
    world.server.remove(ROOT, "lost");
    world.server.purge(usize::MAX);
    let deps = &world.device.deps;
    catch_up(deps).expect("the device catches up");
    let path = DrivePath::from(vec![name("lost")]);
    let restored = deps
        .drive
        .history()
        .restore(&deps.actor, &path, RestorePoint::Latest, None);
    assert_eq!(
        restored.expect_err("it is gone").message(),
        "the server no longer has the folder /lost"
    );
}

#[test]
fn recovered_files_survive_a_second_restore() {
    let world = World::new();
    world.store("", "new");
    let recovered = world.server.create(ROOT, "Recovered", NodeKind::Folder);
    world.create(recovered, "file", "new");
    world.begin_restore();
    world.server.remove(ROOT, "Recovered");
    world.server.purge(usize::MAX);
    world.assert_syncs_to(&[("/Recovered/file (recovered)", "new")]);
}

#[test]
fn only_the_lost_files_of_a_large_folder_are_recovered() {
    let world = World::new();
    let names: Vec<String> = (0..PAGE_SIZE + 10)
        .map(|number| format!("{number:05}"))
        .collect();
    for name in &names {
        world.store(name, name);
        world.create(ROOT, name, name);
    }
    world.begin_restore();
    let lost = [0, PAGE_SIZE - 1, PAGE_SIZE, PAGE_SIZE + 9].map(|index| &names[index]);
    for name in lost {
        world.server.remove(ROOT, name);
    }
    let requests = world.server.request_count();
    catch_up(&world.device.deps).expect("the device catches up");
    assert!(
        world.server.request_count() - requests < 20,
        "files are compared in batches"
    );
    let conflicts = world
        .device
        .deps
        .mirror
        .conflicts()
        .expect("the records are readable");
    let old_paths: Vec<String> = conflicts
        .into_iter()
        .filter_map(|conflict| conflict.old_path().map(str::to_owned))
        .collect();
    assert_eq!(old_paths, lost.map(|name| format!("/{name}")));
}

#[test]
fn requests_do_not_grow_with_the_number_of_folders() {
    let requests = [5, 50].map(|count| {
        let world = World::new();
        world
            .server
            .tree_page_entries
            .store(4096, Ordering::Relaxed);
        world.store("head", "tail");
        let [old, new] =
            ["old", "new"].map(|name| world.server.create(ROOT, name, NodeKind::Folder));
        let mut appended = Vec::new();
        for number in 0..count {
            let [old, new] = [old, new].map(|parent| {
                world
                    .server
                    .create(parent, &number.to_string(), NodeKind::Folder)
            });
            appended.push(world.create(old, "file", "head tail"));
            world.create(new, "file", "tail");
        }
        world.begin_restore();
        for file in appended {
            world.write(file, "head");
        }
        world.server.remove(ROOT, "new");
        world.server.purge(usize::MAX);
        let before = world.server.request_count();
        catch_up(&world.device.deps).expect("the device catches up");
        assert_eq!(world.device.deps.mirror.recovered_count(), 2 * count);
        world.server.request_count() - before
    });
    assert_eq!(requests[0], requests[1]);
}

#[test]
fn a_user_who_has_become_a_viewer_still_follows_the_server() {
    let world = World::new();
    world.store("", "half");
    world.create(ROOT, "file", "half gone");
    world.begin_restore();
    world.server.remove(ROOT, "file");
    world.server.is_read_only.store(true, Ordering::Relaxed);
    world.assert_syncs_to(&[]);
}
