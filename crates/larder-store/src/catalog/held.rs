//! Contents whose chunks a device has, so that the server may lack them.
//!
//! A content is identified by its manifest, so it stays held in copies and earlier versions of a file.

use super::{Catalog, Expect, Op, RawTable, versions};
use larder_core::{ChunkId, Error, Head, KeepHeld, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The most devices that hold one content.
pub const HOLDERS_MAX: usize = 16;
/// The most earlier versions of a file that are searched, the oldest first.
const VERSIONS_MAX: usize = 1000;

/// A device that has the chunks of a content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The id of its token; empty on the device itself.
    pub device: String,
    /// The node for which the device published the content, and by which it finds the chunks.
    pub node: NodeId,
}

/// The record of a content that devices hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldContent {
    /// The time of the last commit that referred to the content. The record changes with each such commit, so
    /// that garbage collection cannot delete it at the same time.
    pub at: Timestamp,
    /// True once a commit has referred to the content. Until then, garbage collection keeps its chunks: the
    /// files that the server had before may have the same.
    pub is_committed: bool,
    /// The treatment of fetched chunks.
    pub keep: KeepHeld,
    /// At most [`HOLDERS_MAX`].
    pub holders: Vec<Holder>,
    /// The content was made from held ones. Its holders do not know of it, and may drop its chunks, so the
    /// server has to fetch all of them once a commit refers to it. Stored behind the other fields: older
    /// records end before it.
    #[serde(skip)]
    pub is_made: bool,
    /// The BLAKE3 hash of the content, as a holder has reported it. `None` if the head has it. Stored last,
    /// for the same reason.
    #[serde(skip)]
    pub hash: Option<ChunkId>,
}

impl HeldContent {
    /// Creates the record of a content that `holders` have reported, and to which no commit refers yet.
    pub fn new(at: Timestamp, keep: KeepHeld, holders: Vec<Holder>) -> Self {
        Self { at, is_committed: false, keep, holders, is_made: false, hash: None }
    }

    /// Returns the record of a content; `None` if no device holds it.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors from the index.
    pub fn read(catalog: &dyn Catalog, head: &Head) -> Result<Option<Self>> {
        Ok(Self::expected(catalog, head)?.0)
    }

    /// Returns the same for the content of a file, or else for its newest version that devices hold.
    ///
    /// # Errors
    /// `NotFound` for an unknown file; same as [`HeldContent::read`].
    pub fn of_file(catalog: &dyn Catalog, file: NodeId) -> Result<Option<Self>> {
        let node = catalog.node(file)?;
        if let Some(head) = node.head()
            && let Some(held) = Self::read(catalog, head)?
        {
            return Ok(Some(held));
        }
        let mut newest = None;
        for old in versions(catalog, file).take(VERSIONS_MAX) {
            if let Some(head) = old?.node.head() {
                newest = Self::read(catalog, head)?.or(newest);
            }
        }
        Ok(newest)
    }

    /// Does the same as [`HeldContent::read`], and returns the precondition that this has not changed since.
    ///
    /// # Errors
    /// Same as [`HeldContent::read`].
    pub fn expected(catalog: &dyn Catalog, head: &Head) -> Result<(Option<Self>, Expect)> {
        let key = head.digest();
        let value = catalog.record(RawTable::Held, &key)?;
        let known = value.as_deref().map(Self::decode).transpose()?;
        Ok((known, Expect::Record(RawTable::Held, key.to_vec(), value)))
    }

    /// Returns true if devices hold contents of the project.
    pub fn is_any(catalog: &dyn Catalog) -> Result<bool> {
        Ok(!catalog.records_page(RawTable::Held, None, 1)?.is_empty())
    }

    /// Returns the operation that stores this about the content `head`.
    pub fn store(&self, head: &Head) -> Op {
        let value =
            postcard::to_stdvec(&(self, self.is_made, self.hash)).expect("plain records always encode");
        Op::SetRecord { table: RawTable::Held, key: head.digest().to_vec(), value: Some(value) }
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let invalid = |error| Error::corrupt("invalid record of a held content").with_source(error);
        let (held, rest): (Self, _) = postcard::take_from_bytes(bytes).map_err(invalid)?;
        let (is_made, hash) = match rest {
            [] => (false, None),
            [_] => (postcard::from_bytes(rest).map_err(invalid)?, None),
            _ => postcard::from_bytes(rest).map_err(invalid)?,
        };
        Ok(Self { is_made, hash, ..held })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_records_end_before_the_last_fields() {
        let hash = Some(ChunkId([7; 32]));
        let plain = HeldContent::new(Timestamp(1), KeepHeld::Cache, Vec::new());
        let made = HeldContent { is_made: true, ..plain.clone() };
        let whole = HeldContent { hash, ..made.clone() };
        let Op::SetRecord { value: Some(stored), .. } = whole.store(&Head::default()) else {
            panic!("a record is stored");
        };
        // The hash takes 33 bytes, and the field before it one.
        for (missing, expected) in [(0, whole), (33, made), (34, plain)] {
            let read = HeldContent::decode(&stored[..stored.len() - missing]).expect("the record is valid");
            assert_eq!(read, expected, "without {missing} bytes");
        }
    }
}
