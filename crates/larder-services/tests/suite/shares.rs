//! Share links: what they open and for how long, and who makes and removes them.

use crate::support::{
    DAY, PASSWORD, SECOND, add_project, operator, refusal, set_role, team, user, users, write,
};
use larder_core::{DrivePath, ErrorKind, Name, NodeId, Result, Role, Timestamp};
use larder_drive::{Actor, Door, Drive, WriteTarget};
use larder_messages::time::rfc3339;
use larder_store::catalog::{RecordTable, Unlink};
use larder_store::{Durability, Op};
use larder_team::{
    Caller, NewShare, OpenShare, Project, ProjectAction, ServerRole, ShareKind, ShareLink, ShareUpdate, Team,
    UserChange, retry,
};
use std::sync::Arc;

/// Returns a link without limits.
fn new(path: &str) -> NewShare {
    NewShare { path: path.to_owned(), ..NewShare::default() }
}

fn make(team: &Team, by: &Caller, project: &str, new: &NewShare) -> Result<(ShareLink, String)> {
    retry(|| team.shares().make(by, project, new)?.commit())
}

fn open(team: &Team, secret: &str) -> Result<OpenShare> {
    team.shares().open(&team.shares().with_secret(secret)?)
}

/// Returns the drive of a project with the files `a` and `b`.
fn files(team: &Team, by: &Caller, project: &str) -> Arc<Drive> {
    let drive = team.access().enter(by, project, ProjectAction::Write).expect("the project opens").drive;
    for name in ["a", "b"] {
        write(&drive, name, 5).expect("the file is written");
    }
    drive
}

/// Adds an empty file by a link for uploads. Returns its name.
fn add_file(team: &Team, link: &ShareLink, drive: &Arc<Drive>) -> Result<Name> {
    let name = Name::new("empty")?;
    let target = WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
    team.shares().add_by_link(link, drive.upload().seal()?, &Actor::new(Door::Dav, 0, 0, "link"), target)
}

fn count(team: &Team, by: &Caller, project: &str) -> usize {
    team.shares().list(by, project, None, 1000).expect("the links are readable").items.len()
}

#[test]
fn a_link_follows_its_file_until_that_is_deleted() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    let (link, secret) = make(&team, &ann, &project, &new("a")).expect("the link is made");
    assert_eq!(open(&team, &secret).expect("it is there").name.to_string(), "a");

    let actor = Actor::new(Door::Dav, 0, 0, "ann");
    let named = |name: &str| (NodeId::ROOT, Name::new(name).expect("the name is valid"));
    drive.rename(&actor, named("a"), named("c")).expect("the file is renamed");
    write(&drive, "a", 9).expect("another file has the old name");
    let opened = open(&team, &secret).expect("it is there");
    assert_eq!((opened.name.to_string(), opened.node.size_bytes()), ("c".to_owned(), 5));
    let listed = team.shares().list(&ann, &project, None, 10).expect("the links are readable").items;
    assert_eq!(listed[0].path.as_deref(), Some("c"));

    drive.remove(&actor, NodeId::ROOT, &named("c").1, Unlink::File).expect("the file is deleted");
    assert_eq!(refusal(open(&team, &secret)), ErrorKind::NotFound);
    let listed = team.shares().list(&ann, &project, None, 10).expect("the links are readable").items;
    assert!(listed[0].path.is_none() && listed[0].id == link.id);

    let (_, whole) = make(&team, &ann, &project, &new("")).expect("the link is made");
    assert_eq!(open(&team, &whole).expect("the project opens").name.to_string(), "photos");
    for (path, kind, error) in
        [("none", ShareKind::Read, ErrorKind::NotFound), ("b", ShareKind::Upload, ErrorKind::Invalid)]
    {
        let new = NewShare { kind: Some(kind), ..new(path) };
        assert_eq!(refusal(make(&team, &ann, &project, &new)), error, "{path}");
    }
}

#[test]
fn a_link_opens_only_what_its_maker_may_share() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "photos").id;
    files(&team, &ann, &project);
    let change = |role| set_role(&team, &ann, &project, "ben", role).expect("the role is changed");
    change(Role::Viewer);
    assert_eq!(refusal(make(&team, &ben, &project, &new("a"))), ErrorKind::Denied);
    change(Role::Editor);
    let (link, secret) = make(&team, &ben, &project, &new("a")).expect("the link is made");
    let works = || open(&team, &secret).is_ok() && team.shares().still_opens(&link);
    assert!(works());

    change(Role::Viewer);
    assert!(!works());
    change(Role::Editor);
    assert!(works());
    let disable = |is_disabled| {
        let change = UserChange { disabled: Some(is_disabled), ..UserChange::default() };
        let seen = team.records().user("ben").expect("the user exists");
        team.accounts().change(&operator(), &seen, change).expect("the user is changed");
    };
    disable(true);
    assert!(!works());
    disable(false);
    assert!(works());
    team.projects().delete(&ann, &project).expect("the project is deleted");
    assert!(!works());
    team.projects().restore(&ann, &project).expect("the project is restored");
    assert!(works());

    // A member who comes back, or another user with the name, has no earlier link.
    team.members().remove(&ann, &project, "ben").expect("the member is removed");
    change(Role::Editor);
    assert!(!works() && count(&team, &ann, &project) == 0);
    let (_, secret) = make(&team, &ben, &project, &new("a")).expect("the link is made");
    team.remove_user(&operator(), "ben").expect("the user is removed");
    let again = team.accounts().add(&operator(), user("ben", ServerRole::User, None));
    again.and_then(|added| added.commit()).expect("the name is free");
    change(Role::Editor);
    assert_eq!(refusal(open(&team, &secret)), ErrorKind::NotFound);
}

