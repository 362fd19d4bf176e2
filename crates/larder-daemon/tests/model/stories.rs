//! Fixed histories, for races that few random histories contain.

use crate::History;
use crate::generator::FIRST_STEP;
use crate::operation::User::{Anna, Ben};
use crate::operation::{
    Client, Command, DesktopAction, Edit, Fullness, LaptopEvent, Operation, SaveStyle, Step, User,
};
use crate::tree::{Content, project};
use larder_testkit::{Random, rounds};

/// Runs `operations` after both laptops have synced, and prints the story.
pub fn tell(operations: impl IntoIterator<Item = Operation>) -> History {
    tell_from_start([sync(Anna), sync(Ben)].into_iter().chain(operations))
}

/// Like [`tell`], but no client has synced yet, as in a random history.
pub fn tell_from_start(operations: impl IntoIterator<Item = Operation>) -> History {
    let mut steps = (FIRST_STEP..)
        .zip(operations)
        .map(|(number, operation)| Step { number, operation });
    let history = History::run(|_| steps.next());

    history.print_story();
    history
}

/// Runs `operations`, and checks the invariants.
fn play(operations: impl IntoIterator<Item = Operation>) -> History {
    let history = tell(operations);
    assert_eq!(history.violated_invariant(), None);
    history
}

/// Runs a shrunk random history, and checks the invariants.
pub fn replay(operations: impl IntoIterator<Item = Operation>) {
    assert_eq!(tell_from_start(operations).violated_invariant(), None);
}

fn every_step_had_effect(history: &History) -> bool {
    history.steps.iter().all(|(_, had_effect)| *had_effect)
}

/// Plays `operations`, each of which must have an effect.
fn check(operations: impl IntoIterator<Item = Operation>) {
    let history = play(operations);
    assert!(every_step_had_effect(&history), "a step had no effect");
}

pub fn sync(user: User) -> Operation {
    Operation::Sync(Client::Laptop(user))
}

fn pull(user: User) -> Operation {
    Operation::Laptop(user, LaptopEvent::Pull)
}

pub fn write(user: User, path: &str) -> Operation {
    Operation::Edit(
        Client::Laptop(user),
        Edit::Save(path.into(), SaveStyle::InPlace),
    )
}

pub fn save(client: Client, path: &str, style: SaveStyle) -> Operation {
    Operation::Edit(client, Edit::Save(path.into(), style))
}

pub fn move_to(client: Client, from: &str, to: &str) -> Operation {
    Operation::Edit(client, Edit::Move(from.into(), to.into()))
}

pub fn delete(client: Client, path: &str) -> Operation {
    Operation::Edit(client, Edit::Delete(path.into()))
}

pub fn rename(user: User, from: &str, to: &str) -> Operation {
    Operation::Edit(Client::Laptop(user), Edit::Move(from.into(), to.into()))
}

pub fn trash(user: User, path: &str) -> Operation {
    Operation::Desktop(user, DesktopAction::Trash(path.into()))
}

pub fn transfer(user: User, from: &str, to: &str) -> Operation {
    Operation::Desktop(user, DesktopAction::Transfer(from.into(), to.into()))
}

/// Returns the path of `name` in the project that the step at `index` of a story has split off.
pub fn in_split(index: u32, name: &str) -> String {
    format!("project{}/{name}", FIRST_STEP + index)
}

#[test]
fn late_work_survives_if_its_file_is_trashed_and_deleted_at_once() {
    let file = "home/a/b/z.txt";
    let race = [
        delete(Client::Phone(Ben), file),
        write(Anna, file),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        sync(Anna),
    ];
    let trash_and_delete = [trash(Ben, file), delete(Client::Laptop(Ben), "home/a/b")];
    check([&trash_and_delete[..1], &race].concat());
    check([&trash_and_delete[..], &race].concat());
}

#[test]
fn a_conflict_copy_of_a_trashed_file_stays_out_of_the_trash() {
    let race = [
        write(Anna, "home/a/x.txt"),
        trash(Anna, "home/a/x.txt"),
        sync(Anna),
        write(Ben, "home/a/x.txt"),
    ];
    check(race);
}

#[test]
fn late_work_leaves_the_trash_into_which_an_undo_moved_its_file() {
    let put_back_step = FIRST_STEP + 4;
    check([
        trash(Ben, "home/x.txt"),
        sync(Ben),
        Operation::Desktop(Ben, DesktopAction::PutBack("home/x.txt".into())),
        sync(Ben),
        Operation::Server(Command::Undo("home".into(), Ben, put_back_step)),
        write(Ben, "home/x.txt"),
    ]);
}

#[test]
fn late_work_does_not_return_to_an_emptied_or_purged_trash() {
    let empty = [Operation::Desktop(Anna, DesktopAction::EmptyTrash)];
    let purge = [Operation::Server(Command::Purge("home".into()))];
    for ending in [&empty[..], &purge] {
        for (path, written) in [
            ("home/a", "home/a/x.txt"),
            ("home/a", "home/a/z.txt"),
            ("home/a/b", "home/a/b/z.txt"),
            ("home/a/y.txt", "home/a/y.txt"),
            ("home/a/x.txt", "home/a/x.txt"),
        ] {
            let race = [
                write(Ben, written),
                trash(Anna, "home/x.txt"),
                trash(Anna, path),
                sync(Anna),
                pull(Ben),
            ];
            check([&race[..], ending].concat());
        }
    }
}

#[test]
fn an_edit_that_an_unsent_change_has_hidden_stays_out_of_the_trash() {
    for unsent in [
        write(Anna, "home/a/x.txt"),
        rename(Anna, "home/a/x.txt", "home/a/z.txt"),
        Operation::Edit(Client::Laptop(Anna), Edit::Delete("home/a/x.txt".into())),
    ] {
        check([
            unsent,
            write(Ben, "home/a/x.txt"),
            write(Ben, "home/x.txt"),
            sync(Ben),
            pull(Anna),
            trash(Anna, "home/a"),
        ]);
    }
}

#[test]
fn late_work_survives_when_a_folder_is_trashed_from_a_copy_of_a_trash() {
    check([
        write(Anna, "home/a/.Trash-1000/c/x.txt"),
        sync(Anna),
        sync(Ben),
        write(Ben, "home/a/.Trash-1000/c/z.txt"),
        sync(Ben),
        trash(Anna, "home/a/.Trash-1000/c"),
    ]);
}

#[test]
fn late_work_survives_if_it_revives_what_another_laptop_is_trashing() {
    for path in ["home/a/b/z.txt", "home/a/b"] {
        let history = play([
            trash(Ben, path),
            Operation::Edit(Client::Phone(Ben), Edit::Delete(path.into())),
            write(Anna, "home/a/b/z.txt"),
            Operation::Laptop(Ben, LaptopEvent::PushOnce),
            sync(Anna),
        ]);

        let tree = history.outcome.expect("the invariants hold");
        assert!(tree.has_path("home/a/b/z.txt"), "{tree:?}");
    }
}

