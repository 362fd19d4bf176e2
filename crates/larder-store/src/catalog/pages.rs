//! Iterates over long listings. They are read a page at a time, so that memory stays bounded. Changes in
//! between may or may not be seen.

use super::{Catalog, OldVersion, RawRecord, RawTable};
use larder_core::{Name, Node, NodeId, Result};

/// An entry of a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The name.
    pub name: Name,
    /// The node, as of its last commit.
    pub node: Node,
}

/// Entries per page.
pub const PAGE: usize = 1024;

/// Iterates over the entries of a folder, drafts included, in byte order of their names. The errors are those
/// of [`Catalog::list`].
pub fn entries(catalog: &dyn Catalog, folder: NodeId) -> impl Iterator<Item = Result<DirEntry>> {
    paged(move |last: Option<&DirEntry>| catalog.list(folder, last.map(|last| &last.name), PAGE))
}

/// Iterates over the previous versions of a file, oldest first. The errors are those of
/// [`versions_page`](super::CatalogHistory::versions_page).
pub fn versions(catalog: &dyn Catalog, node: NodeId) -> impl Iterator<Item = Result<OldVersion>> {
    paged(move |last: Option<&OldVersion>| catalog.versions_page(node, last, PAGE))
}

/// Iterates over the records of a table, by key. The errors are those of
/// [`records_page`](super::CatalogRecords::records_page).
pub fn records(catalog: &dyn Catalog, table: RawTable) -> impl Iterator<Item = Result<RawRecord>> {
    paged(move |last: Option<&RawRecord>| {
        catalog.records_page(table, last.map(|(key, _)| key.as_slice()), PAGE)
    })
}

/// Iterates over the items of all pages. `read` returns the page after an item, and an empty one at the end.
/// Nothing follows an error.
pub fn paged<T: Clone>(read: impl FnMut(Option<&T>) -> Result<Vec<T>>) -> impl Iterator<Item = Result<T>> {
    whole_pages(read).flat_map(|page| {
        let (items, error) = match page {
            Ok(items) => (items, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        items.into_iter().map(Ok).chain(error.map(Err))
    })
}

/// Does the same as [`paged`], but returns the items of each page together.
pub fn whole_pages<T: Clone>(
    mut read: impl FnMut(Option<&T>) -> Result<Vec<T>>,
) -> impl Iterator<Item = Result<Vec<T>>> {
    let mut last: Option<T> = None;
    let mut has_ended = false;
    std::iter::from_fn(move || {
        if has_ended {
            return None;
        }
        let page = read(last.as_ref());
        last = page.as_ref().ok().and_then(|page| page.last().cloned());
        has_ended = last.is_none();
        Some(page).filter(|page| page.is_err() || !has_ended)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Error;

    #[test]
    fn pages_are_read_until_one_is_empty() {
        let mut reads = 0;
        let numbers = paged(|last: Option<&u32>| {
            reads += 1;
            Ok((last.map_or(0, |last| last + 1)..7).take(3).collect())
        });
        assert_eq!(numbers.collect::<Result<Vec<u32>>>().expect("pages are readable"), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(reads, 4);
    }

    #[test]
    fn nothing_follows_an_error() {
        let numbers = paged(|_: Option<&u32>| Err(Error::unavailable("offline")));
        assert_eq!(numbers.map(|number| number.is_err()).collect::<Vec<bool>>(), [true]);
    }
}
