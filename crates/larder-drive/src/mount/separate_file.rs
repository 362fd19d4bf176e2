//! Replaced files, written after the news: publishes content in a separate file, `NAME (kept N)`, next to the
//! file that it was written for.
//!
//! If another device replaces a file that is open for writing here, its writers continue with the old
//! content. Their changes are never lost, and never overwrite the new content.
//!
//! See `docs/decisions/0042-open-writers-keep-their-content.md`.

use super::file::WorkingFile;
use crate::acl;
use crate::conflict::{Conflict, ConflictSubject};
use larder_core::name::NAME_MAX_BYTES;
use larder_core::{
    Error, ErrorKind, Head, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp, existing,
};
use larder_store::catalog::{NewNode, RawTable, records};
use larder_store::{Committed, Durability, Expect, Op};
use std::sync::atomic::Ordering;

/// The most names that are tried for content that cannot keep its own name.
pub(super) const NAMES_MAX: u32 = 1000;
/// The permission bits of a mode.
const PERMISSIONS: u16 = 0o777;
/// Maximum number of attempts at a commit if the separate file keeps changing.
const TRIES_MAX: u32 = 100;

/// Changes of content that was replaced.
pub(super) struct ReplacedEdit<'a> {
    /// The committed version that the changes are based on.
    pub was: &'a Head,
    pub head: &'a Head,
    pub mtime: Timestamp,
}

/// A separate file that was created for some content.
pub(super) struct SeparateFile {
    pub id: NodeId,
    pub name: Name,
    committed: Committed,
}

impl WorkingFile {
    /// Returns the node that commits go to; `None` if the next commit has to create it.
    pub(super) fn published_in(&self) -> Option<NodeId> {
        if self.replaced.load(Ordering::Acquire) { *self.copy.lock() } else { Some(self.id) }
    }

    /// Returns true if changes go into a separate file: another door has replaced the open content, or the
    /// file was purged. A device may purge a file that was opened after the server had removed its folder.
    pub(super) fn is_separate(&self) -> Result<bool> {
        let is_gone = || Ok::<_, Error>(existing(self.shared.drive.catalog().node(self.id))?.is_none());
        if !self.replaced.load(Ordering::Acquire) && self.was_purged() && is_gone()? {
            self.replaced.store(true, Ordering::Release);
        }
        Ok(self.replaced.load(Ordering::Acquire))
    }

    /// Returns true if a file that the catalog lacks was purged, and false if its name was removed. The
    /// catalog deletes a draft together with its name, which may happen before its creator has opened it.
    pub(super) fn was_purged(&self) -> bool {
        !self.unlinked_here.load(Ordering::Acquire) && !self.live.lock().was_draft()
    }

    /// Returns the node under which the server has the chunks of this file.
    pub(super) fn holder(&self) -> NodeId {
        let copy = *self.copy.lock();
        // Until the server has the separate file, missing content is in the history of the original one.
        let is_uploaded = |copy: &NodeId| self.shared.drive.is_unsent(*copy).is_ok_and(|waits| !waits);
        copy.filter(is_uploaded).unwrap_or(self.id)
    }

    /// Calls `read` with the node under which the server has this file's content, and tries another node of
    /// the file if that fails.
    pub(super) fn held<T>(&self, read: impl Fn(NodeId) -> Result<T>) -> Result<T> {
        let first = self.holder();
        let other = if first == self.id { *self.copy.lock() } else { Some(self.id) };
        match (read(first), other) {
            // The server may have an older version of the separate file, because it is written repeatedly.
            (Err(error), Some(other)) if !affects_both(error.kind()) => read(other),
            (got, _) => got,
        }
    }

