//! The memtables, which hold committed changes that are not in the index yet. Writes go to the
//! active table while a checkpoint flushes the frozen table. Reads check both before the index.

use super::format::position::LogPosition;
use crate::kv::KeyValue;
use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

/// The memory that an edit takes besides its key and slot: its place in the tree, and the overhead
/// of the allocator.
const OVERHEAD_BYTES: usize = 82;

/// A key and its slot; without a slot, the key is deleted.
#[derive(Debug)]
struct Edit {
    /// The numeric prefix of the key. See [`key_prefix`].
    prefix: u128,
    /// The key length (2 bytes), followed by the key and the slot. Key and slot share one
    /// allocation, because a memtable has hundreds of thousands of edits.
    bytes: Box<[u8]>,
}

impl Edit {
    fn new(key: &[u8], slot: Option<&[u8]>) -> Self {
        debug_assert!(
            slot.is_none_or(|slot| !slot.is_empty()),
            "a slot begins with its kind"
        );
        let key_len = u16::try_from(key.len()).expect("log records cannot have longer keys");
        let slot = slot.unwrap_or_default();

        // This is faster than `concat`.
        let mut bytes = Vec::with_capacity(size_of::<u16>() + key.len() + slot.len());
        bytes.extend_from_slice(&key_len.to_le_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(slot);
        Self {
            prefix: key_prefix(key),
            bytes: bytes.into_boxed_slice(),
        }
    }

    fn parts(&self) -> (&[u8], Option<&[u8]>) {
        let (key_len, rest) = self
            .bytes
            .split_first_chunk::<2>()
            .expect("an edit begins with a length");
        let (key, slot) = rest.split_at(usize::from(u16::from_le_bytes(*key_len)));
        (key, Some(slot).filter(|slot| !slot.is_empty()))
    }

    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.bytes.len()
    }
}

/// Returns the first 16 bytes of `key` as a number, so that a smaller key has a smaller or equal
/// prefix. That is enough for the kind, the project number, a table and an id, so most keys get
/// distinct prefixes.
fn key_prefix(key: &[u8]) -> u128 {
    let mut start = [0; 16];
    let len = key.len().min(start.len());
    start[..len].copy_from_slice(&key[..len]);
    u128::from_be_bytes(start)
}

/// A key with its numeric prefix. The prefix is compared first because it is stored inline in the
/// tree, whereas reading the key costs a cache miss.
trait PrefixedKey {
    fn prefix(&self) -> u128;
    fn key(&self) -> &[u8];
}

impl PrefixedKey for Edit {
    fn prefix(&self) -> u128 {
        self.prefix
    }

    fn key(&self) -> &[u8] {
        self.parts().0
    }
}

/// A search key, preceded by its prefix.
impl PrefixedKey for (u128, &[u8]) {
    fn prefix(&self) -> u128 {
        self.0
    }

    fn key(&self) -> &[u8] {
        self.1
    }
}

impl<'a> Borrow<dyn PrefixedKey + 'a> for Edit {
    fn borrow(&self) -> &(dyn PrefixedKey + 'a) {
        self
    }
}

impl Ord for dyn PrefixedKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix()
            .cmp(&other.prefix())
            .then_with(|| self.key().cmp(other.key()))
    }
}

impl PartialOrd for dyn PrefixedKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn PrefixedKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn PrefixedKey + '_ {}

impl Ord for Edit {
    fn cmp(&self, other: &Self) -> Ordering {
        // As for `dyn PrefixedKey`, but without virtual calls.
        self.prefix
            .cmp(&other.prefix)
            .then_with(|| self.key().cmp(other.key()))
    }
}

impl PartialOrd for Edit {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Edit {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Edit {}

/// Edits by key.
#[derive(Debug, Default)]
pub(crate) struct Memtable {
    edits: BTreeSet<Edit>,
    /// A bitmap of the key kinds (first bytes) in this table. Most kinds have no edits, so lookups
    /// for them skip the search.
    kinds: [u64; 4],
    bytes: usize,
    reappended_bytes: usize,
}

impl Memtable {
    /// Sets the slot of `key`, or deletes the key with `None`.
    pub(crate) fn set(&mut self, key: Vec<u8>, slot: Option<Vec<u8>>) {
        let (word, bit) = kind_bit(&key);
        self.kinds[word] |= bit;
        let edit = Edit::new(&key, slot.as_deref());
        self.bytes += edit.bytes();
        if let Some(replaced) = self.edits.replace(edit) {
            self.bytes -= replaced.bytes();
        }
    }

    /// Returns the approximate memory size of the table in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts an edit that was appended to the log again. It is not stored here, because the index
    /// has it already.
    pub(crate) fn count_reappended(&mut self, key: &[u8], value: &[u8]) {
        self.reappended_bytes += OVERHEAD_BYTES + key.len() + value.len();
    }

    /// Returns an estimated upper bound on the memory, in bytes, needed to replay the log written
    /// since this table was started.
    pub(crate) fn replay_bytes(&self) -> usize {
        self.bytes + self.reappended_bytes
    }

