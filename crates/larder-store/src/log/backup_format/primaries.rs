//! Finds a backup's current primary and its backup manifests by probing sequentially numbered
//! object names.
//!
//! A new primary writes its epoch marker before it reads the newest manifest. An existing primary
//! stores a manifest, then checks that it has no successor, and only then deletes the objects which
//! that manifest no longer needs. The new primary therefore never needs a deleted object, however
//! long either of them pauses. Source: Neon, RFC 025.
//!
//! Besides its marker and numbered entries, an epoch has two objects that guide a search. The
//! *hint* is a copy of a recent manifest, and the *last record* says how far the entries go.
//!
//! The absence of one object never ends a search, because the store may have lost that object.

use super::encrypted::{EncryptedObjects, Loss};
use super::in_parallel;
use super::manifest::{self, BackupEntry, BackupManifest, EndMark, EntryRange, entry_name};
use crate::log::format::position::LogPosition;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::ops::Range;

/// The object that records the last check of all objects. It is not a local file, because an idle
/// server must not touch its disk.
pub(crate) const LAST_CHECK: &str = "checked";

/// Precedes the first epoch, which is 1.
pub(crate) const NO_EPOCH: u32 = 0;
/// Keeps [`find_newest`] from probing for entries after a missing one.
pub(crate) const NO_LOOKAHEAD: u32 = 0;

/// The maximum number of deltas after a manifest. A restore reads them sequentially.
pub(crate) const MAX_DELTAS: u32 = 64;
/// The maximum number of epochs that one claim tries. Each interrupted claim uses up one epoch.
const MAX_CLAIM_ATTEMPTS: u32 = 1000;

/// A search gives up after this many damaged objects, because a broken store may return garbage for
/// any name.
const MAX_DAMAGED: usize = 16;

/// The content of an epoch marker. Markers are never deleted, and epochs count up from 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EpochMarker {
    /// Identifies the primary's data directory.
    pub token: [u8; 16],
    /// The primary's host name, for messages.
    pub host: String,
    /// True if the primary has a WAL tail.
    #[serde(deserialize_with = "default_if_absent")]
    pub is_in_cluster: bool,
    /// The state from which the primary continued. `None` if the marker replaces a lost one.
    #[serde(deserialize_with = "default_if_absent")]
    pub start: Option<EpochStart>,
}

/// The state of a backup from which a new primary continues.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EpochStart {
    /// The entries of that state.
    pub entries: EntryRange,
    /// True if a restore did without objects that the backup had lost.
    pub is_salvaged: bool,
}

impl EpochStart {
    /// Returns the start of a primary that has everything up to the last of `entries`.
    pub(crate) fn at(entries: EntryRange) -> Self {
        Self {
            entries,
            is_salvaged: false,
        }
    }
}

/// Decodes a trailing field, which the markers of older releases lack.
fn default_if_absent<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// The result of [`find_newest`].
#[derive(Default)]
pub(crate) struct Newest {
    /// The newest manifest that can be read, with its deltas up to the first lost one.
    pub manifest: Option<BackupManifest>,
    /// The missing or damaged objects that hide later changes.
    pub lost: Vec<String>,
    /// The furthest end of the log that any object mentions, apart from `manifest`.
    pub end: Option<EndMark>,
}

/// An object's content, or the reason why it cannot be read.
type Lookup<T> = std::result::Result<T, Loss>;

/// Returns the primary of the given epoch, if any.
///
/// # Errors
/// `Denied` if the first marker cannot be decrypted, which means that the key is wrong.
pub(crate) fn primary(objects: &EncryptedObjects, epoch: u32) -> Result<Option<EpochMarker>> {
    let name = marker_name(epoch);
    let found = objects.find(&name).map_err(|error| match error.kind() {
        ErrorKind::Corrupt if epoch == 1 => wrong_key_error(),
        _ => error,
    })?;
    found
        .map(|bytes| manifest::decode(&name, &bytes))
        .transpose()
}

