//! A command's end of its connection to the device.
//!
//! While the connection is lost, the last settings stay in force: a paused command stays paused,
//! and a limited command waits for the device's next process.

use super::messages::{self, FromCommand, FromDevice, Limited, decode_path};
use larder_client::{ApiClient, Flow, RateLimiter, StreamLimiter};
use larder_core::{Error, ErrorKind, Result};
use larder_policy::{Direction, Gate, StreamClass};
use larder_rest_proto::{DeviceTransfer, TransferActivity};
use larder_sync::LocalTransfers;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

/// How often a command reports its transfers.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The time between reports is at least this many times what it takes to list the transfers, so
/// that a very long list does not slow the command down.
const REPORT_COST_FACTOR: u32 = 50;
/// How often a command that has no connection looks for the device.
const CONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// What a command provides to its [`DeviceLink`].
#[derive(Clone, Copy)]
pub struct LinkDeps<'a> {
    /// The direction of the command's content.
    pub direction: Direction,
    /// Returns a connection on which the device runs [`serve`](super::serve), or `None` if this
    /// machine has no device yet.
    pub connect: &'a (dyn Fn() -> Result<Option<UnixStream>> + Sync),
    /// Tells the user why the command is waiting, or that it cannot reach the device.
    pub notify: &'a (dyn Fn(&str) + Sync),
}

/// A command's view of the device. Clones share the same state.
#[derive(Clone, Default)]
pub struct DeviceLink {
    transfers: LocalTransfers,
    gate: watch::Sender<Gate>,
    bandwidth: Arc<Mutex<Bandwidth>>,
}

#[derive(Default)]
struct Bandwidth {
    limited: Limited,
    /// The queue of the latest connection. Each stream has at most one request in it.
    requests: Option<mpsc::UnboundedSender<FromCommand>>,
    next_stream: u64,
    /// The streams that have asked for bytes, and not received them yet.
    waiting: HashMap<u64, Waker>,
    granted: HashMap<u64, usize>,
}

impl DeviceLink {
    /// Runs `work` once the device's settings are known, and stays connected in the meantime.
    ///
    /// # Errors
    /// Errors from `work`, and from starting a thread.
    pub fn run<T>(deps: LinkDeps<'_>, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let spawn_error = |e| Error::io("starting a thread", e);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(spawn_error)?;

        let link = &Self::default();
        std::thread::scope(|scope| {
            // Each of these signals is given by dropping its sender.
            let (starting, started) = oneshot::channel::<()>();
            let (_working, finished) = oneshot::channel::<()>();
            let stay_connected = move || {
                runtime.block_on(async {
                    tokio::select! {
                        () = link.stay_connected(deps, Some(starting)) => {}
                        _ = finished => {}
                    }
                });
            };
            let thread = std::thread::Builder::new().name("larder-device".into());
            thread
                .spawn_scoped(scope, stay_connected)
                .map_err(spawn_error)?;

            let _ = started.blocking_recv();
            work(link)
        })
    }

    /// Returns the command's transfers, which the device lists and controls.
    pub fn transfers(&self) -> &LocalTransfers {
        &self.transfers
    }

    /// Makes `client` obey the device's limits and pauses.
    pub fn govern(&self, client: ApiClient) -> ApiClient {
        client
            .with_rate_limiter(Arc::new(self.clone()))
            .with_gate(self.gate.subscribe())
            .explicit()
            .waiting_while_held()
    }

    async fn stay_connected(&self, deps: LinkDeps<'_>, mut starting: Option<oneshot::Sender<()>>) {
        loop {
            match (deps.connect)() {
                Ok(Some(socket)) => {
                    let ended = self.exchange(socket, deps, starting.take()).await;
                    tracing::debug!(?ended, "connection to the device ended");
                }
                Ok(None) => {
                    self.forget_settings();
                    starting = None;
                }
                // Too many commands are running, so this one waits for its turn.
                Err(error) if error.kind() == ErrorKind::RateLimited => {}
                // A damaged cache or a full disk must not keep the user from copying files.
                Err(error) if starting.is_some() => {
                    return (deps.notify)(&format!("this device's limits do not apply: {error}"));
                }
                Err(error) => {
                    (deps.notify)(&format!("cannot reach this device's process: {error}"))
                }
            }
            tokio::time::sleep(CONNECT_INTERVAL).await;
        }
    }

