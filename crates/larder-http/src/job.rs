//! The future of a job that runs on a blocking thread. `queue` decides when the job begins. If the job
//! panics, its caller gets an error, and the thread goes on.

use crate::Lane;
use larder_core::{Error, Result, Stop};
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use tracing::Span;

/// The closure that runs on the thread. It never panics.
pub(crate) type Work = Box<dyn FnOnce() + Send>;

/// The result of a job, to be awaited once. Dropping it before the job has finished stops the job.
#[must_use = "dropping a job stops it"]
pub struct Job<T, E> {
    lane: Lane,
    stop: Stop,
    state: JobState<T, E>,
}

enum JobState<T, E> {
    Running(oneshot::Receiver<Result<T, E>>),
    Refused,
    Done,
}

/// Returns a closure that runs `job` in `span` and under `stop`, and the channel that receives its result.
pub(crate) fn work<T: Send + 'static, E: Send + 'static>(
    span: Span,
    stop: Stop,
    job: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> (Work, oneshot::Receiver<Result<T, E>>) {
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        // A panic drops the sender, which ends the wait with an error. The thread continues with
        // the next job.
        if let Ok(done) = catch_unwind(AssertUnwindSafe(|| span.in_scope(|| stop.during(job)))) {
            let _ = sender.send(done);
        }
    };
    (Box::new(work), receiver)
}

impl<T, E> Job<T, E> {
    /// Creates the future of a job of `lane`. Without a channel for the result, the job was refused.
    pub(crate) fn new(lane: Lane, stop: Stop, answer: Option<oneshot::Receiver<Result<T, E>>>) -> Self {
        let state = answer.map_or(JobState::Refused, JobState::Running);
        Self { lane, stop, state }
    }
}

impl<T, E: From<Error>> Future for Job<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let answer = match &mut this.state {
            JobState::Running(receiver) => match ready!(Pin::new(receiver).poll(cx)) {
                Ok(done) => done,
                Err(_) => Err(Error::internal("the thread that handled this request panicked").into()),
            },
            JobState::Refused => Err(Error::unavailable("too many requests of this user are waiting").into()),
            JobState::Done => Err(Error::internal("the result of this job was already returned").into()),
        };
        this.state = JobState::Done;
        Poll::Ready(answer)
    }
}

/// No field is pinned.
impl<T, E> Unpin for Job<T, E> {}

impl<T, E> Drop for Job<T, E> {
    fn drop(&mut self) {
        if let JobState::Running(receiver) = &mut self.state
            && matches!(receiver.try_recv(), Err(oneshot::error::TryRecvError::Empty))
        {
            self.stop.set();
            self.lane.forget_stopped();
        }
    }
}