#[test]
fn members_remove_their_own_links_and_owners_all() {
    let (team, _) = team();
    let [ann, ben, cat] = users(&team, ["ann", "ben", "cat"]);
    let project = add_project(&team, &ann, "photos").id;
    let other = add_project(&team, &cat, "films").id;
    files(&team, &ann, &project);
    for name in ["ben", "cat"] {
        set_role(&team, &ann, &project, name, Role::Editor).expect("the member is added");
    }
    let make = |by: &Caller| make(&team, by, &project, &new("a")).expect("the link is made").0.id;
    let links = [&ann, &ben, &ben].map(make);
    let remove = |by: &Caller, project: &str, id: &str| team.shares().remove(by, project, id);
    assert_eq!(refusal(remove(&cat, &project, &links[1])), ErrorKind::Denied);
    assert_eq!(refusal(remove(&cat, &other, &links[1])), ErrorKind::NotFound, "it is of another project");
    remove(&ben, &project, &links[1]).expect("it is ben's");
    remove(&ann, &project, &links[2]).expect("ann is an owner");
    assert_eq!(refusal(remove(&ann, &project, &links[2])), ErrorKind::NotFound);
    assert_eq!(count(&team, &cat, &project), 1);
}

#[test]
fn links_end_and_make_room_for_others() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let Project { id: project, number, .. } = add_project(&team, &ann, "photos");
    files(&team, &ann, &project);
    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let short = NewShare { expires: Some(rfc3339(minute)), ..new("a") };
    let (_, secret) = make(&team, &ann, &project, &short).expect("the link is made");
    for _ in 1..1000 {
        make(&team, &ann, &project, &new("a")).expect("the link is made");
    }
    assert_eq!(refusal(make(&team, &ann, &project, &new("a"))), ErrorKind::Denied);
    store.clock.advance(61 * SECOND);
    assert_eq!((refusal(open(&team, &secret)), count(&team, &ann, &project)), (ErrorKind::NotFound, 999));
    assert_eq!(refusal(make(&team, &ann, &project, &short)), ErrorKind::Invalid, "it would have ended");
    make(&team, &ann, &project, &new("a")).expect("one has ended");

    let left = || team.records().guard(&format!("shares/{number}")).expect("the index answers").record.count;
    assert_eq!(left(), 1000);
    team.projects().delete(&ann, &project).expect("the project is deleted");
    store.clock.advance(31 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(left(), 0);
}

#[test]
fn a_parcel_takes_its_file_with_it() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    let parcel = |path| make(&team, &ann, &project, &NewShare { parcel: Some(true), ..new(path) });
    let exists = |path| drive.resolve(&DrivePath::parse(path).expect("the path is valid")).is_ok();
    let remove_expired = || team.shares().remove_expired().expect("nothing fails").map(|wait| wait.as_secs());
    assert_eq!(refusal(parcel("")), ErrorKind::Invalid, "a folder");
    write(&drive, "c", 5).expect("the file is written");
    let [(first, _), (_, late), _] = ["a", "b", "c"].map(|path| parcel(path).expect("the link is made"));
    assert_eq!(remove_expired(), Some(3600));

    // While a program may read it, the file is deleted, but not yet for good.
    let pin = drive.commits().hold();
    store.clock.advance(SECOND);
    team.shares().remove(&ann, &project, &first.id).expect("the link is withdrawn");
    assert_eq!((remove_expired(), exists("a"), count(&team, &ann, &project)), (Some(0), false, 2));
    drop(pin);
    assert_eq!(remove_expired(), Some(3599));

    write(&drive, "c", 6).expect("the file is changed");
    store.clock.advance(3600 * SECOND);
    assert_eq!((remove_expired(), refusal(open(&team, &late))), (None, ErrorKind::NotFound));
    assert_eq!(refusal(parcel("c")), ErrorKind::Invalid, "an old file");
    assert_eq!(["b", "c"].map(exists), [false, true], "a file that a user has changed stays");
    assert!(drive.history().all_deleted(None, 10).expect("the history is readable").entries.is_empty());
}

