//! Tests moves between projects, and their undo.

mod history;

use crate::support::{Store, add_project, error_kind, operator, services, set_role, users, write};
use larder_core::{
    DAY_NS, DrivePath, ErrorCode, ErrorKind, Location, Name, NodeId, Result, Role, SECOND_NS,
};
use larder_drive::{
    Actor, ChangeFilter, Destination, Drive, Frontend, MoveRequest, RestorePoint, is_purged,
};
use larder_services::{
    Caller, CompletedMove, HOME, Mover, NewShare, ProjectAction, ProjectHandle, ProjectSplit,
    Services, UserChange,
};
use larder_store::catalog::Replace;
use larder_store::{Durability, Op};
use larder_testkit::faulty::StoreCall;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, mpsc};

const WORK: &str = "work";

/// Ann owns `home` and `work`. Ben is an editor in both, and Vic only in `home`.
struct Family {
    services: Arc<Services>,
    store: Store,
}

impl Family {
    fn without_files() -> Result<Self> {
        let (services, store) = services();
        services.accounts().add_with_hash("ann", Role::Owner, "")?;
        users(&services, ["ben", "vic"]);
        let ann = Caller::operator("ann");
        add_project(&services, &ann, WORK);
        for (project, user) in [(HOME, "ben"), (HOME, "vic"), (WORK, "ben")] {
            set_role(&services, &ann, project, user, Role::Editor)?;
        }
        Ok(Self { services, store })
    }

    /// Returns a family that has Ben's file `trip/photo` in `project`.
    fn with_trip_in(project: &str) -> Result<Self> {
        let family = Self::without_files()?;
        let drive = family.drive(project)?;
        drive.make_folder(&actor("ann"), NodeId::ROOT, name("trip"), 0o755)?;
        family.save(project, "photo", 5)?;
        family.store.clock.advance(SECOND_NS);
        Ok(family)
    }

    /// Opens the services again, as after a crash.
    fn restart(self) -> Result<Self> {
        let Self { services, store } = self;
        drop(services);
        store.faults.clear();
        let services = store.open()?;
        Ok(Self { services, store })
    }

    fn open(&self, project: &str) -> Result<ProjectHandle> {
        let access = self.services.access();
        access.open_project(&Caller::operator("ann"), project, ProjectAction::Write)
    }

    fn drive(&self, project: &str) -> Result<Arc<Drive>> {
        Ok(self.open(project)?.drive)
    }

    fn node(&self, project: &str, path: &str) -> Option<NodeId> {
        let path = DrivePath::parse(path).expect("the path is valid");
        let drive = self.drive(project).expect("the project opens");
        drive.resolve(&path).ok().map(|node| node.id)
    }

    /// Saves a file in `trip` as editors do, by writing a new file and renaming it.
    fn save(&self, project: &str, file: &str, len: usize) -> Result<()> {
        let drive = self.drive(project)?;
        write(&drive, "new.tmp", len)?;
        let trip = self.node(project, "trip").expect("the folder exists");
        let to = Destination {
            to: (trip, name(file)),
            replace: Replace::Posix,
            expect: Vec::new(),
        };
        drive.rename(&actor("ben"), (NodeId::ROOT, name("new.tmp")), to)
    }

    fn move_trip(&self, user: &str, from: &str, to: &str) -> Result<CompletedMove> {
        let (from, to) = (self.open(from)?, self.open(to)?);
        let request = trip_request(&from)?;
        as_mover(user, |mover| {
            let moves = self.services.moves();
            moves.move_entry(mover, (&from, &to), &request)
        })
    }

    fn undo(&self, user: &str, project: &str) -> Result<CompletedMove> {
        let project = self.open(project)?;
        as_mover(user, |mover| {
            self.services.moves().undo(mover, &project, &trip())
        })
    }

    /// Creates a share link, and returns its secret.
    fn share(&self, user: &str, project: &str, path: &str) -> Result<String> {
        let new = NewShare {
            path: path.to_owned(),
            ..NewShare::default()
        };
        let (caller, id) = (Caller::operator(user), self.open(project)?.id);
        Ok(self
            .services
            .shares()
            .create(&caller, &id, &new)?
            .commit()?
            .1)
    }

