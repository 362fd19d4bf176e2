//! Decides when the next state is stored, and deletes expired objects. Only the owner of the copy does
//! either.
//!
//! Each start that sends takes a generation of its own, and an entry whose outcome is unknown is sent again
//! as it was. So a name never stands for two contents.

use super::ends;
use super::parts::{CopyParts, CopyRole, CopyStatus};
use super::upload::{Draft, Snapshot};
use crate::log::appender::Replica;
use crate::log::copied::owners::{self, Owner};
use crate::log::copied::state::{self, CopyState, EndMark, Entry};
use crate::log::copied::{CopiedLog, TailStore, in_parallel};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use larder_core::{DAY_NS, Error, HOUR_NS, Result, SECOND_NS, Timestamp, stop};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The part of the lag that is left for noticing a change and sending it.
const SENDING_NS: i64 = 3 * SECOND_NS;
/// With a tail, this many bytes are sent at once. A take-over has to read them from the database.
const TAIL_BYTES: u64 = 64 << 20;
/// The most additions after a state. A restore reads them one after the other.
const ADDITIONS_MAX: u32 = 64;
/// The most bytes in them. They are sent again with the next state.
const ADDED_MAX_BYTES: usize = 1 << 20;
/// The index is sent when the log has grown by this many bytes for this long. A restore replays the rest.
const INDEX_DUE: [(u64, i64); 3] = [(2 << 30, 0), (32 << 20, HOUR_NS), (1, 7 * DAY_NS)];
/// One round deletes at most the size of the copy divided by this.
const PRUNED_SHARE: u64 = 10;
/// The most leavers that are deleted between two checks of the owner. Changes wait for that long.
const PRUNED_TOGETHER: usize = 32;

/// What the parts of a copy share.
pub(super) struct SenderParts {
    pub engine: Arc<Engine>,
    pub copied: Arc<CopiedLog>,
    pub copy: CopyParts,
    pub tail: Option<Arc<dyn TailStore>>,
    /// Can be read while the sender works.
    pub progress: Mutex<Progress>,
}

/// How far the copy is.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The end of the log in the last stored entry.
    pub end: LogPosition,
    pub unsent_since: Option<Timestamp>,
    /// True if the last attempt to send failed, and not because the disk is full.
    pub is_away: bool,
    pub status: CopyStatus,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    WhenDue,
    Now,
}

/// The writer of a copy.
pub(super) struct Sender {
    parts: Arc<SenderParts>,
    draft: Draft,
    /// True if the draft differs from the last entry, so that the next one must be a state.
    is_changed: bool,
    /// The last entry of the draft, until it is known to be stored.
    pending: Option<Vec<u8>>,
    /// The last generation, which has the token of this data directory.
    last_generation: u32,
    /// The time of the last look for another owner.
    checked: Timestamp,
    /// The number of the first leavers that the running round deletes.
    expired: usize,
    is_index_wanted: bool,
}

impl SenderParts {
    pub(super) fn new(
        engine: Arc<Engine>,
        copied: Arc<CopiedLog>,
        copy: CopyParts,
        tail: Option<Arc<dyn TailStore>>,
    ) -> Self {
        let parts = Self { engine, copied, copy, tail, progress: Mutex::default() };
        let local = parts.copied.local();
        parts.show(&local.state);
        if local.is_detached {
            parts.confirm(CopyRole::Detached);
        }
        parts
    }

    pub(super) fn role(&self) -> CopyRole {
        self.progress.lock().status.role.clone()
    }

    /// Returns the number of bytes of the log that are not in the copy.
    pub(super) fn unsent_bytes(&self) -> u64 {
        let sent = self.progress.lock().end;
        self.bytes_since(sent)
    }

    fn bytes_since(&self, start: LogPosition) -> u64 {
        let ranges = self.engine.segments.ranges(start..self.engine.appender.end());
        // The sender itself reports a segment that cannot be read.
        ranges.unwrap_or_default().iter().map(|(_, range)| range.len() as u64).sum()
    }

    /// Shows a stored state in the status.
    fn show(&self, state: &CopyState) {
        let mut progress = self.progress.lock();
        progress.end = state.end.position;
        let status = &mut progress.status;
        status.generation = state.entries.generation;
        status.is_complete = state.index.is_some();
        status.copied_bytes = state.bytes();
        status.kept_bytes = state.leaver_bytes();
        let oldest = state.earlier().next().unwrap_or(state.entries);
        status.oldest = status.is_complete.then_some(oldest.began);
    }

