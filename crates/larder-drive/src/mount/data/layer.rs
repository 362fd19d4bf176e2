//! Unpublished changes. A layer of changes on top of a file: the changed ranges, and where their bytes are.

pub(in crate::mount) use crate::fragment::{BackingStore, Fragment};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The changed ranges. They do not overlap.
#[derive(Clone, Debug, Default)]
pub(in crate::mount) struct Layer {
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
        self.runs.values().filter(|(_, backing)| *backing == BackingStore::Staged).map(|(len, _)| len).sum()
    }

    /// Removes everything from `from` to `to`.
    pub fn remove(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }
        let before = self.runs.range(..from).next_back().map(|(at, run)| (*at, *run));
        if let Some((at, (len, backing))) = before
            && at + len > from
        {
            self.runs.insert(at, (from - at, backing));
            self.keep_end(Fragment { at, len, backing }, to);
        }
        while let Some((&at, &(len, backing))) = self.runs.range(from..to).next() {
            self.runs.remove(&at);
            self.keep_end(Fragment { at, len, backing }, to);
        }
    }

    fn keep_end(&mut self, run: Fragment, from: u64) {
        if run.end() > from {
            let rest = run.part(from, run.end());
            self.runs.insert(rest.at, (rest.len, rest.backing));
        }
    }

    /// Puts `fragment` on top of the ranges there, and merges it with neighbours that it continues.
    pub fn insert(&mut self, mut fragment: Fragment) {
        if let Some((at, (len, backing))) = self.runs.range(..=fragment.at).next_back()
            && *backing == fragment.backing
            && !matches!(backing, BackingStore::Chunk { .. })
            && at + len >= fragment.end()
        {
            return;
        }
        self.remove(fragment.at, fragment.end());
        if let Some((&at, &(len, backing))) = self.runs.range(..fragment.at).next_back()
            && at + len == fragment.at
            && backing.is_continued_by(len, fragment.backing)
        {
            fragment = Fragment { at, len: len + fragment.len, backing };
        }
        if let Some(&(len, backing)) = self.runs.get(&fragment.end())
            && fragment.backing.is_continued_by(fragment.len, backing)
        {
            self.runs.remove(&fragment.end());
            fragment.len += len;
        }
        self.runs.insert(fragment.at, (fragment.len, fragment.backing));
    }

    /// Adds the ranges of `below` where this layer has none.
    pub fn underlay(&mut self, below: &Layer) {
        for (&at, &(len, backing)) in &below.runs {
            let run = Fragment { at, len, backing };
            let mut gaps = Vec::new();
            let _ = self.walk::<()>(run.at, run.end(), &mut |from, to, backing| {
                if backing.is_none() {
                    gaps.push((from, to));
                }
                ControlFlow::Continue(())
            });
            gaps.into_iter().for_each(|(from, to)| self.insert(run.part(from, to)));
        }
    }

    /// Visits every range and every gap of this layer from `from` to `to`, in order.
    pub fn walk<B>(
        &self,
        from: u64,
        to: u64,
        visit: &mut dyn FnMut(u64, u64, Option<BackingStore>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let mut at = from;
        let first = self.runs.range(..=from).next_back().filter(|(at, (len, _))| **at + len > from);
        let start = first.map_or(from, |(at, _)| *at);
        for (&run_at, &(len, backing)) in self.runs.range(start..to.max(start)) {
            let run = Fragment { at: run_at, len, backing };
            let run_from = run.at.max(from);
            let run_to = run.end().min(to);
            if run_from > at {
                visit(at, run_from, None)?;
            }
            visit(run_from, run_to, Some(run.part(run_from, run_to).backing))?;
            at = run_to;
        }
        if at < to { visit(at, to, None) } else { ControlFlow::Continue(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ChunkId;

    fn runs(layer: &Layer, to: u64) -> Vec<(u64, u64, Option<BackingStore>)> {
        let mut all = Vec::new();
        let _ = layer.walk::<()>(0, to, &mut |from, to, backing| {
            all.push((from, to, backing));
            ControlFlow::Continue(())
        });
        all
    }

    fn chunk(skip: u32) -> BackingStore {
        BackingStore::Chunk { id: ChunkId([1; 32]), skip, whole: 100 }
    }

    #[test]
    fn neighbours_join_and_overwriting_splits() {
        let mut layer = Layer::default();
        layer.insert(Fragment { at: 10, len: 10, backing: BackingStore::Staged });
        layer.insert(Fragment { at: 20, len: 10, backing: BackingStore::Staged });
        assert_eq!(layer.len(), 1);
        layer.insert(Fragment { at: 15, len: 5, backing: BackingStore::Hole });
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
        layer.insert(Fragment { at: 50, len: 50, backing: chunk(50) });
        layer.insert(Fragment { at: 0, len: 50, backing: chunk(0) });
        assert_eq!(runs(&layer, 100), [(0, 100, Some(chunk(0)))]);
        layer.remove(20, 30);
        assert_eq!(runs(&layer, 100), [(0, 20, Some(chunk(0))), (20, 30, None), (30, 100, Some(chunk(30)))]);
    }

    #[test]
    fn an_older_layer_shows_in_gaps_only() {
        let mut new = Layer::default();
        new.insert(Fragment { at: 10, len: 10, backing: BackingStore::Hole });
        let mut old = Layer::default();
        old.insert(Fragment { at: 0, len: 30, backing: BackingStore::Staged });
        new.underlay(&old);
        let expected = [
            (0, 10, Some(BackingStore::Staged)),
            (10, 20, Some(BackingStore::Hole)),
            (20, 30, Some(BackingStore::Staged)),
        ];
        assert_eq!(runs(&new, 30), expected);
    }
}
