//! The index: a projection of the log in a log-structured merge tree, which can always be rebuilt.
//!
//! Each write adds sorted tables to the tree, and merges turn them into fewer and larger ones. A
//! write is durable when it returns. After a crash or a power cut, the index is as of one of its
//! writes. Every block has a checksum, which is verified when it is read.
//!
//! See `docs/decisions/0349-the-index-is-an-lsm-tree.md`.

use super::disk::{Disk, free_bytes};
use super::format::position::LogPosition;
use super::memtable::Memtable;
use super::slot_cache::SlotCache;
use crate::kv::KeyValue;
use larder_core::{Error, ErrorKind, Result};
use lsm_tree::checksum::ChecksummedWriter;
use lsm_tree::compaction::{CompactionStrategy, Leveled, PullDown};
use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Checksum, Config, DescriptorTable, Guard, SeqNo,
    SequenceNumberCounter, TableId,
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

/// The directory that holds the indexes, each in a numbered subdirectory. There is the current
/// index and, during a rebuild, its successor.
pub(crate) const FOLDER: &str = "index";
/// The file whose presence shows that a directory contains a tree. Source: `CURRENT_VERSION_FILE`
/// of lsm-tree.
const CURRENT_FILE: &str = "current";
/// The key of the position in the log up to which the index is complete. It sorts before all keys
/// of the catalog and of chunks.
const COMPLETE_TO_KEY: &[u8] = b"\0position";
/// The folder of the tables. Source: `TABLES_FOLDER` of lsm-tree.
const TABLES_FOLDER: &str = "tables";
/// The target size of a merged table in bytes. It bounds the duration of a merge.
const TABLE_BYTES: u64 = 16 << 20;
/// The typical amount of existing data that one merge step rewrites. Each level is ten times the
/// size of the one above, so a table overlaps about ten tables of the next level.
const MERGE_STEP_BYTES: u64 = 16 * TABLE_BYTES;
/// The maximum number of merge steps after a checkpoint.
const MAX_MERGE_STEPS: usize = 8;
/// The number of unmerged runs at which a write first performs a merge step. A run is the set of
/// tables that one write has added.
const RUNS_BEFORE_MERGE: usize = 32;
/// The number of unmerged runs at which they are merged with each other, if there is no space to
/// merge them into the lower levels.
const RUNS_BEFORE_MERGE_ON_FULL_DISK: usize = 8;
/// The maximum number of unmerged runs. lsm-tree stores the count in one byte.
const MAX_RUNS: usize = 250;
/// The maximum number of open files per index.
const MAX_OPEN_FILES: usize = 64;
/// Reads see all writes: there are no snapshots.
const LATEST: SeqNo = SeqNo::MAX;

/// An open index.
pub(crate) struct Index {
    tree: AnyTree,
    cache: SlotCache,
    folder: PathBuf,
    /// Held during a write or a merge.
    write_lock: Mutex<()>,
    /// If true, the directory is deleted on drop. It cannot be deleted earlier, because readers may
    /// still need to open its files.
    is_obsolete: AtomicBool,
}

/// An open index file, which stays readable even if a merge deletes it.
pub(crate) struct IndexFile {
    /// Its name in the folder of the index.
    pub name: String,
    /// See [`content_checksum`].
    pub checksum: u128,
    file: File,
}

impl IndexFile {
    /// Returns the content.
    ///
    /// # Errors
    /// `Corrupt` if it is damaged or cannot be read.
    pub(crate) fn read(&self) -> Result<Vec<u8>> {
        let content = catch_lsm(|| Ok(read_all(&self.file)?))?;
        if content_checksum(&content) != self.checksum {
            return Err(
                Error::corrupt(format!("index file {} is damaged", self.name))
                    .with_hint("run `larder admin rebuild`"),
            );
        }
        Ok(content)
    }
}

