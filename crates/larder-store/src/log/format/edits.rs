//! The payload of a META record: index edits and change feed entries.
//!
//! `docs/format/drive.md` specifies the layout.
//!
//! A batch is split into parts to keep records small. A value that is too large for the index gets
//! a part to itself. The index then points to that record, so reading the value reads little else.

use crate::catalog::CatalogChange;
use crate::kv::WriteBatch;
use larder_core::{Error, ProjectNumber, Result};

/// The length after which a part is closed, in bytes.
const PART_BYTES: usize = 1 << 20;
/// The maximum length of a value in the index, in bytes. Longer values stay in the log, so that
/// merges of the index do not copy them.
pub(crate) const MAX_INLINE_BYTES: usize = 3 << 10;
/// The initial buffer capacity. Most commits fit without reallocating.
const INITIAL_CAPACITY: usize = 1 << 10;
/// A payload starts with its number of edits, which is filled in when the part is closed.
const EDIT_COUNT_BYTES: usize = 4;
/// The value length that marks a deleted key.
const NO_VALUE: u32 = u32::MAX;
const CHANGES_PER_PART: usize = 8192;
/// The byte that introduces a project number. Untagged feed entries cannot be mistaken for it,
/// because they start with their count, which is never 0.
const PROJECT_TAG: u8 = 0;

/// One change of the index: a key and its new value, or `None` to delete the key.
pub(crate) type Edit<'a> = (&'a [u8], Option<&'a [u8]>);

/// An encoded payload and the number of edits in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedPayload {
    /// The payload.
    pub bytes: Vec<u8>,
    /// Number of edits.
    pub edit_count: usize,
    /// True if the payload has a key or project that format 1 readers do not understand.
    pub is_format_2: bool,
}

/// Returns true if `value` is too long for the index, so that it stays in the log and the index
/// only points to it.
pub(crate) fn is_large(value: &[u8]) -> bool {
    value.len() > MAX_INLINE_BYTES
}

/// Returns the number of payloads of a batch that contain feed entries. These payloads come last in
/// the batch.
pub(crate) fn parts_with_changes(batch: &WriteBatch) -> usize {
    batch.changes.len().div_ceil(CHANGES_PER_PART)
}

/// Splits `batch` into payloads and encodes them, in order. Its feed entries belong to `project`.
///
/// # Errors
/// `Invalid` if a key is longer than 65,535 bytes.
pub(crate) fn encode(project: ProjectNumber, batch: &WriteBatch) -> Result<Vec<EncodedPayload>> {
    let mut parts = Vec::new();
    let mut part = BatchPart::default();
    for (key, value) in &batch.edits {
        let needs_own_part = value.as_ref().is_some_and(|value| is_large(value));
        if needs_own_part || part.bytes.len() > PART_BYTES {
            part.close_into(&mut parts, project, &[]);
        }
        part.push(key, value.as_deref())?;
        if needs_own_part {
            part.close_into(&mut parts, project, &[]);
        }
    }
    // Feed entries come last, so that a reader has already seen the edits that they announce.
    for changes in batch.changes.chunks(CHANGES_PER_PART) {
        part.close_into(&mut parts, project, changes);
    }
    part.close_into(&mut parts, project, &[]);
    Ok(parts)
}

/// Returns true if format 1 readers understand this kind of key, as given by its first byte.
fn is_format_1_key(key: &[u8]) -> bool {
    matches!(key.first(), None | Some(b'a'..=b'f' | b'h' | b'i' | b'k'..=b'y'))
}

#[derive(Default)]
struct BatchPart {
    edit_count: u32,
    bytes: Vec<u8>,
    is_format_2: bool,
}

