//! The index of a server as the catalog of one project sees it.
//!
//! All projects share an index. The keys of `home` are those of its catalog. A key of another project has the
//! top bit of its first byte set, and the number of the project behind it:
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | kind of the key, plus 128 |
//! | 1 | 4 | number of the project, big endian |
//! | 5 | | the rest of the key |
//!
//! So all nodes of all projects have two prefixes, and garbage collection cannot miss a project.
//!
//! See `docs/decisions/0170-a-project-is-a-catalog-of-its-own.md`.

use crate::catalog::{CatalogChange, Cursor};
use crate::kv::{KeyValue, Kv, WriteBatch};
use larder_core::{Error, ProjectNumber, Result};

/// Set in the first byte of the keys of projects besides `home`. No kind of key has it.
const OF_PROJECT: u8 = 0x80;
/// The offset of the rest of such a key.
const REST: usize = 5;

/// Returns the prefix of the keys of this kind that belong to projects besides `home`.
pub(crate) fn in_projects(kind: &[u8]) -> Vec<u8> {
    kind.iter().map(|byte| byte | OF_PROJECT).collect()
}

/// Returns the project of a key in the index of a server.
///
/// # Errors
/// `Corrupt` if the key is too short.
pub(crate) fn project_of(key: &[u8]) -> Result<ProjectNumber> {
    if key.first().is_none_or(|kind| kind & OF_PROJECT == 0) {
        return Ok(ProjectNumber::HOME);
    }
    let number = key.get(1..REST).and_then(|number| number.try_into().ok()).map(u32::from_be_bytes);
    number.map(ProjectNumber).ok_or_else(|| Error::corrupt("key of a project without its number"))
}

/// Returns the part after the number in the key of a project other than `home`.
pub(crate) fn rest_of(key: &[u8]) -> &[u8] {
    key.get(REST..).unwrap_or_default()
}

/// The part of a server's index `K` that belongs to one project, with the keys and the feed of a catalog of
/// its own.
pub struct ProjectKv<K> {
    kv: K,
    project: ProjectNumber,
}

impl<K: Kv> ProjectKv<K> {
    /// Returns the part of `project` in `kv`, the index of the whole server.
    pub fn new(kv: K, project: ProjectNumber) -> Self {
        Self { kv, project }
    }

    /// Returns the key in the index of the server, or `None` if a project has no such keys.
    fn outer(&self, key: &[u8]) -> Option<Vec<u8>> {
        if self.project == ProjectNumber::HOME {
            return Some(key.to_vec());
        }
        let (kind, rest) = key.split_first()?;
        let number = self.project.0.to_be_bytes();
        (kind & OF_PROJECT == 0).then(|| [&[kind | OF_PROJECT][..], &number, rest].concat())
    }

    /// Returns the key that the catalog of the project knows.
    fn inner(&self, key: Vec<u8>) -> Vec<u8> {
        if self.project == ProjectNumber::HOME {
            return key;
        }
        [&[key[0] & !OF_PROJECT][..], &key[REST..]].concat()
    }

