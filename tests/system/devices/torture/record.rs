//! Self-identifying contents: each record names its author, operation and position, and all its
//! other bytes are derived from those.

use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fmt;

/// Length of a record.
pub const RECORD_BYTES: usize = 1024;
/// Length of the record header, which contains author, operation and position as text.
const HEADER_BYTES: usize = 64;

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

fn record(id: Id, position: u64) -> Vec<u8> {
    let mut record = format!("torture {} {} {position}\n", id.author, id.number).into_bytes();
    record.resize(HEADER_BYTES, b'.');
    let mut noise =
        Random::new((u64::from(u32::from(id.author)) << 56) ^ (id.number << 20) ^ position);
    while record.len() < RECORD_BYTES {
        record.extend_from_slice(&noise.next().to_le_bytes());
    }
    record
}

/// Returns the content that operation `id` writes, with this many records.
pub fn content(id: Id, records: u64) -> Vec<u8> {
    (0..records)
        .flat_map(|position| record(id, position))
        .collect()
}

fn parse_header(bytes: &[u8]) -> Option<(Id, u64)> {
    let line = std::str::from_utf8(bytes.get(..HEADER_BYTES)?)
        .ok()?
        .lines()
        .next()?;
    let mut words = line.strip_prefix("torture ")?.split(' ');
    let author = words.next()?.chars().next()?;
    Some((
        Id {
            author,
            number: words.next()?.parse().ok()?,
        },
        words.next()?.parse().ok()?,
    ))
}

/// Returns the operations that wrote records in `body`, with the number of records from each. An
/// all-zero record is a hole, left when the file was truncated before a write past its end.
///
/// # Errors
/// A description, if any byte differs from what was written.
pub fn ids_in(body: &[u8]) -> Result<BTreeMap<Id, u64>, String> {
    let mut counts = BTreeMap::new();
    for (number, bytes) in body.chunks(RECORD_BYTES).enumerate() {
        if bytes.len() == RECORD_BYTES && bytes.iter().all(|byte| *byte == 0) {
            continue;
        }
        let intact = parse_header(bytes).filter(|(id, position)| record(*id, *position) == bytes);
        let (id, _) = intact.ok_or_else(|| {
            format!(
                "record {number} of {} is corrupt",
                body.len() / RECORD_BYTES
            )
        })?;
        *counts.entry(id).or_default() += 1;
    }
    Ok(counts)
}