#[test]
fn a_folder_with_hidden_files_is_trashed_without_them() {
    let hide = Operation::Laptop(Anna, LaptopEvent::Hide("home/a/b".into()));
    check([hide.clone(), trash(Anna, "home/a/x.txt")]);
    check([hide, trash(Anna, "home/a")]);
}

#[test]
fn late_work_in_a_synced_folder_stays_out_of_the_trash() {
    let folder = Client::Folder(Ben);
    for path in ["home/a", "home/a/x.txt"] {
        let edit = Edit::Save("home/a/x.txt".into(), SaveStyle::InPlace);
        check([
            Operation::Sync(folder),
            trash(Anna, path),
            sync(Anna),
            Operation::Edit(folder, edit),
        ]);
    }
}

#[test]
fn late_work_does_not_return_to_a_shared_folder_that_took_the_old_path() {
    check([
        trash(Anna, "home/a/x.txt"),
        rename(Anna, "home/a", "home/c"),
        write(Anna, "home/a/z.txt"),
        sync(Anna),
        Operation::Server(Command::Share("home/a".into())),
        write(Ben, "home/a/x.txt"),
    ]);
}

#[test]
fn an_edit_stays_out_of_the_trash_when_its_file_is_trashed_in_a_new_folder() {
    check([
        write(Ben, "home/x.txt"),
        sync(Ben),
        rename(Anna, "home/x.txt", "home/c/x.txt"),
        trash(Anna, "home/c"),
    ]);
}

#[test]
fn trashing_a_file_that_is_already_deleted_does_not_revive_it() {
    let delete = Operation::Edit(Client::Phone(Anna), Edit::Delete("home/x.txt".into()));
    check([
        trash(Ben, "home/x.txt"),
        write(Anna, "home/x.txt"),
        sync(Anna),
        delete,
    ]);
}

#[test]
fn a_restore_to_a_time_brings_back_the_link_of_a_trashed_file() {
    let file = "home/a/x.txt";
    let save = Edit::Save(file.into(), SaveStyle::Replace);
    let save = Operation::Edit(Client::Laptop(Anna), save);

    for (change, trashed, restored) in [
        (write(Anna, file), file, file),
        (write(Anna, file), "home/a", "home"),
        (save.clone(), file, file),
        (save, "home/a", "home/a"),
        (rename(Anna, file, "home/z.txt"), "home/z.txt", "home/a"),
    ] {
        check([
            Operation::Server(Command::Share(file.into())),
            change,
            sync(Anna),
            trash(Anna, trashed),
            sync(Anna),
            Operation::Server(Command::RestoreAt(restored.into(), FIRST_STEP)),
        ]);
    }
}

#[test]
fn a_folder_leaves_the_trash_with_all_its_files_after_an_unseen_restore() {
    for restored in ["home/a", "home/a/b"] {
        check([
            write(Ben, "home/a/b/new.txt"),
            trash(Ben, "home/a/b"),
            sync(Ben),
            Operation::Server(Command::RestoreAt(restored.into(), FIRST_STEP)),
            Operation::Desktop(Ben, DesktopAction::PutBack("home/a/b".into())),
        ]);
    }
}

#[test]
fn undoing_late_changes_to_a_split_folder_does_not_copy_the_project() {
    let edit = |edit| Operation::Edit(Client::Laptop(Anna), edit);
    let save = edit(Edit::Save("home/a/x.txt".into(), SaveStyle::Replace));

    for (early_change, late_change, file) in [
        (save.clone(), save.clone(), "home/a/x.txt"),
        (
            save.clone(),
            write(Anna, "home/a/new.txt"),
            "home/a/new.txt",
        ),
        (
            rename(Anna, "home/a/x.txt", "home/early.txt"),
            save,
            "home/a/x.txt",
        ),
    ] {
        check([
            early_change,
            sync(Anna),
            late_change,
            rename(Anna, file, "home/late.txt"),
            Operation::Server(Command::Split("home/a".into())),
            edit(Edit::Delete("home/a".into())),
            sync(Anna),
            Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP)),
        ]);
    }
}

#[test]
fn an_undo_keeps_a_file_whose_move_looked_like_a_save() {
    let folder = Client::Folder(Ben);
    // The purge finds nothing, unless the move was sent as a deletion.
    play([
        Operation::Sync(folder),
        move_to(folder, "home/x.txt", "home/x.txt~"),
        move_to(folder, "home/a/x.txt", "home/x.txt"),
        Operation::Sync(folder),
        Operation::Server(Command::Purge("home".into())),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP)),
    ]);
}

#[test]
fn a_moved_and_deleted_folder_returns_without_its_split_subfolder() {
    let delete = Edit::Delete("home/a".into());
    let rename = Edit::Move("home/a".into(), "home/c".into());
    for (late, early) in [(delete.clone(), rename.clone()), (rename, delete)] {
        let history = play([
            Operation::Server(Command::Split("home/a/b".into())),
            Operation::Edit(Client::Laptop(Anna), late),
            Operation::Edit(Client::Phone(Anna), early),
        ]);

        let tree = history.outcome.expect("the invariants hold");
        assert!(tree.has_path("home/c/x.txt"), "{tree:?}");
        assert!(!tree.has_path("home/c/b"), "{tree:?}");
    }
}

#[test]
fn a_moved_and_deleted_folder_returns_without_the_files_that_a_split_took() {
    let delete = Edit::Delete("home/a".into());
    let rename = Edit::Move("home/a".into(), "home/c".into());
    for (late, early) in [(delete.clone(), rename.clone()), (rename, delete)] {
        let history = play([
            write(Anna, "home/a/b/y.txt"),
            sync(Anna),
            Operation::Server(Command::Split("home/a/b".into())),
            write(Ben, "home/a/b/z.txt"),
            sync(Ben),
            Operation::Edit(Client::Laptop(Anna), late),
            Operation::Edit(Client::Phone(Anna), early),
        ]);

        let tree = history.outcome.expect("the invariants hold");
        assert!(tree.has_path("home/c/x.txt"), "{tree:?}");
        assert!(!tree.has_path("home/c/b/y.txt"), "{tree:?}");
    }
}

#[test]
fn a_restored_server_does_not_apply_unsent_changes_to_unrelated_files() {
    let phone = |edit| Operation::Edit(Client::Phone(Ben), edit);
    check([
        Operation::Server(Command::BackUp),
        phone(Edit::Save("home/a/new.txt".into(), SaveStyle::InPlace)),
        sync(Anna),
        rename(Anna, "home/a/new.txt", "home/a/moved.txt"),
        Operation::Server(Command::RestoreServer),
        phone(Edit::Save("home/other.txt".into(), SaveStyle::InPlace)),
        phone(Edit::Delete("home/other.txt".into())),
    ]);
}

#[test]
fn unsent_changes_reach_the_new_address_after_a_crash() {
    check([
        write(Ben, "home/x.txt"),
        Operation::Server(Command::ChangeAddress),
        write(Ben, "home/y.txt"),
        Operation::Laptop(Ben, LaptopEvent::Crash),
    ]);
}

