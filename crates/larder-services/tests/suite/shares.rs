//! Tests share links: what they give access to and for how long, and who may create and remove
//! them.

mod contents;

use crate::support::{
    DAY, PASSWORD, SECOND, Store, add_home_member, add_project, error_kind, log_in, operator,
    services, set_role, user, users, write,
};
use larder_core::{DrivePath, ErrorCode, ErrorKind, Name, NodeId, Result, Role, Timestamp};
use larder_drive::{Actor, Drive, Frontend, WriteTarget};
use larder_rest_proto::time::rfc3339;
use larder_services::{
    Caller, NewShare, NewToken, ProjectAction, ProjectRecord, Scopes, ServerRole, Services,
    ShareKind, ShareLink, ShareTarget, ShareUpdate, UserChange, retry,
};
use larder_store::catalog::{RecordTable, Unlink};
use larder_store::{Durability, Op};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Ann's project, with the files `a` and `b`.
struct Fixture {
    services: Arc<Services>,
    store: Store,
    ann: Caller,
    project: String,
    drive: Arc<Drive>,
}

fn fixture() -> Fixture {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "photos").id;
    let drive = write_files(&services, &ann, &project);
    Fixture {
        services,
        store,
        ann,
        project,
        drive,
    }
}

fn actor() -> Actor {
    Actor::new(Frontend::Dav, 0, 0, "ann")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns a request for a link without limits.
fn new_share(path: &str) -> NewShare {
    NewShare {
        path: path.to_owned(),
        ..NewShare::default()
    }
}

fn create_link(
    services: &Services,
    caller: &Caller,
    project: &str,
    new_share: &NewShare,
) -> Result<(ShareLink, String)> {
    retry(|| {
        services
            .shares()
            .create(caller, project, new_share)?
            .commit()
    })
}

fn open(services: &Services, secret: &str) -> Result<ShareTarget> {
    services
        .shares()
        .open(&services.shares().find_by_secret(secret)?)
}

/// Writes the files `a` and `b` to a project and returns its drive.
fn write_files(services: &Services, caller: &Caller, project: &str) -> Arc<Drive> {
    let drive = services
        .access()
        .open_project(caller, project, ProjectAction::Write)
        .expect("the project opens")
        .drive;
    for name in ["a", "b"] {
        write(&drive, name, 5).expect("the file is written");
    }
    drive
}

/// Adds a file through an upload link and returns the file's name.
fn add_file(
    services: &Services,
    link: &ShareLink,
    drive: &Arc<Drive>,
    content: &[u8],
) -> Result<Name> {
    let mut upload = drive.upload();
    upload.write(content)?;
    let name = Name::new("empty")?;
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name,
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    services.shares().publish_upload(
        link,
        upload.finalize()?,
        &Actor::new(Frontend::Dav, 0, 0, "link"),
        target,
    )
}

fn count(services: &Services, caller: &Caller, project: &str) -> usize {
    services
        .shares()
        .list(caller, project, None, 1000)
        .expect("the links are readable")
        .items
        .len()
}

#[test]
fn link_follows_its_file_until_it_is_deleted() {
    let Fixture {
        services,
        store,
        ann,
        project,
        drive,
    } = fixture();
    let (link, secret) =
        create_link(&services, &ann, &project, &new_share("a")).expect("the link is created");
    assert_eq!(
        open(&services, &secret)
            .expect("it is there")
            .name
            .to_string(),
        "a"
    );

    let named = |name: &str| (NodeId::ROOT, Name::new(name).expect("the name is valid"));
    drive
        .rename(&actor(), named("a"), named("c"))
        .expect("the file is renamed");
    write(&drive, "a", 9).expect("another file has the old name");
    let opened = open(&services, &secret).expect("it is there");
    assert_eq!(
        (opened.name.to_string(), opened.node.size_bytes()),
        ("c".to_owned(), 5)
    );
    let listed = services
        .shares()
        .list(&ann, &project, None, 10)
        .expect("the links are readable")
        .items;
    assert_eq!(listed[0].path.as_deref(), Some("c"));

    // Within a minute, these three steps would count as a save.
    store.clock.advance(61 * SECOND);
    drive
        .remove(&actor(), NodeId::ROOT, &named("c").1, Unlink::File)
        .expect("the file is deleted");
    assert_eq!(error_kind(open(&services, &secret)), ErrorKind::NotFound);
    let listed = services
        .shares()
        .list(&ann, &project, None, 10)
        .expect("the links are readable")
        .items;
    assert!(listed[0].path.is_none() && listed[0].id == link.id);

    let (_, project_secret) =
        create_link(&services, &ann, &project, &new_share("")).expect("the link is created");
    assert_eq!(
        open(&services, &project_secret)
            .expect("the project opens")
            .name
            .to_string(),
        "photos"
    );
    for (path, kind, error) in [
        ("none", ShareKind::Read, ErrorKind::NotFound),
        ("b", ShareKind::Upload, ErrorKind::Invalid),
    ] {
        let new_share = NewShare {
            kind: Some(kind),
            ..new_share(path)
        };
        assert_eq!(
            error_kind(create_link(&services, &ann, &project, &new_share)),
            error,
            "{path}"
        );
    }
}

#[test]
fn link_works_only_while_its_creator_may_share() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "photos").id;
    write_files(&services, &ann, &project);
    let change =
        |role| set_role(&services, &ann, &project, "ben", role).expect("the role is changed");
    change(Role::Viewer);
    assert_eq!(
        error_kind(create_link(&services, &ben, &project, &new_share("a"))),
        ErrorKind::Denied
    );
    change(Role::Editor);
    let (link, secret) =
        create_link(&services, &ben, &project, &new_share("a")).expect("the link is created");
    let works = || open(&services, &secret).is_ok() && services.shares().is_still_valid(&link);
    assert!(works());

    change(Role::Viewer);
    assert!(!works());
    change(Role::Editor);
    assert!(works());
    let disable = |is_disabled| {
        let change = UserChange {
            disabled: Some(is_disabled),
            ..UserChange::default()
        };
        let current = services.records().user("ben").expect("the user exists");
        services
            .accounts()
            .change(&operator(), &current, change)
            .expect("the user is changed");
    };
    disable(true);
    assert!(!works());
    disable(false);
    assert!(works());
    services
        .projects()
        .delete(&ann, &project)
        .expect("the project is deleted");
    assert!(!works());
    services
        .projects()
        .restore(&ann, &project)
        .expect("the project is restored");
    assert!(works());

    // Earlier links are not revived for a member who rejoins, or for a new user with the same name.
    services
        .members()
        .remove(&ann, &project, "ben")
        .expect("the member is removed");
    change(Role::Editor);
    assert!(!works() && count(&services, &ann, &project) == 0);
    let (_, secret) =
        create_link(&services, &ben, &project, &new_share("a")).expect("the link is created");
    services
        .remove_user(&operator(), "ben")
        .expect("the user is removed");
    let again = services
        .accounts()
        .add(&operator(), user("ben", ServerRole::User, None));
    again
        .and_then(|added| added.commit())
        .expect("the name is free");
    change(Role::Editor);
    assert_eq!(error_kind(open(&services, &secret)), ErrorKind::NotFound);
}

