//! Moves the history of files whose move no client has reported. The server has only seen the mover
//! delete a file in one project, and store the same file in another.

use super::{Attempt, Folder, HistoryCounts, HistoryMove, retained};
use crate::{Drive, is_in_tree};
use larder_core::{ChunkId, ManifestRoot, Node, NodeId, Result, Timestamp, existing, stop};
use std::collections::BTreeSet;

/// How often a hash is resumed before the file is given up. Each attempt takes a few seconds.
const MAX_HASH_ATTEMPTS: usize = 100;

/// A deleted file, and the new file in another project that it may have become.
#[derive(Clone, Copy, Debug)]
pub struct RecognizedFile {
    /// The deleted file.
    pub source: NodeId,
    /// The ctime of the source before its deletion, which tells who has written an old file.
    pub former_ctime: Timestamp,
    /// The new file.
    pub copy: NodeId,
}

impl RecognizedFile {
    /// Returns the source and the copy, if the source is still deleted and the copy is the same
    /// file.
    ///
    /// Equal content is not enough, because any two repositories have files in common. A move also
    /// keeps the modification time. Some clients send only its seconds, so then the name must match.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; store errors.
    pub fn confirm(&self, (from, to): (&Drive, &Drive)) -> Result<Option<(Node, Node)>> {
        let (Some(source), Some(copy)) = (
            retained(from.catalog(), self.source)?,
            existing(to.catalog().node(self.copy))?,
        ) else {
            return Ok(None);
        };
        let (Some(old), Some(new)) = (source.manifest_root(), copy.manifest_root()) else {
            return Ok(None);
        };

        let has_same_time = source.mtime == copy.mtime
            || (source.mtime.secs() == copy.mtime.secs() && source.name == copy.name);
        if !has_same_time
            || old.size_bytes != new.size_bytes
            || is_in_tree(from.catalog(), source.id)?
            || from.history().is_superseded(source.id)?
            || !is_in_tree(to.catalog(), copy.id)?
            || to.hosted().is_hosted_only(&copy)?
        {
            return Ok(None);
        }

        // A file that was edited in a mount may have other chunk boundaries than its upload.
        if old != new {
            let hash = content_hash(from, old)?;
            if hash.is_none() || hash != content_hash(to, new)? {
                return Ok(None);
            }
        }
        Ok(Some((source, copy)))
    }

    /// Returns the deleted folders above the source that have moved with it, and their copies. The
    /// topmost folder comes last.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn folders(&self, (from, to): (&Drive, &Drive)) -> Result<Vec<(NodeId, NodeId)>> {
        let parent = |drive: &Drive, id| match retained(drive.catalog(), id)? {
            Some(node) => retained(drive.catalog(), node.parent),
            None => Ok(None),
        };

        let mut folders = Vec::new();
        let mut below = (self.source, self.copy);
        while let (Some(source), Some(copy)) = (parent(from, below.0)?, parent(to, below.1)?)
            && source.name == copy.name
            && !is_in_tree(from.catalog(), source.id)?
        {
            below = (source.id, copy.id);
            folders.push(below);
        }
        Ok(folders)
    }
}

impl HistoryMove<'_> {
    /// Moves the history of [confirmed](RecognizedFile::confirm) files, and withdraws the folders
    /// that this leaves empty. The commits survive a process crash.
    ///
    /// # Errors
    /// Same as [`HistoryMove::run`].
    pub fn run_recognized(self, files: &[RecognizedFile]) -> Result<HistoryCounts> {
        let mut folders = BTreeSet::new();
        self.attempt(|attempt| {
            for file in files {
                stop::check()?;
                let above = file.folders((self.from.drive, self.to.drive))?;
                if attempt.move_recognized(file)? {
                    folders.extend(above);
                }
            }
            attempt.commit()?;

            for (source, copy) in &folders {
                attempt.withdraw_if_emptied(*source, *copy)?;
            }
            Ok(())
        })
    }
}

impl Attempt<'_> {
    /// Returns true if the file takes its history along.
    fn move_recognized(&mut self, file: &RecognizedFile) -> Result<bool> {
        let (Some(mut source), Some(copy)) = (
            retained(self.originals(), file.source)?,
            existing(self.copies().node(file.copy))?,
        ) else {
            return Ok(false);
        };
        if is_in_tree(self.originals(), source.id)? {
            return Ok(false);
        }

        // The deletion has overwritten the evidence of who has written an old file.
        if source.nlink == 0 {
            (source.nlink, source.ctime) = (1, file.former_ctime);
        }
        let is_taken = self.move_file(&source, Some(copy.clone()))?.is_some();
        if is_taken {
            self.move_temporary_files_of(&source, &copy)?;
        }
        Ok(is_taken)
    }

    /// Withdraws a deleted folder if only temporary files and copied subfolders are left in it.
    /// Stops at the first other file, because a large folder is checked many times while it arrives.
    fn withdraw_if_emptied(&mut self, source: NodeId, copy: NodeId) -> Result<()> {
        if retained(self.originals(), source)?.is_none() {
            return Ok(());
        }
        let history = self.plan.from.drive.history();
        let folder = |source, copy, parent| Folder {
            source,
            copy,
            parent,
            has_lost_files: true,
        };

        let mut folders = vec![folder(source, copy, None)];
        let mut seen = BTreeSet::new();
        let mut index = 0;
        while let Some(&Folder { source, copy, .. }) = folders.get(index) {
            stop::check()?;
            let is_emptied = self.has_only(source, |node| {
                let (true, Some(name)) = (node.parent == source, &node.name) else {
                    return Ok(false);
                };
                if !node.is_folder() {
                    return history.is_temporary(node);
                }
                let Some(subfolder) = existing(self.copies().lookup(copy, name))? else {
                    return Ok(false);
                };
                if subfolder.is_folder() && seen.insert(node.id) {
                    folders.push(folder(node.id, subfolder.id, Some(index)));
                }
                Ok(subfolder.is_folder())
            })?;
            if !is_emptied {
                return Ok(());
            }
            index += 1;
        }
        self.withdraw_emptied(folders)
    }
}

/// Returns the hash of a content, unless the server cannot compute it.
fn content_hash(drive: &Drive, root: &ManifestRoot) -> Result<Option<ChunkId>> {
    for _ in 0..MAX_HASH_ATTEMPTS {
        match drive.hashes().compute(root) {
            Err(error) if error.is_transient() => stop::check()?,
            hash => return hash,
        }
    }
    Ok(None)
}