#[test]
fn a_download_finds_the_new_address() {
    let copy = Edit::Copy("home/x.txt".into(), "home/z.txt".into());
    check([
        Operation::Server(Command::ChangeAddress),
        Operation::Laptop(Ben, LaptopEvent::GoOnline),
        Operation::Edit(Client::Laptop(Ben), copy),
    ]);
}

#[test]
fn videos_arrive_in_a_folder_that_was_moved_after_a_save_overtook_them() {
    let push_once = Operation::Laptop(Anna, LaptopEvent::PushOnce);
    check([
        write(Anna, "home/a/u.mp4"),
        write(Anna, "home/a/v.mp4"),
        write(Anna, "home/a/x.txt"),
        push_once.clone(),
        rename(Ben, "home/a", "home/c"),
        sync(Ben),
        push_once,
    ]);
}

#[test]
fn a_tiny_cache_keeps_pinned_open_and_unsent_files() {
    let laptop = Client::Laptop(Anna);
    check([
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/b".into())),
        Operation::Open(laptop, "home/x.txt".into()),
        Operation::Laptop(Anna, LaptopEvent::GoOffline),
        write(Anna, "home/y.txt"),
        Operation::Laptop(Anna, LaptopEvent::ShrinkCache),
        Operation::SaveOpen(laptop),
    ]);
}

#[test]
fn folder_sync_keeps_the_writes_to_an_open_file() {
    let folder = Client::Folder(Ben);
    let save = Edit::Save("home/x.txt".into(), SaveStyle::InPlace);
    check([
        Operation::Sync(folder),
        Operation::Open(folder, "home/x.txt".into()),
        Operation::Edit(Client::Phone(Anna), save),
        Operation::Edit(Client::Phone(Anna), Edit::Delete("home/a/x.txt".into())),
        Operation::Sync(folder),
        Operation::SaveOpen(folder),
    ]);
}

#[test]
fn devices_with_unsent_changes_catch_up_after_their_cursors_expire() {
    let folder = Client::Folder(Ben);
    check([
        Operation::Sync(folder),
        rename(Anna, "home/a", "home/c"),
        sync(Anna),
        write(Ben, "home/a/x.txt"),
        Operation::Edit(
            folder,
            Edit::Save("home/a/z.txt".into(), SaveStyle::InPlace),
        ),
        Operation::Server(Command::Compact),
    ]);
}

#[test]
fn an_offline_version_survives_setting_the_clock_back() {
    check([
        write(Anna, "home/x.txt"),
        Operation::Wait,
        Operation::SetClock(Anna, -120),
        write(Anna, "home/x.txt"),
    ]);
}

#[test]
fn a_full_cache_does_not_make_a_new_file_look_like_a_save() {
    play([
        Operation::Server(Command::Share("home/a/x.txt".into())),
        rename(Ben, "home/a/x.txt", "home/z.txt"),
        rename(Ben, "home/z.txt", "home/x.txt"),
        Operation::Laptop(Ben, LaptopEvent::ShrinkCache),
        Operation::Wait,
        Operation::Edit(Client::Laptop(Ben), Edit::Delete("home/x.txt".into())),
        write(Ben, "home/z.txt"),
    ]);
}

#[test]
fn a_pin_resumes_when_the_disk_has_room_again() {
    for fullness in [Fullness::BelowFloor, Fullness::Completely] {
        check([
            Operation::Laptop(Ben, LaptopEvent::FillDisk(fullness)),
            Operation::Laptop(Ben, LaptopEvent::Pin("home/a".into())),
            write(Anna, "home/a/z.txt"),
            sync(Anna),
            sync(Ben),
            Operation::Laptop(Ben, LaptopEvent::Crash),
        ]);
    }
}

#[test]
fn a_laptop_without_a_free_byte_still_deletes_and_sends() {
    check([
        write(Anna, "home/z.txt"),
        Operation::Laptop(Anna, LaptopEvent::FillDisk(Fullness::Completely)),
        Operation::Edit(Client::Laptop(Anna), Edit::Delete("home/a".into())),
        sync(Anna),
    ]);
}

#[test]
fn freeing_does_not_make_a_new_file_look_like_a_save() {
    play([
        Operation::Server(Command::Share("home/a/x.txt".into())),
        rename(Ben, "home/a/x.txt", "home/z.txt"),
        rename(Ben, "home/z.txt", "home/x.txt"),
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Free("home".into())),
        Operation::Laptop(Anna, LaptopEvent::Free("home".into())),
        Operation::Wait,
        Operation::Edit(Client::Laptop(Ben), Edit::Delete("home/x.txt".into())),
        write(Ben, "home/z.txt"),
    ]);
}

#[test]
fn a_link_does_not_pass_to_a_file_that_takes_the_name_much_later() {
    play([
        Operation::Server(Command::Share("home/x.txt".into())),
        write(Anna, "home/v.mp4"),
        Operation::Edit(Client::Laptop(Anna), Edit::Delete("home/x.txt".into())),
        Operation::Wait,
        rename(Anna, "home/v.mp4", "home/x.txt"),
    ]);
}

#[test]
fn emptying_the_trash_after_a_compaction_brings_nothing_back() {
    check([
        trash(Ben, "home/x.txt"),
        sync(Ben),
        Operation::Server(Command::Compact),
        write(Ben, "home/x.txt"),
        sync(Ben),
        Operation::Edit(
            Client::Phone(Ben),
            Edit::Save("home/x.txt".into(), SaveStyle::InPlace),
        ),
        trash(Ben, "home/x.txt"),
        Operation::Desktop(Ben, DesktopAction::EmptyTrash),
    ]);
}

#[test]
fn a_concurrent_edit_survives_a_save_that_takes_two_syncs() {
    let file = "home/x.txt";
    let save = |style| Operation::Edit(Client::Phone(Ben), Edit::Save(file.into(), style));
    play([
        save(SaveStyle::InPlace),
        rename(Anna, file, "home/x.txt~"),
        sync(Anna),
        write(Anna, file),
        sync(Anna),
        save(SaveStyle::Backup),
    ]);
}

#[test]
fn a_pin_follows_its_folder() {
    let moved = Edit::Move("home/a".into(), "home/c".into());
    play([
        Operation::Laptop(Ben, LaptopEvent::Pin("home/a".into())),
        sync(Ben),
        Operation::Edit(Client::Phone(Anna), moved),
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::ShrinkCache),
        Operation::Laptop(Ben, LaptopEvent::GoOffline),
        rename(Ben, "home/c", "home/d"),
        Operation::Laptop(Ben, LaptopEvent::Crash),
        rename(Anna, "home/a", "home/e"),
        sync(Anna),
        Operation::Laptop(Ben, LaptopEvent::GoOnline),
        sync(Ben),
    ]);
}

