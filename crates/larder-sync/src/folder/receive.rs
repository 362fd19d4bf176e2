//! Downloads files from the server. A file is moved into place only once it is complete, verified
//! and durable.

use super::entry::{self, LocalEntry};
use super::in_use::Treatment;
use super::journal::{JournalRecord, PendingStep, StepKind};
use super::root::{INCOMING_DIR, LocalRoot};
use super::round::Round;
use super::summary::is_server_failure;
use crate::download::Download;
use crate::local_transfers::LocalTransfer;
use crate::parallel::{MAX_THREADS, group_by_size, parallel_map};
use crate::receiver::{ReceiveControl, Receiver};
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_device_proto::Cancel;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ChangeToken, CommonState, Item, ItemContent, TreePath};
use rustix::io::Errno;
use std::collections::HashSet;
use std::fs::File;

use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of files that are flushed and moved into place as one batch.
const MAX_BATCH_FILES: usize = 1024;
/// Files smaller than this are downloaded whole, batched with others. Larger files reuse chunks
/// from the old local file.
const SMALL_FILE_BYTES: u64 = 1 << 20;

/// A fully downloaded item, staged under a temporary name in the trash. The file is not kept open,
/// because processes are usually limited to 1024 open files.
struct ReceivedItem {
    path: TreePath,
    remote: Item,
    /// The temporary name in the trash.
    name: Vec<u8>,
    change_token: ChangeToken,
}

/// Checks the free space for one download, and adds its progress to that of the round.
struct RoundControl<'a, 'r> {
    round: &'a Round<'r>,
    path: &'a [u8],
    download: &'a Download<'a>,
    transfer: &'a LocalTransfer,
    reported_bytes: AtomicU64,
}

impl RoundControl<'_, '_> {
    fn report_progress(&self) {
        let done_bytes = self.download.done_bytes();
        let before = self.reported_bytes.fetch_max(done_bytes, Ordering::Relaxed);
        self.round
            .tracker
            .advance(done_bytes.saturating_sub(before));
    }
}

impl ReceiveControl for RoundControl<'_, '_> {
    fn prepare(&self) -> Result<Option<File>> {
        let size_bytes = self.download.size_bytes();
        let root = &self.round.root;
        root.check_space(self.path, size_bytes - self.download.done_bytes())?;

        if size_bytes < SMALL_FILE_BYTES {
            return Ok(None);
        }
        Ok(root.entry(self.path).and_then(|entry| entry.open()).ok())
    }

    fn admit(&self) -> Result<Cancel> {
        self.report_progress();
        self.transfer.admit()
    }
}

/// Flushes a file to disk, or does nothing if the whole batch will be flushed at once.
type FlushFn<'a> = &'a dyn Fn(&File) -> std::io::Result<()>;

