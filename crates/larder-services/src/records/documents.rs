//! Finds the records that are keyed by the [document](documents) of a file.

use super::Versioned;
use larder_core::{Node, NodeId, Result};
use larder_store::Catalog;
use larder_store::kv_catalog::documents::{self, HeldDocument};

/// Returns the record that `find` has for the document of `file`.
///
/// A file that a save has replaced, such as an editor's backup, has passed on its document. It still
/// has the content, so the record applies to it too.
pub(super) fn find_by_document<T>(
    catalog: &dyn Catalog,
    file: &Node,
    find: impl Fn(NodeId) -> Result<Option<Versioned<T>>>,
) -> Result<Option<T>> {
    let own = documents::tracked_id(catalog, file.id)?.unwrap_or(file.id);
    let mut found = find(own)?;
    if found.is_none()
        && let Some(held) = HeldDocument::of(catalog, file)?
        && held.id != own
    {
        found = find(held.id)?;
    }
    Ok(found.map(|stored| stored.record))
}