#[test]
fn a_late_deletion_never_empties_a_moved_folder() {
    for has_heard_of_move in [false, true] {
        let mut operations = vec![
            move_to(Client::Phone(Anna), "home/a/b", "home/c"),
            delete(Client::Laptop(Ben), "home/a"),
        ];
        if has_heard_of_move {
            operations.push(pull(Ben));
        }
        for _ in 0..3 {
            operations.push(Operation::Laptop(Ben, LaptopEvent::PushOnce));
            operations.push(Operation::Server(Command::Purge("home".into())));
        }
        play(operations);
    }
}

#[test]
fn a_late_deletion_does_not_revive_what_others_have_deleted() {
    let phone = Client::Phone(Anna);
    check([
        delete(Client::Laptop(Ben), "home/a"),
        move_to(phone, "home/a/b", "home/b"),
        delete(phone, "home/a"),
        save(phone, "home/b/z.txt", SaveStyle::Backup),
        move_to(phone, "home/b", "home/a"),
        move_to(phone, "home/a/z.txt", "home/x.txt"),
        sync(Anna),
        Operation::Server(Command::Share("home/a".into())),
    ]);
}

#[test]
fn an_undo_brings_back_the_link_of_a_restored_file() {
    // First found with seed 1919353646 of an earlier generator.
    let (phone, file) = (Client::Phone(Ben), "home/a/x.txt");
    check([
        Operation::Server(Command::Share(file.into())),
        save(Client::Phone(Anna), file, SaveStyle::InPlace),
        save(phone, file, SaveStyle::Backup),
        move_to(phone, file, "home/a/y.txt"),
        Operation::Server(Command::RestoreAt(file.into(), FIRST_STEP)),
        delete(phone, file),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP)),
    ]);
}

#[test]
fn a_moved_folder_gets_its_purged_files_from_the_cache() {
    let push_once = Operation::Laptop(Anna, LaptopEvent::PushOnce);
    check([
        delete(Client::Phone(Ben), "home/a"),
        write(Anna, "home/a/b/u.mp4"),
        write(Anna, "home/a/c/v.mp4"),
        push_once.clone(),
        push_once,
        rename(Anna, "home/a/b", "home/b"),
        Operation::Server(Command::Purge("home".into())),
    ]);
}

#[test]
fn the_trash_offers_a_purged_file_only_if_it_is_cached_and_the_purge_went_unseen() {
    // Only Anna's laptop downloads files.
    for (user, is_cached) in [(Ben, false), (Anna, true)] {
        for (path, has_gap) in [("home/x.txt", false), ("home/a", false), ("home/a", true)] {
            let mut operations = vec![
                trash(user, path),
                sync(user),
                Operation::Server(Command::Purge("home".into())),
            ];
            if has_gap {
                // A later purge of another file changes nothing.
                operations.extend([
                    Operation::Server(Command::Compact),
                    sync(user),
                    trash(user, "home/x.txt"),
                    sync(user),
                    Operation::Server(Command::Purge("home".into())),
                ]);
            }
            operations.extend([
                sync(user),
                Operation::Laptop(user, LaptopEvent::GoOffline),
                Operation::Desktop(user, DesktopAction::PutBack(path.into())),
            ]);

            let history = play(operations);
            let (_, is_restored) = history.steps.last().expect("there are steps");
            let is_offered = is_cached && has_gap;
            assert_eq!(*is_restored, is_offered, "{user:?} {path} {has_gap}");
        }
    }
}

#[test]
fn a_late_edit_keeps_the_edit_of_someone_who_restored_the_file_first() {
    replay([
        sync(Ben),
        Operation::Server(Command::Split("home/a/b".into())),
        write(Ben, "home/a/b/a/w.pack"),
        delete(Client::Laptop(Ben), "home/x.txt"),
        rename(Ben, "home/a", "home/c"),
        move_to(Client::Phone(Ben), "home/a", "home/c"),
        sync(Ben),
        delete(Client::Phone(Anna), "home/c/b/a"),
        write(Ben, "home/c/b/a/v.mp4"),
        write(Ben, "home/c/b/a/u.mp4"),
        write(Ben, "home/c/b/a/w.pack"),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        Operation::Server(Command::Undelete("home/c/b/a".into())),
        sync(Anna),
        write(Anna, "home/c/b/a/w.pack"),
    ]);
}

#[test]
fn a_restored_file_gets_its_own_link_and_not_that_of_the_file_in_its_place() {
    replay([
        sync(Ben),
        Operation::Server(Command::Share("home/a/b/z.txt".into())),
        Operation::Server(Command::Share("home/x.txt".into())),
        rename(Ben, "home/a/b/z.txt", "home/x.txt"),
        sync(Ben),
        Operation::Server(Command::RestoreAt("home/x.txt".into(), FIRST_STEP + 3)),
        delete(Client::Phone(Ben), "home/x.txt"),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 5)),
    ]);
    replay([
        sync(Anna),
        Operation::Server(Command::Share("home/x.txt".into())),
        rename(Anna, "home/x.txt", "home/a/z.txt"),
        Operation::Wait,
        delete(Client::Laptop(Anna), "home/a"),
        save(Client::Laptop(Anna), "home/x.txt", SaveStyle::Replace),
        sync(Anna),
        Operation::Server(Command::RestoreAt("home/x.txt".into(), FIRST_STEP + 5)),
        delete(Client::Phone(Ben), "home/x.txt"),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 8)),
    ]);
    replay([
        Operation::Server(Command::Share("home/a/b/z.txt".into())),
        move_to(Client::Phone(Ben), "home/a/b", "home/b"),
        Operation::Server(Command::Share("home/x.txt".into())),
        move_to(Client::Phone(Ben), "home/b/z.txt", "home/x.txt"),
        Operation::Server(Command::RestoreAt("home/x.txt".into(), FIRST_STEP + 2)),
        move_to(Client::Phone(Ben), "home/x.txt", "home/z.txt"),
        Operation::Server(Command::Undelete("home/x.txt".into())),
    ]);
}

#[test]
fn late_work_in_a_purged_folder_stays_out_of_a_shared_folder_of_that_name() {
    replay([
        sync(Anna),
        write(Anna, "home/a/a/v.mp4"),
        delete(Client::Phone(Anna), "home/a"),
        move_to(Client::Phone(Anna), "home/x.txt", "home/a/y.txt"),
        rename(Anna, "home/a/a", "home/a/b/a"),
        Operation::Server(Command::Share("home/a".into())),
        Operation::Server(Command::Purge("home".into())),
    ]);
}

#[test]
fn a_restored_folder_omits_what_was_deleted_before_it_was_renamed() {
    replay([
        Operation::Sync(Client::Folder(Ben)),
        save(Client::Phone(Anna), "home/a/x.txt", SaveStyle::Backup),
        delete(Client::Folder(Ben), "home/a"),
        Operation::Sync(Client::Folder(Ben)),
        move_to(Client::Phone(Ben), "home/a/x.txt", "home/x.txt"),
        move_to(Client::Phone(Ben), "home/a", "home/b"),
        Operation::Server(Command::Share("home/b".into())),
        delete(Client::Phone(Ben), "home/b"),
        Operation::Server(Command::Undelete("home/b".into())),
    ]);
}

