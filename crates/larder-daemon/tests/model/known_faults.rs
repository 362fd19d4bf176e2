//! Stories that are expected to fail, because the product has a fault. `tests/README.md` says what
//! each fault means for users. Once a fault is fixed, move its story to [`crate::stories`], and
//! delete its signature.

use crate::History;
use crate::generator::FIRST_STEP;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, LaptopEvent, Operation, SaveStyle, Step};
use crate::oracle::Invariant::{self, *};
use crate::stories::{delete, move_to, rename, save, sync, tell_from_start};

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
        name: "folder link inside a deleted folder",
        invariants: &[FolderLinksComeBack],
        kinds: &["Share", "phone Delete", "RestoreAt"],
    },
    Signature {
        name: "half-sent rm -r behind a new link",
        invariants: &[LinksServeOnlyWhatWasShared],
        kinds: &["laptop Delete", "PushOnce", "Share", "Move"],
    },
    Signature {
        name: "move hidden by the restore of a synced folder",
        invariants: &[LinksServeOnlyWhatWasShared],
        kinds: &[
            "Share",
            "folder Move",
            "folder Save",
            "BackUpFolder",
            "RestoreFolder",
        ],
    },
    Signature {
        name: "excluded folder revived by a removal",
        invariants: &[NothingReappears],
        kinds: &["Hide", "laptop Delete", "phone Move", "phone Delete"],
    },
];

/// Returns the name of the known fault that a shrunk history shows.
pub fn recognize(story: &History) -> Option<&'static str> {
    let invariant = story.violated_invariant()?;
    for signature in SIGNATURES {
        let mut kinds = story.steps.iter().map(|(step, _)| step.operation.kind());
        let mut needed = signature.kinds.iter();
        let has_steps = needed.all(|ending| kinds.any(|kind| kind.ends_with(ending)));
        if !has_steps || !signature.invariants.contains(&invariant) {
            continue;
        }

        // A fault that needs a half-finished upload must not explain a failure without one.
        if !signature.kinds.contains(&"PushOnce") || passes_with_whole_syncs(story) {
            return Some(signature.name);
        }
    }
    None
}

fn passes_with_whole_syncs(story: &History) -> bool {
    let mut steps = story.steps.iter().map(|(step, _)| match step.operation {
        Operation::Laptop(user, LaptopEvent::PushOnce) => Step {
            number: step.number,
            operation: sync(user),
        },
        _ => step.clone(),
    });
    History::run(|_| steps.next()).outcome.is_ok()
}

/// Runs a story, and panics with the name of its fault and the violated invariant.
fn play(operations: impl IntoIterator<Item = Operation>) {
    let story = tell_from_start(operations);
    if let Some(invariant) = story.violated_invariant() {
        panic!(
            "{}: {invariant:?}",
            recognize(&story).unwrap_or("no signature")
        );
    }
}

#[test]
#[should_panic(expected = "folder link inside a deleted folder: FolderLinksComeBack")]
fn known_fault_a_folder_that_is_restored_out_of_a_deleted_folder_has_its_link() {
    play([
        Operation::Server(Command::Share("home/a/b".into())),
        delete(Client::Phone(Ben), "home/a"),
        move_to(Client::Phone(Anna), "home/x.txt", "home/a/x.txt"),
        Operation::Server(Command::RestoreAt("home/a/b".into(), FIRST_STEP + 1)),
    ]);
}

#[test]
#[should_panic(expected = "half-sent rm -r behind a new link: LinksServeOnlyWhatWasShared")]
fn known_fault_a_canceled_deletion_puts_nothing_behind_a_newer_link() {
    play([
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
#[should_panic(
    expected = "move hidden by the restore of a synced folder: LinksServeOnlyWhatWasShared"
)]
fn known_fault_a_restored_synced_folder_keeps_a_link_with_its_moved_file() {
    play([
        Operation::Server(Command::Share("home/x.txt".into())),
        Operation::Sync(Client::Folder(Anna)),
        move_to(Client::Folder(Anna), "home/x.txt", "home/a/b/a/x.txt"),
        save(Client::Folder(Anna), "home/x.txt", SaveStyle::InPlace),
        Operation::BackUpFolder(Anna),
        Operation::RestoreFolder(Anna),
    ]);
}

#[test]
#[should_panic(expected = "excluded folder revived by a removal: NothingReappears")]
fn known_fault_recreating_a_folder_revives_no_excluded_file() {
    play([
        sync(Anna),
        Operation::Laptop(Anna, LaptopEvent::Hide("home/a/b".into())),
        delete(Client::Laptop(Anna), "home/a"),
        rename(Anna, "home/x.txt", "home/y.txt"),
        move_to(Client::Phone(Anna), "home/a", "home/c/c"),
        rename(Anna, "home/y.txt", "home/a/x.txt"),
        delete(Client::Phone(Ben), "home/c/c/b"),
    ]);
}
