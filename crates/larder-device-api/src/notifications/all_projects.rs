//! The one stream with which a device follows all its projects. It names the projects that have
//! changed, and has no cursor, task or timer for any of them.

use super::events;
use crate::{DeviceLimits, device_id, limits_changed};
use futures_util::{Stream, StreamExt, stream};
use http::{Response, request};
use larder_api_common::notifications::{
    ChangedProjects, CloseReason, DeviceStream, MAX_CONTROL_BYTES, MIN_EVENT_INTERVAL,
    ProjectChange, Socket, StreamSlot, Upgrade,
};
use larder_api_common::{Api, Body, Failure, rules};
use larder_core::{Cursor, ProjectNumber, Result};
use larder_device_proto::{WireDeviceNews, WireLimits, WireNotification};
use larder_services::{Caller, ProjectAction, Services, TokenKind, VisibleProject};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The path of the endpoint.
pub(crate) const PATH: &str = "/api/v1/news";
/// An event that would name more projects asks for a check instead.
const MAX_NAMED_PROJECTS: usize = 100;
/// The pause after a wakeup without an event, so that other users' commits cost little.
const MIN_WAKEUP_INTERVAL: Duration = Duration::from_millis(5);
/// How often a device gets an event even if its projects are unchanged.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(300);
/// Regular checks are this far apart for each project, so that their cost per hour is bounded.
const CHECK_INTERVAL_PER_PROJECT: Duration = Duration::from_secs(3);

/// The state of one stream.
struct DeviceListener {
    api: Api,
    caller: Caller,
    shutdown: watch::Receiver<bool>,
    access: watch::Receiver<()>,
    changes: watch::Receiver<ChangedProjects>,
    /// The number of the last of `changes` that was handled.
    last_change: u64,
    /// The caller's projects as of the last event.
    projects: Arc<[VisibleProject]>,
    sent_rules: HashMap<ProjectNumber, u64>,
    limits: Option<Arc<dyn DeviceLimits>>,
    limit_changes: Option<watch::Receiver<()>>,
    sent_limits: Option<WireLimits>,
    /// The source of report requests. `None` unless the caller is a device.
    reports: Option<DeviceStream>,
    /// The time of the last regular check, and the end of the log then. `None` at the start.
    last_check: Option<(Instant, Cursor)>,
    next_confirmation: Instant,
    /// The earliest time of the next event.
    next_event_at: Instant,
    _slot: StreamSlot,
}

/// Opens a stream: a WebSocket if the client requests one, otherwise server-sent events.
///
/// # Errors
/// 429 if the stream limit is reached.
pub(crate) async fn open(
    api: &Api,
    limits: Option<Arc<dyn DeviceLimits>>,
    caller: Caller,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?;
    let slot = api.acquire_device_slot(&caller)?;
    let reports = register_device(api, &caller).await?;

    let changes = api.streams().changed_projects();
    let last_change = changes.borrow().latest();
    let listener = DeviceListener {
        api: api.clone(),
        shutdown: api.streams().shutdown_signal(),
        access: api.services().records().access_changes(),
        changes,
        last_change,
        projects: api.services().access().visible_projects(&caller)?,
        sent_rules: HashMap::new(),
        limit_changes: limits.as_ref().map(|limits| limits.changes()),
        limits,
        sent_limits: None,
        reports,
        last_check: None,
        next_confirmation: Instant::now(),
        next_event_at: Instant::now(),
        caller,
        _slot: slot,
    };
    let events = stream::unfold(listener, |mut listener| async {
        let event = listener.next().await.transpose()?;
        Some((event, listener))
    });

    Ok(match upgrade {
        Some(upgrade) => upgrade.open(api, MAX_CONTROL_BYTES, |mut socket| async move {
            let Err(reason) = send_events(events, &mut socket).await;
            socket.close(reason).await;
        }),
        None => events::response(events),
    })
}

/// Registers the caller as online if it is a device, and makes it pick up the files that were
/// requested for it while it was offline.
async fn register_device(api: &Api, caller: &Caller) -> Result<Option<DeviceStream>> {
    let Some(device) = caller
        .token()
        .filter(|token| token.kind == TokenKind::Device)
    else {
        return Ok(None);
    };
    let devices = &api.streams().devices;
    let stream = devices.add(&device.id);
    api.services().outdated_devices().remove(&device.id);

    let wanted = api.run(caller, |services, caller| {
        services.transfers().wanted_by(caller)
    });
    if !wanted.await?.is_empty() {
        devices.request_report(&device.id);
    }
    Ok(Some(stream))
}

async fn send_events(
    events: impl Stream<Item = Result<WireNotification>>,
    socket: &mut Socket,
) -> Result<!, CloseReason> {
    let mut events = pin!(events);
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            heartbeat = socket.wait_for_heartbeat() => {
                heartbeat?;
                continue;
            }
        };

        match event {
            // The socket sends its own heartbeats.
            Some(Ok(event)) if event == WireNotification::default() => {}
            Some(Ok(event)) => {
                let text = serde_json::to_string(&event).expect("plain values serialize to JSON");
                socket.send(Message::text(text)).await?;
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "notification stream failed");
                return Err(CloseReason::Close(CloseCode::Error));
            }
            None => return Err(CloseReason::Close(CloseCode::Away)),
        }
    }
}

