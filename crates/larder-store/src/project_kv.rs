//! One project's view of a server's shared key-value index.
//!
//! All projects share one index. The keys of `home` are stored unchanged. For any other project,
//! the top bit of the first byte is set and the project number is inserted after it:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | key kind, plus 128 |
//! | 1 | 4 | project number, big endian |
//! | 5 | | the rest of the key |
//!
//! Two prefixes therefore cover the nodes of all projects, so garbage collection cannot miss a
//! project.
//!
//! See `docs/decisions/0170-one-catalog-per-project.md`.

use crate::catalog::{CatalogChange, Cursor};
use crate::kv::{KeyValue, Kv, PairVisitor, WriteBatch};
use larder_core::{Error, ProjectNumber, Result};
use smallvec::SmallVec;
use std::borrow::Cow;

/// A key in the server's index. Every lookup builds one, so most are kept on the stack.
type OuterKey = SmallVec<u8, 64>;

/// The bit set in the first key byte for projects other than `home`. No key kind uses this bit.
const PROJECT_BIT: u8 = 0x80;
/// The offset at which such a key continues after the project number.
const SUFFIX_OFFSET: usize = 5;

/// Returns the prefix of all keys of this kind in projects other than `home`.
pub(crate) fn projects_prefix(kind: &[u8]) -> Vec<u8> {
    kind.iter().map(|byte| byte | PROJECT_BIT).collect()
}

/// Returns the project of a key in the index of a server.
///
/// # Errors
/// `Corrupt` if the key is too short.
pub(crate) fn key_project(key: &[u8]) -> Result<ProjectNumber> {
    if key.first().is_none_or(|kind| kind & PROJECT_BIT == 0) {
        return Ok(ProjectNumber::HOME);
    }
    let number = key
        .get(1..SUFFIX_OFFSET)
        .and_then(|number| number.try_into().ok())
        .map(u32::from_be_bytes);
    number
        .map(ProjectNumber)
        .ok_or_else(|| Error::corrupt("project key has no project number"))
}

/// Returns the part of `key` that follows the project number. The key must belong to a project
/// other than `home`.
pub(crate) fn key_suffix(key: &[u8]) -> &[u8] {
    key.get(SUFFIX_OFFSET..).unwrap_or_default()
}

/// Returns a key in the index of a server as its project sees it.
pub(crate) fn key_in_project(key: &[u8]) -> Cow<'_, [u8]> {
    let has_project = key.len() >= SUFFIX_OFFSET && key[0] & PROJECT_BIT != 0;
    if has_project {
        Cow::Owned(strip_project(key))
    } else {
        Cow::Borrowed(key)
    }
}

/// Removes the project number from the key of a project other than `home`.
fn strip_project(key: &[u8]) -> Vec<u8> {
    [&[key[0] & !PROJECT_BIT][..], &key[SUFFIX_OFFSET..]].concat()
}

/// One project's part of a server's index `K`. It behaves like a standalone index with its own keys
/// and change feed.
pub struct ProjectKv<K> {
    kv: K,
    project: ProjectNumber,
}

impl<K: Kv> ProjectKv<K> {
    /// Returns the view of `kv`, the index of the whole server, that contains only the keys of
    /// `project`.
    pub fn new(kv: K, project: ProjectNumber) -> Self {
        Self { kv, project }
    }

    /// Maps a project key to its key in the server's index. Returns `None` if the key is not valid
    /// for a project.
    fn to_outer_key(&self, key: &[u8]) -> Option<OuterKey> {
        if self.project == ProjectNumber::HOME {
            return Some(OuterKey::from(key));
        }
        let (kind, rest) = key.split_first()?;
        if kind & PROJECT_BIT != 0 {
            return None;
        }

        let mut outer = OuterKey::new();
        outer.push(kind | PROJECT_BIT);
        outer.extend(self.project.0.to_be_bytes());
        outer.extend(rest);
        Some(outer)
    }

