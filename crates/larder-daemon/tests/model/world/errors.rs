//! Decides whether a client may reject a change.

use super::World;
use crate::operation::{Client, Fullness};
use crate::oracle::{Checked, Excuse, Invariant};
use crate::tree::{Content, LARGE, project};
use larder_core::{ErrorKind, Result};

/// A change that a user asks for.
pub struct Attempt<'a> {
    pub source: &'a str,
    pub target: &'a str,
    /// The contents that the change writes or copies to `target`.
    pub contents: Vec<Content>,
}

impl<'a> Attempt<'a> {
    /// Returns a change to a single path.
    pub fn at(path: &'a str, contents: &[Content]) -> Self {
        Self {
            source: path,
            target: path,
            contents: contents.to_vec(),
        }
    }

    fn bytes(&self) -> u64 {
        self.contents.iter().map(|one| one.size_bytes()).sum()
    }
}

impl World {
    /// Looks at a client that has tried to change files, and returns true if it succeeded.
    pub(super) fn check_change(
        &mut self,
        client: Client,
        attempt: &Attempt<'_>,
        outcome: Result<()>,
    ) -> Checked<bool> {
        let error = outcome.err();
        let kind = error.as_ref().map(|error| error.kind());
        let invariant = Invariant::NoUnexpectedErrors;
        match kind.and_then(|kind| self.excuse_for(client, attempt, kind)) {
            Some(excuse) => {
                invariant.excuse(excuse, attempt.target, attempt.contents.first().copied());
                // A failed write leaves an empty file.
                self.work.may_send(client, Content::Empty);
            }
            None => invariant.check(error.is_none(), || format!("{client} got {error:?}"))?,
        }

        if let Client::Laptop(_) = client {
            let project = project(attempt.target);
            self.quotas.wrote(client, project, attempt.bytes());
        }
        self.note_change(client);
        self.look_at(client)?;
        Ok(error.is_none())
    }

    fn excuse_for(&self, client: Client, attempt: &Attempt<'_>, kind: ErrorKind) -> Option<Excuse> {
        let Attempt { source, target, .. } = *attempt;
        let bytes = attempt.bytes();
        if kind.is_full()
            && self
                .quotas
                .may_reject(client, project(target), bytes, &self.tree)
        {
            return Some(Excuse::OverQuota);
        }

        let Client::Laptop(user) = client else {
            return None;
        };
        let laptop = &self.laptops[&user];
        let view = &self.views[&client];
        let is_hidden = laptop.hides_part_of(source) || laptop.hides_part_of(target);
        let is_unlisted = view.lacks_part_of(source) || view.lacks_part_of(target);
        let lacks_source = view
            .files_in(source)
            .any(|(_, own)| attempt.contents.contains(&own) && !laptop.device.is_cached(own));
        // A purged file is unreadable even if another file has the same content.
        let last_seen = self
            .past
            .iter()
            .rfind(|(_, (_, tree))| tree.has_path(source));
        let is_purged = last_seen.is_some_and(|(step, _)| {
            let mut later_purges = self.purges.range(step + 1..);
            later_purges.any(|(_, own)| own == project(source))
        });
        // The server does not know an unsent copy of the large file.
        let is_lost = self.restored.contains(&client)
            || is_purged
            || attempt
                .contents
                .iter()
                .any(|own| *own == LARGE || self.work.is_erased(project(source), *own));

        match kind {
            ErrorKind::NoSpace
                if !attempt.contents.is_empty()
                    && laptop.fullness == Some(Fullness::Completely) =>
            {
                Some(Excuse::DiskFull)
            }
            ErrorKind::Denied | ErrorKind::Exists | ErrorKind::NotEmpty if is_hidden => {
                Some(Excuse::Hidden)
            }
            ErrorKind::Unavailable if !laptop.is_online() && (is_hidden || is_unlisted) => {
                Some(Excuse::Hidden)
            }
            ErrorKind::Unavailable if !laptop.is_online() && lacks_source => {
                Some(Excuse::NotDownloaded)
            }
            ErrorKind::Unsupported if lacks_source && (is_lost || !laptop.is_online()) => {
                Some(Excuse::NotDownloaded)
            }
            _ => None,
        }
    }
}
