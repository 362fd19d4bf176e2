//! Interrupts a long upload for the small changes that [`larder_policy::overtaking`] selects. The
//! next step resumes the upload, because the server keeps the chunks that it has received.

use super::batch::MAX_LOOKAHEAD;
use super::entry_facts::{EntryFacts, changed_folders, drops_large_content};
use super::paused::PausedEntries;
use super::uploader::Uploader;
use larder_core::{NodeId, QueuedEntry, Result};
use larder_device_proto::MAX_PUSH_ENTRIES;
use larder_policy::overtaking::{Candidate, select};
use larder_policy::push::PushEvent;

impl Uploader {
    /// Uploads the missing chunks of `entries`. Returns false if it has stopped early, because
    /// other entries should go first.
    pub(super) fn upload_unless_overtaken(&mut self, entries: &[QueuedEntry]) -> Result<bool> {
        let mut examined_end = None;
        self.chunk_upload.clone().upload_until(entries, &mut || {
            let end = self.mirror.queue_state()?.next_number;
            if examined_end == Some(end) || self.mirror.is_held()? {
                return Ok(false);
            }

            self.update_schedule()?;
            let candidates = self.candidates(entries)?;
            // Without new entries, only the end of a wait can change the answer.
            if !candidates.iter().any(|candidate| candidate.must_wait) {
                examined_end = Some(end);
            }
            Ok(!select(&candidates, MAX_PUSH_ENTRIES).is_empty())
        })
    }

    /// Claims and returns the entries that overtake the `uploading` ones.
    pub(super) fn claim_overtaking(
        &mut self,
        uploading: &[QueuedEntry],
    ) -> Result<Vec<QueuedEntry>> {
        let candidates = self.candidates(uploading)?;
        let selected = select(&candidates, MAX_PUSH_ENTRIES);
        let numbers = candidates.iter().map(|candidate| candidate.entry.number);
        let skipped: Vec<u64> = numbers
            .filter(|number| !selected.contains(number))
            .collect();
        let mut open = skipped.clone();
        self.paused.keep_open(&mut open);
        self.mirror.claim_all(&open)?;

        // Applications may have written in between. Select again, from the outbox as it was at the
        // moment of the claim. Of the entries before that moment, only the skipped ones can change.
        let end = self.mirror.queue_state()?.sealed_below;
        let mut frozen = self.candidates(uploading)?;
        frozen.retain(|candidate| {
            let number = candidate.entry.number;
            number < end && skipped.binary_search(&number).is_err()
        });
        for candidate in candidates {
            if !selected.contains(&candidate.entry.number) {
                frozen.push(candidate);
            }
        }
        frozen.sort_by_key(|candidate| candidate.entry.number);
        let selected = select(&frozen, MAX_PUSH_ENTRIES);
        if open.iter().any(|number| selected.contains(number)) {
            return Ok(Vec::new());
        }

        let mut entries = Vec::new();
        for Candidate { entry, .. } in frozen {
            if selected.contains(&entry.number) {
                let folders = changed_folders(&entry, &self.mirror.store)?;
                self.report(PushEvent::Overtaking(&folders));
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Describes all entries but the paused ones, or nothing if the outbox is too long to examine.
    fn candidates(&self, uploading: &[QueuedEntry]) -> Result<Vec<Candidate>> {
        let mut candidates: Vec<Candidate> = Vec::new();
        if self.mirror.queue_state()?.len > MAX_LOOKAHEAD as u64 {
            return Ok(candidates);
        }

        let end = self.mirror.queue_state()?.next_number;
        let paused = PausedEntries::read(self.uploads.facts())?;
        let mut facts = self.uploads.facts();
        let mut number = 0;
        while number < end {
            let page = self.mirror.store.queued(number, MAX_PUSH_ENTRIES)?;
            number = page.last().map_or(end, |last| last.number + 1);
            for entry in page.into_iter().filter(|entry| !paused.holds(entry)) {
                let position = uploading.binary_search_by_key(&entry.number, |other| other.number);
                candidates.push(self.describe(entry, position.is_ok(), &mut facts)?);
            }
        }

        self.protect_sources_of_copies(&mut candidates)?;
        Ok(candidates)
    }

    /// A copy by reference needs chunks that only the server has. Large content must not be deleted
    /// ahead of such a copy, because the server may purge its history.
    fn protect_sources_of_copies(&self, candidates: &mut [Candidate]) -> Result<()> {
        let Some(last_deletion) = candidates
            .iter()
            .rposition(|one| drops_large_content(&one.entry))
        else {
            return Ok(());
        };

        let mut follows_copy = false;
        for candidate in &mut candidates[..=last_deletion] {
            if follows_copy {
                candidate.must_wait |= drops_large_content(&candidate.entry);
            } else {
                follows_copy = self.uploads.facts().needs_remote_chunks(&candidate.entry)?;
            }
        }
        Ok(())
    }

    fn describe(
        &self,
        entry: QueuedEntry,
        is_uploading: bool,
        facts: &mut EntryFacts<'_>,
    ) -> Result<Candidate> {
        let mut must_wait =
            self.schedule.is_deferred(&entry) || self.schedule.lacks_space_for(&entry);
        let mut areas = Vec::new();
        for folder in changed_folders(&entry, &self.mirror.store)? {
            let area = facts.area_of(folder)?;
            must_wait |= area.is_none() || self.schedule.is_busy(folder, self.now);
            areas.push(area.unwrap_or(folder));
        }
        if areas.is_empty() {
            must_wait = true;
            areas.push(NodeId::ROOT);
        }
        areas.dedup();

        Ok(Candidate {
            is_self_contained: facts.writes_self_contained_file(&entry)?,
            may_move_folder: facts.may_move_folder(&entry),
            entry,
            areas,
            is_uploading,
            must_wait,
        })
    }
}