/// Like [`last_primary`], but returns only the epoch, or [`NO_EPOCH`].
pub(crate) fn last_epoch(objects: &EncryptedObjects, known_epoch: u32) -> Result<u32> {
    Ok(last_primary(objects, known_epoch)?.map_or(NO_EPOCH, |(epoch, _)| epoch))
}

/// Returns the latest epoch, if any, and its primary, unless the marker is lost. The search starts
/// at `known_epoch`.
///
/// # Errors
/// `Denied` if the key is wrong.
pub(crate) fn last_primary(
    objects: &EncryptedObjects,
    known_epoch: u32,
) -> Result<Option<(u32, Option<EpochMarker>)>> {
    let marker = |epoch| look_up::<EpochMarker>(objects, &marker_name(epoch));
    let mut last = NO_EPOCH;
    let mut found = None;
    // Exponential search: double the step while markers exist, and reset it to 1 after a miss.
    let mut step = known_epoch.max(1);
    let mut damaged = 0;

    loop {
        let epoch = last + step;
        let next = marker(epoch)?;
        if matches!(next, Err(Loss::Damaged)) {
            damaged += 1;
        }
        if damaged > MAX_DAMAGED {
            return Err(wrong_key_error());
        }

        let is_next_or_known = step == 1 || epoch == known_epoch;
        match next {
            Err(Loss::Missing) if is_next_or_known && has_traces(objects, epoch)? => {
                // Other objects show that the epoch exists, so its marker is either lost or was
                // written just now. Read the marker again to find out.
                found = marker(epoch)?.ok();
                last = epoch;
                step = 1;
            }
            Err(Loss::Missing) if step == 1 => break,
            Err(Loss::Missing) => step = 1,
            next => {
                // The first step was the jump to `known_epoch`, so do not double it.
                step = if last == NO_EPOCH { 1 } else { step * 2 };
                found = next.ok();
                last = epoch;
            }
        }
    }

    if last == NO_EPOCH {
        return Ok(None);
    }
    if found.is_some() {
        return Ok(Some((last, found)));
    }

    // The last marker is unreadable, either because it is lost or because the key is wrong. The
    // key is right if it decrypts another object.
    for name in [hint_name(last), entry_name(last, 0), marker_name(last - 1)] {
        if look_up_bytes(objects, &name)?.is_ok() {
            return Ok(Some((last, None)));
        }
    }
    Err(wrong_key_error())
}

