//! Stories that are expected to fail, because the product has a fault. `tests/README.md` says what
//! each fault means for users. Once a fault is fixed, move its story to [`crate::stories`], and
//! delete its signature.

use crate::History;
use crate::generator::FIRST_STEP;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, DesktopAction, Edit, LaptopEvent, Operation, SaveStyle};
use crate::oracle::Invariant;
use crate::stories::{
    delete, in_split, move_to, rename, replay, save, sync, transfer, trash, write,
};
use crate::tree::project;

/// How to tell a known fault from a new fault in a random history.
struct Signature {
    name: &'static str,
    invariants: &'static [Invariant],
    /// The endings of [`Operation::kind`] that the fault needs, in order. A shrunk history has only
    /// necessary steps, so a history does not match merely because it used these operations.
    kinds: &'static [&'static str],
}

const SIGNATURES: &[Signature] = &[
    Signature {
        name: "recovery folder after a second restore",
        invariants: &[Invariant::NoUnexpectedErrors],
        kinds: &[
            "RestoreServer",
            "BackUp",
            "RestoreServer",
            "Pull",
            "GoOffline",
        ],
    },
    Signature {
        name: "undo of an undo after a purge",
        invariants: &[Invariant::RequestsDoWhatTheySay],
        kinds: &["RestoreFolder", "Undo", "Purge", "Undo"],
    },
    Signature {
        name: "copy with the content that its path had before",
        invariants: &[Invariant::AllSentIsTrue],
        kinds: &["folder Sync", "folder Move", "folder Copy"],
    },
    Signature {
        name: "move of a file that is deleted and brought back by a late edit",
        invariants: &[Invariant::AllSentIsTrue],
        kinds: &[
            "laptop Save",
            "folder Save",
            "folder Sync",
            "folder Move",
            "Delete",
        ],
    },
    Signature {
        name: "restore from the trash of a file that a late edit has brought back",
        invariants: &[Invariant::AllSentIsTrue],
        kinds: &["phone Save", "laptop Save", "Trash", "PutBack"],
    },
    Signature {
        name: "moved folder that looks empty, and is deleted in its new place too",
        invariants: &[Invariant::AllSentIsTrue],
        kinds: &["folder Move", "laptop Delete", "PushOnce", "laptop Delete"],
    },
    Signature {
        name: "moved folder that the feed shows as empty, and is deleted in its new place too",
        invariants: &[Invariant::NothingVanishes],
        kinds: &["laptop Delete", "phone Move", "Pull", "laptop Delete"],
    },
    Signature {
        name: "restore from the trash of a folder that came back, and was deleted again",
        invariants: &[Invariant::NothingVanishes],
        kinds: &[
            "Trash",
            "phone Save",
            "laptop Move",
            "phone Delete",
            "PutBack",
        ],
    },
    Signature {
        name: "move to a lost project, whose name is taken",
        invariants: &[Invariant::ReplicasAgree],
        kinds: &[
            "BackUp",
            "Split",
            "laptop Delete",
            "Transfer",
            "laptop Save",
            "RestoreServer",
        ],
    },
    Signature {
        name: "restore that lost only a move between projects",
        invariants: &[Invariant::ReplicasAgree],
        kinds: &[
            "Split",
            "laptop Sync",
            "BackUp",
            "Transfer",
            "RestoreServer",
        ],
    },
    Signature {
        name: "undo of a move whose files have left the moved folder",
        invariants: &[Invariant::SplitsAreFinal],
        kinds: &["Split", "Move", "Move", "Delete", "Undo"],
    },
    Signature {
        name: "restore from the trash after a restore of the server",
        invariants: &[Invariant::UncontestedChangesArrive],
        kinds: &["Trash", "phone Delete", "RestoreServer", "PutBack"],
    },
    Signature {
        name: "lost project after a restart",
        invariants: &[Invariant::UncontestedChangesArrive],
        kinds: &["BackUp", "Split", "RestoreServer", "Crash"],
    },
    Signature {
        name: "move onto an excluded folder that the server has deleted",
        invariants: &[Invariant::NoUnexpectedErrors],
        kinds: &["Split", "Hide", "phone Delete", "laptop Move"],
    },
    Signature {
        name: "move into an excluded folder that has left its project",
        invariants: &[Invariant::NoUnexpectedErrors],
        kinds: &["Hide", "phone Move", "Split", "laptop Sync", "Transfer"],
    },
    Signature {
        name: "file that outlives a folder which is trashed twice",
        invariants: &[Invariant::ReplicasAgree],
        kinds: &["laptop Save", "Trash", "PutBack", "phone Delete", "Trash"],
    },
    Signature {
        name: "undo of a move that arrived as a copy, after a purge",
        invariants: &[Invariant::UndoKeepsOthersWork],
        kinds: &["folder Move", "folder Sync", "Purge", "Undo"],
    },
    Signature {
        name: "restore from the trash of a deleted folder in which a file was moved",
        invariants: &[Invariant::UncontestedChangesArrive],
        kinds: &["phone Delete", "laptop Move", "Trash", "Sync", "PutBack"],
    },
    Signature {
        name: "restore from the trash of a deleted folder out of which a file was moved",
        invariants: &[Invariant::ReplicasAgree],
        kinds: &[
            "laptop Move",
            "phone Delete",
            "Trash",
            "laptop Delete",
            "PutBack",
        ],
    },
    Signature {
        name: "restore of a split folder that a late move has passed through",
        invariants: &[Invariant::SplitsAreFinal],
        kinds: &[
            "laptop Move",
            "laptop Move",
            "laptop Delete",
            "Split",
            "RestoreAt",
        ],
    },
];

