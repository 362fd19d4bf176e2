//! Fetches the chunks of a project that only devices have. The drive of the project calls this for chunks
//! that the server lacks, and verifies them. If a device fails, the next one that has the content is asked,
//! and at last the caches of other devices.

use super::copies::Copies;
use super::link::{Link, silent};
use super::{Holders, ListedHolder};
use crate::records::{Token, Versioned};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, KeepHeld, NodeId, ProjectNumber, Result, Timestamp};
use larder_drive::ChunkSource;
use larder_protocol::{Cancel, ChunkCallback, SendingPause};
use larder_store::HeldCache;
use larder_store::catalog::{Catalog, HeldContent, Holder};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The longest pause that ends by itself: the times of a limit repeat each week.
const PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The devices that hold contents of a project, as the drive of the project sees them.
pub(super) struct HolderChunks {
    devices: Weak<Holders>,
    project: ProjectNumber,
    catalog: Arc<dyn Catalog>,
    cache: Arc<HeldCache>,
    copies: Copies,
    has_ended: AtomicBool,
}

/// A connection to a device that holds a content.
struct HolderLink<'a> {
    link: Arc<Link>,
    holder: &'a Holder,
}

impl HolderChunks {
    pub(super) fn new(
        holders: &Arc<Holders>,
        project: ProjectNumber,
        catalog: Arc<dyn Catalog>,
        cache: Arc<HeldCache>,
    ) -> Self {
        let devices = Arc::downgrade(holders);
        let copies = Copies::new(holders, project);
        Self { devices, project, catalog, cache, copies, has_ended: AtomicBool::new(false) }
    }

    /// Returns the held content of a file, with its holders. A reader may still have an earlier version open.
    fn held(&self, of: NodeId) -> Result<Option<HeldContent>> {
        HeldContent::of_file(&*self.catalog, of)
    }

    /// Returns the connections to devices that send chunks now.
    fn connections<'a>(&self, held: &'a HeldContent) -> Vec<HolderLink<'a>> {
        let Some(devices) = self.devices.upgrade() else { return Vec::new() };
        let connections = held.holders.iter().flat_map(|holder| {
            let links = devices.links(self.project, &holder.device);
            links.into_iter().rev().map(move |link| HolderLink { link, holder })
        });
        connections.filter(|connection| !connection.link.is_paused()).collect()
    }

    /// Puts the connections to holders of file `of` in order. The sources of open transfers come first, so
    /// that a transfer names the device that sends. Devices that a transfer has rejected come behind all
    /// others, and stalled ones last. None is left out: a wrong report of one reader must not take the file
    /// from others.
    fn rank(&self, connections: &mut [HolderLink<'_>], of: NodeId) {
        let Some(devices) = self.devices.upgrade().filter(|_| connections.len() > 1) else { return };
        let sources = devices.source_devices(self.project, of);
        connections.sort_by_cached_key(|HolderLink { link, holder }| {
            let is_rejected = sources.rejected.contains(&holder.device);
            (link.is_stalled(), is_rejected, !sources.used.contains(&holder.device))
        });
    }

    /// Returns the error for a content whose devices are all offline or paused.
    fn absent(&self, held: &HeldContent) -> Error {
        let devices = self.devices.upgrade();
        let holders =
            devices.and_then(|devices| devices.listed_holders(self.project, held).ok()).unwrap_or_default();
        let names: Vec<String> = holders.iter().map(described).collect();
        let what = format!("the content is not at the server: {}", names.join("; "));
        let wait = self.devices.upgrade().and_then(|devices| wait_for(&holders, devices.clock.now()));
        Error::unavailable(what).with_retry_after(wait).elsewhere()
    }

    /// Fetches chunks from the holders of their file, in order.
    fn chunks_of_holders(
        &self,
        of: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        if self.has_ended.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the server is shutting down"));
        }
        let Some(held) = self.held(of)? else { return (0..ids.len()).try_for_each(|at| arrived(at, None)) };
        let mut connections = self.connections(&held);
        if connections.is_empty() {
            return Err(self.absent(&held));
        }
        self.rank(&mut connections, of);
        let is_over = || cancel.is_cancelled() || self.has_ended.load(Ordering::Relaxed);
        let count = connections.len();
        let mut next = 0;
        while next < ids.len() {
            // The wrong reply of the first device, if it lacks the chunk.
            let mut wrong = None;
            let mut is_lacking = false;
            let HolderLink { link, holder } = &connections[0];
            let asked = link.fetch(holder.node, &ids[next..], &is_over, &mut |_, body| {
                is_lacking = count > 1 && !is_chunk(body.as_ref(), &ids[next]);
                if is_lacking {
                    wrong = body;
                    // Ends the call: its unread replies would keep slots that other calls need.
                    return Err(Error::unavailable("the device does not have the chunk"));
                }
                // The drive verifies each chunk in any case.
                next += 1;
                arrived(next - 1, body)
            });
            if !is_lacking {
                match asked {
                    // It has left, was paused or does not respond.
                    Err(error)
                        if error.kind() == ErrorKind::Unavailable && connections.len() > 1 && !is_over() =>
                    {
                        connections.remove(0);
                    }
                    asked => asked?,
                }
                continue;
            }
            let found = from_another(&mut connections, &ids[next], &is_over).or(wrong);
            if found.is_none() && connections.len() < count {
                // One that did not answer may have it. Readers would take a missing chunk for a changed file.
                return Err(silent());
            }
            arrived(next, found)?;
            next += 1;
        }
        Ok(())
    }
}