impl DeviceListener {
    /// Returns the next event, or `None` at the end of the stream. An event with no fields set is a
    /// heartbeat.
    async fn next(&mut self) -> Result<Option<WireNotification>> {
        let heartbeat_at = Instant::now() + self.api.settings().heartbeat_interval;
        loop {
            // The senders outlive `self.api`, so none of these can fail.
            tokio::select! {
                biased;
                _ = self.shutdown.wait_for(|shutdown| *shutdown) => return Ok(None),
                _ = self.access.changed() => {}
                _ = self.changes.changed() => {}
                () = limits_changed(self.limit_changes.as_mut()) => {}
                () = report_requested(self.reports.as_ref()) => {}
                () = sleep_until(heartbeat_at.min(self.next_confirmation)) => {}
            }
            if Instant::now() < self.next_event_at {
                sleep_until(self.next_event_at).await;
            }
            if !self.api.services().callers().revalidate(&self.caller)? {
                return Ok(None);
            }

            let event = WireNotification {
                device: self.news().await?,
                report: self.reports.as_ref().and_then(DeviceStream::take_request),
            };
            let now = Instant::now();
            if event != WireNotification::default() || now >= heartbeat_at {
                self.next_event_at = now + MIN_EVENT_INTERVAL;
                return Ok(Some(event));
            }
            self.next_event_at = now + MIN_WAKEUP_INTERVAL;
        }
    }

    /// Returns what the device has not been told yet.
    async fn news(&mut self) -> Result<Option<WireDeviceNews>> {
        let mut news = WireDeviceNews::default();
        // In this order, a change is announced only if the caller could read its project afterward.
        let changes = self.take_changes();
        self.update_projects(&mut news)?;

        for change in changes {
            let (ProjectChange::Feed(number) | ProjectChange::Rules(number)) = change;
            let Some(project) = self.projects.iter().find(|own| own.number == number) else {
                continue;
            };
            let id = project.id.clone();
            if change == ProjectChange::Feed(number) {
                news.changed.insert(id);
            } else if let Ok(version) = self.rules_version(id.clone()).await {
                let sent = self.sent_rules.insert(number, version);
                if sent.unwrap_or(0) != version {
                    news.rules.insert(id, version);
                }
            } else {
                // One damaged project must not end the stream of all others.
                news.check = true;
            }
        }
        if news.changed.len() + news.rules.len() > MAX_NAMED_PROJECTS {
            news.changed.clear();
            news.rules.clear();
            news.check = true;
        }

        if let Some(limits) = &self.limits {
            let current = Some(limits.current(&self.caller.user, device_id(&self.caller)));
            if current != self.sent_limits {
                self.sent_limits = current;
                news.limits = current;
            }
        }

        if Instant::now() >= self.next_confirmation {
            self.confirm(&mut news).await?;
        } else if news == WireDeviceNews::default() {
            return Ok(None);
        }
        Ok(Some(news))
    }

    fn take_changes(&mut self) -> Vec<ProjectChange> {
        let changed = self.changes.borrow_and_update();
        let changes = changed.after(self.last_change);
        self.last_change = changed.latest();
        changes
    }

    /// Announces the projects that the caller has joined or left, or in which it has a new role.
    /// The device finds out which of these has happened when it reads the feed.
    fn update_projects(&mut self, news: &mut WireDeviceNews) -> Result<()> {
        let projects = self
            .api
            .services()
            .access()
            .visible_projects(&self.caller)?;
        if !Arc::ptr_eq(&projects, &self.projects) && projects != self.projects {
            let [old, new] = [&self.projects, &projects].map(|list| {
                let roles = list.iter().map(|own| (&own.id, own.role));
                roles.collect::<HashMap<_, _>>()
            });
            let ids = old.keys().chain(new.keys()).copied();
            news.changed
                .extend(ids.filter(|id| old.get(id) != new.get(id)).cloned());
            news.projects = true;
        }
        self.projects = projects;
        Ok(())
    }

    async fn rules_version(&self, project: String) -> Result<u64> {
        let read = move |services: &Services, caller: &Caller| {
            let handle = services
                .access()
                .open_project(caller, &project, ProjectAction::Read)?;
            Ok(rules::read(&handle.drive, device_id(caller))?.version)
        };
        self.api.run(&self.caller, read).await
    }

    /// Asks for a check at the start, and regularly while the log grows. The cursors of unchanged
    /// projects would otherwise expire, and their shared quotas would become stale.
    async fn confirm(&mut self, news: &mut WireDeviceNews) -> Result<()> {
        let read_end = |services: &Services, _: &Caller| services.home().catalog().latest_cursor();
        let end = self.api.run(&self.caller, read_end).await?;
        let interval = CHECK_INTERVAL_PER_PROJECT * self.projects.len() as u32;
        let is_due = match &self.last_check {
            Some((at, earlier_end)) => *earlier_end != end && at.elapsed() >= interval,
            None => true,
        };

        news.projects |= self.last_check.is_none();
        if is_due {
            news.check = true;
            self.last_check = Some((Instant::now(), end));
        }
        self.next_confirmation = Instant::now() + CONFIRM_INTERVAL;
        Ok(())
    }
}

/// Waits until a report may have been requested from the device.
async fn report_requested(reports: Option<&DeviceStream>) {
    match reports {
        Some(reports) => reports.report_requested().await,
        None => std::future::pending().await,
    }
}
