//! Predicts which files a program will read next, so that a device can fetch them in batches.
//!
//! The remote files that one program reads form a *run*. A run earns *credit* by reading, and
//! spends it on prefetching the files nearest to the last one read. A file that was not prefetched
//! (a *miss*) has cost the program a round trip and a transfer, and earns the bytes that the line
//! carries in that time. Wrong guesses can therefore at most double the program's time, in whatever
//! order it reads. A prefetched file (a *hit*) earns four times its size, to keep the line busy.
//!
//! Prefetches resemble what the run has read. They are inside the smallest folder that contains all
//! of its reads, have one of the same extensions, and cover the same [`Portion`] of a large file.
//!
//! Detecting file types is a run of its own, which prefetches only the start even of small files.
//!
//! [`ReadAhead`](crate::ReadAhead) does the same job within a file.

use crate::Tick;
use larder_core::{Name, NodeId};
use std::collections::{HashMap, HashSet};
use std::ops::{ControlFlow, Range};
use std::time::Duration;

/// Reads within this distance of either end of a file may be part of a header scan.
const MAX_HEADER_BYTES: u64 = 512 << 10;
/// A run ends after this long without a read, which is longer than most songs.
pub const MAX_IDLE: Duration = Duration::from_secs(15 * 60);
/// Files up to this size are usually a single chunk, so any read fetches all of them.
const SMALL_FILE_BYTES: u64 = 256 << 10;
/// Smaller files count as this size, which bounds the number of prefetched files.
const MIN_BYTES_PER_FILE: u64 = 2 << 10;
/// The window (credit plus unread prefetched files) stops growing at this size: 1.3 s at 50 Mbit/s.
const MAX_WINDOW_BYTES: u64 = 8 << 20;
/// A hit earns this multiple of its size.
const GROWTH: u64 = 4;
/// A run changes its direction after at most this many steps against it.
const MAX_TREND: i8 = 4;
/// After a longer gap, an unexpected read in another folder starts a new run.
const MAX_GAP: Duration = Duration::from_secs(2);
/// A run that has read more different extensions than this is assumed to read every kind of file.
const MAX_EXTENSIONS: usize = 6;
/// The number of latest extensions that a run remembers. Only type detection needs so many.
const MAX_DETECTED_EXTENSIONS: usize = 64;
/// Type detection gets at least this much of a file, because the kernel reads ahead.
const MIN_DETECTION_BYTES: u64 = 16 << 10;
/// The kernel turns the 16 KiB that newer versions of GLib read into a read of this length.
pub const MAX_DETECTION_BYTES: u64 = 64 << 10;
/// Maximum number of programs that are tracked at a time.
const MAX_RUNS: usize = 16;
/// Maximum number of folder entries that one search examines.
const MAX_SEARCHED_ENTRIES: usize = 16_384;
/// Each read pays for examining this many entries, so that a huge folder is not searched again and
/// again.
const SEARCHED_ENTRIES_PER_READ: usize = 512;
/// Maximum number of folders that a run remembers as having nothing left to prefetch.
const MAX_EXHAUSTED_FOLDERS: usize = 16_384;

/// The folders in which files are prefetched.
pub trait Tree {
    /// Returns the next page of a folder's entries in name order, or an empty page at the end.
    fn entries(&self, folder: NodeId, after: Option<&Name>) -> Vec<Entry>;

    /// Returns true if some of the portion is neither on this device nor being fetched.
    fn is_missing(&self, file: NodeId, portion: Portion) -> bool;
}

/// An entry of a folder.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The entry's name.
    pub name: Name,
    /// The file or folder.
    pub node: NodeId,
    /// The size of the file, or `None` for a folder.
    pub size_bytes: Option<u64>,
}

/// The bytes at both ends of a file that were read, or are to be prefetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// The number of bytes at the start.
    pub head_bytes: u64,
    /// The number of bytes at the end.
    pub tail_bytes: u64,
    /// True if the bytes serve only to detect the file's type.
    pub is_type_detection: bool,
}

