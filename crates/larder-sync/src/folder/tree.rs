//! Lists and reads a published folder.

use super::entry::EntryStat;
use super::filter::Filter;
use super::ignore_files::{IGNORE_FILE, IgnoreFiles};
use super::own_files::OwnFiles;
use super::root::LocalRoot;
use super::scanner::{Finding, FolderId, Presence, Scanner};
use super::selection::Selection;
use crate::parallel_chunker::KnownChunks;
use crate::watcher::FolderWatcher;
use larder_core::{ChunkId, Error, ManifestBuilder, ManifestRoot, Name, Result};
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ChangeToken, ItemContent, ItemId, TreePath};
use rustix::fs::{Access, AtFlags};
use rustix::io::Errno;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The type of an entry in a published folder.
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
    pub(crate) change_token: ChangeToken,
}

/// The contents of a directory in a published folder. `B` is the record of a published item.
#[derive(Debug)]
pub(crate) struct FolderListing<B> {
    /// The entries that can be published, in no particular order, with the records of their names.
    pub(crate) entries: Vec<(PublishedEntry, Option<B>)>,
    /// The records of the items that are gone, or can no longer be published.
    pub(crate) missing: Vec<B>,
    /// The records of the items that are still there, but have become excluded.
    pub(crate) excluded: Vec<B>,
    /// The names of entries whose state is unknown, because they are mount points or cannot be
    /// read.
    pub(crate) unknown: Vec<Name>,
    /// In a shown folder, the entries that the server's user may not read. They count as absent.
    pub(crate) denied: Vec<Name>,
    /// The id of the directory itself.
    pub(crate) id: ItemId,
}

/// A published file as it was when it was read.
pub(crate) struct ChunkedFile {
    /// The manifest root.
    pub(crate) manifest_root: ManifestRoot,
    /// The BLAKE3 hash of its whole content.
    pub(crate) hash: ChunkId,
    pub(crate) change_token: ChangeToken,
}

impl FolderId {
    /// Returns true if this folder is at `path`, but this process may not read it.
    pub(crate) fn is_denied_at(self, path: &Path) -> bool {
        let Ok(path) = path.canonicalize() else {
            return false;
        };
        let path = path.as_os_str().as_bytes();
        EntryStat::read_at(rustix::fs::CWD, path).is_ok_and(|stat| Self::new(&stat) == self)
            && is_denied(rustix::fs::CWD, path, &LocalKind::Folder)
    }
}

fn is_denied(folder: impl rustix::fd::AsFd, name: &[u8], kind: &LocalKind) -> bool {
    let access = match kind {
        LocalKind::File => Access::READ_OK,
        LocalKind::Folder => Access::READ_OK | Access::EXEC_OK,
        LocalKind::Symlink(_) => return false,
    };
    rustix::fs::accessat(folder, name, access, AtFlags::EACCESS) == Err(Errno::ACCESS)
}

/// A published folder. Paths passed to its methods are relative to its root.
pub(crate) struct LocalTree {
    root: LocalRoot,
    /// Whether the server shows the folder in place.
    is_shown: bool,
}