impl ChunkSource for HolderChunks {
    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        let is_over = || cancel.is_cancelled() || self.has_ended.load(Ordering::Relaxed);
        let mut next = 0;
        let asked = self.chunks_of_holders(of, ids, cancel, &mut |at, body| {
            next = at + 1;
            arrived(at, body)
        });
        match asked {
            Err(error) if error.kind() == ErrorKind::Unavailable && !is_over() => {
                let is_whole =
                    self.copies.fetch(&ids[next..], &is_over, &mut |at, body| arrived(next + at, body))?;
                if is_whole { Ok(()) } else { Err(error) }
            }
            asked => asked,
        }
    }

    fn has_copies(&self, ids: &[ChunkId]) -> bool {
        self.copies.has_all(ids)
    }

    fn is_many(&self) -> bool {
        true
    }

    fn may_have(&self, of: NodeId) -> bool {
        // An error is reported by the call itself.
        self.held(of).map_or_else(|error| error.kind() != ErrorKind::NotFound, |held| held.is_some())
    }

    fn is_stored(&self, of: NodeId) -> bool {
        match self.held(of) {
            Ok(Some(held)) => match held.keep {
                KeepHeld::Never => false,
                KeepHeld::Cache => self.cache.has_room(),
                KeepHeld::Always => true,
            },
            _ => false,
        }
    }

    fn refusal(&self, of: NodeId) -> Option<Error> {
        let held = self.held(of).ok()??;
        self.connections(&held).is_empty().then(|| self.absent(&held))
    }

    fn device_name(&self, id: &str) -> Result<String> {
        let Some(devices) = self.devices.upgrade() else { return Ok(String::new()) };
        let found: Option<Versioned<Token>> = devices.records.find_in(Some(Token::BY_ID), id.as_bytes())?;
        Ok(found.map(|kept| kept.record.name).unwrap_or_default())
    }

    fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

/// Returns true if `body` is chunk `id`.
fn is_chunk(body: Option<&Bytes>, id: &ChunkId) -> bool {
    body.is_some_and(|body| ChunkId::from_body(body) == *id)
}

/// Fetches a chunk that the first device lacks from another one, which then becomes the first. Returns `None`
/// if no device sends it. Those that do not answer are left out from then on: to wait for a silent one again
/// for each chunk would take half a minute each time.
fn from_another(
    connections: &mut Vec<HolderLink<'_>>,
    id: &ChunkId,
    is_over: &dyn Fn() -> bool,
) -> Option<Bytes> {
    let mut at = 1;
    while at < connections.len() {
        match one(&connections[at], id, is_over) {
            Ok(Some(body)) => {
                connections.swap(0, at);
                return Some(body);
            }
            Ok(None) => at += 1,
            Err(_) => drop(connections.remove(at)),
        }
    }
    None
}

/// Fetches a single chunk. Returns `None` if the device does not have it.
///
/// # Errors
/// Errors of [`Link::fetch`].
fn one(connection: &HolderLink<'_>, id: &ChunkId, is_over: &dyn Fn() -> bool) -> Result<Option<Bytes>> {
    let HolderLink { link, holder } = connection;
    let mut found = None;
    link.fetch(holder.node, std::slice::from_ref(id), is_over, &mut |_, body| {
        found = body.filter(|body| is_chunk(Some(body), id));
        Ok(())
    })?;
    Ok(found)
}

/// Returns the time until one of the holders sends again. Returns `None` if that is not known of all of them:
/// a device without a known end of its pause may be back at any moment.
fn wait_for(holders: &[ListedHolder], now: Timestamp) -> Option<Duration> {
    let present = holders.iter().filter(|holder| !holder.name.is_empty());
    // `None` is less than any time.
    let until = present.map(|holder| holder.pause?.until).min()??;
    let wait = u64::try_from(until.0.saturating_sub(now.0)).ok().map(Duration::from_nanos);
    wait.map(|wait| wait.min(PAUSE_MAX))
}

/// Describes a holder, and why the content cannot be read from it now.
fn described(holder: &ListedHolder) -> String {
    let ListedHolder { name, pause, last_seen, .. } = holder;
    match (pause, last_seen) {
        _ if name.is_empty() => "the device that had it was removed".to_owned(),
        (Some(SendingPause { until: Some(until) }), _) => {
            format!("{name} has it, and its user has paused what it sends until {}", in_utc(*until))
        }
        (Some(_), _) => format!("{name} has it, and its user has paused what it sends"),
        (None, Some(at)) => format!("{name} has it, and was last seen at {}", in_utc(*at)),
        (None, None) => format!("{name} has it, and is not connected"),
    }
}

fn in_utc(at: Timestamp) -> String {
    // Whole seconds are exact enough for people.
    jiff::Timestamp::from_second(at.secs()).map_or_else(|_| "an unknown time".to_owned(), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::unbounded_channel;

    #[test]
    fn a_device_that_does_not_answer_is_asked_once() {
        let holder = Holder { device: "desk".to_owned(), node: NodeId(7) };
        let (sender, calls) = unbounded_channel();
        // Its connection has just ended.
        drop(calls);
        let (present, _calls) = unbounded_channel();
        let links = [present, sender].map(|calls| Arc::new(Link::new(calls, None)));
        let mut connections = links.map(|link| HolderLink { link, holder: &holder }).into_iter().collect();
        assert_eq!(from_another(&mut connections, &ChunkId([1; 32]), &|| false), None);
        assert_eq!(connections.len(), 1, "only the first one, which lacks the chunk, is left");
    }
}