impl Portion {
    /// Stands for a whole file. Read-ahead within the file takes over after this much.
    pub const WHOLE: Self = Self {
        head_bytes: 4 << 20,
        tail_bytes: 0,
        is_type_detection: false,
    };

    /// Returns the head and the tail of a file of `size_bytes`. Either may be empty.
    pub fn ranges(self, size_bytes: u64) -> [Range<u64>; 2] {
        let head_end = self.head_bytes.min(size_bytes);
        let tail_start = size_bytes.saturating_sub(self.tail_bytes).max(head_end);
        [0..head_end, tail_start..size_bytes]
    }

    /// Returns the credit that this portion of a file of `size_bytes` stands for.
    fn cost(self, size_bytes: u64) -> u64 {
        size_bytes
            .min(self.head_bytes + self.tail_bytes)
            .max(MIN_BYTES_PER_FILE)
    }
}

/// How much of one open file has been read.
#[derive(Debug, Default)]
pub struct ReadProgress {
    read_bytes: u64,
    ends: Portion,
    has_read_middle: bool,
    is_remote: bool,
    is_reported: bool,
}

impl ReadProgress {
    /// Records a read from a file of `size_bytes`. `is_remote` is true if the read needed data from
    /// the server, whether prefetched or not.
    ///
    /// Returns true once, when the file should be passed to [`TreePrefetch::record_read`] as
    /// [`Portion::WHOLE`]. A large file counts after half of it was read.
    pub fn record(&mut self, range: &Range<u64>, size_bytes: u64, is_remote: bool) -> bool {
        self.read_bytes += range.end.saturating_sub(range.start);
        self.is_remote |= is_remote;
        self.ends.is_type_detection = false;

        let tail_bytes = size_bytes.saturating_sub(range.start);
        if range.end.min(tail_bytes) > MAX_HEADER_BYTES {
            self.has_read_middle = true;
        } else if range.end <= tail_bytes {
            self.ends.head_bytes = self.ends.head_bytes.max(range.end);
        } else {
            self.ends.tail_bytes = self.ends.tail_bytes.max(tail_bytes);
        }

        let is_read = size_bytes <= SMALL_FILE_BYTES || self.read_bytes >= size_bytes / 2;
        let should_report = is_read && self.is_remote && !self.is_reported;
        self.is_reported |= should_report;
        should_report
    }

    /// Records that the first `bytes` came from the server to detect the file's type.
    pub fn record_type_detection(&mut self, bytes: u64) {
        self.ends.is_type_detection |= self.read_bytes == 0;
        self.ends.head_bytes = self.ends.head_bytes.max(bytes).max(MIN_DETECTION_BYTES);
        self.read_bytes += bytes;
        self.is_remote = true;
    }

    /// Returns what was read of a remote file, if that was only its ends. Until the file is closed,
    /// a sequential reader looks the same.
    pub fn scanned_headers(&self) -> Option<Portion> {
        let is_header_scan = self.is_remote && !self.is_reported && !self.has_read_middle;
        is_header_scan.then_some(self.ends)
    }
}

/// A remote file that a program has read.
#[derive(Clone, Debug)]
pub struct FileRead {
    /// The id and name of each node from just below the root down to the file.
    pub path: Vec<(NodeId, Name)>,
    /// The size of the file.
    pub size_bytes: u64,
    /// What the program has read.
    pub portion: Portion,
}

/// The runs of all programs. Programs are identified by name, because a build or a shell loop
/// starts a new process for each file.
#[derive(Default)]
pub struct TreePrefetch {
    /// The most recently active run is last.
    runs: Vec<(String, Run)>,
}

impl TreePrefetch {
    /// Records that `program` has read a file at `now`.
    pub fn record_read(&mut self, now: Tick, program: &str, read: FileRead) {
        let is_type_detection = read.portion.is_type_detection;
        let position = self
            .runs
            .iter()
            .position(|(name, run)| name == program && run.is_type_detection == is_type_detection);
        let mut run = Run {
            is_type_detection,
            ..Run::default()
        };
        if let Some(position) = position {
            let (_, previous) = self.runs.remove(position);
            if previous.is_continued_by(now, &read) {
                run = previous;
            }
        }

        run.record_read(now, read);
        if self.runs.len() == MAX_RUNS {
            self.runs.remove(0);
        }
        self.runs.push((program.to_owned(), run));
    }

