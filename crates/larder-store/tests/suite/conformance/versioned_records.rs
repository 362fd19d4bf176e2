//! Versioned records: conditions, indexes, scans and limits.

use super::{Case, ROOT, Session, head};
use larder_core::{ErrorKind, Timestamp};
use larder_store::catalog::{
    Commit, Durability, Expect, INDEX_KEYS_MAX, NewRecord, Op, RECORD_EXPECTS_MAX, RECORD_KEY_MAX_BYTES,
    RECORD_MAX_BYTES, RECORD_OPS_MAX, RECORDS_PAGE_MAX, RecordRange, RecordScan, RecordTable, RecordVersion,
    VersionedRecord,
};

pub(super) const CASES: &[Case] = &[
    ("records are returned as they were stored", records_are_returned_as_stored),
    ("versions are never repeated", versions_are_never_repeated),
    ("an expected version is checked in the commit", an_expected_version_is_checked_in_the_commit),
    ("absence is expected only of written keys", absence_is_expected_only_of_written_keys),
    ("concurrent changes of a record are all counted", concurrent_changes_are_all_counted),
    ("scans meet each record that stays once", scans_meet_each_record_that_stays_once),
    ("index keys sort as bytes", index_keys_sort_as_bytes),
    ("unique values are refused twice", unique_values_are_refused_twice),
    ("commits with records are small", commits_with_records_are_small),
];

/// Its index 1 is unique, and its index 0 is not.
const TABLE: RecordTable = RecordTable::Tokens;

fn record(key: &[u8], value: &[u8]) -> NewRecord {
    NewRecord {
        table: TABLE,
        key: key.to_vec(),
        value: value.to_vec(),
        indexes: Vec::new(),
        expires: None,
        head: None,
        news: None,
    }
}

fn put(record: NewRecord) -> Op {
    Op::Put(Box::new(record))
}

fn remove(key: &[u8]) -> Op {
    Op::Remove { table: TABLE, key: key.to_vec() }
}

fn expect(key: &[u8], version: Option<RecordVersion>) -> Vec<Expect> {
    vec![Expect::Stored { table: TABLE, key: key.to_vec(), version }]
}

impl Session<'_> {
    fn stored(&self, key: &[u8]) -> Option<VersionedRecord> {
        self.catalog.stored(TABLE, key).expect("the records are readable")
    }
}

fn records_are_returned_as_stored(s: &Session<'_>) {
    let other = RecordTable::Accounts;
    s.done(put(NewRecord { table: other, ..record(b"a", b"other") }));
    assert_eq!(s.stored(b"a"), None);
    let expires = Some(Timestamp(-5));
    for head in [Some(head(5)), Some(head(6)), None] {
        let value = vec![7; RECORD_MAX_BYTES];
        s.done(put(NewRecord { expires, head: head.clone(), ..record(b"a", &value) }));
        let found = s.stored(b"a").expect("the record exists");
        assert!(
            found == VersionedRecord { key: b"a".to_vec(), version: found.version, expires, value, head }
        );
    }
    s.done(remove(b"a"));
    s.done(remove(b"a"));
    assert_eq!(s.stored(b"a"), None);
    let left = s.catalog.stored(other, b"a").expect("the records are readable");
    assert_eq!(left.expect("the record exists").value, b"other");
}

fn versions_are_never_repeated(s: &Session<'_>) {
    let mut last = RecordVersion(0);
    // The clock may be set back.
    for at in [1, 5_000_000, 3_000_000, -7_000_000, 9_000_000] {
        s.clock.set(at);
        for _ in 0..2 {
            s.done(put(record(b"a", b"the same")));
            let version = s.stored(b"a").expect("the record exists").version;
            assert!(version > last);
            last = version;
        }
        s.done(remove(b"a"));
    }
    assert!(last.0 >= 9_000, "versions follow the clock, so that a restored backup repeats none");
}

