//! Compares folders with their baselines, reading only names and metadata. Symlinks are not
//! followed, and other file systems are skipped because they may be Larder's own mounts.

use crate::folder::entry::{EntryStat, LocalEntry};
use crate::folder::filter::Filter;
use crate::folder::root::LocalRoot;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::{join, name};
use rustix::fd::OwnedFd;
use std::collections::{HashMap, HashSet};
use std::io;

/// Reads the folders below one root.
pub(crate) struct Scanner<'a> {
    pub(in crate::folder) root: &'a LocalRoot,
    pub(in crate::folder) filter: &'a Filter,
    /// If set, each folder is added to this watcher before it is read.
    pub(in crate::folder) watcher: Option<&'a FolderWatcher>,
}

/// Which subfolders the scan of a folder descends into.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Descend {
    All,
    /// Only the subfolders that are new, have changed, or were not being watched.
    AsNeeded,
}

/// A complete listing of a folder.
pub(in crate::folder) struct Listing<'a> {
    path: &'a [u8],
    dir: OwnedFd,
    pub stat: EntryStat,
    pub names: Vec<Vec<u8>>,
    /// The baseline's names for those of `names` that are aliases.
    pub by_alias: HashMap<Vec<u8>, Vec<u8>>,
    /// True if changes below the folder may have been missed.
    pub is_newly_watched: bool,
}

/// What a scan finds under a name. `B` is an item of the baseline.
pub(in crate::folder) enum Finding<'a, B> {
    Present(&'a LocalEntry, EntryStat, Option<B>),
    Excluded(Option<B>),
    Gone(B),
    /// Another file system hides the item, whose state is therefore unknown.
    MountPoint,
    /// The item's state is unknown.
    Unreadable(io::Error),
}

