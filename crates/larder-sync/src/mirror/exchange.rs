//! The exchange between a mirror and its server: the change feed, ids for new nodes, and the outbox.

use super::acknowledged::acknowledged_record;
use super::adoption::{Update, cursor_record};
use super::catalog::Mirror;
use super::ids::{Ids, UsedBlocks, none_left, none_yet};
use super::own_times::OwnTimes;
use crate::outbox::{self, QueueState, Rewrite, keys};
use larder_core::{ChunkId, Error, ErrorKind, NodeId, QueuedEntry, Result};
use larder_protocol::{FeedPage, Pushed, QuotaSpace, Refused, RemoteChange};
use larder_store::catalog::{
    CatalogChange, Durability, HeldContent, Op, Outbox, OutboxStep, RawTable, Replace, Unlink,
};
use std::ops::Range;

/// The result of a push.
#[derive(Debug)]
pub struct PushOutcome {
    /// The number of entries that the server applied.
    pub done: usize,
    /// Why the next entry was refused, and the server's present state of everything that was touched.
    pub refused: Option<(Refused, Vec<RemoteChange>)>,
}

impl Mirror {
    /// Returns the space of the server's project if a quota limits it and [`Mirror::follow`] has learnt of
    /// it.
    pub fn space(&self) -> Option<QuotaSpace> {
        *self.space.lock()
    }

    /// Applies up to `limit` changes of the server. Returns what they have changed here, and true if there
    /// are more.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far, or the server has lost changes of this device,
    /// and [`Mirror::compare`] is needed.
    pub fn follow(&self, limit: usize) -> Result<(Vec<CatalogChange>, bool)> {
        let turn = self.exchange.lock();
        let FeedPage { news, cursor, more, space } = self.origin.changes(&self.cursor()?, limit)?;
        let acknowledged = self.acknowledged()?;
        if let Some(last) = &acknowledged {
            self.check_acknowledged(last, &cursor)?;
        }
        *self.space.lock() = space;
        let keeping = self.keeping.lock();
        let mut records = vec![cursor_record(cursor)];
        if acknowledged.is_some() && !more {
            records.push(acknowledged_record(None));
        }
        let changes = self.store_server_state(Update { news, records }, None, |_| Ok(()))?;
        drop((keeping, turn));
        // If this fails, the old ids remain in use, and the next call tries again. `require_ids` requests the
        // first ones.
        if !self.awaits_ids()
            && let Err(error) = self.renew_ids()
        {
            tracing::debug!(%error, "cannot renew the id range");
        }
        Ok((changes, more))
    }

