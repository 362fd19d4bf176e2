//! Work on several threads, for callers that wait for all of it. Work that goes on in the background has a
//! `larder_drive::Worker` instead.

use larder_core::Result;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::sync::OnceLock;
use tracing::Span;

/// Maximum number of threads. Disks and servers answer several requests at once, but not many.
pub(crate) const THREADS: usize = 4;
/// Bytes of small items that are sent or received together.
const GROUP_BYTES: u64 = 8 << 20;

/// Does `work` for all items, in any order and in the current span. Ends early if one of them fails.
///
/// # Errors
/// The first error of `work`.
pub(crate) fn in_parallel<I: Send, O: Send>(
    items: Vec<I>,
    work: impl Fn(I) -> Result<O> + Sync,
) -> Result<Vec<O>> {
    let threads = items.len().min(THREADS);
    let results = Mutex::new(Vec::new());
    on_threads("larder-files", threads, items.into_iter(), |item| {
        work(item).map(|done| results.lock().push(done))
    })?;
    Ok(results.into_inner())
}

/// Does `work` for the items on up to `threads` threads, in the current span. The calling thread is one of
/// them, and the others have this `name`. Each ends when it gets no item, or after the first error of
/// `work`, which is then returned.
pub fn on_threads<I>(
    name: &str,
    threads: usize,
    items: impl Iterator<Item = I> + Send,
    work: impl Fn(I) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items);
    let failure = OnceLock::new();
    let run = || {
        while failure.get().is_none() {
            let Some(item) = items.lock().next() else { return };
            if let Err(error) = work(item) {
                failure.get_or_init(|| error);
            }
        }
    };
    let span = Span::current();
    std::thread::scope(|scope| {
        for _ in 1..threads {
            let thread = std::thread::Builder::new().name(name.into());
            // Without it, the others do its work.
            let _ = thread.spawn_scoped(scope, || span.in_scope(run));
        }
        run();
    });
    failure.into_inner().map_or(Ok(()), Err)
}

/// Divides items into groups that are worth a request each: of at most `count_max` items, and of
/// [`GROUP_BYTES`] unless a single item has more. The largest come first, so that none is left alone at the
/// end.
pub(crate) fn grouped<T>(items: Vec<T>, size: impl Fn(&T) -> u64, count_max: usize) -> Vec<Vec<T>> {
    let mut groups: Vec<(u64, Vec<T>)> = Vec::new();
    for item in items {
        let bytes = size(&item);
        match groups.last_mut() {
            Some((sum, group)) if group.len() < count_max && *sum + bytes <= GROUP_BYTES => {
                *sum += bytes;
                group.push(item);
            }
            _ => groups.push((bytes, vec![item])),
        }
    }
    groups.sort_by_key(|(bytes, _)| Reverse(*bytes));
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Visits folders level by level, the folders of a level in parallel. `visit` returns the folders below one,
/// and its result.
///
/// # Errors
/// The first error of `visit`.
pub(crate) fn in_levels<F: Send, O: Send>(
    first: Vec<F>,
    visit: impl Fn(F) -> Result<(Vec<F>, O)> + Sync,
) -> Result<Vec<O>> {
    let mut level = first;
    let mut all = Vec::new();
    while !level.is_empty() {
        let (deeper, found): (Vec<Vec<F>>, Vec<O>) = in_parallel(level, &visit)?.into_iter().unzip();
        level = deeper.into_iter().flatten().collect();
        all.extend(found);
    }
    Ok(all)
}