    /// Returns true if a share link leads to the photo in `project`.
    fn leads_to_photo(&self, secret: &str, project: &str) -> Result<bool> {
        let shares = self.services.shares();
        let link = shares.find_by_secret(secret)?;
        let Ok(target) = shares.open(&link) else {
            return Ok(false);
        };
        let is_in_project = link.project == self.open(project)?.number;
        Ok(is_in_project && Some(target.node.id) == self.node(project, "trip/photo"))
    }

    fn set_quota_of_ann(&self, bytes: u64) -> Result<()> {
        let change = UserChange {
            quota: Some(Some(bytes)),
            ..UserChange::default()
        };
        let ann = self.services.records().user("ann")?;
        self.services
            .accounts()
            .change(&operator(), &ann, change)
            .map(drop)
    }

    fn deleted_count(&self, project: &str) -> Result<usize> {
        let (drive, root) = (self.drive(project)?, DrivePath::default());
        Ok(drive.history().deleted_in(&root, None, 10)?.entries.len())
    }
}

fn actor(user: &str) -> Actor {
    Actor::new(Frontend::Api, 0, 0, user)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn trip() -> Location {
    (NodeId::ROOT, name("trip"))
}

fn trip_request(from: &ProjectHandle) -> Result<MoveRequest> {
    Ok(MoveRequest {
        node: from.drive.lookup(NodeId::ROOT, &name("trip"))?.id,
        from: trip(),
        expect: Vec::new(),
        to: Destination {
            replace: Replace::Tree,
            ..trip().into()
        },
    })
}

fn as_mover(
    user: &str,
    run: impl FnOnce(Mover<'_>) -> Result<CompletedMove>,
) -> Result<CompletedMove> {
    run(Mover {
        caller: &Caller::operator(user),
        actor: &actor(user),
        may_fetch: false,
        check: &|| Ok(()),
    })
}

#[test]
fn stars_and_the_links_of_the_mover_follow() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let (home, work) = (family.drive(HOME)?, family.drive(WORK)?);
    let photo = family.node(HOME, "trip/photo").expect("the file exists");
    for user in ["ben", "vic"] {
        let ops = home.favorites().set_ops(user, photo, true)?;
        home.commit(&actor(user), Vec::new(), ops, Durability::Process)?;
    }
    let own_link = family.share("ann", HOME, "trip/photo")?;
    let other_link = family.share("ben", HOME, "trip/photo")?;

    let nodes = HashSet::from_iter(family.node(HOME, "trip"));
    let effects = family.services.moves().effects(
        &Caller::operator("ann"),
        (&family.open(HOME)?, &nodes),
        (&family.open(WORK)?, NodeId::ROOT),
    )?;
    assert_eq!(effects.former_readers, ["vic"]);
    assert_eq!((effects.new_readers.len(), effects.ended_links), (0, 1));

    family.move_trip("ann", HOME, WORK)?;
    let copy = Vec::from_iter(family.node(WORK, "trip/photo"));
    assert_eq!(work.favorites().list("ben")?, copy);
    assert_eq!(work.favorites().list("vic")?, []);
    assert!(family.leads_to_photo(&own_link, WORK)?);
    assert!(!family.leads_to_photo(&other_link, WORK)?);

    family.undo("ann", WORK)?;
    assert_eq!(family.node(HOME, "trip/photo"), Some(photo));
    assert!(family.leads_to_photo(&own_link, HOME)?);
    assert!(family.leads_to_photo(&other_link, HOME)?);
    assert_eq!(home.favorites().list("vic")?, [photo]);
    assert_eq!(
        [family.deleted_count(HOME)?, family.deleted_count(WORK)?],
        [0; 2]
    );
    Ok(())
}

#[test]
fn stars_follow_a_copy_but_links_do_not() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let (home, work) = (family.open(HOME)?, family.open(WORK)?);
    let photo = family.node(HOME, "trip/photo").expect("the file exists");
    for user in ["ben", "vic"] {
        let ops = home.drive.favorites().set_ops(user, photo, true)?;
        home.drive
            .commit(&actor(user), Vec::new(), ops, Durability::Process)?;
    }
    let link = family.share("ann", HOME, "trip/photo")?;
    work.drive
        .make_folder(&actor("ann"), NodeId::ROOT, name("trip"), 0o755)?;
    family.store.clock.advance(SECOND_NS);
    family.save(WORK, "photo", 5)?;

    let [source, copy] =
        [HOME, WORK].map(|project| family.node(project, "trip").expect("the folder exists"));
    let unknown = NodeId(1 << 40);
    let copies = HashMap::from([(source, copy), (unknown, copy), (photo, unknown)]);
    let moves = family.services.moves();
    moves.follow_copies(&Caller::operator("ben"), (&home, &work), &copies)?;
    assert_eq!(work.drive.favorites().list("ben")?, [], "Ann made the copy");
    moves.follow_copies(&Caller::operator("ann"), (&home, &work), &copies)?;

    let starred = Vec::from_iter(family.node(WORK, "trip/photo"));
    assert_eq!(work.drive.favorites().list("ben")?, starred);
    assert_eq!(work.drive.favorites().list("vic")?, []);
    assert!(!family.leads_to_photo(&link, WORK)?);
    Ok(())
}