    /// Takes a block of ids; `None` if the user may only read. If the server grants none for another reason,
    /// the mirror gets them later.
    pub(super) fn take_ids(&self) -> Result<Option<Ids>> {
        let record = self.local().record(RawTable::Pushing, keys::RANGE)?;
        if let Some(taken) = record.as_deref().map(UsedBlocks::decode) {
            let mut taken = taken.ok_or_else(|| Error::corrupt("invalid record of the id range"))?;
            if let Some(ids) = self.take_block(&mut taken, self.run)? {
                return Ok(Some(Ids::new(ids, false)));
            }
        }
        match self.new_block() {
            Ok(ids) => Ok(Some(Ids::new(ids, true))),
            Err(error) if error.kind() == ErrorKind::Denied && self.may_only_read() => Ok(None),
            Err(error) if passes(error.kind()) => {
                tracing::warn!(%error, "no ids from the server yet; changes are refused");
                Ok(Some(Ids::awaited()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns true if the server has granted no ids since the opening. Until then, the mirror refuses all
    /// changes: the server has not said that its user may write.
    fn awaits_ids(&self) -> bool {
        self.ids().is_some_and(|ids| ids.may_write() && ids.are_awaited())
    }

    /// Returns true if the server has granted no ids since the opening, also while the user may only read.
    pub(crate) fn lacks_ids(&self) -> bool {
        self.ids().is_some_and(Ids::are_awaited)
    }

    /// Requests ids if the server has granted none since the opening.
    ///
    /// # Errors
    /// Errors from the server, except if it has turned out that the user may only read.
    pub fn require_ids(&self) -> Result<()> {
        if !self.awaits_ids() {
            return Ok(());
        }
        let renewed = self.renew_ids();
        if self.awaits_ids() { renewed } else { Ok(()) }
    }

    /// Makes new nodes use a range of ids that no device had before. If this device's directory was restored
    /// from a backup, its own range has been used further than it knows. If the user may only read now, the
    /// mirror refuses changes until the server permits them again.
    fn renew_ids(&self) -> Result<()> {
        let Some(ids) = self.ids() else { return Ok(()) };
        let Some(_turn) = ids.begin_renewal() else { return Ok(()) };
        if !ids.may_write() {
            self.ask_permission()?;
            ids.permit(true);
        }
        if !ids.is_fresh() {
            let block = self.new_block().inspect_err(|error| {
                // Earlier servers return the same error while their disk is read-only.
                if error.kind() == ErrorKind::Denied {
                    self.check_permission();
                }
            });
            ids.renew(block?);
        }
        Ok(())
    }

    /// Finds out whether the user may only read now, after the server has refused a change. A device that was
    /// removed may not read, either. It still takes changes, and sends them after a new log-in.
    pub fn check_permission(&self) {
        let Some(ids) = self.ids().filter(|ids| ids.may_write()) else { return };
        if self.may_only_read() {
            ids.permit(false);
        }
    }

    /// Asks the server whether the user may read, but not write.
    fn may_only_read(&self) -> bool {
        self.origin.project().is_ok()
            && self.ask_permission().is_err_and(|error| error.kind() == ErrorKind::Denied)
    }

    /// Makes a request that the server answers only to users who may write, and without a change on its disk.
    fn ask_permission(&self) -> Result<()> {
        self.origin.missing(&[ChunkId::from_body(b"")]).map(drop)
    }

    /// Takes a block of a new range.
    fn new_block(&self) -> Result<Range<u64>> {
        let range = self.origin.range()?;
        // The server returns a range again if it has seen no id of it. Nodes with ids from it may still be in
        // the outbox, so its blocks stay taken.
        let kept =
            self.local().record(RawTable::Pushing, keys::RANGE)?.as_deref().and_then(UsedBlocks::decode);
        let mut taken = kept.filter(|taken| taken.range == range).unwrap_or_else(|| UsedBlocks::new(range));
        // A server restored from a backup may assign a range twice; with random blocks, two devices are
        // unlikely to collide in it.
        let ids = self.take_block(&mut taken, self.run)?;
        ids.ok_or_else(|| Error::corrupt("a new id range has no free block"))
    }

    fn take_block(&self, taken: &mut UsedBlocks, random: u64) -> Result<Option<Range<u64>>> {
        let Some(ids) = taken.take(random) else { return Ok(None) };
        self.store.edit((self.now)(), Durability::Power, |txn| {
            txn.set_record(RawTable::Pushing, keys::RANGE, Some(taken.encode()))
        })?;
        Ok(Some(ids))
    }

    /// Returns true unless the server lets the user of this device only read.
    pub fn is_writable(&self) -> bool {
        self.ids().is_some_and(Ids::may_write)
    }

    /// Returns the id of a new node.
    ///
    /// # Errors
    /// `ReadOnly` if the user may only read; errors from [`Ids::next`].
    pub(crate) fn id_for_new(&self) -> Result<NodeId> {
        self.ids().ok_or_else(read_only)?.next()
    }

    /// Registers `listener`, which is called whenever a change was queued, on the thread that queued it.
    pub fn set_queue_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.on_queued.get_or_init(|| listener);
    }

    /// Loads the folders that `ops` require to be empty, because the contents of a folder that was never
    /// listed are unknown here.
    pub(super) fn load_required(&self, ops: &[Op]) -> Result<()> {
        for op in ops {
            match op {
                Op::Unlink { parent, name, what: Unlink::EmptyFolder } => self.load_folder(*parent, name)?,
                Op::Rename { to, replace: Replace::Posix, .. } => self.load_folder(to.0, &to.1)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that the user may make changes, and that new nodes have ids of this opening.
    pub(super) fn check_ids(&self, ops: &[Op]) -> Result<()> {
        let Some(ids) = self.ids() else { return Err(read_only()) };
        if ops.iter().any(|op| matches!(op, Op::Create { node, .. } if !ids.has(node.id))) {
            return Err(none_left());
        }
        Ok(())
    }

    /// Returns the state of the outbox.
    pub fn queue_len(&self) -> Result<QueueState> {
        self.store.queue_state()
    }

    /// Pushes entries from [`Mirror::claim`] to the server and removes those that it applied. None of them
    /// may depend on an earlier entry that is left out ([`larder_policy::push::DeferredEntries`]).
    ///
    /// # Errors
    /// Errors from the server, after which it is unknown how many entries were applied; pushing them again is
    /// idempotent.
    pub fn push(&self, entries: &[QueuedEntry]) -> Result<PushOutcome> {
        let mut is_held = false;
        for head in entries.iter().flat_map(|entry| &entry.steps).filter_map(OutboxStep::head) {
            is_held |= HeldContent::read(self.local(), head)?.is_some();
        }
        self.push_as(entries, is_held.then_some(&[]))
    }

    /// Does the same as [`Mirror::push`], also for contents with chunks that neither this device nor the
    /// server has: another device may hold them, as parts of the files that the entries change, or of
    /// `sources`.
    ///
    /// # Errors
    /// Same as [`Mirror::push`].
    pub fn push_held(&self, entries: &[QueuedEntry], sources: &[NodeId]) -> Result<PushOutcome> {
        self.push_as(entries, Some(sources))
    }

    fn push_as(&self, entries: &[QueuedEntry], sources: Option<&[NodeId]>) -> Result<PushOutcome> {
        if entries.is_empty() {
            return Ok(PushOutcome { done: 0, refused: None });
        }
        self.check_claims()?;
        // The feed must not be read meanwhile: changes requested before this response would be older than it.
        let _turn = self.exchange.lock();
        let mut times = OwnTimes::default();
        let sent =
            entries.iter().map(|queued| times.entry(queued, &self.store)).collect::<Result<Vec<_>>>()?;
        let pushed = match sources {
            Some(sources) => self.origin.push_held(&sent, sources),
            None => self.origin.push(&sent),
        };
        let Pushed { done, refused, news, cursor } = pushed?;
        let acknowledged = cursor.map(|cursor| self.acknowledge(&cursor)).transpose()?.flatten();
        let _keeping = self.keeping.lock();
        let update = Update { news: news.clone(), records: Vec::from_iter(acknowledged) };
        self.store_server_state(update, None, |txn| {
            entries.iter().take(done).try_for_each(|entry| outbox::acknowledge(txn, entry.number))?;
            times.record_accepted(txn, &news)
        })?;
        Ok(PushOutcome { done, refused: refused.map(|why| (why, news)) })
    }

    /// Replaces an entry as decided by [`Mirror::resolve`], and applies the server's state of the names and
    /// nodes that the entry no longer touches.
    pub fn rewrite(&self, rewrite: Rewrite, news: Vec<RemoteChange>) -> Result<()> {
        let _turn = self.exchange.lock();
        let _keeping = self.keeping.lock();
        self.store_server_state(Update { news, records: Vec::new() }, None, |txn| rewrite.apply(txn))
            .map(drop)
    }
}

/// Returns true for errors with which a server refuses ids only for a time: it cannot be reached, has granted
/// too many, or its disk is full or read-only.
fn passes(kind: ErrorKind) -> bool {
    kind.is_full() || matches!(kind, ErrorKind::Unavailable | ErrorKind::Denied | ErrorKind::ReadOnly)
}

/// Returns the error for a change by a user who may only read.
fn read_only() -> Error {
    Error::io("this mount", std::io::Error::from(rustix::io::Errno::ROFS))
}

impl Outbox for Mirror {
    fn check_writable(&self) -> Result<()> {
        if !self.is_writable() {
            return Err(read_only());
        }
        if self.awaits_ids() { Err(none_yet()) } else { Ok(()) }
    }

    fn verify_acknowledged(&self) -> Result<()> {
        let now = self.origin.changes(&self.cursor()?, 1)?.cursor;
        self.acknowledged()?.map_or(Ok(()), |last| self.check_acknowledged(&last, &now))
    }

    fn is_queued(&self, node: NodeId) -> Result<bool> {
        Ok(self.store.queued_times(node, None)? > 0)
    }

    fn is_removed_at_server(&self, node: NodeId) -> Result<bool> {
        self.store.is_removed_at_server(node)
    }
}
