//! Attributes, extended attributes and records.

use super::{Case, ROOT, Session, set_content};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_store::catalog::{
    Attrs, MAX_RECORD_BYTES, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, Op, RawTable, XattrMode,
};

pub(super) const CASES: &[Case] = &[
    ("attributes change one by one", attributes_change_one_by_one),
    (
        "versions and ctime follow changes",
        versions_and_ctime_follow_changes,
    ),
    (
        "extended attributes are bytes of any length",
        xattrs_are_bytes_of_any_length,
    ),
    (
        "extended attributes follow their mode",
        xattrs_follow_their_mode,
    ),
    (
        "records are separate for each table",
        records_are_separate_for_each_table,
    ),
];

fn xattr(node: NodeId, name: &[u8], value: Option<&[u8]>, mode: XattrMode) -> Op {
    Op::SetXattr {
        node,
        name: name.to_vec(),
        value: value.map(<[u8]>::to_vec),
        mode,
    }
}

fn attributes_change_one_by_one(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    let time = |n| Some(Timestamp(n));
    let none = Attrs::default();
    let steps = [
        Attrs {
            mode: Some(0o7777),
            ..none
        },
        Attrs {
            uid: Some(u32::MAX - 1),
            ..none
        },
        Attrs {
            gid: Some(0),
            ..none
        },
        Attrs {
            atime: time(i64::MIN),
            ..none
        },
        Attrs {
            mtime: time(i64::MAX),
            ..none
        },
        Attrs {
            btime: time(-1),
            ..none
        },
    ];
    for attrs in steps {
        let before = s.node(id);
        s.apply(Op::SetAttrs { node: id, attrs });
        let mut expected = before.clone();
        expected.mode = attrs.mode.unwrap_or(before.mode);
        expected.uid = attrs.uid.unwrap_or(before.uid);
        expected.gid = attrs.gid.unwrap_or(before.gid);
        expected.atime = attrs.atime.unwrap_or(before.atime);
        expected.mtime = attrs.mtime.unwrap_or(before.mtime);
        expected.btime = attrs.btime.unwrap_or(before.btime);
        expected.ctime = Timestamp(s.clock.get());
        expected.version = before.version + 1;
        assert_eq!(s.node(id), expected);
    }
    assert_eq!(
        s.expect_rejection(Op::SetAttrs {
            node: NodeId(999),
            attrs: none
        }),
        ErrorKind::NotFound
    );
}

fn versions_and_ctime_follow_changes(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    let mut last = s.node(id);
    let changes = [
        set_content(id, 10),
        xattr(id, b"user.a", Some(b"1"), XattrMode::Any),
        Op::Link {
            node: id,
            parent: ROOT,
            name: super::name("link"),
        },
    ];
    for op in changes {
        s.apply(op);
        let updated = s.node(id);
        assert!(updated.version > last.version && updated.ctime == Timestamp(s.clock.get()));
        last = updated;
    }
    assert_eq!((last.mtime, last.size_bytes()), (Timestamp(-5), 10));
    assert_eq!(s.counts().allocated_bytes, 10);
}

