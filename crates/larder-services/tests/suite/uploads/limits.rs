//! Tests that uploads are limited, expire, and are canceled when their user loses access, and that
//! they leave no records behind.

use super::{PART_BYTES, concatenate, read, send, send_part, start, upload_spec};
use crate::quota::limit_project;
use crate::support::{
    DAY, SECOND, Store, add_home_member, add_project, error_kind, log_in, operator, rename,
    services, set_role, users,
};
use larder_core::{ErrorKind, ProjectNumber, Role};
use larder_services::{Caller, HOME, NewToken, PartLayout, UploadSettings, UploadSpec, retry};
use larder_store::ProjectStore;
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use std::sync::mpsc;

/// Returns the number of upload-related records in the server's catalog and in a project's catalog.
fn record_count(store: &Store, project: ProjectNumber) -> usize {
    let catalog = store
        .projects
        .catalog(project, store.clock.now())
        .expect("the catalog opens");
    let tables = [
        (RecordTable::Uploads, ""),
        (RecordTable::UploadParts, ""),
        (RecordTable::Guards, "upload"),
    ];
    let mut count = 0;
    for (table, key_prefix) in tables {
        let range = RecordRange::StartsWith(key_prefix.as_bytes().to_vec());
        let scan = RecordScan {
            table,
            index: None,
            range,
        };
        for catalog in [&catalog, &store.catalog] {
            count += catalog
                .versioned_records_page(&scan, None, 1000)
                .expect("the records are readable")
                .len();
        }
    }
    count
}

#[test]
fn open_uploads_count_against_the_limits() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    let begin =
        |path: &str, len: usize| start(&services, &ann, &upload_spec(path, &vec![b'y'; len]));
    let per_user = UploadSettings::default().max_active_per_user;
    let started = (0..per_user).map(|number| {
        begin(&number.to_string(), 60)
            .expect("within the limit")
            .id()
    });
    let open: Vec<String> = started.collect();
    assert_eq!(error_kind(begin("more", 60)), ErrorKind::RateLimited);
    for id in &open[1..] {
        services.uploads().cancel(&ann, id).expect("it is hers");
        assert_eq!(
            error_kind(services.uploads().cancel(&ann, id)),
            ErrorKind::NotFound
        );
    }
    limit_project(&services, &project, Some(100));
    assert_eq!(error_kind(begin("more", 41)), ErrorKind::QuotaExceeded);
    begin("more", 40).expect("it fits beside the open one");
    send_part(&services, &ann, &open[0], 0, &[b'y'; 60]).expect("the part is stored");
    services.uploads().finish(&ann, &open[0]).expect("it fits");
    assert_eq!(error_kind(begin("less", 1)), ErrorKind::QuotaExceeded);
    begin("0", 60).expect("it replaces a file of the same size");
}

#[test]
fn abandoned_uploads_are_evicted_for_new_ones() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let file = vec![b'y'; 2 * PART_BYTES];
    let begin =
        |path: &str| start(&services, &ann, &upload_spec(path, &file)).map(|upload| upload.id());
    let slots = UploadSettings::default().max_active_per_user;
    // Starts an upload in every free slot, and abandons them all.
    let fill = |free: u64| -> Vec<String> {
        let started = (0..free)
            .map(|number| begin(&number.to_string()).expect("a slot is free"))
            .collect();
        assert_eq!(error_kind(begin("more")), ErrorKind::RateLimited);
        store.clock.advance(6 * 60 * SECOND);
        started
    };
    let first = fill(slots);
    send_part(&services, &ann, &first[0], 0, &file).expect("it can be resumed");
    let second = fill(slots - 1);
    for _ in 0..9 {
        fill(slots);
    }
    let exists = |id: &String| services.uploads().status(&ann, id).is_ok();
    assert!(
        exists(&first[0]) && second.iter().all(exists),
        "they were used later"
    );
    assert!(!first[1..].iter().any(exists), "they were evicted");
    assert_eq!(
        services
            .records()
            .guard("uploads/ann")
            .expect("the index lookup succeeds")
            .record
            .count,
        10 * slots
    );
    send_part(&services, &ann, &first[0], 1, &file).expect("only this part is missing");
    let finished = services
        .uploads()
        .finish(&ann, &first[0])
        .expect("the file is published");
    assert!(finished.published().is_some());
}

