//! Finds devices in the network of a reader, from which it can fetch chunks directly.

use super::Holders;
use crate::Caller;
use larder_core::{ChunkId, NodeId, ProjectNumber, Result};
use larder_drive::Drive;
use larder_protocol::{WAYS_MAX, WireWay};

/// Chunks that a reader wants.
pub struct ChunksOfFile<'a> {
    /// The drive of the project.
    pub drive: &'a Drive,
    /// The file that has them.
    pub file: NodeId,
    /// Their ids.
    pub ids: &'a [ChunkId],
}

impl Holders {
    /// Returns the direct routes by which `by` can fetch chunks of a file from its holders. There are none if
    /// the server has all of the chunks. Devices that an open transfer of the file has rejected are left out.
    /// The caller of this method must have checked that `by` may read them.
    pub fn direct_ways(
        &self,
        by: &Caller,
        project: ProjectNumber,
        wanted: ChunksOfFile<'_>,
    ) -> Result<Vec<WireWay>> {
        let ChunksOfFile { drive, file, ids } = wanted;
        // The request for the chunks reports that there is no such file.
        let Ok(node) = drive.node(file) else { return Ok(Vec::new()) };
        let mut holders = drive.held().content(&node)?.map(|held| held.holders).unwrap_or_default();
        holders.retain(|holder| self.is_reachable(by, project, &holder.device));
        if !holders.is_empty() {
            let rejected = self.source_devices(project, file).rejected;
            holders.retain(|holder| !rejected.contains(&holder.device));
        }
        let ways = holders.iter().flat_map(|holder| {
            // The newest connection first, as for chunks that the server requests.
            let links = self.links(project, &holder.device).into_iter().rev();
            links.filter_map(move |link| Some(link.listener(by.address())?.way(holder.node, ids)))
        });
        let ways: Vec<WireWay> = ways.take(WAYS_MAX).collect();
        let is_complete = ways.is_empty() || drive.chunks().missing(ids)?.is_empty();
        Ok(if is_complete { Vec::new() } else { ways })
    }

    /// Returns true if `by` can fetch chunks directly from a device.
    pub fn is_reachable(&self, by: &Caller, project: ProjectNumber, device: &str) -> bool {
        self.links(project, device).iter().any(|link| link.listener(by.address()).is_some())
    }
}