    /// Returns true if the table has no edits.
    pub(crate) fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// Returns the edits in key order: each key with its slot, or `None` if it is deleted.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.edits.iter().map(Edit::parts)
    }

    fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let (word, bit) = kind_bit(key);
        if self.kinds[word] & bit == 0 {
            return None;
        }
        let search_key = (key_prefix(key), key);
        let (_, slot) = self.edits.get(&search_key as &dyn PrefixedKey)?.parts();
        Some(slot)
    }

    /// Returns the edits from `start` to the last key that starts with `prefix`. Without that end,
    /// every scan would also walk over all deleted keys that follow its own.
    fn range(
        &self,
        start: Bound<&[u8]>,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let start = start.map(|key| (key_prefix(key), key));
        let start = start.as_ref().map(|key| key as &dyn PrefixedKey);
        self.edits
            .range::<dyn PrefixedKey + '_, _>((start, Bound::Unbounded))
            .map(Edit::parts)
            .take_while(move |(key, _)| key.starts_with(prefix))
    }
}

/// Returns the word index and bit mask of a key's kind in [`Memtable::kinds`].
fn kind_bit(key: &[u8]) -> (usize, u64) {
    let kind = key.first().copied().unwrap_or_default();
    (usize::from(kind / 64), 1 << (kind % 64))
}

/// The active memtable and, during a checkpoint, the frozen one.
#[derive(Debug, Default)]
pub(crate) struct Memtables {
    /// The table that receives writes.
    pub active: Memtable,
    /// The table being flushed to the index.
    pub frozen: Option<Arc<Memtable>>,
    /// End of the log when the table was frozen.
    pub frozen_end: LogPosition,
}