    /// Returns what to prefetch for `program` now, the most likely first. The misses since the last
    /// call have overlapped, so together they earn `round_trip_bytes`.
    pub fn next_files(
        &mut self,
        program: &str,
        tree: &dyn Tree,
        round_trip_bytes: u64,
    ) -> Vec<(NodeId, Portion)> {
        let mut files = Vec::new();
        for (name, run) in &mut self.runs {
            if name == program && run.is_search_due() {
                files.extend(run.search(tree, round_trip_bytes));
            }
        }
        files
    }
}

/// A series of related reads by one program. All sizes are measured by [`Portion::cost`].
#[derive(Default)]
struct Run {
    /// True if the run reads only the files whose extension does not tell their type.
    is_type_detection: bool,
    /// The path of the last file read.
    path: Vec<(NodeId, Name)>,
    last_read_at: Tick,
    /// The depth of the smallest folder that contains all reads. The root has depth 0.
    scope_depth: usize,
    extensions: Vec<Vec<u8>>,
    /// What was read of the last large file. Large files are not prefetched until there is one.
    large_portion: Option<Portion>,
    /// Recent steps forward in name order, minus those backward.
    trend: i8,
    /// True once a folder has turned out to be too large to search backward.
    is_forward_only: bool,
    read_bytes: u64,
    credit_bytes: u64,
    /// The number of entries that searches may still examine.
    credit_entries: usize,
    /// The prefetched files that have not been read yet, and their total size.
    prefetches: HashMap<NodeId, PrefetchedFile>,
    prefetched_bytes: u64,
    /// The size of the prefetched files that were read since the last search.
    used_bytes: u64,
    /// True if a file that was not prefetched has been read since the last search.
    has_missed: bool,
    /// Folders with nothing left to prefetch at any depth.
    exhausted_folders: HashSet<NodeId>,
}

struct PrefetchedFile {
    bytes: u64,
    /// If the file is still unread when [`Run::read_bytes`] reaches this value, the run forgets it.
    expires_at_bytes: u64,
}

impl Run {
    fn is_continued_by(&self, now: Tick, read: &FileRead) -> bool {
        let (Some(((file, _), folders)), Some((_, last_folders))) =
            (read.path.split_last(), self.path.split_last())
        else {
            return false;
        };
        let is_related = folders == last_folders || self.prefetches.contains_key(file);
        let max_pause = if is_related { MAX_IDLE } else { MAX_GAP };
        now.since(self.last_read_at) <= max_pause
    }

    fn record_read(&mut self, now: Tick, read: FileRead) {
        let Some(((file, name), folders)) = read.path.split_last() else {
            return;
        };

        let bytes = read.portion.cost(read.size_bytes);
        let is_first = self.path.is_empty();
        let mut earned_bytes = bytes;
        if let Some(prefetch) = self.prefetches.remove(file) {
            self.prefetched_bytes -= prefetch.bytes;
            self.used_bytes += prefetch.bytes;
            earned_bytes = self.room_bytes().clamp(bytes, GROWTH * bytes);
        } else if !is_first && self.path != read.path {
            self.has_missed = true;
            // This file was missing, so its folder may contain other new or evicted files.
            let parent = folders.last().map_or(NodeId::ROOT, |(folder, _)| *folder);
            self.exhausted_folders.remove(&parent);
        }

        self.credit_bytes = (self.credit_bytes + earned_bytes).min(MAX_WINDOW_BYTES);
        self.credit_entries =
            (self.credit_entries + SEARCHED_ENTRIES_PER_READ).min(MAX_SEARCHED_ENTRIES);
        self.read_bytes += bytes;

        if self.portion_of(name, read.size_bytes).is_none() {
            self.exhausted_folders.clear();
        }
        if !self.reads_extension_of(name) {
            if self.extensions.len() == MAX_DETECTED_EXTENSIONS {
                self.extensions.remove(0);
            }
            self.extensions.push(extension(name).to_vec());
        }
        if !self.reads_whole(read.size_bytes) {
            self.large_portion = Some(read.portion);
        }

        if !is_first {
            let [names, last_names] =
                [&read.path, &self.path].map(|path| path.iter().map(|(_, name)| name));
            let step = names.cmp(last_names) as i8;
            self.trend = (self.trend + step).clamp(-MAX_TREND, MAX_TREND);
        }

        let common_depth = folders
            .iter()
            .zip(&self.path)
            .take_while(|(a, b)| a == b)
            .count();
        self.scope_depth = if is_first {
            folders.len()
        } else {
            self.scope_depth.min(common_depth)
        };
        self.last_read_at = now;
        self.path = read.path;
    }