#[test]
fn concatenation_does_not_evict_its_partial_uploads() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let partial = UploadSpec {
        layout: PartLayout::Sequential,
        is_partial: true,
        ..upload_spec("", b"")
    };
    let slots = UploadSettings::default().max_active_per_user;
    let fill = || -> Vec<String> {
        let started = (0..slots)
            .map(|_| {
                start(&services, &ann, &partial)
                    .expect("a slot is free")
                    .id()
            })
            .collect();
        store.clock.advance(6 * 60 * SECOND);
        started
    };
    let partials = fill();
    let others: Vec<String> = (1..10).flat_map(|_| fill()).collect();
    let concatenated = retry(|| {
        services
            .uploads()
            .concatenate(&ann, upload_spec("a.bin", b""), &partials)?
            .commit()
    });
    let concatenated = concatenated.expect("all partial uploads are complete").id();
    let other = services.clone();
    let same_user = ann.clone();
    let clock = store.clock.clone();
    // Reading a large file before publishing it can take minutes.
    store.faults.before_next_commit(Box::new(move || {
        clock.advance(6 * 60 * SECOND);
        start(&other, &same_user, &partial).expect("there is room for another one");
    }));
    let finished = services
        .uploads()
        .finish(&ann, &concatenated)
        .expect("the partial uploads still exist");
    assert!(finished.published().is_some());
    let remaining_count = others
        .iter()
        .filter(|id| services.uploads().status(&ann, id).is_ok())
        .count();
    assert_eq!(
        remaining_count,
        others.len() - 2,
        "two of them were evicted"
    );
}

#[test]
fn abandoned_uploads_release_quota_for_new_ones() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "work").id;
    set_role(&services, &ann, "work", "ben", Role::Editor).expect("owners are allowed");
    rename(&services, &ben, "work (ann)", "work").expect("members are allowed");
    limit_project(&services, &project, Some(100));
    let begin = |caller: &Caller, len: usize| {
        store.clock.advance(SECOND);
        start(&services, caller, &upload_spec("film", &vec![b'y'; len])).map(|upload| upload.id())
    };
    let [small, old] = [1, 40].map(|len| begin(&ann, len).expect("it fits"));
    let recent = begin(&ben, 40).expect("it fits");
    let remaining = || {
        let all = [(&ann, &small), (&ann, &old), (&ben, &recent)];
        all.map(|(caller, id)| services.uploads().status(caller, id).is_ok())
    };
    assert_eq!(
        error_kind(begin(&ben, 30)),
        ErrorKind::QuotaExceeded,
        "all are active"
    );
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(
        error_kind(begin(&ben, 101)),
        ErrorKind::QuotaExceeded,
        "it never fits"
    );
    assert_eq!(remaining(), [true, true, true]);
    begin(&ben, 50).expect("one upload is evicted");
    assert_eq!(
        remaining(),
        [true, false, true],
        "the small one would not help"
    );
    // Simulates a client that never resumes its uploads.
    for _ in 0..3 {
        store.clock.advance(6 * 60 * SECOND);
        begin(&ann, 90).expect("the earlier uploads are evicted");
    }
}

#[test]
fn oversized_file_is_rejected_without_scanning_uploads() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").id;
    limit_project(&services, &project, Some(100));
    let begin =
        |path: &str, len: usize| start(&services, &ann, &upload_spec(path, &vec![b'y'; len]));
    let items_read_after_adding = |path: &str| {
        begin(path, 1).expect("it fits");
        let before = store.faults.items_read();
        assert_eq!(error_kind(begin("film", 200)), ErrorKind::QuotaExceeded);
        store.faults.items_read() - before
    };
    let items = ["1", "2", "3", "4", "5"].map(items_read_after_adding);
    assert!(items[4] <= items[0], "{items:?} were read");
}