impl BatchPart {
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let too_long = |_| {
            Error::invalid(format!(
                "key is too long: {} bytes, at most {}",
                key.len(),
                u16::MAX
            ))
        };
        let key_len = u16::try_from(key.len()).map_err(too_long)?;
        if self.bytes.is_empty() {
            self.bytes.reserve(INITIAL_CAPACITY);
            self.bytes.extend_from_slice(&[0; EDIT_COUNT_BYTES]);
        }
        self.edit_count += 1;
        self.is_format_2 |= !is_format_1_key(key);
        self.bytes.extend_from_slice(&key_len.to_le_bytes());
        self.bytes.extend_from_slice(
            &value
                .map_or(NO_VALUE, |value| value.len() as u32)
                .to_le_bytes(),
        );
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        Ok(())
    }

    /// Adds this part with `changes` to `parts`, unless both are empty, and starts a new part.
    fn close_into(
        &mut self,
        parts: &mut Vec<EncodedPayload>,
        project: ProjectNumber,
        changes: &[CatalogChange],
    ) {
        let BatchPart {
            edit_count,
            mut bytes,
            mut is_format_2,
        } = std::mem::take(self);
        if edit_count == 0 && changes.is_empty() {
            return;
        }

        if bytes.is_empty() {
            bytes.extend_from_slice(&[0; EDIT_COUNT_BYTES]);
        }
        bytes[..EDIT_COUNT_BYTES].copy_from_slice(&edit_count.to_le_bytes());

        if !changes.is_empty() {
            if project != ProjectNumber::HOME {
                is_format_2 = true;
                bytes.push(PROJECT_TAG);
                bytes.extend_from_slice(&project.0.to_le_bytes());
            }
            postcard::to_extend(changes, &mut bytes).expect("plain records always encode");
        }

        parts.push(EncodedPayload {
            bytes,
            edit_count: edit_count as usize,
            is_format_2,
        });
    }
}

/// A decoded payload.
pub(crate) struct DecodedPayload<'a> {
    /// The edits in order.
    pub edits: Vec<Edit<'a>>,
    /// The project to whose feed the entries belong.
    project: ProjectNumber,
    changes: &'a [u8],
}

impl DecodedPayload<'_> {
    /// Decodes the entries of the change feed of `project`.
    ///
    /// # Errors
    /// `Corrupt` if they cannot be decoded.
    pub(crate) fn changes_for(&self, project: ProjectNumber) -> Result<Vec<CatalogChange>> {
        if self.changes.is_empty() || self.project != project {
            return Ok(Vec::new());
        }
        postcard::from_bytes(self.changes)
            .map_err(|e| Error::corrupt("invalid feed entries in the log").with_source(e))
    }
}

/// Decodes a payload.
///
/// # Errors
/// `Corrupt` if it is not the payload of a META record.
pub(crate) fn decode(payload: &[u8]) -> Result<DecodedPayload<'_>> {
    let corrupt = || Error::corrupt("invalid META record in the log");
    let mut rest = payload;

    let count = u32::from_le_bytes(*take::<4>(&mut rest).ok_or_else(corrupt)?);
    // Limit the allocation, because the count may be damaged.
    let mut edits = Vec::with_capacity(count.min(1 << 16) as usize);
    for _ in 0..count {
        let key_len = u16::from_le_bytes(*take::<2>(&mut rest).ok_or_else(corrupt)?);
        let value_len = u32::from_le_bytes(*take::<4>(&mut rest).ok_or_else(corrupt)?);
        let key = rest.split_off(..usize::from(key_len)).ok_or_else(corrupt)?;
        let value = match value_len {
            NO_VALUE => None,
            len => Some(rest.split_off(..len as usize).ok_or_else(corrupt)?),
        };
        edits.push((key, value));
    }

    let mut project = ProjectNumber::HOME;
    if let Some((&PROJECT_TAG, tagged)) = rest.split_first() {
        rest = tagged;
        project = ProjectNumber(u32::from_le_bytes(
            *take::<4>(&mut rest).ok_or_else(corrupt)?,
        ));
    }

    Ok(DecodedPayload {
        edits,
        project,
        changes: rest,
    })
}

fn take<'a, const N: usize>(rest: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (head, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(head)
}

