//! The answers to `larder copy status` and the other commands about the copy of a drive. None has a secret.

use super::protocol::{CopyRequest, encoded};
use crate::config::copy_record::CopyRecord;
use crate::copy::drill::drill;
use crate::copy::status::CopyAnswer;
use crate::drive::open_drive::OpenDrive;
use larder_core::{Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_store::log::copy::LogCopy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The answer to `larder copy verify`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifyAnswer {
    pub objects: u64,
    pub checked_bytes: u64,
    /// The objects that are missing or wrong.
    pub damaged: Vec<String>,
    /// The number of objects that were sent again from the disk.
    pub repaired: u64,
}

/// The answer to `larder copy evict`, `prune` and `stop`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangedAnswer {
    pub evicted_bytes: u64,
    pub deleted_objects: u64,
    pub fetched_bytes: u64,
}

/// Carries out a command about the copy. Blocks.
///
/// # Errors
/// `NotFound` if the drive has no copy; errors of the store and of the bucket.
pub fn execute(opened: &OpenDrive, request: CopyRequest, progress: &dyn Fn(TaskProgress)) -> Result<Value> {
    let (copy, settings) = opened.copy().ok_or_else(|| {
        Error::not_found("this drive has no copy").advise("`larder up --copy s3://BUCKET/PREFIX` begins one")
    })?;
    let step = |what: &str| progress(TaskProgress { what: what.into(), ..TaskProgress::default() });
    let unchanged = ChangedAnswer::default();
    match request {
        CopyRequest::Status => encoded(Ok(CopyAnswer::read(opened))),
        CopyRequest::Send => {
            step("Sending");
            encoded(copy.flush().map(|()| CopyAnswer::read(opened)))
        }
        CopyRequest::Verify => encoded(verify(copy, progress)),
        CopyRequest::Drill => encoded(match drill(opened.settings(), settings, progress) {
            // Eviction keeps a sixteenth of a small disk free, which is less than the drill needs.
            Err(error) if error.kind().is_full() && copy.evict_all().is_ok_and(|bytes| bytes > 0) => {
                drill(opened.settings(), settings, progress)
            }
            drilled => drilled,
        }),
        CopyRequest::Evict => {
            step("Evicting");
            encoded(copy.evict_all().map(|evicted_bytes| ChangedAnswer { evicted_bytes, ..unchanged }))
        }
        CopyRequest::Prune { force } => {
            step("Deleting");
            let deleted_objects = copy.delete_expired(force)?;
            encoded(Ok(ChangedAnswer { deleted_objects, ..unchanged }))
        }
        CopyRequest::Stop => {
            let mut fetched_bytes = 0;
            copy.leave(&mut counting("Fetching", &mut fetched_bytes, 0, progress))?;
            opened.forget_copy();
            CopyRecord::remove(opened.data())?;
            encoded(Ok(ChangedAnswer { fetched_bytes, ..unchanged }))
        }
    }
}

fn verify(copy: &LogCopy, progress: &dyn Fn(TaskProgress)) -> Result<VerifyAnswer> {
    let found = copy.verify(&mut counting("Verifying", &mut 0, copy.status().copied_bytes, progress))?;
    Ok(VerifyAnswer {
        objects: found.objects,
        checked_bytes: found.bytes,
        damaged: found.damaged,
        repaired: found.repaired,
    })
}

/// Returns a function that adds bytes to `done`, and reports that. `total` is 0 if it is not known.
fn counting(
    what: &'static str,
    done: &mut u64,
    total: u64,
    progress: &dyn Fn(TaskProgress),
) -> impl FnMut(u64) {
    move |bytes| {
        *done += bytes;
        let total = if total == 0 { 0 } else { total.max(*done) };
        progress(TaskProgress { what: what.into(), done: *done, total, bytes: true });
    }
}
