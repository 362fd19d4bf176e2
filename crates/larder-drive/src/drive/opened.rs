//! Remembers the files that were recently opened on a device, so that their next versions can be
//! fetched before anyone asks for them.
//!
//! A file is remembered by its folder and name, because most editors save by replacing the file. It
//! counts only if all of it was on the device, or is being completed as a document, so a look at
//! the start of a film costs nothing later.

use crate::{Clock, Contents, Tree};
use larder_core::{DAY_NS, DrivePath, HOUR_NS, Location, Name, Node, NodeId, Result, Timestamp};
use larder_store::catalog::{MAX_RECORD_KEY_BYTES, RawTable, records};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// How long a file is kept up to date after it was last opened.
const KEPT_NS: i64 = 14 * DAY_NS;
/// Larger files are not kept up to date, because one change could displace much of the cache.
const MAX_FILE_BYTES: u64 = 256 << 20;
/// Maximum number of files in a project. Beyond this, the older half is forgotten.
const MAX_FILES: usize = 20_000;
/// The minimum time between two commits. A crash loses the opens since the last commit.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The recently opened files of a project, which are loaded on first use.
#[derive(Default)]
pub(super) struct OpenedState(Mutex<Option<State>>);

#[derive(Default)]
struct State {
    files: HashMap<Location, Opened>,
    /// The locations whose stored record is out of date.
    unsaved: HashSet<Location>,
    /// The time of the last commit, on the monotonic clock.
    saved_at: Option<Duration>,
}

#[derive(Clone, Copy)]
struct Opened {
    at: Timestamp,
    /// The digest of the content that was opened.
    content: [u8; 16],
}

impl State {
    fn load(catalog: &dyn Catalog) -> Result<Self> {
        let mut state = Self::default();
        for record in records(catalog, RawTable::Opened) {
            let (key, value) = record?;
            state.files.extend(decode(&key, &value));
        }
        Ok(state)
    }

    fn insert(&mut self, location: Location, opened: Opened) {
        if self.files.len() >= MAX_FILES {
            let mut times: Vec<Timestamp> = self.files.values().map(|file| file.at).collect();
            let (_, median, _) = times.select_nth_unstable(MAX_FILES / 2);
            self.forget(|_, file| file.at <= *median);
        }
        self.files.insert(location.clone(), opened);
        self.unsaved.insert(location);
    }

    fn forget(&mut self, should_forget: impl Fn(&Location, &Opened) -> bool) {
        let forgotten = self.files.extract_if(|at, file| should_forget(at, file));
        self.unsaved.extend(forgotten.map(|(location, _)| location));
    }
}

impl OpenedState {
    fn lock(&self, catalog: &dyn Catalog) -> MappedMutexGuard<'_, State> {
        MutexGuard::map(self.0.lock(), |state| {
            state.get_or_insert_with(|| {
                State::load(catalog).unwrap_or_else(|error| {
                    tracing::warn!(%error, "failed to load the recently opened files");
                    State::default()
                })
            })
        })
    }

    /// Records and stores a document that is about to be completed.
    pub(super) fn add_document(
        &self,
        catalog: &dyn Catalog,
        clock: &Clock,
        file: &Node,
    ) -> Result<()> {
        if let (Some(location), Some(content)) = (location_of(file), digest_of(file)) {
            let at = clock.now();
            self.lock(catalog).insert(location, Opened { at, content });
        }
        self.save(catalog, clock)
    }

    fn save(&self, catalog: &dyn Catalog, clock: &Clock) -> Result<()> {
        let mut state = self.lock(catalog);
        let mut ops = Vec::new();
        for location in std::mem::take(&mut state.unsaved) {
            ops.push(record_op(&location, state.files.get(&location)));
        }
        drop(state);
        if ops.is_empty() {
            return Ok(());
        }

        // Subscribers are not notified, because they would take this for a change of the rules.
        catalog.commit(Commit {
            at: clock.now(),
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })?;
        Ok(())
    }
}

/// The recently opened files of a drive. Only a device has any.
#[derive(Clone, Copy)]
pub struct OpenedFiles<'a> {
    pub(super) tree: &'a Tree,
    pub(super) catalog: &'a dyn Catalog,
    pub(super) contents: &'a Contents,
    pub(super) clock: &'a Clock,
    pub(super) state: &'a OpenedState,
}

