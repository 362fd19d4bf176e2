//! Checks exact results while nobody else has changed anything.
//!
//! A conflict has several acceptable outcomes, so the other checks only ask that content survives.
//! They would miss a deletion or a move that is silently dropped.

use super::World;
use crate::operation::{Client, Command, Edit, LaptopEvent, Operation, Step};
use crate::oracle::{Checked, Excuse, Invariant};
use crate::tree::{Tree, project};

impl World {
    /// Returns true if the server has exactly the files of `view`, in the projects of that view.
    fn server_matches(&self, view: &Tree) -> bool {
        let files = self.tree.files.iter();
        files
            .filter(|(path, _)| view.has_path(project(path)))
            .eq(&view.files)
    }

    /// Records that `operation` is about to run.
    pub(super) fn note_interference(&mut self, operation: &Operation) {
        use LaptopEvent::{DiscardHeld, Hide, Record};

        match operation {
            Operation::Server(
                Command::Share(_) | Command::Compact | Command::BackUp | Command::ChangeAddress,
            ) => {}
            Operation::Server(_) | Operation::Edit(Client::Phone(_), _) => self.uncontested.clear(),
            // After these, a device shows something other than what it will send.
            Operation::Laptop(user, Hide(_) | Record(_) | DiscardHeld) => {
                self.uncontested.remove(&Client::Laptop(*user));
            }
            Operation::RestoreFolder(user) => {
                self.uncontested.remove(&Client::Folder(*user));
            }
            _ => {}
        }
    }

    /// Checks a complete sync of a device that showed `shown` before.
    pub(super) fn check_uncontested_sync(&mut self, client: Client, shown: &Tree) -> Checked {
        if self.uncontested.contains(&client) {
            Invariant::UncontestedChangesArrive.check(self.server_matches(shown), || {
                format!(
                    "{client} had {:?}, but the server has {:?}",
                    shown.files, self.tree.files
                )
            })?;
        }

        let hides_files =
            matches!(client, Client::Laptop(user) if self.laptops[&user].hides_anything());
        if !hides_files
            && self.open_content(client).is_none()
            && !self.documents.contains_key(&client)
            && self.server_matches(&self.views[&client])
        {
            self.uncontested.insert(client);
        }
        Ok(())
    }

    /// Checks `step` if it takes back the phone's edit of the step before.
    pub(super) fn check_immediate_reversal(&self, step: &Step) -> Checked {
        let Some(Step {
            number,
            operation: Operation::Edit(Client::Phone(author), edit),
        }) = &self.previous_step
        else {
            return Ok(());
        };
        let root = match &step.operation {
            Operation::Server(Command::Undo(root, user, since))
                if (user, since) == (author, number) =>
            {
                root
            }
            Operation::Server(Command::Undelete(root)) if *edit == Edit::Delete(root.clone()) => {
                root
            }
            _ => return Ok(()),
        };

        let invariant = Invariant::ReversalsAreComplete;
        for (path, content) in self.past[number].1.files_in(root) {
            let found = self.tree.files.get(path);
            if found != Some(&content) && self.has_quota(project(path)) {
                invariant.excuse(Excuse::OverQuota, path, content);
            } else {
                invariant.check(found == Some(&content), || {
                    format!("{path} had {content:?}, but has {found:?} now")
                })?;
            }
        }
        Ok(())
    }
}
