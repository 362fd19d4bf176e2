//! Versioned records: conditions, indexes, scans and limits.

use super::{Case, ROOT, Session, manifest_root};
use larder_core::{ErrorKind, Timestamp};
use larder_store::catalog::{
    Commit, Durability, Expect, MAX_INDEX_KEYS, MAX_RECORD_BYTES, MAX_RECORD_EXPECTS,
    MAX_RECORD_KEY_BYTES, MAX_RECORD_OPS, MAX_RECORDS_PER_PAGE, NewRecord, Op, RecordRange,
    RecordScan, RecordTable, RecordVersion, VersionedRecord,
};

pub(super) const CASES: &[Case] = &[
    (
        "records are returned as they were stored",
        records_are_returned_as_stored,
    ),
    ("versions are never repeated", versions_are_never_repeated),
    (
        "an expected version is checked in the commit",
        an_expected_version_is_checked_in_the_commit,
    ),
    (
        "expecting a record to be absent requires putting it",
        expecting_absence_requires_a_put,
    ),
    (
        "concurrent updates of a record are not lost",
        concurrent_updates_are_not_lost,
    ),
    (
        "scans return each stable record once",
        scans_return_each_stable_record_once,
    ),
    ("index keys sort as bytes", index_keys_sort_as_bytes),
    (
        "unique indexes reject duplicates",
        unique_indexes_reject_duplicates,
    ),
    ("record limits are enforced", record_limits_are_enforced),
];

/// A table whose index 1 is unique and whose index 0 is not.
const TABLE: RecordTable = RecordTable::Tokens;

fn record(key: &[u8], value: &[u8]) -> NewRecord {
    NewRecord {
        table: TABLE,
        key: key.to_vec(),
        value: value.to_vec(),
        indexes: Vec::new(),
        expires: None,
        manifest_root: None,
        feed_project: None,
    }
}

fn put(record: NewRecord) -> Op {
    Op::Put(Box::new(record))
}

fn remove(key: &[u8]) -> Op {
    Op::Remove {
        table: TABLE,
        key: key.to_vec(),
    }
}

fn expect(key: &[u8], version: Option<RecordVersion>) -> Vec<Expect> {
    vec![Expect::RecordVersion {
        table: TABLE,
        key: key.to_vec(),
        version,
    }]
}

impl Session<'_> {
    fn get_record(&self, key: &[u8]) -> Option<VersionedRecord> {
        self.catalog
            .versioned_record(TABLE, key)
            .expect("the records are readable")
    }
}

fn records_are_returned_as_stored(s: &Session<'_>) {
    let other = RecordTable::Accounts;
    s.apply(put(NewRecord {
        table: other,
        ..record(b"a", b"other")
    }));
    assert_eq!(s.get_record(b"a"), None);
    let expires = Some(Timestamp(-5));
    for root in [Some(manifest_root(5)), Some(manifest_root(6)), None] {
        let value = vec![7; MAX_RECORD_BYTES];
        s.apply(put(NewRecord {
            expires,
            manifest_root: root.clone(),
            ..record(b"a", &value)
        }));
        let found = s.get_record(b"a").expect("the record exists");
        assert!(
            found
                == VersionedRecord {
                    key: b"a".to_vec(),
                    version: found.version,
                    expires,
                    value,
                    manifest_root: root
                }
        );
    }
    s.apply(remove(b"a"));
    s.apply(remove(b"a"));
    assert_eq!(s.get_record(b"a"), None);
    let other_record = s
        .catalog
        .versioned_record(other, b"a")
        .expect("the records are readable");
    assert_eq!(other_record.expect("the record exists").value, b"other");
}

fn versions_are_never_repeated(s: &Session<'_>) {
    let mut last = RecordVersion(0);
    // The clock may be set back.
    for at in [1, 5_000_000, 3_000_000, -7_000_000, 9_000_000] {
        s.clock.set(at);
        for _ in 0..2 {
            s.apply(put(record(b"a", b"the same")));
            let version = s.get_record(b"a").expect("the record exists").version;
            assert!(version > last);
            last = version;
        }
        s.apply(remove(b"a"));
    }
    assert!(
        last.0 >= 9_000,
        "versions follow the clock, so that a restored backup repeats none"
    );
}