    /// Returns by how much the window may still grow.
    fn room_bytes(&self) -> u64 {
        MAX_WINDOW_BYTES.saturating_sub(self.prefetched_bytes + self.credit_bytes)
    }

    /// Returns true if any read by this run fetches all of a file of this size.
    fn reads_whole(&self, size_bytes: u64) -> bool {
        size_bytes <= SMALL_FILE_BYTES && !self.is_type_detection
    }

    fn reads_extension_of(&self, name: &Name) -> bool {
        (self.extensions.len() > MAX_EXTENSIONS && !self.is_type_detection)
            || self
                .extensions
                .iter()
                .any(|known| known.eq_ignore_ascii_case(extension(name)))
    }

    /// Returns what the run would read of a file, or `None` if it has read no file of this kind.
    fn portion_of(&self, name: &Name, size_bytes: u64) -> Option<Portion> {
        if !self.reads_extension_of(name) {
            None
        } else if self.reads_whole(size_bytes) {
            Some(Portion::WHOLE)
        } else {
            self.large_portion
        }
    }

    /// Returns true after a miss, or once a fifth of the prefetched files have been read. Refilling
    /// the window after every file would cost a request per file again.
    fn is_search_due(&self) -> bool {
        let total_bytes = self.used_bytes + self.prefetched_bytes;
        self.has_missed || self.used_bytes * 5 > total_bytes
    }

    /// Spends the credit on the files nearest to the last one read.
    fn search(&mut self, tree: &dyn Tree, round_trip_bytes: u64) -> Vec<(NodeId, Portion)> {
        if self.has_missed {
            self.credit_bytes += round_trip_bytes.min(self.room_bytes());
        }
        self.has_missed = false;
        self.used_bytes = 0;
        self.prefetches
            .retain(|_, prefetch| prefetch.expires_at_bytes > self.read_bytes);
        self.prefetched_bytes = self
            .prefetches
            .values()
            .map(|prefetch| prefetch.bytes)
            .sum();
        if self.exhausted_folders.len() > MAX_EXHAUSTED_FOLDERS {
            self.exhausted_folders.clear();
        }

        let mut search = Search {
            run: self,
            tree,
            found: Vec::new(),
        };
        // The files found so far are wanted even if the search ran out of credit.
        let _ = search.visit_scope();
        search.found
    }
}

/// A walk through the tree that stops when the run's credit is used up.
struct Search<'a> {
    run: &'a mut Run,
    tree: &'a dyn Tree,
    found: Vec<(NodeId, Portion)>,
}

