//! Tests read-only drives of the past. The model test compares them with the trees that it has
//! recorded.

use super::{Fixture, path};
use larder_core::stop::Stop;
use larder_core::{DAY_NS, ErrorKind, Name, NodeId, Result, Timestamp};
use larder_drive::{Actor, CopyDepth, Drive, Frontend, LockRequest, OpenFlags};
use larder_store::catalog::{Attrs, PAGE_SIZE};
use larder_store::{Durability, Op};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Fixture {
    /// Returns a time between the earlier and the later changes.
    fn mark(&self) -> Timestamp {
        self.advance_secs(1);
        let time = self.drive.now();
        self.advance_secs(1);
        time
    }

    fn commit_op(&self, op: Op) {
        self.advance_secs(1);
        self.drive
            .commit(&self.actor, Vec::new(), vec![op], Durability::Process)
            .expect("it is committed");
    }

    fn purge_count(&self) -> usize {
        self.drive
            .retention()
            .purge_history()
            .expect("the history is purged")
            .count
    }
}

/// Checks that `view` has exactly the paths of `tree`, with their content and their `nodes`.
pub(super) fn check_view(
    view: &Arc<Drive>,
    tree: &BTreeMap<String, Option<String>>,
    nodes: &BTreeMap<String, NodeId>,
) {
    // Start with the ids, as a device does after the server has restarted.
    for (at, id) in nodes {
        let found = view
            .path_of(*id)
            .unwrap_or_else(|error| panic!("{at}: {error}"));
        assert_eq!(
            nodes.get(&found.to_string()),
            Some(id),
            "{at} is at {found}"
        );
    }
    let mut found = BTreeMap::new();
    let mut folders = vec![(NodeId::ROOT, String::new())];
    while let Some((folder, prefix)) = folders.pop() {
        let mut after = None;
        while let Some(entry) = view
            .tree()
            .list(folder, after.as_ref(), 1)
            .expect("it is listed")
            .pop()
        {
            let at = format!("{prefix}/{}", entry.name);
            let node = entry.node;
            assert_eq!(Some(&node.id), nodes.get(&at), "{at}");
            assert_eq!(
                node.nlink as usize,
                nodes.values().filter(|id| **id == node.id).count(),
                "{at}"
            );
            assert_eq!(view.node(node.id).expect("the id is known"), node, "{at}");
            found.insert(
                at.clone(),
                node.is_file()
                    .then(|| read(view, &at).expect("the file is read")),
            );
            folders.extend(node.is_folder().then_some((node.id, at)));
            after = Some(entry.name);
        }
    }
    assert_eq!(&found, tree);
}