#[test]
fn a_split_folder_that_was_created_again_can_be_restored() {
    replay([
        sync(Anna),
        move_to(Client::Phone(Anna), "home/a", "home/c"),
        Operation::Server(Command::Split("home/c".into())),
        Operation::Server(Command::Purge("home".into())),
        save(Client::Laptop(Anna), "home/a/b/z.txt", SaveStyle::Backup),
        sync(Anna),
        delete(Client::Phone(Anna), "home/a"),
        Operation::Server(Command::Undelete("home/a".into())),
    ]);
}

#[test]
fn a_folder_that_comes_back_empty_after_a_gap_in_the_feed_is_listed_again() {
    replay([
        sync(Ben),
        Operation::Server(Command::BackUp),
        sync(Anna),
        Operation::Server(Command::RestoreServer),
        Operation::Server(Command::Split("home/a".into())),
        save(Client::Laptop(Anna), "home/a/x.txt", SaveStyle::Replace),
        trash(Ben, "home/a/y.txt"),
        save(Client::Phone(Ben), "home/a/y.txt", SaveStyle::InPlace),
        sync(Ben),
    ]);
}

#[test]
fn a_link_serves_a_file_that_was_on_its_way_into_a_subfolder() {
    replay([
        sync(Anna),
        rename(Anna, "home/a/x.txt", "home/a/b/x.txt"),
        delete(Client::Laptop(Anna), "home/a"),
        move_to(Client::Phone(Ben), "home/a/b", "home/a/c/c"),
        move_to(Client::Phone(Ben), "home/a", "home/c/c"),
        Operation::Server(Command::Share("home/c/c/c".into())),
    ]);
}

#[test]
fn folders_that_are_first_listed_after_a_gap_in_the_feed_disturb_nothing() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/x.txt".into())),
        save(Client::Phone(Anna), "home/a/y.txt", SaveStyle::Backup),
        Operation::Server(Command::Compact),
        move_to(Client::Phone(Anna), "home/x.txt", "home/c/y.txt"),
        save(Client::Phone(Anna), "home/c/y.txt", SaveStyle::InPlace),
    ]);
    replay([
        sync(Anna),
        save(Client::Phone(Anna), "home/x.txt", SaveStyle::InPlace),
        move_to(Client::Phone(Ben), "home/x.txt", "home/b/z.txt"),
        Operation::Server(Command::Compact),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/x.txt".into())),
    ]);
    replay([
        sync(Anna),
        move_to(Client::Phone(Ben), "home/a/b", "home/b/a"),
        Operation::Server(Command::Compact),
        delete(Client::Phone(Ben), "home/a"),
        save(Client::Phone(Ben), "home/b/a/z.txt", SaveStyle::Replace),
        save(Client::Laptop(Anna), "home/a/x.txt", SaveStyle::Backup),
        Operation::Laptop(Anna, LaptopEvent::Pause("home/a/x.txt".into())),
        sync(Anna),
    ]);
    replay([
        Operation::Sync(Client::Folder(Ben)),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pause("home".into())),
        Operation::Laptop(Anna, LaptopEvent::ShrinkCache),
        save(Client::Laptop(Anna), "home/a/x.txt", SaveStyle::Replace),
        move_to(Client::Folder(Ben), "home/a", "home/b/a"),
        Operation::Sync(Client::Folder(Ben)),
        Operation::Server(Command::Compact),
        sync(Anna),
    ]);
}

#[test]
fn recovered_files_count_toward_the_quota_before_they_are_sent() {
    replay([
        sync(Ben),
        delete(Client::Phone(Anna), "home/x.txt"),
        Operation::Server(Command::Purge("home".into())),
        rename(Ben, "home/x.txt", "home/z.txt"),
        Operation::Server(Command::Limit("home".into(), 0)),
        delete(Client::Laptop(Ben), "home/a/b"),
        sync(Ben),
        save(Client::Laptop(Ben), "home/a/x.txt", SaveStyle::Backup),
    ]);
    replay([
        Operation::Server(Command::BackUp),
        sync(Ben),
        Operation::Server(Command::RestoreServer),
        move_to(Client::Phone(Ben), "home/x.txt", "home/a/x.txt"),
        Operation::Laptop(Ben, LaptopEvent::Pin("home/x.txt".into())),
        Operation::Server(Command::Limit("home".into(), 1)),
        sync(Ben),
        save(
            Client::Laptop(Ben),
            "home/Recovered from Ben/x.txt",
            SaveStyle::Replace,
        ),
    ]);
    replay([
        sync(Anna),
        Operation::Server(Command::Limit("home".into(), 1)),
        write(Anna, "home/x.txt"),
        Operation::Server(Command::BackUp),
        sync(Anna),
        Operation::Server(Command::RestoreServer),
        sync(Anna),
        save(Client::Laptop(Anna), "home/x.txt", SaveStyle::Replace),
    ]);
}

#[test]
fn a_restored_folder_omits_what_it_had_come_back_without() {
    replay([
        sync(Ben),
        rename(Ben, "home/a", "home/c/c"),
        sync(Ben),
        write(Ben, "home/c/c/b/v.mp4"),
        delete(Client::Phone(Ben), "home/c/c"),
        move_to(Client::Phone(Ben), "home/c", "home/a/a"),
        sync(Ben),
        Operation::Server(Command::Share("home/a/a/c/b".into())),
        delete(Client::Laptop(Ben), "home/a/a/c/b"),
        sync(Ben),
        Operation::Server(Command::Undelete("home/a/a/c/b".into())),
    ]);
}

#[test]
fn a_file_that_arrives_and_leaves_at_once_does_not_hide_the_past() {
    replay([
        sync(Ben),
        write(Ben, "home/b/u.mp4"),
        rename(Ben, "home/b", "home/a/c/b"),
        sync(Ben),
        Operation::Server(Command::Split("home/a/c/b".into())),
        write(Ben, "home/x.txt"),
        Operation::Laptop(Ben, LaptopEvent::Crash),
        save(Client::Laptop(Ben), "home/x.txt", SaveStyle::Replace),
        rename(Ben, "home/x.txt", "home/a/c/c/y.txt"),
        rename(Ben, "home/a/c/b", "home/a/c/c/b"),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        Operation::Server(Command::RestoreAt("home/x.txt".into(), FIRST_STEP + 8)),
    ]);
}

#[test]
fn a_canceled_deletion_puts_nothing_behind_a_newer_link() {
    replay([
        sync(Ben),
        save(Client::Laptop(Ben), "home/a/b/z.txt", SaveStyle::Backup),
        move_to(Client::Phone(Ben), "home/a/b/z.txt", "home/a/b/y.txt"),
        sync(Ben),
        delete(Client::Laptop(Ben), "home/a"),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        Operation::Server(Command::Share("home/a".into())),
        move_to(Client::Phone(Anna), "home/a", "home/b"),
    ]);
}

