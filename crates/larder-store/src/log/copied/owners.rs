//! Finds the owner of a copy and its states, by reading names that follow from one another.
//!
//! A new owner first writes its marker, and then reads the newest state. A former owner first stores a state,
//! then checks that it has no successor, and only then deletes what that state does not need. So the new
//! owner never needs a deleted object, however long either of them pauses. Source: Neon, RFC 025.

use super::sealed::SealedObjects;
use super::state::{self, CopyState, Entries, Entry, entry_name};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The most generations that one claim tries. Each claim that was interrupted has used up one.
const ATTEMPTS_MAX: u32 = 1000;

/// The content of a marker. Markers are never deleted, and their generations count up from 1.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// Identifies its data directory.
    pub token: [u8; 16],
    /// The name of its machine, for messages.
    pub host: String,
}

/// Returns the owner of `generation`, if there is one.
///
/// # Errors
/// `Denied` if the first marker cannot be opened: then the key is wrong.
pub(crate) fn owner(objects: &SealedObjects, generation: u32) -> Result<Option<Owner>> {
    let name = marker_name(generation);
    let found = objects.find(&name).map_err(|error| match error.kind() {
        ErrorKind::Corrupt if generation == 1 => Error::denied("the copy was made with another key")
            .advise("use the key that was shown when it was made, or choose another prefix for a new copy"),
        _ => error,
    })?;
    found.map(|bytes| state::decode(&name, &bytes)).transpose()
}

/// Returns the last generation and its owner, if there is any. The search begins at `known`.
pub(crate) fn last_owner(objects: &SealedObjects, known: u32) -> Result<Option<(u32, Owner)>> {
    // The first marker shows whether the key is right.
    let Some(first) = owner(objects, 1)? else { return Ok(None) };
    let later = if known > 1 { owner(objects, known)? } else { None };
    let (mut last, mut found) = later.map_or((1, first), |later| (known, later));
    // Steps grow while markers exist, and begin again at 1 after one that does not.
    let mut step = 1;
    loop {
        match owner(objects, last + step)? {
            Some(next) => (last, found, step) = (last + step, next, step * 2),
            None if step == 1 => return Ok(Some((last, found))),
            None => step = 1,
        }
    }
}

/// Returns a generation after `last` that no other caller gets, however long any of them pauses. This needs
/// no conditional request. Source: the splitter in Lamport, A Fast Mutual Exclusion Algorithm (1987).
///
/// # Errors
/// `Conflict` if others keep asking at the same time.
pub(crate) fn unique_generation(objects: &SealedObjects, last: u32) -> Result<u32> {
    let own = objects.random_bytes();
    for generation in last + 1..=last + ATTEMPTS_MAX {
        let asked = format!("asked/{generation:08x}");
        let taken = format!("taken/{generation:08x}");
        objects.put(&asked, &own)?;
        if objects.find(&taken)?.is_none() {
            objects.put(&taken, &[])?;
            if objects.get(&asked)? == own {
                return Ok(generation);
            }
        }
    }
    Err(Error::conflict("other servers claim this copy, too"))
}

/// Writes the markers after `last` up to `generation`. Each former owner looks only for the next one.
pub(crate) fn claim(objects: &SealedObjects, last: u32, generation: u32, owner: &Owner) -> Result<()> {
    (last + 1..=generation).try_for_each(|next| objects.put(&marker_name(next), &state::encode(owner)))
}

/// Returns the newest state of the last generation up to `last` that has one. If that is `known`, reads only
/// what follows it.
pub(crate) fn newest_state(
    objects: &SealedObjects,
    last: u32,
    known: Option<CopyState>,
) -> Result<Option<CopyState>> {
    for generation in (1..=last).rev() {
        let name = hint_name(generation);
        let hint: Option<u32> = objects.find(&name)?.map(|bytes| state::decode(&name, &bytes)).transpose()?;
        let first = hint.unwrap_or(0);
        let is_current =
            |known: &&CopyState| known.entries.generation == generation && known.entries.first >= first;
        let mut found = known.as_ref().filter(is_current).cloned();
        let mut number = found.as_ref().map_or(first, |known| known.entries.last + 1);
        while let Some(entry) = entry(objects, generation, number)? {
            found = Some(applied(found, entry)?);
            number += 1;
        }
        if found.is_some() {
            return Ok(found);
        }
        if hint.is_some() {
            // An earlier generation would lack changes, and nothing would show it.
            return Err(Error::corrupt(format!("the copy lacks {}", entry_name(generation, first))));
        }
    }
    Ok(None)
}

/// Returns the last state that was stored at `time` or before, if the copy still has it.
pub(crate) fn state_at(
    objects: &SealedObjects,
    newest: &CopyState,
    time: Timestamp,
) -> Result<Option<CopyState>> {
    let all = newest.earlier().chain([newest.entries]);
    let Some(Entries { generation, first, last, .. }) = all.filter(|entries| entries.began <= time).last()
    else {
        return Ok(None);
    };
    let mut found = None;
    for number in first..=last {
        match entry(objects, generation, number)? {
            Some(Entry::Addition { time: added, .. }) if added > time => break,
            Some(entry) => found = Some(applied(found, entry)?),
            // It is being deleted.
            None => return Ok(None),
        }
    }
    Ok(found)
}

/// Stores the encoded `entry`, which is the last one of `entries`.
pub(crate) fn store(objects: &SealedObjects, entries: Entries, entry: &[u8]) -> Result<()> {
    let Entries { generation, first, last, .. } = entries;
    objects.put(&entry_name(generation, last), entry)?;
    if first == last && first > 0 {
        objects.put(&hint_name(generation), &state::encode(&first))?;
    }
    Ok(())
}

fn entry(objects: &SealedObjects, generation: u32, number: u32) -> Result<Option<Entry>> {
    let name = entry_name(generation, number);
    objects.find(&name)?.map(|bytes| state::decode(&name, &bytes)).transpose()
}

fn applied(before: Option<CopyState>, entry: Entry) -> Result<CopyState> {
    match (before, entry) {
        (_, Entry::State(state)) => Ok(*state),
        (Some(mut state), Entry::Addition { time, end, bytes }) => {
            state.add(time, end, &bytes);
            Ok(state)
        }
        (None, Entry::Addition { .. }) => Err(Error::corrupt("the copy has an addition without a state")),
    }
}

fn marker_name(generation: u32) -> String {
    format!("owner/{generation:08x}")
}

fn hint_name(generation: u32) -> String {
    format!("newest/{generation:08x}")
}
