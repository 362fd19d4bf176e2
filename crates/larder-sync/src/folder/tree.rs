//! Lists and reads a published folder. Follows no symlinks, and leaves out other file systems, because they
//! may be mounts of Larder itself.

use super::entry::{self, EntryStat};
use super::root::Root;
use crate::cutter::KnownChunks;
use larder_core::{ChunkId, Error, Head, HeadBuilder, Name, Result};
use larder_policy::folder_sync::path::joined;
use larder_policy::folder_sync::{ItemContent, ItemId, Stamp};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The kind of item that a name in a published folder leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalKind {
    File,
    Folder,
    /// A symbolic link, with its target.
    Symlink(Vec<u8>),
}

/// An entry of a published folder.
#[derive(Clone, Debug)]
pub(crate) struct PublishedEntry {
    pub(crate) name: Name,
    pub(crate) kind: LocalKind,
    pub(crate) stamp: Stamp,
}

/// What a published folder contains.
#[derive(Debug, Default)]
pub(crate) struct FolderListing {
    /// Those that can be published, in no order.
    pub(crate) entries: Vec<PublishedEntry>,
    /// The names of the items that are unknown: something is mounted there, or they cannot be read.
    pub(crate) hidden: Vec<Name>,
}

impl FolderListing {
    /// Returns all names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.entries.iter().map(|entry| &entry.name).chain(&self.hidden)
    }
}

/// A published file in the state in which it was read.
pub(crate) struct ReadFile {
    /// The head of its manifest.
    pub(crate) head: Head,
    /// The BLAKE3 hash of its whole content.
    pub(crate) hash: ChunkId,
    pub(crate) stamp: Stamp,
}

/// Identifies a local folder. The mount point of a disk is another one than the folder that is mounted there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderId {
    item: ItemId,
    /// The number of its disk if `item` identifies nothing. Otherwise 0, because a disk may get another
    /// number at each start of the machine.
    disk: [u32; 2],
}

/// A published folder. The paths of its methods are relative to it.
pub(crate) struct LocalTree {
    root: Root,
    left_out: Vec<PathBuf>,
}