#[test]
fn a_restored_synced_folder_keeps_a_link_with_its_moved_file() {
    replay([
        Operation::Server(Command::Share("home/x.txt".into())),
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Folder(Anna), "home/x.txt", "home/a/b/a/x.txt"),
        save(Client::Folder(Anna), "home/x.txt", SaveStyle::InPlace),
        Operation::BackUpFolder(Anna),
        Operation::RestoreFolder(Anna),
    ]);
}

#[test]
fn a_pin_follows_a_move_that_a_first_listing_reveals() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a".into())),
        Operation::Sync(Client::Folder(Ben)),
        save(Client::Folder(Ben), "home/a/x.txt", SaveStyle::InPlace),
        rename(Anna, "home/x.txt", "home/a/x.txt"),
        move_to(Client::Phone(Ben), "home/a", "home/c"),
        Operation::Sync(Client::Folder(Ben)),
        move_to(Client::Phone(Anna), "home/c", "home/a/a"),
        Operation::Laptop(Anna, LaptopEvent::PushOnce),
    ]);
}

#[test]
fn a_pin_does_not_jump_to_the_file_that_a_lost_move_had_replaced() {
    replay([
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Pin("home/a/x.txt".into())),
        move_to(Client::Phone(Ben), "home/a/x.txt", "home/a/y.txt"),
        rename(Ben, "home/a/x.txt", "home/x.txt"),
        sync(Ben),
        Operation::Edit(
            Client::Laptop(Ben),
            Edit::Copy("home/x.txt".into(), "home/z.txt".into()),
        ),
        Operation::Laptop(Ben, LaptopEvent::ShrinkCache),
        trash(Ben, "home/a"),
        rename(Ben, "home/z.txt", "home/x.txt"),
        sync(Ben),
        Operation::Desktop(Ben, DesktopAction::EmptyTrash),
        Operation::Laptop(Ben, LaptopEvent::Free("home".into())),
    ]);
}

#[test]
fn recreating_a_folder_revives_no_excluded_file() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Hide("home/a/b".into())),
        delete(Client::Laptop(Anna), "home/a"),
        rename(Anna, "home/x.txt", "home/y.txt"),
        move_to(Client::Phone(Anna), "home/a", "home/c/c"),
        rename(Anna, "home/y.txt", "home/a/x.txt"),
        delete(Client::Phone(Ben), "home/c/c/b"),
    ]);
}

#[test]
fn a_pin_follows_a_file_that_is_renamed_and_saved_during_a_split() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/b/z.txt".into())),
        rename(Anna, "home/a/b/z.txt", "home/a/b/x.txt"),
        save(Client::Laptop(Anna), "home/a/b/x.txt", SaveStyle::Replace),
        Operation::Laptop(Anna, LaptopEvent::ShrinkCache),
        Operation::Server(Command::Split("home/a/b".into())),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Free("home".into())),
    ]);
}

#[test]
fn a_folder_that_is_restored_out_of_a_deleted_folder_has_its_link() {
    for restored in ["home/a/b", "home/a"] {
        replay([
            Operation::Server(Command::Share("home/a/b".into())),
            delete(Client::Phone(Ben), "home/a"),
            move_to(Client::Phone(Anna), "home/x.txt", "home/a/x.txt"),
            Operation::Server(Command::RestoreAt(restored.into(), FIRST_STEP + 1)),
        ]);
    }
}

#[test]
fn an_undo_keeps_a_file_that_was_moved_by_copying_and_cannot_return() {
    replay([
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Folder(Anna), "home/a/b/z.txt", "home/a/b/x.txt"),
        move_to(Client::Folder(Anna), "home/x.txt", "home/z.txt"),
        move_to(Client::Phone(Anna), "home/x.txt", "home/a/b/x.txt"),
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Phone(Ben), "home/z.txt", "home/a/b/z.txt"),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 1)),
    ]);
}

#[test]
fn an_undo_keeps_a_copy_that_someone_else_has_merged_with_its_original() {
    let copy = Edit::Copy("home/a/x.txt".into(), "home/y.txt".into());
    replay([
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Folder(Anna), "home/a/x.txt", "home/y.txt"),
        Operation::Edit(Client::Phone(Ben), copy),
        Operation::Sync(Client::Folder(Anna)),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 1)),
    ]);
}

#[test]
fn recreating_a_folder_twice_revives_no_excluded_file() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Hide("home/a/b".into())),
        delete(Client::Laptop(Anna), "home/a"),
        write(Anna, "home/a/x.txt"),
        delete(Client::Laptop(Anna), "home/a"),
        write(Anna, "home/a/y.txt"),
        delete(Client::Phone(Ben), "home/a/b"),
    ]);
}

#[test]
fn setting_the_clock_back_does_not_turn_a_deletion_into_a_save() {
    replay([
        sync(Anna),
        Operation::Server(Command::Share("home/a/y.txt".into())),
        delete(Client::Laptop(Anna), "home/a/y.txt"),
        Operation::Wait,
        Operation::SetClock(Anna, -3),
        rename(Anna, "home/x.txt", "home/a/y.txt"),
    ]);
}

#[test]
fn a_laptop_shows_all_of_a_folder_that_returns_between_two_requests() {
    replay([
        sync(Anna),
        delete(Client::Phone(Anna), "home/a"),
        delete(Client::Laptop(Anna), "home/a/b/z.txt"),
        Operation::Laptop(Anna, LaptopEvent::PushOnce),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 1)),
    ]);
}

#[test]
fn an_undo_after_a_restore_reaches_a_laptop_that_had_a_newer_version() {
    replay([
        Operation::Server(Command::BackUp),
        save(Client::Phone(Anna), "home/a/x.txt", SaveStyle::InPlace),
        sync(Anna),
        rename(Anna, "home/a/y.txt", "home/a/b/x.txt"),
        Operation::Server(Command::RestoreServer),
        delete(Client::Phone(Anna), "home/a"),
        sync(Anna),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 2)),
    ]);
}

#[test]
fn a_failed_save_does_not_block_a_purged_folder_from_the_trash() {
    replay([
        sync(Ben),
        trash(Ben, "home/a"),
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::FillDisk(Fullness::Completely)),
        Operation::Server(Command::Purge("home".into())),
        Operation::Desktop(Ben, DesktopAction::PutBack("home/a".into())),
        save(Client::Laptop(Ben), "home/a/x.txt", SaveStyle::Backup),
        save(Client::Laptop(Ben), "home/a/x.txt", SaveStyle::Backup),
    ]);
}

#[test]
fn an_undo_of_a_late_move_keeps_a_file_that_was_saved_meanwhile() {
    replay([
        sync(Anna),
        delete(Client::Phone(Ben), "home/x.txt"),
        Operation::Sync(Client::Folder(Ben)),
        delete(Client::Phone(Ben), "home/a"),
        rename(Anna, "home/x.txt", "home/a/z.txt"),
        save(Client::Folder(Ben), "home/x.txt", SaveStyle::Replace),
        Operation::Sync(Client::Folder(Ben)),
        sync(Anna),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP)),
    ]);
}

