//! Paths relative to the root of a synced folder. Maps sort paths bytewise, so `a-b` falls between
//! `a` and `a/c`. Use `below` to get the range of a folder's descendants.

use std::collections::BTreeMap;
use std::ops::Bound;

/// A slash-separated path relative to the sync root, without a leading or trailing slash. The root
/// is the empty path.
pub type TreePath = Vec<u8>;

/// Returns the path of the folder that contains `path`.
pub fn parent(path: &[u8]) -> &[u8] {
    &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}

/// Returns the last component of `path`.
pub fn name(path: &[u8]) -> &[u8] {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => &path[slash + 1..],
        None => path,
    }
}

/// Returns the path of the entry `name` in `folder`.
pub fn join(folder: &[u8], name: &[u8]) -> TreePath {
    if folder.is_empty() {
        name.to_vec()
    } else {
        [folder, &b"/"[..], name].concat()
    }
}

/// Returns the ancestors of `path`, nearest first, excluding the root.
pub fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut length = path.len();
    std::iter::from_fn(move || {
        length = parent(&path[..length]).len();
        (length > 0).then(|| &path[..length])
    })
}

/// Returns true if `path` is a descendant of `folder`.
pub fn is_below(path: &[u8], folder: &[u8]) -> bool {
    path.len() > folder.len()
        && (folder.is_empty() || (path.starts_with(folder) && path[folder.len()] == b'/'))
}

/// Returns the range of everything below `folder` in an ordered map.
pub fn below(folder: &[u8]) -> (Bound<TreePath>, Bound<TreePath>) {
    if folder.is_empty() {
        return (Bound::Excluded(TreePath::new()), Bound::Unbounded);
    }
    (
        Bound::Excluded([folder, &b"/"[..]].concat()),
        Bound::Excluded(subtree_end(folder)),
    )
}

/// Returns the first path that sorts after all descendants of `folder`.
pub fn subtree_end(folder: &[u8]) -> TreePath {
    [folder, &[b'/' + 1][..]].concat()
}

/// Returns the new value of `path` after renaming `from` to `to`. `from` must be `path` or one of
/// its ancestors.
pub fn rebase(path: &[u8], from: &[u8], to: &[u8]) -> TreePath {
    [to, &path[from.len()..]].concat()
}

/// Renames `from` to `to` in a map, with everything below it.
pub fn rename<T>(map: &mut BTreeMap<TreePath, T>, from: &[u8], to: &[u8]) {
    let taken = remove_subtree(map, from);
    map.extend(
        taken
            .into_iter()
            .map(|(path, value)| (rebase(&path, from, to), value)),
    );
}

/// Removes `path` and its descendants from a map, and returns them.
pub fn remove_subtree<T>(map: &mut BTreeMap<TreePath, T>, path: &[u8]) -> Vec<(TreePath, T)> {
    let descendants: Vec<TreePath> = map
        .range(below(path))
        .map(|(path, _)| path.clone())
        .collect();
    descendants
        .into_iter()
        .chain([path.to_vec()])
        .filter_map(|path| map.remove_entry(&path))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn splits_and_joins_paths() {
        for [path, folder, last] in [["a", "", "a"], ["a/b", "a", "b"], ["a/b/c", "a/b", "c"]] {
            let [path, folder, last] = [path, folder, last].map(str::as_bytes);
            assert_eq!([parent(path), name(path)], [folder, last]);
            assert_eq!(join(folder, last), path);
        }
        let above: Vec<&[u8]> = ancestors(b"a/b/c").collect();
        assert_eq!(above, [&b"a/b"[..], b"a"]);
        assert_eq!(ancestors(b"a").count(), 0);
        assert!(is_below(b"a/b", b"a") && is_below(b"a", b""));
        assert!(!is_below(b"ab", b"a") && !is_below(b"a", b"a") && !is_below(b"", b""));
        assert_eq!(rebase(b"a/b/c", b"a/b", b"x"), b"x/c");
    }

    #[test]
    fn below_covers_exactly_the_descendants() {
        let all = [
            "a", "a!", "a.txt", "a/b", "a/b/c", "a/\u{ff}", "a0", "ab", "b",
        ];
        let all: BTreeSet<TreePath> = all.iter().map(|path| path.as_bytes().to_vec()).collect();
        let found: Vec<&TreePath> = all.range(below(b"a")).collect();
        assert_eq!(found, [&b"a/b"[..], b"a/b/c", "a/\u{ff}".as_bytes()]);
        assert_eq!(all.range(below(b"")).count(), all.len());
    }
}