impl Scanner<'_> {
    /// Returns the folders at which a scan starts, parents first. Those that are not in the
    /// baseline can be skipped, because their parents have changed too.
    pub(crate) fn start_folders(&self, changed: &ChangedFolders) -> Vec<(TreePath, Descend)> {
        match changed {
            ChangedFolders::All => vec![(TreePath::new(), Descend::All)],
            ChangedFolders::Some(folders) => folders
                .iter()
                .filter_map(|folder| self.root.to_tree_path(folder))
                .map(|path| (path, Descend::AsNeeded))
                .collect(),
        }
    }

    /// Watches a folder. Returns true if it was not already watched, in which case it has to be
    /// scanned although no change was reported.
    pub(crate) fn watch(&self, folder: &[u8]) -> bool {
        match self.watcher {
            Some(watcher) => watcher.watch(&self.root.absolute(folder)),
            None => false,
        }
    }

    /// Lists a folder. An error says nothing about its items: if the folder is gone, the scan of
    /// its parent finds that out.
    ///
    /// # Errors
    /// `CrossesDevices` if something is mounted over the folder, or any error from reading it.
    pub(in crate::folder) fn list<'p>(&self, path: &'p [u8]) -> io::Result<Listing<'p>> {
        // Watch before reading, so that no change is missed.
        let is_newly_watched = self.watch(path);
        let (dir, names) = self.root.names(path)?;
        let stat = EntryStat::read(&dir)?;

        // One of Larder's own folders may have been moved here since the parent was listed.
        if self.filter.own_files.contains_inode(&stat) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Listing {
            path,
            dir,
            stat,
            names,
            by_alias: HashMap::new(),
            is_newly_watched,
        })
    }

    /// Reads the ignore file of a listed folder, which [`Scanner::compare`] then applies.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if the file cannot work. The folder must not be compared then.
    pub(in crate::folder) fn read_ignore_file(
        &self,
        listing: &Listing<'_>,
    ) -> larder_core::Result<()> {
        let id = listing.stat.change_token.id;
        self.filter
            .ignore_files
            .enter(self.root, listing.path, id, &listing.names)
    }

    /// Reports each name in `listing` or in `baseline`, which must be sorted by name. A name that
    /// appears or disappears meanwhile is left to the next scan.
    ///
    /// `is_included` returns true for an item that need not be matched against the filter again.
    pub(in crate::folder) fn compare<N: AsRef<[u8]>, B>(
        &self,
        listing: Listing<'_>,
        baseline: Vec<(N, B)>,
        is_included: impl Fn(&B, &EntryStat) -> bool,
        mut report: impl FnMut(&[u8], Finding<'_, B>),
    ) {
        let folder = listing.path;
        // Each listed name takes its item out of the baseline, which leaves the missing items.
        let mut baseline: Vec<(N, Option<B>)> = baseline
            .into_iter()
            .map(|(name, base)| (name, Some(base)))
            .collect();
        let mut entry = LocalEntry {
            folder: listing.dir,
            name: Vec::new(),
        };

        for listed in listing.names {
            entry.name = listed;
            let name = &listing.by_alias.get(&entry.name).unwrap_or(&entry.name)[..];
            let base = match baseline.binary_search_by(|(other, _)| other.as_ref().cmp(name)) {
                Ok(index) => baseline[index].1.take(),
                Err(_) => None,
            };

            // Do not touch an excluded item, because it may be a mount that hangs.
            if base.is_none() && self.excludes_any_kind(&join(folder, name)) {
                report(name, Finding::Excluded(base));
                continue;
            }

            let finding = match entry.stat() {
                Ok(stat) => {
                    let is_included = base.as_ref().is_some_and(|base| is_included(base, &stat));
                    if !is_included && self.filter.excludes_local(&join(folder, name), &stat) {
                        Finding::Excluded(base)
                    } else if self.root.is_same_file_system(&stat) {
                        Finding::Present(&entry, stat, base)
                    } else {
                        Finding::MountPoint
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(_) if self.excludes_any_kind(&join(folder, name)) => Finding::Excluded(base),
                Err(e) => Finding::Unreadable(e),
            };
            report(name, finding);
        }

        let mut missing = baseline
            .into_iter()
            .filter_map(|(name, base)| Some((name, base?)))
            .collect();
        self.retain_gone(folder, &entry.folder, &mut missing);
        for (name, base) in missing {
            report(name.as_ref(), Finding::Gone(base));
        }
    }

    fn excludes_any_kind(&self, path: &[u8]) -> bool {
        self.filter.excludes(path, false) && self.filter.excludes(path, true)
    }

    /// Keeps the `missing` items that are certainly gone. A listing can omit a file that is being
    /// replaced.
    fn retain_gone<N: AsRef<[u8]>, B>(
        &self,
        folder: &[u8],
        dir: &OwnedFd,
        missing: &mut Vec<(N, B)>,
    ) {
        let listed_as =
            |real_name: &N| name(&self.root.disk_path(&join(folder, real_name.as_ref()))).to_vec();
        let may_exist =
            missing.iter().any(
                |(name, _)| match EntryStat::read_at(dir, &listed_as(name)) {
                    Ok(_) => true,
                    Err(e) => e.kind() != io::ErrorKind::NotFound,
                },
            );
        if !may_exist {
            return;
        }

        // Only another listing can tell, because a lookup may also find other spellings.
        match self.root.names(folder) {
            Ok((_, names)) => {
                let names: HashSet<Vec<u8>> = names.into_iter().collect();
                missing.retain(|(name, _)| !names.contains(&listed_as(name)));
            }
            Err(_) => missing.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder::OwnFiles;
    use std::fs;

    #[test]
    fn file_that_a_listing_omits_is_not_gone() -> Result<(), Box<dyn std::error::Error>> {
        for can_list_again in [true, false] {
            let dir = tempfile::tempdir()?;
            fs::create_dir(dir.path().join("in"))?;
            let scanner = Scanner {
                root: &LocalRoot::open(dir.path(), String::new(), Default::default())?,
                filter: &Filter::read(dir.path(), "", &OwnFiles::new([]))?,
                watcher: None,
            };

            let listing = scanner.list(b"in")?;
            fs::write(dir.path().join("in/saved"), "")?;
            if !can_list_again {
                fs::rename(dir.path().join("in"), dir.path().join("out"))?;
            }

            let baseline = ["deleted", "saved"].map(|name| (name, name)).to_vec();
            let mut gone = Vec::new();
            scanner.compare(
                listing,
                baseline,
                |_, _| true,
                |_, finding| {
                    if let Finding::Gone(name) = finding {
                        gone.push(name);
                    }
                },
            );
            assert_eq!(gone, Vec::from_iter(can_list_again.then_some("deleted")));
        }
        Ok(())
    }
}