#[test]
fn the_parcel_of_an_editor_can_be_restored() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("the member is added");
    make(&team, &ben, &project, &NewShare { parcel: Some(true), ..new("a") }).expect("the link is made");
    store.clock.advance(3601 * SECOND);
    assert_eq!(team.shares().remove_expired().expect("nothing fails"), None);
    assert_eq!(drive.history().all_deleted(None, 10).expect("the history is readable").entries.len(), 1);
}

#[test]
fn the_number_of_downloads_is_exact_in_any_race() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    files(&team, &ann, &project);
    let limited = NewShare { downloads: Some(5), ..new("a") };
    let (link, _) = make(&team, &ann, &project, &limited).expect("the link is made");
    let counted: usize = std::thread::scope(|scope| {
        let download =
            || (0..3).filter(|_| team.shares().count_download(&link).expect("the index answers")).count();
        let clients: Vec<_> = (0..4).map(|_| scope.spawn(download)).collect();
        clients.into_iter().map(|client| client.join().expect("no panic")).sum()
    });
    assert_eq!(counted, 5);
    let (free, _) = make(&team, &ann, &project, &new("a")).expect("the link is made");
    assert!((0..9).all(|_| team.shares().count_download(&free).expect("the record is readable")));
    let none = NewShare { downloads: Some(0), ..new("a") };
    assert_eq!(refusal(make(&team, &ann, &project, &none)), ErrorKind::Invalid);
}

#[test]
fn a_link_for_uploads_takes_a_limited_number_of_files() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    let limited = NewShare { kind: Some(ShareKind::Upload), files: Some(5), ..new("") };
    let (link, secret) = make(&team, &ann, &project, &limited).expect("the link is made");
    let is_full = || open(&team, &secret).expect("it is there").is_full;
    assert!(!is_full());
    let added: usize = std::thread::scope(|scope| {
        let add = || (0..3).filter(|_| add_file(&team, &link, &drive).is_ok()).count();
        let clients: Vec<_> = (0..4).map(|_| scope.spawn(add)).collect();
        clients.into_iter().map(|client| client.join().expect("no panic")).sum()
    });
    assert_eq!((added, is_full()), (5, true));
    assert_eq!(refusal(add_file(&team, &link, &drive)), ErrorKind::Denied);
    drive.resolve(&DrivePath::parse("empty (5)").expect("it is valid")).expect("the last file is there");

    let number = || drive.catalog().stored(RecordTable::Guards, format!("link-files/{}", link.id).as_bytes());
    assert!(number().expect("the record is readable").is_some());
    team.shares().remove(&ann, &project, &link.id).expect("the link is removed");
    assert!(number().expect("the record is readable").is_none());
    for (kind, files) in [(ShareKind::Upload, 0), (ShareKind::Read, 5)] {
        let wrong = NewShare { kind: Some(kind), files: Some(files), ..new("") };
        assert_eq!(refusal(make(&team, &ann, &project, &wrong)), ErrorKind::Invalid);
    }
}

#[test]
fn a_link_knows_its_password_only_as_a_hash() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    files(&team, &ann, &project);
    let protected = NewShare { password: Some(PASSWORD.to_owned()), ..new("a") };
    let (link, secret) = make(&team, &ann, &project, &protected).expect("the link is made");
    let text = serde_json::to_string(&link).expect("a record becomes JSON");
    assert!(!text.contains(PASSWORD) && !text.contains(&secret), "{text}");
    let opens = |password| team.shares().is_password(&link, password).expect("the hash is valid");
    assert!(opens(PASSWORD) && !opens("another one") && !opens(""));
    let short = NewShare { password: Some("short".to_owned()), ..new("a") };
    assert_eq!(refusal(make(&team, &ann, &project, &short)), ErrorKind::Invalid);
}