fn an_expected_version_is_checked_in_the_commit(s: &Session<'_>) {
    let replace =
        |version, value: &[u8]| s.run_if(expect(b"a", version), vec![put(record(b"a", value))]);
    replace(None, b"1").expect("the record does not exist");
    let first = s.get_record(b"a").map(|record| record.version);
    replace(first, b"2").expect("the record has the expected version");
    for version in [None, first] {
        let rejected = replace(version, b"3").expect_err("the record has another version");
        assert_eq!(rejected.kind(), ErrorKind::Conflict);
    }
    assert_eq!(s.get_record(b"a").expect("the record exists").value, b"2");
    s.apply(remove(b"a"));
    let rejected = replace(first, b"3").expect_err("the record does not exist");
    assert_eq!(rejected.kind(), ErrorKind::Conflict);
}

fn expecting_absence_requires_a_put(s: &Session<'_>) {
    for ops in [Vec::new(), vec![put(record(b"b", b""))], vec![remove(b"a")]] {
        let rejected = s
            .run_if(expect(b"a", None), ops)
            .expect_err("the commit does not put the record");
        assert_eq!(rejected.kind(), ErrorKind::Invalid);
    }
    s.run_if(expect(b"a", None), vec![put(record(b"a", b""))])
        .expect("the commit puts the record");
}

fn concurrent_updates_are_not_lost(s: &Session<'_>) {
    let catalog = s.catalog;
    let add_one = || loop {
        let seen = catalog
            .versioned_record(TABLE, b"count")
            .expect("the records are readable");
        let count = seen.as_ref().map_or(0, |record| record.value[0]);
        let preconditions = expect(b"count", seen.map(|record| record.version));
        let ops = vec![put(record(b"count", &[count + 1]))];
        let commit = Commit {
            at: Timestamp(0),
            op_id: None,
            preconditions,
            ops,
            durability: Durability::Process,
        };
        match catalog.commit(commit) {
            Ok(_) => return,
            Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict),
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..25).for_each(|_| add_one()));
        }
    });
    assert_eq!(
        s.get_record(b"count").expect("the record exists").value,
        [100]
    );
}

fn scans_return_each_stable_record_once(s: &Session<'_>) {
    let put_for_user = |key: u8, user: u8| {
        put(NewRecord {
            indexes: vec![(0, vec![user])],
            ..record(&[key], b"")
        })
    };
    s.run((0..100).map(|key| put_for_user(key, key % 3)).collect())
        .expect("the records are stored");
    for index in [None, Some(0)] {
        let scan = RecordScan {
            table: TABLE,
            index,
            range: RecordRange::All,
        };
        let mut seen = Vec::new();
        let mut last = None;
        loop {
            let page = s
                .catalog
                .versioned_records_page(&scan, last.as_ref(), 7)
                .expect("the records are readable");
            let Some((cursor, _)) = page.last() else {
                break;
            };
            last = Some(cursor.clone());
            seen.extend(
                page.iter()
                    .map(|(_, record)| record.key[0])
                    .filter(|key| key.is_multiple_of(2)),
            );
            // During the scan, add and remove records with odd keys, and rewrite those with even
            // keys.
            let even = (seen.len() as u8) & !1;
            let ops = vec![
                remove(&[even + 1]),
                put_for_user(even + 129, even % 5),
                put_for_user(even, even % 3),
            ];
            s.run(ops).expect("the records are changed");
        }
        seen.sort_unstable();
        assert!(
            seen.into_iter().eq((0..100).step_by(2)),
            "by index {index:?}"
        );
    }
}

fn index_keys_sort_as_bytes(s: &Session<'_>) {
    let keys: [&[u8]; 10] = [
        b"", b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"a\0b", b"a\x01", b"ab", b"\xff",
    ];
    let missing: [&[u8]; 2] = [b"\0\xff", b"b"];
    for (number, key) in keys.iter().enumerate().rev() {
        s.apply(put(NewRecord {
            indexes: vec![(0, key.to_vec())],
            ..record(key, &[number as u8])
        }));
    }
    for index in [None, Some(0)] {
        let found = |range| -> Vec<usize> {
            let scan = RecordScan {
                table: TABLE,
                index,
                range,
            };
            let page = s
                .catalog
                .versioned_records_page(&scan, None, usize::MAX)
                .expect("the records are readable");
            page.iter()
                .map(|(_, record)| usize::from(record.value[0]))
                .collect()
        };
        let expected = |is_within: &dyn Fn(&[u8]) -> bool| -> Vec<usize> {
            (0..keys.len())
                .filter(|number| is_within(keys[*number]))
                .collect()
        };
        assert_eq!(found(RecordRange::All), expected(&|_| true));
        for key in keys.iter().chain(&missing).copied() {
            assert_eq!(
                found(RecordRange::Exact(key.to_vec())),
                expected(&|other| other == key)
            );
            let within = expected(&|other| other.starts_with(key));
            assert_eq!(found(RecordRange::StartsWith(key.to_vec())), within);
            assert_eq!(
                found(RecordRange::Below(key.to_vec())),
                expected(&|other| other < key)
            );
        }
    }
}

