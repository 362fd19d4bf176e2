//! A device's local catalog of a server's project.
//!
//! Folders are loaded page by page when they are first listed; from then on the change feed keeps them
//! current. Known names and nodes are served without the network.

use super::adoption::{adopt, cursor_record, is_own, record};
use super::ids::Ids;
use super::known_entries::KnownEntries;
use super::round::PendingFolders;
use super::single_flight::SingleFlight;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result, Timestamp, existing};
use larder_protocol::{Origin, QuotaSpace};
use larder_store::catalog::record_keys::mirror::CURSOR;
use larder_store::catalog::{
    Arrival, Catalog, CatalogChange, Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName,
    Location, OldVersion, Outbox, RawRecord, RawTable, RecordCursor, RecordScan, RecordTable,
    VersionedRecord,
};
use larder_store::locks::LockTable;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

/// Entries per request.
const PAGE: usize = 1024;

/// A callback for changes that are stored outside of [`Mirror::follow`] and may invalidate the caches of
/// readers.
pub type ChangeListener = Box<dyn Fn(&[CatalogChange]) + Send + Sync>;

/// A catalog that combines a local catalog with the server that it mirrors.
pub struct Mirror {
    /// The local catalog, which never asks the server.
    pub(crate) kept: Arc<dyn Outbox>,
    pub(super) origin: Arc<dyn Origin>,
    pub(super) now: fn() -> Timestamp,
    pub(super) single_flight: SingleFlight,
    /// Serialises pushing changes and reading the feed.
    pub(super) exchange: Mutex<()>,
    /// The last claim of entries may not survive power loss.
    pub(super) is_claim_volatile: AtomicBool,
    /// The folders that a comparison with the server still has to cover.
    pub(super) comparing: Mutex<PendingFolders>,
    /// The number of conflict records, once counted, plus the conflicts that were over the limit.
    pub(crate) noted: Mutex<Option<usize>>,
    /// Files and folders that went into the recovery folder since the opening.
    pub(crate) recovered: AtomicU64,
    /// Serialises storing the server's state.
    pub(super) keeping: Mutex<()>,
    listener: OnceLock<ChangeListener>,
    ids: Option<Ids>,
    /// A random number that identifies this opening.
    pub(super) run: u64,
    pub(super) on_queued: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The space of the server's project, as the last page of the feed said.
    pub(super) space: Mutex<Option<QuotaSpace>>,
}

impl Mirror {
    /// Opens the mirror of the project of `origin` in `kept`; `run` is a random number.
    ///
    /// # Errors
    /// Errors from the index. The first opening also asks the server for the top folder, and may fail.
    pub fn open(
        kept: Arc<dyn Outbox>,
        origin: Arc<dyn Origin>,
        now: fn() -> Timestamp,
        run: u64,
    ) -> Result<Self> {
        let mut mirror = Self {
            kept,
            origin,
            now,
            single_flight: SingleFlight::default(),
            exchange: Mutex::new(()),
            is_claim_volatile: AtomicBool::new(false),
            comparing: Mutex::default(),
            noted: Mutex::default(),
            recovered: AtomicU64::new(0),
            keeping: Mutex::new(()),
            listener: OnceLock::new(),
            ids: None,
            run,
            on_queued: OnceLock::new(),
            space: Mutex::default(),
        };
        if mirror.kept.record(RawTable::Mirror, CURSOR)?.is_none() {
            let project = mirror.origin.project()?;
            if project.root.node.id != NodeId::ROOT {
                return Err(Error::corrupt("the root folder of the server's project has a wrong id"));
            }
            mirror.store_server_state(vec![adopt(project.root), cursor_record(&project.cursor)])?;
        }
        // From now on, the present entries can be sent without another claim.
        mirror.commit_here(vec![Op::StartSession { run }], Durability::Power)?;
        mirror.ids = mirror.take_ids()?;
        Ok(mirror)
    }