#[test]
fn partial_upload_is_not_evicted_for_its_own_file() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ann = log_in(&services, "ann").expect("the password is right");
    limit_project(&services, HOME, Some(100));
    let upload = |path: &str, len: usize| {
        let project = HOME.to_owned();
        UploadSpec {
            project,
            layout: PartLayout::Sequential,
            ..upload_spec(path, &vec![b'y'; len])
        }
    };
    let partial = UploadSpec {
        is_partial: true,
        ..upload("", 60)
    };
    let partials = [start(&services, &ann, &partial).expect("it fits").id()];
    send(&services, &ann, &partials[0], 0, &[b'y'; 60]).expect("the part is stored");
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(
        error_kind(start(&services, &ann, &partial)),
        ErrorKind::QuotaExceeded,
        "the two may be concatenated"
    );

    let concatenated = retry(|| {
        services
            .uploads()
            .concatenate(&ann, upload("a.bin", 0), &partials)?
            .commit()
    });
    let concatenated = concatenated.expect("the partial upload is complete").id();
    let (sender, response) = mpsc::channel();
    let other = services.clone();
    let same_user = ann.clone();
    let clock = store.clock.clone();
    let new = upload("b.bin", 60);
    // Reading a large file before publishing it can take minutes.
    store.faults.before_next_commit(Box::new(move || {
        clock.advance(6 * 60 * SECOND);
        sender
            .send(error_kind(start(&other, &same_user, &new)))
            .expect("the test waits");
    }));
    let finished = services
        .uploads()
        .finish(&ann, &concatenated)
        .expect("the partial upload still exists");
    assert!(finished.published().is_some());
    assert_eq!(response.try_recv(), Ok(ErrorKind::QuotaExceeded));
}

#[test]
fn part_in_flight_keeps_its_upload_active() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let begin =
        |path: &str| start(&services, &ann, &upload_spec(path, b"hello")).map(|upload| upload.id());
    let slots = UploadSettings::default().max_active_per_user;
    let slow = (0..slots).map(|number| {
        let id = begin(&number.to_string()).expect("a slot is free");
        services
            .uploads()
            .begin_part(&ann, &id, 0)
            .expect("the part begins")
    });
    let mut slow: Vec<_> = slow.collect();
    store.clock.advance(6 * 60 * SECOND);
    assert_eq!(error_kind(begin("more")), ErrorKind::RateLimited);
    drop(slow.pop());
    begin("more").expect("one client has disconnected");
}

#[test]
fn unpublishable_concatenations_are_limited() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let new = UploadSpec {
        layout: PartLayout::Sequential,
        is_partial: true,
        ..upload_spec("", b"")
    };
    let partials = [start(&services, &ann, &new).expect("she has access").id()];
    // Publishing fails, because there is no such version.
    let join = |number: u64| {
        let new = UploadSpec {
            if_version: Some(9),
            ..upload_spec(&number.to_string(), b"")
        };
        concatenate(&services, &ann, &new, &partials).expect_err("it cannot be published")
    };
    let slots = 2 * UploadSettings::default().max_active_per_user;
    assert!((1..slots).all(|number| join(number).kind() == ErrorKind::Conflict));
    let rejected = join(slots);
    assert_eq!(rejected.kind(), ErrorKind::RateLimited);
    let named = rejected
        .message()
        .split([' ', ':'])
        .find(|word| larder_core::uuid::decode(word).is_some());
    services
        .uploads()
        .cancel(&ann, named.expect("the id of an upload"))
        .expect("it is hers");
}

