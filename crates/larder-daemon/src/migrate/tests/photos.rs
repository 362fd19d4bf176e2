//! Tests the selections of photos that 0.1.0 shared.

use super::{open, scratch};
use crate::migrate::photos::tie_selections;
use larder_core::{Name, NodeId, Result};
use larder_drive::{Actor, Drive, Frontend, WriteTarget};
use larder_services::{ADMIN, Caller, NewShare, NewUser, ProjectAction, UserChange};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};
use std::sync::Arc;

fn actor() -> Actor {
    Actor::new(Frontend::Api, 0, 0, ADMIN)
}

fn write(drive: &Arc<Drive>, parent: NodeId, name: &str, content: &str) -> Result<()> {
    let mut upload = drive.upload();
    upload.write(content.as_bytes())?;
    let target = WriteTarget {
        parent,
        name: Name::new(name)?,
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    upload.finish(&actor(), target).map(drop)
}

fn add_folder(drive: &Drive, parent: NodeId, name: &str) -> Result<NodeId> {
    Ok(drive
        .make_folder(&actor(), parent, Name::new(name)?, 0o755)?
        .id)
}

#[test]
fn an_earlier_selection_shows_only_photos_whose_originals_exist() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let services = opened.services()?;
    services.accounts().ensure_admin(None)?;
    let admin = Caller::operator(ADMIN);
    let private = services
        .access()
        .open_project(&admin, "private", ProjectAction::Write)?;

    let parent = add_folder(&private.drive, NodeId::ROOT, "Shared photos")?;
    write(&private.drive, parent, ".nomedia", "")?;
    let selection = add_folder(&private.drive, parent, "Party")?;
    for name in ["deleted later", "deleted earlier", "kept"] {
        write(&private.drive, selection, name, name)?;
    }
    write(
        &opened.drive,
        NodeId::ROOT,
        "deleted later",
        "deleted later",
    )?;
    write(&private.drive, NodeId::ROOT, "renamed", "kept")?;

    let request = NewShare {
        path: "Shared photos/Party".to_owned(),
        ..NewShare::default()
    };
    let (link, _) = services
        .shares()
        .create(&admin, "private", &request)?
        .commit()?;
    let shown = || -> Result<Vec<String>> {
        let target = services.shares().open(&link)?;
        let entries = target.drive.tree().list(selection, None, 10)?;
        Ok(entries.iter().map(|entry| entry.name.to_string()).collect())
    };

    tie_selections(&services)?;
    assert_eq!(shown()?, ["deleted later", "kept"]);

    let delete = Op::Unlink {
        parent: NodeId::ROOT,
        name: Name::new("deleted later")?,
        mode: Unlink::File,
    };
    opened
        .drive
        .commit(&actor(), Vec::new(), vec![delete], Durability::Process)?;
    assert_eq!(shown()?, ["kept"]);
    Ok(())
}

#[test]
fn a_selection_is_tied_even_if_its_owner_is_disabled_and_its_project_deleted() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let services = opened.services()?;
    let (accounts, admin) = (services.accounts(), Caller::operator(ADMIN));
    accounts.ensure_admin(None)?;
    let new_user = NewUser {
        name: "ann".to_owned(),
        password: Some("correct horse battery staple".to_owned()),
        ..NewUser::default()
    };
    accounts.add(&admin, new_user)?.commit()?;
    let set_disabled = |is_disabled| {
        let change = UserChange {
            disabled: Some(is_disabled),
            ..UserChange::default()
        };
        accounts.change(&admin, &services.records().user("ann")?, change)
    };

    let ann = Caller::operator("ann");
    let private = services
        .access()
        .open_project(&ann, "private", ProjectAction::Write)?;
    let parent = add_folder(&private.drive, NodeId::ROOT, "Shared photos")?;
    write(&private.drive, parent, ".nomedia", "")?;
    let selection = add_folder(&private.drive, parent, "Party")?;
    write(&private.drive, selection, "deleted", "deleted")?;
    for folder in [selection, NodeId::ROOT] {
        write(&private.drive, folder, "kept", "kept")?;
    }

    services.projects().delete(&ann, &private.id)?;
    set_disabled(true)?;
    tie_selections(&services)?;
    set_disabled(false)?;
    services.projects().restore(&ann, &private.id)?;

    let request = NewShare {
        path: "Shared photos/Party".to_owned(),
        ..NewShare::default()
    };
    let shares = services.shares();
    let (link, _) = shares.create(&ann, &private.id, &request)?.commit()?;
    let shown = shares.open(&link)?.drive.tree().list(selection, None, 10)?;
    let names: Vec<_> = shown.iter().map(|entry| entry.name.to_string()).collect();
    assert_eq!(names, ["kept"]);
    Ok(())
}

#[test]
fn selections_of_several_users_find_originals_only_in_their_own_projects() -> Result<()> {
    let data = scratch();
    let opened = open(data.path())?;
    let services = opened.services()?;
    services.accounts().ensure_admin(None)?;
    let new_user = NewUser {
        name: "ann".to_owned(),
        password: Some("correct horse battery staple".to_owned()),
        ..NewUser::default()
    };
    let admin = Caller::operator(ADMIN);
    services.accounts().add(&admin, new_user)?.commit()?;

    let mut selections = Vec::new();
    for user in [ADMIN, "ann"] {
        let caller = Caller::operator(user);
        let access = services.access();
        let private = access.open_project(&caller, "private", ProjectAction::Write)?;
        write(&private.drive, NodeId::ROOT, user, user)?;
        let parent = add_folder(&private.drive, NodeId::ROOT, "Shared photos")?;
        write(&private.drive, parent, ".nomedia", "")?;
        let selection = add_folder(&private.drive, parent, "Party")?;
        for name in [ADMIN, "ann"] {
            write(&private.drive, selection, name, name)?;
        }
        selections.push((user, selection));
    }
    tie_selections(&services)?;

    let request = NewShare {
        path: "Shared photos/Party".to_owned(),
        ..NewShare::default()
    };
    let shares = services.shares();
    for (user, selection) in selections {
        let caller = Caller::operator(user);
        let (link, _) = shares.create(&caller, "private", &request)?.commit()?;
        let shown = shares.open(&link)?.drive.tree().list(selection, None, 10)?;
        let names: Vec<_> = shown.iter().map(|entry| entry.name.to_string()).collect();
        assert_eq!(names, [user]);
    }
    Ok(())
}