#[test]
fn members_remove_their_own_links_and_owners_remove_any() {
    let (services, _) = services();
    let [ann, ben, cat] = users(&services, ["ann", "ben", "cat"]);
    let project = add_project(&services, &ann, "photos").id;
    let other = add_project(&services, &cat, "films").id;
    write_files(&services, &ann, &project);
    for name in ["ben", "cat"] {
        set_role(&services, &ann, &project, name, Role::Editor).expect("the member is added");
    }
    let create_link = |caller: &Caller| {
        create_link(&services, caller, &project, &new_share("a"))
            .expect("the link is created")
            .0
            .id
    };
    let links = [&ann, &ben, &ben].map(create_link);
    let remove =
        |caller: &Caller, project: &str, id: &str| services.shares().remove(caller, project, id);
    assert_eq!(
        error_kind(remove(&cat, &project, &links[1])),
        ErrorKind::Denied
    );
    assert_eq!(
        error_kind(remove(&cat, &other, &links[1])),
        ErrorKind::NotFound,
        "it belongs to another project"
    );
    remove(&ben, &project, &links[1]).expect("it is ben's");
    remove(&ann, &project, &links[2]).expect("ann is an owner");
    assert_eq!(
        error_kind(remove(&ann, &project, &links[2])),
        ErrorKind::NotFound
    );
    assert_eq!(count(&services, &cat, &project), 1);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn expired_links_do_not_count_toward_the_limit() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let ProjectRecord {
        id: project,
        number,
        ..
    } = add_project(&services, &ann, "photos");
    write_files(&services, &ann, &project);
    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let short = NewShare {
        expires: Some(Some(rfc3339(minute))),
        ..new_share("a")
    };
    let (_, secret) = create_link(&services, &ann, &project, &short).expect("the link is created");
    for _ in 1..1000 {
        create_link(&services, &ann, &project, &new_share("a")).expect("the link is created");
    }
    assert_eq!(
        error_kind(create_link(&services, &ann, &project, &new_share("a"))),
        ErrorKind::Denied
    );
    store.clock.advance(61 * SECOND);
    assert_eq!(
        (
            error_kind(open(&services, &secret)),
            count(&services, &ann, &project)
        ),
        (ErrorKind::NotFound, 999)
    );
    assert_eq!(
        error_kind(create_link(&services, &ann, &project, &short)),
        ErrorKind::Invalid,
        "its expiry is in the past"
    );
    create_link(&services, &ann, &project, &new_share("a")).expect("one link has expired");

    let stored_count = || {
        services
            .records()
            .guard(&format!("shares/{number}"))
            .expect("the index lookup succeeds")
            .record
            .count
    };
    assert_eq!(stored_count(), 1000);
    services
        .projects()
        .delete(&ann, &project)
        .expect("the project is deleted");
    store.clock.advance(31 * DAY);
    services.sweep().expect("nothing fails");
    assert_eq!(stored_count(), 0);
}

