//! Tests that nobody else chooses a name at the top of a user's drive.

use crate::support::{
    PASSWORD, SECOND, add_home_member, add_project, error_kind, log_in, operator, rename, services,
};
use larder_core::{ErrorKind, Name, NodeId, Result, Role};
use larder_drive::{Actor, Frontend};
use larder_services::{
    ADMIN, Caller, HOME, NewInvite, NewMember, ProjectAction, ProjectChange, ProjectSplit,
    Services, SignUp,
};
use std::path::Path;

/// Adds a member of `home`, and logs them in. An owner also becomes an admin.
fn colleague(services: &Services, name: &str, role: Role) -> Caller {
    add_home_member(services, name, role);
    log_in(services, name).expect("the password is right")
}

/// Adds `user` as a viewer, and returns the name under which they see the project.
fn add(services: &Services, caller: &Caller, project: &str, user: &str) -> Result<String> {
    let member = NewMember {
        user: user.to_owned(),
        role: Role::Viewer,
    };
    Ok(services
        .members()
        .add(caller, project, member)?
        .commit()?
        .label)
}

fn label(services: &Services, user: &str, project: &str) -> Result<String> {
    Ok(services
        .projects()
        .info(&Caller::operator(user), project)?
        .name)
}

fn make_folder(services: &Services, caller: &Caller, project: &str, name: &str) -> Result<()> {
    let access = services.access();
    let drive = access
        .open_project(caller, project, ProjectAction::Write)?
        .drive;
    let actor = Actor::new(Frontend::Dav, 0, 0, &caller.user);
    drive.make_folder(&actor, NodeId::ROOT, Name::new(name)?, 0o755)?;
    Ok(())
}

#[test]
fn hostile_project_names_become_harmless_labels() -> Result<()> {
    let (services, _) = services();
    add_home_member(&services, "ann", Role::Editor);
    let ben = colleague(&services, "ben", Role::Viewer);
    services.accounts().set_display_name(&ben, "../ann")?;
    assert_eq!(add(&services, &ben, "private", "ann")?, "private (ben)");
    rename(&services, &ben, "private", "mine")?;

    for (name, expected) in [
        (".git", "git (ben)"),
        (".Trash-1000", "Trash-1000 (ben)"),
        ("node_modules", "node_modules (ben)"),
        ("Photos", "Photos (ben)"),
        ("private", "private (ben) 2"),
        ("Taxes (ann)", "Taxes (ann) (ben)"),
        ("-e sh x", "e sh x (ben)"),
        ("\u{202e}. .hg\u{202e}", "hg (ben)"),
        ("...", "project (ben)"),
    ] {
        let id = add_project(&services, &ben, name).id;
        assert_eq!(add(&services, &ben, &id, "ann")?, expected);
        assert_eq!(label(&services, "ben", &id)?, name);
    }
    Ok(())
}

#[test]
fn hostile_user_names_cannot_disguise_a_label() -> Result<()> {
    let (services, _) = services();
    let ann = colleague(&services, "ann", Role::Editor);
    for (user, expected) in [
        ("Private", "Taxes (user Private)"),
        ("server", "Taxes (user server)"),
        ("x@yesterday", "Taxes (x@yesterday)"),
    ] {
        let other = colleague(&services, user, Role::Viewer);
        let id = add_project(&services, &other, "Taxes").id;
        assert_eq!(add(&services, &other, &id, "ann")?, expected);
        let opened = services
            .access()
            .open_project(&ann, expected, ProjectAction::Read)?;
        assert_eq!(opened.id, id);
    }
    Ok(())
}

