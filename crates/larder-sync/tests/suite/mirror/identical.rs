//! Equal trees that are created on two devices are merged, at a cost that grows with the size of the tree.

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
const FILES: usize = 20;

/// An index that counts the pairs that are read.
struct Counted(MemoryKv, Arc<AtomicU64>);

impl Kv for Counted {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let pairs = self.0.scan(prefix, after, limit)?;
        self.1.fetch_add(1 + pairs.len() as u64, Ordering::Relaxed);
        Ok(pairs)
    }

    larder_store::forward_kv!(this => this.0; apply, wait_durable, changes, now);
}

/// Creates `folders` folders with files that have the content `content`.
fn fill(device: &Device, folders: usize, content: u8) {
    for number in 0..folders {
        let folder = device.make(ROOT, &format!("folder {number}"), None).expect("folder was created");
        for file in 0..FILES {
            device.make(folder, &format!("file {file}"), Some(content)).expect("file was created");
        }
    }
}

/// Returns how many pairs a device reads while it pushes a tree that another device has pushed before, with
/// `content` in its files.
fn read(folders: usize, content: u8) -> u64 {
    let server = Server::new();
    let count = Arc::new(AtomicU64::new(0));
    let one = Device::new(&server);
    let two = Device::over(Counted(MemoryKv::default(), count.clone()), &server);
    fill(&one, folders, 1);
    fill(&two, folders, content);
    one.settle();
    count.store(0, Ordering::Relaxed);
    two.push_all();
    let read = count.load(Ordering::Relaxed);
    two.settle();
    let there = tree(&server.catalog);
    assert_eq!(there.len(), folders * if content == 1 { 1 + FILES } else { 1 + 2 * FILES });
    assert_eq!(tree(&two.mirror), there);
    read
}

#[test]
fn the_cost_of_merging_equal_trees_is_linear() {
    for content in [1, 2] {
        let small = read(3, content);
        let large = read(12, content);
        println!("{small} pairs of 63 nodes, {large} of 252, content {content}");
        assert!(large < 6 * small, "{small} and {large} of four times as many, content {content}");
    }
}

/// Lets two devices save the same file under a temporary name and rename it. If `is_known`, it replaces one
/// that both know. If `is_sent`, the server gets the temporary names.
fn save_by_renaming(is_known: bool, is_sent: bool) {
    let server = Server::new();
    let devices = [Device::new(&server), Device::new(&server)];
    if is_known {
        let old = devices[0].make(ROOT, "file", Some(1)).expect("file was created");
        devices[0].settle();
        assert_eq!(devices[1].look(ROOT, "file"), old);
    }
    for (device, temporary) in devices.iter().zip(["one", "two"]) {
        device.make(ROOT, temporary, Some(2)).expect("file was created");
        if is_sent {
            device.push_all();
        }
        device.rename((ROOT, temporary), (ROOT, "file")).expect("the file is renamed");
    }
    for device in [&devices[0], &devices[1], &devices[0]] {
        device.settle();
    }
    let there = tree(&server.catalog);
    assert_eq!(there.keys().collect::<Vec<_>>(), ["/file"], "known: {is_known}, sent: {is_sent}");
    for device in &devices {
        assert_eq!(tree(&device.mirror), there, "known: {is_known}, sent: {is_sent}");
        assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
    }
}

#[test]
fn equal_files_merge_whatever_their_first_names() {
    for is_known in [false, true] {
        [false, true].into_iter().for_each(|is_sent| save_by_renaming(is_known, is_sent));
    }
}

#[test]
fn a_copy_is_kept_if_the_equal_file_changes() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let letter = one.make(ROOT, "letter", Some(1)).expect("file was created");
    one.settle();
    assert_eq!(two.look(ROOT, "letter"), letter);
    // Both users keep the old content under the same name. One moves the file, the other copies it.
    two.make(ROOT, "backup", Some(1)).expect("the copy is created");
    two.write(letter, 2).expect("the original is written");
    one.rename((ROOT, "letter"), (ROOT, "backup")).expect("the file is renamed");
    one.settle();
    two.settle();
    assert_eq!(Vec::from_iter(two.contents()), [2, 3]);
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}

#[test]
fn an_old_file_that_is_renamed_is_not_merged() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let old = one.make(ROOT, "old", Some(1)).expect("file was created");
    one.settle();
    assert_eq!(two.look(ROOT, "old"), old);
    two.clock.fetch_add(2 * DAY_NS, Ordering::Relaxed);
    two.rename((ROOT, "old"), (ROOT, "new")).expect("the file is renamed");
    one.make(ROOT, "new", Some(1)).expect("an equal file is created");
    one.settle();
    two.settle();
    assert!(server.is_alive(old), "share links and favourites refer to it");
    assert_eq!(tree(&server.catalog).into_keys().collect::<Vec<_>>(), ["/new", "/new (conflict)"]);
}

#[test]
fn equal_symlinks_of_one_name_merge() {
    let server = Server::new();
    let devices = [Device::new(&server), Device::new(&server)];
    for (device, own) in devices.iter().zip(["one", "two"]) {
        for (text, target) in [("same", "file"), ("other", own)] {
            let id = device.mirror.new_id().expect("an id is reserved");
            let kind = NodeKind::Symlink;
            let content = NodeContent::Target(target.into());
            let node = NewNode { id, kind, mode: 0o777, uid: 1, gid: 2, content, mtime: None, draft: false };
            let op = Op::Create { parent: ROOT, name: name(text), node: Box::new(node) };
            device.run(op).expect("the symlink is created");
        }
    }
    devices.iter().for_each(Device::settle);
    assert_eq!(tree(&server.catalog).len(), 3, "only different targets conflict");
    assert_eq!(tree(&devices[1].mirror), tree(&server.catalog));
}
