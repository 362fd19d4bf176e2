//! Tests the folders that a device merges or creates after the server has rejected a change.

use super::device::{Device, manifest_root};
use super::following::start_follower;
use super::{ROOT, follow, name, tree};
use larder_core::{ErrorKind, NodeContent, NodeKind};
use larder_store::catalog::NewNode;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Much longer than a test should take.
const TIMEOUT: Duration = Duration::from_secs(60);

fn names(catalog: &dyn Catalog) -> Vec<String> {
    tree(catalog).into_keys().collect()
}

#[test]
fn a_draft_in_a_merged_folder_keeps_its_name() {
    let server = Server::new();
    let theirs = server.create(ROOT, "folder", NodeKind::Folder);
    let device = Device::new(&server);
    let ours = device
        .create_node(ROOT, "folder", None)
        .expect("folder was created");
    device
        .create_draft(ours, "draft")
        .expect("the draft is created");
    device.push(1);
    // The server's listing of the folder does not include the draft.
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    let draft = device.lookup(theirs, "draft");
    let pending_steps = |folder| {
        device
            .mirror
            .store
            .pending_name_step_count(folder, &name("draft"))
            .expect("the pending step count is readable")
    };
    assert_eq!((pending_steps(ours), pending_steps(theirs)), (0, 1));
    device.write(draft, 1).expect("the file is published");
    device.settle();
    assert_eq!(names(&server.catalog), ["/folder", "/folder/draft"]);
    assert_eq!(names(&device.mirror), ["/folder", "/folder/draft"]);
    assert_eq!(pending_steps(theirs), 0);
}

#[test]
fn a_new_folder_is_not_merged_into_one_with_a_link() -> larder_core::Result<()> {
    for (is_outer_shared, private) in [
        (true, "/trip (conflict)/day/passport"),
        (false, "/trip/day (conflict)/passport"),
    ] {
        let server = Server::new();
        let trip = server.create(ROOT, "trip", NodeKind::Folder);
        let day = server.create(trip, "day", NodeKind::Folder);
        let shared = if is_outer_shared { trip } else { day };
        server.linked.lock().push(shared);

        let device = Device::new(&server);
        let own_trip = device.create_node(ROOT, "trip", None)?;
        let own_day = device.create_node(own_trip, "day", None)?;
        device.create_node(own_day, "passport", Some(1))?;
        device.settle();

        assert!(server.catalog.list(day, None, 9)?.is_empty());
        assert!(names(&server.catalog).iter().any(|path| path == private));
        assert_eq!(names(&device.mirror), names(&server.catalog));
        assert_eq!(device.mirror.conflicts()?.len(), 1);
    }
    Ok(())
}

#[test]
fn a_recovery_folder_can_be_listed_before_it_is_sent() {
    let server = Server::new();
    let device = Device::new(&server);
    assert_eq!(names(&device.mirror), Vec::<String>::new());
    let id = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    // The server rejects the file, because another node already has its id.
    let content = NodeContent::File(manifest_root(7));
    let kind = NodeKind::File;
    let node = NewNode {
        id,
        kind,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    };
    let create = Op::Create {
        parent: ROOT,
        name: name("other"),
        node: Box::new(node),
    };
    server.run(create).expect("node was created");
    device.push(1);
    server.is_unreachable.store(true, Ordering::Relaxed);
    assert!(
        names(&device.mirror).contains(&"/Recovered/file".to_owned()),
        "{:?}",
        names(&device.mirror)
    );
    server.is_unreachable.store(false, Ordering::Relaxed);
    device.settle();
    assert_eq!(
        names(&server.catalog),
        ["/Recovered", "/Recovered/file", "/other"]
    );
    assert_eq!(
        names(&device.mirror),
        ["/Recovered", "/Recovered/file", "/other"]
    );
}

#[test]
fn a_merged_folder_stays_usable_offline() {
    let server = Server::new();
    let device = Device::new(&server);
    assert_eq!(names(&device.mirror), Vec::<String>::new());
    let ours = device
        .create_node(ROOT, "trip", None)
        .expect("the folder is created");
    device
        .create_node(ours, "mine", Some(1))
        .expect("the file is created");
    let theirs = server.create(ROOT, "trip", NodeKind::Folder);
    server.create(theirs, "theirs", NodeKind::File);
    // The connection is lost right after the server has rejected the folder.
    device.push(1);
    server.is_unreachable.store(true, Ordering::Relaxed);
    assert_eq!(names(&device.mirror), ["/trip", "/trip/mine"]);
    let lookup = device.mirror.lookup(theirs, &name("new"));
    assert_eq!(
        lookup.map_err(|error| error.kind()),
        Err(ErrorKind::NotFound)
    );
    server.is_unreachable.store(false, Ordering::Relaxed);
    assert_eq!(
        names(&device.mirror),
        ["/trip", "/trip/mine", "/trip/theirs"]
    );
}

#[test]
fn a_merged_folder_is_listed_in_the_background() {
    let server = Server::new();
    let last = server.create(ROOT, "last", NodeKind::Folder);
    server.create(last, "file", NodeKind::File);
    let device = crate::salvage::Device::new(&server, &Arc::default());
    let mirror = device.deps.mirror.clone();
    let id = mirror.new_id().expect("an id is reserved");
    let (kind, content) = (NodeKind::Folder, NodeContent::None);
    let node = NewNode {
        id,
        kind,
        mode: 0o755,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    };
    device.commit(Op::Create {
        parent: ROOT,
        name: name("trip"),
        node: Box::new(node),
    });
    let theirs = server.create(ROOT, "trip", NodeKind::Folder);
    let inner = server.create(theirs, "inner", NodeKind::Folder);
    server.create(inner, "file", NodeKind::File);
    // The mirror ignores the server's folder, because its own folder has that name.
    follow(&mirror);
    let wait_for_file_in = |folder| {
        let deadline = Instant::now() + TIMEOUT;
        while mirror.local().lookup(folder, &name("file")).is_err() {
            assert!(Instant::now() < deadline, "the folder was not listed");
            std::thread::yield_now();
        }
    };
    let follower = start_follower(&device.deps);
    // After this, the initial crawl can no longer come across the merged folder.
    wait_for_file_in(last);
    device.push();
    wait_for_file_in(inner);
    follower.stop();
}