/// Returns true if other objects show that `epoch` had a marker.
fn has_traces(objects: &EncryptedObjects, epoch: u32) -> Result<bool> {
    for name in [
        marker_name(epoch + 1),
        hint_name(epoch),
        entry_name(epoch, 0),
    ] {
        if exists(objects, &name)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the epochs up to `last` whose markers are missing or damaged.
pub(crate) fn lost_markers(objects: &EncryptedObjects, last: u32) -> Result<Vec<u32>> {
    let epochs: Vec<u32> = (1..=last).collect();
    let lost = in_parallel(&epochs, |epoch| {
        let is_lost = look_up_bytes(objects, &marker_name(*epoch))?.is_err();
        Ok(is_lost.then_some(*epoch))
    })?;
    Ok(lost.into_iter().flatten().collect())
}

/// Returns an epoch after `last` that no other caller can get, however long any of them pauses.
/// This works without conditional requests. Source: the splitter in Lamport, A Fast Mutual
/// Exclusion Algorithm (1987).
///
/// # Errors
/// `Conflict` if every attempt is contended.
pub(crate) fn unique_epoch(objects: &EncryptedObjects, last: u32) -> Result<u32> {
    let nonce = objects.random_bytes();
    for epoch in last + 1..=last + MAX_CLAIM_ATTEMPTS {
        let [asked, taken, _] = claim_names(epoch);
        objects.put(&asked, &nonce)?;
        if objects.find(&taken)?.is_none() {
            objects.put(&taken, &[])?;
            if objects.get(&asked)? == nonce {
                return Ok(epoch);
            }
        }
    }
    Err(Error::conflict(
        "other servers are also claiming this backup",
    ))
}

/// Writes a marker for every epoch after `last` up to `epoch`, because each former primary checks
/// only the marker directly after its own.
pub(crate) fn claim(
    objects: &EncryptedObjects,
    last: u32,
    epoch: u32,
    primary: &EpochMarker,
) -> Result<()> {
    (last + 1..=epoch)
        .try_for_each(|next| objects.put(&marker_name(next), &manifest::encode(primary)))
}

/// Like [`find_newest`], for callers that cannot continue from an older state.
///
/// # Errors
/// `Corrupt` if lost objects hide later changes.
pub(crate) fn newest_manifest(
    objects: &EncryptedObjects,
    last_epoch: u32,
    cached: Option<BackupManifest>,
) -> Result<Option<BackupManifest>> {
    let newest = find_newest(objects, last_epoch, cached, NO_LOOKAHEAD)?;
    if newest.lost.is_empty() {
        Ok(newest.manifest)
    } else {
        Err(lost_error(&newest.lost))
    }
}

/// Finds the newest backup manifest, searching backwards from `last_epoch` for an epoch that has
/// one. If `cached` is still current, only the entries after it are read. A missing entry counts as
/// the end only if the next `lookahead` entries are missing too.
pub(crate) fn find_newest(
    objects: &EncryptedObjects,
    last_epoch: u32,
    cached: Option<BackupManifest>,
    lookahead: u32,
) -> Result<Newest> {
    let mut newest = Newest::default();
    for epoch in (1..=last_epoch).rev() {
        let last_record = look_up::<(EntryRange, EndMark)>(objects, &last_name(epoch))?.ok();
        newest.end = newest.end.or(last_record.map(|(_, end)| end));
        // The entry number of a recent full manifest.
        let mut first = last_record.map_or(0, |(entries, _)| entries.first);
        // The highest entry number that is known to have been stored.
        let mut stored = last_record.map(|(entries, _)| entries.last);

        // Start from the cached manifest if it is current, and otherwise from the hint.
        let mut found = cached
            .clone()
            .filter(|cached| cached.entries.epoch == epoch && cached.entries.first >= first);
        if found.is_none()
            && let Ok((number, copy)) = hint(objects, epoch)?
        {
            first = number;
            stored = stored.max(Some(number));
            found = copy;
        }

        let mut number = match &found {
            Some(found) => found.entries.last + 1,
            None => readable_manifest_before(objects, epoch, first)?,
        };
        // The lost entries since the last readable manifest.
        let mut gap = Vec::new();
        loop {
            let may_be_past_end = stored.is_none_or(|highest| number > highest);
            let name = entry_name(epoch, number);
            match look_up(objects, &name)? {
                Ok(BackupEntry::Manifest(next)) => {
                    found = Some(*next);
                    gap.clear();
                }
                Ok(BackupEntry::Delta { time, end, bytes }) => {
                    if gap.is_empty()
                        && let Some(found) = &mut found
                    {
                        found.apply_delta(time, end, &bytes);
                    } else if newest
                        .end
                        .is_none_or(|known| known.position <= end.position)
                    {
                        // The delta cannot be applied, but it shows how far the log reached.
                        newest.end = Some(end);
                    }
                }
                Err(Loss::Missing) if may_be_past_end => {
                    let later_numbers: Vec<u32> = (number + 1..=number + lookahead).collect();
                    let existing = in_parallel(&later_numbers, |later| {
                        Ok(exists(objects, &entry_name(epoch, *later))?.then_some(*later))
                    })?;
                    stored = existing.into_iter().flatten().max();
                    if stored.is_none() {
                        break;
                    }
                    // A later entry exists. Read this one again before counting it as lost, because
                    // a running primary may have stored both in the meantime.
                    continue;
                }
                Err(_) if may_be_past_end && gap.len() >= MAX_DAMAGED => break,
                Err(_) => gap.push(name),
            }
            number += 1;
        }

        newest.lost.append(&mut gap);
        if found.is_some() {
            newest.manifest = found;
            break;
        }
    }
    Ok(newest)
}

/// Returns `first` if that entry is a readable manifest, and otherwise the previous manifest if
/// possible.
fn readable_manifest_before(objects: &EncryptedObjects, epoch: u32, first: u32) -> Result<u32> {
    if first == 0 {
        return Ok(0);
    }

    for number in (first.saturating_sub(MAX_DELTAS + 1)..=first).rev() {
        if let Ok(BackupEntry::Manifest(_)) = look_up(objects, &entry_name(epoch, number))? {
            return Ok(number);
        }
    }
    Ok(first)
}

/// Returns true if `entries` and the objects that point to them are all intact.
pub(crate) fn are_entries_intact(objects: &EncryptedObjects, entries: EntryRange) -> Result<bool> {
    let mut names = entries.names();
    names.push(hint_name(entries.epoch));
    let intact = in_parallel(&names, |name| Ok(look_up_bytes(objects, name)?.is_ok()))?;
    Ok(!intact.contains(&false))
}

/// Returns the last backup manifest stored at or before `time`, if it is still retained.
pub(crate) fn manifest_at(
    objects: &EncryptedObjects,
    newest: &BackupManifest,
    time: Timestamp,
) -> Result<Option<BackupManifest>> {
    let entry_ranges = newest.retained_manifests().chain([newest.entries]);
    let started_in_time = entry_ranges.filter(|entries| entries.first_time <= time);
    let Some(entries) = started_in_time.last() else {
        return Ok(None);
    };

    let mut found = None;
    for number in entries.first..=entries.last {
        match entry(objects, entries.epoch, number)? {
            Some(BackupEntry::Delta {
                time: delta_time, ..
            }) if delta_time > time => break,
            Some(entry) => found = Some(apply_entry(found, entry)?),
            // The manifest is being deleted.
            None => return Ok(None),
        }
    }
    Ok(found)
}

/// Returns the period in which the log bytes `span` were written, as closely as the retained
/// manifests tell. The start is `None` if no manifest is that old.
pub(crate) fn period_of(
    objects: &EncryptedObjects,
    newest: &BackupManifest,
    span: Range<LogPosition>,
) -> Result<(Option<Timestamp>, Timestamp)> {
    let mut entry_ranges: Vec<_> = newest.retained_manifests().collect();
    entry_ranges.push(newest.entries);
    entry_ranges.sort_by_key(|entries| (entries.epoch, entries.first));

    let mut end = newest.time;
    for entries in entry_ranges.iter().rev() {
        let name = entry_name(entries.epoch, entries.first);
        let Ok(BackupEntry::Manifest(manifest)) = look_up(objects, &name)? else {
            continue;
        };
        if manifest.end.position <= span.start {
            return Ok((Some(manifest.time), end));
        }
        if manifest.end.position >= span.end {
            end = manifest.time;
        }
    }
    Ok((None, end))
}

/// Stores the encoded `entry`, which is the last entry of `current`.
pub(crate) fn store_entry(
    objects: &EncryptedObjects,
    current: &BackupManifest,
    entry: &[u8],
) -> Result<()> {
    let EntryRange {
        epoch, first, last, ..
    } = current.entries;
    objects.put(&entry_name(epoch, last), entry)?;
    let is_full_manifest = first == last;
    if is_full_manifest {
        store_hint(objects, current)?;
    }
    Ok(())
}

/// Stores the hint that leads to `current`, a manifest without deltas.
pub(crate) fn store_hint(objects: &EncryptedObjects, current: &BackupManifest) -> Result<()> {
    let EntryRange { epoch, first, .. } = current.entries;
    objects.put(&hint_name(epoch), &manifest::encode(&(first, current)))
}

/// Records how far the entries of `current` go. Otherwise nothing would reveal the loss of the last
/// entry.
pub(crate) fn store_last(objects: &EncryptedObjects, current: &BackupManifest) -> Result<()> {
    objects.put(
        &last_name(current.entries.epoch),
        &manifest::encode(&(current.entries, current.end)),
    )
}

/// Returns the error for objects that are missing or damaged.
pub(crate) fn lost_error(names: &[String]) -> Error {
    Error::corrupt(match names {
        [first, _, ..] => format!(
            "{} backup objects are missing or damaged, including {first}",
            names.len()
        ),
        _ => format!("backup object {} is missing or damaged", names.concat()),
    })
}

/// Returns the number of a recent manifest of `epoch`, and a copy of it. The first release with
/// backups stored only the number.
fn hint(objects: &EncryptedObjects, epoch: u32) -> Result<Lookup<(u32, Option<BackupManifest>)>> {
    let name = hint_name(epoch);
    let bytes = match look_up_bytes(objects, &name)? {
        Ok(bytes) => bytes,
        Err(loss) => return Ok(Err(loss)),
    };
    match manifest::decode(&name, &bytes) {
        Ok((number, copy)) => Ok(Ok((number, Some(copy)))),
        Err(_) => Ok(Ok((manifest::decode(&name, &bytes)?, None))),
    }
}

/// Reads and decodes an object that may be lost.
pub(crate) fn look_up<T: DeserializeOwned>(
    objects: &EncryptedObjects,
    name: &str,
) -> Result<Lookup<T>> {
    match look_up_bytes(objects, name)? {
        Ok(bytes) => manifest::decode(name, &bytes).map(Ok),
        Err(loss) => Ok(Err(loss)),
    }
}

/// Reads an object that may be lost.
pub(crate) fn look_up_bytes(objects: &EncryptedObjects, name: &str) -> Result<Lookup<Vec<u8>>> {
    match objects.find(name) {
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(Err(Loss::Damaged)),
        found => Ok(found?.ok_or(Loss::Missing)),
    }
}

fn exists(objects: &EncryptedObjects, name: &str) -> Result<bool> {
    Ok(look_up_bytes(objects, name)? != Err(Loss::Missing))
}

fn wrong_key_error() -> Error {
    Error::denied("the backup was encrypted with a different key").with_hint(
        "use the key that was shown when the backup was created, or choose another prefix for \
         a new backup",
    )
}

fn entry(objects: &EncryptedObjects, epoch: u32, number: u32) -> Result<Option<BackupEntry>> {
    let name = entry_name(epoch, number);
    objects
        .find(&name)?
        .map(|bytes| manifest::decode(&name, &bytes))
        .transpose()
}

fn apply_entry(previous: Option<BackupManifest>, entry: BackupEntry) -> Result<BackupManifest> {
    match (previous, entry) {
        (_, BackupEntry::Manifest(current)) => Ok(*current),
        (Some(mut current), BackupEntry::Delta { time, end, bytes }) => {
            current.apply_delta(time, end, &bytes);
            Ok(current)
        }
        (None, BackupEntry::Delta { .. }) => {
            Err(Error::corrupt("the backup has a delta without a manifest"))
        }
    }
}

/// Returns the names of the objects that claiming `epoch` writes, in that order.
pub(crate) fn claim_names(epoch: u32) -> [String; 3] {
    [
        format!("asked/{epoch:08x}"),
        format!("taken/{epoch:08x}"),
        marker_name(epoch),
    ]
}

/// Returns the name of the marker of `epoch`.
pub(crate) fn marker_name(epoch: u32) -> String {
    format!("owner/{epoch:08x}")
}

/// Returns the name of the last record of `epoch`.
pub(crate) fn last_name(epoch: u32) -> String {
    format!("last/{epoch:08x}")
}

/// Returns the name of the hint of `epoch`.
pub(crate) fn hint_name(epoch: u32) -> String {
    format!("newest/{epoch:08x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_naming_is_stable() {
        let names = [
            &claim_names(1)[..],
            &[last_name(1), hint_name(1), entry_name(1, 10)],
            &[
                manifest::part_name(1, 2, &(3..16)),
                manifest::meta_name(1, 2),
            ],
            &[manifest::file_name(1, 2), super::super::row_name(17)],
        ];
        assert_eq!(
            names.concat().join(" ").as_bytes(),
            b"asked/00000001 taken/00000001 owner/00000001 last/00000001 newest/00000001 \
              state/00000001/0000000a log/00000001/00000002/00000003-00000010 \
              head/00000001/00000002 file/00000001/00000002 tail/0000000000000011"
        );
    }
}