    /// Maps a key in the server's index back to the project's key.
    fn to_inner_key(&self, key: Vec<u8>) -> Vec<u8> {
        if self.project == ProjectNumber::HOME {
            return key;
        }
        strip_project(&key)
    }

    /// Returns up to `limit` pairs of any kind after the key `after`.
    fn scan_all(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let mut found = Vec::new();
        let first = after
            .and_then(|after| after.first().copied())
            .unwrap_or_default();
        for kind in first..PROJECT_BIT {
            if found.len() == limit {
                break;
            }
            let after = after.filter(|after| after.first() == Some(&kind));
            found.extend(self.scan(&[kind], after, limit - found.len())?);
        }
        Ok(found)
    }
}

impl<K: Kv> Kv for ProjectKv<K> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.to_outer_key(key) {
            Some(key) => self.kv.get(&key),
            None => Ok(None),
        }
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        if prefix.is_empty() && self.project != ProjectNumber::HOME {
            return self.scan_all(after, limit);
        }
        let Some(prefix) = self.to_outer_key(prefix) else {
            return Ok(Vec::new());
        };
        let after = after.and_then(|after| self.to_outer_key(after));
        let pairs = self.kv.scan(&prefix, after.as_deref(), limit)?;
        Ok(pairs
            .into_iter()
            .map(|(key, value)| (self.to_inner_key(key), value))
            .collect())
    }

    fn visit(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        visitor: PairVisitor<'_>,
    ) -> Result<()> {
        if self.project == ProjectNumber::HOME {
            return self.kv.visit(prefix, after, limit, visitor);
        }
        if prefix.is_empty() {
            return self
                .scan_all(after, limit)?
                .iter()
                .try_for_each(|(key, value)| visitor(key, value));
        }
        let Some(prefix) = self.to_outer_key(prefix) else {
            return Ok(());
        };
        let after = after.and_then(|after| self.to_outer_key(after));
        self.kv
            .visit(&prefix, after.as_deref(), limit, &mut |key, value| {
                visitor(&strip_project(key), value)
            })
    }

    fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        if prefix.is_empty() && self.project != ProjectNumber::HOME {
            let pairs = self.scan_all(after, limit)?;
            return Ok(pairs.into_iter().map(|(key, _)| key).collect());
        }
        let Some(prefix) = self.to_outer_key(prefix) else {
            return Ok(Vec::new());
        };
        let after = after.and_then(|after| self.to_outer_key(after));
        let keys = self.kv.keys(&prefix, after.as_deref(), limit)?;
        Ok(keys.into_iter().map(|key| self.to_inner_key(key)).collect())
    }

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.apply_for(self.project, batch)
    }

    fn project(&self) -> ProjectNumber {
        self.project
    }

    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        let to_outer_key = |(key, value): (Vec<u8>, Option<Vec<u8>>)| {
            let key = self
                .to_outer_key(&key)
                .ok_or_else(|| Error::invalid("key belongs to another project"))?;
            Ok((key.into_vec(), value))
        };
        let edits = batch
            .edits
            .into_iter()
            .map(to_outer_key)
            .collect::<Result<_>>()?;
        self.kv.apply_for(
            project,
            WriteBatch {
                edits,
                changes: batch.changes,
            },
        )
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.kv.changes_for(self.project, after, limit)
    }

    crate::forward_kv!(this => this.kv;
        wait_durable, changes_for, latest_cursor, check_complete, disk_room_bytes
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryKv;
    use std::sync::Arc;

    /// Returns all keys of an index, and checks that `scan`, `keys` and `visit` agree.
    fn keys(kv: &impl Kv) -> Vec<Vec<u8>> {
        let all = kv
            .scan(b"", None, usize::MAX)
            .expect("the index lookup succeeds");
        let all: Vec<Vec<u8>> = all.into_iter().map(|pair| pair.0).collect();
        assert_eq!(
            kv.keys(b"", None, usize::MAX)
                .expect("the index lookup succeeds"),
            all
        );
        for prefix in [&b""[..], b"n"] {
            let mut visited = Vec::new();
            let outcome = kv.visit(prefix, None, usize::MAX, &mut |key, value| {
                visited.push((key.to_vec(), value.to_vec()));
                Ok(())
            });
            outcome.expect("the index lookup succeeds");
            assert_eq!(
                visited,
                kv.scan(prefix, None, usize::MAX)
                    .expect("the index lookup succeeds")
            );
        }
        all
    }

    #[test]
    fn project_key_layout_is_stable() {
        let all = Arc::new(MemoryKv::default());
        for number in [0, 1, 0x0102_0304] {
            let kv = ProjectKv::new(all.clone(), ProjectNumber(number));
            let edits =
                [&b"m"[..], b"nab", b"nac"].map(|key| (key.to_vec(), Some(b"value".to_vec())));
            kv.apply(WriteBatch {
                edits: edits.to_vec(),
                changes: Vec::new(),
            })
            .expect("the edits are applied");
        }
        let expected: [&[u8]; 9] = [
            b"m",
            b"nab",
            b"nac",
            b"\xed\0\0\0\x01",
            b"\xed\x01\x02\x03\x04",
            b"\xee\0\0\0\x01ab",
            b"\xee\0\0\0\x01ac",
            b"\xee\x01\x02\x03\x04ab",
            b"\xee\x01\x02\x03\x04ac",
        ];
        assert_eq!(keys(&all), expected);
        let numbers: Vec<u32> = expected
            .map(|key| key_project(key).expect("the key is valid").0)
            .to_vec();
        assert_eq!(
            numbers,
            [0, 0, 0, 1, 0x0102_0304, 1, 1, 0x0102_0304, 0x0102_0304]
        );
        assert!(key_project(b"\xee\0\0\x01").is_err());
        assert_eq!(projects_prefix(b"n"), b"\xee");
    }

    #[test]
    fn a_project_sees_only_its_own_keys() {
        let all = Arc::new(MemoryKv::default());
        let [one, two] = [1, 2].map(|number| ProjectKv::new(all.clone(), ProjectNumber(number)));
        let set = |kv: &ProjectKv<Arc<MemoryKv>>, key: &[u8], value: Option<&[u8]>| {
            let edits = vec![(key.to_vec(), value.map(<[u8]>::to_vec))];
            kv.apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
        };
        for key in [&b"a"[..], b"na", b"nb", b"z\xff"] {
            set(&one, key, Some(b"1")).expect("the edit is applied");
            set(&two, key, Some(b"2")).expect("the edit is applied");
        }
        set(&two, b"na", None).expect("the edit is applied");
        assert_eq!(keys(&one), [&b"a"[..], b"na", b"nb", b"z\xff"]);
        assert_eq!(keys(&two), [&b"a"[..], b"nb", b"z\xff"]);
        assert_eq!(
            one.get(b"na")
                .expect("the index lookup succeeds")
                .as_deref(),
            Some(&b"1"[..])
        );
        assert_eq!(two.get(b"na").expect("the index lookup succeeds"), None);
        assert_eq!(
            one.keys(b"n", Some(b"na"), 9)
                .expect("the index lookup succeeds"),
            [b"nb"]
        );
        let after = |key: &[u8]| {
            one.scan(b"", Some(key), 2)
                .expect("the index lookup succeeds")
        };
        assert_eq!(
            after(b"a")
                .iter()
                .map(|pair| &pair.0[..])
                .collect::<Vec<_>>(),
            [b"na", b"nb"]
        );
        assert_eq!(
            after(b"nb")
                .iter()
                .map(|pair| &pair.0[..])
                .collect::<Vec<_>>(),
            [b"z\xff"]
        );
        // Keys of other projects cannot be reached by naming them directly, with the project bit
        // set in the first byte.
        assert_eq!(
            one.scan(b"\xee", None, 9)
                .expect("the index lookup succeeds"),
            []
        );
        assert_eq!(
            one.get(b"\xee\0\0\0\x02nb")
                .expect("the index lookup succeeds"),
            None
        );
        assert!(set(&one, b"\xee\0\0\0\x02nb", None).is_err());
    }
}