#[test]
fn parcel_file_is_deleted_with_its_link() {
    let Fixture {
        services,
        store,
        ann,
        project,
        drive,
    } = fixture();
    let parcel = |path| {
        create_link(
            &services,
            &ann,
            &project,
            &NewShare {
                parcel: Some(true),
                ..new_share(path)
            },
        )
    };
    let exists = |path| {
        drive
            .resolve(&DrivePath::parse(path).expect("the path is valid"))
            .is_ok()
    };
    let remove_expired = || {
        services
            .shares()
            .remove_expired()
            .expect("nothing fails")
            .map(|wait| wait.as_secs())
    };
    assert_eq!(error_kind(parcel("")), ErrorKind::Invalid, "a folder");
    write(&drive, "c", 5).expect("the file is written");
    let [(first, _), (_, late), _] =
        ["a", "b", "c"].map(|path| parcel(path).expect("the link is created"));
    assert_eq!(remove_expired(), Some(3600));

    // While an application may still be reading the file, the file is deleted but not purged.
    let pin = drive.commits().pin_snapshot();
    store.clock.advance(SECOND);
    services
        .shares()
        .remove(&ann, &project, &first.id)
        .expect("the link is revoked");
    assert_eq!(
        (
            remove_expired(),
            exists("a"),
            count(&services, &ann, &project)
        ),
        (Some(0), false, 2)
    );
    drop(pin);
    assert_eq!(remove_expired(), Some(3599));

    write(&drive, "c", 6).expect("the file is changed");
    store.clock.advance(3600 * SECOND);
    assert_eq!(
        (remove_expired(), error_kind(open(&services, &late))),
        (None, ErrorKind::NotFound)
    );
    assert_eq!(error_kind(parcel("c")), ErrorKind::Invalid, "an old file");
    assert_eq!(
        ["b", "c"].map(exists),
        [false, true],
        "a file that a user has changed stays"
    );
    assert!(
        drive
            .history()
            .all_deleted(None, 10)
            .expect("the history is readable")
            .entries
            .is_empty()
    );
}

#[test]
fn the_parcel_of_an_editor_can_be_restored() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "photos").id;
    let drive = write_files(&services, &ann, &project);
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("the member is added");
    create_link(
        &services,
        &ben,
        &project,
        &NewShare {
            parcel: Some(true),
            ..new_share("a")
        },
    )
    .expect("the link is created");
    store.clock.advance(3601 * SECOND);
    assert_eq!(
        services.shares().remove_expired().expect("nothing fails"),
        None
    );
    assert_eq!(
        drive
            .history()
            .all_deleted(None, 10)
            .expect("the history is readable")
            .entries
            .len(),
        1
    );
}

#[test]
fn download_limit_holds_under_concurrency() {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let limited = NewShare {
        downloads: Some(5),
        ..new_share("a")
    };
    let (link, _) = create_link(&services, &ann, &project, &limited).expect("the link is created");
    let counted: usize = std::thread::scope(|scope| {
        let download = |client: u8| {
            (0..3)
                .filter(|file| {
                    services
                        .shares()
                        .count_download(&link, &[client, *file])
                        .expect("the index lookup succeeds")
                })
                .count()
        };
        let clients: Vec<_> = (0..4)
            .map(|client| scope.spawn(move || download(client)))
            .collect();
        clients
            .into_iter()
            .map(|client| client.join().expect("no panic"))
            .sum()
    });
    assert_eq!(counted, 5);
    let no_limit = ShareUpdate {
        downloads: Some(None),
        ..ShareUpdate::default()
    };
    services
        .shares()
        .change(&ann, &project, &link.id, &no_limit)
        .expect("the link is changed");
    assert!(
        services
            .shares()
            .count_download(&link, b"running")
            .expect("it is readable"),
        "a running download continues"
    );
    let (unlimited, _) =
        create_link(&services, &ann, &project, &new_share("a")).expect("the link is created");
    assert!((0..9).all(|client| {
        services
            .shares()
            .count_download(&unlimited, &[client])
            .expect("the record is readable")
    }));
    let none = NewShare {
        downloads: Some(0),
        ..new_share("a")
    };
    assert_eq!(
        error_kind(create_link(&services, &ann, &project, &none)),
        ErrorKind::Invalid
    );
}

#[test]
fn a_counted_download_goes_on_for_a_day_even_after_a_restart() -> Result<()> {
    let Fixture {
        services,
        store,
        ann,
        project,
        ..
    } = fixture();
    let limited = NewShare {
        downloads: Some(1),
        ..new_share("a")
    };
    let (link, _) = create_link(&services, &ann, &project, &limited)?;
    std::thread::scope(|scope| {
        for _range in 0..8 {
            scope.spawn(|| {
                let counted = services.shares().count_download(&link, b"ben");
                assert!(counted.expect("the records are readable"));
            });
        }
    });

    drop(services);
    let services = store.open()?;
    let shares = services.shares();
    assert!(shares.is_counted(&link, b"ben")? && shares.count_download(&link, b"ben")?);
    assert!(!shares.is_counted(&link, b"vic")? && !shares.count_download(&link, b"vic")?);

    store.clock.advance(DAY + SECOND);
    assert!(!shares.is_counted(&link, b"ben")? && !shares.count_download(&link, b"ben")?);
    Ok(())
}

