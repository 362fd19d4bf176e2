//! Iterators over long listings. They read one page at a time to bound memory use, so concurrent
//! changes may or may not be visible.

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
pub const PAGE_SIZE: usize = 1024;

/// Iterates over the entries of a folder, drafts included, in byte order of their names. The errors
/// are those of [`Catalog::list`].
pub fn entries(catalog: &dyn Catalog, folder: NodeId) -> impl Iterator<Item = Result<DirEntry>> {
    paginate(move |last: Option<&DirEntry>| {
        catalog.list(folder, last.map(|last| &last.name), PAGE_SIZE)
    })
}

/// Iterates over the previous versions of a file, oldest first. Fails with the same errors as
/// [`versions_page`](super::CatalogHistory::versions_page).
pub fn versions(catalog: &dyn Catalog, node: NodeId) -> impl Iterator<Item = Result<OldVersion>> {
    paginate(move |last: Option<&OldVersion>| catalog.versions_page(node, last, PAGE_SIZE))
}

/// Iterates over the records of a table, by key. Fails with the same errors as
/// [`records_page`](super::CatalogRecords::records_page).
pub fn records(catalog: &dyn Catalog, table: RawTable) -> impl Iterator<Item = Result<RawRecord>> {
    paginate(move |last: Option<&RawRecord>| {
        catalog.records_page(table, last.map(|(key, _)| key.as_slice()), PAGE_SIZE)
    })
}

/// Iterates over the items of a paginated listing. `read` returns the page after the given item, or
/// an empty page at the end. Iteration stops after an error.
pub fn paginate<T: Clone>(
    read: impl FnMut(Option<&T>) -> Result<Vec<T>>,
) -> impl Iterator<Item = Result<T>> {
    paginate_pages(read).flat_map(|page| {
        let (items, error) = match page {
            Ok(items) => (items, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        items.into_iter().map(Ok).chain(error.map(Err))
    })
}

/// Like [`paginate`], but yields a page at a time.
pub fn paginate_pages<T: Clone>(
    mut read: impl FnMut(Option<&T>) -> Result<Vec<T>>,
) -> impl Iterator<Item = Result<Vec<T>>> {
    let mut last: Option<T> = None;
    let mut is_done = false;
    std::iter::from_fn(move || {
        if is_done {
            return None;
        }
        match read(last.as_ref()) {
            Ok(page) if page.is_empty() => {
                is_done = true;
                None
            }
            Ok(page) => {
                last = page.last().cloned();
                Some(Ok(page))
            }
            Err(error) => {
                is_done = true;
                Some(Err(error))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Error;

    #[test]
    fn pages_are_read_until_one_is_empty() {
        let mut reads = 0;
        let numbers = paginate(|last: Option<&u32>| {
            reads += 1;
            Ok((last.map_or(0, |last| last + 1)..7).take(3).collect())
        });
        assert_eq!(
            numbers
                .collect::<Result<Vec<u32>>>()
                .expect("pages are readable"),
            [0, 1, 2, 3, 4, 5, 6]
        );
        assert_eq!(reads, 4);
    }

    #[test]
    fn iteration_stops_after_an_error() {
        let numbers = paginate(|_: Option<&u32>| Err(Error::unavailable("offline")));
        assert_eq!(
            numbers.map(|number| number.is_err()).collect::<Vec<bool>>(),
            [true]
        );
    }
}