    /// Records that the object store has what the local state lists.
    fn confirm(&self, role: CopyRole) {
        self.copied.removable_before.store(self.copied.local().state.finished_before(), Ordering::Release);
        self.progress.lock().status.role = role;
    }

    /// Returns the mark of the local log at `position`, or `None` if it does not reach there.
    fn mark(&self, position: LogPosition) -> Result<Option<EndMark>> {
        let mark = ends::mark(&self.copied.disk, position)?;
        Ok(mark.filter(|_| position <= self.engine.appender.end()))
    }
}

impl Sender {
    pub(super) fn new(parts: Arc<SenderParts>) -> Self {
        Self {
            parts,
            draft: Draft::default(),
            is_changed: false,
            pending: None,
            last_generation: 0,
            checked: Timestamp(0),
            expired: 0,
            is_index_wanted: false,
        }
    }

    /// Continues `newest` under the generation of the tail, which is claimed. Stores the whole log in the
    /// copy, so that the tail begins empty, whatever it had.
    pub(super) fn take_over(&mut self, newest: Option<CopyState>) -> Result<()> {
        let parts = self.parts.clone();
        let Some(tail) = &parts.tail else { return Ok(()) };
        self.last_generation = tail.generation();
        self.adopt(newest, tail.generation())?;
        self.is_changed = true;
        let end = parts.engine.appender.end();
        while self.send(Urgency::Now)? && parts.progress.lock().end < end {}
        parts.copied.update(|local| local.has_tail = true)?;
        tail.reset(end.0)?;
        parts.engine.appender.replicate(Replica::new(tail.clone(), parts.copied.clone(), end));
        Ok(())
    }

    /// Sends nothing more, because the store has left its copy.
    pub(super) fn end(&mut self) {
        self.parts.copied.removable_before.store(u32::MAX, Ordering::Release);
        *self.parts.progress.lock() = Progress::default();
        self.parts.progress.lock().status.role = CopyRole::Detached;
    }

    /// Makes the next entry a state, and due.
    pub(super) fn request_state(&mut self) {
        self.is_changed = true;
    }

    /// Has the next state send the files among `objects` again. Returns the names of those that it will.
    pub(super) fn send_again(&mut self, objects: &[String]) -> Vec<String> {
        let CopyState { index, files, .. } = &mut self.draft.state;
        let all = index.iter_mut().flat_map(|index| &mut index.files).chain(files);
        let mut found = Vec::new();
        for file in all.filter(|file| objects.contains(&file.object)) {
            file.checksum = 0;
            found.push(file.object.clone());
        }
        self.is_index_wanted |= !found.is_empty();
        found
    }

    /// Stores the next entry if one is due: up to the end of the log, or of a segment if many are unsent.
    /// Returns true if it did.
    pub(super) fn send(&mut self, urgency: Urgency) -> Result<bool> {
        match self.parts.role() {
            CopyRole::Detached => return Ok(false),
            CopyRole::Replaced { host } => return Err(replaced(&host)),
            CopyRole::Unknown | CopyRole::Owner => stop::check()?,
        }
        let outcome = self.try_send(urgency);
        self.report(outcome)
    }

    fn report<T>(&self, outcome: Result<T>) -> Result<T> {
        // Cancelled work says nothing about the object store.
        if stop::check().is_ok() {
            let mut progress = self.parts.progress.lock();
            progress.status.error = outcome.as_ref().err().map(|error| match error.hint() {
                Some(hint) => format!("{error}; {hint}"),
                None => error.to_string(),
            });
            progress.is_away = outcome.as_ref().is_err_and(|error| !error.kind().is_full());
        }
        outcome
    }