#[test]
fn upload_link_enforces_its_file_limit() {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let limited = NewShare {
        kind: Some(ShareKind::Upload),
        files: Some(5),
        ..new_share("")
    };
    let (link, secret) =
        create_link(&services, &ann, &project, &limited).expect("the link is created");
    let is_full = || {
        open(&services, &secret)
            .expect("it is there")
            .upload_bytes_left
            == 0
    };
    assert!(!is_full());
    let added: usize = std::thread::scope(|scope| {
        let add = || {
            (0..3)
                .filter(|_| add_file(&services, &link, &drive, b"").is_ok())
                .count()
        };
        let clients: Vec<_> = (0..4).map(|_| scope.spawn(add)).collect();
        clients
            .into_iter()
            .map(|client| client.join().expect("no panic"))
            .sum()
    });
    assert_eq!((added, is_full()), (5, true));
    assert_eq!(
        error_kind(add_file(&services, &link, &drive, b"")),
        ErrorKind::Denied
    );
    drive
        .resolve(&DrivePath::parse("empty (5)").expect("it is valid"))
        .expect("the last file is there");

    let counter_record = || {
        drive.catalog().versioned_record(
            RecordTable::Guards,
            format!("link-files/{}", link.id).as_bytes(),
        )
    };
    assert!(counter_record().expect("the record is readable").is_some());
    services
        .shares()
        .remove(&ann, &project, &link.id)
        .expect("the link is removed");
    assert!(counter_record().expect("the record is readable").is_none());
    for (kind, max_files) in [(ShareKind::Upload, 0), (ShareKind::Read, 5)] {
        let wrong = NewShare {
            kind: Some(kind),
            files: Some(max_files),
            ..new_share("")
        };
        assert_eq!(
            error_kind(create_link(&services, &ann, &project, &wrong)),
            ErrorKind::Invalid
        );
    }
}

#[test]
fn every_upload_link_has_a_byte_limit() {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let (link, secret) =
        create_link(&services, &ann, &project, &new_share("")).expect("the link is created");
    let change = |change| {
        services
            .shares()
            .change(&ann, &project, &link.id, &change)
            .expect("it is changed")
    };
    let bytes_left = || {
        open(&services, &secret)
            .expect("it is there")
            .upload_bytes_left
    };
    assert_eq!(bytes_left(), 0);
    // The link has no stored limit, so the default applies.
    change(ShareUpdate {
        kind: Some(ShareKind::Upload),
        ..ShareUpdate::default()
    });
    assert_eq!(bytes_left(), 10 << 30);

    change(ShareUpdate {
        upload_bytes: Some(10),
        ..ShareUpdate::default()
    });
    let link = services
        .shares()
        .find_by_secret(&secret)
        .expect("it still opens");
    let add = |content: &[u8]| add_file(&services, &link, &drive, content);
    add(b"123456").expect("the file fits");
    assert_eq!(
        (error_kind(add(b"12345")), bytes_left()),
        (ErrorKind::TooLarge, 4)
    );
    add(b"1234").expect("the file fits");
    assert_eq!(bytes_left(), 0);
}

#[test]
fn unpublished_uploads_use_up_a_link_too() {
    let (services, _) = services();
    let [ann] = users(&services, ["ann"]);
    let project = add_project(&services, &ann, "photos").id;
    let limited = NewShare {
        kind: Some(ShareKind::Upload),
        upload_bytes: Some(10),
        ..new_share("")
    };
    let (link, secret) =
        create_link(&services, &ann, &project, &limited).expect("the link is created");
    let receive = |bytes| {
        let fits = services.shares().count_received(&link, bytes);
        (
            fits,
            open(&services, &secret)
                .expect("it is there")
                .upload_bytes_left,
        )
    };
    assert_eq!(
        [10, 10, 6, 5, 4].map(receive),
        [(true, 10), (true, 10), (true, 4), (false, 4), (true, 0)]
    );
    let raised = ShareUpdate {
        upload_bytes: Some(20),
        ..ShareUpdate::default()
    };
    services
        .shares()
        .change(&ann, &project, &link.id, &raised)
        .expect("it is changed");
    assert_eq!(
        open(&services, &secret)
            .expect("it is there")
            .upload_bytes_left,
        20
    );
}

#[test]
fn update_cannot_make_a_parcel_work_twice() {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let parcel = NewShare {
        parcel: Some(true),
        ..new_share("a")
    };
    let (link, _) = create_link(&services, &ann, &project, &parcel).expect("the link is created");
    let rejection =
        |change| error_kind(services.shares().change(&ann, &project, &link.id, &change));
    for downloads in [Some(2), None] {
        let more = ShareUpdate {
            downloads: Some(downloads),
            ..ShareUpdate::default()
        };
        assert_eq!(rejection(more), ErrorKind::Invalid);
    }
    services
        .shares()
        .remove(&ann, &project, &link.id)
        .expect("the link is revoked");
    assert_eq!(
        rejection(ShareUpdate {
            expires: Some(None),
            ..ShareUpdate::default()
        }),
        ErrorKind::NotFound
    );
}

