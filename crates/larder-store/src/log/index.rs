//! The index: a projection of the log in a log-structured merge tree, which can always be rebuilt.
//!
//! Each write adds sorted tables to the tree, and merges turn them into fewer and larger ones. A write is
//! durable when it returns. After a crash or a power cut, the index is as of one of its writes. Every block
//! has a checksum, which is verified when it is read.
//!
//! See `docs/decisions/0349-the-index-is-an-lsm-tree.md`.

use super::disk::{Disk, free_bytes};
use super::format::position::LogPosition;
use super::slot_cache::SlotCache;
use super::tables::Memtable;
use crate::kv::KeyValue;
use larder_core::{Error, ErrorKind, Result};
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::compaction::{CompactionStrategy, Leveled, PullDown};
use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Checksum, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter,
    TableId,
};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::fs::File;
use std::io::Write;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The folder of the indexes. Each index has a numbered folder in it: the current one, and during a rebuild
/// its successor.
pub(crate) const FOLDER: &str = "index";
/// The file that a folder has once it contains a tree. Source: `CURRENT_VERSION_FILE` of lsm-tree.
const CURRENT: &str = "current";
/// The key of the position in the log up to which the index is complete. It sorts before all keys of the
/// catalog and of chunks.
const COMPLETE_TO: &[u8] = b"\0position";
/// The folder of the tables. Source: `TABLES_FOLDER` of lsm-tree.
const TABLES: &str = "tables";
/// The length after which a merge begins another table, in bytes. It bounds the duration of a merge.
const TABLE_BYTES: u64 = 16 << 20;
/// The usual length of the older tables that one merge rewrites. Each level is ten times as long as the one
/// above, so a table overlaps some ten of the next level.
const PART_BYTES: u64 = 16 * TABLE_BYTES;
/// The most parts that are merged after a checkpoint.
const PARTS_MAX: usize = 8;
/// The number of unmerged writes from which on a write merges first.
const RUNS_HIGH: usize = 32;
/// The number of unmerged writes that are merged with each other if there is no space to merge them with the
/// rest.
const RUNS_FULL_DISK: usize = 8;
/// The most unmerged writes. lsm-tree stores their number in one byte.
const RUNS_MAX: usize = 250;
/// The most files of an index that are open at once.
const FILES_MAX: usize = 64;
/// Reads see all writes: there are no snapshots.
const NOW: SeqNo = SeqNo::MAX;

/// An open index.
pub(crate) struct Index {
    tree: AnyTree,
    cache: SlotCache,
    folder: PathBuf,
    /// Held during a write or a merge.
    changing: Mutex<()>,
    /// True if the folder is deleted with this value. A reader may still have to open files in it.
    is_obsolete: AtomicBool,
}

/// A file of an index. It can be read even after a merge has deleted it.
pub(crate) struct IndexFile {
    /// Its name in the folder of the index.
    pub name: String,
    /// See [`checksum_of`].
    pub checksum: u128,
    file: File,
}

impl IndexFile {
    /// Returns the content.
    ///
    /// # Errors
    /// `Corrupt` if it is damaged or cannot be read.
    pub(crate) fn read(&self) -> Result<Vec<u8>> {
        let content = guard(|| Ok(read_all(&self.file)?))?;
        if checksum_of(&content) != self.checksum {
            return Err(Error::corrupt(format!("{} of the index is damaged", self.name))
                .advise("run `larder admin rebuild`"));
        }
        Ok(content)
    }
}