    /// Returns the local catalog, which never asks the server.
    pub fn local(&self) -> &dyn Catalog {
        &*self.kept
    }

    pub(super) fn ids(&self) -> Option<&Ids> {
        self.ids.as_ref()
    }

    /// Loads the first entries of a folder if they are unknown.
    pub(super) fn load_folder(&self, parent: NodeId, name: &Name) -> Result<()> {
        match self.kept.lookup(parent, name) {
            Ok(node) if node.is_folder() => self.list(node.id, None, 1).map(drop),
            _ => Ok(()),
        }
    }

    /// Registers `listener`, which is called on the thread of a request and must not wait for that request.
    pub fn set_listener(&self, listener: ChangeListener) {
        self.listener.get_or_init(|| listener);
    }

    /// Returns the position up to which the change feed was applied.
    pub fn cursor(&self) -> Result<Cursor> {
        Ok(Cursor(self.kept.record(RawTable::Mirror, CURSOR)?.unwrap_or_default()))
    }

    /// Stores the server's state, and reports the changes that readers may notice.
    fn store_server_state(&self, ops: Vec<Op>) -> Result<()> {
        let committed = self.commit_here(ops, Durability::Process)?;
        let changes = self.single_flight.visible_before(committed.changes);
        if let Some(listener) = self.listener.get().filter(|_| !changes.is_empty()) {
            listener(&changes);
        }
        Ok(())
    }

    pub(super) fn known(&self, folder: NodeId) -> Result<KnownEntries> {
        KnownEntries::decode(self.kept.record(RawTable::Mirror, &folder.0.to_be_bytes())?.as_deref())
    }

    /// Lets one caller at a time ask the server about `folder` (single-flight). The others wait and then find
    /// the answer stored. Names that the feed reported meanwhile are not taken from the response, because the
    /// feed is at least as new. Returns `None` if the answer is still unknown.
    ///
    /// If the feed reported a newer state of a node, the response is requested again while the feed waits.
    fn ask<R>(
        &self,
        folder: NodeId,
        is_known: impl Fn(&Self) -> Result<Option<R>>,
        ask: impl Fn(&Self) -> Result<Vec<Op>>,
    ) -> Result<Option<R>> {
        let turn = self.single_flight.turn(folder)?;
        if let Some(known) = is_known(self)? {
            return Ok(Some(known));
        }
        let ops = ask(self)?;
        let keeping = self.keeping.lock();
        if !turn.is_overtaken(&ops) {
            self.store_server_state(turn.without_overtaken(ops))?;
            return is_known(self);
        }
        drop(keeping);
        let _exchange = self.exchange.lock();
        let ops = ask(self)?;
        let _keeping = self.keeping.lock();
        self.store_server_state(turn.without_overtaken(ops))?;
        is_known(self)
    }

    /// Returns true if `error` says that the server does not respond, and all names of the folder were known
    /// when it last did.
    fn is_known_offline(&self, folder: NodeId, error: &Error) -> Result<bool> {
        Ok(error.kind() == ErrorKind::Unavailable && self.known(folder)? == KnownEntries::Outdated)
    }

    /// Returns the known state of a name: a node, `Some(None)` if the name is free, or `None` if it is
    /// unknown.
    fn kept_name(&self, parent: NodeId, name: &Name) -> Result<Option<Option<Node>>> {
        // Read the mark first: writers that change both never change the name after the mark.
        let is_covered = self.known(parent)?.covers(name);
        let found = existing(self.kept.lookup(parent, name))?;
        Ok((found.is_some() || is_covered).then_some(found))
    }