/// Checks that the edits and feed entries of an accepted payload round-trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(payload: &[u8]) {
    let Ok(decoded) = decode(payload) else { return };
    let project = decoded.project;
    let Ok(changes) = decoded.changes_for(project) else {
        return;
    };
    let edits = decoded
        .edits
        .iter()
        .map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)))
        .collect();
    let batch = WriteBatch { edits, changes };
    let parts = encode(project, &batch).expect("the keys are short enough");

    let mut edits = Vec::new();
    let mut changes = Vec::new();
    for part in &parts {
        let part = decode(&part.bytes).expect("its own output is valid");
        changes.extend(part.changes_for(project).expect("its own output is valid"));
        edits.extend(part.edits);
    }
    assert_eq!(edits, decoded.edits);
    assert_eq!(changes, batch.changes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ErrorKind, NodeId};
    use larder_testkit::{fuzz, seeds};

    const HOME: ProjectNumber = ProjectNumber::HOME;

    #[test]
    fn payload_encoding_is_stable() {
        let batch = WriteBatch {
            edits: vec![
                (b"ab".to_vec(), Some(b"xyz".to_vec())),
                (b"c".to_vec(), None),
            ],
            changes: vec![CatalogChange::Content(NodeId(5))],
        };
        let parts = encode(HOME, &batch).expect("the keys are short");
        assert_eq!(
            parts[0].bytes,
            *b"\x02\0\0\0\x02\0\x03\0\0\0abxyz\x01\0\xff\xff\xff\xffc\x01\x02\x05"
        );
        assert_eq!((parts.len(), parts[0].edit_count), (1, 2));
        let round_tripped = decode(&parts[0].bytes).expect("payload is valid");
        assert_eq!(
            round_tripped.edits,
            [(&b"ab"[..], Some(&b"xyz"[..])), (b"c", None)]
        );
        assert_eq!(
            round_tripped.changes_for(HOME).expect("payload is valid"),
            batch.changes
        );
        assert!(!parts[0].is_format_2);
    }

    #[test]
    fn project_payload_encoding_is_stable() {
        let project = ProjectNumber(0x0102);
        let changes = vec![CatalogChange::Content(NodeId(5))];
        let parts = encode(
            project,
            &WriteBatch {
                edits: Vec::new(),
                changes: changes.clone(),
            },
        );
        let parts = parts.expect("there are no keys");
        assert_eq!(parts[0].bytes, *b"\0\0\0\0\0\x02\x01\0\0\x01\x02\x05");
        let round_tripped = decode(&parts[0].bytes).expect("payload is valid");
        assert_eq!(
            round_tripped
                .changes_for(project)
                .expect("payload is valid"),
            changes
        );
        assert_eq!(
            round_tripped.changes_for(HOME).expect("payload is valid"),
            []
        );
        assert!(parts[0].is_format_2);
    }

    #[test]
    fn new_key_prefixes_require_format_2() {
        let is_format_1 = |kind: &u8| {
            let edits = vec![(vec![*kind, 1], None)];
            !encode(
                HOME,
                &WriteBatch {
                    edits,
                    changes: Vec::new(),
                },
            )
            .expect("a short key")[0]
                .is_format_2
        };
        let kinds: Vec<u8> = (0..=u8::MAX).filter(is_format_1).collect();
        assert_eq!(kinds, b"abcdefhiklmnopqrstuvwxy");
    }

    #[test]
    fn large_values_and_batches_are_split_into_records() {
        let mut batch = WriteBatch::default();
        for i in 0..3000u32 {
            let len = if i == 7 { MAX_INLINE_BYTES + 1 } else { 1000 };
            batch
                .edits
                .push((i.to_be_bytes().to_vec(), Some(vec![1; len])));
        }
        let parts = encode(HOME, &batch).expect("the keys are short");
        let decoded: Vec<DecodedPayload<'_>> = parts
            .iter()
            .map(|part| decode(&part.bytes).expect("payload is valid"))
            .collect();
        assert!(
            parts.len() >= 4
                && parts
                    .iter()
                    .all(|part| part.bytes.len() < PART_BYTES + 4096)
        );
        assert_eq!(decoded[1].edits.len(), 1);
        let round_tripped: Vec<Edit<'_>> = decoded
            .iter()
            .flat_map(|d| d.edits.iter().copied())
            .collect();
        assert!(
            round_tripped
                .iter()
                .zip(&batch.edits)
                .all(|(b, e)| b.0 == e.0 && b.1 == e.1.as_deref())
        );
    }

    #[test]
    fn keys_longer_than_the_format_allows_are_rejected() {
        let batch = |len| WriteBatch {
            edits: vec![(vec![b'k'; len], None)],
            changes: Vec::new(),
        };
        let longest = encode(HOME, &batch(65_535)).expect("the longest key fits");
        assert_eq!(
            decode(&longest[0].bytes).expect("payload is valid").edits,
            [(&[b'k'; 65_535][..], None)]
        );
        assert_eq!(
            encode(HOME, &batch(65_536)).expect_err("too long").kind(),
            ErrorKind::Invalid
        );
    }

    #[test]
    fn truncated_payloads_are_corrupt() {
        let batch = WriteBatch {
            edits: vec![(b"ab".to_vec(), Some(b"xyz".to_vec()))],
            changes: Vec::new(),
        };
        let part = &encode(HOME, &batch).expect("the keys are short")[0].bytes;
        for len in 0..part.len() {
            assert!(decode(&part[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn fuzzed_payloads_never_panic() {
        fuzz(&seeds("store/edits"), fuzz_check);
    }
}
