//! Finds the other hard links of a file.

use super::Journal;
use larder_policy::folder_sync::{CommonState, ItemId, TreePath};

/// Maximum number of links to compare. Some files have thousands.
const MAX_LINKS: usize = 16;

impl Journal {
    /// Returns a path other than `path` that refers to the file `id` on either side, and whose
    /// common state satisfies `is_wanted`. That predicate is needed because, by now, one side may
    /// have a different file at the path.
    pub(crate) fn find_hard_link(
        &mut self,
        id: ItemId,
        path: &[u8],
        is_wanted: impl Fn(&CommonState) -> bool,
    ) -> Option<(&TreePath, &CommonState)> {
        // A local file has no id if its file system does not record birth times.
        if id.number == 0 {
            return None;
        }

        let synced = &self.synced;
        let by_id = self.by_id.get_or_insert_with(|| {
            let ids = |(path, synced): (&TreePath, &CommonState)| {
                [synced.local.id, synced.remote.id].map(|id| (id, path.clone()))
            };
            synced.iter().flat_map(ids).collect()
        });

        let names = by_id
            .range((id, TreePath::new())..)
            .take_while(|(other, _)| *other == id);
        let others = names
            .filter(|(_, name)| name != path)
            .filter_map(|(_, name)| synced.get_key_value(name));
        // The index may contain stale entries.
        let links = others.filter(|(_, synced)| synced.local.id == id || synced.remote.id == id);
        links.take(MAX_LINKS).find(|(_, synced)| is_wanted(synced))
    }
}