    fn try_send(&mut self, urgency: Urgency) -> Result<bool> {
        let parts = self.parts.clone();
        let now = (parts.copy.now)();
        let end = parts.engine.appender.end();
        let mut progress = parts.progress.lock();
        let sent = progress.end;
        let since = if end > sent { Some(*progress.unsent_since.get_or_insert(now)) } else { None };
        let has_failed = progress.status.error.is_some();
        drop(progress);
        // What an earlier start left unsent may be of any age.
        let is_start = parts.role() == CopyRole::Unknown;
        if is_start {
            self.connect()?;
        }
        let is_repeated = self.pending.is_some();
        if is_repeated {
            self.store()?;
        }
        let lag_ns = parts.copy.settings.lag_ns;
        let is_late =
            since.is_some_and(|since| has_passed(since, (lag_ns - SENDING_NS).max(lag_ns / 2), now));
        let is_long =
            end.segment() > sent.segment() || parts.tail.is_some() && parts.unsent_bytes() >= TAIL_BYTES;
        let is_pressing = is_late || is_long || is_start || urgency == Urgency::Now;
        let files = self.draft.changed_files(&parts.copied, &parts.copy.settings.files)?;
        let is_log_due = is_pressing && end > self.draft.state.end.position;
        let is_due = is_log_due || self.is_changed || !files.is_empty() || self.is_index_due(now);
        // After a failure, a cheap request comes first: each attempt reads, seals and may make a checkpoint.
        if has_failed || !is_due && has_passed(self.checked, lag_ns, now) {
            self.check_owner()?;
        }
        if is_due {
            if self.draft.generation == 0 {
                self.claim()?;
            }
            self.prepare(&files, now)?;
            self.store()?;
        }
        let mut progress = parts.progress.lock();
        if progress.end >= end {
            progress.unsent_since = (parts.engine.appender.end() > progress.end).then_some(now);
        }
        Ok(is_due || is_repeated)
    }

    /// Checks that this data directory may continue the copy, and reads the newest state.
    fn connect(&mut self) -> Result<()> {
        let copied = self.parts.copied.clone();
        let local = copied.local();
        let known = self.last_generation.max(local.state.entries.generation);
        self.last_generation = match owners::last_owner(&copied.objects, known)? {
            Some((_, owner)) if owner.token != local.token => return Err(self.replaced_by(owner)),
            found => found.map_or(0, |(last, _)| last),
        };
        self.adopt(owners::newest_state(&copied.objects, self.last_generation, None)?, 0)
    }

    /// Takes the next generation.
    fn claim(&mut self) -> Result<()> {
        // Before the marker, too: an outdated duplicate of a data directory must not stop the original.
        self.connect()?;
        let SenderParts { copied, copy, .. } = &*self.parts.clone();
        let next = owners::unique_generation(&copied.objects, self.last_generation)?;
        let owner = Owner { token: copied.local().token, host: copy.host.clone() };
        owners::claim(&copied.objects, self.last_generation, next, &owner)?;
        self.last_generation = next;
        self.adopt(owners::newest_state(&copied.objects, next, Some(self.draft.state.clone()))?, next)
    }

    /// Continues `newest`, if the local log does.
    fn adopt(&mut self, newest: Option<CopyState>, generation: u32) -> Result<()> {
        let parts = &self.parts;
        let local = parts.copied.local();
        let store_id = parts.engine.segments.format().store_id;
        let state = newest.unwrap_or_else(|| CopyState { store_id, ..CopyState::default() });
        let is_empty = state.segments.is_empty();
        if state.store_id != store_id {
            return Err(Error::conflict("the copy contains another drive").advise("choose another prefix"));
        }
        if state.end.position < local.state.end.position && (local.has_holes || !is_empty) {
            return Err(Error::conflict("the copy lacks what was sent to it").advise(
                "name the bucket and the prefix that this drive has used, with all of their objects",
            ));
        }
        if !is_empty && parts.mark(state.end.position)? != Some(state.end) {
            return Err(Error::conflict("the copy has changes that this data directory lacks")
                .advise("restore the drive into an empty folder with `larder up --from`"));
        }
        if state.id() != local.state.id() {
            parts.engine.reserve.with_reserve(|| parts.copied.update(|local| local.state = state.clone()))?;
        }
        parts.show(&state);
        parts.confirm(CopyRole::Owner);
        self.checked = (parts.copy.now)();
        self.draft = Draft::new(state, generation);
        Ok(())
    }

    /// Checks that no other server has claimed the copy.
    fn check_owner(&mut self) -> Result<()> {
        let copied = &self.parts.copied;
        match owners::owner(&copied.objects, self.last_generation + 1)? {
            // The answer to its own claim was lost.
            Some(next) if self.draft.generation == 0 && next.token == copied.local().token => {}
            Some(next) => return Err(self.replaced_by(next)),
            None => {}
        }
        self.checked = (self.parts.copy.now)();
        Ok(())
    }

