//! Fork-join helpers for callers that wait for all of the work. Background work uses a
//! `larder_drive::Worker` instead.

use larder_core::Result;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::sync::OnceLock;
use tracing::Span;

/// Maximum number of threads. Disks and servers benefit from a few concurrent requests, but not
/// from many.
pub(crate) const MAX_THREADS: usize = 4;
/// Maximum total size of the small items transferred as one group.
const GROUP_BYTES: u64 = 8 << 20;

/// Runs `work` on all items in parallel, in any order, within the current tracing span. Stops early
/// on failure.
///
/// # Errors
/// The first error from `work`.
pub(crate) fn parallel_map<I: Send, O: Send>(
    items: Vec<I>,
    work: impl Fn(I) -> Result<O> + Sync,
) -> Result<Vec<O>> {
    let threads = items.len().min(MAX_THREADS);
    let results = Mutex::new(Vec::new());
    parallel_for_each("larder-files", threads, items.into_iter(), |item| {
        let result = work(item)?;
        results.lock().push(result);
        Ok(())
    })?;
    Ok(results.into_inner())
}

/// Runs `work` on the items using up to `threads` threads, within the current tracing span.
///
/// The calling thread takes part, and the additional threads are called `name`. Each thread exits
/// when the items run out, or after the first error from `work`, which is then returned.
pub fn parallel_for_each<I>(
    name: &str,
    threads: usize,
    items: impl Iterator<Item = I> + Send,
    work: impl Fn(I) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items);
    let failure = OnceLock::new();
    let run = || {
        while failure.get().is_none() {
            let Some(item) = items.lock().next() else {
                return;
            };
            if let Err(error) = work(item) {
                failure.get_or_init(|| error);
            }
        }
    };

    let span = Span::current();
    std::thread::scope(|scope| {
        for _ in 1..threads {
            let thread = std::thread::Builder::new().name(name.into());
            // If spawning fails, the other threads pick up the work.
            let _ = thread.spawn_scoped(scope, || span.in_scope(run));
        }
        run();
    });
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Splits items into groups that are each worth one request: at most `max_count` items, and at most
/// 8 MiB unless a single item is larger. The largest groups come first, to avoid a straggler at the
/// end.
pub fn group_by_size<T>(items: Vec<T>, size: impl Fn(&T) -> u64, max_count: usize) -> Vec<Vec<T>> {
    let mut groups: Vec<(u64, Vec<T>)> = Vec::new();
    for item in items {
        let bytes = size(&item);
        match groups.last_mut() {
            Some((sum, group)) if group.len() < max_count && *sum + bytes <= GROUP_BYTES => {
                *sum += bytes;
                group.push(item);
            }
            _ => groups.push((bytes, vec![item])),
        }
    }
    groups.sort_by_key(|(bytes, _)| Reverse(*bytes));
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Traverses folders breadth first, visiting each level in parallel. `visit` returns a folder's
/// subfolders along with its result.
///
/// # Errors
/// The first error from `visit`.
pub(crate) fn walk_levels<F: Send, O: Send>(
    roots: Vec<F>,
    visit: impl Fn(F) -> Result<(Vec<F>, O)> + Sync,
) -> Result<Vec<O>> {
    let mut level = roots;
    let mut results = Vec::new();
    while !level.is_empty() {
        let (subfolders, found): (Vec<Vec<F>>, Vec<O>) =
            parallel_map(level, &visit)?.into_iter().unzip();
        level = subfolders.into_iter().flatten().collect();
        results.extend(found);
    }
    Ok(results)
}
