//! Makes the share links and favorites of releases before aadf18b5 follow their files through
//! saves. They name a node, for which the catalog has no [document](documents) yet.

use larder_core::{NodeId, ProjectNumber, Result, existing};
use larder_drive::Drive;
use larder_services::{Records, ShareLink};
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RawTable, RecordRange, records};
use larder_store::kv_catalog::documents;
use larder_store::{Commit, Durability};
use std::collections::HashMap;

/// Returns the nodes that links name, by project. A link that deletes its file is for one version
/// only, and must not follow it.
pub(super) fn linked_nodes(records: &Records) -> Result<HashMap<ProjectNumber, Vec<NodeId>>> {
    let mut nodes: HashMap<_, Vec<_>> = HashMap::new();
    let mut after = None;
    loop {
        let (page, next) = records.page::<ShareLink>(
            None,
            RecordRange::All,
            after.as_ref(),
            MAX_RECORDS_PER_PAGE,
        )?;
        for link in page.into_iter().map(|stored| stored.record) {
            if !link.is_parcel() {
                nodes.entry(link.project).or_default().push(link.node);
            }
        }
        if next.is_none() {
            return Ok(nodes);
        }
        after = next;
    }
}

/// Tracks the `linked` nodes and the favorites of a project. Writes nothing for those that are
/// tracked already.
pub(super) fn track(drive: &Drive, linked: &[NodeId]) -> Result<()> {
    let catalog = drive.catalog();
    let mut ids = linked.to_vec();
    for favorite in records(catalog, RawTable::Favorites) {
        // The key is the user's name, a zero byte, and the id.
        if let Some(id) = favorite?.0.last_chunk() {
            ids.push(NodeId(u64::from_be_bytes(*id)));
        }
    }

    for id in ids {
        let has_moved_on = documents::current_node(catalog, id)? != id;
        if !has_moved_on && let Some(node) = existing(catalog.node(id))? {
            let (_, ops) = documents::track(catalog, &node)?;
            if !ops.is_empty() {
                catalog.commit(Commit::new(drive.now(), ops, Durability::Process))?;
            }
        }
    }
    Ok(())
}
