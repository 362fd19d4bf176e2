//! Checks beforehand that the files of a new pin or fetch can stay on the device.
//!
//! The check is an estimate. It counts identical files once, but cannot know how well the missing
//! content compresses.

use crate::device::Device;
use crate::session::RemoteSession;
use larder_core::{ByteSize, DrivePath, Error, ErrorKind, Node, Result, existing};
use larder_drive::{Drive, Fetcher, Placement, Subtree};
use larder_store::capacity::EvictionReason;
use std::collections::HashSet;

/// Why files are about to be downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The files have to fit on the disk.
    Pin,
    /// The files also have to fit in the cache.
    Fetch,
}

/// Adds up the content of files.
#[derive(Default)]
struct Tally {
    /// The digests of the contents that have been counted.
    seen: HashSet<[u8; 16]>,
    local_bytes: u64,
    missing_bytes: u64,
}

impl Tally {
    fn add(&mut self, drive: &Drive, file: &Node) -> Result<()> {
        let Some(root) = file.manifest_root() else {
            return Ok(());
        };
        let is_new = self.seen.insert(root.digest());
        if !is_new {
            return Ok(());
        }

        // Holes take no space, but look missing until the file's manifest has been fetched.
        let absent_bytes = root
            .size_bytes
            .saturating_sub(drive.contents().residency(file)?.bytes);
        let missing_bytes = absent_bytes.min(root.allocated_bytes);
        self.missing_bytes = self.missing_bytes.saturating_add(missing_bytes);
        self.local_bytes = self
            .local_bytes
            .saturating_add(root.allocated_bytes - missing_bytes);
        Ok(())
    }

    /// Adds the files that a project's pins and fetches are going to download.
    fn add_pending(&mut self, session: &RemoteSession) -> Result<()> {
        let drive = &session.drive;
        let catalog = session.unfiltered_catalog();
        let is_scanning = session.fetches_pins() && !session.are_pins_queued();
        let mut files = drive.fetcher().map(Fetcher::unfinished).unwrap_or_default();
        if is_scanning && let Some(placements) = drive.placements() {
            files.extend(placements.pinned(catalog)?);
        }

        for id in files {
            if let Some(file) = existing(catalog.node(id))? {
                self.add(drive, &file)?;
            }
        }
        Ok(())
    }
}

/// Checks that the files at and below `path` fit beside the device's other pins and fetches.
///
/// # Errors
/// `NoSpace` if they do not fit; errors from listing folders.
pub fn check(
    device: &Device,
    session: &RemoteSession,
    path: &DrivePath,
    purpose: Purpose,
) -> Result<()> {
    let mut tally = count_new_files(session, path, purpose)?;
    let Tally {
        local_bytes,
        missing_bytes,
        ..
    } = tally;
    if missing_bytes == 0 {
        return Ok(());
    }
    for other in device.sessions() {
        tally.add_pending(&other)?;
    }
    let pending_bytes = tally.missing_bytes - missing_bytes;

    // Measuring the cache reads its whole index, so do that only if something must be evicted.
    let available_bytes = session
        .drive
        .chunks()
        .available_bytes()?
        .unwrap_or(u64::MAX);
    if tally.missing_bytes > available_bytes {
        // Unsent content can be evicted too, once it has been uploaded.
        let usage = device.disk_usage()?;
        let evictable_bytes = (usage.cached_bytes + usage.unsent_bytes).saturating_sub(local_bytes);
        let room_bytes = (available_bytes + evictable_bytes).saturating_sub(pending_bytes);
        if missing_bytes > room_bytes {
            let hint = "free up disk space, for example in the desktop's trash or a synced folder's \
                        .larder-trash, unpin other files, or choose a smaller folder";
            return Err(no_room_error(path, missing_bytes, "disk", room_bytes).with_hint(hint));
        }
    }

    let capacity = &device.deps.capacity;
    let log_bytes = device.deps.maintenance.store.log_bytes()?;
    let will_evict = log_bytes.saturating_add(tally.missing_bytes) > capacity.limit_bytes();
    if purpose == Purpose::Fetch && will_evict {
        let kept_bytes = capacity
            .target(EvictionReason::OverLimit, log_bytes)
            .log_bytes;
        let room_bytes = kept_bytes.saturating_sub(pending_bytes);
        let needed_bytes = local_bytes.saturating_add(missing_bytes);
        if needed_bytes > room_bytes {
            let hint = "use `larder pin`, which only the disk limits, or mount with a larger \
                        `--cache-size`";
            return Err(no_room_error(path, needed_bytes, "cache", room_bytes).with_hint(hint));
        }
    }
    Ok(())
}

/// Counts the files at and below `path`, except those for which the request changes nothing.
fn count_new_files(session: &RemoteSession, path: &DrivePath, purpose: Purpose) -> Result<Tally> {
    let drive = &*session.drive;
    let mut tally = Tally::default();
    let (Some(placements), Some(fetcher)) = (drive.placements(), drive.fetcher()) else {
        return Ok(tally);
    };

    let rules = placements.current();
    let subtree = Subtree {
        catalog: match purpose {
            // The new rule comes last, so it also pins the files that are excluded now.
            Purpose::Pin => session.complete_catalog(),
            Purpose::Fetch => drive.catalog(),
        },
        root: drive.resolve(path)?,
        path: path.clone(),
    };
    subtree.for_each_file(
        |_| true,
        |path, file| {
            let is_pinned = rules.decide(path, file.kind).placement == Placement::Pinned;
            let is_repeated = purpose == Purpose::Fetch && fetcher.is_unfinished(file.id);
            if !is_pinned && !is_repeated {
                tally.add(drive, &file)?;
            }
            Ok(())
        },
    )?;
    Ok(tally)
}

fn no_room_error(path: &DrivePath, needed_bytes: u64, place: &str, room_bytes: u64) -> Error {
    let message = format!(
        "{path} needs {}, but the {place} of this device has room for only {}",
        ByteSize(needed_bytes),
        ByteSize(room_bytes)
    );
    Error::new(ErrorKind::NoSpace, message)
}
