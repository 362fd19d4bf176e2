//! The records that a move between projects leaves in both catalogs.
//!
//! The source keeps the moved nodes in its history, with a [`Forwarding`] address. Each node that
//! the move creates in the destination has a [`Provenance`]. A [`LeftHistory`] leads from a folder
//! to the moves into it.
//!
//! See `docs/decisions/0880-moves-between-projects.md`.

use super::{Catalog, Location, Op, PAGE_SIZE, RawRecord, RawTable, paginate};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{ChunkId, DrivePath, Error, NodeId, ProjectNumber, Result, Timestamp, existing};
use serde::{Deserialize, Serialize};

/// Where a file or folder went when it left a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    /// The destination.
    pub project: ProjectNumber,
    /// The node that was moved, with everything below it.
    pub top: NodeId,
    /// The node that stands for `top` in the destination.
    pub copy: NodeId,
}

impl Forwarding {
    /// Returns the operation that records this address for `node`, which the same commit deletes.
    pub fn record_op(&self, node: NodeId) -> Op {
        self.op(node.0.to_be_bytes().to_vec())
    }

    /// Returns the operation that records this address for a folder's former location.
    pub fn location_op(&self, location: &Location) -> Op {
        self.op(location_key(location))
    }

    fn op(&self, key: Vec<u8>) -> Op {
        let mut value = self.project.0.to_be_bytes().to_vec();
        value.extend(self.top.0.to_be_bytes());
        value.extend(self.copy.0.to_be_bytes());
        Op::SetRecord {
            table: RawTable::Forwardings,
            key,
            value: Some(value),
        }
    }

    /// Reads the record under `key`. Older builds stored only the project that a folder had become,
    /// in which case `node` is taken for that folder.
    fn read(catalog: &dyn Catalog, key: &[u8], node: NodeId) -> Result<Option<Self>> {
        let Some(value) = catalog.record(RawTable::Forwardings, key)? else {
            return Ok(None);
        };
        let invalid = || Error::corrupt("invalid forwarding record");
        let (project, ids) = value.split_first_chunk().ok_or_else(invalid)?;
        let [top, copy] = match ids.as_chunks() {
            ([], []) => [node, NodeId::ROOT],
            ([top, copy], []) => [top, copy].map(|id| NodeId(u64::from_be_bytes(*id))),
            _ => return Err(invalid()),
        };
        let project = ProjectNumber(u32::from_be_bytes(*project));
        Ok(Some(Self { project, top, copy }))
    }

    /// Returns the path of `node` below [`Forwarding::top`], unless the history has lost it.
    pub fn path_of(&self, catalog: &dyn Catalog, node: NodeId) -> Result<Option<DrivePath>> {
        let found = path_below(catalog, node, |id| id == self.top)?;
        Ok(found.map(|(_, path)| path))
    }
}

/// Returns the nearest node at or above `node` for which `is_top` is true, and the path from there
/// to `node`. A deleted node counts as being where it was last.
pub fn path_below(
    catalog: &dyn Catalog,
    node: NodeId,
    is_top: impl Fn(NodeId) -> bool,
) -> Result<Option<(NodeId, DrivePath)>> {
    let mut names = Vec::new();
    let mut current = node;
    while !is_top(current) {
        let Some(found) = existing(catalog.node(current))? else {
            return Ok(None);
        };
        let Some(name) = found.name.filter(|_| names.len() < MAX_PATH_DEPTH) else {
            return Ok(None);
        };
        names.push(name);
        current = found.parent;
    }
    names.reverse();
    Ok(Some((current, names.into())))
}

/// Returns where a node has moved to. Returns `None` for a node that is in the tree, or that left
/// the tree through an ordinary deletion.
pub fn forwarding(catalog: &dyn Catalog, node: NodeId) -> Result<Option<Forwarding>> {
    let mut current = node;
    for _ in 0..MAX_PATH_DEPTH {
        if current == NodeId::ROOT {
            break;
        }
        match existing(catalog.node(current))? {
            Some(node) if node.nlink > 0 => current = node.parent,
            _ => return Forwarding::read(catalog, &current.0.to_be_bytes(), current),
        }
    }
    Ok(None)
}

/// Returns where the last folder went that was moved away from `location`.
pub fn forwarding_at(catalog: &dyn Catalog, location: &Location) -> Result<Option<Forwarding>> {
    Forwarding::read(catalog, &location_key(location), NodeId::NOWHERE)
}

/// Returns the operation that removes the record of [`Forwarding::location_op`].
pub fn clear_location_op(location: &Location) -> Op {
    Op::SetRecord {
        table: RawTable::Forwardings,
        key: location_key(location),
        value: None,
    }
}

