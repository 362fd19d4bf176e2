//! Tests turning a folder into a project.

use crate::support::{
    Store, add_home_member, add_project, error_kind, operator, services, set_role, users, write,
};
use larder_core::{
    DrivePath, ErrorCode, ErrorKind, Name, NodeId, Result, Role, SECOND_NS, Timestamp,
};
use larder_drive::{
    Actor, ChangeFilter, CopyDepth, Destination, Drive, Frontend, RestorePoint, WriteTarget,
};
use larder_services::{
    Caller, HOME, NewShare, ProjectAction, ProjectChange, ProjectRecord, ProjectSplit, Services,
    ShareKind, ShareTarget, UserChange,
};
use larder_store::catalog::{Attrs, RecordRange, Replace, Unlink, XattrMode};
use larder_store::{Durability, Op};
use larder_testkit::faulty::StoreCall;
use std::sync::Arc;

fn actor() -> Actor {
    Actor::new(Frontend::Dav, 0, 0, "ann")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn node(drive: &Drive, path: &str) -> Option<NodeId> {
    drive
        .resolve(&DrivePath::parse(path).expect("the path is valid"))
        .ok()
        .map(|node| node.id)
}

fn open(services: &Services, user: &str, project: &str) -> Result<Arc<Drive>> {
    Ok(services
        .access()
        .open_project(&Caller::operator(user), project, ProjectAction::Read)?
        .drive)
}

/// Creates the file `trip/day/photo` of `len` bytes, and returns the folder `day`.
fn fill(drive: &Arc<Drive>, len: usize) -> Result<NodeId> {
    let trip = drive
        .make_folder(&actor(), NodeId::ROOT, name("trip"), 0o755)?
        .id;
    let day = drive.make_folder(&actor(), trip, name("day"), 0o755)?.id;
    save_photo(drive, day, len)?;
    Ok(day)
}

/// Saves `photo` as editors do, by writing a new file and renaming it. The file is not Ann's, so her
/// split leaves it in the history.
fn save_photo(drive: &Arc<Drive>, folder: NodeId, len: usize) -> Result<()> {
    write(drive, "photo.tmp", len)?;
    let to = Destination {
        to: (folder, name("photo")),
        replace: Replace::Posix,
        expect: Vec::new(),
    };
    let photographer = Actor::new(Frontend::Dav, 0, 0, "pia");
    drive.rename(&photographer, (NodeId::ROOT, name("photo.tmp")), to)
}

fn split(services: &Services, caller: &Caller, project: &str) -> Result<String> {
    services.split_project(
        caller,
        project,
        &ProjectSplit {
            path: "trip".to_owned(),
            name: None,
        },
    )
}

fn share(services: &Services, caller: &Caller, project: &str, path: &str) -> Result<String> {
    let new = NewShare {
        path: path.to_owned(),
        ..NewShare::default()
    };
    Ok(services.shares().create(caller, project, &new)?.commit()?.1)
}

fn target(services: &Services, secret: &str) -> Result<ShareTarget> {
    services
        .shares()
        .open(&services.shares().find_by_secret(secret)?)
}

/// Returns services whose `home` has the owner `ann` and the folder `trip`, and the folder `day`.
fn filled_home() -> Result<(Arc<Services>, Store, NodeId)> {
    let (services, store) = services();
    services.accounts().add_with_hash("ann", Role::Owner, "")?;
    let day = fill(services.home(), 0)?;
    Ok((services, store, day))
}

/// Counts all projects, including hidden ones.
fn stored_projects(services: &Services) -> Result<usize> {
    Ok(services
        .records()
        .page::<ProjectRecord>(None, RecordRange::All, None, 100)?
        .0
        .len())
}

#[test]
fn members_links_and_stars_follow_the_folder() -> Result<()> {
    let (services, _) = services();
    let [ann, ben, _] = users(&services, ["ann", "ben", "vic"]);
    add_project(&services, &ann, "work");
    set_role(&services, &ann, "work", "ben", Role::Editor)?;
    set_role(&services, &ann, "work", "vic", Role::Viewer)?;
    let old = open(&services, "ann", "work")?;
    let day = fill(&old, 5)?;
    write(&old, "other", 1)?;
    old.commit(
        &actor(),
        Vec::new(),
        old.favorites().set_ops("ben", day, true)?,
        Durability::Process,
    )?;
    let to_photo = share(&services, &ben, "work (ann)", "trip/day/photo")?;
    save_photo(&old, day, 6)?;
    let to_other = share(&services, &ben, "work (ann)", "other")?;
    let inbox = NewShare {
        path: "trip".into(),
        kind: Some(ShareKind::Upload),
        upload_bytes: Some(10),
        ..NewShare::default()
    };
    let (link, to_inbox) = services.shares().create(&ann, "work", &inbox)?.commit()?;
    let mut upload = old.upload();
    upload.write(b"abc")?;
    let to = WriteTarget {
        parent: link.node,
        name: name("sent"),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    services
        .shares()
        .publish_upload(&link, upload.finalize()?, &actor(), to)?;
    old.remove(&actor(), link.node, &name("sent"), Unlink::File)?;

    assert_eq!(
        error_kind(split(&services, &ben, "work (ann)")),
        ErrorKind::Denied,
        "he is only an editor"
    );
    let id = split(&services, &ann, "work")?;

    let new = open(&services, "vic", "trip (ann)")?;
    assert_eq!([node(&old, "trip"), node(&new, "sent")], [None, None]);
    let members = services.members().list(&ann, &id, None, 10)?.items;
    let roles: Vec<_> = members
        .iter()
        .map(|member| (member.user.as_str(), member.role))
        .collect();
    assert_eq!(
        roles,
        [
            ("ann", Role::Owner),
            ("ben", Role::Editor),
            ("vic", Role::Viewer)
        ]
    );
    assert_eq!(
        new.favorites().list("ben")?,
        Vec::from_iter(node(&new, "day"))
    );
    let photo = target(&services, &to_photo)?;
    assert_eq!(
        [node(&photo.drive, "day/photo"), node(&new, "day/photo")],
        [Some(photo.node.id); 2]
    );
    save_photo(&new, photo.node.parent, 7)?;
    assert_eq!(target(&services, &to_photo)?.node.size_bytes(), 7);
    let other = target(&services, &to_other)?;
    assert_eq!(
        [node(&other.drive, "other"), node(&old, "other")],
        [Some(other.node.id); 2]
    );
    let inbox = target(&services, &to_inbox)?;
    assert_eq!((inbox.node.id, inbox.upload_bytes_left), (NodeId::ROOT, 7));
    Ok(())
}

#[test]
fn split_neither_needs_nor_frees_quota() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let quota = UserChange {
        quota: Some(Some(10)),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&operator(), &services.records().user("ann")?, quota)?;
    let number = add_project(&services, &ann, "work").number;
    set_role(&services, &ann, "work", "ben", Role::Owner)?;
    fill(&open(&services, "ann", "work")?, 10)?;

    let set_project_quota = |quota: Option<u64>| {
        let change = ProjectChange {
            quota: Some(quota),
            ..ProjectChange::default()
        };
        services
            .projects()
            .change(&operator(), &services.records().project(number)?, change)
    };
    set_project_quota(Some(10))?;
    assert_eq!(
        error_kind(split(&services, &ben, "work (ann)")),
        ErrorKind::Denied
    );
    set_project_quota(None)?;
    split(&services, &ben, "work (ann)")?;
    for project in ["work (ann)", "trip"] {
        assert_eq!(
            error_kind(write(&open(&services, "ben", project)?, "more", 1)),
            ErrorKind::QuotaExceeded
        );
    }
    Ok(())
}

#[test]
fn folder_that_needs_several_commits_arrives_complete() -> Result<()> {
    let (services, _, day) = filled_home()?;
    add_home_member(&services, "ben", Role::Editor);
    let trip = services.home().node(day)?.parent;
    for number in 0..600 {
        services.home().copy(
            &actor(),
            day,
            CopyDepth::Infinity,
            (trip, name(&number.to_string())),
        )?;
    }
    split(&services, &Caller::operator("ann"), HOME)?;
    let new = open(&services, "ben", "trip (ann)")?;
    assert!((0..600).all(|number| node(&new, &format!("{number}/photo")).is_some()));
    Ok(())
}

#[test]
fn folder_is_in_exactly_one_project_after_a_crash_at_any_commit() -> Result<()> {
    let ann = Caller::operator("ann");
    for passes in 0.. {
        let (services, store, _) = filled_home()?;
        let secret = share(&services, &ann, HOME, "trip/day/photo")?;
        store
            .faults
            .fail(StoreCall::Commit, passes, u64::MAX, ErrorKind::Unavailable);
        let is_done = split(&services, &ann, HOME).is_ok();
        drop(services);
        store.faults.clear();

        let services = store.open()?;
        let has_moved =
            open(&services, "ann", "trip").is_ok_and(|new| node(&new, "day/photo").is_some());
        assert_ne!(
            has_moved,
            node(services.home(), "trip/day/photo").is_some(),
            "after {passes} commits"
        );
        assert_eq!(stored_projects(&services)?, 2 + usize::from(has_moved));
        assert_eq!(target(&services, &secret)?.name, name("photo"));
        if is_done {
            assert!(has_moved);
            break;
        }
        assert!(passes < 20, "the split never succeeds");
    }
    Ok(())
}

#[test]
fn concurrent_write_is_kept_and_fails_the_split() -> Result<()> {
    let (services, store, day) = filled_home()?;
    let home = services.home().clone();
    let write = Box::new(move || {
        home.make_folder(&actor(), day, name("late"), 0o755)
            .expect("the folder is created");
    });
    // The first commit creates the hidden project, before the folder is read.
    let faults = store.faults.clone();
    let wait = Box::new(move || faults.before_next_commit(write));
    store.faults.before_next_commit(wait);
    let ann = Caller::operator("ann");
    assert_eq!(
        error_kind(split(&services, &ann, HOME)),
        ErrorKind::Conflict
    );
    assert_eq!(stored_projects(&services)?, 2);
    split(&services, &ann, HOME)?;
    assert!(node(&*open(&services, "ann", "trip")?, "day/late").is_some());
    Ok(())
}

#[test]
fn attributes_and_hard_links_are_kept() -> Result<()> {
    let (services, _, day) = filled_home()?;
    let old = services.home();
    let photo = old.lookup(day, &name("photo"))?.id;
    let trip = old.node(day)?.parent;
    let [atime, mtime, btime] = [1, 2, 3].map(|ns| Some(Timestamp(ns)));
    let attrs = Attrs {
        mode: Some(0o2750),
        uid: Some(7),
        gid: Some(8),
        atime,
        mtime,
        btime,
    };
    let mut ops = vec![Op::Link {
        node: photo,
        parent: trip,
        name: name("link"),
    }];
    for node in [trip, day, photo] {
        ops.push(Op::SetXattr {
            node,
            name: b"user.a".to_vec(),
            value: Some(vec![1]),
            mode: XattrMode::Any,
        });
        ops.push(Op::SetAttrs { node, attrs });
    }
    old.commit(
        &Actor {
            keeps_privileges: true,
            ..actor()
        },
        Vec::new(),
        ops,
        Durability::Process,
    )?;
    let new = open(
        &services,
        "ann",
        &split(&services, &Caller::operator("ann"), HOME)?,
    )?;
    assert_eq!(node(&new, "link"), node(&new, "day/photo"));
    for id in [Some(NodeId::ROOT), node(&new, "day"), node(&new, "link")] {
        let copy = new.node(id.expect("the node was moved"))?;
        assert!(attrs.matches(&copy), "{copy:?}");
        assert_eq!(new.catalog().xattr(copy.id, b"user.a")?, [1]);
    }
    Ok(())
}

#[test]
fn only_the_caller_sees_a_split_as_a_phone_folder() -> Result<()> {
    let (services, _store, _) = filled_home()?;
    services.accounts().add_with_hash("ben", Role::Editor, "")?;
    let request = ProjectSplit {
        path: "trip".to_owned(),
        name: Some("Photos".to_owned()),
    };
    services.split_project(&Caller::operator("ann"), HOME, &request)?;
    open(&services, "ann", "Photos")?;
    open(&services, "ben", "Photos (ann)")?;
    Ok(())
}

#[test]
fn no_undo_or_restore_reaches_behind_a_split() -> Result<()> {
    let (services, store, _) = filled_home()?;
    let old = services.home();
    let before = old.now();
    store.clock.advance(SECOND_NS);
    let since = Some(old.now());
    split(&services, &Caller::operator("ann"), HOME)?;
    store.clock.advance(SECOND_NS);

    let new = open(&services, "ann", "trip")?;
    let photo = new.resolve(&DrivePath::parse("day/photo")?)?;
    assert_eq!(new.history().author_at(photo.ctime)?.user, None);
    write(&new, "mistake", 1)?;
    let filter = ChangeFilter {
        since,
        ..ChangeFilter::default()
    };
    assert_eq!(new.history().undo(&actor(), &filter)?.removed, 1);
    assert_eq!(
        [node(&new, "day/photo"), node(&new, "mistake")],
        [Some(photo.id), None]
    );

    let history = old.history();
    let root = DrivePath::default();
    let deletion = history
        .deleted_in(&root, None, 1)?
        .entries
        .remove(0)
        .deletion;
    for problems in [
        history.undo(&actor(), &filter)?.problems,
        history
            .restore(&actor(), &root, RestorePoint::At(before), None)?
            .problems,
        history
            .undelete_many(&actor(), vec![deletion.clone()])?
            .problems,
    ] {
        let codes = Vec::from_iter(problems.listed.iter().map(|problem| problem.code));
        assert_eq!(codes, [ErrorCode::MovedToProject]);
    }
    let error = history
        .undelete(&actor(), &deletion, None)
        .expect_err("it would fork the folder");
    assert_eq!(error.code(), ErrorCode::MovedToProject);
    assert_eq!(node(old, "trip"), None);

    history.undelete(&actor(), &deletion, Some(&DrivePath::parse("copy")?))?;
    assert!(node(old, "copy/day/photo").is_some());
    Ok(())
}

#[test]
fn version_that_a_save_replaced_does_not_return_after_a_split() -> Result<()> {
    let (services, store, day) = filled_home()?;
    let old = services.home();
    let before_save = old.now();
    store.clock.advance(SECOND_NS);
    save_photo(old, day, 7)?;
    store.clock.advance(SECOND_NS);
    split(&services, &Caller::operator("ann"), HOME)?;

    let trip = old.make_folder(&actor(), NodeId::ROOT, name("trip"), 0o755)?;
    old.make_folder(&actor(), trip.id, name("day"), 0o755)?;
    let photo = DrivePath::parse("trip/day/photo")?;
    let restored = old
        .history()
        .restore(&actor(), &photo, RestorePoint::At(before_save), None);
    assert_eq!(
        restored.err().map(|error| error.code()),
        Some(ErrorCode::MovedToProject)
    );
    assert_eq!(node(old, "trip/day/photo"), None);
    Ok(())
}

#[test]
fn open_file_that_blocks_a_split_is_named() -> Result<()> {
    let (services, _, day) = filled_home()?;
    let (ann, drive) = (Caller::operator("ann"), services.home());
    write(drive, "unrelated", 1)?;
    let unrelated = drive.lookup(NodeId::ROOT, &name("unrelated"))?;
    let _unrelated_writer = drive.files_in_use().mark_writing(unrelated.id);
    let photo = drive.lookup(day, &name("photo"))?;
    let writer = drive.files_in_use().mark_writing(photo.id);

    let error = split(&services, &ann, HOME).expect_err("the photo is open");
    assert_eq!(error.code(), ErrorCode::Locked);
    let path = error.params().and_then(|params| params.name.as_deref());
    assert_eq!(path, Some("trip/day/photo"));

    drop(writer);
    split(&services, &ann, HOME)?;
    Ok(())
}

#[test]
fn old_address_leads_only_members_to_the_new_project() -> Result<()> {
    let (services, _, _) = filled_home()?;
    let request = ProjectSplit {
        path: "trip".to_owned(),
        name: Some("Rome".to_owned()),
    };
    services.split_project(&Caller::operator("ann"), HOME, &request)?;
    services.accounts().add_with_hash("ben", Role::Editor, "")?;

    let address = |user: &str, path: &str| {
        services.moves().forwarding_address(
            &Caller::operator(user),
            services.home(),
            &DrivePath::parse(path)?,
        )
    };
    assert_eq!(
        address("ann", "trip/day")?,
        Some(DrivePath::parse("Rome/day")?)
    );
    assert_eq!(address("ann", "other")?, None);
    assert_eq!(address("ben", "trip/day")?, None);
    Ok(())
}

#[test]
fn path_to_a_late_change_leaves_the_deletion_and_the_past_intact() -> Result<()> {
    for is_split in [false, true] {
        let (services, store, day) = filled_home()?;
        let (ann, drive) = (Caller::operator("ann"), services.home());
        save_photo(drive, day, 5)?;
        let trip = drive.node(day)?.parent;
        let link = share(&services, &ann, HOME, "trip")?;
        let pause = || {
            store.clock.advance(SECOND_NS);
            let time = drive.now();
            store.clock.advance(SECOND_NS);
            time
        };

        let before = pause();
        if is_split {
            split(&services, &ann, HOME)?;
        } else {
            drive.remove(&actor(), NodeId::ROOT, &name("trip"), Unlink::Tree)?;
        }
        let after = pause();
        assert_eq!(drive.catalog().used_bytes()?, 0);
        let revive = Op::ReviveEmpty {
            node: trip,
            to: (NodeId::ROOT, name("trip")),
        };
        let ben = Actor::new(Frontend::Api, 0, 0, "ben");
        drive.commit(&ben, Vec::new(), vec![revive], Durability::Process)?;
        pause();

        assert_eq!(drive.catalog().used_bytes()?, 0);
        assert!(node(&*drive.at(before)?, "trip/day/photo").is_some());
        assert_eq!(node(&*drive.at(after)?, "trip"), None);
        let shared = target(&services, &link).ok().map(|target| target.node.id);
        assert_eq!(shared, is_split.then_some(NodeId::ROOT));
        let listed = services.shares().list_own(&ann, None, 9)?.items;
        assert_eq!(listed[0].inactive, !is_split);
        let path = DrivePath::parse("trip")?;
        let reaching = services.readers().list_links(&ann, HOME, &path, None, 9)?;
        assert!(reaching.items.is_empty());
        let deleted = drive.history().deleted_in_folder(trip, None, 9)?.entries;
        assert_eq!(
            Vec::from_iter(deleted.iter().map(|entry| entry.node.id)),
            [day]
        );

        let filter = ChangeFilter {
            user: Some("ann".to_owned()),
            since: Some(before),
            ..ChangeFilter::default()
        };
        drive.history().undo(&actor(), &filter)?;
        assert_eq!(node(drive, "trip/day/photo").is_none(), is_split);
    }
    Ok(())
}