impl LocalTree {
    /// Opens the folder at `path`.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, or any other local I/O error.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let unused_trash_name = String::new();
        let root = LocalRoot::open(path, unused_trash_name, Arc::default())?;
        Ok(Self {
            root,
            is_shown: false,
        })
    }

    /// Like [`LocalTree::open`], but follows only those symlinks in `path` that belong to root or
    /// to this process's user. Another user could otherwise replace their folder with a link to our
    /// private files.
    ///
    /// # Errors
    /// `Denied` for any other symlink; errors from [`LocalTree::open`].
    pub(crate) fn open_trusted(path: &Path) -> Result<Self> {
        let tree = Self::open(path)?;
        let io_error = |e| Error::io(path.display().to_string(), e);
        let opened = tree
            .root
            .top_folder()
            .and_then(|top| File::from(top).metadata())
            .map_err(io_error)?;

        for ancestor in path.ancestors() {
            let found = ancestor.symlink_metadata().map_err(io_error)?;
            let is_trusted = if found.is_symlink() {
                let is_owned_by_root = found.uid() == 0;
                is_owned_by_root || found.uid() == rustix::process::geteuid().as_raw()
            } else if ancestor == path {
                // The folder may have been a symlink at the moment when it was opened.
                (found.dev(), found.ino()) == (opened.dev(), opened.ino())
            } else {
                true
            };
            if !is_trusted {
                return Err(Error::denied(format!(
                    "{} is another user's symlink",
                    ancestor.display()
                )));
            }
        }
        Ok(Self {
            is_shown: true,
            ..tree
        })
    }

    /// Returns true if two ids are known to belong to different items.
    pub(crate) fn is_other_item(&self, one: ItemId, other: ItemId) -> bool {
        self.root.is_other_item(one, other)
    }

    /// Returns the folder's id.
    pub(crate) fn id(&self) -> Result<FolderId> {
        FolderId::of(&self.root).map_err(|e| LocalRoot::io_error(b".", e))
    }

    /// Reads `ignore_files` again, and returns the filter for a scan.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if an ignore file in or above the folder cannot work.
    pub(crate) fn filter(
        &self,
        ignore_files: &Arc<IgnoreFiles>,
        own_files: &OwnFiles,
    ) -> Result<Filter> {
        Filter::new(&self.root, ignore_files, "", own_files)
    }

    /// Returns a scanner for this folder.
    pub(crate) fn scanner<'a>(
        &'a self,
        filter: &'a Filter,
        watcher: Option<&'a FolderWatcher>,
    ) -> Scanner<'a> {
        Scanner {
            root: &self.root,
            filter,
            watcher,
        }
    }

    /// Compares a folder with the records of its `published` names. Skips devices, FIFOs, sockets,
    /// and names that are invalid in a drive.
    pub(crate) fn compare<B>(
        &self,
        scanner: &Scanner<'_>,
        folder: &[u8],
        mut published: Vec<(Vec<u8>, B)>,
    ) -> Result<FolderListing<B>> {
        let listed = scanner
            .list(folder)
            .map_err(|e| LocalRoot::io_error(folder, e))?;
        scanner.read_ignore_file(&listed)?;
        let mut listing = FolderListing {
            entries: Vec::new(),
            missing: Vec::new(),
            excluded: Vec::new(),
            unknown: Vec::new(),
            denied: Vec::new(),
            id: listed.stat.change_token.id,
        };

        published.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        // A new pattern also applies to the items that are already published.
        let is_included = |_: &B, _: &EntryStat| false;
        scanner.compare(listed, published, is_included, |name, finding| {
            self.add_finding(&mut listing, folder, name, finding);
        });
        Ok(listing)
    }

    fn add_finding<B>(
        &self,
        listing: &mut FolderListing<B>,
        folder: &[u8],
        raw_name: &[u8],
        finding: Finding<'_, B>,
    ) {
        let Ok(name) = Name::new(raw_name) else {
            let path = String::from_utf8_lossy(&join(folder, raw_name)).into_owned();
            tracing::warn!(%path, "skipping a name that is invalid in a drive");
            return;
        };
        let (entry, stat, record) = match finding {
            Finding::Present(entry, stat, record) => (entry, stat, record),
            Finding::Excluded(record) => return listing.excluded.extend(record),
            Finding::Gone(record) => return listing.missing.push(record),
            Finding::MountPoint => return listing.unknown.push(name),
            Finding::Unreadable(e) => {
                let error = LocalRoot::io_error(&join(folder, raw_name), e);
                tracing::warn!(%error, "file cannot be read");
                return listing.unknown.push(name);
            }
        };

        let with_xattrs = false;
        let kind = match entry.item(&stat, with_xattrs) {
            Ok(Some(item)) => match item.content {
                ItemContent::Folder => LocalKind::Folder,
                ItemContent::Symlink(target) => LocalKind::Symlink(target),
                ItemContent::File(_) | ItemContent::Unread(_) => LocalKind::File,
            },
            Ok(None) => return listing.missing.extend(record),
            Err(e) => return self.add_finding(listing, folder, raw_name, Finding::Unreadable(e)),
        };
        if self.is_shown && is_denied(&entry.folder, &entry.name, &kind) {
            listing.denied.push(name);
            listing.missing.extend(record);
            return;
        }

        let entry = PublishedEntry {
            name,
            kind,
            change_token: stat.change_token,
        };
        listing.entries.push((entry, record));
    }

    /// Compares the item at `path` with its `recorded` state.
    pub(crate) fn presence(&self, path: &[u8], recorded: &ChangeToken) -> Presence {
        Presence::of(&self.root, path, recorded)
    }

    /// Returns true if anything exists at `path`. On a case-insensitive file system, other
    /// spellings also match.
    pub(crate) fn exists(&self, path: &[u8]) -> bool {
        self.root.entry(path).and_then(|entry| entry.stat()).is_ok()
    }

    /// Returns the paths and ids of the items that the exclusions of `selection` name.
    pub(crate) fn named_items(&self, selection: &Selection) -> Vec<(TreePath, ItemId)> {
        selection.named_items(&self.root)
    }

    /// Returns true if the top folder has an ignore file.
    pub(crate) fn has_ignore_file(&self) -> bool {
        self.exists(IGNORE_FILE.as_bytes())
    }

    /// Returns true if the ignore files for the entries of `folder` are as `filter` last read them.
    pub(crate) fn has_same_patterns(&self, filter: &Filter, folder: &[u8]) -> bool {
        let has_changed = filter.ignore_files.recheck(&self.root, [folder]);
        has_changed.is_ok_and(|has_changed| !has_changed)
    }

    /// Returns a warning about an ignore file that has disappeared, if there is one.
    pub(crate) fn ignore_warning(&self, filter: &Filter) -> Option<String> {
        filter.ignore_files.warnings(&self.root).into_iter().next()
    }

    /// Opens a file for reading.
    pub(crate) fn open_file(&self, path: &[u8]) -> Result<File> {
        self.root
            .entry(path)
            .and_then(|entry| entry.open())
            .map_err(|e| LocalRoot::io_error(path, e))
    }

    /// Chunks a file that probably contains most of the `known` chunks, and passes its manifest
    /// pages to `keep`. Returns `None` if the file changes during the read.
    pub(crate) fn read(
        &self,
        path: &[u8],
        known: &KnownChunks,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<Option<ChunkedFile>> {
        let io_error = |e| LocalRoot::io_error(path, e);
        let file = self.open_file(path)?;
        let change_token = EntryStat::read(&file).map_err(io_error)?.change_token;

        let mut builder = ManifestBuilder::default();
        let mut hasher = blake3::Hasher::new();
        let chunked = known.chunk_file(&file, change_token.size_bytes, io_error, |id, body| {
            hasher.update(body);
            builder.push(id, body.len() as u64, &mut keep)
        });
        match chunked {
            Err(error) if error.kind() == larder_core::ErrorKind::Conflict => return Ok(None),
            chunked => chunked?,
        }

        let manifest_root = builder.finish(keep)?;
        let hash = ChunkId(*hasher.finalize().as_bytes());
        if EntryStat::read(&file).map_err(io_error)?.change_token != change_token {
            return Ok(None);
        }
        Ok(Some(ChunkedFile {
            manifest_root,
            hash,
            change_token,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::Random;

    /// Large enough that the manifest needs a page, which is passed to the `keep` callback after
    /// the whole file has been read.
    const VIDEO_BYTES: usize = 32 << 20;

    fn list(tree: &LocalTree, folder: &[u8]) -> Result<FolderListing<()>> {
        let filter = Filter::read(&tree.root.absolute(b""), "", &OwnFiles::new([]))?;
        tree.compare(
            &tree.scanner(&filter, None),
            folder,
            vec![(b"proc".to_vec(), ())],
        )
    }

    #[test]
    fn listing_skips_special_files_and_symlink_targets() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(dir.path().join("file"), "abc").expect("the file is written");
        std::fs::create_dir(dir.path().join("folder")).expect("the folder is created");
        std::os::unix::fs::symlink("folder", dir.path().join("link")).expect("the link is created");
        let socket = std::os::unix::net::UnixListener::bind(dir.path().join("socket"));
        let tree = LocalTree::open(dir.path()).expect("the folder opens");
        let mut found = list(&tree, b"").expect("the folder is listed").entries;
        drop(socket);
        found.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let kinds: Vec<LocalKind> = found.iter().map(|(entry, _)| entry.kind.clone()).collect();
        assert_eq!(
            kinds,
            [
                LocalKind::File,
                LocalKind::Folder,
                LocalKind::Symlink(b"folder".to_vec())
            ]
        );
        assert_eq!(found[0].0.change_token.size_bytes, 3);
        assert!(list(&tree, b"link").is_err(), "symlinks are not followed");
        assert_eq!(
            [&b"link"[..], b"socket", b"gone"].map(|path| tree.exists(path)),
            [true, true, false]
        );
    }

    #[test]
    fn listing_skips_excluded_and_internal_files() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        for folder in [
            "in/private",
            "in/shown",
            "in/.larder-trash/today",
            "private",
        ] {
            std::fs::create_dir_all(dir.path().join(folder)).expect("the folder is created");
        }
        for file in ["in/.larder-sync", "in/.film.mkv.larder-part"] {
            std::fs::write(dir.path().join(file), "").expect("the file is written");
        }
        let tree = LocalTree::open(dir.path()).expect("the folder opens");
        let own_files = OwnFiles::new([dir.path().join("in/private")]);
        let filter = Filter::read(dir.path(), "", &own_files).expect("there are no patterns");
        let names = |folder: &[u8]| {
            let listing = tree
                .compare::<()>(&tree.scanner(&filter, None), folder, Vec::new())
                .expect("the folder is listed");
            assert!(listing.unknown.is_empty());
            let mut names: Vec<String> = listing
                .entries
                .iter()
                .map(|(entry, _)| entry.name.to_string())
                .collect();
            names.sort();
            names
        };
        assert_eq!(names(b""), ["in", "private"]);
        assert_eq!(names(b"in"), ["shown"]);
    }

    #[test]
    fn mount_points_are_unknown_rather_than_missing() {
        let tree = LocalTree::open(Path::new("/")).expect("the folder opens");
        let listing = list(&tree, b"").expect("the folder is listed");
        let is_proc = |name: &Name| name.as_bytes() == b"proc";
        assert!(listing.unknown.iter().any(is_proc) && listing.missing.is_empty());
        assert!(
            !listing
                .entries
                .iter()
                .any(|(entry, _)| is_proc(&entry.name))
        );
        assert!(
            list(&tree, b"proc").is_err(),
            "its entries are on another file system"
        );
    }

    #[test]
    fn a_file_that_changes_while_it_is_read_has_no_manifest() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let path = dir.path().join("film");
        let video = Random::seeded().bytes(VIDEO_BYTES);
        std::fs::write(&path, &video).expect("the file is written");
        let tree = LocalTree::open(dir.path()).expect("the folder opens");
        let no_known_chunks = KnownChunks::default();
        let read = tree
            .read(b"film", &no_known_chunks, |_, _| Ok(()))
            .expect("the file is read");
        let read = read.expect("it did not change");
        assert_eq!(
            (read.manifest_root.size_bytes, read.hash),
            (VIDEO_BYTES as u64, ChunkId::from_body(&video))
        );
        let edit = |_: ChunkId, _: &[u8]| {
            std::fs::write(&path, "edited").map_err(|e| Error::io("film", e))
        };
        assert!(
            tree.read(b"film", &no_known_chunks, edit)
                .expect("the file is read")
                .is_none()
        );
    }
}