    fn replaced_by(&self, owner: Owner) -> Error {
        let error = replaced(&owner.host);
        self.parts.progress.lock().status.role = CopyRole::Replaced { host: owner.host };
        error
    }

    /// Returns the finished segments that compaction has deleted.
    fn gone_segments(&self) -> BTreeSet<u32> {
        let segments = &self.parts.engine.segments;
        let kept: BTreeSet<u32> = segments.numbers().into_iter().chain(segments.missing()).collect();
        let finished = self.draft.state.segments.iter().filter(|(_, segment)| segment.is_finished);
        finished.map(|(number, _)| *number).filter(|number| !kept.contains(number)).collect()
    }

    fn is_index_due(&self, now: Timestamp) -> bool {
        let engine = &self.parts.engine;
        if engine.check_complete().and_then(|()| engine.check_index()).is_err() {
            return false;
        }
        let Some(index) = &self.draft.state.index else { return true };
        let grown = self.parts.bytes_since(index.complete_to);
        // To replay a segment of small files, a restore would have to fetch all of it.
        let mut replayed = self.draft.state.segments.range(index.complete_to.segment()..);
        self.is_index_wanted
            || replayed.any(|(_, segment)| segment.is_finished && segment.head.is_none())
            || INDEX_DUE
                .iter()
                .any(|(bytes, ns)| grown >= *bytes && (*ns == 0 || has_passed(index.time, *ns, now)))
            || grown > 0 && has_passed(index.time, HOUR_NS, now) && !self.gone_segments().is_empty()
    }

    /// Sends the objects of the next entry, and makes it the pending one.
    fn prepare(&mut self, files: &[(String, Vec<u8>)], now: Timestamp) -> Result<()> {
        let parts = self.parts.clone();
        let SenderParts { engine, copied, .. } = &*parts;
        let unsent = engine.segments.ranges(self.draft.pieces_end()..engine.appender.end())?;
        // Far behind, each segment gets a state, so that it can be evicted and is not sent again.
        let limit = unsent.first().filter(|_| unsent.len() > 2);
        let limit = limit.map(|(number, range)| LogPosition::new(*number, range.end));
        let is_index_due = limit.is_none() && self.is_index_due(now);
        // On a full disk, the log must be sent all the same: that makes room.
        let snapshot = match is_index_due.then(|| Snapshot::take(engine, self.gone_segments())).transpose() {
            Err(error) if error.kind().is_full() && !unsent.is_empty() => None,
            taken => taken?,
        };
        let position = limit.unwrap_or_else(|| engine.appender.end());
        engine.appender.wait_durable(position)?;
        let end = parts.mark(position)?.ok_or_else(|| Error::corrupt("the end of the log is missing"))?;
        let state = &mut self.draft.state;
        let len = (position.0 - state.end.position.0) as usize;
        self.is_changed |= snapshot.is_some()
            || !files.is_empty()
            || state.entries.generation != self.draft.generation
            || state.entries.last - state.entries.first >= ADDITIONS_MAX
            || len > ADDED_MAX_BYTES.saturating_sub(state.added.len());
        if !self.is_changed {
            let bytes = engine.segments.exact(state.end.position, len)?;
            state.add(now, end, &bytes);
            self.pending = Some(state::encode(&Entry::Addition { time: now, end, bytes }));
            return Ok(());
        }
        self.draft.send_log(&engine.segments, copied, position)?;
        self.draft.send_files(copied, files)?;
        if let Some(snapshot) = snapshot {
            // A damaged index is rebuilt. Otherwise no state would be stored any more.
            self.draft.send_index(copied, snapshot, now).inspect_err(|error| engine.index_failed(error))?;
            self.is_index_wanted = false;
        }
        let Draft { state, left, generation, .. } = &mut self.draft;
        state.end = end;
        state.added.clear();
        state.advance(*generation, now, std::mem::take(left));
        self.pending = Some(state::encode(&Entry::State(Box::new(state.clone()))));
        self.is_changed = false;
        Ok(())
    }

