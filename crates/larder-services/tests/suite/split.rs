//! Tests turning a folder into a project.

use crate::support::{
    Store, add_home_member, add_project, error_kind, operator, services, set_role, users, write,
};
use larder_core::{DrivePath, ErrorKind, Name, NodeId, Result, Role, Timestamp};
use larder_drive::{Actor, CopyDepth, Destination, Drive, Frontend, WriteTarget};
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

/// Saves `photo` as editors do, by writing a new file and renaming it.
fn save_photo(drive: &Arc<Drive>, folder: NodeId, len: usize) -> Result<()> {
    write(drive, "photo.tmp", len)?;
    let to = Destination {
        to: (folder, name("photo")),
        replace: Replace::Posix,
        expect: Vec::new(),
    };
    drive.rename(&actor(), (NodeId::ROOT, name("photo.tmp")), to)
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
    let to_photo = share(&services, &ben, "work", "trip/day/photo")?;
    save_photo(&old, day, 6)?;
    let to_other = share(&services, &ben, "work", "other")?;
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
        error_kind(split(&services, &ben, "work")),
        ErrorKind::Denied,
        "he is only an editor"
    );
    let id = split(&services, &ann, "work")?;

    let new = open(&services, "vic", "trip")?;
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
        error_kind(split(&services, &ben, "work")),
        ErrorKind::Denied
    );
    set_project_quota(None)?;
    split(&services, &ben, "work")?;
    for project in ["work", "trip"] {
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
    let new = open(&services, "ben", "trip")?;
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
        assert_eq!(stored_projects(&services)?, 1 + usize::from(has_moved));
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
    store.faults.before_next_commit(Box::new(move || {
        home.make_folder(&actor(), day, name("late"), 0o755)
            .expect("the folder is created");
    }));
    let ann = Caller::operator("ann");
    assert_eq!(
        error_kind(split(&services, &ann, HOME)),
        ErrorKind::Conflict
    );
    assert_eq!(stored_projects(&services)?, 1);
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
    open(&services, "ben", "Photos (shared)")?;
    Ok(())
}