#[test]
fn link_password_is_stored_only_as_a_hash() {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let protected = NewShare {
        password: Some(PASSWORD.to_owned()),
        ..new_share("a")
    };
    let (link, secret) =
        create_link(&services, &ann, &project, &protected).expect("the link is created");
    let text = serde_json::to_string(&link).expect("a record serializes to JSON");
    assert!(
        !text.contains(PASSWORD) && !text.contains(&secret),
        "{text}"
    );
    let opens = |password| {
        services
            .shares()
            .check_password(&link, password)
            .expect("the hash is valid")
    };
    assert!(opens(PASSWORD) && !opens("another one") && !opens(""));
    for password in ["short", "password", "Ann-73519"] {
        let weak = NewShare {
            password: Some(password.to_owned()),
            ..new_share("a")
        };
        assert_eq!(
            error_kind(create_link(&services, &ann, &project, &weak)),
            ErrorKind::Invalid
        );
    }
}

#[test]
fn creator_can_update_a_link_and_read_its_secret() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let project = add_project(&services, &ann, "photos").id;
    add_project(&services, &ann, "films");
    write_files(&services, &ann, &project);
    set_role(&services, &ann, &project, "ben", Role::Editor).expect("the member is added");
    let (link, secret) =
        create_link(&services, &ben, &project, &new_share("")).expect("the link is created");
    let secret_for = |caller: &Caller| {
        services
            .shares()
            .find(caller, &project, &link.id)
            .expect("the link is there")
            .link
    };
    assert_eq!(
        (secret_for(&ben), secret_for(&ann)),
        (Some(format!("/s/{secret}")), None)
    );
    let own = services
        .shares()
        .list_own(&ben, None, 10)
        .expect("the links are readable")
        .items;
    assert_eq!(
        (own.len(), own[0].project.as_str(), own[0].is_folder),
        (1, project.as_str(), true)
    );
    assert_eq!(
        ["ben", "ann"].map(|user| services.shares().count_created_by(user).ok()),
        [Some(1), Some(0)]
    );
    assert!(
        services
            .shares()
            .list_own(&ann, None, 10)
            .expect("the links are readable")
            .items
            .is_empty()
    );

    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let change = |caller: &Caller, change: ShareUpdate| {
        services
            .shares()
            .change(caller, &project, &link.id, &change)
    };
    let limited = ShareUpdate {
        kind: Some(ShareKind::Both),
        expires: Some(Some(rfc3339(minute))),
        password: Some(Some(PASSWORD.to_owned())),
        files: Some(5),
        ..ShareUpdate::default()
    };
    change(&ben, limited).expect("the link is changed");
    let changed = services
        .shares()
        .find_by_secret(&secret)
        .expect("it still opens");
    assert_eq!(
        (changed.kind, changed.expires, changed.max_uploads),
        (ShareKind::Both, Some(minute), Some(5))
    );
    assert!(
        services
            .shares()
            .check_password(&changed, PASSWORD)
            .expect("the hash is valid")
    );
    let wrong = ShareUpdate {
        kind: Some(ShareKind::Read),
        files: Some(5),
        ..ShareUpdate::default()
    };
    assert_eq!(error_kind(change(&ben, wrong)), ErrorKind::Invalid);
    let unlimited = ShareUpdate {
        kind: Some(ShareKind::Read),
        expires: Some(None),
        password: Some(None),
        ..ShareUpdate::default()
    };
    change(&ann, unlimited).expect("ann is an owner");
    let changed = services
        .shares()
        .find_by_secret(&secret)
        .expect("it still opens");
    assert!(
        changed.expires.is_none()
            && changed.password_hash.is_none()
            && changed.max_uploads.is_none()
    );
}

