//! Stories that are expected to fail, because the product has a fault. `tests/README.md` says what
//! each fault means for users. Once a fault is fixed, move its story to [`crate::stories`], and
//! delete its signature.

use crate::History;
use crate::operation::User::Ben;
use crate::operation::{Command, DesktopAction, LaptopEvent, Operation, Step};
use crate::oracle::Invariant::{self, *};
use crate::stories::{sync, tell, trash};

/// How to tell a known fault from a new fault in a random history.
struct Signature {
    name: &'static str,
    invariants: &'static [Invariant],
    /// The endings of [`Operation::kind`] that the fault needs, in order. A shrunk history has only
    /// necessary steps, so a history does not match merely because it used these operations.
    kinds: &'static [&'static str],
}

const SIGNATURES: &[Signature] = &[Signature {
    name: "purged while in the trash",
    invariants: &[UncontestedChangesArrive],
    kinds: &["Trash", "Purge"],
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
#[should_panic(expected = "purged while in the trash: UncontestedChangesArrive")]
fn known_fault_the_trash_does_not_offer_a_purged_file() {
    play([
        trash(Ben, "home/x.txt"),
        sync(Ben),
        Operation::Server(Command::Purge("home".into())),
        sync(Ben),
        Operation::Desktop(Ben, DesktopAction::PutBack("home/x.txt".into())),
    ]);
}
