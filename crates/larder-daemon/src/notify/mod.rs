//! Tells the operator about the server's problems, and about bursts of replaced or deleted files.
//!
//! `watch` produces the messages, `message` has their text, and `target` delivers them. In between
//! is a queue in memory, so that a slow target never delays a request. Nothing here writes to the
//! disk, because messages matter most when the disk is full or damaged.

mod message;
mod target;
pub(crate) mod watch;

pub use target::NotifyTarget;

use larder_core::Result;
use larder_policy::Retry;
use larder_system::random;
use message::Message;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Maximum number of messages that wait for delivery.
const MAX_QUEUED: usize = 64;
/// The time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum delay between attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// How long a message is retried. This outlasts a night without an internet connection.
const MAX_MESSAGE_AGE: Duration = Duration::from_secs(24 * 3600);

/// Delivers a server's notifications in order.
pub struct Notifier {
    target: NotifyTarget,
    /// The messages to deliver, each with the time after which it is not retried.
    queue: mpsc::Sender<(Message, Instant)>,
    /// The other end of `queue`, which [`Notifier::deliver`] locks for as long as it runs.
    queued: tokio::sync::Mutex<mpsc::Receiver<(Message, Instant)>>,
    /// The error from the last attempt, if it failed.
    last_error: Mutex<Option<String>>,
    runtime: Handle,
}

impl Notifier {
    /// Creates a notifier. Must be called on a tokio runtime.
    pub fn new(target: NotifyTarget) -> Arc<Self> {
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        Arc::new(Self {
            target,
            queue,
            queued: tokio::sync::Mutex::new(queued),
            last_error: Mutex::default(),
            runtime: Handle::current(),
        })
    }

    /// Returns where messages go.
    pub fn target(&self) -> &NotifyTarget {
        &self.target
    }

    /// Returns the error from the last attempt to deliver a message, if it failed. It contains no
    /// secrets.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }

    /// Sends a test message once, ahead of the queue. Blocks.
    ///
    /// # Errors
    /// `Unavailable` if the message was not delivered.
    pub fn send_test(&self) -> Result<()> {
        self.runtime.block_on(self.attempt(&Message::test()))
    }

    /// Delivers the queued messages. Never returns.
    async fn deliver(self: Arc<Self>) {
        let mut queued = self.queued.lock().await;
        while let Some((message, deadline)) = queued.recv().await {
            let mut retry = Retry::new(MAX_RETRY_DELAY);
            while self.attempt(&message).await.is_err() {
                if Instant::now() >= deadline {
                    tracing::error!(
                        title = message.title,
                        "notification dropped after too many retries"
                    );
                    break;
                }
                tokio::time::sleep(retry.next_delay(random::jitter())).await;
            }
        }
    }

    fn enqueue(&self, message: Message) {
        // The log keeps the message in case it is never delivered.
        tracing::warn!(
            title = message.title,
            body = message.body,
            "sending notification"
        );
        let deadline = Instant::now() + MAX_MESSAGE_AGE;
        if self.queue.try_send((message, deadline)).is_err() {
            tracing::error!("notification dropped because too many are waiting");
        }
    }

    async fn attempt(&self, message: &Message) -> Result<()> {
        let sent = self.target.send(message, ATTEMPT_TIMEOUT).await;
        let error = sent.as_ref().err().map(ToString::to_string);
        let previous = std::mem::replace(&mut *self.last_error.lock(), error.clone());
        // Do not fill the log with the same error from every retry.
        if error.is_some() && error != previous {
            tracing::warn!(error, "cannot deliver notification");
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_are_retried_in_order_until_their_deadline() {
        let folder = tempfile::tempdir().expect("the folder is created");
        let log = folder.path().join("log");
        // The command fails the first three times.
        let command = format!("head -1 >> {0}; [ $(wc -l < {0}) -gt 3 ]", log.display());
        let notifier = Notifier::new(NotifyTarget::Command(command));
        let message = |title: &str| Message {
            title: title.to_owned(),
            body: String::new(),
        };
        notifier
            .queue
            .try_send((message("expired"), Instant::now()))
            .expect("the queue has room");
        notifier.enqueue(message("retried"));
        notifier.enqueue(message("last"));
        tokio::spawn(notifier.clone().deliver());

        let deadline = Instant::now() + Duration::from_secs(120);
        let attempts = || {
            std::fs::read_to_string(&log)
                .unwrap_or_default()
                .replace("Subject: ", "")
        };
        while !attempts().contains("last") && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(attempts(), "expired\nretried\nretried\nretried\nlast\n");
        assert_eq!(notifier.last_error(), None);
    }
}
