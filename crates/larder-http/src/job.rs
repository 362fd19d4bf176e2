//! The future for a job that runs on a blocking thread. The `queue` module decides when the job
//! starts. If the job panics, the caller gets an error and the thread continues with the next job.

use crate::UserQueue;
use larder_core::{Error, Result, Stop};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use tracing::Span;

/// The closure that runs on the thread. It never panics.
pub(crate) type Work = Box<dyn FnOnce() + Send>;

/// A future that resolves to the result of a job. Dropping it before the job has finished cancels
/// the job.
#[must_use = "dropping a job stops it"]
pub struct Job<T, E> {
    queue: UserQueue,
    stop: Stop,
    state: JobState<T, E>,
}

enum JobState<T, E> {
    Running(oneshot::Receiver<Result<T, E>>),
    Rejected,
    Done,
}

/// Returns a closure that runs `job` inside `span` with `stop` as its cancellation flag, and a
/// channel that receives the result.
pub(crate) fn work<T: Send + 'static, E: Send + 'static>(
    span: Span,
    stop: Stop,
    job: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> (Work, oneshot::Receiver<Result<T, E>>) {
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        // A panic drops the sender, so the receiver gets an error. The thread continues with the
        // next job.
        if let Ok(result) = catch_unwind(AssertUnwindSafe(|| span.in_scope(|| stop.scope(job)))) {
            // Sending fails if the caller is not waiting for the result.
            let _ = sender.send(result);
        }
    };
    (Box::new(work), receiver)
}

impl<T, E> Job<T, E> {
    /// Creates the future for a job on `queue`. `receiver` is `None` if the job was rejected.
    pub(crate) fn new(
        queue: UserQueue,
        stop: Stop,
        receiver: Option<oneshot::Receiver<Result<T, E>>>,
    ) -> Self {
        let state = receiver.map_or(JobState::Rejected, JobState::Running);
        Self { queue, stop, state }
    }
}

impl<T, E: From<Error>> Future for Job<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let response = match &mut this.state {
            JobState::Running(receiver) => match ready!(Pin::new(receiver).poll(cx)) {
                Ok(result) => result,
                Err(_) => {
                    Err(Error::internal("the thread that handled this request panicked").into())
                }
            },
            JobState::Rejected => {
                Err(Error::unavailable("this user has too many queued requests").into())
            }
            JobState::Done => {
                Err(Error::internal("the result of this job was already returned").into())
            }
        };
        this.state = JobState::Done;
        Poll::Ready(response)
    }
}

/// No field is pinned.
impl<T, E> Unpin for Job<T, E> {}

impl<T, E> Drop for Job<T, E> {
    fn drop(&mut self) {
        let JobState::Running(receiver) = &mut self.state else {
            return;
        };
        let is_unfinished = matches!(
            receiver.try_recv(),
            Err(oneshot::error::TryRecvError::Empty)
        );
        if is_unfinished {
            self.stop.set();
            self.queue.remove_canceled();
        }
    }
}