    /// Publishes changes of replaced content in a separate file. Later changes go into the same file, unless
    /// it was changed by others.
    ///
    /// # Errors
    /// Returns errors of the store; `Exists` if no name is free.
    pub(super) fn publish_separately(&self, late: &ReplacedEdit<'_>, durability: Durability) -> Result<()> {
        let actor = self.writer();
        for _ in 0..TRIES_MAX {
            let Some(copy) = self.copy_with(late.was)? else {
                let kept = self.create_separate_file(late.head, late.mtime, durability)?;
                self.published_to(kept.id, &kept.committed);
                return Ok(());
            };
            let interim = self.data.lock().interim(self.shared.drive.now());
            let op = Op::SetContent {
                node: copy.id,
                head: late.head.clone(),
                mtime: late.mtime,
                interim,
                base: None,
            };
            let expect = vec![Expect::Version(copy.id, copy.version)];
            match self.shared.drive.commits().commit_unchecked(&actor, expect, vec![op], durability) {
                Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotFound) => {}
                done => return done.map(|committed| self.published_to(copy.id, &committed)),
            }
        }
        Err(Error::unavailable(format!("node {}: the separate copy of its changes keeps changing", self.id)))
    }

    /// Registers the separate file that now has the changes.
    fn published_to(&self, copy: NodeId, committed: &Committed) {
        *self.copy.lock() = Some(copy);
        // Like any file that is open for writing, it must not be changed by other doors.
        let writing = self.shared.drive.files_in_use().writing(copy);
        *self.copy_writing.lock() = Some(writing);
        // The kernel has another inode for this file, and no process requested this change there.
        self.shared.drive.subscribers().notify(&committed.changes);
    }

    /// Returns the separate file that has the version `was`, if there is one. If this file was in conflict
    /// before, that is the conflict copy.
    fn copy_with(&self, was: &Head) -> Result<Option<Node>> {
        let catalog = self.shared.drive.catalog();
        let known = *self.copy.lock();
        let copies = match known {
            Some(copy) => vec![copy],
            None => {
                let mut copies = Vec::new();
                for note in records(catalog, RawTable::Conflicts) {
                    let conflict = Conflict::read(&note?.1).ok();
                    copies.extend(conflict.filter(|conflict| conflict.theirs == self.id).map(|c| c.ours));
                }
                copies
            }
        };
        let copies = copies.into_iter().filter_map(|copy| catalog.node(copy).ok());
        Ok(copies.into_iter().find(|copy| copy.nlink > 0 && copy.head() == Some(was)))
    }

    /// Creates a file next to this one, with its owner and permissions, for content that cannot be published
    /// in it.
    ///
    /// # Errors
    /// Returns errors of the store; `Exists` if no name is free.
    pub(super) fn create_separate_file(
        &self,
        head: &Head,
        mtime: Timestamp,
        durability: Durability,
    ) -> Result<SeparateFile> {
        let catalog = self.shared.drive.catalog();
        let mut node = catalog.node(self.id).or_else(|_| Ok::<_, Error>(self.live.lock().forgotten()))?;
        // The catalog lacks the owner and the mode that a new file has got since.
        self.live.lock().show(&mut node);
        let name = node.name.clone().map_or_else(|| Name::new(node.id.to_string()), Ok)?;
        let is_there = catalog.node(node.parent).is_ok_and(|folder| folder.nlink > 0);
        let parent = if is_there { node.parent } else { NodeId::ROOT };
        let actor = self.writer();
        let id = catalog.new_id()?;
        // On a server, the unchanged chunks may be only on a device.
        let drive = &self.shared.drive;
        drive.held().hold_made(head, || {
            Ok(drive.held().newest_in(self.id)?.map_or_else(Vec::new, |held| held.holders))
        })?;
        for number in 1..=NAMES_MAX {
            let name = numbered(&name, number)?;
            let new = NewNode {
                id,
                kind: NodeKind::File,
                mode: node.mode & PERMISSIONS,
                uid: node.uid,
                gid: node.gid,
                content: NodeContent::File(head.clone()),
                mtime: Some(mtime),
                draft: false,
            };
            let mut ops = vec![Op::Create { parent, name: name.clone(), node: Box::new(new) }];
            ops.extend(acl::copied(catalog, self.id, id)?);
            if self.replaced.load(Ordering::Acquire) && self.shared.is_mirror {
                let theirs = self.id;
                let at = self.shared.drive.now();
                ops.push(
                    Conflict { theirs, ours: id, over: ConflictSubject::Content, at, old: None }.noted(),
                );
            }
            match self.shared.drive.commits().commit_unchecked(&actor, Vec::new(), ops, durability) {
                Err(error) if error.kind() == ErrorKind::Exists => {}
                done => return done.map(|committed| SeparateFile { id, name, committed }),
            }
        }
        Err(Error::exists(format!("cannot save a copy of {name}: {NAMES_MAX} copies already exist")))
    }
}

/// Returns `name (kept N)`. A long name is cut to fit.
pub(super) fn numbered(name: &Name, number: u32) -> Result<Name> {
    let suffix = format!(" (kept {number})");
    let bytes = name.as_bytes();
    let room = bytes.len().min(NAME_MAX_BYTES - suffix.len());
    // Cutting a character in half would make the name invalid UTF-8, which some clients do not show.
    let len = std::str::from_utf8(bytes).map_or(room, |text| text.floor_char_boundary(room));
    Name::new([&bytes[..len], suffix.as_bytes()].concat())
}

/// Returns true if reading the other file would fail as well.
fn affects_both(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Unavailable | ErrorKind::OutOfMemory | ErrorKind::Denied | ErrorKind::ReadOnly)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_separate_files_fit_and_stay_text() {
        let numbered = |text: &str| numbered(&Name::new(text).expect("the name is valid"), 1);
        for text in ["a".repeat(255), format!("a{}", "ü".repeat(127))] {
            let kept = numbered(&text).expect("the name fits");
            let kept = std::str::from_utf8(kept.as_bytes()).expect("no character is cut in half");
            let start = kept.strip_suffix(" (kept 1)").expect("the name has a number");
            assert!(text.starts_with(start) && start.len() > 240, "{kept}");
        }
        assert_eq!(numbered("ä").expect("the name fits").as_bytes(), "ä (kept 1)".as_bytes());
    }
}