impl OpenedFiles<'_> {
    fn lock(&self) -> MappedMutexGuard<'_, State> {
        self.state.lock(self.catalog)
    }

    /// Records that an application has used the file `id`. Never waits for the server.
    ///
    /// # Errors
    /// Errors of the local store.
    pub fn record(&self, id: NodeId) -> Result<()> {
        let node = self.catalog.node(id)?;
        let (Some(location), Some(content)) = (location_of(&node), digest_of(&node)) else {
            return Ok(());
        };

        let now = self.clock.now();
        let is_known = |file: &Opened| file.content == content && now.0 - file.at.0 < HOUR_NS;
        if self.lock().files.get(&location).is_some_and(is_known) {
            return Ok(());
        }
        let is_local = self.contents.residency(&node)?.bytes == node.size_bytes();
        if !is_local {
            return Ok(());
        }

        let mut state = self.lock();
        state.insert(location, Opened { at: now, content });

        let uptime = self.clock.monotonic();
        if state.saved_at.is_some_and(|at| uptime < at + SAVE_INTERVAL) {
            return Ok(());
        }
        state.saved_at = Some(uptime);
        drop(state);
        self.save()
    }

    /// Returns true if no file was opened recently.
    pub fn is_empty(&self) -> bool {
        self.lock().files.is_empty()
    }

    /// Returns true if a version of `file` was opened recently, and `file` is small enough to keep.
    pub fn contains(&self, file: &Node) -> bool {
        file.size_bytes() <= MAX_FILE_BYTES
            && location_of(file).is_some_and(|location| self.lock().files.contains_key(&location))
    }

    /// Returns true if `file` has replaced content that was opened within the last two weeks.
    pub fn is_newer_version(&self, file: &Node) -> bool {
        let (Some(location), Some(content)) = (location_of(file), digest_of(file)) else {
            return false;
        };
        let oldest = self.clock.now().0 - KEPT_NS;
        let is_older = |opened: &Opened| opened.content != content && opened.at.0 >= oldest;
        self.lock().files.get(&location).is_some_and(is_older)
    }

    /// Returns the files for which [`OpenedFiles::is_newer_version`] is true, and forgets those
    /// that were last opened too long ago.
    pub fn newer_versions(&self) -> Vec<NodeId> {
        let oldest = self.clock.now().0 - KEPT_NS;
        let mut state = self.lock();
        state.forget(|_, file| file.at.0 < oldest);
        let locations: Vec<Location> = state.files.keys().cloned().collect();
        drop(state);

        let mut files = Vec::new();
        for (parent, name) in locations {
            if let Ok(file) = self.catalog.lookup_local(parent, &name)
                && self.is_newer_version(&file)
            {
                files.push(file.id);
            }
        }
        files
    }

    /// Stops completing and updating the files at and below `path`, until they are opened again.
    ///
    /// # Errors
    /// Errors of the local store.
    pub fn forget_below(&self, path: &DrivePath) -> Result<()> {
        let locations: Vec<Location> = self.lock().files.keys().cloned().collect();
        let mut below = HashSet::new();
        for (parent, name) in locations {
            if let Ok(folder) = self.tree.path_of(parent)
                && path.contains(&folder.join(name.clone()))
            {
                below.insert((parent, name));
            }
        }

        self.lock().forget(|location, _| below.contains(location));
        if let Some(fetcher) = self.contents.fetcher() {
            let is_below = |id| self.tree.path_of(id).is_ok_and(|file| path.contains(&file));
            fetcher.cancel_documents(is_below)?;
        }
        self.save()
    }

    /// Stores what has changed since the last call.
    ///
    /// # Errors
    /// Errors of the local store.
    pub fn save(&self) -> Result<()> {
        self.state.save(self.catalog, self.clock)
    }
}

/// Returns the operation that stores or deletes the record of a file. The longest names do not fit
/// into a key, and continue at the end of the value.
fn record_op((parent, name): &Location, file: Option<&Opened>) -> Op {
    let mut key = [&parent.0.to_be_bytes(), name.as_bytes()].concat();
    let name_end = key.split_off(key.len().min(MAX_RECORD_KEY_BYTES));
    Op::SetRecord {
        table: RawTable::Opened,
        key,
        value: file.map(|file| [&file.at.0.to_be_bytes()[..], &file.content, &name_end].concat()),
    }
}

fn decode(key: &[u8], value: &[u8]) -> Option<(Location, Opened)> {
    let (parent, name_start) = key.split_first_chunk()?;
    let (at, rest) = value.split_first_chunk()?;
    let (content, name_end) = rest.split_first_chunk()?;

    let name = Name::new([name_start, name_end].concat()).ok()?;
    let location = (NodeId(u64::from_be_bytes(*parent)), name);
    let opened = Opened {
        at: Timestamp(i64::from_be_bytes(*at)),
        content: *content,
    };
    Some((location, opened))
}

fn location_of(node: &Node) -> Option<Location> {
    if node.nlink == 0 {
        return None;
    }
    Some((node.parent, node.name.clone()?))
}

/// Returns the digest of a file's content, unless the file is too large to keep up to date.
fn digest_of(node: &Node) -> Option<[u8; 16]> {
    let root = node.manifest_root()?;
    (root.size_bytes <= MAX_FILE_BYTES).then(|| root.digest())
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::name::MAX_NAME_BYTES;
    use larder_store::KvCatalog;
    use larder_store::memory::MemoryKv;

    #[test]
    fn names_of_any_length_are_stored() -> Result<()> {
        let clock = Clock::manual(Timestamp(0));
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?;
        let state = OpenedState::default();
        let mut locations = HashSet::new();
        for name in ["a".to_owned(), "b".repeat(MAX_NAME_BYTES)] {
            let location = (NodeId::ROOT, Name::new(name)?);
            let opened = Opened {
                at: clock.now(),
                content: [1; 16],
            };
            state.lock(&catalog).insert(location.clone(), opened);
            locations.insert(location);
        }

        state.save(&catalog, &clock)?;
        let stored: HashSet<Location> = State::load(&catalog)?.files.into_keys().collect();
        assert_eq!(stored, locations);

        state.lock(&catalog).forget(|_, _| true);
        state.save(&catalog, &clock)?;
        assert!(State::load(&catalog)?.files.is_empty());
        Ok(())
    }
}
