//! Fetches device-hosted chunks. A project's drive calls this for chunks that the server does not
//! have, and verifies the result. If a device fails, the next host device is tried, and finally the
//! caches of other devices.

use super::cache_fetcher::CacheFetcher;
use super::link::{Link, unresponsive_error};
use super::{HostDevices, HostInfo};
use crate::records::{Token, Versioned};
use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, KeepHosted, NodeId, ProjectNumber, Result, Timestamp,
};
use larder_device_proto::{Cancel, ChunkCallback, SendingPause};
use larder_drive::ChunkSource;
use larder_store::HostedCache;
use larder_store::catalog::{Catalog, HostDevice, HostedContent};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The maximum length of a pause that expires on its own, since rate limit schedules repeat weekly.
const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

/// The chunk source through which a project's drive reads from host devices.
pub(super) struct HostChunkSource {
    devices: Weak<HostDevices>,
    project: ProjectNumber,
    catalog: Arc<dyn Catalog>,
    cache: Arc<HostedCache>,
    cache_fetcher: CacheFetcher,
    is_shut_down: AtomicBool,
}

/// A connection to a host device.
struct HostLink<'a> {
    link: Arc<Link>,
    host: &'a HostDevice,
}

impl HostChunkSource {
    pub(super) fn new(
        hosts: &Arc<HostDevices>,
        project: ProjectNumber,
        catalog: Arc<dyn Catalog>,
        cache: Arc<HostedCache>,
    ) -> Self {
        let devices = Arc::downgrade(hosts);
        let cache_fetcher = CacheFetcher::new(hosts, project);
        Self {
            devices,
            project,
            catalog,
            cache,
            cache_fetcher,
            is_shut_down: AtomicBool::new(false),
        }
    }

    /// Returns the record of a file's device-hosted content, which lists its hosts. The record may
    /// belong to an earlier version of the file, which a reader may still have open.
    fn hosted(&self, file: NodeId) -> Result<Option<HostedContent>> {
        HostedContent::read_for_file(&*self.catalog, file)
    }

    /// Returns the folder that the project shows in place, if the server is serving one.
    fn shown_folder(&self) -> Option<Arc<dyn ChunkSource>> {
        self.devices
            .upgrade()?
            .shown_folders
            .lock()
            .get(&self.project)
            .cloned()
    }

