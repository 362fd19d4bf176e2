//! Stories that are expected to fail, because the product has a fault. `tests/README.md` says what
//! each fault means for users. Once a fault is fixed, move its story to [`crate::stories`], and
//! delete its signature.

use crate::History;
use crate::operation::User::{Anna, Ben};
use crate::operation::{Client, Command, LaptopEvent, Operation, Step};
use crate::oracle::Invariant::{self, *};
use crate::stories::{delete, move_to, sync, tell, trash, write};

/// How to tell a known fault from a new fault in a random history.
struct Signature {
    name: &'static str,
    invariants: &'static [Invariant],
    /// The endings of [`Operation::kind`] that the fault needs, in order. A shrunk history has only
    /// necessary steps, so a history does not match merely because it used these operations.
    kinds: &'static [&'static str],
}

const SIGNATURES: &[Signature] = &[Signature {
    name: "revived while being trashed",
    invariants: &[AllSentIsTrue],
    kinds: &["Trash", "Delete", "PushOnce", "Sync"],
}];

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
    let story = tell(operations);
    if let Some(invariant) = story.violated_invariant() {
        panic!(
            "{}: {invariant:?}",
            recognize(&story).unwrap_or("no signature")
        );
    }
}

#[test]
#[should_panic(expected = "revived while being trashed: AllSentIsTrue")]
fn known_fault_late_work_leaves_the_trash_despite_a_stale_origin() {
    let (phone, file) = (Client::Phone(Ben), "home/a/b/z.txt");
    play([
        // The restored file keeps the origin that this move records.
        move_to(phone, file, "home/.Trash-1000/files/z.txt"),
        Operation::Server(Command::Undelete(file.into())),
        sync(Anna),
        sync(Ben),
        trash(Ben, file),
        delete(phone, file),
        write(Anna, file),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        sync(Anna),
    ]);
}

#[test]
#[should_panic(expected = "revived while being trashed: AllSentIsTrue")]
fn known_fault_late_work_leaves_the_trash_if_its_folder_is_deleted() {
    let file = "home/a/b/z.txt";
    play([
        trash(Ben, file),
        delete(Client::Laptop(Ben), "home/a/b"),
        delete(Client::Phone(Ben), file),
        write(Anna, file),
        Operation::Laptop(Ben, LaptopEvent::PushOnce),
        sync(Anna),
    ]);
}