#[test]
fn every_way_of_joining_names_the_origin() -> Result<()> {
    let (services, _) = services();
    let [ben, invitee, _, _, _] = ["ben", "invitee", "heir", "cat", "dan"]
        .map(|name| colleague(&services, name, Role::Viewer));
    let boss = colleague(&services, "boss", Role::Owner);
    let id = add_project(&services, &ben, ".git").id;

    let invites = services.invites();
    let (_, secret) = invites.create(&ben, &id, &NewInvite::default())?.commit()?;
    invites.accept(&invitee, &secret)?.commit()?;
    let (_, secret) = invites
        .create(&operator(), &id, &NewInvite::default())?
        .commit()?;
    let request = SignUp::new("newcomer".into(), PASSWORD.into(), None);
    invites.sign_up(&secret, &request)?.commit()?;
    services.members().transfer_project(&ben, &id, "heir")?;
    add(&services, &boss, &id, "boss")?;
    add(&services, &operator(), &id, "cat")?;
    assert_eq!(add(&services, &boss, &id, "dan")?, "git (boss)");

    // Neither a new name nor a new payer changes the labels.
    rename(&services, &ben, &id, ".hg")?;
    services.members().transfer_project(&boss, &id, "heir")?;
    for user in ["invitee", "newcomer", "heir", "boss", "cat"] {
        assert_eq!(label(&services, user, &id)?, "git (ben)", "{user}");
    }
    Ok(())
}

#[test]
fn a_split_does_not_lift_a_hidden_folder_to_the_top() -> Result<()> {
    let (services, _) = services();
    let ann = colleague(&services, "ann", Role::Owner);
    add_home_member(&services, "ben", Role::Editor);
    let ben = Actor::new(Frontend::Dav, 0, 0, "ben");
    services
        .home()
        .make_folder(&ben, NodeId::ROOT, Name::new(".git")?, 0o755)?;

    let request = ProjectSplit {
        path: ".git".to_owned(),
        name: None,
    };
    let id = services.split_project(&ann, HOME, &request)?;
    assert_eq!(label(&services, "ann", &id)?, "git");
    assert_eq!(label(&services, "ben", &id)?, "git (ann)");
    Ok(())
}

#[test]
fn a_split_does_not_give_a_phone_folder_to_a_project() {
    let (services, _) = services();
    let ann = colleague(&services, "ann", Role::Owner);
    let ben = colleague(&services, "ben", Role::Editor);
    make_folder(&services, &ben, HOME, "Photos").expect("the folder is created");

    let request = ProjectSplit {
        path: "Photos".to_owned(),
        name: None,
    };
    let id = services
        .split_project(&ann, HOME, &request)
        .expect("the folder is split");

    let label = label(&services, "ann", &id).expect("Ann is a member");
    assert_eq!(label, "Photos");
    assert_eq!(
        nextcloud_names(&services, &ann),
        ["Photos (project)", "home", "private"]
    );
}

/// Returns the names under which the caller's Nextcloud clients see the projects.
fn nextcloud_names(services: &Services, caller: &Caller) -> Vec<String> {
    let caller = caller.clone().for_nextcloud();
    let projects = services.access().visible_projects(&caller);
    let projects = projects.expect("the projects are listed");
    projects
        .iter()
        .map(|project| project.name.to_string())
        .collect()
}

#[test]
fn nextcloud_clients_find_no_project_under_the_name_of_a_phone_folder() -> Result<()> {
    for name in [
        "Photos",
        "SofortUpload",
        "Env\u{ed}oInstant\u{e1}neo",
        "Envi\u{301}oInstanta\u{301}neo",
    ] {
        let (services, _) = services();
        let ann = colleague(&services, "ann", Role::Editor);
        add_project(&services, &ann, &format!("{name} (project)"));
        let id = add_project(&services, &ann, name).id;

        let client = ann.clone().for_nextcloud();
        let open = |caller, name: &str| {
            let opened = services
                .access()
                .open_project(caller, name, ProjectAction::Read);
            opened.map(|project| project.id)
        };
        assert_eq!(open(&ann, name)?, id);
        assert_eq!(error_kind(open(&client, name)), ErrorKind::NotFound);
        assert_eq!(open(&client, &format!("{name} (project) 2"))?, id);
    }
    Ok(())
}

