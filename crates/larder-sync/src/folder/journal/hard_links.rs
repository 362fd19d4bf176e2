//! The other names of a file that has several.

use super::Journal;
use larder_policy::folder_sync::{ItemId, Synced, TreePath};

/// Maximum number of names that are compared. Some files have thousands.
const NAMES_MAX: usize = 16;

impl Journal {
    /// Returns another path than `path` that leads to the file `id` on either side, if its common state
    /// `is_wanted`: a side may have another file there by now.
    pub(crate) fn twin(
        &mut self,
        id: ItemId,
        path: &[u8],
        is_wanted: impl Fn(&Synced) -> bool,
    ) -> Option<(&TreePath, &Synced)> {
        if id.number == 0 {
            return None;
        }
        let synced = &self.synced;
        let by_id = self.by_id.get_or_insert_with(|| {
            let ids = |(path, synced): (&TreePath, &Synced)| {
                [synced.local.id, synced.remote.id].map(|id| (id, path.clone()))
            };
            synced.iter().flat_map(ids).collect()
        });
        let names = by_id.range((id, TreePath::new())..).take_while(|(other, _)| *other == id);
        let others =
            names.filter(|(_, name)| name != path).filter_map(|(_, name)| synced.get_key_value(name));
        let twins = others.filter(|(_, synced)| synced.local.id == id || synced.remote.id == id);
        twins.take(NAMES_MAX).find(|(_, synced)| is_wanted(synced))
    }
}