#[test]
fn upload_is_kept_for_a_week_after_its_last_part() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "work").number;
    let file = vec![b'y'; 2 * PART_BYTES];
    let id = start(&services, &ann, &upload_spec("a.bin", &file))
        .expect("she has access")
        .id();
    let sweep_after = |days| {
        store.clock.advance(days * DAY);
        services.sweep().expect("nothing fails");
    };
    sweep_after(4);
    send_part(&services, &ann, &id, 0, &file).expect("the part is stored");
    sweep_after(6);
    assert_eq!(
        services
            .uploads()
            .status(&ann, &id)
            .expect("it is there")
            .received_bytes,
        PART_BYTES as u64
    );
    store.clock.advance(2 * DAY);
    assert!(
        services
            .uploads()
            .list_open(&ann, None, 9)
            .expect("the uploads are readable")
            .items
            .is_empty()
    );
    services
        .uploads()
        .renew(&ann, &id, None)
        .expect("it has expired, but has not been swept");
    sweep_after(6);
    assert_eq!(
        services
            .uploads()
            .status(&ann, &id)
            .expect("it is there")
            .received_bytes,
        PART_BYTES as u64
    );
    sweep_after(2);
    assert_eq!(
        error_kind(services.uploads().status(&ann, &id)),
        ErrorKind::NotFound
    );
    assert_eq!(record_count(&store, project), 0);

    let id = start(&services, &ann, &upload_spec("a.bin", b"hello"))
        .expect("she has access")
        .id();
    send_part(&services, &ann, &id, 0, b"hello").expect("the part is stored");
    services
        .uploads()
        .finish(&ann, &id)
        .expect("the file is published");
    assert_eq!(
        record_count(&store, project),
        1,
        "only the record for retried requests remains"
    );
    sweep_after(2);
    assert_eq!(record_count(&store, project), 0);
    assert_eq!(read(&services, &ann, "a.bin"), (b"hello".to_vec(), 1));
}

#[test]
fn uploads_stop_when_their_user_loses_access() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let work = add_project(&services, &ann, "work");
    let project = work.number;
    let new = upload_spec("a.txt", b"hello");
    let join = || {
        set_role(&services, &ann, "work", "ben", Role::Editor).expect("owners are allowed");
        rename(&services, &ben, &work.id, "work").expect("members are allowed");
    };
    let begin = |caller: &Caller| {
        let id = start(&services, caller, &new)
            .expect("editors are allowed")
            .id();
        let mut writer = services
            .uploads()
            .begin_part(caller, &id, 0)
            .expect("the part begins");
        writer.write(b"hello").expect("it is the only one");
        (id, writer)
    };
    join();
    let (id, writer) = begin(&ben);
    assert_eq!(
        error_kind(services.uploads().status(&ann, &id)),
        ErrorKind::NotFound,
        "it is not hers"
    );
    services
        .members()
        .remove(&ann, "work", "ben")
        .expect("owners are allowed");
    assert_eq!(error_kind(writer.store()), ErrorKind::NotFound);
    assert_eq!(record_count(&store, project), 0);

    join();
    let (id, writer) = begin(&ben);
    set_role(&services, &ann, "work", "ben", Role::Viewer).expect("owners are allowed");
    assert_eq!(error_kind(writer.store()), ErrorKind::Denied);
    services.uploads().cancel(&ben, &id).expect("it is his");

    let created = retry(|| {
        services
            .tokens()
            .create(&ann, NewToken::device("laptop"))?
            .commit()
    });
    let (token, secret) = created.expect("the token is created");
    let device = services
        .callers()
        .token_caller(&secret)
        .expect("the record is readable")
        .expect("the token is known");
    let (id, writer) = begin(&device);
    services
        .tokens()
        .remove(&ann, &token.id)
        .expect("it is hers");
    assert_eq!(error_kind(writer.store()), ErrorKind::Denied);
    assert_eq!(
        error_kind(services.uploads().finish(&device, &id)),
        ErrorKind::Denied
    );
    services.uploads().cancel(&ann, &id).expect("it is hers");

    join();
    drop(begin(&ben));
    services
        .remove_user(&operator(), "ben")
        .expect("admins are allowed");
    assert_eq!(record_count(&store, project), 0);
}