impl Index {
    /// Opens the index in `folder`, or creates it.
    ///
    /// # Errors
    /// `Corrupt` if files are missing or damaged: the index must be deleted and rebuilt. `NoSpace` if the
    /// disk is full.
    pub(crate) fn open(folder: &Path, cache_bytes: u64) -> Result<Self> {
        let writes = SequenceNumberCounter::default();
        let config = Config::new(folder, writes.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(FILES_MAX))))
            // A lookup reads a block of 4 KiB of each, and not 100 KiB or more.
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .index_block_partitioning_policy(PartitioningPolicy::all(true));
        let tree = guard(|| config.open())?;
        writes.set(tree.get_highest_persisted_seqno().map_or(0, |last| last + 1));
        let folder = folder.to_owned();
        Ok(Self {
            tree,
            cache: SlotCache::new(),
            folder,
            changing: Mutex::default(),
            is_obsolete: AtomicBool::new(false),
        })
    }

    /// Deletes all indexes in `root` and creates an empty one.
    pub(crate) fn fresh(root: &Path, cache_bytes: u64) -> Result<Self> {
        let next = Self::create_successor(root, cache_bytes)?;
        next.remove_others(root);
        Ok(next)
    }

    /// Creates an empty index in `root` with a higher number than the existing ones.
    pub(crate) fn create_successor(root: &Path, cache_bytes: u64) -> Result<Self> {
        let number = numbers(root).into_iter().max().unwrap_or(0) + 1;
        let folder = root.join(format!("{number:08}"));
        let failed = |e| Error::io("create an index", e);
        std::fs::create_dir_all(&folder).map_err(failed)?;
        File::open(root).and_then(|root| root.sync_all()).map_err(failed)?;
        Self::open(&folder, cache_bytes)
    }

    /// Deletes all other indexes in `root`. None of them may be open.
    pub(crate) fn remove_others(&self, root: &Path) {
        all_in(root).iter().filter(|folder| **folder != self.folder).for_each(|folder| remove(folder));
    }

    /// Deletes this index once its last reader has finished.
    pub(crate) fn discard(&self) {
        self.is_obsolete.store(true, Ordering::Release);
    }

    /// Returns the slot of `key`.
    ///
    /// # Errors
    /// `Corrupt` if the index is damaged or cannot be read.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.cache.get(key, || guard(|| Ok(self.tree.get(key, NOW)?.map(|slot| slot.to_vec()))))
    }

    /// Returns the pairs from `start` to the last key that starts with `prefix`, in key order, as they are
    /// now.
    pub(crate) fn range(&self, start: Bound<&[u8]>, prefix: &[u8]) -> impl Iterator<Item = Result<KeyValue>> {
        let end = end_of(prefix);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let start = match start {
            Bound::Included(key) | Bound::Excluded(key) if key > COMPLETE_TO => start,
            _ => Bound::Excluded(COMPLETE_TO),
        };
        let mut pairs = guard(|| Ok(self.tree.range::<&[u8], _>((start, end), NOW, None)));
        std::iter::from_fn(move || match &mut pairs {
            Ok(pairs) => guard(|| {
                let pair = pairs.next().map(Guard::into_inner).transpose()?;
                Ok(pair.map(|(key, slot)| (key.to_vec(), slot.to_vec())))
            })
            .transpose(),
            Err(_) => Some(Err(Error::corrupt("cannot read the index"))),
        })
    }

    /// Writes the edits in `table`. With a position, atomically records that the index is complete up to
    /// there in the log.
    ///
    /// # Errors
    /// `NoSpace` if the disk is full, and `Corrupt` if the index failed. After an error it is unchanged.
    pub(crate) fn write(&self, table: &Memtable, complete_to: Option<LogPosition>) -> Result<()> {
        if table.is_empty() && complete_to.is_none() {
            return Ok(());
        }
        if self.runs()? >= RUNS_HIGH {
            self.merge_part()?;
        }
        if self.runs()? >= RUNS_MAX {
            return Err(Error::new(ErrorKind::NoSpace, "no space to merge the tables of the index"));
        }
        let written = self.change(|| {
            let mut tables = self.tree.ingestion()?;
            if let Some(position) = complete_to {
                tables.write(COMPLETE_TO, position.0.to_le_bytes())?;
            }
            for (key, slot) in table.iter() {
                match slot {
                    Some(slot) => tables.write(key, slot)?,
                    None => tables.write_tombstone(key)?,
                }
            }
            tables.finish()
        });
        self.cache.clear();
        written
    }

    /// Merges tables, so that reads need fewer of them and deleted entries take no more space. Stops after a
    /// part if `goes_on` returns false. If the disk has too little space for the result, all tables stay as
    /// they are.
    ///
    /// # Errors
    /// `Corrupt` if the index failed.
    pub(crate) fn merge(&self, goes_on: impl Fn() -> bool) -> Result<()> {
        for _ in 0..PARTS_MAX {
            self.merge_part()?;
            if !goes_on() {
                break;
            }
        }
        Ok(())
    }

    /// Merges one part, or returns at once if nothing is worth a merge. The result is written before the old
    /// tables are deleted, and may take half of the free disk space.
    fn merge_part(&self) -> Result<()> {
        let (free, _) = guard(|| Ok(free_bytes(&self.folder)?))?;
        self.merge_within(free / 2)
    }

    /// Merges one part, if its result is expected to fit into `room` bytes.
    fn merge_within(&self, room: u64) -> Result<()> {
        let (new, runs, all) = guard(|| {
            let version = self.tree.current_version();
            let all: u64 = version.iter_levels().map(|level| level.size()).sum();
            Ok((version.l0().size(), version.l0().run_count(), all))
        })?;
        let strategy: Arc<dyn CompactionStrategy> = if room >= new + (all - new).min(PART_BYTES) {
            Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES))
        } else if runs >= RUNS_FULL_DISK && room >= new {
            // Merges the new tables with each other only.
            Arc::new(PullDown(0, 0))
        } else {
            return Ok(());
        };
        match self.change(|| self.tree.compact(strategy, NOW)) {
            Err(error) if error.kind().is_full() => Ok(()),
            merged => merged,
        }
    }

    /// Returns the number of writes whose tables were not merged yet.
    fn runs(&self) -> Result<usize> {
        guard(|| Ok(self.tree.l0_run_count()))
    }

    /// Runs one change at a time. After an error, deletes the unfinished tables.
    fn change(&self, change: impl FnOnce() -> lsm_tree::Result<()>) -> Result<()> {
        let _turn = self.changing.lock();
        let first = self.tree.next_table_id();
        let done = guard(change);
        if done.is_err() {
            let used: HashSet<TableId> =
                guard(|| Ok(self.tree.current_version().iter_tables().map(|table| table.id()).collect()))?;
            for table in (first..self.tree.next_table_id()).filter(|table| !used.contains(table)) {
                // It may not exist.
                let _ = std::fs::remove_file(self.folder.join(TABLES).join(table.to_string()));
            }
        }
        done
    }

    /// Compares all files with their checksums, so that damage is found before the index is used.
    ///
    /// # Errors
    /// Returns the errors of [`Index::get`].
    pub(crate) fn verify(&self) -> Result<()> {
        guard(|| {
            let version = self.tree.current_version();
            // The number of the list of tables, 8 bytes, and its checksum, 16 bytes. Source: lsm-tree,
            // persist_version.
            let current = std::fs::read(self.folder.join(CURRENT))?;
            let sum = current.get(8..24).and_then(|bytes| bytes.try_into().ok()).map(u128::from_le_bytes);
            compare(&self.folder.join(format!("v{}", version.id())), Checksum::from_raw(sum.unwrap_or(0)))?;
            version.iter_tables().try_for_each(|table| compare(&table.path, table.checksum()))
        })
    }

    /// Opens the files that make up the index now.
    ///
    /// # Errors
    /// Returns the errors of [`Index::get`].
    pub(crate) fn open_files(&self) -> Result<Vec<IndexFile>> {
        let _turn = self.changing.lock();
        guard(|| {
            let version = self.tree.current_version();
            let mut files = Vec::new();
            for name in [CURRENT.to_owned(), format!("v{}", version.id())] {
                let file = File::open(self.folder.join(&name))?;
                files.push(IndexFile { name, checksum: checksum_of(&read_all(&file)?), file });
            }
            for table in version.iter_tables() {
                let name = format!("{TABLES}/{}", table.id());
                let file = File::open(self.folder.join(&name))?;
                files.push(IndexFile { name, checksum: table.checksum().into_u128(), file });
            }
            Ok(files)
        })
    }

    /// Returns the position in the log up to which the index is complete; `None` if it is not.
    ///
    /// # Errors
    /// Returns the errors of [`Index::get`].
    pub(crate) fn complete_to(&self) -> Result<Option<LogPosition>> {
        let bytes = self.get(COMPLETE_TO)?;
        Ok(bytes
            .and_then(|bytes| <[u8; 8]>::try_from(bytes).ok())
            .map(|at| LogPosition(u64::from_le_bytes(at))))
    }
}

