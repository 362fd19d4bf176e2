//! Finds a backup's current primary and its backup manifests by probing sequentially numbered object names.
//!
//! A new primary writes its epoch marker before it reads the newest manifest. An existing primary stores a
//! manifest, then checks that it has no successor, and only then deletes the objects which that manifest no
//! longer needs. The new primary therefore never needs a deleted object, however long either of them pauses.
//! Source: Neon, RFC 025.

use super::encrypted::EncryptedObjects;
use super::manifest::{self, BackupEntry, BackupManifest, EntryRange, entry_name};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use serde::{Deserialize, Deserializer, Serialize};

/// The maximum number of epochs that one claim tries. Each interrupted claim uses up one epoch.
const MAX_CLAIM_ATTEMPTS: u32 = 1000;

/// The content of an epoch marker. Markers are never deleted, and epochs count up from 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EpochMarker {
    /// Identifies the primary's data directory.
    pub token: [u8; 16],
    /// The primary's host name, for messages.
    pub host: String,
    /// True if the primary has a WAL tail.
    #[serde(deserialize_with = "false_if_absent")]
    pub is_in_cluster: bool,
}

/// Reads a flag at the end of an object. Objects from earlier releases end before it.
fn false_if_absent<'de, D: Deserializer<'de>>(deserializer: D) -> std::result::Result<bool, D::Error> {
    Ok(bool::deserialize(deserializer).unwrap_or(false))
}

/// Returns the primary of the given epoch, if any.
///
/// # Errors
/// `Denied` if the first marker cannot be decrypted, which means that the key is wrong.
pub(crate) fn primary(objects: &EncryptedObjects, epoch: u32) -> Result<Option<EpochMarker>> {
    let name = marker_name(epoch);
    let found = objects.find(&name).map_err(|error| match error.kind() {
        ErrorKind::Corrupt if epoch == 1 => Error::denied("the backup was encrypted with a different key")
            .with_hint(
                "use the key that was shown when the backup was created, or choose another prefix for a \
                 new backup",
            ),
        _ => error,
    })?;
    found.map(|bytes| manifest::decode(&name, &bytes)).transpose()
}

/// Returns the latest epoch and its primary, if any. The search starts at `known_epoch`.
pub(crate) fn last_primary(
    objects: &EncryptedObjects,
    known_epoch: u32,
) -> Result<Option<(u32, EpochMarker)>> {
    // Always read the first marker, because decrypting it verifies the key.
    let Some(first) = primary(objects, 1)? else { return Ok(None) };
    let later = if known_epoch > 1 { primary(objects, known_epoch)? } else { None };
    let (mut last, mut found) = later.map_or((1, first), |later| (known_epoch, later));
    // Exponential search: double the step while markers exist, and reset it to 1 after a miss.
    let mut step = 1;
    loop {
        match primary(objects, last + step)? {
            Some(next) => (last, found, step) = (last + step, next, step * 2),
            None if step == 1 => return Ok(Some((last, found))),
            None => step = 1,
        }
    }
}

/// Returns an epoch after `last` that no other caller can get, however long any of them pauses. This works
/// without conditional requests. Source: the splitter in Lamport, A Fast Mutual Exclusion Algorithm (1987).
///
/// # Errors
/// `Conflict` if every attempt is contended.
pub(crate) fn unique_epoch(objects: &EncryptedObjects, last: u32) -> Result<u32> {
    let nonce = objects.random_bytes();
    for epoch in last + 1..=last + MAX_CLAIM_ATTEMPTS {
        let asked = format!("asked/{epoch:08x}");
        let taken = format!("taken/{epoch:08x}");
        objects.put(&asked, &nonce)?;
        if objects.find(&taken)?.is_none() {
            objects.put(&taken, &[])?;
            if objects.get(&asked)? == nonce {
                return Ok(epoch);
            }
        }
    }
    Err(Error::conflict("other servers are also claiming this backup"))
}