#[test]
fn only_the_owner_of_the_server_sees_a_shown_folder_under_its_own_name() -> Result<()> {
    let (services, _) = services();
    services.accounts().ensure_admin(None)?;
    add_home_member(&services, "ann", Role::Owner);

    assert_eq!(services.show_folder(Path::new("/srv/music"))?.name, "music");
    let id = services
        .projects()
        .info(&Caller::operator(ADMIN), "music")?
        .project
        .record
        .id;
    assert_eq!(label(&services, "ann", &id)?, "music (server)");
    Ok(())
}

#[test]
fn a_viewer_changes_only_their_own_label() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = ["ann", "ben"].map(|name| colleague(&services, name, Role::Viewer));
    let id = add_project(&services, &ben, "Taxes").id;
    add(&services, &ben, &id, "ann")?;
    let before = services.projects().info(&ben, &id)?;

    for name in ["Taxes", ".taxes", ".taxes"] {
        rename(&services, &ann, &id, name)?;
        assert_eq!(label(&services, "ann", &id)?, name);
    }
    assert_eq!(
        error_kind(rename(&services, &ann, &id, "private")),
        ErrorKind::Exists
    );
    assert_eq!(
        error_kind(rename(&services, &ann, HOME, "house")),
        ErrorKind::Denied
    );

    let with_setting = ProjectChange {
        name: Some("mine".to_owned()),
        history_days: Some(Some(0)),
        ..ProjectChange::default()
    };
    let changed = services
        .projects()
        .change(&ann, &before.project, with_setting);
    assert_eq!(error_kind(changed), ErrorKind::Denied);
    assert_eq!(services.projects().info(&ben, &id)?, before);
    Ok(())
}

#[test]
fn a_restored_project_does_not_take_back_a_reused_label() -> Result<()> {
    let (services, store) = services();
    let [ann, ben] = ["ann", "ben"].map(|name| colleague(&services, name, Role::Viewer));
    let hers = add_project(&services, &ann, "drafts").id;
    let his = add_project(&services, &ben, "Taxes").id;
    add(&services, &ben, &his, "ann")?;
    rename(&services, &ann, &his, "Taxes")?;

    services.projects().delete(&ben, &his)?;
    store.clock.advance(SECOND);
    rename(&services, &ann, &hers, "Taxes")?;
    services.projects().restore(&ben, &his)?;

    assert_eq!(label(&services, "ann", &hers)?, "Taxes");
    assert_eq!(label(&services, "ann", &his)?, "Taxes 2");
    Ok(())
}

#[test]
fn a_new_project_does_not_divert_the_uploads_of_a_phone() -> Result<()> {
    let (services, _) = services();
    let ann = colleague(&services, "ann", Role::Viewer);
    make_folder(&services, &ann, "private", "Photos")?;

    let id = add_project(&services, &ann, "Photos").id;
    assert_eq!(label(&services, "ann", &id)?, "Photos (shared)");
    Ok(())
}

#[test]
fn renaming_a_shared_project_does_not_divert_the_uploads_of_a_phone() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = ["ann", "ben"].map(|name| colleague(&services, name, Role::Viewer));
    make_folder(&services, &ann, "private", "Photos")?;
    let id = add_project(&services, &ben, "Photos").id;
    add(&services, &ben, &id, "ann")?;

    assert_eq!(
        error_kind(rename(&services, &ann, &id, "Photos")),
        ErrorKind::Exists
    );
    rename(&services, &ann, &id, "Family photos")
}

#[test]
fn restoring_a_shared_project_does_not_divert_the_uploads_of_a_phone() -> Result<()> {
    let (services, _) = services();
    let [ann, ben] = ["ann", "ben"].map(|name| colleague(&services, name, Role::Viewer));
    let id = add_project(&services, &ben, "Family").id;
    add(&services, &ben, &id, "ann")?;
    rename(&services, &ann, &id, "Photos")?;

    services.projects().delete(&ben, &id)?;
    make_folder(&services, &ann, "private", "Photos")?;
    assert_eq!(services.projects().restore(&ben, "Family")?, id);

    assert_eq!(label(&services, "ann", &id)?, "Photos (shared)");
    assert_eq!(label(&services, "ben", &id)?, "Family");
    Ok(())
}