    /// Stores the pending entry.
    fn store(&mut self) -> Result<()> {
        let is_state = self.draft.state.entries.first == self.draft.state.entries.last;
        if is_state {
            self.check_own_marker()?;
        }
        self.check_owner()?;
        let SenderParts { engine, copied, tail, .. } = &*self.parts;
        let state = &self.draft.state;
        owners::store(&copied.objects, state.entries, self.pending.as_deref().unwrap_or_default())?;
        if is_state {
            engine.reserve.with_reserve(|| copied.update(|local| local.state = state.clone()))?;
        }
        self.pending = None;
        self.parts.show(state);
        self.parts.confirm(CopyRole::Owner);
        tail.as_ref().map_or(Ok(()), |tail| tail.trim(state.end.position.0))
    }

    /// Begins a round of deletion once a day, and does the next part of it.
    pub(super) fn prune_if_due(&mut self) -> Result<()> {
        if self.parts.role() != CopyRole::Owner {
            return Ok(());
        }
        if self.expired == 0 && has_passed(self.draft.state.pruned, DAY_NS, (self.parts.copy.now)()) {
            self.begin_pruning(false)?;
        }
        self.prune_part().map(drop)
    }

    /// Runs a whole round of deletion. Returns the number of deleted objects.
    pub(super) fn prune(&mut self, force: bool) -> Result<u64> {
        if self.parts.role() != CopyRole::Owner {
            return Ok(0);
        }
        self.begin_pruning(force)?;
        let mut count = 0;
        while self.expired > 0 {
            count += self.prune_part()?;
        }
        self.send(Urgency::WhenDue).map(|_| count)
    }

    /// Chooses the leavers to delete, and stores a state of this generation that needs none of them.
    fn begin_pruning(&mut self, force: bool) -> Result<()> {
        let now = (self.parts.copy.now)();
        let keep_ns = self.parts.copy.settings.keep_ns;
        let is_expired = |leaver: &&state::Leaver| now.0.saturating_sub(leaver.time.0) >= keep_ns;
        self.expired = 0;
        if self.draft.state.leavers.first().filter(is_expired).is_none() {
            return Ok(());
        }
        if self.draft.generation == 0 {
            self.is_changed = true;
            self.send(Urgency::Now)?;
        }
        self.draft.state.pruned = now;
        self.is_changed = true;
        self.send(Urgency::Now)?;
        let state = &self.draft.state;
        let limit = if force { u64::MAX } else { (state.bytes() + state.leaver_bytes()) / PRUNED_SHARE };
        let mut bytes = 0;
        for leaver in state.leavers.iter().take_while(is_expired) {
            if bytes > limit {
                break;
            }
            bytes += leaver.bytes;
            self.expired += 1;
        }
        Ok(())
    }

    /// Deletes the next leavers of the round. One that cannot be deleted stays a leaver.
    fn prune_part(&mut self) -> Result<u64> {
        let count = self.expired.min(PRUNED_TOGETHER);
        if count == 0 {
            return Ok(0);
        }
        let names: Vec<String> =
            self.draft.state.leavers[..count].iter().flat_map(|gone| gone.names()).collect();
        let checked = self.check_own_marker().and_then(|()| self.check_owner());
        let objects = &self.parts.copied.objects;
        let deleted = checked.and_then(|()| in_parallel(&names, |name| objects.delete(name)));
        // Not in the status: a bucket that forbids deletion is still a good copy. The next round tries again.
        deleted.inspect_err(|_| self.expired = 0)?;
        self.draft.state.leavers.drain(..count);
        self.expired -= count;
        self.is_changed |= self.expired == 0;
        Ok(names.len() as u64)
    }

    /// Checks that the marker of this generation is still there. Without it, a restore finds nothing.
    fn check_own_marker(&self) -> Result<()> {
        let copied = &self.parts.copied;
        match owners::owner(&copied.objects, self.last_generation)? {
            Some(owner) if owner.token == copied.local().token => Ok(()),
            Some(owner) => Err(self.replaced_by(owner)),
            None => Err(Error::conflict("the objects of the copy were deleted")),
        }
    }
}

/// Returns true if `ns` have passed since `since`, or if the clock was set back.
fn has_passed(since: Timestamp, ns: i64, now: Timestamp) -> bool {
    now < since || now.0.saturating_sub(since.0) >= ns
}

fn replaced(host: &str) -> Error {
    Error::conflict(format!("another server, on {host}, continues the copy: this one sends nothing more"))
        .advise("stop one of them, or choose another prefix for this drive")
}