#[test]
fn visits_of_a_link_are_counted_once_a_minute() {
    let Fixture {
        services,
        store,
        ann,
        project,
        ..
    } = fixture();
    let (link, _) =
        create_link(&services, &ann, &project, &new_share("a")).expect("the link is created");
    let visits = || {
        services
            .shares()
            .find(&ann, &project, &link.id)
            .expect("the link is there")
    };
    assert_eq!((visits().opened, visits().last_opened_at), (0, None));
    let access = services.records().access_version();
    for client in ["192.0.2.1", "192.0.2.1", "192.0.2.2"] {
        services
            .shares()
            .record_visit(&link, client.parse().expect("the address is valid"));
    }
    store.clock.advance(61 * SECOND);
    services
        .shares()
        .record_visit(&link, "192.0.2.1".parse().expect("the address is valid"));
    let current = visits();
    assert_eq!(
        (current.opened, current.last_opened_at),
        (3, Some(rfc3339(store.clock.now())))
    );
    assert_eq!(
        services.records().access_version(),
        access,
        "the access cache stays valid"
    );

    services
        .shares()
        .remove(&ann, &project, &link.id)
        .expect("the link is removed");
    services
        .shares()
        .record_visit(&link, "192.0.2.3".parse().expect("the address is valid"));
    let leftover = store
        .catalog
        .versioned_record(RecordTable::LastUses, &link.key)
        .expect("the record is readable");
    assert!(leftover.is_none());
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn links_with_long_paths_are_listed_in_short_pages() {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let name = Name::new("x".repeat(250)).expect("the name is valid");
    let create_subfolder = |folder, _| {
        drive
            .make_folder(&actor(), folder, name.clone(), 0o755)
            .expect("the folder is created")
            .id
    };
    let path = drive
        .path_of((0..300).fold(NodeId::ROOT, create_subfolder))
        .expect("the folder has a path");
    let deep = NewShare {
        path: path.to_text(),
        ..new_share("")
    };
    for _ in 0..3 {
        create_link(&services, &ann, &project, &deep).expect("the link is created");
    }
    let mut sizes = Vec::new();
    let mut after = None;
    loop {
        let page = services
            .shares()
            .list(&ann, &project, after.as_ref(), 10)
            .expect("the links are readable");
        if page.next.is_none() {
            break;
        }
        sizes.push(page.items.len());
        after = page.next;
    }
    assert_eq!(sizes, [1, 1, 1]);
}

#[test]
fn link_does_not_open_a_purged_file() {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let top = drive
        .make_folder(&actor(), NodeId::ROOT, name("top"), 0o755)
        .expect("the folder is created")
        .id;
    let from = (NodeId::ROOT, name("a"));
    drive
        .rename(&actor(), from, (top, name("x")))
        .expect("the file is moved");
    let node = drive.lookup(top, &name("x")).expect("the file is there").id;
    let link = Op::Link {
        node,
        parent: top,
        name: name("y"),
    };
    drive
        .commit(&actor(), Vec::new(), vec![link], Durability::Process)
        .expect("the file has two names");
    let (_, secret) =
        create_link(&services, &ann, &project, &new_share("top/x")).expect("the link is created");
    assert!(open(&services, &secret).is_ok());
    drive
        .remove(&actor(), NodeId::ROOT, &name("top"), Unlink::Tree)
        .expect("the folder is deleted");
    let root = DrivePath::parse("").expect("the path is valid");
    let deleted = drive
        .history()
        .deleted_in(&root, None, 10)
        .expect("the folder is readable")
        .entries;
    drive
        .history()
        .purge_deleted(&actor(), &deleted[0].deletion)
        .expect("the folder is purged");
    assert_eq!(error_kind(open(&services, &secret)), ErrorKind::NotFound);
}

#[test]
fn links_into_a_desktop_trash_open_nothing() {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let [file, whole] = ["a", ""].map(|path| {
        create_link(&services, &ann, &project, &new_share(path))
            .expect("it exists")
            .1
    });
    let trash = drive
        .make_folder(&actor(), NodeId::ROOT, name(".Trash-1000"), 0o700)
        .expect("it is new");
    drive
        .rename(&actor(), (NodeId::ROOT, name("a")), (trash.id, name("a")))
        .expect("the file is moved");
    let (_, secret) =
        create_link(&services, &ann, &project, &new_share(".Trash-1000")).expect("it exists");
    assert_eq!(error_kind(open(&services, &secret)), ErrorKind::NotFound);
    assert_eq!(error_kind(open(&services, &file)), ErrorKind::NotFound);
    let shared = open(&services, &whole).expect("the project opens").drive;
    assert_eq!(
        error_kind(shared.lookup(trash.id, &name("a"))),
        ErrorKind::NotFound
    );
    assert_eq!(
        shared
            .tree()
            .total_bytes(NodeId::ROOT, 9)
            .expect("it is listed"),
        Some(5)
    );
}

#[test]
fn links_have_a_budget_for_offloaded_files() {
    let (services, store) = services();
    add_home_member(&services, "ann", Role::Owner);
    let ann = log_in(&services, "ann").expect("the password is right");
    let drive = write_files(&services, &ann, "home");
    write(&drive, "film", 2 << 20).expect("the file is written");
    let file = drive
        .resolve(&DrivePath::from(vec![name("a")]))
        .expect("the file exists");
    let [link, other] = [(); 2].map(|()| {
        create_link(&services, &ann, "home", &new_share("/"))
            .expect("ann may share")
            .1
    });
    let visit = |secret: &str| {
        open(&services, secret)
            .and_then(|target| target.drive.reader(&file))
            .expect("the link works")
    };
    let set_offloaded = |is_set| {
        store
            .chunk_faults
            .is_offloaded
            .store(is_set, Ordering::Relaxed)
    };
    visit(&link).read(0, 5).expect("local files are free");

    // A small chunk costs 1 MiB. Read-ahead pays for it once, whether or not the visitor stays to
    // read it.
    set_offloaded(true);
    visit(&link).read_ahead(0..5);
    let reader = visit(&link);
    reader.read_ahead(0..5);
    reader.read_ahead(0..5);
    let reads = (0..200_000)
        .take_while(|_| reader.stream(0, 5).is_ok())
        .count();
    assert_eq!(reads, 100 * 1024 + 5 * 2 - 1);
    let error = visit(&link).read(0, 5).expect_err("the budget is used up");
    assert_eq!(
        (error.kind(), error.code()),
        (ErrorKind::RateLimited, ErrorCode::LinkTrafficLimit)
    );

    visit(&other)
        .read(0, 5)
        .expect("each link has its own budget");
    drive
        .reader(&file)
        .and_then(|reader| reader.read(0, 5))
        .expect("members are not affected");
    set_offloaded(false);
    visit(&link)
        .read(0, 5)
        .expect("local files are still served");
    set_offloaded(true);

    write(&drive, "new", 1 << 20).expect("the file is written");
    store.clock.advance(DAY);
    assert_eq!(
        (0..10).take_while(|_| reader.stream(0, 5).is_ok()).count(),
        5,
        "new files add to the budget"
    );
    store.clock.jump(30 * DAY);
    assert_eq!(error_kind(reader.read(0, 5)), ErrorKind::RateLimited);
    store.clock.advance(29 * DAY);
    reader.read(0, 5).expect("a new period has started");
}

#[test]
fn every_member_sees_the_links_that_reach_a_path_but_not_their_secrets() -> Result<()> {
    let Fixture {
        services,
        ann,
        project,
        drive,
        ..
    } = fixture();
    let [ben, vic] = users(&services, ["ben", "vic"]);
    set_role(&services, &ann, &project, "ben", Role::Editor)?;
    set_role(&services, &ann, &project, "vic", Role::Viewer)?;
    let parent = drive
        .make_folder(&actor(), NodeId::ROOT, name("d"), 0o755)?
        .id;
    let node = drive.resolve(&DrivePath::parse("a")?)?.id;
    let hard_link = Op::Link {
        node,
        parent,
        name: name("same"),
    };
    drive.commit(&actor(), Vec::new(), vec![hard_link], Durability::Process)?;

    let inbox = NewShare {
        kind: Some(ShareKind::Upload),
        ..new_share("")
    };
    create_link(&services, &ann, &project, &inbox)?;
    create_link(&services, &ann, &project, &new_share("d"))?;
    create_link(&services, &ben, &project, &new_share("a"))?;

    // Returns the creator of each link, followed by `+` if the caller gets the secret.
    let reaching = |caller: &Caller, path: &str| -> Result<String> {
        let path = DrivePath::parse(path)?;
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = services
                .readers()
                .list_links(caller, &project, &path, after.as_ref(), 1)?;
            for share in page.items {
                found.push(share.by + if share.link.is_some() { "+" } else { "" });
            }
            after = page.next;
            if after.is_none() {
                found.sort();
                return Ok(found.join(" "));
            }
        }
    };
    assert_eq!(reaching(&ann, "d/same")?, "ann+ ben");
    assert_eq!(reaching(&ben, "a")?, "ann ben+");
    assert_eq!(reaching(&vic, "a")?, "ann ben");
    assert_eq!(reaching(&vic, "/")?, "ann");
    assert_eq!(reaching(&vic, "b")?, "", "an upload link shows no files");

    let mut token = ann.clone();
    token.scopes = Scopes::Write;
    assert_eq!(reaching(&token, "a")?, "ann ben");
    set_role(&services, &ann, &project, "ben", Role::Viewer)?;
    assert_eq!(reaching(&vic, "a")?, "ann");
    Ok(())
}

