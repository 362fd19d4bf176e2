//! Contents that identify themselves: each record names its author, its operation and its position, and all
//! its other bytes follow from those.

use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fmt;

/// Length of a record.
pub const RECORD_BYTES: usize = 1024;
/// Length of the head of a record, which contains author, operation and position as text.
const HEAD_BYTES: usize = 64;

/// An operation that wrote content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Letter of the author.
    pub author: char,
    /// Number of the operation, from 1.
    pub number: u64,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.author, self.number)
    }
}

fn record(id: Id, place: u64) -> Vec<u8> {
    let mut record = format!("torture {} {} {place}\n", id.author, id.number).into_bytes();
    record.resize(HEAD_BYTES, b'.');
    let mut noise = Random::new((u64::from(u32::from(id.author)) << 56) ^ (id.number << 20) ^ place);
    while record.len() < RECORD_BYTES {
        record.extend_from_slice(&noise.next().to_le_bytes());
    }
    record
}

/// Returns the content that operation `id` writes, with this many records.
pub fn content(id: Id, records: u64) -> Vec<u8> {
    (0..records).flat_map(|place| record(id, place)).collect()
}

fn id_of(bytes: &[u8]) -> Option<(Id, u64)> {
    let line = std::str::from_utf8(bytes.get(..HEAD_BYTES)?).ok()?.lines().next()?;
    let mut words = line.strip_prefix("torture ")?.split(' ');
    let author = words.next()?.chars().next()?;
    Some((Id { author, number: words.next()?.parse().ok()? }, words.next()?.parse().ok()?))
}

/// Returns the operations that have written records of a content, with the number of records of each. Zeros
/// are a hole: the file was truncated before a write behind its end.
///
/// # Errors
/// A description, if any byte differs from what was written.
pub fn ids_in(body: &[u8]) -> Result<BTreeMap<Id, u64>, String> {
    let mut found = BTreeMap::new();
    for (number, bytes) in body.chunks(RECORD_BYTES).enumerate() {
        if bytes.len() == RECORD_BYTES && bytes.iter().all(|byte| *byte == 0) {
            continue;
        }
        let whole = id_of(bytes).filter(|(id, place)| record(*id, *place) == bytes);
        let (id, _) =
            whole.ok_or_else(|| format!("record {number} of {} is wrong", body.len() / RECORD_BYTES))?;
        *found.entry(id).or_default() += 1;
    }
    Ok(found)
}