/// Returns the name of the known fault that a shrunk history shows.
pub fn recognize(story: &History) -> Option<&'static str> {
    let invariant = story.violated_invariant()?;
    for signature in SIGNATURES {
        let mut kinds = story.steps.iter().map(|(step, _)| step.operation.kind());
        let mut needed = signature.kinds.iter();
        let has_steps = needed.all(|ending| kinds.any(|kind| kind.ends_with(ending)));
        if has_steps && signature.invariants.contains(&invariant) {
            return Some(signature.name);
        }
    }
    None
}

#[test]
#[should_panic(expected = "Some(NoUnexpectedErrors)")]
fn known_fault_a_laptop_can_list_its_folders_after_two_restores_of_the_server() {
    replay([
        sync(Ben),
        Operation::Server(Command::BackUp),
        save(Client::Laptop(Ben), "home/x.txt", SaveStyle::Replace),
        save(Client::Laptop(Ben), "home/a/x.txt", SaveStyle::Backup),
        rename(Ben, "home/a/x.txt", "home/a/b/x.txt"),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        Operation::Server(Command::RestoreServer),
        sync(Ben),
        Operation::Server(Command::BackUp),
        sync(Ben),
        Operation::Server(Command::RestoreServer),
        Operation::Laptop(Ben, LaptopEvent::Pull),
        Operation::Laptop(Ben, LaptopEvent::GoOffline),
    ]);
}

#[test]
#[should_panic(expected = "Some(RequestsDoWhatTheySay)")]
fn known_fault_an_undo_keeps_a_file_whose_replacement_has_been_purged() {
    replay([
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Phone(Anna), "home/a", "home/c"),
        Operation::BackUpFolder(Anna),
        save(Client::Phone(Anna), "home/c/x.txt", SaveStyle::Replace),
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Phone(Ben), "home/c", "home/a"),
        Operation::RestoreFolder(Anna),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 2)),
        Operation::Sync(Client::Folder(Anna)),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 2)),
        Operation::Server(Command::Purge("home".into())),
        Operation::Server(Command::Undo("home".into(), Anna, FIRST_STEP + 9)),
    ]);
}

#[test]
#[should_panic(expected = "Some(AllSentIsTrue)")]
fn known_fault_a_copy_with_the_earlier_content_of_its_path_is_a_new_file() {
    let copy =
        |client, from: &str, to: &str| Operation::Edit(client, Edit::Copy(from.into(), to.into()));
    replay([
        copy(Client::Phone(Anna), "home/x.txt", "home/c/x.txt"),
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Phone(Anna), "home/x.txt", "home/c/y.txt"),
        save(Client::Folder(Anna), "home/x.txt", SaveStyle::InPlace),
        move_to(Client::Folder(Anna), "home/x.txt", "home/z.txt"),
        copy(Client::Folder(Anna), "home/c/x.txt", "home/x.txt"),
        delete(Client::Phone(Ben), "home/c"),
    ]);
}

#[test]
#[should_panic(expected = "Some(AllSentIsTrue)")]
fn known_fault_a_moved_file_keeps_its_content_if_a_late_edit_brings_the_original_back() {
    let file = "home/a/b/z.txt";
    replay([
        sync(Ben),
        Operation::Sync(Client::Folder(Ben)),
        save(Client::Laptop(Ben), file, SaveStyle::InPlace),
        save(Client::Folder(Ben), file, SaveStyle::InPlace),
        Operation::Sync(Client::Folder(Ben)),
        move_to(Client::Folder(Ben), file, "home/y.txt"),
        delete(Client::Phone(Anna), "home/a"),
    ]);
}

#[test]
#[should_panic(expected = "Some(AllSentIsTrue)")]
fn known_fault_a_file_from_the_trash_keeps_its_content_if_a_late_edit_came_first() {
    replay([
        sync(Ben),
        save(Client::Phone(Anna), "home/x.txt", SaveStyle::InPlace),
        write(Ben, "home/x.txt"),
        sync(Anna),
        trash(Anna, "home/x.txt"),
        sync(Anna),
        sync(Ben),
        Operation::Desktop(Anna, DesktopAction::PutBack("home/x.txt".into())),
    ]);
}