impl Round<'_> {
    /// Copies the `planned` items from the server to this device: files, symlinks, and the
    /// attributes of folders.
    pub(super) fn receive(&self, planned: Vec<TreePath>) -> Result<()> {
        let mut paths = Vec::new();
        for path in planned {
            if !self.has_local_parent(&path) {
                continue;
            }
            match self.check_name_free(&path) {
                Ok(()) => paths.push(path),
                Err(error) => self.tracker.record_failure(&path, error)?,
            }
        }

        // Download only one link per hard-linked file. The other links are created in the next
        // round.
        let mut linked = HashSet::new();
        let has_local_link = |path: &TreePath, item: &Item| {
            let mut journal = self.journal.lock();
            journal
                .find_hard_link(item.id, path, |link| link.remote.content == item.content)
                .is_some()
        };
        let mut to_download = Vec::new();
        for path in paths {
            if let Some(item) = self.rows[&path].remote_item()
                && item.has_hard_links
                && !has_local_link(&path, item)
            {
                let is_first_link = linked.insert(item.id);
                if !is_first_link {
                    continue;
                }
            }
            to_download.push(path);
        }

        let size = |path: &TreePath| {
            self.rows[path]
                .content(Side::Remote)
                .map_or(0, ItemContent::size_bytes)
        };
        let unit_size = |unit: &Vec<TreePath>| unit.iter().map(size).fold(0, u64::saturating_add);
        let groups = group_by_size(
            self.databases.units(to_download),
            unit_size,
            MAX_BATCH_FILES,
        );
        // A single large file may use all connections.
        let connections = (MAX_THREADS / groups.len().max(1)).max(1);
        parallel_map(groups, |group| {
            self.receive_group(group.concat(), connections)
        })
        .map(drop)
    }

    fn receive_group(&self, paths: Vec<TreePath>, connections: usize) -> Result<()> {
        let sync_together = self.root.should_syncfs(paths.len());
        let flush = |file: &File| {
            if sync_together {
                Ok(())
            } else {
                file.sync_all()
            }
        };

        let mut receiver = Receiver::new(self.origin, connections);
        self.fetch_small_files(&paths, &mut receiver);
        let mut staged_items = Vec::new();
        let mut records = Vec::new();
        for path in paths {
            if self.has_content(&path) {
                match self.set_attributes(&path, &flush) {
                    Ok(record) => records.push(record),
                    Err(error) => self.record_download_failure(&path, error)?,
                }
            } else {
                match self.fetch(&path, &receiver, &flush) {
                    Ok(staged) => staged_items.push(staged),
                    Err(error) => self.record_download_failure(&path, error)?,
                }
            }
        }
        drop(receiver);

        if sync_together {
            self.root
                .sync_all()
                .map_err(|e| LocalRoot::io_error(b"the folder", e))?;
        }
        self.record_move_intents(&staged_items)?;

        let mut placed = Vec::new();
        let database_of = |staged: &ReceivedItem| {
            self.databases
                .get(&staged.path)
                .map(|database| &database.files[0].path)
        };
        let is_same_unit = |one: &ReceivedItem, other: &ReceivedItem| {
            database_of(one).is_some() && database_of(one) == database_of(other)
        };
        for unit in staged_items.chunk_by(is_same_unit) {
            records.extend(
                unit.iter()
                    .map(|staged| JournalRecord::Ended(staged.path.clone())),
            );
            placed.extend(self.place_unit(unit, &mut records)?);
        }

        self.root
            .sync_names(placed.iter())
            .map_err(|e| LocalRoot::io_error(b"the folder", e))?;
        self.record(records)
    }

    /// Moves a single item, or the files of one database, into place. Adds the resulting common
    /// state to `records`, and returns the paths that it has changed.
    fn place_unit(
        &self,
        unit: &[ReceivedItem],
        records: &mut Vec<JournalRecord>,
    ) -> Result<Vec<TreePath>> {
        let mut placed = Vec::new();
        if let Some(database) = self.databases.get(&unit[0].path)
            && let Treatment::Transfer { copies, removals } = &database.treatment
        {
            let is_staged = |path: &TreePath| unit.iter().any(|staged| staged.path == *path);
            if !copies
                .iter()
                .all(|path| is_staged(path) || self.has_content(path))
            {
                return Ok(placed);
            }
            if let Err(error) = self.prepare_replacement(database, removals) {
                self.tracker
                    .record_failure(&database.files[0].path, error)?;
                return Ok(placed);
            }
            records.extend(removals.iter().cloned().map(JournalRecord::Forgotten));
            placed.extend_from_slice(removals);
        }

        for staged in unit {
            match self.move_into_place(staged) {
                Ok(local) => {
                    self.tracker.record_copy(Side::Local);
                    self.transfers.finish(&staged.path);
                    placed.push(staged.path.clone());
                    let synced = self.rows[&staged.path].synced_after_copy(
                        Side::Local,
                        local,
                        staged.remote.clone(),
                    );
                    records.push(JournalRecord::Synced(staged.path.clone(), synced));
                }
                Err(error) => {
                    if staged.remote.has_hard_links {
                        // `receive` left this file's other hard links for the next round.
                        self.tracker.request_another_round();
                    }
                    self.tracker.record_failure(&staged.path, error)?;
                    break;
                }
            }
        }
        Ok(placed)
    }

    /// Records the intent to move these items into place, so that after an interruption they are
    /// not mistaken for new files from the user.
    fn record_move_intents(&self, staged_items: &[ReceivedItem]) -> Result<()> {
        if staged_items.is_empty() {
            return Ok(());
        }

        let folder = self
            .root
            .folder_id(INCOMING_DIR.as_bytes())
            .map_err(|e| LocalRoot::io_error(INCOMING_DIR.as_bytes(), e))?;
        let mut intents = Vec::new();
        for staged in staged_items {
            let path = &staged.path;
            let row = &self.rows[path];
            let synced =
                row.synced_after_copy(Side::Local, staged.change_token, staged.remote.clone());
            let step = PendingStep {
                kind: StepKind::Place {
                    id: staged.change_token.id,
                    from: join(INCOMING_DIR.as_bytes(), &staged.name),
                    folder,
                    replaces: row.local_change_token(),
                    boot_id: self.boot_id.to_owned(),
                },
                on_completion: vec![JournalRecord::Synced(path.clone(), synced)],
            };
            intents.push(JournalRecord::Begun(path.clone(), step));
        }
        self.record(intents)
    }

    /// Records that an item failed. A server error affects only this item if the server is still
    /// responding.
    fn record_download_failure(&self, path: &[u8], mut error: Error) -> Result<()> {
        if is_server_failure(&error) && !error.is_held() && self.origin.project().is_ok() {
            // A server failure would abort the run. With `Locked`, the tracker retries only this
            // item, and finally reports it as waiting.
            error = Error::new(ErrorKind::Locked, error.to_string());
        }
        self.tracker.record_failure(path, error)
    }

    /// Returns true if the local item already has the server's content, so that only its attributes
    /// need updating.
    fn has_content(&self, path: &TreePath) -> bool {
        let row = &self.rows[path];
        let content = row.content(Side::Local);
        content.is_some()
            && content == row.content(Side::Remote)
            && !self.is_linked_only_locally(path)
    }

    /// Returns true if the file is hard-linked locally but not on the server, so that changing its
    /// attributes would also affect paths that should stay unchanged.
    fn is_linked_only_locally(&self, path: &TreePath) -> bool {
        let is_linked = || self.root.entry(path)?.stat().map(|found| found.is_linked);
        let is_linked_on_server = self.rows[path]
            .remote_item()
            .is_some_and(|remote| remote.has_hard_links);
        !is_linked_on_server && is_linked().unwrap_or(false)
    }

    /// Gives a local item the server's attributes.
    fn set_attributes(&self, path: &TreePath, flush: FlushFn<'_>) -> Result<JournalRecord> {
        let row = &self.rows[path];
        let io_error = |e| LocalRoot::io_error(path, e);
        let entry = self.root.entry(path).map_err(io_error)?;
        let (Some(_), Some(remote)) = (row.local_change_token(), row.remote_item()) else {
            return Err(Error::conflict("it changed during the sync"));
        };

        let wanted = self.rows[path].wanted_attributes(Side::Local);
        let file = match remote.content {
            ItemContent::File(_) => Some(entry.open().map_err(io_error)?),
            _ => None,
        };

        // If the file changed between this check and the `stat` below, that change would be
        // recorded as synced, so do nothing slow in between.
        self.root.check_unchanged(&entry, row)?;
        let outcome = match &file {
            Some(file) => entry::set_file_attributes(file, &wanted, self.with_xattrs),
            None => entry.set_attributes(&wanted),
        };
        match outcome {
            // Only the owner may change a file's attributes, so the attributes of another user's
            // file are left as they are.
            Err(e) if e.raw_os_error() == Some(Errno::PERM.raw_os_error()) => {}
            outcome => outcome.map_err(io_error)?,
        }
        let local = entry.stat().map_err(io_error)?.change_token;

        if let Some(file) = &file {
            flush(file).map_err(io_error)?;
        }
        self.tracker.record_copy(Side::Local);
        Ok(JournalRecord::Synced(
            path.clone(),
            row.synced_after_copy(Side::Local, local, remote.clone()),
        ))
    }

    /// Downloads an item under a temporary name.
    fn fetch(
        &self,
        path: &TreePath,
        receiver: &Receiver<'_>,
        flush: FlushFn<'_>,
    ) -> Result<ReceivedItem> {
        let row = &self.rows[path];
        let io_error = |e| LocalRoot::io_error(path, e);
        let remote = row
            .remote_item()
            .ok_or_else(|| Error::conflict("it changed during the sync"))?
            .clone();
        let node = NodeId(remote.id.number);
        let wanted = self.rows[path].wanted_attributes(Side::Local);

        let path_hash = ChunkId::from_body(path).prefix();
        let link_name = format!("{path_hash:016x}-link");
        let mut staged = self
            .root
            .staging_entry(link_name.as_bytes())
            .map_err(io_error)?;
        let is_linked = self.link_to_existing(path, &remote, &staged);

        match &remote.content {
            ItemContent::File(_) if is_linked => {}
            ItemContent::File(manifest_root) => {
                let size_bytes = manifest_root.size_bytes;
                let transfer = self
                    .transfers
                    .list(self.root, path, Side::Local, size_bytes);
                transfer.check()?;

                let (entry, partial) = self.root.open_staging_file(path, manifest_root)?;
                staged = entry;

                let file = partial.file();
                let check_space = |bytes| self.root.check_space(path, bytes);
                let download = Download::new(self.origin, node, manifest_root)?
                    .reporting_to(&transfer)
                    .checking_space(&check_space);
                self.complete_download(path, &download, &transfer, file, receiver)?;
                entry::set_file_attributes(file, &wanted, self.with_xattrs)
                    .and_then(|()| flush(file))
                    .map_err(io_error)?;
                partial.keep();
            }
            ItemContent::Symlink(target) => {
                // A symlink with this name may be left over from an interrupted run.
                let _ = staged.remove();
                staged
                    .make_symlink(target)
                    .and_then(|()| staged.set_attributes(&wanted))
                    .map_err(io_error)?;
            }
            ItemContent::Folder | ItemContent::Unread(_) => {
                return Err(Error::conflict("it changed during the sync"));
            }
        }

        let change_token = staged.stat().map_err(io_error)?.change_token;
        Ok(ReceivedItem {
            path: path.clone(),
            remote,
            name: staged.name,
            change_token,
        })
    }

    /// Moves a staged item into place, unless the local item has changed since the comparison.
    /// Returns the new change token.
    fn move_into_place(&self, staged: &ReceivedItem) -> Result<ChangeToken> {
        let path = &staged.path;
        let io_error = |e| LocalRoot::io_error(path, e);
        let received = self.root.staging_entry(&staged.name).map_err(io_error)?;

        let target = if let Some(expected) = self.rows[path].local_change_token() {
            let target = self.root.entry(path).map_err(io_error)?;
            self.root.check_unchanged(&target, &self.rows[path])?;
            let old = self.root.trash_entry(path).map_err(io_error)?;
            self.root
                .preserving_times([path], || received.replace(&target, &old, &expected))
                .map_err(io_error)?;
            self.root.record_rename(&expected, &old);
            target
        } else {
            self.root.preserving_times([path], || {
                self.create_new(path, |target| received.rename(target))
            })?
        };

        let found = target.stat().map_err(io_error)?.change_token;
        // The rename should have changed only the ctime. If anything else differs, return the token
        // from before the rename, so that the next scan sees the item as changed.
        let renamed = ChangeToken {
            ctime: found.ctime,
            ..staged.change_token
        };
        Ok(if found == renamed {
            found
        } else {
            staged.change_token
        })
    }

    /// Creates `staged` as a hard link to a local file that has the same content and is the same
    /// node on the server. Returns true on success.
    fn link_to_existing(&self, path: &[u8], remote: &Item, staged: &LocalEntry) -> bool {
        if !remote.has_hard_links {
            return false;
        }
        let mut journal = self.journal.lock();
        let has_content = |link: &CommonState| link.remote.content == remote.content;
        let Some((link, synced)) = journal.find_hard_link(remote.id, path, has_content) else {
            return false;
        };

        // A link with this name may be left over from an interrupted run.
        let _ = staged.remove();
        let linked = self.root.entry(link).and_then(|link| {
            // Ignore the ctime, which changes with every new link.
            let found = ChangeToken {
                ctime: synced.local.ctime,
                ..link.stat()?.change_token
            };
            if found == synced.local && !synced.is_marked_gone(Side::Local) {
                link.link(staged)
            } else {
                Err(std::io::ErrorKind::NotFound.into())
            }
        });
        linked.is_ok()
    }

    /// Completes `file`, which may have some of the content from an interrupted run.
    fn complete_download(
        &self,
        path: &[u8],
        download: &Download<'_>,
        transfer: &LocalTransfer,
        file: &File,
        receiver: &Receiver<'_>,
    ) -> Result<()> {
        let control = RoundControl {
            round: self,
            path,
            download,
            transfer,
            reported_bytes: AtomicU64::new(0),
        };
        let fetched = receiver.receive(download, file, &control);

        control.report_progress();
        self.tracker
            .update(|summary| summary.received_bytes += download.received_bytes());
        fetched.and_then(|()| download.check_complete())
    }

    /// Fetches the chunks of the small files among `paths` into the receiver's batch.
    fn fetch_small_files(&self, paths: &[TreePath], receiver: &mut Receiver<'_>) {
        let mut files = Vec::new();
        for path in paths.iter().filter(|path| !self.has_content(path)) {
            if let Some(Item {
                id,
                content: ItemContent::File(manifest_root),
                has_hard_links: false,
                ..
            }) = self.rows[path].remote_item()
                && manifest_root.size_bytes < SMALL_FILE_BYTES
            {
                let size_bytes = manifest_root.size_bytes;
                let transfer = self
                    .transfers
                    .list(self.root, path, Side::Local, size_bytes);
                files.push((NodeId(id.number), manifest_root, transfer));
            }
        }

        // On a full disk, each file is checked before it is requested.
        let batch_bytes = files.iter().map(|(_, root, _)| root.allocated_bytes).sum();
        if self.root.check_space(b"the folder", batch_bytes).is_err() {
            return;
        }

        let files: Vec<_> = files
            .iter()
            .map(|(node, root, transfer)| (*node, *root, &**transfer))
            .collect();
        if let Err(error) = receiver.fetch_listed_batch(&files) {
            tracing::debug!(%error, "batched fetch failed; requesting small files individually");
        }
        self.tracker
            .update(|summary| summary.received_bytes += receiver.fetched_bytes());
    }
}
