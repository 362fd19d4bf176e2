//! Replays the access patterns of common programs, and counts requests and wasted bytes.

use larder_core::{Name, NodeId};
use larder_policy::Tick;
use larder_policy::tree_prefetch::{Entry, FileRead, Portion, ReadProgress, Tree, TreePrefetch};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a line of 50 Mbit/s carries in 50 ms.
const ROUND_TRIP_BYTES: u64 = 312_500;

/// A device on which every request completes before the next read.
#[derive(Default)]
struct Device {
    policy: TreePrefetch,
    tree: RemoteTree,
    files: BTreeMap<String, FileRead>,
    now: Tick,
    /// Reads that had to wait for the server.
    misses: usize,
    batches: usize,
    /// Files that were prefetched and have not been read.
    unread: BTreeSet<NodeId>,
}

#[derive(Default)]
struct RemoteTree {
    folders: BTreeMap<NodeId, BTreeMap<Name, Entry>>,
    fetched: BTreeSet<NodeId>,
    node_count: u64,
}

impl Tree for RemoteTree {
    fn entries(&self, folder: NodeId, after: Option<&Name>) -> Vec<Entry> {
        let entries = self.folders[&folder].values();
        entries
            .filter(|entry| Some(&entry.name) > after)
            .take(50)
            .cloned()
            .collect()
    }

    fn is_missing(&self, file: NodeId, _: Portion) -> bool {
        !self.fetched.contains(&file)
    }
}

impl Device {
    fn add(&mut self, paths: &[String], size_bytes: u64) {
        for text in paths {
            let mut path = Vec::new();
            let mut parent = NodeId::ROOT;
            let mut names = text.split('/').peekable();
            while let Some(name) = names.next() {
                let name = Name::new(name).expect("the name is valid");
                self.tree.node_count += 1;
                let node = NodeId(100 + self.tree.node_count);
                let entry = Entry {
                    name: name.clone(),
                    node,
                    size_bytes: names.peek().is_none().then_some(size_bytes),
                };
                parent = self
                    .tree
                    .folders
                    .entry(parent)
                    .or_default()
                    .entry(name.clone())
                    .or_insert(entry)
                    .node;
                path.push((parent, name));
            }
            self.files.insert(
                text.clone(),
                FileRead {
                    path,
                    size_bytes,
                    portion: Portion::WHOLE,
                },
            );
        }
    }

    /// Adds `count` small files below `root`, eight to a folder, and returns their paths in name
    /// order.
    fn add_tree(&mut self, root: &str, count: usize, extension: &str) -> Vec<String> {
        let path = |n| format!("{root}/{:03}/{}/{}.{extension}", n / 64, n / 8 % 8, n % 8);
        let paths: Vec<String> = (0..count).map(path).collect();
        self.add(&paths, 7000);
        paths
    }

    fn read(&mut self, program: &str, path: &str) {
        let read = self.files[path].clone();
        let (file, _) = read.path[read.path.len() - 1];
        if self.tree.fetched.insert(file) {
            self.misses += 1;
        } else if !self.unread.remove(&file) {
            return;
        }
        self.policy.record_read(self.now, program, read);
        let prefetches = self
            .policy
            .next_files(program, &self.tree, ROUND_TRIP_BYTES);
        self.batches += usize::from(!prefetches.is_empty());
        for (prefetch, _) in prefetches {
            assert!(
                self.tree.fetched.insert(prefetch),
                "no file is fetched twice"
            );
            self.unread.insert(prefetch);
        }
    }

    fn read_all<'a>(&mut self, paths: impl IntoIterator<Item = &'a String>) {
        paths
            .into_iter()
            .for_each(|path| self.read("program", path));
    }

    #[track_caller]
    fn assert_at_most(&self, misses: usize, batches: usize, wasted_files: usize) {
        let counts = (self.misses, self.batches, self.unread.len());
        assert!(
            counts.0 <= misses && counts.1 <= batches && counts.2 <= wasted_files,
            "{counts:?}"
        );
    }
}

#[test]
fn a_walk_rarely_waits_and_stays_inside_its_tree() {
    let mut device = Device::default();
    let paths = device.add_tree("a", 2000, "c");
    device.add_tree("b", 100, "c");
    device.add_tree("a/.git", 100, "c");
    device.read_all(&paths);
    device.assert_at_most(4, 30, 0);
}

#[test]
fn the_order_within_each_folder_hardly_matters() {
    // `cp -r` goes by inode number, for example.
    let mut device = Device::default();
    let paths = device.add_tree("a", 2048, "c");
    let shuffled = |n: usize| n / 64 * 13 % 32 * 64 + n / 8 * 5 % 8 * 8 + n * 3 % 8;
    device.read_all((0..2048).map(|n| &paths[shuffled(n)]));
    device.assert_at_most(40, 60, 0);
}