#[test]
fn download_of_a_parcel_outlives_its_expiry_but_not_its_revocation() -> Result<()> {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let parcel = |path| NewShare {
        parcel: Some(true),
        ..new_share(path)
    };
    let (downloaded, _) = create_link(&services, &ann, &project, &parcel("a"))?;
    let (revoked, _) = create_link(&services, &ann, &project, &parcel("b"))?;

    let shares = services.shares();
    shares.expire_parcel(&downloaded)?;
    shares.remove(&ann, &project, &revoked.id)?;
    shares.remove_expired()?;
    assert!(shares.is_still_valid(&downloaded));
    assert!(!shares.is_still_valid(&revoked));
    Ok(())
}

#[test]
fn a_change_of_access_signals_only_the_projects_that_it_can_affect() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let projects = [(&ann, "photos"), (&ann, "work"), (&ben, "taxes")]
        .map(|(owner, name)| add_project(&services, owner, name));
    let photos = &projects[0].id;
    write_files(&services, &ann, photos);
    let mut signals = projects
        .each_ref()
        .map(|project| services.records().access_changes_in(project.number));
    let mut signaled = || {
        signals
            .each_mut()
            .map(|signal| signal.borrow_and_update().has_changed())
    };

    let version = services.records().access_version();
    create_link(&services, &ann, photos, &new_share("a"))?;
    assert_eq!(services.records().access_version(), version);

    let (device, _) = services
        .tokens()
        .create(&ben, NewToken::device("laptop"))?
        .commit()?;
    add_project(&services, &ann, "trip");
    assert_eq!(signaled(), [false, false, false]);

    set_role(&services, &ann, photos, "ben", Role::Editor)?;
    assert_eq!(signaled(), [true, false, false]);
    services.tokens().remove(&ben, &device.id)?;
    assert_eq!(signaled(), [true, false, true]);
    services.members().remove(&ann, photos, "ben")?;
    assert_eq!(signaled(), [true, false, false]);
    Ok(())
}

