//! Receives files of the server: a file is complete, verified and durable before it gets its name.

use super::entry::{self, LocalEntry};
use super::filter::{check_patterns, is_ignore_file};
use super::journal::{BegunStep, JournalRecord, StepKind};
use super::root::{PARTS, Root};
use super::round::Round;
use super::summary::concerns_server;
use crate::chunks::wrong_bytes;
use crate::download::Download;
use crate::parallel::{THREADS, grouped, in_parallel};
use crate::part_file::PartFile;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::joined;
use larder_policy::folder_sync::{Attributes, Item, ItemContent, Stamp, Synced, TreePath};
use larder_protocol::{Cancel, FETCHED_MAX, FileChunk};
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicU64, Ordering};

/// Files that are made durable, and get their names, together.
const FILES_MAX: usize = 1024;
/// A smaller file is received as a whole, together with others. For a larger one, the chunks of the old file
/// are used.
const SMALL_MAX_BYTES: u64 = 1 << 20;

/// An item that is complete, under a name of its own in the trash. None is kept open: a process may usually
/// have 1024 open files.
struct ReceivedItem {
    path: TreePath,
    remote: Item,
    /// Its name in the trash.
    name: Vec<u8>,
    stamp: Stamp,
}

/// The sources of the chunks for a group of files.
struct Sources {
    /// Chunks of small files.
    chunks: HashMap<ChunkId, Bytes>,
    /// The number of connections that fetch the other chunks.
    connections: usize,
}

/// Makes a file durable, unless that follows for many at once.
type Settle<'a> = &'a dyn Fn(&File) -> std::io::Result<()>;