#[test]
fn an_undo_can_revert_a_file_that_a_laptop_is_taking_out_of_its_trash() {
    replay([
        save(Client::Phone(Ben), "home/x.txt", SaveStyle::InPlace),
        sync(Ben),
        trash(Ben, "home/x.txt"),
        sync(Ben),
        Operation::Desktop(Ben, DesktopAction::PutBack("home/x.txt".into())),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP)),
    ]);
}

#[test]
fn thinning_keeps_a_version_that_another_file_was_moved_over() {
    let folder = Client::Folder(Ben);
    play([
        save(Client::Phone(Anna), "home/x.txt", SaveStyle::Backup),
        sync(Anna),
        save(Client::Laptop(Anna), "home/a/x.txt", SaveStyle::Backup),
        rename(Anna, "home/a/x.txt", "home/x.txt"),
        sync(Anna),
        Operation::Sync(folder),
        save(folder, "home/x.txt", SaveStyle::Replace),
        Operation::Sync(folder),
        Operation::Server(Command::Thin("home".into())),
    ]);
}

#[test]
fn an_undo_removes_a_new_file_that_was_moved_to_another_project_and_back() {
    let command = Operation::Server;
    replay([
        command(Command::Split("home/a/b".into())),
        save(Client::Phone(Anna), "home/y.txt", SaveStyle::InPlace),
        command(Command::Move("home/y.txt".into(), "project5/x.txt".into())),
        command(Command::Move("project5/x.txt".into(), "home/y.txt".into())),
        command(Command::Undo("home".into(), Anna, FIRST_STEP + 1)),
    ]);
}

#[test]
fn thinning_removes_nothing_from_a_folder_that_was_moved_back() {
    let command = Operation::Server;
    replay([
        command(Command::Split("home/a".into())),
        command(Command::Move("project5/b".into(), "home/c".into())),
        command(Command::Move("home/c".into(), "project5/c".into())),
        command(Command::Thin("home".into())),
    ]);
}

#[test]
fn a_folder_that_leaves_a_pinned_project_stays_cached() {
    let command = Operation::Server;
    replay([
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Pin("home/a".into())),
        command(Command::Split("home/a".into())),
        command(Command::Move("project7/b".into(), "home/b".into())),
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Free("home".into())),
    ]);
}

#[test]
fn a_deleted_folder_comes_back_without_its_thinned_backup_files() {
    let phone = Client::Phone(Ben);
    replay([
        save(phone, "home/a/x.txt", SaveStyle::Replace),
        save(phone, "home/a/x.txt", SaveStyle::Replace),
        save(phone, "home/a/x.txt", SaveStyle::Backup),
        save(phone, "home/a/x.txt", SaveStyle::Replace),
        Operation::Server(Command::Thin("home".into())),
        sync(Ben),
        delete(Client::Laptop(Ben), "home/a"),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        Operation::Server(Command::Undelete("home/a".into())),
    ]);
}

#[test]
fn a_pinned_file_that_outlives_its_folder_is_not_evicted() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/y.txt".into())),
        rename(Anna, "home/a/y.txt", "home/a/x.txt"),
        save(Client::Phone(Ben), "home/a/x.txt", SaveStyle::Backup),
        delete(Client::Laptop(Anna), "home/a"),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Free("home".into())),
        Operation::Laptop(Anna, LaptopEvent::FillDisk(Fullness::BelowFloor)),
    ]);
}

#[test]
fn a_restored_server_reports_the_versions_that_its_backup_had_thinned() {
    let file = "home/a/b/z.txt";
    let replace = || save(Client::Laptop(Ben), file, SaveStyle::Replace);
    let third_save_sent = FIRST_STEP + 6;
    replay([
        sync(Ben),
        write(Ben, file),
        sync(Ben),
        replace(),
        sync(Ben),
        replace(),
        sync(Ben),
        replace(),
        sync(Ben),
        Operation::Server(Command::Thin("home".into())),
        Operation::Server(Command::BackUp),
        Operation::Server(Command::RestoreServer),
        Operation::Server(Command::RestoreAt("home/a".into(), third_save_sent)),
    ]);
}

#[test]
fn a_failed_copy_of_a_purged_file_leaves_its_twin_alone() {
    let copy =
        |client, from: &str, to: &str| Operation::Edit(client, Edit::Copy(from.into(), to.into()));
    replay([
        copy(Client::Phone(Ben), "home/x.txt", "home/a/b/a/y.txt"),
        move_to(Client::Phone(Anna), "home/x.txt", "home/b/b/b/x.txt"),
        sync(Ben),
        delete(Client::Phone(Ben), "home/b/b/b/x.txt"),
        Operation::Server(Command::Purge("home".into())),
        copy(Client::Laptop(Ben), "home/b/b/b/x.txt", "home/y.txt"),
    ]);
}

#[test]
fn unsent_moves_in_both_directions_do_not_wait_for_each_other() {
    let replace = |path: &str| save(Client::Laptop(Ben), path, SaveStyle::Replace);
    replay([
        Operation::Server(Command::Split("home/a".into())),
        sync(Ben),
        rename(Ben, "home/x.txt", "home/a/z.txt"),
        replace("home/a/x.txt"),
        Operation::Wait,
        transfer(Ben, "home/a/x.txt", &in_split(0, "b/y.txt")),
        transfer(Ben, &in_split(0, "x.txt"), "home/x.txt"),
        replace(&in_split(0, "x.txt")),
        Operation::Wait,
        rename(Ben, &in_split(0, "x.txt"), &in_split(0, "b/z.txt")),
        write(Ben, "home/a/x.txt"),
        transfer(Ben, &in_split(0, "b"), "home/b"),
    ]);
}

#[test]
fn files_that_are_swapped_between_projects_offline_are_sent() {
    let [file, aside] = ["x.txt", "z.txt"].map(|name| in_split(0, name));
    replay([
        Operation::Server(Command::Split("home/a".into())),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::GoOffline),
        transfer(Anna, "home/x.txt", &aside),
        transfer(Anna, &file, "home/x.txt"),
        rename(Anna, &aside, &file),
    ]);
}

#[test]
fn files_that_are_rotated_through_three_projects_offline_are_sent() {
    let [second, third] = [in_split(0, "z.txt"), in_split(1, "z.txt")];
    replay([
        Operation::Server(Command::Split("home/a".into())),
        Operation::Server(Command::Split(in_split(0, "b"))),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::GoOffline),
        transfer(Anna, "home/x.txt", &second),
        transfer(Anna, &third, "home/x.txt"),
        transfer(Anna, &second, &third),
    ]);
}

