//! Copies a backup to another object store, from which it can be restored on its own.
//!
//! The copy has the same objects under the same names, and is written in the same order as the
//! original: objects first, then the entries that list them, and only then are the objects deleted
//! that no entry lists any longer. An interrupted run therefore leaves a restorable copy.
//!
//! The primary keeps uploading and pruning meanwhile. It deletes an object no sooner than a
//! retention period after a manifest has last needed it, so only old restore points can vanish.

use super::restore::require_complete;
use super::uploader::BackupContext;
use super::{BackupRole, LogBackup, VerifyReport};
use crate::log::backup_format::manifest::{
    self, BackupEntry, BackupManifest, EntryRange, PendingObjects,
};
use crate::log::backup_format::primaries::{self, EpochMarker, MAX_DELTAS, NO_EPOCH, Newest};
use crate::log::backup_format::{CheckDepth, EncryptedObjects, Loss, ObjectStore, in_parallel};
use crate::log::maintenance::access::Throttle;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use std::collections::HashSet;
use std::sync::Arc;

/// The number of objects that are copied between two reports of progress.
const OBJECTS_PER_STEP: usize = 16;

/// The result of [`LogBackup::copy_to`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The copy has every change that was made before this time.
    pub as_of: Timestamp,
    /// Why the backup, and so the copy, lacks the changes after `as_of`. `None` if it was up to
    /// date.
    pub backup_error: Option<String>,
    /// The number of bytes that were sent.
    pub sent_bytes: u64,
    /// The number of objects that were deleted from the copy, because they have expired.
    pub deleted_objects: u64,
}

struct Copier<'a> {
    context: &'a BackupContext,
    source: &'a EncryptedObjects,
    target: &'a EncryptedObjects,
}

impl LogBackup {
    /// Brings the backup up to date if possible, and then sends whatever `destination` lacks of it.
    /// Every object is verified on the way. `throttle` receives the size of each object, whether or
    /// not it had to be sent.
    ///
    /// # Errors
    /// `Exists` if `destination` holds something other than a copy of this backup, or data that the
    /// backup lacks; `NotFound` if the backup is not complete yet; `Corrupt` if the backup has lost
    /// an object for good; `Conflict` if a restart or another copy is running.
    pub fn copy_to(
        &self,
        destination: Arc<dyn ObjectStore>,
        throttle: Throttle<'_>,
    ) -> Result<CopyReport> {
        let _exclusive = self.lock_exclusive()?;
        let context = &self.context;
        let source = &context.remote.objects;
        let target = source.with_store(destination);
        let copier = Copier {
            context,
            source,
            target: &target,
        };

        let started_at = (context.backup.now)();
        let flushed = self.flush();
        let mut run = || {
            let own = context.remote.local().manifest.clone();
            let epoch = primaries::last_epoch(source, own.entries.epoch)?;
            let newest = require_complete(primaries::newest_manifest(source, epoch, Some(own))?)?;
            let lost = copier.copy(&newest, throttle)?;
            Ok::<_, Error>((newest.time, lost))
        };

        let (mut stored_at, mut lost) = run()?;
        if !lost.is_empty() {
            // The disk may still have the data.
            context.report_loss(&lost);
            self.repair_if_wanted()?;
            (stored_at, lost) = run()?;
        }
        if !lost.is_empty() {
            return Err(primaries::lost_error(&lost).with_hint("run `larder backup verify`"));
        }

        let traffic = target.traffic();
        Ok(CopyReport {
            as_of: match (&flushed, context.role()) {
                (Ok(()), BackupRole::Primary) => started_at,
                _ => stored_at,
            },
            backup_error: flushed.err().map(|error| error.to_string()),
            sent_bytes: traffic.sent_bytes,
            deleted_objects: traffic.deletes,
        })
    }