fn disable(services: &Services, name: &str) -> Result<()> {
    let change = UserChange {
        disabled: Some(true),
        ..UserChange::default()
    };
    let account = services.records().user(name)?;
    services
        .accounts()
        .change(&operator(), &account, change)
        .map(drop)
}

/// Logs in an app of `user`, and returns its token's ID and the app as a caller.
fn approve_app(services: &Services, user: &Caller) -> Result<(String, Caller)> {
    let new_token = NewToken::approved_app("phone");
    let (token, secret) = services.tokens().create(user, new_token)?.commit()?;
    let app = services.callers().token_caller(&secret)?;
    Ok((token.id, app.expect("the token is valid")))
}

#[test]
fn an_app_handles_only_its_own_links_and_they_end_with_it() -> Result<()> {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let (app_id, app) = approve_app(&services, &ann)?;
    let (own, own_secret) = create_link(&services, &app, &project, &new_share("a"))?;
    let (other, other_secret) = create_link(&services, &ann, &project, &new_share("b"))?;

    let shares = services.shares();
    assert!(shares.describe(&app, own.clone())?.link.is_some());
    assert!(shares.describe(&app, other.clone())?.link.is_none());
    let change = |id| shares.change(&app, &project, id, &ShareUpdate::default());
    change(&own.id)?;
    assert_eq!(error_kind(change(&other.id)), ErrorKind::Denied);
    open(&services, &own_secret)?;
    let parcel = NewShare {
        parcel: Some(true),
        ..new_share("b")
    };
    let denied = create_link(&services, &app, &project, &parcel);
    assert_eq!(error_kind(denied), ErrorKind::Denied);

    services.tokens().remove(&ann, &app_id)?;
    assert_eq!(
        error_kind(open(&services, &own_secret)),
        ErrorKind::NotFound
    );
    assert!(!shares.is_still_valid(&own));
    open(&services, &other_secret).map(drop)
}

#[test]
fn a_successor_gets_the_projects_and_the_working_links_but_nothing_private() -> Result<()> {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let [ben] = users(&services, ["ben"]);
    write_files(&services, &ann, "private");
    let link = |by, project| create_link(&services, by, project, &new_share("a"));
    let (_, app) = approve_app(&services, &ann)?;
    let (_, kept) = link(&ann, &project)?;
    let ended = [link(&ann, "private")?, link(&app, &project)?];
    disable(&services, "ann")?;

    let handover = services.hand_over(&operator(), "ann", "ben")?;
    services.remove_user(&operator(), "ann")?;

    assert_eq!((handover.projects, handover.links), (1, 1));
    let info = services.projects().info(&ben, &project)?;
    assert_eq!(info.role, Some(Role::Owner));
    assert_eq!(info.project.record.payer.as_deref(), Some("ben"));
    assert_eq!(services.access().visible_projects(&ben)?.len(), 2);
    open(&services, &kept)?;
    for (_, secret) in ended {
        assert_eq!(error_kind(open(&services, &secret)), ErrorKind::NotFound);
    }
    Ok(())
}

#[test]
fn a_successor_does_not_join_other_peoples_projects() -> Result<()> {
    let Fixture {
        services,
        ann,
        project,
        ..
    } = fixture();
    let [ed, _] = users(&services, ["ed", "ben"]);
    set_role(&services, &ann, &project, "ed", Role::Editor)?;
    let own_project = add_project(&services, &ed, "notes").number;
    let (_, secret) = create_link(&services, &ed, &project, &new_share("a"))?;

    let hand_over = || services.hand_over(&operator(), "ed", "ben");
    assert_eq!(error_kind(hand_over()), ErrorKind::Denied);
    assert_eq!(services.access().role_in(own_project, "ben")?, None);

    set_role(&services, &ann, &project, "ben", Role::Editor)?;
    hand_over()?;
    services.remove_user(&operator(), "ed")?;
    open(&services, &secret).map(drop)
}

#[test]
fn a_successor_does_not_get_a_private_project_that_has_another_member() -> Result<()> {
    let Fixture { services, ann, .. } = fixture();
    users(&services, ["ben", "eva"]);
    set_role(&services, &ann, "private", "eva", Role::Viewer)?;

    let hand_over = |to| services.hand_over(&operator(), "ann", to);
    assert_eq!(error_kind(hand_over("ben")), ErrorKind::Denied);
    hand_over("eva").map(drop)
}

#[test]
fn disabling_a_user_releases_their_locks() -> Result<()> {
    let Fixture {
        services, drive, ..
    } = fixture();
    let file = drive.lookup(NodeId::ROOT, &name("a"))?.id;
    drive.locks().acquire_for_user(&actor(), file, "", 3600)?;

    disable(&services, "ann")?;
    assert!(drive.locks().covering(file)?.is_empty());
    Ok(())
}