fn unique_indexes_reject_duplicates(s: &Session<'_>) {
    let with_id = |key: &[u8], id: &[u8]| {
        put(NewRecord {
            indexes: vec![(0, b"ann".to_vec()), (1, id.to_vec())],
            ..record(key, b"")
        })
    };
    s.apply(with_id(b"a", b"1"));
    s.apply(with_id(b"a", b"1"));
    assert_eq!(s.expect_rejection(with_id(b"b", b"1")), ErrorKind::Exists);
    s.apply(with_id(b"b", b"2"));
    s.run(vec![with_id(b"a", b"3"), with_id(b"b", b"1")])
        .expect("the first record gives its id to the other");
    let rejected = s.run(vec![with_id(b"a", b"4"), with_id(b"c", b"4")]);
    assert_eq!(
        rejected.expect_err("two records get the same id").kind(),
        ErrorKind::Exists
    );
    s.apply(remove(b"b"));
    s.apply(with_id(b"c", b"1"));
    let scan = RecordScan {
        table: TABLE,
        index: Some(1),
        range: RecordRange::All,
    };
    let ids = s
        .catalog
        .versioned_records_page(&scan, None, 10)
        .expect("the records are readable");
    assert!(
        ids.iter()
            .map(|(_, record)| &record.key[..])
            .eq([b"c", b"a"])
    );
}

fn record_limits_are_enforced(s: &Session<'_>) {
    let long = vec![1; MAX_RECORD_KEY_BYTES];
    let too_long = vec![1; MAX_RECORD_KEY_BYTES + 1];
    let with_keys = |count: usize, key: &[u8]| {
        let indexes = (0..count as u8)
            .map(|index| (index, key.to_vec()))
            .collect();
        put(NewRecord {
            indexes,
            ..record(key, b"")
        })
    };
    s.apply(with_keys(MAX_INDEX_KEYS, &long));
    let rejected = [
        with_keys(MAX_INDEX_KEYS + 1, &long),
        put(NewRecord {
            indexes: vec![(0, too_long.clone())],
            ..record(b"a", b"")
        }),
        put(record(&too_long, b"")),
        put(record(b"a", &vec![0; MAX_RECORD_BYTES + 1])),
    ];
    for op in rejected {
        assert_eq!(s.expect_rejection(op), ErrorKind::Invalid);
    }
    let many = |from: usize, count: usize| {
        (from..from + count)
            .map(|key| put(record(&key.to_be_bytes(), b"")))
            .collect::<Vec<Op>>()
    };
    assert_eq!(
        s.run(many(0, MAX_RECORD_OPS + 1))
            .expect_err("too many")
            .kind(),
        ErrorKind::Invalid
    );
    for from in (0..=MAX_RECORDS_PER_PAGE).step_by(MAX_RECORD_OPS) {
        s.run(many(from, MAX_RECORD_OPS))
            .expect("the records are stored");
    }
    let scan = RecordScan {
        table: TABLE,
        index: None,
        range: RecordRange::All,
    };
    let page = s
        .catalog
        .versioned_records_page(&scan, None, usize::MAX)
        .expect("the records are readable");
    assert_eq!(page.len(), MAX_RECORDS_PER_PAGE);
    let alive = |count| vec![Expect::Alive(ROOT); count];
    s.run_if(alive(MAX_RECORD_EXPECTS), many(0, 1))
        .expect("the conditions hold");
    let rejected = s.run_if(alive(MAX_RECORD_EXPECTS + 1), many(0, 1));
    assert_eq!(
        rejected.expect_err("there are too many").kind(),
        ErrorKind::Invalid
    );
}
