//! Stories that are expected to fail, because the product has a fault. `tests/README.md` says what
//! each fault means for users. Once a fault is fixed, move its story to [`crate::stories`], and
//! delete its signature.

use crate::History;
use crate::generator::FIRST_STEP;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, LaptopEvent, Operation, SaveStyle};
use crate::oracle::Invariant;
use crate::stories::{move_to, rename, replay, save, sync};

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
