//! Moves the history of files whose move no client has reported. The server has only seen the mover
//! delete a file in one project, and store the same file in another.

use super::{Attempt, Folder, HistoryCounts, HistoryMove, retained};
use crate::{Drive, is_in_tree};
use larder_core::{
    ChunkId, HOUR_NS, MINUTE_NS, ManifestRoot, Node, NodeId, Result, Timestamp, existing, stop,
};
use std::collections::BTreeSet;

/// How often a hash is resumed before the file is given up. Each attempt takes a few seconds.
const MAX_HASH_ATTEMPTS: usize = 100;
/// An edit this soon after the deletion may still belong to the moved file, as in a save.
const LATE_EDIT_NS: i64 = MINUTE_NS;
/// A file with versions of its own counts as new if it was created this soon before the deletion.
const NEW_FILE_NS: i64 = HOUR_NS;

/// A deleted file, and the new file in another project that it may have become.
#[derive(Clone, Copy, Debug)]
pub struct RecognizedFile {
    /// The deleted file.
    pub source: NodeId,
    /// When the server received the deletion.
    pub deleted_at: Timestamp,
    /// The ctime of the source before its deletion, which tells who has written an old file.
    pub former_ctime: Timestamp,
    /// The new file.
    pub copy: NodeId,
}

/// What suggests that a deleted file and a new file are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveEvidence {
    /// They have the same content and modification time. Content alone is not enough, because any
    /// two repositories have files in common. Some clients send only the seconds of the time, so
    /// then the name must match.
    Time,
    /// They have the same name, and so do their folders as far as those were deleted too. The new
    /// file has the same content, or looks like a later version.
    Name,
}

/// The two files of a [`RecognizedFile`] for which the evidence holds.
pub struct ConfirmedMove {
    /// The deleted file.
    pub source: Node,
    /// The new file.
    pub copy: Node,
    /// True if the history must stay. Files whose contents differ may be unrelated, a restored
    /// source needs its versions, and a copy that only a device hosts is no safe place for them.
    pub leaves_history: bool,
}

impl RecognizedFile {
    /// Returns the source and the copy, if `evidence` holds for them. Unless `may_hash` is set,
    /// contents of the same size are assumed to be equal.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; store errors.
    pub fn confirm(
        &self,
        (from, to): (&Drive, &Drive),
        evidence: MoveEvidence,
        may_hash: bool,
    ) -> Result<Option<ConfirmedMove>> {
        let (Some(source), Some(copy)) = (
            retained(from.catalog(), self.source)?,
            existing(to.catalog().node(self.copy))?,
        ) else {
            return Ok(None);
        };
        let (Some(old), Some(new)) = (source.manifest_root(), copy.manifest_root()) else {
            return Ok(None);
        };

        let has_same_name = source.name == copy.name;
        let is_similar = match evidence {
            MoveEvidence::Time => {
                source.mtime == copy.mtime
                    || (source.mtime.secs() == copy.mtime.secs() && has_same_name)
            }
            MoveEvidence::Name => {
                has_same_name
                    && self.has_kept_its_folders((from, to))?
                    && !from.history().is_temporary(&source)?
            }
        };
        if !is_similar
            || from.history().is_superseded(source.id)?
            || !is_in_tree(to.catalog(), copy.id)?
        {
            return Ok(None);
        }

        // A file that was edited in a mount may have other chunk boundaries than its upload.
        let mut is_edited = old.size_bytes != new.size_bytes;
        if !is_edited && old != new && may_hash {
            let hash = content_hash(from, old)?;
            is_edited = hash.is_none() || hash != content_hash(to, new)?;
        }
        let is_restored = is_in_tree(from.catalog(), source.id)?;
        let may_differ = evidence == MoveEvidence::Name && !is_restored;
        if is_edited && !(may_differ && self.is_later_version(&source, (to, &copy))?) {
            return Ok(None);
        }
        let leaves_history = is_edited || is_restored || to.hosted().is_hosted_only(&copy)?;
        Ok(Some(ConfirmedMove {
            source,
            copy,
            leaves_history,
        }))
    }

    /// Returns false if the source was deleted with a folder that the copy is not in. For example,
    /// the `README.md` of a deleted repository is not that of a new repository with another name.
    fn has_kept_its_folders(&self, (from, to): (&Drive, &Drive)) -> Result<bool> {
        let top = self.folders((from, to))?.pop();
        let top = top.map_or(self.source, |(source, _)| source);
        is_in_tree(from.catalog(), from.catalog().node(top)?.parent)
    }

    /// Returns true if `copy` is a new file, and was last modified after `source` was, but not after
    /// the deletion. An edit that is followed by a move looks like this.
    fn is_later_version(&self, source: &Node, (to, copy): (&Drive, &Node)) -> Result<bool> {
        let latest_edit = self.deleted_at.0.saturating_add(LATE_EDIT_NS);
        if copy.mtime <= source.mtime || copy.mtime.0 > latest_edit {
            return Ok(false);
        }

        // The user may have edited an old file that happens to have this name.
        let Some(history) = to.history().file_history(copy)? else {
            return Ok(false);
        };
        let earliest_creation = self.deleted_at.0.saturating_sub(NEW_FILE_NS);
        Ok(match &history.contents[..] {
            [first, _, ..] => first.btime.0 >= earliest_creation,
            _ => true,
        })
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