impl Round<'_> {
    /// Copies the items at `paths` from the server to this device: files, symlinks, and the attributes of
    /// folders.
    pub(super) fn receive(&self, planned: Vec<TreePath>) -> Result<()> {
        let mut paths = Vec::new();
        for path in planned.into_iter().filter(|path| self.has_folder(path)) {
            match self.check_free(&path) {
                Ok(()) => paths.push(path),
                Err(error) => self.tally.failed(&path, error)?,
            }
        }
        // The other names of a file follow in the next round, when they can be linked to it.
        let mut linked = HashSet::new();
        let has_twin = |path: &TreePath, item: &Item| {
            let mut journal = self.journal.lock();
            journal.twin(item.id, path, |twin| twin.remote.content == item.content).is_some()
        };
        paths.retain(|path| match self.rows[path].remote_item() {
            Some(item) if item.is_linked => has_twin(path, item) || linked.insert(item.id),
            _ => true,
        });
        let size = |path: &TreePath| self.rows[path].content(Side::Remote).map_or(0, ItemContent::size_bytes);
        let groups = grouped(paths, size, FILES_MAX);
        // A single large file may use them all.
        let connections = (THREADS / groups.len().max(1)).max(1);
        in_parallel(groups, |group| self.receive_group(group, connections)).map(drop)
    }

    fn receive_group(&self, paths: Vec<TreePath>, connections: usize) -> Result<()> {
        let is_many = self.root.syncs_together(paths.len());
        let settle = |file: &File| if is_many { Ok(()) } else { file.sync_all() };
        let sources = Sources { chunks: self.small_files(&paths), connections };
        let mut parts = Vec::new();
        let mut records = Vec::new();
        for path in paths {
            let done = if self.has_content(&path) {
                self.set_attributes(&path, &settle).map(|record| records.push(record))
            } else {
                self.fetch(&path, &sources, &settle).map(|part| parts.push(part))
            };
            if let Err(error) = done {
                self.tally.failed(&path, self.of_file(error))?;
            }
        }
        drop(sources);
        if is_many {
            self.root.sync_all().map_err(|e| Root::failed(b"the folder", e))?;
        }
        self.note_placing(&parts)?;
        let mut placed = Vec::new();
        for part in parts {
            records.push(JournalRecord::Ended(part.path.clone()));
            match self.place(&part) {
                Ok(local) => {
                    self.tally.copied(Side::Local);
                    placed.push(part.path.clone());
                    let synced = self.rows[&part.path].synced_after_copy(Side::Local, local, part.remote);
                    records.push(JournalRecord::Synced(part.path, synced));
                }
                Err(error) => {
                    if part.remote.is_linked {
                        // Other names of the file have waited for this one.
                        self.tally.look_again();
                    }
                    self.tally.failed(&part.path, error)?;
                }
            }
        }
        self.root.sync_names(placed.iter()).map_err(|e| Root::failed(b"the folder", e))?;
        self.note(records)
    }

    /// Records that these items are about to get their names. If the run is interrupted then, a later one
    /// must not take them for new ones of the user.
    fn note_placing(&self, parts: &[ReceivedItem]) -> Result<()> {
        if parts.is_empty() {
            return Ok(());
        }
        let folder = self.root.folder_id(PARTS.as_bytes()).map_err(|e| Root::failed(PARTS.as_bytes(), e))?;
        let begun = parts.iter().map(|ReceivedItem { path, remote, name, stamp }| {
            let row = &self.rows[path];
            let from = joined(PARTS.as_bytes(), name);
            let boot = self.boot.to_owned();
            let kind = StepKind::Place { id: stamp.id, from, folder, over: row.local_stamp(), boot };
            let synced = row.synced_after_copy(Side::Local, *stamp, remote.clone());
            let then = vec![JournalRecord::Synced(path.clone(), synced)];
            JournalRecord::Begun(path.clone(), BegunStep { kind, then })
        });
        self.note(begun.collect())
    }

    /// Returns `error`, or the error of a single file if the server still answers.
    fn of_file(&self, error: Error) -> Error {
        if concerns_server(&error) && self.origin.project().is_ok() {
            return Error::new(ErrorKind::Locked, error.to_string());
        }
        error
    }

    /// Returns true if the local item has the server's content, and only other attributes.
    fn has_content(&self, path: &TreePath) -> bool {
        let row = &self.rows[path];
        let content = row.content(Side::Local);
        content.is_some() && content == row.content(Side::Remote) && !self.is_linked_only_here(path)
    }

    /// Returns true if a change of the local attributes would also change items under other names that stay
    /// the same at the server.
    fn is_linked_only_here(&self, path: &TreePath) -> bool {
        let is_linked = || self.root.entry(path)?.find().map(|found| found.is_linked);
        !self.rows[path].remote_item().is_some_and(|remote| remote.is_linked) && is_linked().unwrap_or(false)
    }

    /// Returns the attributes that a local item gets. Each run has to read the file with the patterns.
    fn wanted_here(&self, path: &TreePath) -> Attributes {
        let mut wanted = self.rows[path].wanted_attributes(Side::Local);
        wanted.mode |= if is_ignore_file(path) { 0o400 } else { 0 };
        wanted
    }

    /// Gives a local item the server's attributes.
    fn set_attributes(&self, path: &TreePath, settle: Settle<'_>) -> Result<JournalRecord> {
        let row = &self.rows[path];
        let failed = |e| Root::failed(path, e);
        let place = self.root.entry(path).map_err(failed)?;
        let (Some(stamp), Some(remote)) = (row.local_stamp(), row.remote_item()) else {
            return Err(Error::conflict("it was changed meanwhile"));
        };
        let wanted = self.wanted_here(path);
        let is_file = matches!(remote.content, ItemContent::File(_));
        let file = is_file.then(|| place.open()).transpose().map_err(failed)?;
        // A change between these steps would count as synchronised, so nothing slow is among them.
        self.root.check(&place, &stamp)?;
        let set = match &file {
            Some(file) => entry::set(file, &wanted, self.with_xattrs),
            None => place.set(&wanted),
        };
        let set = match set {
            // Only the owner of a file may change its attributes. Otherwise, it keeps them.
            Err(e) if e.raw_os_error() == Some(Errno::PERM.raw_os_error()) => Ok(()),
            set => set,
        };
        let local = set.and_then(|()| place.find()).map_err(failed)?.stamp;
        file.iter().try_for_each(settle).map_err(failed)?;
        self.tally.copied(Side::Local);
        Ok(JournalRecord::Synced(path.clone(), row.synced_after_copy(Side::Local, local, remote.clone())))
    }

    /// Makes an item complete under another name.
    fn fetch(&self, path: &TreePath, sources: &Sources, settle: Settle<'_>) -> Result<ReceivedItem> {
        let row = &self.rows[path];
        let failed = |e| Root::failed(path, e);
        let remote = row.remote_item().ok_or_else(|| Error::conflict("it was changed meanwhile"))?.clone();
        let node = NodeId(remote.id.number);
        let wanted = self.wanted_here(path);
        let place = ChunkId::from_body(path).prefix();
        let link = format!("{place:016x}-link");
        let mut part = self.root.part(link.as_bytes()).map_err(failed)?;
        let is_linked = self.link_twin(path, &remote, &part);
        match &remote.content {
            ItemContent::File(_) if is_linked => {}
            ItemContent::File(head) => {
                part.name = format!("{place:016x}-{}", &head.etag()[..16]).into();
                // An interrupted run may have completed it, and it may be read-only since.
                let open = || PartFile::open_in(&part.folder, &part.name);
                let partial = open().or_else(|_| part.remove().and_then(|()| open())).map_err(failed)?;
                let file = partial.file();
                self.complete(path, &Download::new(self.origin, node, head)?, file, sources)?;
                entry::set(file, &wanted, self.with_xattrs).and_then(|()| settle(file)).map_err(failed)?;
                partial.keep();
            }
            ItemContent::Symlink(target) => {
                // One may be left over from an interrupted run.
                let _ = part.remove();
                part.make_symlink(target).and_then(|()| part.set(&wanted)).map_err(failed)?;
            }
            ItemContent::Folder | ItemContent::Unread(_) => {
                return Err(Error::conflict("it was changed meanwhile"));
            }
        }
        let stamp = part.find().map_err(failed)?.stamp;
        Ok(ReceivedItem { path: path.clone(), remote, name: part.name, stamp })
    }

    /// Gives an item its name, unless the local one was changed since it was compared. Returns its state.
    fn place(&self, part: &ReceivedItem) -> Result<Stamp> {
        let path = &part.path;
        let failed = |e| Root::failed(path, e);
        let received = self.root.part(&part.name).map_err(failed)?;
        if is_ignore_file(path) {
            check_patterns(&self.root.absolute(PARTS.as_bytes()).join(OsStr::from_bytes(&part.name)))?;
        }
        let place = if let Some(expected) = self.rows[path].local_stamp() {
            let place = self.root.entry(path).map_err(failed)?;
            self.root.check(&place, &expected)?;
            let old = self.root.place_in_trash(path).map_err(failed)?;
            self.root.keep_times([path], || received.replace(&place, &old, &expected)).map_err(failed)?;
            self.root.note_renamed(&expected, &old);
            place
        } else {
            self.root.keep_times([path], || self.make_new(path, |place| received.rename(place)))?
        };
        let found = place.find().map_err(failed)?.stamp;
        // The rename has changed nothing but its ctime. Otherwise, the next run must find the difference.
        let is_same = found == Stamp { ctime: found.ctime, ..part.stamp };
        Ok(if is_same { found } else { part.stamp })
    }

    /// Makes `part` another name of a local file that has this content and is the same file at the server.
    fn link_twin(&self, path: &[u8], remote: &Item, part: &LocalEntry) -> bool {
        if !remote.is_linked {
            return false;
        }
        let mut journal = self.journal.lock();
        let has_content = |twin: &Synced| twin.remote.content == remote.content;
        let Some((twin, synced)) = journal.twin(remote.id, path, has_content) else { return false };
        let _ = part.remove();
        let linked = self.root.entry(twin).and_then(|twin| {
            // Each new name changes its ctime.
            let is_same = Stamp { ctime: synced.local.ctime, ..twin.find()?.stamp } == synced.local;
            if is_same { twin.link(part) } else { Err(std::io::ErrorKind::NotFound.into()) }
        });
        linked.is_ok()
    }

    /// Completes `file`, which may have some of the content from an interrupted run.
    fn complete(&self, path: &[u8], download: &Download<'_>, file: &File, sources: &Sources) -> Result<()> {
        if download.survey(file)? {
            return Ok(());
        }
        download.take_chunks(&sources.chunks, file)?;
        if download.check().is_ok() {
            // So a small file starts no threads.
            self.tally.advance(download.size_bytes());
            return Ok(());
        }
        if download.size_bytes() >= SMALL_MAX_BYTES {
            self.root.check_room(path, download.size_bytes() - download.done_bytes())?;
            if let Ok(old) = self.root.entry(path).and_then(|entry| entry.open()) {
                // Both usually share most chunks. Chunks that cannot be read are received.
                let _ = download.take_from(&old, file);
            }
        }
        let reported = AtomicU64::new(0);
        let advance = || {
            let done_bytes = download.done_bytes();
            self.tally.advance(done_bytes.saturating_sub(reported.fetch_max(done_bytes, Ordering::Relaxed)));
        };
        let fetched = download.fetch(file, sources.connections, &|| {
            advance();
            Ok(Cancel::new())
        });
        advance();
        self.tally.count(|summary| summary.received_bytes += download.received_bytes());
        fetched.and_then(|()| download.check())
    }

    /// Receives the chunks of the small files among `paths`, many in each request. Chunks that are still
    /// missing are requested for each file by itself, so that an error concerns only that file.
    fn small_files(&self, paths: &[TreePath]) -> HashMap<ChunkId, Bytes> {
        let mut lengths = HashMap::new();
        let mut wanted = Vec::new();
        for path in paths.iter().filter(|path| !self.has_content(path)) {
            let Some(Item { id, content: ItemContent::File(head), is_linked: false, .. }) =
                self.rows[path].remote_item()
            else {
                continue;
            };
            if head.depth == 0 && head.size_bytes < SMALL_MAX_BYTES {
                let chunks = head.extents.iter().filter(|extent| !extent.id.is_hole());
                let new = chunks.filter(|chunk| lengths.insert(chunk.id, chunk.len_bytes).is_none());
                wanted.extend(new.map(|chunk| FileChunk { node: NodeId(id.number), id: chunk.id }));
            }
        }
        let mut chunks = HashMap::new();
        for wanted in wanted.chunks(FETCHED_MAX) {
            let fetched = self.origin.file_chunks(wanted, &mut |at, body| {
                let Some(body) = body else { return Ok(()) };
                let id = wanted[at].id;
                // The device that has published a file may declare short chunks and send long ones, which
                // would fill the memory.
                if lengths.get(&id) != Some(&(body.len() as u64)) {
                    return Err(wrong_bytes());
                }
                if ChunkId::from_body(&body) == id {
                    chunks.insert(id, body);
                }
                Ok(())
            });
            if let Err(error) = fetched {
                tracing::debug!(%error, "small files are requested one by one");
                break;
            }
        }
        let received_bytes: usize = chunks.values().map(Bytes::len).sum();
        self.tally.count(|summary| summary.received_bytes += received_bytes as u64);
        chunks
    }
}