fn read(drive: &Arc<Drive>, at: &str) -> Result<String> {
    let bytes = drive
        .reader(&drive.resolve(&path(at))?)?
        .read(0, usize::MAX)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[track_caller]
fn kind<T>(outcome: Result<T>) -> ErrorKind {
    outcome.err().expect("the call is rejected").kind()
}

#[test]
fn a_view_rejects_writes_but_can_be_copied_from() {
    let f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/a", "one");
    let view = f.drive.at(f.mark()).expect("the view opens");
    f.put("/d/a", "two");
    let (folder, file) = (f.id("/d"), f.id("/d/a"));

    let name = Name::new("d").expect("the name is valid");
    let lock = LockRequest {
        root: file,
        deep: false,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    let flags = OpenFlags {
        write: true,
        ..OpenFlags::default()
    };
    let rejections = [
        kind(view.make_folder(&f.actor, folder, name.clone(), 0o755)),
        kind(view.remove(
            &f.actor,
            NodeId::ROOT,
            &name,
            larder_store::catalog::Unlink::Tree,
        )),
        kind(view.locks().acquire(&f.actor, lock)),
        kind(
            view.mount()
                .open(&Actor::new(Frontend::Mount, 0, 0, "ann"), file, flags),
        ),
    ];
    assert_eq!(rejections, [ErrorKind::ReadOnly; 4]);

    let copied =
        f.drive
            .copier_from(&view, &f.actor)
            .copy(folder, CopyDepth::Infinity, (folder, name));
    copied.expect("the folder is copied into its present self");
    assert_eq!(
        ["/d/a", "/d/d/a"].map(|at| read(&f.drive, at).expect("the file exists")),
        ["two", "one"]
    );
}

#[test]
fn only_times_with_a_complete_history_can_be_opened() {
    let f = Fixture::new();
    f.put("/a", "one");
    let time = f.mark();
    f.put("/a", "two");
    assert_eq!(
        kind(f.drive.at(f.drive.now())),
        ErrorKind::Invalid,
        "a commit may still get this time"
    );
    f.clock.advance(31 * DAY_NS);
    assert_eq!(kind(f.drive.at(time)), ErrorKind::Invalid);

    // A longer retention period does not bring back what was purged, even after a restart.
    assert_eq!(f.purge_count(), 1);
    let deps = larder_drive::DriveDeps {
        chunks: Arc::<larder_store::memory::MemoryChunks>::default(),
        catalog: f.catalog.clone(),
        clock: f.clock.clone(),
        random: |bytes| bytes.fill(7),
    };
    let settings = larder_drive::DriveSettings {
        history_ns: 90 * DAY_NS,
        ..Default::default()
    };
    let reopened = Drive::open(deps, settings).expect("the drive opens");
    assert_eq!(kind(reopened.at(time)), ErrorKind::Invalid);
    reopened
        .at(Timestamp(time.0 + 2 * DAY_NS))
        .expect("nothing has been purged since then");
}

#[test]
fn an_open_view_delays_the_purge_by_up_to_a_week() {
    for is_closed in [true, false] {
        let f = Fixture::new();
        for at in ["/replaced", "/deleted", "/touched"] {
            f.put(at, "old");
        }
        let tree = f.tree();
        let nodes = tree.keys().map(|at| (at.clone(), f.id(at))).collect();
        let time = f.mark();
        f.put("/replaced", "new");
        f.rm("/deleted");
        let attrs = Attrs {
            mode: Some(0o600),
            ..Attrs::default()
        };
        f.commit_op(Op::SetAttrs {
            node: f.id("/touched"),
            attrs,
        });
        let view = f.drive.at(time).expect("the view opens");

        f.clock.advance(36 * DAY_NS);
        assert_eq!(f.purge_count(), 0);
        check_view(
            &f.drive.at(time).expect("the view is still open"),
            &tree,
            &nodes,
        );
        if is_closed {
            drop(view);
            assert_eq!(f.purge_count(), 2);
        } else {
            f.clock.advance(2 * DAY_NS);
            assert_eq!(f.purge_count(), 2);
            assert_eq!(
                kind(view.tree().list(NodeId::ROOT, None, 10)),
                ErrorKind::Invalid
            );
            assert_eq!(kind(read(&view, "/deleted")), ErrorKind::Invalid);
        }
        assert_eq!(kind(f.drive.at(time)), ErrorKind::Invalid);
    }
}

#[test]
fn permanent_deletions_apply_to_open_views() {
    let f = Fixture::new();
    f.put("/secret", "old");
    f.put("/edited", "secret");
    let secret = f.id("/secret");
    let view = f.drive.at(f.mark()).expect("the view opens");
    f.rm("/secret");
    f.put("/edited", "harmless");
    assert_eq!(
        read(&view, "/secret").expect("the file is in the history"),
        "old"
    );

    let history = f.drive.history();
    history
        .purge_version(&f.actor, &path("/edited"), f.drive.now())
        .expect("the version is deleted");
    assert_eq!(
        history
            .purge_deleted_in(&f.actor, &path("/"))
            .expect("the file is deleted"),
        1
    );
    assert_eq!(
        view.tree()
            .list(NodeId::ROOT, None, 10)
            .expect("the root is listed"),
        []
    );
    assert_eq!(kind(view.node(secret)), ErrorKind::NotFound);
}

#[test]
fn pages_are_full_even_if_most_names_are_newer() {
    let f = Fixture::new();
    f.put("/z", "old");
    let view = f.drive.at(f.mark()).expect("the view opens");
    for number in 0..PAGE_SIZE + 1 {
        f.mkdir(&format!("/{number}"));
    }
    assert_eq!(
        view.catalog()
            .list(NodeId::ROOT, None, usize::MAX)
            .expect("the root is listed")
            .len(),
        1
    );
}

#[test]
fn a_view_of_an_earlier_time_does_not_scan_the_history_again() {
    let f = Fixture::new();
    f.put("/a", "old");
    let file = f.id("/a");
    let earlier = f.mark();
    f.rm("/a");
    let later = f.drive.at(f.mark()).expect("the view opens");
    // A canceled request reads a single page, which is enough only if the index has been built.
    let stop = Stop::new();
    stop.set();
    let look_up = |view: &Drive| stop.scope(|| view.catalog().names(NodeId::ROOT));
    assert_eq!(kind(look_up(&later)), ErrorKind::Unavailable);
    assert_eq!(kind(later.node(file)), ErrorKind::NotFound);

    let earlier = f.drive.at(earlier).expect("the view opens");
    look_up(&earlier).expect("the index is up to date");
    assert_eq!(earlier.path_of(file).expect("the file existed"), path("/a"));
}