#[test]
fn the_mover_must_be_allowed_to_write_in_both_projects() -> Result<()> {
    for (from, to) in [(HOME, WORK), (WORK, HOME)] {
        let family = Family::with_trip_in(from)?;
        assert_eq!(
            error_kind(family.move_trip("vic", from, to)),
            ErrorKind::NotFound
        );
        assert_eq!(family.node(to, "trip"), None);
    }
    Ok(())
}

#[test]
fn files_are_in_exactly_one_project_after_a_crash_at_any_commit() -> Result<()> {
    // Only the commits of `home` can fail, so it takes both parts in turn.
    let directions = [(HOME, WORK), (WORK, HOME)];
    for ((from, to), is_undo) in directions
        .into_iter()
        .flat_map(|ends| [(ends, false), (ends, true)])
    {
        for passes in 0.. {
            let family = Family::with_trip_in(if is_undo { to } else { from })?;
            let link = family.share("ann", if is_undo { to } else { from }, "trip/photo")?;
            if is_undo {
                family.move_trip("ann", to, from)?;
            }

            let faults = &family.store.faults;
            faults.fail(StoreCall::Commit, passes, u64::MAX, ErrorKind::Unavailable);
            let outcome = family.move_trip("ann", from, to);
            let is_finished = outcome.is_ok() && family.leads_to_photo(&link, to)?;
            let family = family.restart()?;

            let holders = [from, to].map(|project| family.node(project, "trip/photo").is_some());
            let context = format!("{from} to {to}, undo {is_undo}, after {passes} commits");
            assert_ne!(holders[0], holders[1], "{context}");
            assert!(holders[1] || outcome.is_err(), "{context}");
            assert!(
                family.leads_to_photo(&link, if holders[1] { to } else { from })?,
                "{context}"
            );
            if is_finished {
                break;
            }
            assert!(passes < 20, "the move never succeeds");
        }
    }
    Ok(())
}

#[test]
fn a_write_during_the_move_comes_along() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let (home, trip) = (family.drive(HOME)?, family.node(HOME, "trip"));
    family.store.faults.before_next_commit(Box::new(move || {
        let trip = trip.expect("the folder exists");
        home.make_folder(&actor("ben"), trip, name("late"), 0o755)
            .expect("the folder is created");
    }));

    family.move_trip("ann", HOME, WORK)?;
    assert!(family.node(WORK, "trip/late").is_some());
    assert_eq!(family.node(HOME, "trip"), None);
    Ok(())
}

#[test]
fn only_members_who_cannot_follow_may_restore_the_source() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let home = family.drive(HOME)?;
    let before = RestorePoint::At(home.now());
    family.store.clock.advance(SECOND_NS);
    family.move_trip("ann", HOME, WORK)?;
    // A viewer cannot move the files back.
    set_role(
        &family.services,
        &Caller::operator("ann"),
        WORK,
        "vic",
        Role::Viewer,
    )?;

    let path = DrivePath::parse("trip")?;
    let restore = |user| home.history().restore(&actor(user), &path, before, None);
    assert_eq!(
        restore("ben").err().map(|error| error.code()),
        Some(ErrorCode::MovedToProject)
    );
    restore("vic")?;
    assert!(family.node(HOME, "trip/photo").is_some());

    assert_eq!(error_kind(family.undo("ann", WORK)), ErrorKind::Invalid);
    assert!(family.node(WORK, "trip/photo").is_some());
    Ok(())
}