/// Writes a marker for every epoch after `last` up to `epoch`, because each former primary checks only
/// the marker directly after its own.
pub(crate) fn claim(objects: &EncryptedObjects, last: u32, epoch: u32, primary: &EpochMarker) -> Result<()> {
    (last + 1..=epoch).try_for_each(|next| objects.put(&marker_name(next), &manifest::encode(primary)))
}

/// Returns the newest backup manifest, searching backwards from `last_epoch` for an epoch that has one. If
/// `cached` is still current, only the entries after it are read.
pub(crate) fn newest_manifest(
    objects: &EncryptedObjects,
    last_epoch: u32,
    cached: Option<BackupManifest>,
) -> Result<Option<BackupManifest>> {
    for epoch in (1..=last_epoch).rev() {
        let name = hint_name(epoch);
        let hint: Option<u32> =
            objects.find(&name)?.map(|bytes| manifest::decode(&name, &bytes)).transpose()?;
        let first = hint.unwrap_or(0);
        let is_current =
            |cached: &&BackupManifest| cached.entries.epoch == epoch && cached.entries.first >= first;
        let mut found = cached.as_ref().filter(is_current).cloned();
        let mut number = found.as_ref().map_or(first, |cached| cached.entries.last + 1);
        while let Some(entry) = entry(objects, epoch, number)? {
            found = Some(apply_entry(found, entry)?);
            number += 1;
        }
        if found.is_some() {
            return Ok(found);
        }
        if hint.is_some() {
            // Falling back to an earlier epoch would silently lose changes.
            return Err(Error::corrupt(format!("the backup is missing {}", entry_name(epoch, first))));
        }
    }
    Ok(None)
}

/// Returns the last backup manifest stored at or before `time`, if it is still retained.
pub(crate) fn manifest_at(
    objects: &EncryptedObjects,
    newest: &BackupManifest,
    time: Timestamp,
) -> Result<Option<BackupManifest>> {
    let entry_ranges = newest.retained_manifests().chain([newest.entries]);
    let Some(EntryRange { epoch, first, last, .. }) =
        entry_ranges.filter(|entries| entries.first_time <= time).last()
    else {
        return Ok(None);
    };
    let mut found = None;
    for number in first..=last {
        match entry(objects, epoch, number)? {
            Some(BackupEntry::Delta { time: delta_time, .. }) if delta_time > time => break,
            Some(entry) => found = Some(apply_entry(found, entry)?),
            // The manifest is being deleted.
            None => return Ok(None),
        }
    }
    Ok(found)
}

/// Stores the encoded `entry` as the last of `entries`.
pub(crate) fn store_entry(objects: &EncryptedObjects, entries: EntryRange, entry: &[u8]) -> Result<()> {
    let EntryRange { epoch, first, last, .. } = entries;
    objects.put(&entry_name(epoch, last), entry)?;
    if first == last && first > 0 {
        objects.put(&hint_name(epoch), &manifest::encode(&first))?;
    }
    Ok(())
}

fn entry(objects: &EncryptedObjects, epoch: u32, number: u32) -> Result<Option<BackupEntry>> {
    let name = entry_name(epoch, number);
    objects.find(&name)?.map(|bytes| manifest::decode(&name, &bytes)).transpose()
}

fn apply_entry(previous: Option<BackupManifest>, entry: BackupEntry) -> Result<BackupManifest> {
    match (previous, entry) {
        (_, BackupEntry::Manifest(current)) => Ok(*current),
        (Some(mut current), BackupEntry::Delta { time, end, bytes }) => {
            current.apply_delta(time, end, &bytes);
            Ok(current)
        }
        (None, BackupEntry::Delta { .. }) => Err(Error::corrupt("the backup has a delta without a manifest")),
    }
}

fn marker_name(epoch: u32) -> String {
    format!("owner/{epoch:08x}")
}

fn hint_name(epoch: u32) -> String {
    format!("newest/{epoch:08x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_without_the_cluster_flag_can_be_read() {
        let bytes = manifest::encode(&([7_u8; 16], "attic"));
        let marker: EpochMarker = manifest::decode("marker", &bytes).expect("the marker is valid");
        assert_eq!((marker.token, marker.host.as_str(), marker.is_in_cluster), ([7; 16], "attic", false));
    }
}
