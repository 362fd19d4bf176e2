//! An overlay of uncommitted changes to a file, which maps changed byte ranges to their backing
//! storage.

pub(in crate::mount) use crate::fragment::{BackingStore, Fragment};
use larder_core::ChunkId;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The changed ranges. They do not overlap.
#[derive(Clone, Debug, Default)]
pub(in crate::mount) struct Layer {
    /// The length and backing of each changed range, called a run, by its offset.
    runs: BTreeMap<u64, (u64, BackingStore)>,
}

impl Layer {
    /// Returns the number of ranges.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the number of bytes in staged ranges.
    pub fn staged_bytes(&self) -> u64 {
        self.runs
            .values()
            .filter(|(_, backing)| *backing == BackingStore::Staged)
            .map(|(len, _)| len)
            .sum()
    }

    /// Returns the chunks that the ranges refer to.
    pub fn chunks(&self) -> impl Iterator<Item = &ChunkId> {
        self.runs.values().filter_map(|(_, backing)| match backing {
            BackingStore::Chunk { id, .. } => Some(id),
            _ => None,
        })
    }

    /// Removes everything from `from` to `to`.
    pub fn remove(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }

        // A run that starts earlier may reach into the range, or even beyond it.
        if let Some((&offset, &(len, backing))) = self.runs.range(..from).next_back()
            && offset + len > from
        {
            self.runs.insert(offset, (from - offset, backing));
            let run = Fragment {
                offset,
                len,
                backing,
            };
            self.keep_tail(run, to);
        }

        while let Some((&offset, &(len, backing))) = self.runs.range(from..to).next() {
            self.runs.remove(&offset);
            let run = Fragment {
                offset,
                len,
                backing,
            };
            self.keep_tail(run, to);
        }
    }

    /// Inserts the part of `run` that starts at `from`, if the run reaches that far.
    fn keep_tail(&mut self, run: Fragment, from: u64) {
        if run.end() > from {
            let rest = run.slice(from, run.end());
            self.runs.insert(rest.offset, (rest.len, rest.backing));
        }
    }

    /// Inserts `fragment` over any existing ranges, merging it with contiguous neighbors.
    pub fn insert(&mut self, mut fragment: Fragment) {
        // Nothing changes if a run with the same backing already covers the fragment. Chunks are
        // excluded, because the same chunk backing at another offset means other bytes.
        if let Some((at, (len, backing))) = self.runs.range(..=fragment.offset).next_back()
            && *backing == fragment.backing
            && !matches!(backing, BackingStore::Chunk { .. })
            && at + len >= fragment.end()
        {
            return;
        }

        self.remove(fragment.offset, fragment.end());

        if let Some((&offset, &(len, backing))) = self.runs.range(..fragment.offset).next_back()
            && offset + len == fragment.offset
            && backing.is_continued_by(len, fragment.backing)
        {
            fragment = Fragment {
                offset,
                len: len + fragment.len,
                backing,
            };
        }
        if let Some(&(len, backing)) = self.runs.get(&fragment.end())
            && fragment.backing.is_continued_by(fragment.len, backing)
        {
            self.runs.remove(&fragment.end());
            fragment.len += len;
        }

        self.runs
            .insert(fragment.offset, (fragment.len, fragment.backing));
    }

    /// Fills the gaps in this layer with the ranges of the layer `below`.
    pub fn underlay(&mut self, below: &Layer) {
        for (&offset, &(len, backing)) in &below.runs {
            let run = Fragment {
                offset,
                len,
                backing,
            };
            let mut gaps = Vec::new();
            let _ = self.walk::<()>(run.offset, run.end(), &mut |from, to, backing| {
                if backing.is_none() {
                    gaps.push((from, to));
                }
                ControlFlow::Continue(())
            });
            for (from, to) in gaps {
                self.insert(run.slice(from, to));
            }
        }
    }

    /// Visits every range and every gap of this layer from `from` to `to`, in order.
    pub fn walk<B>(
        &self,
        from: u64,
        to: u64,
        visit: &mut dyn FnMut(u64, u64, Option<BackingStore>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let start = match self.runs.range(..=from).next_back() {
            Some((&run_at, &(len, _))) if run_at + len > from => run_at,
            _ => from,
        };

        let mut at = from;
        for (&run_at, &(len, backing)) in self.runs.range(start..to.max(start)) {
            let run = Fragment {
                offset: run_at,
                len,
                backing,
            };
            let run_from = run.offset.max(from);
            let run_to = run.end().min(to);
            if run_from > at {
                visit(at, run_from, None)?;
            }
            visit(run_from, run_to, Some(run.slice(run_from, run_to).backing))?;
            at = run_to;
        }

        if at < to {
            visit(at, to, None)
        } else {
            ControlFlow::Continue(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(layer: &Layer, to: u64) -> Vec<(u64, u64, Option<BackingStore>)> {
        let mut visited = Vec::new();
        let _ = layer.walk::<()>(0, to, &mut |from, to, backing| {
            visited.push((from, to, backing));
            ControlFlow::Continue(())
        });
        visited
    }

    fn chunk(skip: u32) -> BackingStore {
        BackingStore::Chunk {
            id: ChunkId([1; 32]),
            skip,
            chunk_len: 100,
        }
    }

    #[test]
    fn adjacent_ranges_merge_and_overwrites_split_them() {
        let mut layer = Layer::default();
        layer.insert(Fragment {
            offset: 10,
            len: 10,
            backing: BackingStore::Staged,
        });
        layer.insert(Fragment {
            offset: 20,
            len: 10,
            backing: BackingStore::Staged,
        });
        assert_eq!(layer.len(), 1);
        layer.insert(Fragment {
            offset: 15,
            len: 5,
            backing: BackingStore::Hole,
        });
        assert_eq!(
            runs(&layer, 40),
            [
                (0, 10, None),
                (10, 15, Some(BackingStore::Staged)),
                (15, 20, Some(BackingStore::Hole)),
                (20, 30, Some(BackingStore::Staged)),
                (30, 40, None)
            ]
        );
    }

    #[test]
    fn parts_of_a_chunk_are_merged_again() {
        let mut layer = Layer::default();
        layer.insert(Fragment {
            offset: 50,
            len: 50,
            backing: chunk(50),
        });
        layer.insert(Fragment {
            offset: 0,
            len: 50,
            backing: chunk(0),
        });
        assert_eq!(runs(&layer, 100), [(0, 100, Some(chunk(0)))]);
        layer.remove(20, 30);
        assert_eq!(
            runs(&layer, 100),
            [
                (0, 20, Some(chunk(0))),
                (20, 30, None),
                (30, 100, Some(chunk(30)))
            ]
        );
    }

    #[test]
    fn underlay_fills_only_the_gaps() {
        let mut new = Layer::default();
        new.insert(Fragment {
            offset: 10,
            len: 10,
            backing: BackingStore::Hole,
        });
        let mut old = Layer::default();
        old.insert(Fragment {
            offset: 0,
            len: 30,
            backing: BackingStore::Staged,
        });
        new.underlay(&old);
        let expected = [
            (0, 10, Some(BackingStore::Staged)),
            (10, 20, Some(BackingStore::Hole)),
            (20, 30, Some(BackingStore::Staged)),
        ];
        assert_eq!(runs(&new, 30), expected);
    }
}
