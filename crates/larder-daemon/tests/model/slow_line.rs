//! A laptop's connection to the server, on which large uploads take time.

use crate::clock;
use bytes::Bytes;
use larder_client::HttpOrigin;
use larder_core::{ChunkId, Cursor, Location, Name, NodeId, NodeWithXattrs, OutboxEntry, Result};
use larder_device_proto::{
    Cancel, ChunkCallback, FeedPage, FolderPage, Origin, PushOutcome, RemoteProject, RulesRecord,
    StatePage, TreePage,
};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

const BYTES_PER_S: usize = 512 << 10;

/// The origin of an uploader.
pub struct SlowLine(pub Arc<HttpOrigin>);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.0.$name($($argument),*)
        })*
    };
}

impl Origin for SlowLine {
    fn upload(&self, bodies: &[Bytes]) -> Result<()> {
        let bytes: usize = bodies.iter().map(Bytes::len).sum();
        clock::advance(Duration::from_secs((bytes / BYTES_PER_S) as u64));
        self.0.upload(bodies)
    }

    forward! {
        project() -> Result<RemoteProject>;
        entries(folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage>;
        tree(folders: &[NodeId]) -> Result<TreePage>;
        states(names: &[Location], nodes: &[NodeId]) -> Result<StatePage>;
        lookup(folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>>;
        chunks(file: NodeId, ids: &[ChunkId], cancel: &Cancel, on: ChunkCallback<'_>) -> Result<()>;
        linked(nodes: &[NodeId]) -> Result<HashSet<NodeId>>;
        received_counter() -> u64;
        changes(after: &Cursor, limit: usize) -> Result<FeedPage>;
        missing(ids: &[ChunkId]) -> Result<Vec<ChunkId>>;
        check_quota(growth_bytes: u64) -> Result<()>;
        push(entries: &[OutboxEntry]) -> Result<PushOutcome>;
        reserve_id_range() -> Result<u32>;
        shut_down();
        rules(device: Option<&str>) -> Result<RulesRecord>;
        set_rules(device: Option<&str>, version: u64, text: &str) -> Result<RulesRecord>;
    }
}