    /// Reads every object of the copy at `destination`, and replaces those that are lost if the
    /// backup still has them. The copy keeps its state and its restore points. `throttle` receives
    /// the size of each object.
    ///
    /// # Errors
    /// `NotFound` if `destination` holds no copy; `Exists` if it holds another backup; `Conflict` if
    /// a restart or a copy is running.
    pub fn verify_copy(
        &self,
        destination: Arc<dyn ObjectStore>,
        throttle: Throttle<'_>,
    ) -> Result<VerifyReport> {
        let _exclusive = self.lock_exclusive()?;
        let context = &self.context;
        let source = &context.remote.objects;
        let copier = Copier {
            context,
            source,
            target: &source.with_store(destination),
        };
        copier.verify(throttle)
    }
}

/// An object that a copy should have.
struct ExpectedObject {
    name: String,
    /// The length, if a manifest records it.
    len: Option<u64>,
    /// True if only an earlier restore point needs the object, so the backup may have pruned it.
    is_retained: bool,
}

impl ExpectedObject {
    /// Lists the markers, entries and objects of a backup.
    fn all(newest: &BackupManifest) -> Vec<Self> {
        let markers = (1..=newest.entries.epoch).map(primaries::marker_name);
        let small = markers
            .chain(newest.entries.names())
            .map(|name| (name, None));
        let large = newest.objects().map(|(name, len)| (name, Some(len)));
        let current = small.chain(large).map(|(name, len)| Self {
            name,
            len,
            is_retained: false,
        });

        let mut retained = Vec::new();
        for deletion in &newest.pending_deletions {
            let is_single = matches!(deletion.objects, PendingObjects::Object(_));
            retained.extend(deletion.names().into_iter().map(|name| Self {
                name,
                len: is_single.then_some(deletion.bytes),
                is_retained: true,
            }));
        }
        current.chain(retained).collect()
    }
}

