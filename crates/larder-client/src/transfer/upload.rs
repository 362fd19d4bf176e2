//! Keeps an [`Upload`] going while the connection to the server comes and goes.

use super::deps::{RESUME_HINT, TransferDeps};
use larder_core::Result;
use larder_drive::maintenance::TaskProgress;
use larder_policy::transfer::RetryDeadline;
use larder_sync::folder::Upload;

/// Runs an upload to its end, and shows its progress. The server must have responded before.
///
/// # Errors
/// `Unavailable` if the server stays unreachable for ten minutes, unless `wait_forever` is set.
/// Other errors from [`Upload::run`].
pub fn upload(upload: &Upload<'_>, wait_forever: bool, deps: TransferDeps<'_>) -> Result<()> {
    let total = upload.total_bytes();
    let step = if upload.is_move() {
        "Moving"
    } else {
        "Uploading"
    };
    let report = |done: u64| {
        (deps.report)(&TaskProgress {
            step: step.into(),
            done: done.min(total),
            total,
            bytes: true,
        });
    };

    let mut deadline = RetryDeadline::new(wait_forever);
    // The server has responded before, so retry even if the first attempt fails.
    deadline.record_progress();
    loop {
        let before = upload.sent_bytes();
        let Err(error) = upload.run(&report) else {
            return Ok(());
        };
        if !error.is_transient() {
            return Err(error);
        }

        if upload.sent_bytes() > before {
            deadline.record_progress();
        }
        deps.back_off(error, &mut deadline, |why| deps.show(why))
            .map_err(|error| error.with_hint(RESUME_HINT))?;
    }
}