#[test]
fn a_long_walk_keeps_a_bounded_window() {
    let mut device = Device::default();
    let paths = device.add_tree("a", 30_000, "c");
    for path in &paths {
        device.read("tar", path);
        assert!(device.unread.len() * 7000 <= 8 << 20);
    }
    device.assert_at_most(4, 200, 0);
}

#[test]
fn only_the_kinds_of_files_that_a_program_reads_are_prefetched() {
    let mut device = Device::default();
    let headers = device.add_tree("a", 200, "h");
    device.add_tree("a", 200, "o");
    device.add(&["a/001/generated.h".into()], 1 << 20);
    device.read_all(&headers);
    device.assert_at_most(4, 20, 0);
}

#[test]
fn programs_do_not_disturb_each_other() {
    let mut device = Device::default();
    let [first, other, second] = ["a", "b", "c"].map(|root| device.add_tree(root, 500, "c"));
    for (first, second) in first.iter().zip(&second) {
        device.read("grep", first);
        device.read("tar", second);
    }
    device.read("cat", &other[0]);
    device.assert_at_most(9, 40, 0);
}

#[test]
fn files_opened_now_and_then_in_different_folders_fetch_nothing_else() {
    let mut device = Device::default();
    for path in device.add_tree("a", 80, "txt").iter().step_by(8) {
        device.read("editor", path);
        device.now = device.now.after(Duration::from_secs(5));
    }
    device.assert_at_most(10, 0, 0);
}

#[test]
fn the_next_songs_of_an_album_are_prefetched() {
    let mut device = Device::default();
    let songs: Vec<String> = (0..24)
        .map(|n| format!("album {}/{n:02}.mp3", n / 12))
        .collect();
    device.add(&songs, 6 << 20);
    for song in &songs[..12] {
        device.read("player", song);
        assert!(device.unread.len() <= 2);
        device.now = device.now.after(Duration::from_secs(300));
    }
    device.assert_at_most(2, 10, 0);
}

#[test]
fn browsing_photos_backward_prefetches_the_earlier_ones() {
    let mut device = Device::default();
    let photos: Vec<String> = (0..2000).map(|n| format!("{n:04}.jpg")).collect();
    device.add(&photos, 2 << 20);
    device.read_all(photos[1970..1980].iter().rev());
    device.assert_at_most(2, 9, 4);
}

#[test]
fn evicted_files_are_prefetched_again() {
    let mut device = Device::default();
    let paths: Vec<String> = (0..100).map(|n| format!("a/{n:02}")).collect();
    device.add(&paths, 7000);
    device.read_all(&paths);
    device.tree.fetched.clear();
    device.read_all(&paths);
    device.assert_at_most(3, 15, 0);
}

#[test]
fn a_file_counts_once_and_only_if_it_is_remote_and_mostly_read() {
    const SIZE: u64 = 4 << 20;
    let mut song = ReadProgress::default();
    assert!(!song.record(&(0..16_384), SIZE, true));
    assert!(!song.record(&(SIZE - 4096..SIZE), SIZE, true));
    let tags = song.scanned_headers().expect("only the ends were read");
    assert_eq!((tags.head_bytes, tags.tail_bytes), (16_384, 4096));

    assert!(song.record(&(0..2 << 20), SIZE, false));
    assert!(!song.record(&(2 << 20..3 << 20), SIZE, true));
    assert_eq!(song.scanned_headers(), None);

    assert!(ReadProgress::default().record(&(0..10), 5000, true));
    assert!(!ReadProgress::default().record(&(0..5000), 5000, false));
}

#[test]
fn walks_in_any_order_are_served_in_batches() {
    type Order = fn(usize) -> usize;
    let reverse: Order = |n| 999 - n;
    let shuffled: Order = |n| (n * 377 + n * n * 10) % 1000;
    let eight_threads: Order = |n| n % 8 * 125 + n / 8;
    for (order, max_misses) in [(reverse, 4), (shuffled, 25), (eight_threads, 25)] {
        let mut device = Device::default();
        let paths = device.add_tree("a", 1000, "c");
        device.read_all((0..1000).map(|n| &paths[order(n)]));
        device.assert_at_most(max_misses, 30, 0);
    }
}

proptest! {
    #![proptest_config(property_config(64))]

    #[test]
    fn waste_is_bounded_by_the_time_that_the_reads_would_take(reads in prop::collection::vec(0..512usize, 1..200)) {
        let mut device = Device::default();
        let paths = device.add_tree("a", 512, "c");
        for index in reads {
            device.read("program", &paths[index]);
            let hits = device.tree.fetched.len() - device.unread.len() - device.misses;
            let files_per_miss = 1 + ROUND_TRIP_BYTES.div_ceil(7000) as usize;
            prop_assert!(device.unread.len() <= files_per_miss * device.misses + 3 * hits);
        }
    }
}