#[test]
fn undoing_the_changes_of_the_destination_leaves_the_files_there() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let work = family.drive(WORK)?;
    let filter = ChangeFilter {
        since: Some(work.now()),
        ..ChangeFilter::default()
    };
    family.store.clock.advance(SECOND_NS);
    family.move_trip("ann", HOME, WORK)?;
    family.store.clock.advance(SECOND_NS);

    let problems = work.history().undo(&actor("ann"), &filter)?.problems;
    let codes = Vec::from_iter(problems.listed.iter().map(|problem| problem.code));
    assert_eq!(codes, [ErrorCode::MovedFromProject]);
    assert!(family.node(WORK, "trip/photo").is_some());
    Ok(())
}

#[test]
fn undoing_the_changes_of_a_project_leaves_a_file_that_has_returned() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let folder = family.move_trip("ann", HOME, WORK)?.node;
    let (home, work) = (family.open(HOME)?, family.open(WORK)?);
    let request = MoveRequest {
        node: family.node(WORK, "trip/photo").expect("the file exists"),
        from: (folder, name("photo")),
        expect: Vec::new(),
        to: trip().into(),
    };
    as_mover("ann", |mover| {
        let moves = family.services.moves();
        moves.move_entry(mover, (&work, &home), &request)
    })?;

    family.store.clock.advance(SECOND_NS);
    let filter = ChangeFilter {
        since: Some(work.drive.now()),
        ..ChangeFilter::default()
    };
    family.store.clock.advance(SECOND_NS);
    family.undo("ann", HOME)?;
    family.store.clock.advance(SECOND_NS);

    work.drive.history().undo(&actor("ann"), &filter)?;
    assert_eq!(family.node(WORK, "trip/photo"), Some(request.node));
    Ok(())
}

#[test]
fn a_rename_after_the_move_can_be_undone() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    family.move_trip("ann", HOME, WORK)?;
    family.store.clock.advance(SECOND_NS);
    let work = family.drive(WORK)?;
    let filter = ChangeFilter {
        since: Some(work.now()),
        ..ChangeFilter::default()
    };
    family.store.clock.advance(SECOND_NS);
    work.rename(&actor("ann"), trip(), (NodeId::ROOT, name("rome")))?;

    work.history().undo(&actor("ann"), &filter)?;
    assert!(family.node(WORK, "trip/photo").is_some());
    assert_eq!(family.node(WORK, "rome"), None);
    Ok(())
}

#[test]
fn an_undo_leaves_later_work_in_the_destination() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    family.save(HOME, "map", 3)?;
    family.store.clock.advance(SECOND_NS);
    family.move_trip("ann", HOME, WORK)?;
    family.save(WORK, "photo", 6)?;
    family.save(WORK, "added", 7)?;

    assert!(family.undo("ann", WORK)?.has_left_changes);
    let exists = |project| {
        ["photo", "added", "map"]
            .map(|file| family.node(project, &format!("trip/{file}")).is_some())
    };
    assert_eq!(exists(HOME), [true, false, true]);
    assert_eq!(exists(WORK), [true, true, false]);
    Ok(())
}

#[test]
fn moving_back_is_an_undo_only_for_the_mover_and_for_a_day() -> Result<()> {
    for (user, wait_ns, is_undo) in [("ann", 0, true), ("ben", 0, false), ("ann", DAY_NS, false)] {
        let family = Family::with_trip_in(HOME)?;
        family.move_trip("ann", HOME, WORK)?;
        family.store.clock.advance(wait_ns);

        assert_eq!(family.move_trip(user, WORK, HOME)?.is_undo, is_undo);
        assert!(family.node(HOME, "trip/photo").is_some());
        assert_eq!(family.deleted_count(WORK)?, usize::from(!is_undo));
    }
    Ok(())
}

#[test]
fn a_shared_folder_can_be_moved_back() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let link = family.share("ben", HOME, "trip/photo")?;
    let (services, ann) = (&family.services, Caller::operator("ann"));
    let split = ProjectSplit {
        path: "trip".to_owned(),
        name: None,
    };
    let id = services.split_project(&ann, HOME, &split)?;
    write(&family.drive(&id)?, "added", 1)?;

    assert_eq!(services.move_project_back(&ann, &id)?.path, "trip");
    assert!(family.node(HOME, "trip/added").is_some());
    assert!(family.leads_to_photo(&link, HOME)?);
    assert_eq!(error_kind(family.open(&id)), ErrorKind::NotFound);
    assert_eq!(
        error_kind(services.project_origin(&ann, WORK)),
        ErrorKind::NotFound
    );
    Ok(())
}

