//! Tests that identical trees created on two devices are merged, at a cost that is linear in the
//! size of the tree.

use super::device::Device;
use super::{ROOT, name, tree};
use larder_core::{DAY_NS, NodeContent, NodeKind, Result};
use larder_store::catalog::NewNode;
use larder_store::kv::{KeyValue, Kv};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of files in each folder.
const FILES_PER_FOLDER: usize = 20;

/// An index that counts the key-value pairs read from it.
struct CountingKv(MemoryKv, Arc<AtomicU64>);

impl Kv for CountingKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let pairs = self.0.scan(prefix, after, limit)?;
        self.1.fetch_add(1 + pairs.len() as u64, Ordering::Relaxed);
        Ok(pairs)
    }

    larder_store::forward_kv!(this => this.0; apply, wait_durable, changes, latest_cursor);
}

/// Creates `folders` folders whose files all have the content `content`.
fn fill(device: &Device, folders: usize, content: u8) {
    for number in 0..folders {
        let folder = device
            .create_node(ROOT, &format!("folder {number}"), None)
            .expect("folder was created");
        for file in 0..FILES_PER_FOLDER {
            device
                .create_node(folder, &format!("file {file}"), Some(content))
                .expect("file was created");
        }
    }
}

/// Returns the number of key-value pairs that a device reads while pushing a tree that another
/// device has already pushed. The second device's files contain `content`.
fn count_reads(folders: usize, content: u8) -> u64 {
    let server = Server::new();
    let count = Arc::new(AtomicU64::new(0));
    let one = Device::new(&server);
    let two = Device::with_index(CountingKv(MemoryKv::default(), count.clone()), &server);
    fill(&one, folders, 1);
    fill(&two, folders, content);
    one.settle();
    count.store(0, Ordering::Relaxed);
    two.push_all();
    let read = count.load(Ordering::Relaxed);
    two.settle();
    let server_tree = tree(&server.catalog);
    assert_eq!(
        server_tree.len(),
        folders
            * if content == 1 {
                1 + FILES_PER_FOLDER
            } else {
                1 + 2 * FILES_PER_FOLDER
            }
    );
    assert_eq!(tree(&two.mirror), server_tree);
    read
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn the_cost_of_merging_equal_trees_is_linear() {
    for content in [1, 2] {
        let small = count_reads(3, content);
        let large = count_reads(12, content);
        println!("{small} reads for 63 nodes, {large} for 252 nodes, content {content}");
        assert!(
            large < 6 * small,
            "{small} reads, but {large} for four times as many nodes, content {content}"
        );
    }
}

/// Has two devices save the same file by writing it under a temporary name and renaming it. If
/// `replaces_existing`, the rename replaces a file that both devices know. If
/// `sends_temporary_names`, the temporary names reach the server.
fn save_by_renaming(replaces_existing: bool, sends_temporary_names: bool) {
    let server = Server::new();
    let devices = [Device::new(&server), Device::new(&server)];
    if replaces_existing {
        let old = devices[0]
            .create_node(ROOT, "file", Some(1))
            .expect("file was created");
        devices[0].settle();
        assert_eq!(devices[1].lookup(ROOT, "file"), old);
    }
    for (device, temporary) in devices.iter().zip(["one", "two"]) {
        device
            .create_node(ROOT, temporary, Some(2))
            .expect("file was created");
        if sends_temporary_names {
            device.push_all();
        }
        device
            .rename((ROOT, temporary), (ROOT, "file"))
            .expect("the file is renamed");
    }
    for device in [&devices[0], &devices[1], &devices[0]] {
        device.settle();
    }
    let server_tree = tree(&server.catalog);
    assert_eq!(
        server_tree.keys().collect::<Vec<_>>(),
        ["/file"],
        "known: {replaces_existing}, sent: {sends_temporary_names}"
    );
    for device in &devices {
        assert_eq!(
            tree(&device.mirror),
            server_tree,
            "known: {replaces_existing}, sent: {sends_temporary_names}"
        );
        assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
    }
}

#[test]
fn identical_files_merge_regardless_of_their_temporary_names() {
    for replaces_existing in [false, true] {
        [false, true].into_iter().for_each(|sends_temporary_names| {
            save_by_renaming(replaces_existing, sends_temporary_names)
        });
    }
}

#[test]
fn copy_is_kept_if_the_identical_file_changes() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let letter = one
        .create_node(ROOT, "letter", Some(1))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "letter"), letter);
    // Both users keep the old content under the same name, one by moving the file and the other by
    // copying it.
    two.create_node(ROOT, "backup", Some(1))
        .expect("the copy is created");
    two.write(letter, 2).expect("the original is written");
    one.rename((ROOT, "letter"), (ROOT, "backup"))
        .expect("the file is renamed");
    one.settle();
    two.settle();
    assert_eq!(Vec::from_iter(two.contents()), [2, 3]);
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}