impl Index {
    /// Opens the index in `folder`, or creates it.
    ///
    /// # Errors
    /// `Corrupt` if files are missing or damaged: the index must be deleted and rebuilt. `NoSpace`
    /// if the disk is full.
    pub(crate) fn open(folder: &Path, cache_bytes: u64) -> Result<Self> {
        let sequence_counter = SequenceNumberCounter::default();
        let config = Config::new(
            folder,
            sequence_counter.clone(),
            SequenceNumberCounter::default(),
        )
        .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(MAX_OPEN_FILES))))
        // With partitioning, a lookup reads one 4 KiB block of the filter and of the block index
        // instead of 100 KiB or more.
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_partitioning_policy(PartitioningPolicy::all(true));

        let tree = catch_lsm(|| config.open())?;
        sequence_counter.set(
            tree.get_highest_persisted_seqno()
                .map_or(0, |last| last + 1),
        );

        Ok(Self {
            tree,
            cache: SlotCache::new(),
            folder: folder.to_owned(),
            write_lock: Mutex::default(),
            is_obsolete: AtomicBool::new(false),
        })
    }

    /// Deletes all indexes in `root` and creates an empty one.
    pub(crate) fn create_empty(root: &Path, cache_bytes: u64) -> Result<Self> {
        let next = Self::create_successor(root, cache_bytes)?;
        next.remove_others(root);
        Ok(next)
    }

    /// Creates an empty index in `root` with a higher number than the existing ones.
    pub(crate) fn create_successor(root: &Path, cache_bytes: u64) -> Result<Self> {
        let number = index_numbers(root).into_iter().max().unwrap_or(0) + 1;
        let folder = root.join(format!("{number:08}"));
        let failed = |e| Error::io("create an index", e);
        std::fs::create_dir_all(&folder).map_err(failed)?;
        File::open(root)
            .and_then(|root| root.sync_all())
            .map_err(failed)?;
        Self::open(&folder, cache_bytes)
    }

    /// Deletes all other indexes in `root`. None of them may be open.
    pub(crate) fn remove_others(&self, root: &Path) {
        for folder in index_folders(root) {
            if folder != self.folder {
                remove(&folder);
            }
        }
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
        self.cache.get(key, || {
            catch_lsm(|| Ok(self.tree.get(key, LATEST)?.map(|slot| slot.to_vec())))
        })
    }

    /// Iterates in key order over the current pairs from `start` to the last key that starts with
    /// `prefix`.
    pub(crate) fn range(
        &self,
        start: Bound<&[u8]>,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<KeyValue>> {
        let end = prefix_end(prefix);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        // Always start after `COMPLETE_TO_KEY`, which is internal to the index.
        let start = match start {
            Bound::Included(key) | Bound::Excluded(key) if key > COMPLETE_TO_KEY => start,
            _ => Bound::Excluded(COMPLETE_TO_KEY),
        };
        let mut pairs = catch_lsm(|| Ok(self.tree.range::<&[u8], _>((start, end), LATEST, None)));
        std::iter::from_fn(move || match &mut pairs {
            Ok(pairs) => catch_lsm(|| {
                let pair = pairs.next().map(Guard::into_inner).transpose()?;
                Ok(pair.map(|(key, slot)| (key.to_vec(), slot.to_vec())))
            })
            .transpose(),
            Err(_) => Some(Err(Error::corrupt("cannot read the index"))),
        })
    }

    /// Writes the edits in `table`. If `complete_to` is given, atomically records that the index is
    /// complete up to that log position.
    ///
    /// # Errors
    /// `NoSpace` if the disk is full; `Corrupt` if the index failed. The index is unchanged on
    /// error.
    pub(crate) fn write(&self, table: &Memtable, complete_to: Option<LogPosition>) -> Result<()> {
        if table.is_empty() && complete_to.is_none() {
            return Ok(());
        }

        if self.unmerged_runs()? >= RUNS_BEFORE_MERGE {
            self.merge_step()?;
        }
        if self.unmerged_runs()? >= MAX_RUNS {
            return Err(Error::new(
                ErrorKind::NoSpace,
                "no space to merge the index tables",
            ));
        }

        let written = self.mutate(|| {
            let mut ingestion = self.tree.ingestion()?;
            if let Some(position) = complete_to {
                ingestion.write(COMPLETE_TO_KEY, position.0.to_le_bytes())?;
            }
            for (key, slot) in table.iter() {
                match slot {
                    Some(slot) => ingestion.write(key, slot)?,
                    None => ingestion.write_tombstone(key)?,
                }
            }
            ingestion.finish()
        });
        self.cache.clear();
        written
    }

    /// Merges tables to speed up reads and reclaim the space of deleted entries. Stops after the
    /// current step if `should_continue` returns false. If the disk has too little space for the
    /// output, the tables are left unchanged.
    ///
    /// # Errors
    /// `Corrupt` if the index failed.
    pub(crate) fn merge(&self, should_continue: impl Fn() -> bool) -> Result<()> {
        for _ in 0..MAX_MERGE_STEPS {
            self.merge_step()?;
            if !should_continue() {
                break;
            }
        }
        Ok(())
    }

    /// Merges all tables, which drops every deleted entry. Does nothing if the output could take
    /// more than half of the free disk space.
    ///
    /// # Errors
    /// `NoSpace` if the disk fills up meanwhile; `Corrupt` if the index failed.
    pub(crate) fn merge_all(&self) -> Result<()> {
        let (free, _) = catch_lsm(|| Ok(free_bytes(&self.folder)?))?;
        if catch_lsm(|| Ok(self.tree.disk_space()))? > free / 2 {
            return Ok(());
        }
        self.mutate(|| self.tree.major_compact(TABLE_BYTES, LATEST))
    }

    /// Runs one merge step, or returns immediately if there is nothing worth merging. The output is
    /// written before the old tables are deleted, and may use up to half of the free disk space.
    fn merge_step(&self) -> Result<()> {
        let (free, _) = catch_lsm(|| Ok(free_bytes(&self.folder)?))?;
        self.merge_within(free / 2)
    }

    /// Runs one merge step if its output is expected to fit in `available` bytes.
    fn merge_within(&self, available: u64) -> Result<()> {
        let (unmerged_bytes, unmerged_runs, total_bytes) = catch_lsm(|| {
            let version = self.tree.current_version();
            let total_bytes: u64 = version.iter_levels().map(|level| level.size()).sum();
            Ok((version.l0().size(), version.l0().run_count(), total_bytes))
        })?;
        let rewritten_bytes = (total_bytes - unmerged_bytes).min(MERGE_STEP_BYTES);
        let full_step_fits = available >= unmerged_bytes + rewritten_bytes;

        let strategy: Arc<dyn CompactionStrategy> = if full_step_fits {
            Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES))
        } else if unmerged_runs >= RUNS_BEFORE_MERGE_ON_FULL_DISK && available >= unmerged_bytes {
            // Merges the new tables with each other only.
            Arc::new(PullDown(0, 0))
        } else {
            return Ok(());
        };
        match self.mutate(|| self.tree.compact(strategy, LATEST)) {
            Err(error) if error.kind().is_full() => Ok(()),
            merged => merged,
        }
    }

    /// Returns the number of writes whose tables were not merged yet.
    fn unmerged_runs(&self) -> Result<usize> {
        catch_lsm(|| Ok(self.tree.l0_run_count()))
    }

    /// Runs a change to the tree, excluding other changes. After an error, deletes the unfinished
    /// tables.
    fn mutate(&self, mutate: impl FnOnce() -> lsm_tree::Result<()>) -> Result<()> {
        let _guard = self.write_lock.lock();
        let first = self.tree.next_table_id();
        let result = catch_lsm(mutate);
        if result.is_err() {
            let used: HashSet<TableId> = catch_lsm(|| {
                Ok(self
                    .tree
                    .current_version()
                    .iter_tables()
                    .map(|table| table.id())
                    .collect())
            })?;
            for table in (first..self.tree.next_table_id()).filter(|table| !used.contains(table)) {
                // Ignore errors, because the table's file may never have been created.
                let _ =
                    std::fs::remove_file(self.folder.join(TABLES_FOLDER).join(table.to_string()));
            }
        }
        result
    }

    /// Compares all files with their checksums, so that damage is found before the index is used.
    ///
    /// # Errors
    /// Same as [`Index::get`].
    pub(crate) fn verify(&self) -> Result<()> {
        catch_lsm(|| {
            let version = self.tree.current_version();
            // The file holds the version number of the table list (8 bytes) and its checksum (16
            // bytes). Source: lsm-tree, persist_version.
            let current = std::fs::read(self.folder.join(CURRENT_FILE))?;
            let checksum = current
                .get(8..24)
                .and_then(|bytes| bytes.try_into().ok())
                .map(u128::from_le_bytes);
            verify_file(
                &self.folder.join(format!("v{}", version.id())),
                Checksum::from_raw(checksum.unwrap_or(0)),
            )?;
            version
                .iter_tables()
                .try_for_each(|table| verify_file(&table.path, table.checksum()))
        })
    }

    /// Opens the files that currently make up the index.
    ///
    /// # Errors
    /// Same as [`Index::get`].
    pub(crate) fn open_files(&self) -> Result<Vec<IndexFile>> {
        let _guard = self.write_lock.lock();
        catch_lsm(|| {
            let version = self.tree.current_version();
            let mut files = Vec::new();
            for name in [CURRENT_FILE.to_owned(), format!("v{}", version.id())] {
                let file = File::open(self.folder.join(&name))?;
                files.push(IndexFile {
                    name,
                    checksum: content_checksum(&read_all(&file)?),
                    file,
                });
            }
            for table in version.iter_tables() {
                let name = format!("{TABLES_FOLDER}/{}", table.id());
                let file = File::open(self.folder.join(&name))?;
                files.push(IndexFile {
                    name,
                    checksum: table.checksum().into_u128(),
                    file,
                });
            }
            Ok(files)
        })
    }

    /// Returns the log position up to which the index is complete, or `None` if it is incomplete.
    ///
    /// # Errors
    /// Same as [`Index::get`].
    pub(crate) fn complete_to(&self) -> Result<Option<LogPosition>> {
        let bytes = self.get(COMPLETE_TO_KEY)?;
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

/// Returns the smallest key greater than all keys that start with `prefix`, or `None` if there is
/// no such key.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Computes the checksum that lsm-tree uses for tables, 128-bit XXH3.
pub(crate) fn content_checksum(content: &[u8]) -> u128 {
    let mut hasher = ChecksummedWriter::new(std::io::sink());
    hasher
        .write_all(content)
        .expect("writing to a sink cannot fail");
    hasher.checksum().into_u128()
}

fn read_all(file: &File) -> std::io::Result<Vec<u8>> {
    let mut content = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}

/// Prepares `disk` to receive another index's files. Keeps only the newest index directory, and
/// within it only the files that `is_kept` accepts. Returns the names of the tables directory, the
/// index directory and its parent.
pub(crate) fn keep_only(disk: &Disk, is_kept: impl Fn(&str) -> bool) -> Result<[String; 3]> {
    let root = disk.path(FOLDER);
    let newest = format!(
        "{FOLDER}/{:08}",
        index_numbers(&root).into_iter().max().unwrap_or(1)
    );
    for folder in index_folders(&root).iter().skip(1) {
        remove(folder);
    }
    disk.create_folder(&format!("{newest}/{TABLES_FOLDER}"))?;

    for prefix in [String::new(), format!("{TABLES_FOLDER}/")] {
        let entries = std::fs::read_dir(disk.path(&format!("{newest}/{prefix}")))
            .map_err(|e| Error::io("list the index", e))?;
        for entry in entries.flatten() {
            let name = format!("{prefix}{}", entry.file_name().display());
            if entry.path().is_file() && !is_kept(&name) {
                disk.remove(&format!("{newest}/{name}"))?;
            }
        }
    }

    Ok([
        format!("{newest}/{TABLES_FOLDER}"),
        newest,
        FOLDER.to_owned(),
    ])
}

/// Compares a file with its checksum.
fn verify_file(path: &Path, expected: Checksum) -> lsm_tree::Result<()> {
    let mut hasher = ChecksummedWriter::new(std::io::sink());
    std::io::copy(&mut File::open(path)?, &mut hasher)?;
    match hasher.checksum() {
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
pub(crate) fn existing_indexes(root: &Path) -> Vec<PathBuf> {
    let mut folders = index_folders(root);
    folders.retain(|folder| folder.join(CURRENT_FILE).exists());
    folders
}

fn index_folders(root: &Path) -> Vec<PathBuf> {
    let mut numbers = index_numbers(root);
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    numbers
        .into_iter()
        .map(|number| root.join(format!("{number:08}")))
        .collect()
}

fn index_numbers(root: &Path) -> Vec<u32> {
    let Ok(entries) = std::fs::read_dir(root) else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Resource exhaustion errors, which do not indicate damage to the index files.
const TRANSIENT_ERRNOS: [i32; 6] = [
    libc::ENOSPC,
    libc::EDQUOT,
    libc::EFBIG,
    libc::ENOMEM,
    libc::EMFILE,
    libc::ENFILE,
];

/// Calls into lsm-tree, which may panic on damaged data. Converts panics and errors to `Corrupt`,
/// except for the errors listed in [`TRANSIENT_ERRNOS`].
fn catch_lsm<T>(calls: impl FnOnce() -> lsm_tree::Result<T>) -> Result<T> {
    match catch_unwind(AssertUnwindSafe(calls)) {
        Ok(Err(lsm_tree::Error::Io(e)))
            if e.raw_os_error()
                .is_some_and(|e| TRANSIENT_ERRNOS.contains(&e)) =>
        {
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
    fn merges_new_tables_when_a_full_merge_does_not_fit() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let index = Index::open(folder.path(), 1 << 20).expect("the index opens");
        let key = |number: u32| [&b"n"[..], &number.to_be_bytes()].concat();
        let mut old = Memtable::default();
        (0..10_000).for_each(|number| old.set(key(number), Some(vec![1; 100])));
        index.write(&old, None).expect("the index is written");
        index.merge(|| true).expect("there is space");
        let available = index.tree.disk_space() / 2;
        let changed = |number: u32| number.is_multiple_of(2).then(|| vec![2; 100]);
        for number in 0..300 {
            let mut new = Memtable::default();
            new.set(key(number), changed(number));
            index
                .write(&new, Some(LogPosition(number.into())))
                .expect("the index is written");
            index.merge_within(available).expect("the new tables fit");
            assert!(
                index.unmerged_runs().expect("the index is readable")
                    < RUNS_BEFORE_MERGE_ON_FULL_DISK
            );
        }
        let slot = |number| index.get(&key(number)).expect("the index is readable");
        assert!((0..300).all(|number| slot(number) == changed(number)));
        assert_eq!((slot(300), slot(10_000)), (Some(vec![1; 100]), None));
        assert_eq!(index.range(Bound::Unbounded, &[]).count(), 9850);
        assert_eq!(
            index.complete_to().expect("the index is readable"),
            Some(LogPosition(299))
        );
    }
}
