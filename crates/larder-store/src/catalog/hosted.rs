//! Device-hosted content: file content whose chunks live on a device and may be absent from the
//! server.
//!
//! Content is identified by its manifest, so it remains device-hosted in copies and earlier
//! versions of a file.

use super::{Catalog, Expect, Op, RawTable, records, versions};
use larder_core::{ChunkId, Error, KeepHosted, ManifestRoot, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum number of host devices per content.
pub const MAX_HOSTS: usize = 16;
/// The maximum number of earlier versions of a file to search, starting from the oldest.
const MAX_VERSIONS_SEARCHED: usize = 1000;

/// A host device, which has the chunks of some content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDevice {
    /// The id of the device's token. Empty on the device itself.
    pub device: String,
    /// The node under which the device published the content. The device uses it to find the
    /// chunks.
    pub node: NodeId,
}

/// The record that describes device-hosted content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedContent {
    /// The time of the last commit that referenced the content. Each such commit updates the
    /// record, so that garbage collection cannot delete it concurrently.
    pub last_referenced_at: Timestamp,
    /// True once a commit has referenced the content. Until then, garbage collection keeps its
    /// chunks, because files already on the server may share them.
    pub is_committed: bool,
    /// What the server does with fetched chunks.
    pub keep: KeepHosted,
    /// The devices that host the content, at most [`MAX_HOSTS`].
    pub hosts: Vec<HostDevice>,
    /// Unused. Records are encoded by position, so removing the field would change the format.
    pub reserved: bool,
    /// The BLAKE3 hash of the content, as reported by a host device. `None` if the manifest root
    /// already provides it.
    pub hash: Option<ChunkId>,
}

impl HostedContent {
    /// Creates the record for content that `hosts` have reported and that no commit references yet.
    pub fn new(last_referenced_at: Timestamp, keep: KeepHosted, hosts: Vec<HostDevice>) -> Self {
        Self {
            last_referenced_at,
            is_committed: false,
            keep,
            hosts,
            reserved: false,
            hash: None,
        }
    }

    /// Reads the record for the content `root`. Returns `None` if no device hosts it.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged; index errors.
    pub fn read(catalog: &dyn Catalog, root: &ManifestRoot) -> Result<Option<Self>> {
        let (hosted, _) = Self::read_with_precondition(catalog, root)?;
        Ok(hosted)
    }

    /// Reads the record for a file's current content, falling back to its newest device-hosted
    /// version.
    ///
    /// # Errors
    /// `NotFound` if the file is unknown; otherwise same as [`HostedContent::read`].
    pub fn read_for_file(catalog: &dyn Catalog, file: NodeId) -> Result<Option<Self>> {
        let node = catalog.node(file)?;
        if let Some(root) = node.manifest_root()
            && let Some(hosted) = Self::read(catalog, root)?
        {
            return Ok(Some(hosted));
        }
        let mut newest = None;
        for old in versions(catalog, file).take(MAX_VERSIONS_SEARCHED) {
            if let Some(root) = old?.node.manifest_root()
                && let Some(hosted) = Self::read(catalog, root)?
            {
                newest = Some(hosted);
            }
        }
        Ok(newest)
    }

    /// Like [`HostedContent::read`], but also returns a precondition that the record is unchanged.
    ///
    /// # Errors
    /// Same as [`HostedContent::read`].
    pub fn read_with_precondition(
        catalog: &dyn Catalog,
        root: &ManifestRoot,
    ) -> Result<(Option<Self>, Expect)> {
        let key = root.digest();
        let value = catalog.record(RawTable::Hosted, &key)?;
        let hosted = value.as_deref().map(Self::decode).transpose()?;
        Ok((
            hosted,
            Expect::Record(RawTable::Hosted, key.to_vec(), value),
        ))
    }

    /// Returns true if the project has any device-hosted content.
    pub fn any_exists(catalog: &dyn Catalog) -> Result<bool> {
        Ok(!catalog.records_page(RawTable::Hosted, None, 1)?.is_empty())
    }

    /// Returns true if one of the `devices` hosts content of the project. Reads all records.
    ///
    /// # Errors
    /// Same as [`HostedContent::read`].
    pub fn any_hosted_by(catalog: &dyn Catalog, devices: &[&str]) -> Result<bool> {
        for record in records(catalog, RawTable::Hosted) {
            let (_, value) = record?;
            let hosts = Self::decode(&value)?.hosts;
            if hosts.iter().any(|host| devices.contains(&&*host.device)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the operation that stores this record for the content `root`.
    pub fn to_op(&self, root: &ManifestRoot) -> Op {
        let value = postcard::to_vec(self).expect("plain records always encode");
        Op::SetRecord {
            table: RawTable::Hosted,
            key: root.digest().to_vec(),
            value: Some(value),
        }
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// `Corrupt`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        postcard::from_bytes(bytes).map_err(|error| {
            Error::corrupt("invalid device-hosted content record").with_source(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let hosted = HostedContent {
            reserved: true,
            hash: Some(ChunkId([7; 32])),
            ..HostedContent::new(Timestamp(1), KeepHosted::Cache, Vec::new())
        };
        let no_hosts: &[HostDevice] = &[];
        let fields = (
            Timestamp(1),
            false,
            hosted.keep,
            no_hosts,
            true,
            hosted.hash,
        );
        let stored = postcard::to_vec(&fields).expect("the fields encode");
        let Op::SetRecord { value, .. } = hosted.to_op(&ManifestRoot::default()) else {
            panic!("a record is stored");
        };
        assert_eq!(value.as_ref(), Some(&stored));

        assert_eq!(
            HostedContent::decode(&stored).expect("the record is valid"),
            hosted
        );
    }
}