#[test]
fn renamed_file_with_a_link_is_not_merged() -> Result<()> {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let shared = two.create_node(ROOT, "shared", Some(1))?;
    two.settle();
    server.linked.lock().push(shared);

    two.rename((ROOT, "shared"), (ROOT, "new"))?;
    one.create_node(ROOT, "new", Some(1))?;
    one.settle();
    two.settle();
    let name_now = server.catalog.node(shared)?.name;
    assert_eq!(name_now, Some(name("new (conflict)")));
    Ok(())
}

#[test]
fn renamed_old_file_is_not_merged() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let old = one
        .create_node(ROOT, "old", Some(1))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "old"), old);
    two.clock.fetch_add(2 * DAY_NS, Ordering::Relaxed);
    two.rename((ROOT, "old"), (ROOT, "new"))
        .expect("the file is renamed");
    one.create_node(ROOT, "new", Some(1))
        .expect("an equal file is created");
    one.settle();
    two.settle();
    assert!(
        server.is_alive(old),
        "share links and favorites refer to it"
    );
    assert_eq!(
        tree(&server.catalog).into_keys().collect::<Vec<_>>(),
        ["/new", "/new (conflict)"]
    );
}

#[test]
fn identical_symlinks_with_the_same_name_merge() {
    let server = Server::new();
    let devices = [Device::new(&server), Device::new(&server)];
    for (device, own_target) in devices.iter().zip(["one", "two"]) {
        for (text, target) in [("same", "file"), ("other", own_target)] {
            let id = device.mirror.new_id().expect("an id is reserved");
            let kind = NodeKind::Symlink;
            let content = NodeContent::Target(target.into());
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
            let op = Op::Create {
                parent: ROOT,
                name: name(text),
                node: Box::new(node),
            };
            device.run(op).expect("the symlink is created");
        }
    }
    devices.iter().for_each(Device::settle);
    assert_eq!(
        tree(&server.catalog).len(),
        3,
        "only different targets conflict"
    );
    assert_eq!(tree(&devices[1].mirror), tree(&server.catalog));
}

#[test]
fn identical_files_that_are_linked_into_place_merge() -> Result<()> {
    for (contents, conflicts) in [([1, 1], 0), ([1, 2], 1)] {
        let server = Server::new();
        let devices = [Device::new(&server), Device::new(&server)];
        for (device, content) in devices.iter().zip(contents) {
            let parent = device.create_node(ROOT, "ab", None)?;
            let node = device.create_node(parent, "tmp_obj", Some(content))?;
            device.run(Op::Link {
                node,
                parent,
                name: name("cdef"),
            })?;
            device.remove(parent, "tmp_obj")?;
        }

        devices.iter().for_each(Device::settle);
        assert_eq!(tree(&server.catalog).len(), 2 + conflicts);
        assert_eq!(tree(&devices[1].mirror), tree(&server.catalog));
        assert_eq!(devices[1].mirror.conflicts()?.len(), conflicts);
    }
    Ok(())
}