fn xattrs_are_bytes_of_any_length(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    let other = s.file(ROOT, "other");
    let lens = [0, 1, 3000, 3072, 3073, 4096, MAX_XATTR_BYTES];
    for len in lens {
        let name = format!("user.{len:05}");
        s.apply(xattr(
            id,
            name.as_bytes(),
            Some(&vec![len as u8; len]),
            XattrMode::Any,
        ));
    }
    for len in lens {
        let value = s
            .catalog
            .xattr(id, format!("user.{len:05}").as_bytes())
            .expect("attribute exists");
        assert!(value == vec![len as u8; len], "{len} bytes");
    }
    let names: Vec<Vec<u8>> = lens
        .iter()
        .map(|len| format!("user.{len:05}").into_bytes())
        .collect();
    assert_eq!(s.catalog.xattrs(id).expect("the names are readable"), names);
    assert!(
        s.catalog
            .xattrs(other)
            .expect("the names are readable")
            .is_empty()
    );
    let first_from = |from| {
        s.catalog
            .first_xattrs_from(from)
            .expect("the names are readable")
    };
    assert_eq!(
        [ROOT, id, other].map(first_from),
        [Some(id), Some(id), None]
    );
    let long = vec![0; MAX_XATTR_BYTES + 1];
    assert_eq!(
        s.expect_rejection(xattr(id, b"user.long", Some(&long), XattrMode::Any)),
        ErrorKind::Invalid
    );
    let name = [b'n'; MAX_XATTR_NAME_BYTES + 1];
    assert_eq!(
        s.expect_rejection(xattr(id, &name, Some(b"1"), XattrMode::Any)),
        ErrorKind::Invalid
    );
    s.apply(xattr(id, &name[1..], Some(b"1"), XattrMode::Any));
    assert_eq!(
        s.catalog.xattr(id, &name[1..]).expect("attribute exists"),
        b"1"
    );
}

fn xattrs_follow_their_mode(s: &Session<'_>) {
    let id = s.file(ROOT, "file");
    assert_eq!(
        s.expect_rejection(xattr(id, b"user.a", Some(b"1"), XattrMode::Replace)),
        ErrorKind::NotFound
    );
    assert_eq!(
        s.expect_rejection(xattr(id, b"user.a", None, XattrMode::Any)),
        ErrorKind::NotFound
    );
    s.apply(xattr(id, b"user.a", Some(b"1"), XattrMode::Create));
    assert_eq!(
        s.expect_rejection(xattr(id, b"user.a", Some(b"2"), XattrMode::Create)),
        ErrorKind::Exists
    );
    s.apply(xattr(id, b"user.a", Some(b"3"), XattrMode::Replace));
    assert_eq!(
        s.catalog.xattr(id, b"user.a").expect("attribute exists"),
        b"3"
    );
    s.apply(xattr(id, b"user.a", None, XattrMode::Any));
    assert_eq!(
        s.catalog
            .xattr(id, b"user.a")
            .expect_err("the attribute was removed")
            .kind(),
        ErrorKind::NotFound
    );
}

fn records_are_separate_for_each_table(s: &Session<'_>) {
    let set = |table, key: &[u8], value: Option<Vec<u8>>| Op::SetRecord {
        table,
        key: key.to_vec(),
        value,
    };
    s.apply(set(RawTable::Users, b"ann", Some(b"1".to_vec())));
    s.apply(set(RawTable::Locks, b"ann", Some(b"2".to_vec())));
    s.apply(set(
        RawTable::Users,
        b"bob",
        Some(vec![7; MAX_RECORD_BYTES]),
    ));
    assert_eq!(
        s.catalog
            .record(RawTable::Users, b"ann")
            .expect("catalog is readable"),
        Some(b"1".to_vec())
    );
    assert_eq!(
        s.catalog
            .record(RawTable::Settings, b"ann")
            .expect("catalog is readable"),
        None
    );
    let users = s
        .catalog
        .records_page(RawTable::Users, None, usize::MAX)
        .expect("the records are readable");
    assert_eq!(
        users,
        [
            (b"ann".to_vec(), b"1".to_vec()),
            (b"bob".to_vec(), vec![7; MAX_RECORD_BYTES])
        ]
    );
    let after = s
        .catalog
        .records_page(RawTable::Users, Some(b"ann"), 1)
        .expect("the records are readable");
    assert_eq!(after, users[1..]);
    s.apply(set(RawTable::Users, b"ann", None));
    assert_eq!(
        s.catalog
            .record(RawTable::Users, b"ann")
            .expect("catalog is readable"),
        None
    );
    assert_eq!(
        s.expect_rejection(set(
            RawTable::Users,
            b"x",
            Some(vec![0; MAX_RECORD_BYTES + 1])
        )),
        ErrorKind::Invalid
    );
    assert_eq!(
        s.expect_rejection(set(RawTable::Users, &[1; 256], Some(vec![0]))),
        ErrorKind::Invalid
    );
}