impl Copier<'_> {
    /// Updates the copy to `newest`. If the source has lost objects that `newest` needs, returns
    /// their names, and leaves the copy at its earlier state.
    fn copy(&self, newest: &BackupManifest, throttle: Throttle<'_>) -> Result<Vec<String>> {
        let copied = self.find_copied()?;
        self.check_is_earlier(&copied, newest)?;
        let previous = copied.manifest.unwrap_or_default();

        // The markers come first, because they show which backup the other objects belong to.
        let mut lost = Vec::new();
        for name in (1..=newest.entries.epoch).map(primaries::marker_name) {
            if !self.copy_small(&name)? {
                lost.push(name);
            }
        }
        lost.extend(self.copy_objects(newest.objects().collect(), throttle)?);
        if !lost.is_empty() {
            return Ok(lost);
        }

        self.copy_restore_points(newest, &previous, throttle)?;
        if let Some(name) = self.copy_entries(newest.entries)? {
            return Ok(vec![name]);
        }
        self.store_hints(newest)?;

        let needed: HashSet<String> = newest.all_names().into_iter().collect();
        let mut expired = previous.all_names();
        expired.retain(|name| !needed.contains(name));
        in_parallel(&expired, |name| self.target.delete(name))?;
        Ok(Vec::new())
    }

    /// Checks that an update from `copied` to `newest` would delete only expired restore points.
    ///
    /// For example, disk A is a week older than disk B, and the drive is restored from A. A copy to
    /// B would then delete the only record of that week's files.
    ///
    /// # Errors
    /// `Exists` otherwise.
    fn check_is_earlier(&self, copied: &Newest, newest: &BackupManifest) -> Result<()> {
        let readable = copied.manifest.as_ref();
        let ends = readable.map(|manifest| manifest.end).into_iter();
        let Some(end) = ends.chain(copied.end).max_by_key(|end| end.position) else {
            return Ok(());
        };

        let entries = readable.map_or_else(EntryRange::default, |manifest| manifest.entries);
        let mut may_be_ahead = entries.ends_after(&newest.entries);
        let mut is_salvaged = false;
        for epoch in entries.epoch + 1..=newest.entries.epoch {
            let name = primaries::marker_name(epoch);
            let marker = primaries::look_up::<EpochMarker>(self.source, &name)?;
            let start = marker.ok().and_then(|marker| marker.start);
            // Without the marker or the copy's last entries, only the log can tell.
            may_be_ahead |= !copied.lost.is_empty()
                || start.is_none_or(|start| entries.ends_after(&start.entries));
            is_salvaged |= start.is_some_and(|start| start.is_salvaged);
        }

        // The drive may have the later changes in its log, for example if only the backup's disk
        // was swapped for an older clone.
        let has_lost_changes = may_be_ahead && self.context.end_mark(end.position)? != Some(end);
        if has_lost_changes || is_salvaged {
            let message = "it may have files that this drive has lost in a restore";
            return Err(Error::exists(message).with_hint(
                "for new copies, choose an empty directory or an unused prefix; to see those \
                 files, run `larder up --restore-from COPY --at 0s --data /tmp/past --listen \
                 127.0.0.1:4919 /tmp/then`",
            ));
        }
        Ok(())
    }

    /// See [`LogBackup::verify_copy`].
    fn verify(&self, throttle: Throttle<'_>) -> Result<VerifyReport> {
        let epoch = self.last_epoch()?.ok_or_else(|| {
            Error::not_found("there is no copy to verify")
                .with_hint("name one of the copies that `larder backup status` lists")
        })?;

        // A lost entry hides the entries after it, and the objects that they list.
        let mut report = VerifyReport::default();
        for name in primaries::find_newest(self.target, epoch, None, MAX_DELTAS)?.lost {
            if self.send(&name)? {
                report.repaired += 1;
            }
        }
        let found = primaries::find_newest(self.target, epoch, None, MAX_DELTAS)?;
        report.damaged = found.lost;
        let newest = require_complete(found.manifest)?;

        for step in ExpectedObject::all(&newest).chunks(OBJECTS_PER_STEP) {
            let outcomes = in_parallel(step, |object| {
                let loss = match object.len {
                    Some(len) => self.target.check(&object.name, len, CheckDepth::Full)?,
                    None => primaries::look_up_bytes(self.target, &object.name)?.err(),
                };
                let is_repaired = loss.is_some() && self.send(&object.name)?;
                Ok((loss, is_repaired))
            })?;
            for (object, outcome) in step.iter().zip(outcomes) {
                match outcome {
                    (None, _) => {}
                    (Some(_), true) => report.repaired += 1,
                    (Some(Loss::Missing), false) if object.is_retained => report.expired += 1,
                    (Some(_), false) => report.damaged.push(object.name.clone()),
                }
            }

            let bytes = step.iter().filter_map(|object| object.len).sum();
            report.objects += step.len() as u64;
            report.bytes += bytes;
            throttle(bytes);
        }

        if report.damaged.is_empty() {
            self.store_hints(&newest)?;
        }
        Ok(report)
    }

    /// Returns the newest state of the copy, which has no manifest if the target is empty.
    ///
    /// # Errors
    /// `Exists` if the target is not a copy of the source.
    fn find_copied(&self) -> Result<Newest> {
        let Some(epoch) = self.last_epoch()? else {
            return Ok(Newest::default());
        };
        primaries::find_newest(self.target, epoch, None, MAX_DELTAS)
    }

    /// Returns the last epoch in the copy, or `None` if the target is empty.
    ///
    /// # Errors
    /// `Exists` if the target is not a copy of the source.
    fn last_epoch(&self) -> Result<Option<u32>> {
        let other_backup_error = || {
            Error::exists("it holds another backup, or a copy that a server has taken over")
                .with_hint("choose an empty directory or an unused prefix")
        };
        let last = match primaries::last_primary(self.target, NO_EPOCH) {
            Ok(Some(last)) => last,
            Ok(None) => return Ok(None),
            // If the store accepts the credentials, the markers are encrypted with another key.
            Err(error) if error.kind() == ErrorKind::Denied => {
                self.target.exists(&primaries::marker_name(1))?;
                return Err(other_backup_error());
            }
            Err(error) => return Err(error),
        };

        let (epoch, marker) = last;
        let original =
            primaries::look_up::<EpochMarker>(self.source, &primaries::marker_name(epoch))?;
        let is_same_backup = match (marker, original) {
            (Some(marker), Ok(original)) => marker.token == original.token,
            (None, Ok(_)) => self.has_same_last_entry(epoch)?,
            (_, Err(_)) => false,
        };
        if !is_same_backup {
            return Err(other_backup_error());
        }
        Ok(Some(epoch))
    }

    /// Returns true if the source has the copy's last entry of `epoch`. That identifies a copy which
    /// has lost its marker.
    fn has_same_last_entry(&self, epoch: u32) -> Result<bool> {
        let newest = primaries::find_newest(self.target, epoch, None, MAX_DELTAS)?.manifest;
        let Some(newest) = newest.filter(|newest| newest.entries.epoch == epoch) else {
            return Ok(false);
        };

        // The copy may have lost that entry too, and know its content only from the hint.
        let name = manifest::entry_name(epoch, newest.entries.last);
        let original = match primaries::look_up(self.source, &name)? {
            Ok(BackupEntry::Manifest(manifest)) => (manifest.time, manifest.end),
            Ok(BackupEntry::Delta { time, end, .. }) => (time, end),
            Err(_) => return Ok(false),
        };
        Ok(original == (newest.time, newest.end))
    }

    /// Copies the restore points before `newest`, except for those that `previous` shows to be in
    /// the copy. Whatever has been pruned in the meantime is left out.
    fn copy_restore_points(
        &self,
        newest: &BackupManifest,
        previous: &BackupManifest,
        throttle: Throttle<'_>,
    ) -> Result<()> {
        let copied: HashSet<(u32, u32)> = previous
            .retained_manifests()
            .map(|entries| (entries.epoch, entries.first))
            .collect();
        let mut objects = Vec::new();
        let mut entry_ranges = Vec::new();
        for deletion in &newest.pending_deletions {
            match &deletion.objects {
                PendingObjects::Object(name) => objects.push((name.clone(), deletion.bytes)),
                PendingObjects::EntryRange(entries) => entry_ranges.push(*entries),
            }
        }
        entry_ranges.retain(|entries| !copied.contains(&(entries.epoch, entries.first)));

        self.copy_objects(objects, throttle)?;
        in_parallel(&entry_ranges, |entries| self.copy_entries(*entries)).map(drop)
    }

    /// Copies those of the `objects`, given by name and length, that the copy lacks. Returns the
    /// names of the ones that the source has lost too.
    fn copy_objects(
        &self,
        objects: Vec<(String, u64)>,
        throttle: Throttle<'_>,
    ) -> Result<Vec<String>> {
        let mut lost = Vec::new();
        for step in objects.chunks(OBJECTS_PER_STEP) {
            let losses = in_parallel(step, |(name, len)| {
                let is_present = self.target.check(name, *len, CheckDepth::Quick)?.is_none();
                if is_present || self.send(name)? {
                    return Ok(None);
                }
                Ok(Some(name.clone()))
            })?;
            lost.extend(losses.into_iter().flatten());
            throttle(step.iter().map(|(_, len)| len).sum());
        }
        Ok(lost)
    }

    /// Copies a manifest and its deltas in order, so that the copy never has a gap between them.
    /// Stops at the first entry that the source has lost, and returns its name.
    fn copy_entries(&self, entries: EntryRange) -> Result<Option<String>> {
        for name in entries.names() {
            if !self.copy_small(&name)? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Stores the objects that lead a restore to the entries of `newest`.
    fn store_hints(&self, newest: &BackupManifest) -> Result<()> {
        let name = manifest::entry_name(newest.entries.epoch, newest.entries.first);
        if let BackupEntry::Manifest(first) = manifest::decode(&name, &self.target.get(&name)?)? {
            primaries::store_hint(self.target, &first)?;
        }
        primaries::store_last(self.target, newest)
    }

    /// Copies an object unless the copy has it intact. Returns false if neither store has it.
    fn copy_small(&self, name: &str) -> Result<bool> {
        let is_present = primaries::look_up_bytes(self.target, name)?.is_ok();
        Ok(is_present || self.send(name)?)
    }

    /// Copies an object. Returns false if the source has lost it.
    fn send(&self, name: &str) -> Result<bool> {
        let Ok(bytes) = primaries::look_up_bytes(self.source, name)? else {
            return Ok(false);
        };
        self.target.put(name, &bytes)?;
        Ok(true)
    }
}
