//! Passes the missing chunks of requested files to the planner, a limited number at a time.
//!
//! One thread does this. It reads manifests without the lock of the scheduler, so a file may be paused or
//! cancelled meanwhile: `offer` checks that.

use super::requested_files::Phase;
use super::residency::{Survey, SurveyedPart, survey};
use super::scheduler::SchedulerGuard;
use super::{FetchState, pinned_files, records};
use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_policy::plan::{PlannerEvent, Priority, TransferRequest, Urgency};
use parking_lot::MutexGuard;
use std::time::Duration;

impl FetchState {
    /// Surveys requested files and passes their missing chunks to the planner, until fetching ends.
    pub(super) fn feed(&self) {
        let mut scheduler = self.scheduler.lock();
        while !scheduler.ended {
            let now = self.now();
            let timer = scheduler.requested.wake(now);
            if !scheduler.requested.stale_records.is_empty() {
                MutexGuard::unlocked(&mut scheduler, || self.forget());
            } else if let Some((id, surveyed)) = scheduler.requested.next(now) {
                let search = || self.ending.during(|| self.survey_file(id, surveyed));
                let found = MutexGuard::unlocked(&mut scheduler, search);
                if scheduler.ended {
                    // The survey was cancelled, and the file is still wanted after the next start.
                    return;
                }
                self.offer(&mut scheduler, id, found);
            } else if let Some(timer) = timer {
                self.feed_cv.wait_until(&mut scheduler, self.instant(timer));
            } else {
                self.feed_cv.wait(&mut scheduler);
            }
        }
    }

    /// Deletes the records of files that ended.
    fn forget(&self) {
        let _one = self.records.lock();
        let ended = {
            let requested = &mut self.scheduler.lock().requested;
            let mut ended = std::mem::take(&mut requested.stale_records);
            ended.retain(|id| requested.get(*id).is_none());
            ended
        };
        if let Err(error) = self.records.store(ended.iter().map(|id| records::of_file(*id, None)).collect()) {
            tracing::warn!(%error, "deleting the records of finished fetches failed");
        }
    }

    /// Surveys a file of which a part was surveyed before.
    ///
    /// # Errors
    /// `NotFound` if it is not a file any more; errors of [`survey`].
    pub(super) fn survey_file(&self, id: NodeId, surveyed: Option<SurveyedPart>) -> Result<Survey> {
        let node = self.catalog.node(id)?;
        let head = node.head().ok_or_else(|| Error::not_found(format!("node {id} is not a file")))?;
        survey(&*self.chunks, head, surveyed)
    }

    fn offer(&self, scheduler: &mut SchedulerGuard<'_>, id: NodeId, found: Result<Survey>) {
        let now = self.now();
        let Some(file) = scheduler.requested.files.get_mut(&id).filter(|file| file.phase == Phase::Surveying)
        else {
            return;
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                let why = match error.kind() {
                    ErrorKind::NotFound => "the file no longer exists".to_owned(),
                    _ => error.to_string(),
                };
                return scheduler.requested.enter(id, Phase::failed(why), now);
            }
        };
        file.known = Some((found.total, found.here));
        if found.missing.is_empty() {
            return scheduler.requested.found_whole(id, now);
        }
        file.surveyed = found.known;
        let asked = file.transfer;
        let urgency = match asked.priority {
            pinned_files::PRIORITY => Urgency::Pin,
            number => Urgency::Requested(Priority::new(number).expect("the request had a valid priority")),
        };
        let chunks = found.missing.len();
        let are_pages = found.are_pages;
        let is_focused = urgency != Urgency::Pin && self.is_focused(&found);
        let job = scheduler.new_job();
        let transfer = TransferRequest {
            job,
            urgency,
            of: id,
            chunks: found.missing,
            here: found.here,
            deadline: None,
            ttl: asked.ttl_ms.map(Duration::from_millis),
        };
        let phase = match scheduler.transfer(now, transfer) {
            Ok(job) => Phase::Transferring { job, chunks, are_pages },
            // The planner is full; the file is surveyed again later.
            Err(_) => Phase::Backoff,
        };
        if is_focused {
            scheduler.dispatch(now, PlannerEvent::Together(job));
        }
        scheduler.requested.enter(id, phase, now);
        self.pump(scheduler, None);
    }
}