    /// Returns the connections to devices that are currently serving chunks.
    fn connections<'a>(&self, hosted: &'a HostedContent) -> Vec<HostLink<'a>> {
        let Some(devices) = self.devices.upgrade() else {
            return Vec::new();
        };
        let connections = hosted.hosts.iter().flat_map(|host| {
            let links = devices.links(self.project, &host.device);
            links
                .into_iter()
                .rev()
                .map(move |link| HostLink { link, host })
        });
        connections
            .filter(|connection| !connection.link.is_paused())
            .collect()
    }

    /// Sorts the connections to the hosts of `file` by preference. Sources of open transfers come
    /// first, so that a transfer reports the device that actually sends. Devices rejected by a
    /// transfer come later, and stalled devices come last. No device is dropped, because one
    /// reader's false report must not make the file unavailable to others.
    fn rank(&self, connections: &mut [HostLink<'_>], file: NodeId) {
        if connections.len() <= 1 {
            return;
        }
        let Some(devices) = self.devices.upgrade() else {
            return;
        };

        let sources = devices.source_devices(self.project, file);
        connections.sort_by_cached_key(|HostLink { link, host }| {
            let is_rejected = sources.rejected.contains(&host.device);
            let is_unused = !sources.used.contains(&host.device);
            (link.is_stalled(), is_rejected, is_unused)
        });
    }

    /// Returns the error for content whose host devices are all offline or paused.
    fn offline_error(&self, hosted: &HostedContent) -> Error {
        // Content without hosts belongs to a folder that the server shows in place.
        if hosted.hosts.is_empty() {
            let message =
                "the content is in a folder that is shown in place, which needs a running server";
            return Error::unavailable(message).hosted_elsewhere();
        }
        let devices = self.devices.upgrade();
        let hosts = devices
            .and_then(|devices| devices.host_infos(self.project, hosted).ok())
            .unwrap_or_default();
        let names: Vec<String> = hosts.iter().map(describe_host).collect();
        let message = format!("the content is not on the server: {}", names.join("; "));
        let wait = self
            .devices
            .upgrade()
            .and_then(|devices| time_until_resume(&hosts, devices.clock.now()));
        Error::unavailable(message)
            .with_retry_after(wait)
            .hosted_elsewhere()
    }

    /// Fetches chunks from the file's host devices, in order.
    ///
    /// Each round requests all remaining chunks from the first connection. If that device is
    /// unavailable, its connection is dropped from the list. If it lacks a chunk or sends the wrong
    /// bytes, the other devices are asked for that one chunk before the next round.
    fn fetch_from_hosts(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        if self.is_shut_down.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the server is shutting down"));
        }
        if let Some(folder) = self.shown_folder() {
            return folder.chunks(file, ids, cancel, on_chunk);
        }
        let Some(hosted) = self.hosted(file)? else {
            return (0..ids.len()).try_for_each(|index| on_chunk(index, None));
        };

        let mut connections = self.connections(&hosted);
        if connections.is_empty() {
            return Err(self.offline_error(&hosted));
        }
        self.rank(&mut connections, file);

        let is_cancelled = || cancel.is_cancelled() || self.is_shut_down.load(Ordering::Relaxed);
        let initial_count = connections.len();
        let mut next = 0;
        while next < ids.len() {
            // If the first device sends the wrong bytes, they are kept here and passed on in case
            // no other device has the chunk.
            let mut bad_reply = None;
            let mut needs_fallback = false;
            let HostLink { link, host } = &connections[0];
            let result = link.fetch(host.node, &ids[next..], &is_cancelled, &mut |_, body| {
                // The drive verifies every chunk, so verify here only if there is a fallback.
                needs_fallback = initial_count > 1 && !matches_id(body.as_ref(), &ids[next]);
                if needs_fallback {
                    bad_reply = body;
                    // Abort the call, because its unread replies would occupy slots that other
                    // calls need.
                    return Err(Error::unavailable("the device does not have the chunk"));
                }
                let index = next;
                next += 1;
                on_chunk(index, body)
            });

            if !needs_fallback {
                if let Err(error) = result {
                    // `Unavailable` means that the device disconnected, paused or stopped
                    // responding.
                    let can_fail_over = error.kind() == ErrorKind::Unavailable
                        && connections.len() > 1
                        && !is_cancelled();
                    if !can_fail_over {
                        return Err(error);
                    }
                    connections.remove(0);
                }
                continue;
            }

            let found =
                fetch_from_fallback(&mut connections, &ids[next], &is_cancelled).or(bad_reply);
            if found.is_none() && connections.len() < initial_count {
                // A device that did not respond may have the chunk, so fail instead of reporting
                // the chunk as missing. Readers would take a missing chunk to mean that the file
                // has changed.
                return Err(unresponsive_error());
            }
            on_chunk(next, found)?;
            next += 1;
        }
        Ok(())
    }
}

