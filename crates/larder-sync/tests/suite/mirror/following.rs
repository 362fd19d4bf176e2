//! Tests which requests a follower makes, and that projects do not wait for each other.

use super::{ROOT, name};
use crate::salvage::Device;
use larder_core::{Error, NodeKind};
use larder_device_proto::{WireUnchanged, parse_cursor};
use larder_sync::{FeedFollower, FeedNotifier, SyncDeps};
use larder_testkit::Server;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::{Duration, Instant};

struct TestNotifier;

impl FeedNotifier for TestNotifier {}

/// Starts a follower, and lets it read the feed once.
pub(super) fn start_follower(deps: &SyncDeps) -> FeedFollower {
    let follower =
        FeedFollower::start(deps.clone(), Arc::new(TestNotifier)).expect("threads start");
    follower.notify_changes();
    follower
}

#[track_caller]
fn wait_for(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::yield_now();
    }
}

/// A project that has been followed and crawled.
struct Project {
    follower: FeedFollower,
    device: Device,
    server: Arc<Server>,
}

impl Project {
    fn new() -> Self {
        let server = Server::new();
        server.create(ROOT, "old", NodeKind::File);
        let device = Device::new(&server, &Arc::default());
        let follower = start_follower(&device.deps);

        let project = Self {
            follower,
            device,
            server,
        };
        wait_for(|| project.follower.synced_at().is_some() && project.has("old"));
        project
    }

    fn has(&self, file: &str) -> bool {
        self.device
            .deps
            .mirror
            .local()
            .lookup(ROOT, &name(file))
            .is_ok()
    }
}

#[test]
fn an_unchanged_project_reconnects_without_a_request() {
    let project = Project::new();
    let Project {
        follower, server, ..
    } = &project;
    let position = follower.position("home").expect("the index is readable");
    let reconnect = || {
        let before = server.request_count();
        follower.notify_disconnected(&Error::unavailable("offline"));
        assert!(follower.failure().is_some());

        let unchanged = WireUnchanged {
            cursor: position.after.clone(),
            space: None,
            free_mib: None,
        };
        follower.notify_checked(position.clone(), Some(unchanged));
        wait_for(|| follower.failure().is_none());
        server.request_count() - before
    };
    assert_eq!(reconnect(), 0);

    // A response that the feed has overtaken must not move the cursor back.
    server.create(ROOT, "new", NodeKind::File);
    // The failure is cleared only at the end of the step that reads the change.
    follower.notify_disconnected(&Error::unavailable("offline"));
    follower.notify_changes();
    wait_for(|| follower.failure().is_none());
    assert!(project.has("new"));
    assert_eq!(reconnect(), 1);
    let current = follower.position("home").expect("the index is readable");
    assert_ne!(current.after, position.after);
}

#[test]
fn reconciling_projects_do_not_hold_up_the_others() {
    let healthy = Project::new();
    // More than there are threads for following.
    let stuck = [(); 20].map(|()| Project::new());
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write();
    for Project {
        follower, server, ..
    } in &stuck
    {
        let position = follower.position("home").expect("the index is readable");
        *server.expired_cursor.lock() = parse_cursor(&position.after).ok();
        let gate = gate.clone();
        *server.after_listing.lock() = Some(Box::new(move |_| drop(gate.read())));
        server.create(ROOT, "new", NodeKind::File);
        follower.notify_changes();
    }

    healthy.server.create(ROOT, "new", NodeKind::File);
    healthy.follower.notify_changes();
    wait_for(|| healthy.has("new"));
    assert!(!stuck.iter().any(|project| project.has("new")));

    drop(closed);
    wait_for(|| stuck.iter().all(|project| project.has("new")));
}