#[test]
fn any_offline_moves_between_projects_are_sent() {
    let mut random = Random::seeded();
    let projects = ["home/".to_owned(), in_split(0, ""), in_split(1, "")];
    for _ in 0..rounds(20) {
        let mut operations = vec![
            Operation::Server(Command::Split("home/a".into())),
            Operation::Server(Command::Split(in_split(0, "b"))),
            sync(Anna),
            Operation::Laptop(Anna, LaptopEvent::GoOffline),
        ];
        // Most moves are impossible, because their source is missing or their target exists.
        for _ in 0..60 {
            let kind = random.below(12);
            let names: &[&str] = match kind {
                0..8 => &["x.txt", "z.txt", "c/x.txt"],
                _ => &["c", "d"],
            };
            let [from, to] =
                [(); 2].map(|()| format!("{}{}", random.choose(&projects), random.choose(names)));
            operations.push(match kind {
                0 => write(Anna, &to),
                1 => save(Client::Laptop(Anna), &to, SaveStyle::Replace),
                2 if random.below(2) == 0 => Operation::Wait,
                _ if project(&from) == project(&to) => rename(Anna, &from, &to),
                _ => transfer(Anna, &from, &to),
            });
        }
        replay(operations);
    }
}

#[test]
fn an_undo_brings_back_a_moved_folder_only_if_it_was_deleted_in_its_new_project() {
    let move_out = [
        Operation::Server(Command::Split("home/a".into())),
        Operation::Server(Command::Move(in_split(0, "b"), "home/c".into())),
    ];
    let move_on = [Operation::Server(Command::Split("home/c".into()))];
    let deletion = [delete(Client::Phone(Ben), "home/c")];
    let project = project(&in_split(0, "")).to_owned();
    let undo = [Operation::Server(Command::Undo(project, Anna, FIRST_STEP))];

    for (between, is_back) in [(&[][..], false), (&move_on, false), (&deletion, true)] {
        let tree = tell_from_start([&move_out, between, &undo].concat()).outcome;
        let tree = tree.expect("the invariants hold");
        assert_eq!(tree.has_path(&in_split(0, "b/z.txt")), is_back);
    }
}

#[test]
fn a_deleted_folder_needs_quota_for_the_files_that_were_deleted_just_before() {
    let history = play([
        rename(Anna, "home/a/b", "home/c"),
        delete(Client::Laptop(Anna), "home/c/z.txt"),
        sync(Anna),
        Operation::Server(Command::Limit("home".into(), 0)),
        delete(Client::Phone(Ben), "home/c"),
        Operation::Server(Command::Undelete("home/c".into())),
    ]);
    let tree = history.outcome.expect("the invariants hold");
    assert!(!tree.has_path("home/c"));
}

#[test]
fn folders_that_are_moved_into_each_other_form_no_cycle() {
    replay([
        Operation::Sync(Client::Folder(Anna)),
        sync(Anna),
        move_to(Client::Phone(Anna), "home/a/y.txt", "home/c/x.txt"),
        write(Anna, "home/c/u.mp4"),
        Operation::Laptop(Anna, LaptopEvent::PushOnce),
        move_to(Client::Folder(Anna), "home/a", "home/c/b/c"),
        Operation::Sync(Client::Folder(Anna)),
        rename(Anna, "home/c", "home/a/b/a"),
        Operation::Laptop(Anna, LaptopEvent::PushOnce),
    ]);
}

#[test]
fn a_file_that_a_pin_has_followed_through_two_projects_cannot_be_freed() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Pin("home/a/y.txt".into())),
        Operation::Server(Command::Split("home/a".into())),
        Operation::Server(Command::Move(in_split(2, "y.txt"), "home/z.txt".into())),
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Free("home/z.txt".into())),
    ]);
}

#[test]
fn a_paused_edit_can_be_exported_after_its_folder_and_its_project_are_gone() {
    replay([
        Operation::Server(Command::BackUp),
        Operation::Server(Command::Split("home/a".into())),
        sync(Anna),
        write(Anna, &in_split(1, "b/z.txt")),
        Operation::Laptop(Anna, LaptopEvent::Pause(in_split(1, "b"))),
        Operation::Server(Command::Split(in_split(1, "b"))),
        sync(Anna),
        Operation::Server(Command::RestoreServer),
    ]);
}

#[test]
fn a_save_of_a_deleted_file_returns_to_its_folder_although_that_is_shared_by_then() {
    let laptop = Client::Laptop(Anna);
    replay([
        sync(Anna),
        Operation::Open(laptop, "home/a/b/z.txt".into()),
        delete(Client::Phone(Ben), "home/a/b"),
        sync(Anna),
        move_to(Client::Phone(Ben), "home/a", "home/b"),
        Operation::SaveOpen(laptop),
        Operation::Server(Command::Share("home/b".into())),
    ]);
}

#[test]
fn a_pin_gets_a_newer_version_that_arrived_while_its_folder_was_paused() {
    let file = "home/a/x.txt";
    replay([
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Pin("home/a/y.txt".into())),
        write(Ben, file),
        save(Client::Phone(Ben), file, SaveStyle::Replace),
        Operation::Laptop(Ben, LaptopEvent::ClearRules),
        Operation::Laptop(Ben, LaptopEvent::Pause("home/a".into())),
        sync(Ben),
        // This also resumes the folder.
        Operation::Laptop(Ben, LaptopEvent::Pin(file.into())),
    ]);
}

#[test]
fn an_undo_can_be_undone_after_its_file_has_been_to_another_project() {
    // Ben has written one of the versions, so they all stay in `home` during the move.
    let (file, away) = ("home/x.txt", in_split(0, "b/x.txt"));
    let history = tell_from_start([
        Operation::Server(Command::Split("home/a".into())),
        save(Client::Phone(Ben), file, SaveStyle::InPlace),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 1)),
        Operation::Server(Command::Move(file.into(), away.clone())),
        Operation::Server(Command::Move(away, file.into())),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 2)),
    ]);

    let tree = history.outcome.expect("no invariant is violated");
    assert_eq!(tree.files[file], Content::Written(FIRST_STEP + 1));
}

#[test]
fn a_link_comes_back_with_a_folder_that_is_restored_into_a_new_parent() {
    replay([
        Operation::Server(Command::Share("home/a/b".into())),
        delete(Client::Phone(Ben), "home/a"),
        save(Client::Phone(Ben), "home/z.txt", SaveStyle::InPlace),
        move_to(Client::Phone(Anna), "home/z.txt", "home/a/y.txt"),
        Operation::Server(Command::Undelete("home/a/b".into())),
    ]);
}

#[test]
fn a_late_move_through_a_deleted_folder_may_end_its_link_before_a_restore() {
    replay([
        sync(Ben),
        rename(Ben, "home/a/x.txt", "home/a/b/z.txt"),
        delete(Client::Laptop(Ben), "home/a/b"),
        Operation::Server(Command::Share("home/a/b".into())),
        delete(Client::Phone(Ben), "home/a/b"),
        sync(Ben),
        Operation::Server(Command::Undelete("home/a/b".into())),
    ]);
}

#[test]
fn a_late_move_through_a_deleted_folder_may_end_its_link_before_an_undo() {
    replay([
        sync(Anna),
        rename(Anna, "home/a", "home/c"),
        sync(Anna),
        rename(Anna, "home/x.txt", "home/c/x.txt"),
        Operation::Server(Command::Share("home/c".into())),
        delete(Client::Phone(Anna), "home/c"),
        delete(Client::Laptop(Anna), "home/c"),
        sync(Anna),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 5)),
    ]);
}