#[test]
#[should_panic(expected = "Some(ReplicasAgree)")]
fn known_fault_a_laptop_notices_a_restore_that_lost_only_its_move_between_projects() {
    replay([
        Operation::Server(Command::Split("home/a".into())),
        sync(Anna),
        Operation::Server(Command::BackUp),
        transfer(Anna, &in_split(0, "y.txt"), "home/y.txt"),
        Operation::Server(Command::RestoreServer),
    ]);
}

#[test]
#[should_panic(expected = "Some(ReplicasAgree)")]
fn known_fault_a_move_to_a_lost_project_is_put_back_although_its_name_is_taken() {
    replay([
        sync(Anna),
        Operation::Server(Command::BackUp),
        Operation::Server(Command::Split("home/a".into())),
        move_to(Client::Phone(Anna), &in_split(2, "b"), &in_split(2, "a")),
        write(Anna, "home/a/x.txt"),
        sync(Anna),
        delete(Client::Laptop(Anna), &in_split(2, "a")),
        transfer(Anna, "home/a/x.txt", &in_split(2, "z.txt")),
        write(Anna, "home/a/x.txt"),
        Operation::Server(Command::RestoreServer),
    ]);
}

#[test]
#[should_panic(expected = "Some(AllSentIsTrue)")]
fn known_fault_a_moved_folder_shows_its_files_although_their_deletion_is_unsent() {
    let copy = Edit::Copy("home/x.txt".into(), "home/b/y.txt".into());
    replay([
        sync(Anna),
        Operation::Sync(Client::Folder(Ben)),
        move_to(Client::Folder(Ben), "home/a/b", "home/b/c"),
        Operation::Sync(Client::Folder(Ben)),
        Operation::Edit(Client::Laptop(Anna), copy),
        delete(Client::Laptop(Anna), "home/a"),
        Operation::Laptop(Anna, LaptopEvent::PushOnce),
        delete(Client::Laptop(Anna), "home/b"),
    ]);
}

#[test]
#[should_panic(expected = "Some(SplitsAreFinal)")]
fn known_fault_an_undo_skips_the_files_that_outlive_their_moved_folder() {
    let project = project(&in_split(0, "")).to_owned();
    replay([
        Operation::Server(Command::Split("home/a".into())),
        Operation::Server(Command::Move(in_split(0, "b"), "home/b".into())),
        move_to(Client::Phone(Ben), "home/b/z.txt", "home/z.txt"),
        delete(Client::Phone(Ben), "home/b"),
        Operation::Server(Command::Undo(project, Anna, FIRST_STEP + 1)),
    ]);
}

#[test]
#[should_panic(expected = "Some(UncontestedChangesArrive)")]
fn known_fault_a_folder_from_the_trash_is_complete_after_a_restore_of_the_server() {
    replay([
        sync(Anna),
        trash(Anna, "home/a"),
        delete(Client::Phone(Ben), "home/a"),
        Operation::Server(Command::BackUp),
        sync(Anna),
        Operation::Server(Command::RestoreServer),
        sync(Anna),
        Operation::Desktop(Anna, DesktopAction::PutBack("home/a".into())),
    ]);
}

#[test]
#[should_panic(expected = "Some(UncontestedChangesArrive)")]
fn known_fault_a_laptop_remembers_a_lost_project_after_a_restart() {
    replay([
        Operation::Server(Command::BackUp),
        Operation::Server(Command::Split("home/a".into())),
        sync(Ben),
        Operation::Server(Command::RestoreServer),
        sync(Ben),
        Operation::Laptop(Ben, LaptopEvent::Crash),
    ]);
}

#[test]
#[should_panic(expected = "Some(NoUnexpectedErrors)")]
fn known_fault_a_move_onto_a_deleted_excluded_folder_gets_a_clear_error() {
    replay([
        sync(Anna),
        Operation::Server(Command::Split("home/a/b".into())),
        rename(Anna, "home/a/b", "home/c"),
        Operation::Server(Command::Move("home/a".into(), in_split(1, "a"))),
        save(Client::Phone(Anna), "home/a/y.txt", SaveStyle::Replace),
        Operation::Laptop(Anna, LaptopEvent::Hide("home/a".into())),
        sync(Anna),
        delete(Client::Phone(Anna), "home/a"),
        rename(Anna, "home/c", "home/a"),
    ]);
}

