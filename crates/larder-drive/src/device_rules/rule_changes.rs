//! Finds the names that appear and disappear when rules change. Skips folders that no changed rule
//! can affect.

use larder_core::{DrivePath, NodeId, Result};
use larder_policy::selective_sync::Rules;
use larder_store::catalog::entries;
use larder_store::{Catalog, CatalogChange};

/// Calls `report` for each name that is visible under exactly one of the two rule sets. Descendants
/// of a reported folder are implied and not reported separately.
pub(super) fn report_changes(
    local_catalog: &dyn Catalog,
    old: &Rules,
    new: &Rules,
    mut report: impl FnMut(CatalogChange),
) -> Result<()> {
    let mut folders = vec![(NodeId::ROOT, DrivePath::default())];
    while let Some((parent, path)) = folders.pop() {
        let may_hide = |rules: &Rules| rules.for_folder(&path).may_hide();
        if !new.may_differ_below(old, &path) || !(may_hide(old) || may_hide(new)) {
            continue;
        }

        for entry in entries(local_catalog, parent) {
            let entry = entry?;
            let child_path = path.join(entry.name.clone());
            let name = entry.name;
            let node = entry.node.id;
            let kind = entry.node.kind;

            let was_shown = old.placement(&child_path, kind).is_shown();
            let is_shown = new.placement(&child_path, kind).is_shown();
            match (was_shown, is_shown) {
                (true, false) => report(CatalogChange::Unlinked { parent, name, node }),
                (false, true) => report(CatalogChange::Linked { parent, name, node }),
                (true, true) if entry.node.is_folder() => folders.push((node, child_path)),
                _ => {}
            }
        }
    }
    Ok(())
}