impl Drop for Index {
    fn drop(&mut self) {
        if self.is_obsolete.load(Ordering::Acquire) {
            remove(&self.folder);
        }
    }
}

/// Returns the least key after all keys that start with `prefix`; `None` if there is none.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Returns the checksum that lsm-tree has for a table with this content: XXH3 with 128 bits.
pub(crate) fn checksum_of(content: &[u8]) -> u128 {
    let mut read = ChecksummedWriter::new(std::io::sink());
    read.write_all(content).expect("a sink takes every write");
    read.checksum().into_u128()
}

fn read_all(file: &File) -> std::io::Result<Vec<u8>> {
    let mut content = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut content, 0).map(|()| content)
}

/// Prepares `disk` for the files of another index: leaves one index, with those of its files for which
/// `is_kept` returns true. Returns the names of the folder of its tables, of its own, and of the one above.
pub(crate) fn keep_only(disk: &Disk, is_kept: impl Fn(&str) -> bool) -> Result<[String; 3]> {
    let root = disk.path(FOLDER);
    let own = format!("{FOLDER}/{:08}", numbers(&root).into_iter().max().unwrap_or(1));
    all_in(&root).iter().skip(1).for_each(|folder| remove(folder));
    disk.make_folder(&format!("{own}/{TABLES}"))?;
    for prefix in [String::new(), format!("{TABLES}/")] {
        let entries = std::fs::read_dir(disk.path(&format!("{own}/{prefix}")));
        for entry in entries.map_err(|e| Error::io("list the index", e))?.flatten() {
            let name = format!("{prefix}{}", entry.file_name().display());
            if entry.path().is_file() && !is_kept(&name) {
                disk.remove(&format!("{own}/{name}"))?;
            }
        }
    }
    Ok([format!("{own}/{TABLES}"), own, FOLDER.to_owned()])
}