#[test]
fn a_link_to_changed_files_does_not_serve_their_originals() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    family.move_trip("ann", HOME, WORK)?;
    family.store.clock.advance(SECOND_NS);
    family.save(WORK, "photo", 6)?;
    let link = family.share("ann", WORK, "trip")?;

    family.undo("ann", WORK)?;
    let link = family.services.shares().find_by_secret(&link)?;
    assert_eq!(link.project, family.open(WORK)?.number);
    Ok(())
}

#[test]
fn only_bytes_that_the_source_frees_are_exempt_from_the_quota_of_a_user() -> Result<()> {
    let family = Family::with_trip_in(WORK)?;
    add_project(&family.services, &Caller::operator("ann"), "archive");
    family.set_quota_of_ann(5)?;
    family.move_trip("ann", WORK, "archive")?;

    family.save("archive", "photo", 0)?;
    family.save("archive", "added", 5)?;
    assert_eq!(
        error_kind(family.undo("ann", "archive")),
        ErrorKind::QuotaExceeded
    );

    let node = family
        .node("archive", "trip/added")
        .expect("the file exists");
    let (parent, name) = (NodeId::ROOT, name("second name"));
    let ops = vec![Op::Link { node, parent, name }];
    family
        .drive("archive")?
        .commit(&actor("ann"), Vec::new(), ops, Durability::Process)?;
    assert_eq!(
        error_kind(family.move_trip("ann", "archive", WORK)),
        ErrorKind::QuotaExceeded
    );
    Ok(())
}

#[test]
fn a_move_gives_up_without_a_trace_if_the_source_keeps_changing() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let (from, to) = (family.open(HOME)?, family.open(WORK)?);
    let request = trip_request(&from)?;

    let moved = as_mover("ann", |mover| {
        let check = &|| family.save(HOME, "photo", 6);
        let moves = family.services.moves();
        moves.move_entry(Mover { check, ..mover }, (&from, &to), &request)
    });
    assert_eq!(error_kind(moved), ErrorKind::Locked);
    assert!(family.node(HOME, "trip/photo").is_some());
    assert_eq!(
        (family.node(WORK, "trip"), family.deleted_count(WORK)?),
        (None, 0)
    );
    Ok(())
}

#[test]
fn an_undo_needs_room_for_what_the_move_has_replaced() -> Result<()> {
    let family = Family::with_trip_in(WORK)?;
    add_project(&family.services, &Caller::operator("ann"), "archive");
    let archive = family.drive("archive")?;
    write(&archive, "trip", 4)?;
    family.set_quota_of_ann(9)?;
    family.move_trip("ann", WORK, "archive")?;

    family.set_quota_of_ann(8)?;
    assert_eq!(
        error_kind(family.undo("ann", "archive")),
        ErrorKind::QuotaExceeded
    );
    family.set_quota_of_ann(9)?;
    family.undo("ann", "archive")?;
    assert_eq!(archive.catalog().used_bytes()?, 4);
    Ok(())
}

#[test]
fn an_undo_keeps_the_history_of_files_that_passed_through_the_folder() -> Result<()> {
    let family = Family::with_trip_in(HOME)?;
    let copy = family.move_trip("ann", HOME, WORK)?.node;
    family.save(WORK, "draft", 3)?;
    let work = family.drive(WORK)?;
    work.rename(
        &actor("ann"),
        (copy, name("draft")),
        (NodeId::ROOT, name("final")),
    )?;

    family.undo("ann", WORK)?;
    assert!(!is_purged(work.catalog(), &work.node(copy)?)?);
    Ok(())
}

#[test]
fn files_that_a_move_replaces_count_as_lost() -> Result<()> {
    let family = Family::with_trip_in(WORK)?;
    add_project(&family.services, &Caller::operator("ann"), "archive");
    family.move_trip("ann", WORK, "archive")?;
    write(&family.drive(WORK)?, "trip", 4)?;
    family.store.clock.advance(30 * DAY_NS);
    let (sender, losses) = mpsc::channel();
    family
        .services
        .drives()
        .observe_losses(Arc::new(move |project, lost| {
            let count = lost.files.len();
            sender
                .send((project, count))
                .expect("the test is listening");
        }));

    // The files stay with their owner and their members, so the source loses nothing.
    family.move_trip("ann", "archive", WORK)?;
    let lost = Vec::from_iter(losses.try_iter().filter(|(_, count)| *count > 0));
    assert_eq!(lost, [(family.open(WORK)?.number, 1)]);
    Ok(())
}
