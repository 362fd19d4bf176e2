//! Fixed histories for the promise *Private*, and tests that show that the oracle notices a leak.

use crate::generator::FIRST_STEP;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, Edit, Operation, SaveStyle, Step};
use crate::oracle::{Comeback, Invariant};
use crate::stories::{delete, in_split, rename, replay, save, sync, write};
use crate::tree::{Content, project};
use crate::world::World;

const PHONE: Client = Client::Phone(Anna);

/// Returns a history in which `device` creates a folder, while Anna shares another of that name.
fn new_folder_meets_shared_folder(device: Client) -> Vec<Operation> {
    vec![
        Operation::Sync(device),
        save(device, "home/trip/passport.txt", SaveStyle::InPlace),
        save(PHONE, "home/trip/beach.txt", SaveStyle::InPlace),
        Operation::Server(Command::Share("home/trip".into())),
    ]
}

/// Returns a history in which Anna saves `home/x.txt`, and moves it to her own project.
fn letter_is_taken_back() -> Vec<Operation> {
    vec![
        Operation::Server(Command::CreateOwnProject),
        save(PHONE, "home/x.txt", SaveStyle::Replace),
        sync(Ben),
        Operation::Server(Command::Move("home/x.txt".into(), in_split(0, "diary.txt"))),
    ]
}

/// Runs `operations`, and then lets the server put `content` at `path` without anybody's request.
/// Returns what the oracle says about the server's readers.
fn verdict_on_leak(operations: Vec<Operation>, path: &str, content: Content) -> String {
    let mut world = World::new().expect("the server starts");
    for (number, operation) in (FIRST_STEP..).zip(operations) {
        let step = Step { number, operation };
        world.run(&step).expect("the invariants hold");
    }

    let leaked = world.server.add_file(Ben, path, content);
    leaked.expect("the file is added");
    let violation = world.check_privacy(Comeback::Nothing);
    let violation = violation.expect_err("the oracle notices the leak");
    assert_eq!(violation.invariant, Invariant::Private);
    violation.details
}

#[test]
fn a_new_folder_stays_apart_from_a_shared_folder_of_that_name() {
    for device in [Client::Laptop(Ben), Client::Folder(Ben)] {
        replay(new_folder_meets_shared_folder(device));
    }
}

#[test]
fn the_oracle_notices_a_merge_into_a_shared_folder() {
    let history = new_folder_meets_shared_folder(Client::Laptop(Ben));
    let passport = Content::Written(FIRST_STEP + 1);
    assert_eq!(
        verdict_on_leak(history, "home/trip/passport.txt", passport),
        r#"a guest with the link to home/trip can read [Content(#6), Name("passport")]"#
    );
}

#[test]
fn the_oracle_notices_a_link_that_serves_another_file_of_the_same_name() {
    let history = vec![
        Operation::Server(Command::Share("home/x.txt".into())),
        save(PHONE, "home/a/x.txt", SaveStyle::InPlace),
    ];
    assert_eq!(
        verdict_on_leak(history, "home/x.txt", Content::Written(FIRST_STEP + 1)),
        "a guest with the link to home/x.txt can read [Content(#6)]"
    );
}

#[test]
fn the_oracle_notices_a_version_that_stays_behind() {
    assert_eq!(
        verdict_on_leak(letter_is_taken_back(), "home/x.txt", Content::Written(1)),
        "Ben can read [Content(#1)]"
    );
}

#[test]
fn the_oracle_notices_a_name_that_leaves_its_project() {
    assert_eq!(
        verdict_on_leak(letter_is_taken_back(), "home/diary.txt", Content::Empty),
        r#"Ben can read [Name("diary")]"#
    );
}

#[test]
fn nothing_brings_back_a_file_that_was_taken_back() {
    for attempt in [
        Operation::Server(Command::Undelete("home/x.txt".into())),
        Operation::Server(Command::RestoreAt("home".into(), FIRST_STEP + 1)),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP)),
        // Ben's laptop still lists the file, but has never downloaded it.
        rename(Ben, "home/x.txt", "home/y.txt"),
        write(Ben, "home/x.txt"),
        save(Client::Laptop(Ben), "home/x.txt", SaveStyle::Backup),
    ] {
        replay(letter_is_taken_back().into_iter().chain([attempt]));
    }
}

#[test]
fn an_undo_keeps_a_file_that_has_arrived_with_its_versions() {
    let undo = Command::Undo(project(&in_split(0, "")).into(), Anna, FIRST_STEP);
    let history = letter_is_taken_back().into_iter();
    replay(history.chain([Operation::Server(undo)]));
}

#[test]
fn a_rejected_move_does_not_pass_a_link_to_the_next_file_of_that_name() {
    let copy = Edit::Copy("home/x.txt".into(), "home/y.txt".into());
    replay([
        sync(Anna),
        Operation::Edit(PHONE, copy),
        Operation::Server(Command::Share("home/y.txt".into())),
        delete(Client::Laptop(Anna), "home/x.txt"),
        sync(Anna),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 3)),
        rename(Anna, "home/y.txt", "home/x.txt"),
        rename(Anna, "home/a/x.txt", "home/y.txt"),
    ]);
}