impl Memtables {
    /// Returns the tables, the newest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(self.frozen.as_deref())
    }

    /// Returns the slot of `key`, `Some(None)` if the key was deleted, or `None` if the tables do
    /// not have it.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.active
            .find(key)
            .or_else(|| self.frozen.as_ref()?.find(key))
    }

    /// Merges the tables with `index`, which yields the pairs with `prefix` from `start` on in key
    /// order. Calls `visit` for each existing pair until it returns false.
    pub(crate) fn merge<E>(
        &self,
        start: Bound<&[u8]>,
        prefix: &[u8],
        index: impl Iterator<Item = Result<KeyValue, E>>,
        mut visit: impl FnMut(Cow<'_, [u8]>, Cow<'_, [u8]>) -> bool,
    ) -> Result<(), E> {
        let mut active = self.active.range(start, prefix).peekable();
        let mut frozen = self
            .frozen
            .iter()
            .flat_map(|frozen| frozen.range(start, prefix))
            .peekable();
        let mut index = index.peekable();

        loop {
            // Find the smallest remaining key. Afterward, `edited` is set if a memtable has that
            // key, and `indexed` is set if the index has it.
            let next_edits = active.peek().into_iter().chain(frozen.peek());
            let mut edited = next_edits.map(|(key, _)| *key).min();
            let is_due = |pair: &Result<KeyValue, E>| match pair {
                Ok((key, _)) => edited.is_none_or(|edited| key.as_slice() <= edited),
                Err(_) => true,
            };
            let indexed = index.next_if(is_due).transpose()?;
            if let Some((key, _)) = &indexed
                && edited != Some(key.as_slice())
            {
                // The index's key is smaller, so the edit waits for a later round.
                edited = None;
            }

            let should_continue = match (edited, indexed) {
                (Some(key), _) => {
                    let active_edit = active.next_if(|(other, _)| *other == key);
                    let frozen_edit = frozen.next_if(|(other, _)| *other == key);
                    // The newest layer that has the key wins.
                    match active_edit.or(frozen_edit) {
                        Some((_, Some(slot))) => visit(key.into(), slot.into()),
                        // The key is deleted.
                        _ => true,
                    }
                }
                (None, Some((key, slot))) => visit(key.into(), slot.into()),
                (None, None) => false,
            };
            if !should_continue {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::cell::Cell;

    /// Counts the memory that each thread allocates.
    struct CountingAllocator;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator;

    thread_local! {
        static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
    }

    /// Returns the memory that malloc(3) takes for an allocation. Source: glibc's malloc/malloc.c.
    fn malloc_size(layout: Layout) -> usize {
        (layout.size() + 8).next_multiple_of(16).max(32)
    }

    // SAFETY: the system's allocator does all the work.
    unsafe impl GlobalAlloc for CountingAllocator {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_add(malloc_size(layout)));
            // SAFETY: the caller upholds the same contract.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
            // The subtraction may wrap, because another thread may have allocated this memory.
            ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_sub(malloc_size(layout)));
            // SAFETY: the caller upholds the same contract.
            unsafe { System.dealloc(at, layout) }
        }
    }

    #[test]
    fn edits_are_sorted_by_key() {
        let ids =
            [0, 1, 2, 255, 256, 0x0102_0304, 1 << 52, 1 << 60, u64::MAX].map(u64::to_be_bytes);
        let names: [&[u8]; 6] = [
            b"",
            b"\0",
            b"\0\0\x01",
            b"a",
            b"a long name",
            b"a long name too",
        ];
        let mut keys = vec![
            vec![],
            vec![b'm'],
            vec![b'm', 0],
            vec![0; 9],
            vec![0; 20],
            vec![u8::MAX; 33],
        ];
        for kind in [b"d", b"n", b"r"] {
            keys.extend((0..9).map(|len| [&kind[..], &ids[5][..len]].concat()));
            keys.extend(
                ids.iter()
                    .flat_map(|id| names.map(|name| [&kind[..], id, name].concat())),
            );
        }
        for number in [1, 7, 0xfffe, 0xffff, 0x1_0000, u32::MAX] {
            let project = [&b"\xee"[..], &number.to_be_bytes()].concat();
            keys.extend(
                ids.iter()
                    .flat_map(|id| names.map(|name| [&project[..], id, name].concat())),
            );
        }
        keys.sort();
        keys.dedup();
        let mut table = Memtable::default();
        keys.iter()
            .rev()
            .for_each(|key| table.set(key.clone(), Some(b"slot".to_vec())));
        assert!(table.iter().map(|(key, _)| key).eq(&keys));
        for (i, key) in keys.iter().enumerate() {
            assert_eq!(table.find(key), Some(Some(&b"slot"[..])), "{key:?}");
            assert!(
                table
                    .range(Bound::Excluded(&key[..]), b"")
                    .map(|(key, _)| key)
                    .eq(&keys[i + 1..]),
                "{key:?}"
            );
        }
    }

    #[test]
    fn a_scan_does_not_visit_the_deleted_keys_after_its_prefix() {
        let mut table = Memtable::default();
        for key in ["a1", "a2", "b1", "b2", "c"] {
            table.set(key.into(), None);
        }
        assert_eq!(table.range(Bound::Included(b"a"), b"a").count(), 2);
    }

    #[test]
    fn keys_of_every_kind_are_found() {
        let mut table = Memtable::default();
        let keys = || (0..=u8::MAX).map(|kind| vec![kind, 1]);
        for key in keys() {
            assert_eq!(table.find(&key), None);
            table.set(key.clone(), Some(b"slot".to_vec()));
            assert_eq!(table.find(&key), Some(Some(&b"slot"[..])));
        }
        keys().for_each(|key| table.set(key, None));
        assert!(keys().all(|key| table.find(&key) == Some(None)));
    }

    #[test]
    fn reported_size_matches_allocations() {
        const FILES: usize = 20_000;
        let before = ALLOCATED_BYTES.get();
        let mut table = Memtable::default();
        for i in 0..FILES {
            table.set([b"n", &i.to_be_bytes()[..]].concat(), Some(vec![1; 120]));
            table.set(
                [b"d12345678", format!("file-{i}").as_bytes()].concat(),
                Some(vec![1; 9]),
            );
        }
        let allocated = ALLOCATED_BYTES.get().wrapping_sub(before);
        assert!(
            allocated.abs_diff(table.bytes()) < allocated / 8,
            "{allocated} bytes, reported as {}",
            table.bytes()
        );
        assert!(
            allocated < 330 * FILES,
            "{} bytes for each file",
            allocated / FILES
        );
    }

    #[test]
    fn newest_layer_wins() {
        let mut tables = Memtables::default();
        tables.active.set(b"b".to_vec(), None);
        tables.active.set(b"d".to_vec(), Some(b"active".to_vec()));
        let mut frozen = Memtable::default();
        frozen.set(b"a".to_vec(), Some(b"frozen".to_vec()));
        frozen.set(b"b".to_vec(), Some(b"frozen".to_vec()));
        frozen.set(b"d".to_vec(), None);
        tables.frozen = Some(Arc::new(frozen));
        let indexed = ["a", "b", "c", "d", "e"]
            .map(|key| Ok::<_, ()>((key.as_bytes().into(), b"index".into())));
        let mut seen = Vec::new();
        let collect = |key: Cow<'_, [u8]>, slot: Cow<'_, [u8]>| {
            seen.push(format!(
                "{}={}",
                String::from_utf8_lossy(&key),
                String::from_utf8_lossy(&slot)
            ));
            *key != *b"d"
        };
        tables
            .merge(Bound::Included(b"a"), b"", indexed.into_iter(), collect)
            .expect("the index has no errors");
        assert_eq!(seen, ["a=frozen", "c=index", "d=active"]);
    }

    #[test]
    fn replaced_slots_change_the_byte_count() {
        let mut table = Memtable::default();
        table.set(b"k".to_vec(), Some(vec![0; 100]));
        table.set(b"k".to_vec(), Some(vec![0; 10]));
        assert_eq!(table.bytes(), OVERHEAD_BYTES + 2 + 11);
        table.set(b"k".to_vec(), None);
        assert_eq!(table.bytes(), OVERHEAD_BYTES + 2 + 1);
    }
}