impl LocalTree {
    /// Opens the folder at `path`.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, and other errors of the disk.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let root = Root::open(path, String::new(), Arc::default())?;
        Ok(Self { root, left_out: Vec::new() })
    }

    /// Leaves out the items at `paths`, too.
    pub(crate) fn without(self, paths: &[PathBuf]) -> Self {
        Self { left_out: paths.to_vec(), ..self }
    }

    /// Returns true if the item `name` at `path` is not published. That includes the trash of a synchronised
    /// folder, which has what its user has deleted.
    fn leaves_out(&self, name: &[u8], path: &[u8]) -> bool {
        Root::is_reserved(name)
            || self.left_out.iter().any(|left_out| left_out.as_os_str().as_bytes() == path)
    }

    /// Returns what identifies the folder.
    pub(crate) fn id(&self) -> Result<FolderId> {
        let found = self.root.folder(b"").and_then(|top| EntryStat::read(&top));
        let EntryStat { stamp, disk, .. } = found.map_err(|e| Root::failed(b".", e))?;
        Ok(FolderId { item: stamp.id, disk: if stamp.id.number == 0 { disk } else { [0; 2] } })
    }

    /// Returns the entries of a folder. Devices, pipes and sockets are left out, names that no drive can
    /// have, and what `larder sync` keeps in a folder for itself.
    ///
    /// # Errors
    /// `Unsupported` if something is mounted over the folder; errors from reading it. An entry that
    /// disappears meanwhile is left out.
    pub(crate) fn entries(&self, folder: &[u8]) -> Result<FolderListing> {
        let (place, names) = self.root.names(folder).map_err(|e| Root::failed(folder, e))?;
        let is_own = EntryStat::read(&place).is_ok_and(|found| self.root.has(&found));
        if !is_own {
            let folder = String::from_utf8_lossy(folder);
            return Err(Error::unsupported(format!("{folder}: something is mounted there")));
        }
        let mut entry = entry::LocalEntry { folder: place, name: Vec::new() };
        let mut listing = FolderListing::default();
        for text in names {
            let path = joined(folder, &text);
            if self.leaves_out(&text, &path) {
                continue;
            }
            let Ok(name) = Name::new(&text) else {
                let path = String::from_utf8_lossy(&path);
                tracing::warn!(%path, "name left out: no drive can have it");
                continue;
            };
            entry.name = text;
            let (state, item) = match entry.find().and_then(|found| Ok((found, entry.item(&found, false)?))) {
                Ok((state, item)) if self.root.has(&state) => (state, item),
                Err(e) if e.kind() == ErrorKind::NotFound => continue,
                found => {
                    if let Err(e) = found {
                        let error = Root::failed(&path, e);
                        tracing::warn!(%error, "file cannot be read");
                    }
                    listing.hidden.push(name);
                    continue;
                }
            };
            let kind = match item.map(|item| item.content) {
                None => continue,
                Some(ItemContent::Folder) => LocalKind::Folder,
                Some(ItemContent::Symlink(target)) => LocalKind::Symlink(target),
                Some(ItemContent::File(_) | ItemContent::Unread(_)) => LocalKind::File,
            };
            listing.entries.push(PublishedEntry { name, kind, stamp: state.stamp });
        }
        Ok(listing)
    }

    /// Returns true if there is anything at `path`. A disk that ignores case also finds other spellings.
    pub(crate) fn has(&self, path: &[u8]) -> bool {
        self.root.entry(path).and_then(|entry| entry.find()).is_ok()
    }

    /// Opens a file for reading.
    pub(crate) fn file(&self, path: &[u8]) -> Result<File> {
        self.root.entry(path).and_then(|entry| entry.open()).map_err(|e| Root::failed(path, e))
    }

    /// Reads a file, which probably has most of the `known` chunks. Returns `None` if it changes meanwhile.
    /// The pages of its manifest go to `keep`.
    pub(crate) fn read(
        &self,
        path: &[u8],
        known: &KnownChunks,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<Option<ReadFile>> {
        let failed = |e| Root::failed(path, e);
        let file = self.file(path)?;
        let stamp = EntryStat::read(&file).map_err(failed)?.stamp;
        let mut head = HeadBuilder::default();
        let mut hasher = blake3::Hasher::new();
        let cut = known.cut_file(&file, stamp.size_bytes, failed, |id, body| {
            hasher.update(body);
            head.push(id, body.len() as u64, &mut keep)
        });
        if cut.as_ref().is_err_and(|error| error.kind() == larder_core::ErrorKind::Conflict) {
            return Ok(None);
        }
        cut?;
        let head = head.finish(keep)?;
        let hash = ChunkId(*hasher.finalize().as_bytes());
        let is_same = EntryStat::read(&file).map_err(failed)?.stamp == stamp;
        Ok(is_same.then_some(ReadFile { head, hash, stamp }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::Random;

    /// Long enough for a manifest page, which is kept after the whole file was read.
    const FILM_BYTES: usize = 32 << 20;

    #[test]
    fn folders_are_listed_without_what_cannot_be_published() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(place.path().join("file"), "abc").expect("the file is written");
        std::fs::create_dir(place.path().join("folder")).expect("the folder is created");
        std::os::unix::fs::symlink("folder", place.path().join("link")).expect("the link is made");
        let socket = std::os::unix::net::UnixListener::bind(place.path().join("socket"));
        let tree = LocalTree::open(place.path()).expect("the folder opens");
        let mut found = tree.entries(b"").expect("the folder is listed").entries;
        drop(socket);
        found.sort_by(|a, b| a.name.cmp(&b.name));
        let kinds: Vec<LocalKind> = found.iter().map(|entry| entry.kind.clone()).collect();
        assert_eq!(kinds, [LocalKind::File, LocalKind::Folder, LocalKind::Symlink(b"folder".to_vec())]);
        assert_eq!(found[0].stamp.size_bytes, 3);
        assert!(tree.entries(b"link").is_err(), "what a symlink leads to is not published");
        assert_eq!([&b"link"[..], b"socket", b"gone"].map(|path| tree.has(path)), [true, true, false]);
    }

    #[test]
    fn private_folders_and_files_of_larder_are_not_listed() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        for folder in ["in/private", "in/shown", "in/.larder-trash/today", "private"] {
            std::fs::create_dir_all(place.path().join(folder)).expect("the folder is created");
        }
        for file in ["in/.larder-sync", "in/.film.mkv.larder-part"] {
            std::fs::write(place.path().join(file), "").expect("the file is written");
        }
        let tree = LocalTree::open(place.path()).expect("the folder opens").without(&["in/private".into()]);
        let names = |folder: &[u8]| {
            let listing = tree.entries(folder).expect("the folder is listed");
            let mut names: Vec<String> = listing.names().map(ToString::to_string).collect();
            names.sort();
            names
        };
        assert_eq!(names(b""), ["in", "private"]);
        assert_eq!(names(b"in"), ["shown"]);
    }

    #[test]
    fn what_a_mount_hides_is_not_missing() {
        let tree = LocalTree::open(Path::new("/")).expect("the folder opens");
        let listing = tree.entries(b"").expect("the folder is listed");
        let is_proc = |name: &Name| name.as_bytes() == b"proc";
        assert!(listing.hidden.iter().any(is_proc));
        assert!(!listing.entries.iter().any(|entry| is_proc(&entry.name)));
        assert!(tree.entries(b"proc").is_err(), "its entries are those of another disk");
    }

    #[test]
    fn a_file_that_changes_while_it_is_read_has_no_manifest() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let path = place.path().join("film");
        let film = Random::seeded().bytes(FILM_BYTES);
        std::fs::write(&path, &film).expect("the file is written");
        let tree = LocalTree::open(place.path()).expect("the folder opens");
        let new = KnownChunks::default();
        let read = tree.read(b"film", &new, |_, _| Ok(())).expect("the file is read");
        let read = read.expect("it did not change");
        assert_eq!((read.head.size_bytes, read.hash), (FILM_BYTES as u64, ChunkId::from_body(&film)));
        let edit = |_: ChunkId, _: &[u8]| std::fs::write(&path, "edited").map_err(|e| Error::io("film", e));
        assert!(tree.read(b"film", &new, edit).expect("the file is read").is_none());
    }
}