    /// Returns up to `limit` pairs of any kind after the key `after`.
    fn scan_all(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let mut found = Vec::new();
        let first = after.and_then(|after| after.first().copied()).unwrap_or_default();
        for kind in first..OF_PROJECT {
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
        self.outer(key).map_or(Ok(None), |key| self.kv.get(&key))
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        if prefix.is_empty() && self.project != ProjectNumber::HOME {
            return self.scan_all(after, limit);
        }
        let Some(prefix) = self.outer(prefix) else { return Ok(Vec::new()) };
        let after = after.and_then(|after| self.outer(after));
        let pairs = self.kv.scan(&prefix, after.as_deref(), limit)?;
        Ok(pairs.into_iter().map(|(key, value)| (self.inner(key), value)).collect())
    }

    fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        if prefix.is_empty() && self.project != ProjectNumber::HOME {
            let pairs = self.scan_all(after, limit)?;
            return Ok(pairs.into_iter().map(|(key, _)| key).collect());
        }
        let Some(prefix) = self.outer(prefix) else { return Ok(Vec::new()) };
        let after = after.and_then(|after| self.outer(after));
        let keys = self.kv.keys(&prefix, after.as_deref(), limit)?;
        Ok(keys.into_iter().map(|key| self.inner(key)).collect())
    }

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.apply_for(self.project, batch)
    }

    fn project(&self) -> ProjectNumber {
        self.project
    }

    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        let outer = |(key, value): (Vec<u8>, Option<Vec<u8>>)| {
            let key = self.outer(&key).ok_or_else(|| Error::invalid("key of another project"))?;
            Ok((key, value))
        };
        let edits = batch.edits.into_iter().map(outer).collect::<Result<_>>()?;
        self.kv.apply_for(project, WriteBatch { edits, changes: batch.changes })
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.kv.changes_of(self.project, after, limit)
    }

    crate::forward_kv!(this => this.kv; wait_durable, changes_of, now, check_complete);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryKv;
    use std::sync::Arc;

    /// Returns the keys that an index has.
    fn keys(kv: &impl Kv) -> Vec<Vec<u8>> {
        let all = kv.scan(b"", None, usize::MAX).expect("the index answers");
        let all: Vec<Vec<u8>> = all.into_iter().map(|pair| pair.0).collect();
        assert_eq!(kv.keys(b"", None, usize::MAX).expect("the index answers"), all);
        all
    }

    #[test]
    fn keys_of_projects_are_golden() {
        let all = Arc::new(MemoryKv::default());
        for number in [0, 1, 0x0102_0304] {
            let kv = ProjectKv::new(all.clone(), ProjectNumber(number));
            let edits = [&b"m"[..], b"nab", b"nac"].map(|key| (key.to_vec(), Some(b"value".to_vec())));
            kv.apply(WriteBatch { edits: edits.to_vec(), changes: Vec::new() })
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
        let numbers: Vec<u32> = expected.map(|key| project_of(key).expect("the key is whole").0).to_vec();
        assert_eq!(numbers, [0, 0, 0, 1, 0x0102_0304, 1, 1, 0x0102_0304, 0x0102_0304]);
        assert!(project_of(b"\xee\0\0\x01").is_err());
        assert_eq!(in_projects(b"n"), b"\xee");
    }

    #[test]
    fn a_project_sees_only_its_own_keys() {
        let all = Arc::new(MemoryKv::default());
        let [one, two] = [1, 2].map(|number| ProjectKv::new(all.clone(), ProjectNumber(number)));
        let set = |kv: &ProjectKv<Arc<MemoryKv>>, key: &[u8], value: Option<&[u8]>| {
            let edits = vec![(key.to_vec(), value.map(<[u8]>::to_vec))];
            kv.apply(WriteBatch { edits, changes: Vec::new() })
        };
        for key in [&b"a"[..], b"na", b"nb", b"z\xff"] {
            set(&one, key, Some(b"1")).expect("the edit is applied");
            set(&two, key, Some(b"2")).expect("the edit is applied");
        }
        set(&two, b"na", None).expect("the edit is applied");
        assert_eq!(keys(&one), [&b"a"[..], b"na", b"nb", b"z\xff"]);
        assert_eq!(keys(&two), [&b"a"[..], b"nb", b"z\xff"]);
        assert_eq!(one.get(b"na").expect("the index answers").as_deref(), Some(&b"1"[..]));
        assert_eq!(two.get(b"na").expect("the index answers"), None);
        assert_eq!(one.keys(b"n", Some(b"na"), 9).expect("the index answers"), [b"nb"]);
        let after = |key: &[u8]| one.scan(b"", Some(key), 2).expect("the index answers");
        assert_eq!(after(b"a").iter().map(|pair| &pair.0[..]).collect::<Vec<_>>(), [b"na", b"nb"]);
        assert_eq!(after(b"nb").iter().map(|pair| &pair.0[..]).collect::<Vec<_>>(), [b"z\xff"]);
        // Not even those of other projects, whose keys begin with this byte.
        assert_eq!(one.scan(b"\xee", None, 9).expect("the index answers"), []);
        assert_eq!(one.get(b"\xee\0\0\0\x02nb").expect("the index answers"), None);
        assert!(set(&one, b"\xee\0\0\0\x02nb", None).is_err());
    }
}