#[test]
#[should_panic(expected = "Some(NothingVanishes)")]
fn known_fault_a_folder_from_the_trash_has_its_files_although_it_was_deleted_twice() {
    replay([
        sync(Anna),
        trash(Anna, "home/a/b"),
        save(Client::Phone(Ben), "home/a/b/z.txt", SaveStyle::Replace),
        sync(Anna),
        rename(Anna, "home/a/b/z.txt", "home/y.txt"),
        delete(Client::Phone(Anna), "home/a/b"),
        sync(Anna),
        Operation::Desktop(Anna, DesktopAction::PutBack("home/a/b".into())),
    ]);
}

#[test]
#[should_panic(expected = "Some(NothingVanishes)")]
fn known_fault_the_feed_shows_the_files_of_a_moved_folder_whose_deletion_is_unsent() {
    replay([
        sync(Ben),
        delete(Client::Laptop(Ben), "home/a"),
        move_to(Client::Phone(Anna), "home/a/b", "home/c/a"),
        Operation::Laptop(Ben, LaptopEvent::Pull),
        delete(Client::Laptop(Ben), "home/c/a"),
    ]);
}

#[test]
#[should_panic(expected = "Some(ReplicasAgree)")]
fn known_fault_a_laptop_shows_a_file_that_outlives_a_folder_it_has_trashed_twice() {
    let folder = in_split(0, "a");
    replay([
        Operation::Server(Command::Split("home/a".into())),
        move_to(Client::Phone(Anna), &in_split(0, "b"), &folder),
        sync(Anna),
        save(
            Client::Laptop(Anna),
            &in_split(0, "a/z.txt"),
            SaveStyle::Backup,
        ),
        trash(Anna, &folder),
        Operation::Desktop(Anna, DesktopAction::PutBack(folder.clone())),
        delete(Client::Phone(Ben), &folder),
        trash(Anna, &folder),
    ]);
}

#[test]
#[should_panic(expected = "Some(NoUnexpectedErrors)")]
fn known_fault_a_move_into_an_excluded_folder_that_has_left_gets_a_clear_error() {
    replay([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Hide("home/a".into())),
        move_to(Client::Phone(Ben), "home/a/b/z.txt", "home/a/b/y.txt"),
        move_to(Client::Phone(Ben), "home/a", "home/c"),
        Operation::Server(Command::Split("home/c".into())),
        sync(Anna),
        transfer(Anna, &in_split(4, "b/y.txt"), "home/a/x.txt"),
    ]);
}

#[test]
#[should_panic(expected = "Some(UndoKeepsOthersWork)")]
fn known_fault_an_undo_keeps_a_copy_whose_original_has_been_purged() {
    replay([
        Operation::Sync(Client::Folder(Ben)),
        save(Client::Phone(Ben), "home/x.txt", SaveStyle::Backup),
        move_to(Client::Folder(Ben), "home/a/x.txt", "home/x.txt"),
        Operation::Sync(Client::Folder(Ben)),
        Operation::Server(Command::Purge("home".into())),
        Operation::Server(Command::Undo("home".into(), Ben, FIRST_STEP + 2)),
    ]);
}

#[test]
#[should_panic(expected = "Some(UncontestedChangesArrive)")]
fn known_fault_a_folder_from_the_trash_shows_a_file_whose_move_was_rejected() {
    replay([
        sync(Ben),
        delete(Client::Phone(Ben), "home/a"),
        rename(Ben, "home/a/x.txt", "home/a/b/y.txt"),
        trash(Ben, "home/a"),
        sync(Ben),
        Operation::Desktop(Ben, DesktopAction::PutBack("home/a".into())),
    ]);
}

#[test]
#[should_panic(expected = "Some(ReplicasAgree)")]
fn known_fault_a_folder_from_the_trash_matches_the_server_after_a_move_out_of_it() {
    replay([
        sync(Anna),
        rename(Anna, "home/a/x.txt", "home/z.txt"),
        delete(Client::Phone(Ben), "home/a"),
        trash(Anna, "home/a"),
        delete(Client::Laptop(Anna), "home/z.txt"),
        sync(Anna),
        save(Client::Phone(Anna), "home/y.txt", SaveStyle::InPlace),
        Operation::Desktop(Anna, DesktopAction::PutBack("home/a".into())),
    ]);
}

#[test]
#[should_panic(expected = "Some(SplitsAreFinal)")]
fn known_fault_a_restore_skips_a_split_folder_that_a_late_move_has_passed_through() {
    let folder = in_split(0, "b");
    replay([
        Operation::Server(Command::Split("home/a".into())),
        sync(Ben),
        rename(Ben, &in_split(0, "b/z.txt"), &in_split(0, "b/y.txt")),
        rename(Ben, &in_split(0, "b/y.txt"), &in_split(0, "z.txt")),
        delete(Client::Laptop(Ben), &folder),
        Operation::Server(Command::Split(folder.clone())),
        sync(Ben),
        Operation::Server(Command::RestoreAt(folder, FIRST_STEP + 4)),
    ]);
}