fn location_key((parent, name): &Location) -> Vec<u8> {
    // A name can be too long for a key.
    let name_hash = ChunkId::from_body(name.as_bytes());
    [&parent.0.to_be_bytes()[..], &name_hash.0].concat()
}

/// The node in another project that a node was moved from. The record is purged with its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The source of the move.
    pub project: ProjectNumber,
    /// The node in that project.
    pub node: NodeId,
    /// The node's part in the move.
    pub role: MoveRole,
}

/// The part that a node has had in a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveRole {
    /// The node is the file or folder that was moved.
    Top(MoveDetails),
    /// The node came along in a folder.
    Inside,
    /// The node had moved out, and an undo has brought it back.
    Returned,
    /// The node came along in a folder, and has since moved out on its own and returned.
    ReturnedInside,
}

/// What it takes to undo a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveDetails {
    /// The user who made the move.
    pub user: String,
    /// The time of the move.
    pub at: Timestamp,
    /// The former location, or `None` if the node was the root of its project.
    pub from: Option<Location>,
    /// The node that the move has replaced in the destination.
    pub replaced: Option<NodeId>,
}

impl Provenance {
    /// Returns the provenance of `node`, if a move has brought it into this project.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn read(catalog: &dyn Catalog, node: NodeId) -> Result<Option<Self>> {
        let Some(value) = catalog.record(RawTable::Provenances, &node.0.to_be_bytes())? else {
            return Ok(None);
        };
        postcard::from_bytes(&value)
            .map_err(|error| Error::corrupt("invalid provenance record").with_source(error))
            .map(Some)
    }

    /// Returns the operation that records this provenance for `node`.
    pub fn record_op(&self, node: NodeId) -> Op {
        Op::SetRecord {
            table: RawTable::Provenances,
            key: node.0.to_be_bytes().to_vec(),
            value: Some(postcard::to_vec(self).expect("plain records always encode")),
        }
    }
}

/// Says that another project may still have earlier versions of a node, or of files below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeftHistory {
    /// The file or folder that was moved here.
    pub node: NodeId,
    /// The project that it has left, in this move or an earlier one.
    pub project: ProjectNumber,
    /// The node in that project.
    pub source: NodeId,
}

impl LeftHistory {
    /// Sets these keys apart from those of provenances, whose table they share.
    const PREFIX: &[u8] = b"left-history/";

    /// Returns the records of `node`, or of all nodes.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(catalog: &dyn Catalog, node: Option<NodeId>) -> Result<Vec<Self>> {
        let mut prefix = Self::PREFIX.to_vec();
        prefix.extend(node.iter().flat_map(|node| node.0.to_be_bytes()));
        let limit = if node.is_some() { 1 } else { PAGE_SIZE };
        let records = paginate(|last: Option<&RawRecord>| {
            let after = last.map_or(&prefix, |(key, _)| key);
            let mut page = catalog.records_page(RawTable::Provenances, Some(after), limit)?;
            page.retain(|(key, _)| key.starts_with(&prefix));
            Ok(page)
        });
        records.map(|record| Self::parse(&record?.0)).collect()
    }

    fn parse(key: &[u8]) -> Result<Self> {
        let invalid = || Error::corrupt("invalid record of a move's history");
        let fields = &key[Self::PREFIX.len()..];
        let (ids, project) = fields.split_last_chunk().ok_or_else(invalid)?;
        let ([node, source], []) = ids.as_chunks() else {
            return Err(invalid());
        };
        Ok(Self {
            node: NodeId(u64::from_be_bytes(*node)),
            project: ProjectNumber(u32::from_be_bytes(*project)),
            source: NodeId(u64::from_be_bytes(*source)),
        })
    }

    /// Returns the operation that stores this record.
    pub fn record_op(&self) -> Op {
        self.op(Some(Vec::new()))
    }

    /// Returns the operation that removes this record.
    pub fn clear_op(&self) -> Op {
        self.op(None)
    }

    fn op(&self, value: Option<Vec<u8>>) -> Op {
        let mut key = Self::PREFIX.to_vec();
        key.extend(self.node.0.to_be_bytes());
        key.extend(self.source.0.to_be_bytes());
        key.extend(self.project.0.to_be_bytes());
        let table = RawTable::Provenances;
        Op::SetRecord { table, key, value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_encoding_is_stable() {
        let forwarding = Forwarding {
            project: ProjectNumber(1),
            top: NodeId(2),
            copy: NodeId(3),
        };
        let Op::SetRecord { key, value, .. } = forwarding.record_op(NodeId(4)) else {
            panic!("a record is stored");
        };
        assert_eq!(key, b"\0\0\0\0\0\0\0\x04");
        assert_eq!(
            value.unwrap_or_default(),
            b"\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03"
        );
    }
}