fn an_expected_version_is_checked_in_the_commit(s: &Session<'_>) {
    let replace = |version, value: &[u8]| s.run_if(expect(b"a", version), vec![put(record(b"a", value))]);
    replace(None, b"1").expect("the record does not exist");
    let first = s.stored(b"a").map(|record| record.version);
    replace(first, b"2").expect("the record has the expected version");
    for version in [None, first] {
        let refused = replace(version, b"3").expect_err("the record has another version");
        assert_eq!(refused.kind(), ErrorKind::Conflict);
    }
    assert_eq!(s.stored(b"a").expect("the record exists").value, b"2");
    s.done(remove(b"a"));
    let refused = replace(first, b"3").expect_err("the record does not exist");
    assert_eq!(refused.kind(), ErrorKind::Conflict);
}

fn absence_is_expected_only_of_written_keys(s: &Session<'_>) {
    for ops in [Vec::new(), vec![put(record(b"b", b""))], vec![remove(b"a")]] {
        let refused = s.run_if(expect(b"a", None), ops).expect_err("the commit does not put the record");
        assert_eq!(refused.kind(), ErrorKind::Invalid);
    }
    s.run_if(expect(b"a", None), vec![put(record(b"a", b""))]).expect("the commit puts the record");
}

fn concurrent_changes_are_all_counted(s: &Session<'_>) {
    let catalog = s.catalog;
    let add_one = || loop {
        let seen = catalog.stored(TABLE, b"count").expect("the records are readable");
        let count = seen.as_ref().map_or(0, |record| record.value[0]);
        let expect = expect(b"count", seen.map(|record| record.version));
        let ops = vec![put(record(b"count", &[count + 1]))];
        let commit = Commit { at: Timestamp(0), op_id: None, expect, ops, durability: Durability::Process };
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
    assert_eq!(s.stored(b"count").expect("the record exists").value, [100]);
}

fn scans_meet_each_record_that_stays_once(s: &Session<'_>) {
    let of_user =
        |key: u8, user: u8| put(NewRecord { indexes: vec![(0, vec![user])], ..record(&[key], b"") });
    s.run((0..100).map(|key| of_user(key, key % 3)).collect()).expect("the records are stored");
    for index in [None, Some(0)] {
        let scan = RecordScan { table: TABLE, index, range: RecordRange::All };
        let mut seen = Vec::new();
        let mut last = None;
        loop {
            let page = s.catalog.stored_page(&scan, last.as_ref(), 7).expect("the records are readable");
            let Some((cursor, _)) = page.last() else { break };
            last = Some(cursor.clone());
            seen.extend(page.iter().map(|(_, record)| record.key[0]).filter(|key| key.is_multiple_of(2)));
            // Meanwhile, records with odd keys come and go, and others get new values.
            let even = (seen.len() as u8) & !1;
            let ops = vec![remove(&[even + 1]), of_user(even + 129, even % 5), of_user(even, even % 3)];
            s.run(ops).expect("the records are changed");
        }
        seen.sort_unstable();
        assert!(seen.into_iter().eq((0..100).step_by(2)), "by index {index:?}");
    }
}

fn index_keys_sort_as_bytes(s: &Session<'_>) {
    let keys: [&[u8]; 10] = [b"", b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"a\0b", b"a\x01", b"ab", b"\xff"];
    let missing: [&[u8]; 2] = [b"\0\xff", b"b"];
    for (number, key) in keys.iter().enumerate().rev() {
        s.done(put(NewRecord { indexes: vec![(0, key.to_vec())], ..record(key, &[number as u8]) }));
    }
    for index in [None, Some(0)] {
        let found = |range| -> Vec<usize> {
            let scan = RecordScan { table: TABLE, index, range };
            let page = s.catalog.stored_page(&scan, None, usize::MAX).expect("the records are readable");
            page.iter().map(|(_, record)| usize::from(record.value[0])).collect()
        };
        let expected = |is_within: &dyn Fn(&[u8]) -> bool| -> Vec<usize> {
            (0..keys.len()).filter(|number| is_within(keys[*number])).collect()
        };
        assert_eq!(found(RecordRange::All), expected(&|_| true));
        for key in keys.iter().chain(&missing).copied() {
            assert_eq!(found(RecordRange::Is(key.to_vec())), expected(&|other| other == key));
            let within = expected(&|other| other.starts_with(key));
            assert_eq!(found(RecordRange::StartsWith(key.to_vec())), within);
            assert_eq!(found(RecordRange::Below(key.to_vec())), expected(&|other| other < key));
        }
    }
}

fn unique_values_are_refused_twice(s: &Session<'_>) {
    let with_id = |key: &[u8], id: &[u8]| {
        put(NewRecord { indexes: vec![(0, b"ann".to_vec()), (1, id.to_vec())], ..record(key, b"") })
    };
    s.done(with_id(b"a", b"1"));
    s.done(with_id(b"a", b"1"));
    assert_eq!(s.refused(with_id(b"b", b"1")), ErrorKind::Exists);
    s.done(with_id(b"b", b"2"));
    s.run(vec![with_id(b"a", b"3"), with_id(b"b", b"1")])
        .expect("the first record gives its id to the other");
    let refused = s.run(vec![with_id(b"a", b"4"), with_id(b"c", b"4")]);
    assert_eq!(refused.expect_err("two records get the same id").kind(), ErrorKind::Exists);
    s.done(remove(b"b"));
    s.done(with_id(b"c", b"1"));
    let scan = RecordScan { table: TABLE, index: Some(1), range: RecordRange::All };
    let ids = s.catalog.stored_page(&scan, None, 10).expect("the records are readable");
    assert!(ids.iter().map(|(_, record)| &record.key[..]).eq([b"c", b"a"]));
}

fn commits_with_records_are_small(s: &Session<'_>) {
    let long = vec![1; RECORD_KEY_MAX_BYTES];
    let too_long = vec![1; RECORD_KEY_MAX_BYTES + 1];
    let with_keys = |count: usize, key: &[u8]| {
        let indexes = (0..count as u8).map(|index| (index, key.to_vec())).collect();
        put(NewRecord { indexes, ..record(key, b"") })
    };
    s.done(with_keys(INDEX_KEYS_MAX, &long));
    let refused = [
        with_keys(INDEX_KEYS_MAX + 1, &long),
        put(NewRecord { indexes: vec![(0, too_long.clone())], ..record(b"a", b"") }),
        put(record(&too_long, b"")),
        put(record(b"a", &vec![0; RECORD_MAX_BYTES + 1])),
    ];
    for op in refused {
        assert_eq!(s.refused(op), ErrorKind::Invalid);
    }
    let many = |from: usize, count: usize| {
        (from..from + count).map(|key| put(record(&key.to_be_bytes(), b""))).collect::<Vec<Op>>()
    };
    assert_eq!(s.run(many(0, RECORD_OPS_MAX + 1)).expect_err("too many").kind(), ErrorKind::Invalid);
    for from in (0..=RECORDS_PAGE_MAX).step_by(RECORD_OPS_MAX) {
        s.run(many(from, RECORD_OPS_MAX)).expect("the records are stored");
    }
    let scan = RecordScan { table: TABLE, index: None, range: RecordRange::All };
    let page = s.catalog.stored_page(&scan, None, usize::MAX).expect("the records are readable");
    assert_eq!(page.len(), RECORDS_PAGE_MAX);
    let alive = |count| vec![Expect::Alive(ROOT); count];
    s.run_if(alive(RECORD_EXPECTS_MAX), many(0, 1)).expect("the conditions hold");
    let refused = s.run_if(alive(RECORD_EXPECTS_MAX + 1), many(0, 1));
    assert_eq!(refused.expect_err("there are too many").kind(), ErrorKind::Invalid);
}