    /// Lifts all limits and pauses, so that a command does not wait for a deleted device.
    fn forget_settings(&self) {
        self.gate.send_replace(Gate::default());
        if !self.transfers.paused().is_empty() {
            self.transfers.set_paused(BTreeSet::new());
        }

        let mut bandwidth = self.bandwidth.lock();
        bandwidth.limited = Limited::default();
        bandwidth.reconnect(None);
    }

    /// Uses a connection until it fails.
    async fn exchange(
        &self,
        socket: UnixStream,
        deps: LinkDeps<'_>,
        starting: Option<oneshot::Sender<()>>,
    ) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        let (reader, mut writer) = tokio::net::UnixStream::from_std(socket)?.into_split();
        messages::write(&mut writer, &FromCommand::Hello).await?;

        let (sender, mut requests) = mpsc::unbounded_channel();
        self.bandwidth.lock().reconnect(Some(sender));
        let writer = tokio::sync::Mutex::new(writer);
        let send_requests = async {
            while let Some(request) = requests.recv().await {
                messages::write(&mut *writer.lock().await, &request).await?;
            }
            Ok(())
        };

        tokio::select! {
            ended = self.receive(reader, starting) => ended,
            ended = self.report(&writer, deps) => ended,
            ended = send_requests => ended,
        }
    }

    async fn receive(
        &self,
        reader: OwnedReadHalf,
        mut starting: Option<oneshot::Sender<()>>,
    ) -> io::Result<()> {
        let decode = |paths: Vec<String>| -> io::Result<BTreeSet<_>> {
            paths.iter().map(decode_path).collect()
        };

        let mut lines = BufReader::new(reader).lines();
        loop {
            match messages::read(&mut lines).await? {
                FromDevice::Settings {
                    gate,
                    limited,
                    paused,
                    canceled,
                } => {
                    let canceled = decode(canceled)?;
                    self.bandwidth.lock().limited = limited;
                    self.transfers.cancel_if(|path| canceled.contains(path));
                    self.transfers.set_paused(decode(paused)?);
                    self.gate.send_replace(gate);
                    starting.take();
                }
                FromDevice::Grant { stream, bytes } => {
                    let mut bandwidth = self.bandwidth.lock();
                    if let Some(waker) = bandwidth.waiting.remove(&stream) {
                        bandwidth.granted.insert(stream, bytes);
                        waker.wake();
                    }
                }
            }
        }
    }

    /// Reports the transfers that change, and tells the user when they have to wait.
    async fn report(
        &self,
        writer: &tokio::sync::Mutex<OwnedWriteHalf>,
        deps: LinkDeps<'_>,
    ) -> io::Result<()> {
        let mut reported: HashMap<String, DeviceTransfer> = HashMap::new();
        let mut last_reason = None;
        let mut cost = Duration::ZERO;
        loop {
            tokio::time::sleep(REPORT_INTERVAL.max(cost * REPORT_COST_FACTOR)).await;
            let started = Instant::now();
            let transfers = self.transfers.list();
            cost = started.elapsed();

            let reason = self.reason_to_wait(deps.direction, &transfers);
            if reason != last_reason
                && let Some(reason) = &reason
            {
                (deps.notify)(&format!("waiting: {reason}"));
            }
            last_reason = reason;

            let mut earlier = std::mem::take(&mut reported);
            let mut changes = Vec::new();
            for transfer in transfers {
                let key = messages::key(&transfer);
                if earlier.remove(&key).as_ref() != Some(&transfer) {
                    changes.push(FromCommand::Transfer(transfer.clone()));
                }
                reported.insert(key, transfer);
            }
            changes.extend(earlier.into_keys().map(FromCommand::Finished));

            for change in changes {
                messages::write(&mut *writer.lock().await, &change).await?;
            }
        }
    }

    fn reason_to_wait(&self, direction: Direction, transfers: &[DeviceTransfer]) -> Option<String> {
        if let Some(hold) = self.gate.borrow().hold(direction, true) {
            return Some(hold.error().to_string());
        }

        // A transfer that the command has passed over stays first, so the reason is stable.
        let first = transfers.first()?;
        let is_paused = first.state == TransferActivity::Paused;
        is_paused.then(|| format!("{} is paused: see `larder transfers`", first.path))
    }
}