/// Compares a file with its checksum.
fn compare(path: &Path, expected: Checksum) -> lsm_tree::Result<()> {
    let mut read = ChecksummedWriter::new(std::io::sink());
    std::io::copy(&mut File::open(path)?, &mut read)?;
    match read.checksum() {
        got if got == expected => Ok(()),
        got => Err(lsm_tree::Error::ChecksumMismatch { got, expected }),
    }
}

fn remove(folder: &Path) {
    if let Err(error) = std::fs::remove_dir_all(folder) {
        tracing::warn!(%error, "cannot delete an old index");
    }
}

/// Returns the folders in `root` that contain an index, newest first.
pub(crate) fn newest_first(root: &Path) -> Vec<PathBuf> {
    let mut folders = all_in(root);
    folders.retain(|folder| folder.join(CURRENT).exists());
    folders
}

fn all_in(root: &Path) -> Vec<PathBuf> {
    let mut numbers = numbers(root);
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    numbers.into_iter().map(|number| root.join(format!("{number:08}"))).collect()
}

fn numbers(root: &Path) -> Vec<u32> {
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Errors of the system that say nothing about the files of the index.
const TEMPORARY: [i32; 6] =
    [libc::ENOSPC, libc::EDQUOT, libc::EFBIG, libc::ENOMEM, libc::EMFILE, libc::ENFILE];

/// Runs calls of lsm-tree, which may panic at damaged data. Converts panics and errors to `Corrupt`, except
/// [`TEMPORARY`] ones.
fn guard<T>(calls: impl FnOnce() -> lsm_tree::Result<T>) -> Result<T> {
    match catch_unwind(AssertUnwindSafe(calls)) {
        Ok(Err(lsm_tree::Error::Io(e))) if e.raw_os_error().is_some_and(|e| TEMPORARY.contains(&e)) => {
            Err(Error::io("use the index", e))
        }
        Ok(result) => result.map_err(|e| Error::corrupt("index failed").with_source(e)),
        Err(_) => Err(Error::corrupt("index failed: lsm-tree panicked")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_tables_are_merged_even_if_there_is_no_space_to_merge_all() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let index = Index::open(folder.path(), 1 << 20).expect("the index opens");
        let key = |number: u32| [&b"n"[..], &number.to_be_bytes()].concat();
        let mut old = Memtable::default();
        (0..10_000).for_each(|number| old.set(key(number), Some(vec![1; 100])));
        index.write(&old, None).expect("the index is written");
        index.merge(|| true).expect("there is space");
        let room = index.tree.disk_space() / 2;
        let changed = |number: u32| number.is_multiple_of(2).then(|| vec![2; 100]);
        for number in 0..300 {
            let mut new = Memtable::default();
            new.set(key(number), changed(number));
            index.write(&new, Some(LogPosition(number.into()))).expect("the index is written");
            index.merge_within(room).expect("the new tables fit");
            assert!(index.runs().expect("the index is readable") < RUNS_FULL_DISK);
        }
        let slot = |number| index.get(&key(number)).expect("the index is readable");
        assert!((0..300).all(|number| slot(number) == changed(number)));
        assert_eq!((slot(300), slot(10_000)), (Some(vec![1; 100]), None));
        assert_eq!(index.range(Bound::Unbounded, &[]).count(), 9850);
        assert_eq!(index.complete_to().expect("the index is readable"), Some(LogPosition(299)));
    }
}
