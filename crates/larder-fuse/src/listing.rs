//! Lists folders. The kernel may resume at any earlier cookie, which `dir_cursor` maps back to a
//! name.

use crate::dir_cursor::{DOT_COOKIES, DirCursor, DirectoryReply, Folder, cookie};
use crate::errno::FuseResult;
use crate::mount::kernel;
use crate::view::View;
use fuser::{FileAttr, FileType, FopenFlags};
use larder_core::{Name, NodeId};
use larder_drive::{Handle, Inode};
use larder_store::DirEntry;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The number of entries to request from the drive for the first reply. For later replies, the
/// batch size follows the size of the previous reply.
const INITIAL_BATCH: usize = 64;
/// Entries requested beyond the size of the last reply, in case shorter names leave room for a few
/// more.
const BATCH_SLACK: usize = 8;
/// Maximum batch size, roughly the number of entries that fit in a 1 MiB reply.
const MAX_BATCH: usize = 8192;

impl View {
    /// Opens a folder. Returns its handle, and the flags for the kernel's cache.
    pub(crate) fn open_folder(&self, ino: u64) -> (Handle, FopenFlags) {
        self.invalidator.on_open(Inode(ino));
        let folder = self.folder(ino);
        // The trashes in the top folder change without a commit in its drive.
        let is_listing_current =
            self.invalidator.mark_listed(folder) && self.top_folder().is_none();
        let flags = kernel::folder_flags(is_listing_current);
        (Handle(self.folders.open(folder)), flags)
    }

    pub(crate) fn close_folder(&self, ino: u64, fh: u64) -> FuseResult<()> {
        self.folders.close(fh);
        self.invalidator.on_close(Inode(ino));
        Ok(())
    }

    /// Fills `sink` with the entries that follow the cookie `after`. 0 starts from the beginning.
    pub(crate) fn list(
        &self,
        fh: u64,
        after: u64,
        sink: &mut dyn DirectoryReply,
    ) -> FuseResult<()> {
        let folder = self.folders.find(fh)?;
        let mut cursor = folder.cursor.lock();
        if after == 0 {
            *cursor = DirCursor::default();
            let is_listing = true;
            self.fill_trash_folder(folder.id, is_listing)?;
        }
        let is_full = self.add_dots(&folder, after, sink)?;
        if is_full {
            return Ok(());
        }

        let [_, dot_dot_cookie] = DOT_COOKIES;
        let mut after_name = match cursor.find(after) {
            Some(name) => Some(name.clone()),
            None if after <= dot_dot_cookie => None,
            None => self.find_by_cookie(folder.id, after)?,
        };

        let has_previous_reply = cursor.last_reply_len > 0;
        let mut batch_size = (cursor.last_reply_len + BATCH_SLACK).clamp(INITIAL_BATCH, MAX_BATCH);
        let mut names = Vec::with_capacity(batch_size);
        'reply: loop {
            let entries = self.entries(folder.id, after_name.as_ref(), batch_size)?;
            let is_last_batch = entries.len() < batch_size;
            after_name = entries.last().map(|(name, _)| name.clone());
            for (name, stat) in entries {
                if self.is_reserved(folder.id, &name) {
                    continue;
                }
                let os_name = OsStr::from_bytes(name.as_bytes());
                let is_full = sink.add(cookie(&name), os_name, stat.kind, &stat);
                if is_full {
                    break 'reply;
                }
                names.push(name);
            }
            if is_last_batch {
                break;
            }

            // The reply still has room. If it already has more entries than the previous reply, it
            // is nearly full, so add small batches. The size of a first reply is unknown.
            batch_size = if has_previous_reply {
                INITIAL_BATCH
            } else {
                (batch_size * 2).min(MAX_BATCH)
            };
        }

        cursor.record_reply(names);
        Ok(())
    }

    /// Adds `.` and `..` if the listing starts before them. Returns true if the reply is complete.
    fn add_dots(
        &self,
        folder: &Folder,
        after: u64,
        sink: &mut dyn DirectoryReply,
    ) -> FuseResult<bool> {
        let [dot_cookie, dot_dot_cookie] = DOT_COOKIES;
        if after >= dot_dot_cookie {
            return Ok(false);
        }
        let folder_node = match self.mount.node(folder.id) {
            Ok(node) => node,
            // A removed folder has no entries at all, not even `.` and `..`.
            Err(_) if self.is_removed(folder.id) => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        let mut stat = self.attr(&folder_node);
        if after < dot_cookie {
            let is_full = sink.add(dot_cookie, OsStr::new("."), FileType::Directory, &stat);
            if is_full {
                return Ok(true);
            }
        }
        stat.ino = match self.parent_attr(&folder_node) {
            Ok(parent) => parent.ino,
            // The parent of a removed folder may be gone too.
            Err(_) => fuser::INodeNo(self.mount.inodes().current(folder_node.parent).0),
        };
        Ok(sink.add(dot_dot_cookie, OsStr::new(".."), FileType::Directory, &stat))
    }

    /// Scans for the first name with this cookie. If there is none, the entry has been removed and
    /// the listing starts over, because repeating entries is better than missing some.
    fn find_by_cookie(&self, folder: NodeId, target: u64) -> FuseResult<Option<Name>> {
        let mut after = None;
        loop {
            let entries = self.entries(folder, after.as_ref(), MAX_BATCH)?;
            if let Some((name, _)) = entries.iter().find(|(name, _)| cookie(name) == target) {
                return Ok(Some(name.clone()));
            }
            if entries.len() < MAX_BATCH {
                return Ok(None);
            }
            after = entries.into_iter().next_back().map(|(name, _)| name);
        }
    }

    /// Returns true if the folder has lost its name, but a process still uses it.
    fn is_removed(&self, folder: NodeId) -> bool {
        self.unlinked_inodes
            .stat(self.mount.inodes().current(folder).0)
            .is_some()
    }

    fn entries(
        &self,
        folder: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> FuseResult<Vec<(Name, FileAttr)>> {
        let entries = match self.mount.list(folder, after, limit) {
            Ok(entries) => entries,
            Err(_) if self.is_removed(folder) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let with_attr = |DirEntry { name, node }| (name, self.attr(&node));
        Ok(entries.into_iter().map(with_attr).collect())
    }
}