impl ChunkSource for HostChunkSource {
    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let is_cancelled = || cancel.is_cancelled() || self.is_shut_down.load(Ordering::Relaxed);
        let mut next = 0;
        let result = self.fetch_from_hosts(file, ids, cancel, &mut |index, body| {
            next = index + 1;
            on_chunk(index, body)
        });
        match result {
            Err(error) if error.kind() == ErrorKind::Unavailable && !is_cancelled() => {
                let is_complete =
                    self.cache_fetcher
                        .fetch(&ids[next..], &is_cancelled, &mut |index, body| {
                            on_chunk(next + index, body)
                        })?;
                if is_complete { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }

    fn are_cached_on_devices(&self, ids: &[ChunkId]) -> bool {
        self.cache_fetcher.has_all(ids)
    }

    fn may_have(&self, file: NodeId) -> bool {
        // On any error except `NotFound`, return true, so that the fetch itself reports the error.
        match self.hosted(file) {
            Ok(hosted) => hosted.is_some(),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    fn should_store(&self, file: NodeId) -> bool {
        match self.hosted(file) {
            Ok(Some(hosted)) => match hosted.keep {
                KeepHosted::Never => false,
                KeepHosted::Cache => self.cache.has_space(),
                KeepHosted::Always => true,
            },
            _ => false,
        }
    }

    fn rejection(&self, file: NodeId) -> Option<Error> {
        if let Some(folder) = self.shown_folder() {
            return folder.rejection(file);
        }
        let hosted = self.hosted(file).ok()??;
        if self.connections(&hosted).is_empty() {
            Some(self.offline_error(&hosted))
        } else {
            None
        }
    }

    fn device_name(&self, id: &str) -> Result<String> {
        let Some(devices) = self.devices.upgrade() else {
            return Ok(String::new());
        };
        let found: Option<Versioned<Token>> =
            devices.records.find_in(Some(Token::BY_ID), id.as_bytes())?;
        Ok(found.map(|stored| stored.record.name).unwrap_or_default())
    }

    fn shut_down(&self) {
        self.is_shut_down.store(true, Ordering::Relaxed);
    }
}

/// Returns true if `body` is chunk `id`.
fn matches_id(body: Option<&Bytes>, id: &ChunkId) -> bool {
    body.is_some_and(|body| ChunkId::from_body(body) == *id)
}

/// Fetches a chunk that the first device lacks from another device, which then moves to the front.
/// Returns `None` if no device sends it. Unresponsive devices are removed from the list, because
/// waiting for them would cost half a minute per chunk.
fn fetch_from_fallback(
    connections: &mut Vec<HostLink<'_>>,
    id: &ChunkId,
    is_cancelled: &dyn Fn() -> bool,
) -> Option<Bytes> {
    let mut index = 1;
    while index < connections.len() {
        match fetch_one(&connections[index], id, is_cancelled) {
            Ok(Some(body)) => {
                connections.swap(0, index);
                return Some(body);
            }
            Ok(None) => index += 1,
            Err(_) => {
                connections.remove(index);
            }
        }
    }
    None
}

/// Fetches a single chunk. Returns `None` if the device does not have it.
///
/// # Errors
/// Errors from [`Link::fetch`].
fn fetch_one(
    connection: &HostLink<'_>,
    id: &ChunkId,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Option<Bytes>> {
    let HostLink { link, host } = connection;
    let mut found = None;
    link.fetch(
        host.node,
        std::slice::from_ref(id),
        is_cancelled,
        &mut |_, body| {
            found = body.filter(|body| matches_id(Some(body), id));
            Ok(())
        },
    )?;
    Ok(found)
}

/// Returns the time until the first host device resumes sending. Returns `None` unless every device
/// has a pause with a known end, because any other device may come back at any moment.
fn time_until_resume(hosts: &[HostInfo], now: Timestamp) -> Option<Duration> {
    let existing_hosts = hosts.iter().filter(|host| !host.is_removed());
    // `None` sorts before any time, so a single host without a known resume time makes the result
    // `None`.
    let until = existing_hosts.map(|host| host.pause?.until).min()??;
    let wait = u64::try_from(until.0.saturating_sub(now.0))
        .ok()
        .map(Duration::from_nanos);
    wait.map(|wait| wait.min(MAX_PAUSE))
}

/// Describes a host device and why the content cannot currently be read from it.
fn describe_host(host: &HostInfo) -> String {
    let HostInfo {
        name,
        pause,
        last_seen,
        ..
    } = host;
    match (pause, last_seen) {
        _ if host.is_removed() => "the device that hosted it was removed".to_owned(),
        (Some(SendingPause { until: Some(until) }), _) => {
            format!(
                "{name} has it, but has paused sending until {}",
                format_utc(*until)
            )
        }
        (Some(_), _) => format!("{name} has it, but has paused sending"),
        (None, Some(at)) => format!("{name} has it, but was last seen at {}", format_utc(*at)),
        (None, None) => format!("{name} has it, but is not connected"),
    }
}

fn format_utc(at: Timestamp) -> String {
    // Whole seconds are precise enough for a message.
    jiff::Timestamp::from_second(at.secs())
        .map_or_else(|_| "an unknown time".to_owned(), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::unbounded_channel;

    #[test]
    fn unresponsive_device_is_tried_only_once() {
        let host = HostDevice {
            device: "desk".to_owned(),
            node: NodeId(7),
        };
        let (sender, calls) = unbounded_channel();
        // The device has just disconnected.
        drop(calls);
        let (present, _calls) = unbounded_channel();
        let links = [present, sender].map(|calls| Arc::new(Link::new(calls, None)));
        let mut connections = links
            .map(|link| HostLink { link, host: &host })
            .into_iter()
            .collect();
        assert_eq!(
            fetch_from_fallback(&mut connections, &ChunkId([1; 32]), &|| false),
            None
        );
        assert_eq!(
            connections.len(),
            1,
            "only the first one, which lacks the chunk, is left"
        );
    }
}