impl Bandwidth {
    /// Replaces the connection, and makes the waiting streams ask again.
    fn reconnect(&mut self, requests: Option<mpsc::UnboundedSender<FromCommand>>) {
        self.requests = requests;
        for (_, waker) in self.waiting.drain() {
            waker.wake();
        }
    }

    fn send(&self, request: FromCommand) {
        if let Some(requests) = &self.requests {
            // This fails if the connection is lost. See `reconnect`.
            let _ = requests.send(request);
        }
    }

    fn is_limited(&self, flow: Flow) -> bool {
        match flow {
            Flow::Up | Flow::BackgroundUp => self.limited.up,
            Flow::Down(_) => self.limited.down,
        }
    }
}

impl RateLimiter for DeviceLink {
    fn stream(&self, flow: Flow) -> Box<dyn StreamLimiter> {
        let mut bandwidth = self.bandwidth.lock();
        bandwidth.next_stream += 1;
        Box::new(Stream {
            bandwidth: self.bandwidth.clone(),
            id: bandwidth.next_stream,
            // The device cannot observe the command's connections, so it does not steer them.
            flow: if flow == Flow::BackgroundUp {
                Flow::Up
            } else {
                flow
            },
            balance_bytes: 0,
            has_asked: false,
        })
    }

    fn limits_uploads(&self) -> bool {
        self.bandwidth.lock().limited.up
    }
}

/// A stream whose bytes the device grants.
struct Stream {
    bandwidth: Arc<Mutex<Bandwidth>>,
    id: u64,
    flow: Flow,
    /// Bytes granted but not yet transferred. Negative if more was transferred than granted.
    balance_bytes: isize,
    has_asked: bool,
}

impl StreamLimiter for Stream {
    fn poll_allowed(
        &mut self,
        context: &mut Context<'_>,
        class: StreamClass,
        wanted: usize,
    ) -> Poll<usize> {
        let mut bandwidth = self.bandwidth.lock();
        let granted = bandwidth.granted.remove(&self.id).unwrap_or(0);
        if !bandwidth.is_limited(self.flow) {
            self.balance_bytes = 0;
            return Poll::Ready(wanted);
        }

        self.balance_bytes = self.balance_bytes.saturating_add_unsigned(granted);
        if let Ok(balance) = usize::try_from(self.balance_bytes)
            && (balance > 0 || wanted == 0)
        {
            return Poll::Ready(wanted.min(balance));
        }

        let earlier = bandwidth.waiting.insert(self.id, context.waker().clone());
        if earlier.is_none() {
            self.has_asked = true;
            bandwidth.send(FromCommand::Want {
                stream: self.id,
                flow: self.flow,
                class,
                bytes: wanted.saturating_add(self.balance_bytes.unsigned_abs()),
            });
        }
        Poll::Pending
    }

    fn record_transferred(&mut self, bytes: usize) {
        self.balance_bytes = self.balance_bytes.saturating_sub_unsigned(bytes);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if self.has_asked {
            let mut bandwidth = self.bandwidth.lock();
            bandwidth.waiting.remove(&self.id);
            bandwidth.granted.remove(&self.id);
            bandwidth.send(FromCommand::Close(self.id));
        }
    }
}