    /// Asks the server for the names after those known, and returns the operations that store them. Stored
    /// names that the server does not have are removed.
    pub(super) fn more_entries(&self, folder: NodeId, known: &KnownEntries) -> Result<Vec<Op>> {
        let after = match known {
            KnownEntries::UpTo(last) => Some(last),
            KnownEntries::Nothing | KnownEntries::All | KnownEntries::Outdated => None,
        };
        let page = self.origin.entries(folder, after, PAGE)?;
        let known = page.next.map_or(KnownEntries::All, KnownEntries::UpTo);
        let mut gone: BTreeSet<Name> = BTreeSet::new();
        let mut at = after.cloned();
        loop {
            let kept = self.kept.list(folder, at.as_ref(), PAGE)?;
            at = kept.last().map(|entry| entry.name.clone());
            gone.extend(kept.into_iter().map(|entry| entry.name).filter(|name| known.covers(name)));
            if !at.as_ref().is_some_and(|last| known.covers(last)) {
                break;
            }
        }
        let mut ops: Vec<Op> = Vec::with_capacity(page.entries.len() + 1);
        for (name, node) in page.entries {
            gone.remove(&name);
            ops.push(Op::AdoptName { parent: folder, name, node: Some(Box::new(node)) });
        }
        ops.extend(gone.into_iter().map(|name| Op::AdoptName { parent: folder, name, node: None }));
        ops.push(record(&folder.0.to_be_bytes(), Some(known.encode())));
        Ok(ops)
    }
}

impl Catalog for Mirror {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        let missing = || Error::not_found(format!("{name} not found"));
        if let Some(known) = self.kept_name(parent, name)? {
            return known.ok_or_else(missing);
        }
        // Before the response: if the name appears from now on, callers must be notified.
        self.single_flight.missed(parent, name);
        let found = self.ask(
            parent,
            |mirror| mirror.kept_name(parent, name),
            |mirror| {
                let node = mirror.origin.find(parent, name)?.map(Box::new);
                if node.is_some() {
                    mirror.single_flight.found(parent, name);
                }
                // Without a mark, a comparison with the server would skip the folder.
                let mark = mirror.known(parent)?.encode();
                let named = Op::AdoptName { parent, name: name.clone(), node };
                Ok(vec![named, record(&parent.0.to_be_bytes(), Some(mark))])
            },
        );
        match found {
            Err(error) if self.is_known_offline(parent, &error)? => Err(missing()),
            found => found?.flatten().ok_or_else(missing),
        }
    }

    fn lookup_here(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.kept.lookup(parent, name)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        loop {
            let known = self.known(parent)?;
            let listed = self.kept.list(parent, after, limit)?;
            // Names after the known part of the folder may be missing.
            let is_sure = listed.len() == limit && listed.last().is_none_or(|last| known.covers(&last.name));
            if known == KnownEntries::All || is_sure {
                return Ok(listed);
            }
            let asked = self.ask(
                parent,
                |mirror| Ok((mirror.known(parent)? != known).then_some(())),
                |mirror| mirror.more_entries(parent, &known),
            );
            if let Err(error) = &asked
                && self.is_known_offline(parent, error)?
            {
                return Ok(listed);
            }
            asked?.ok_or_else(|| Error::corrupt("the listing of a folder was not stored"))?;
        }
    }

    fn new_id(&self) -> Result<NodeId> {
        self.id_for_new()
    }

    fn prepare(&self, ops: &[Op]) -> Result<()> {
        // Not in `commit`: the bytes in open files would be lost with their mount.
        if !ops.iter().all(is_own) {
            self.check_writable()?;
        }
        self.load_required(ops)?;
        self.kept.prepare(ops)
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        if commit.ops.is_empty() {
            return Ok(Committed::default());
        }
        if commit.ops.iter().all(is_own) {
            return self.kept.commit(commit);
        }
        let committed = self.kept.commit(Commit { ops: self.local_ops(commit.ops)?, ..commit })?;
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(committed)
    }

    fn outbox(&self) -> Option<&dyn Outbox> {
        Some(self)
    }

    larder_store::forward_catalog!(this => this.kept;
        node, names, xattr, xattrs, record, records_page, stored, stored_page, first_node_from, newest_ctime,
        versions_page, deleted_page, deleted_as, moved_away, arrivals, changes, now, locks, counts, used_bytes
    );
}
