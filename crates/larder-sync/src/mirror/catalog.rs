//! A device's local catalog of a server's project.
//!
//! Folders are loaded page by page when they are first listed; from then on the change feed keeps them
//! current. Known names and nodes are served without the network.

use super::adoption::{Update, cursor_record};
use super::ids::Ids;
use super::round::PendingFolders;
use super::single_flight::{SingleFlight, Turn};
use crate::outbox::{self, KnownEntries, MirrorStore};
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result, Timestamp, existing};
use larder_drive::Drive;
use larder_protocol::{Origin, QuotaSpace, RemoteChange};
use larder_store::catalog::record_keys::mirror::CURSOR;
use larder_store::catalog::{
    Arrival, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview, CatalogRecords, Commit,
    Committed, Counts, Cursor, Deleted, DirEntry, FormerName, Location, OldVersion, Outbox, RawRecord,
    RawTable, RecordCursor, RecordScan, RecordTable, VersionedRecord,
};
use larder_store::kv_catalog::{Transactional, Txn};
use larder_store::locks::LockTable;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

/// Entries per request.
const PAGE: usize = 1024;

/// A catalog that combines a local catalog with the server that it mirrors.
pub struct Mirror {
    /// The local catalog and the outbox.
    pub store: MirrorStore,
    /// The drive whose catalog this is, once [`crate::SyncParts`] has joined them.
    pub(crate) drive: OnceLock<Weak<Drive>>,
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
        kept: Arc<dyn Transactional>,
        origin: Arc<dyn Origin>,
        now: fn() -> Timestamp,
        run: u64,
    ) -> Result<Self> {
        let mut mirror = Self {
            store: MirrorStore::new(kept),
            drive: OnceLock::new(),
            origin,
            now,
            single_flight: SingleFlight::default(),
            exchange: Mutex::new(()),
            is_claim_volatile: AtomicBool::new(false),
            comparing: Mutex::default(),
            noted: Mutex::default(),
            recovered: AtomicU64::new(0),
            keeping: Mutex::new(()),
            ids: None,
            run,
            on_queued: OnceLock::new(),
            space: Mutex::default(),
        };
        if mirror.local().record(RawTable::Mirror, CURSOR)?.is_none() {
            let project = mirror.origin.project()?;
            if project.root.node.id != NodeId::ROOT {
                return Err(Error::corrupt("the root folder of the server's project has a wrong id"));
            }
            let news = vec![RemoteChange::Node(Box::new(project.root))];
            let records = vec![cursor_record(project.cursor)];
            mirror.store_server_state(Update { news, records }, None, |_| Ok(()))?;
        }
        // From now on, the present entries can be sent without another claim.
        mirror.store.edit(now(), Durability::Power, |txn| outbox::start_session(txn, run))?;
        mirror.ids = mirror.take_ids()?;
        Ok(mirror)
    }

    /// Returns the local catalog, which never asks the server.
    pub fn local(&self) -> &dyn Catalog {
        self.store.catalog()
    }

    pub(super) fn ids(&self) -> Option<&Ids> {
        self.ids.as_ref()
    }

    /// Loads the first entries of a folder if they are unknown.
    pub(super) fn load_folder(&self, parent: NodeId, name: &Name) -> Result<()> {
        match self.local().lookup(parent, name) {
            Ok(node) if node.is_folder() => self.list(node.id, None, 1).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the position up to which the change feed was applied.
    pub fn cursor(&self) -> Result<Cursor> {
        Ok(Cursor(self.local().record(RawTable::Mirror, CURSOR)?.unwrap_or_default()))
    }

    /// Stores the server's state, after `first` in the same commit. This is the only way in which it gets
    /// into the mirror. Callers hold `keeping`. Returns the changes that readers may notice.
    ///
    /// `request` is the lookup or listing that has asked. Without one, this returns when all mounts show the
    /// changes. A mount may be waiting for a request, so that must not wait for the mount.
    pub(super) fn store_server_state(
        &self,
        update: Update,
        request: Option<&Turn<'_>>,
        first: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Vec<CatalogChange>> {
        let Update { mut news, records } = update;
        match request {
            Some(turn) => turn.drop_overtaken(&mut news),
            None => self.single_flight.note_news(&news),
        }
        let commit = |at| {
            let Committed { changes, .. } = self.store.edit(at, Durability::Process, |txn| {
                first(txn)?;
                news.into_iter().try_for_each(|change| outbox::adopt(txn, change))?;
                records.into_iter().try_for_each(|record| txn.apply(record))
            })?;
            Ok(if request.is_some() { self.single_flight.visible_before(changes) } else { changes })
        };
        match self.drive.get().and_then(Weak::upgrade) {
            Some(drive) if request.is_some() => drive.commits().store_server_state(commit),
            Some(drive) => drive.commits().store_and_show_server_state(commit),
            None => commit((self.now)()),
        }
    }

    /// Lets one caller at a time ask the server about `folder` (single-flight). The others wait and then find
    /// the answer stored. Names that the feed reported meanwhile are not taken from the response, because the
    /// feed is at least as new. Returns `None` if the answer is still unknown.
    ///
    /// If the feed reported a newer state of a node, the response is requested again while the feed waits.
    fn ask<R>(
        &self,
        folder: NodeId,
        is_known: impl Fn() -> Result<Option<R>>,
        ask: impl Fn() -> Result<(Vec<RemoteChange>, KnownEntries)>,
    ) -> Result<Option<R>> {
        let turn = self.single_flight.turn(folder)?;
        if let Some(known) = is_known()? {
            return Ok(Some(known));
        }
        let (mut news, mut known) = ask()?;
        let _exchange;
        let mut keeping = self.keeping.lock();
        if turn.is_overtaken(&news) {
            drop(keeping);
            _exchange = self.exchange.lock();
            (news, known) = ask()?;
            keeping = self.keeping.lock();
        }
        let records = vec![known.record(folder)];
        self.store_server_state(Update { news, records }, Some(&turn), |_| Ok(()))?;
        let found = is_known();
        drop(keeping);
        found
    }

    /// Returns true if `error` says that the server does not respond, and all names of the folder were known
    /// when it last did.
    fn is_known_offline(&self, folder: NodeId, error: &Error) -> Result<bool> {
        Ok(error.kind() == ErrorKind::Unavailable
            && self.store.known_entries(folder)? == KnownEntries::Outdated)
    }

    /// Returns the known state of a name: a node, `Some(None)` if the name is free, or `None` if it is
    /// unknown.
    fn kept_name(&self, parent: NodeId, name: &Name) -> Result<Option<Option<Node>>> {
        // Read the mark first: writers that change both never change the name after the mark.
        let is_covered = self.store.known_entries(parent)?.covers(name);
        let found = existing(self.local().lookup(parent, name))?;
        Ok((found.is_some() || is_covered).then_some(found))
    }

    /// Asks the server for the names after those known. Returns them, with the stored names that the server
    /// does not have, and what is known after them.
    pub(super) fn more_entries(
        &self,
        folder: NodeId,
        known: &KnownEntries,
    ) -> Result<(Vec<RemoteChange>, KnownEntries)> {
        let after = match known {
            KnownEntries::UpTo(last) => Some(last),
            KnownEntries::Nothing | KnownEntries::All | KnownEntries::Outdated => None,
        };
        let page = self.origin.entries(folder, after, PAGE)?;
        let known = page.next.map_or(KnownEntries::All, KnownEntries::UpTo);
        let mut gone: BTreeSet<Name> = BTreeSet::new();
        let mut at = after.cloned();
        loop {
            let kept = self.local().list(folder, at.as_ref(), PAGE)?;
            at = kept.last().map(|entry| entry.name.clone());
            gone.extend(kept.into_iter().map(|entry| entry.name).filter(|name| known.covers(name)));
            if !at.as_ref().is_some_and(|last| known.covers(last)) {
                break;
            }
        }
        let mut news = Vec::with_capacity(page.entries.len());
        for (name, node) in page.entries {
            gone.remove(&name);
            news.push(RemoteChange::Name { parent: folder, name, node: Some(Box::new(node)) });
        }
        news.extend(gone.into_iter().map(|name| RemoteChange::Name { parent: folder, name, node: None }));
        Ok((news, known))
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
            || self.kept_name(parent, name),
            || {
                let node = self.origin.find(parent, name)?.map(Box::new);
                if node.is_some() {
                    self.single_flight.found(parent, name);
                }
                // Without a mark, a comparison with the server would skip the folder.
                Ok((
                    vec![RemoteChange::Name { parent, name: name.clone(), node }],
                    self.store.known_entries(parent)?,
                ))
            },
        );
        match found {
            Err(error) if self.is_known_offline(parent, &error)? => Err(missing()),
            found => found?.flatten().ok_or_else(missing),
        }
    }

    fn lookup_here(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.local().lookup(parent, name)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        loop {
            let known = self.store.known_entries(parent)?;
            let listed = self.local().list(parent, after, limit)?;
            // Names after the known part of the folder may be missing.
            let is_sure = listed.len() == limit && listed.last().is_none_or(|last| known.covers(&last.name));
            if known == KnownEntries::All || is_sure {
                return Ok(listed);
            }
            let asked = self.ask(
                parent,
                || Ok((self.store.known_entries(parent)? != known).then_some(())),
                || self.more_entries(parent, &known),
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
        self.local().prepare(ops)
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        if commit.ops.is_empty() {
            return Ok(Committed::default());
        }
        if commit.ops.iter().all(is_own) {
            return self.store.commit(commit);
        }
        self.check_ids(&commit.ops)?;
        let committed = self.store.commit(commit)?;
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(committed)
    }

    fn outbox(&self) -> Option<&dyn Outbox> {
        Some(self)
    }

    larder_store::forward_catalog!(this => this.local(); node, names, xattr, xattrs, locks);
}

impl CatalogRecords for Mirror {
    larder_store::forward_catalog!(this => this.local(); record, records_page, stored, stored_page);
}

impl CatalogHistory for Mirror {
    larder_store::forward_catalog!(this => this.local();
        versions_page, deleted_page, deleted_as, moved_away, arrivals
    );
}

impl CatalogFeed for Mirror {
    larder_store::forward_catalog!(this => this.local(); changes, now);
}

impl CatalogOverview for Mirror {
    larder_store::forward_catalog!(this => this.local();
        first_node_from, newest_ctime, counts, used_bytes
    );
}

/// Returns true if `op` concerns only this device, and is not sent.
fn is_own(op: &Op) -> bool {
    matches!(
        op,
        Op::SetRecord { .. } | Op::Lock(_) | Op::Put(_) | Op::Remove { .. } | Op::PurgeHistory { .. }
    )
}