#[test]
fn a_maker_changes_a_link_and_reads_it_again() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "photos").id;
    add_project(&team, &ann, "films");
    files(&team, &ann, &project);
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("the member is added");
    let (link, secret) = make(&team, &ben, &project, &new("")).expect("the link is made");
    let secret_for =
        |by: &Caller| team.shares().find(by, &project, &link.id).expect("the link is there").link;
    assert_eq!((secret_for(&ben), secret_for(&ann)), (Some(format!("/s/{secret}")), None));
    let own = team.shares().list_own(&ben, None, 10).expect("the links are readable").items;
    assert_eq!((own.len(), own[0].project.as_str(), own[0].is_folder), (1, project.as_str(), true));
    assert!(team.shares().list_own(&ann, None, 10).expect("the links are readable").items.is_empty());

    let minute = Timestamp(store.clock.now().0 + 60 * SECOND);
    let change = |by: &Caller, change: ShareUpdate| team.shares().change(by, &project, &link.id, &change);
    let limited = ShareUpdate {
        kind: Some(ShareKind::Both),
        expires: Some(Some(rfc3339(minute))),
        password: Some(Some(PASSWORD.to_owned())),
        files: Some(5),
        ..ShareUpdate::default()
    };
    change(&ben, limited).expect("the link is changed");
    let changed = team.shares().with_secret(&secret).expect("it still opens");
    assert_eq!((changed.kind, changed.expires, changed.files), (ShareKind::Both, Some(minute), Some(5)));
    assert!(team.shares().is_password(&changed, PASSWORD).expect("the hash is valid"));
    let wrong = ShareUpdate { kind: Some(ShareKind::Read), files: Some(5), ..ShareUpdate::default() };
    assert_eq!(refusal(change(&ben, wrong)), ErrorKind::Invalid);
    let free = ShareUpdate {
        kind: Some(ShareKind::Read),
        expires: Some(None),
        password: Some(None),
        ..ShareUpdate::default()
    };
    change(&ann, free).expect("ann is an owner");
    let changed = team.shares().with_secret(&secret).expect("it still opens");
    assert!(changed.expires.is_none() && changed.hash.is_none() && changed.files.is_none());
}

#[test]
fn visits_of_a_link_are_counted_once_a_minute() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    files(&team, &ann, &project);
    let (link, _) = make(&team, &ann, &project, &new("a")).expect("the link is made");
    let visits = || team.shares().find(&ann, &project, &link.id).expect("the link is there");
    assert_eq!((visits().opened, visits().last_opened_at), (0, None));
    let access = team.records().access_version();
    for client in ["192.0.2.1", "192.0.2.1", "192.0.2.2"] {
        team.shares().note_visit(&link, client.parse().expect("the address is valid"));
    }
    store.clock.advance(61 * SECOND);
    team.shares().note_visit(&link, "192.0.2.1".parse().expect("the address is valid"));
    let seen = visits();
    assert_eq!((seen.opened, seen.last_opened_at), (3, Some(rfc3339(store.clock.now()))));
    assert_eq!(team.records().access_version(), access, "the cache of permissions stays");

    team.shares().remove(&ann, &project, &link.id).expect("the link is removed");
    team.shares().note_visit(&link, "192.0.2.3".parse().expect("the address is valid"));
    let left = store.catalog.stored(RecordTable::Uses, &link.key).expect("the record is readable");
    assert!(left.is_none());
}

#[test]
fn links_with_long_paths_are_listed_in_short_pages() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    let actor = Actor::new(Door::Dav, 0, 0, "ann");
    let name = Name::new("x".repeat(250)).expect("the name is valid");
    let below =
        |folder, _| drive.make_folder(&actor, folder, name.clone(), 0o755).expect("the folder is created").id;
    let path = drive.path_of((0..300).fold(NodeId::ROOT, below)).expect("the folder has a path");
    let deep = NewShare { path: path.to_text(), ..new("") };
    for _ in 0..3 {
        make(&team, &ann, &project, &deep).expect("the link is made");
    }
    let mut sizes = Vec::new();
    let mut after = None;
    loop {
        let page = team.shares().list(&ann, &project, after.as_ref(), 10).expect("the links are readable");
        if page.next.is_none() {
            break;
        }
        sizes.push(page.items.len());
        after = page.next;
    }
    assert_eq!(sizes, [1, 1, 1]);
}

#[test]
fn a_link_opens_nothing_that_was_deleted_for_good() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "photos").id;
    let drive = files(&team, &ann, &project);
    let actor = Actor::new(Door::Dav, 0, 0, "ann");
    let name = |text: &str| Name::new(text).expect("the name is valid");
    let top = drive.make_folder(&actor, NodeId::ROOT, name("top"), 0o755).expect("the folder is created").id;
    let from = (NodeId::ROOT, name("a"));
    drive.rename(&actor, from, (top, name("x"))).expect("the file is moved");
    let node = drive.lookup(top, &name("x")).expect("the file is there").id;
    let link = Op::Link { node, parent: top, name: name("y") };
    drive.commit(&actor, Vec::new(), vec![link], Durability::Process).expect("the file has two names");
    let (_, secret) = make(&team, &ann, &project, &new("top/x")).expect("the link is made");
    assert!(open(&team, &secret).is_ok());
    drive.remove(&actor, NodeId::ROOT, &name("top"), Unlink::Tree).expect("the folder is deleted");
    let root = DrivePath::parse("").expect("the path is valid");
    let deleted = drive.history().deleted_in(&root, None, 10).expect("the folder is readable").entries;
    drive.history().purge_deleted(&actor, &deleted[0].gone).expect("the folder is deleted for good");
    assert_eq!(refusal(open(&team, &secret)), ErrorKind::NotFound);
}