impl Search<'_> {
    fn is_backward(&self) -> bool {
        self.run.trend < 0 && !self.run.is_forward_only
    }

    /// Visits the folder of the last file read, then its subfolders, and then the same for each
    /// parent up to [`Run::scope_depth`].
    fn visit_scope(&mut self) -> ControlFlow<()> {
        let path = self.run.path.clone();
        for depth in (self.run.scope_depth..path.len()).rev() {
            let folder = path[..depth].last().map_or(NodeId::ROOT, |(id, _)| *id);
            let (_, start) = &path[depth];
            self.visit_tree(folder, start)?;
        }
        ControlFlow::Continue(())
    }

    /// Visits everything below `root` depth first, except the entry `start`.
    fn visit_tree(&mut self, root: NodeId, start: &Name) -> ControlFlow<()> {
        // A folder stays on the stack, marked as visited, until its subfolders are done.
        let mut stack = vec![(root, false)];
        while let Some((folder, is_visited)) = stack.pop() {
            if is_visited {
                self.run.exhausted_folders.insert(folder);
            } else if !self.run.exhausted_folders.contains(&folder) {
                let mut subfolders = Vec::new();
                if folder == root {
                    let mut halves = [(Some(start), None), (None, Some(start))];
                    if self.is_backward() {
                        halves.reverse();
                    }
                    for (after, before) in halves {
                        self.visit_entries(folder, after, before, &mut subfolders)?;
                    }
                } else {
                    self.visit_entries(folder, None, None, &mut subfolders)?;
                }
                stack.push((folder, true));
                for subfolder in subfolders.into_iter().rev() {
                    stack.push((subfolder, false));
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Visits the files between two names of a folder, and collects the subfolders.
    fn visit_entries(
        &mut self,
        folder: NodeId,
        after: Option<&Name>,
        before: Option<&Name>,
        subfolders: &mut Vec<NodeId>,
    ) -> ControlFlow<()> {
        let tree = self.tree;
        let pages = std::iter::successors(Some(tree.entries(folder, after)), |page| {
            Some(tree.entries(folder, Some(&page.last()?.name)))
        });
        let mut entries = pages
            .flatten()
            .take_while(|entry| before.is_none_or(|before| entry.name < *before));

        if !self.is_backward() {
            return entries.try_for_each(|entry| self.visit_entry(&entry, subfolders));
        }

        // Folders can be listed only forward.
        let entries: Vec<Entry> = entries.take(MAX_SEARCHED_ENTRIES).collect();
        if entries.len() == MAX_SEARCHED_ENTRIES {
            self.run.is_forward_only = true;
            return ControlFlow::Break(());
        }
        entries
            .iter()
            .rev()
            .try_for_each(|entry| self.visit_entry(entry, subfolders))
    }

    fn visit_entry(&mut self, entry: &Entry, subfolders: &mut Vec<NodeId>) -> ControlFlow<()> {
        if self.run.credit_entries == 0 {
            return ControlFlow::Break(());
        }
        self.run.credit_entries -= 1;

        match entry.size_bytes {
            Some(size_bytes) => self.visit_file(entry, size_bytes)?,
            // Many programs skip hidden folders such as `.git`.
            None if entry.name.as_bytes().starts_with(b".") => {}
            None => subfolders.push(entry.node),
        }
        ControlFlow::Continue(())
    }

    fn visit_file(&mut self, file: &Entry, size_bytes: u64) -> ControlFlow<()> {
        let run = &mut *self.run;
        let Some(portion) = run.portion_of(&file.name, size_bytes) else {
            return ControlFlow::Continue(());
        };
        if run.prefetches.contains_key(&file.node) || !self.tree.is_missing(file.node, portion) {
            return ControlFlow::Continue(());
        }

        let bytes = portion.cost(size_bytes);
        if bytes > run.credit_bytes {
            return ControlFlow::Break(());
        }
        run.credit_bytes -= bytes;
        run.prefetched_bytes += bytes;
        run.prefetches.insert(
            file.node,
            PrefetchedFile {
                bytes,
                expires_at_bytes: run.read_bytes + 2 * MAX_WINDOW_BYTES,
            },
        );
        self.found.push((file.node, portion));
        ControlFlow::Continue(())
    }
}

/// Returns the part of a name after its last dot, which is empty if there is no dot.
fn extension(name: &Name) -> &[u8] {
    let name = name.as_bytes();
    name.iter()
        .rposition(|byte| *byte == b'.')
        .map_or(&[], |dot| &name[dot + 1..])
}
