//! Response types for `gc`, `scrub`, `rebuild`, `stats` and `deleted --purge`. `handlers` starts
//! these jobs, and `larder_drive::maintenance` runs them.

use crate::drive::open_drive::OpenDrive;
use larder_core::{DrivePath, Error, ProjectNumber, Result};
use larder_drive::maintenance::{
    Correction, DamagedFile, GcReport, Maintenance, RebuildReport, SCRUB_RATE, ScrubReport,
};
use larder_policy::Rate;
use larder_services::Caller;
use larder_system::actor;
use larder_system::time::rfc3339;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response to `larder admin gc`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GcResponse {
    /// Number of nodes, versions and former names purged from the history before garbage
    /// collection.
    pub purged_versions: usize,
    /// If the system clock seems to have jumped forward, how many seconds it is ahead of the time
    /// that the drive trusts.
    pub clock_ahead_s: Option<u64>,
    /// If the clock was found to be behind, the time until which purging of the history is
    /// suspended.
    pub history_waits_until: Option<String>,
    /// Number of chunks deleted.
    pub chunks: u64,
    /// Bytes that the deleted chunks occupied.
    pub chunk_bytes: u64,
    /// Number of segments compacted and deleted.
    pub segments: u64,
    /// Bytes of live records moved out of those segments.
    pub moved_bytes: u64,
    /// Number of manifest pages that could not be read. If this is nonzero, no chunks are deleted.
    pub unread_pages: u64,
    /// Additional free disk space needed before more can be reclaimed, in bytes. 0 if there is
    /// enough.
    pub shortfall_bytes: u64,
    /// How much the log shrank, in bytes.
    pub freed_bytes: u64,
}

/// The response to `larder admin scrub`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubResponse {
    /// True if the scrub checked a device's cache.
    pub is_device: bool,
    /// Number of intact chunks.
    pub chunks: u64,
    /// True if every byte of the log is accounted for below, and no metadata is lost.
    pub is_complete: bool,
    /// Bytes that were intact on the disk.
    pub checked_bytes: u64,
    /// Bytes that were damaged, and have been replaced from the backup.
    pub repaired_bytes: u64,
    /// Bytes that are damaged or missing, whether or not a file needs them.
    pub damaged_bytes: u64,
    /// Bytes that were skipped, because they are only in the backup.
    pub offloaded_bytes: u64,
    /// Number of damaged chunks that were replaced with copies from devices.
    pub healed_chunks: usize,
    /// Number of damaged chunks.
    pub damaged_chunks: usize,
    /// Number of chunks that could not be checked because of a problem with this machine.
    pub unreadable_chunks: u64,
    /// Number of damaged records found in the log.
    pub damaged_records: u64,
    /// Number of index entries from damaged records that were appended to the log again.
    pub rewritten_entries: u64,
    /// Number of index entries from damaged records that could not be recovered.
    pub lost: u64,
    /// A message that lists the log segments that are missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_segments: Option<String>,
    /// A description of the damaged ranges of the log whose records the index lacks, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_gaps: Option<String>,
    /// Paths of the files with damaged chunks. Outside `home`, a path is prefixed with the project
    /// name and a colon.
    pub damaged: Vec<String>,
    /// Set if the usage counters had to be corrected.
    pub recounted: Option<UsageCorrection>,
}

/// A correction of the usage counters.
#[derive(Debug, Serialize, Deserialize)]
pub struct UsageCorrection {
    /// The incorrect value.
    pub used_bytes_before: u64,
    /// The corrected value.
    pub used_bytes: u64,
}

/// The response to `larder admin rebuild`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RebuildResponse {
    /// Chunks in the new index.
    pub chunks: u64,
    /// How long the rebuild took, in milliseconds.
    pub took_ms: u64,
    /// Set if the usage counters had to be corrected.
    pub recounted: Option<UsageCorrection>,
}

/// The response to `larder admin stats`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatsResponse {
    /// Number of files, folders, symlinks and special files, including deleted ones that are still
    /// in the history.
    pub nodes: u64,
    /// Allocated bytes of all these files.
    pub used_bytes: u64,
    /// Approximate bytes that can still be stored.
    pub available_bytes: u64,
    /// Number of stored chunks.
    pub chunks: u64,
    /// Total plaintext size of all chunks.
    pub plain_bytes: u64,
    /// Bytes that the chunks occupy in the log.
    pub stored_bytes: u64,
    /// Total size of the log in bytes.
    pub log_bytes: u64,
    /// Number of segments in the log.
    pub segments: usize,
    /// Chunks that are still quarantined.
    pub quarantined: u64,
    /// Approximate memory used by the memtables.
    pub memtable_bytes: u64,
    /// Checkpoints since the store was created.
    pub checkpoints: u64,
}

impl From<GcReport> for GcResponse {
    fn from(report: GcReport) -> Self {
        let GcReport {
            purged,
            garbage,
            freed_bytes,
        } = report;
        Self {
            purged_versions: purged.count,
            clock_ahead_s: purged.clock_ahead.map(|ahead| ahead.as_secs()),
            history_waits_until: purged.postponed_until.map(rfc3339),
            chunks: garbage.chunks,
            chunk_bytes: garbage.chunk_bytes,
            segments: garbage.segments,
            moved_bytes: garbage.moved_bytes,
            unread_pages: garbage.unreadable_pages,
            shortfall_bytes: garbage.shortfall_bytes,
            freed_bytes,
        }
    }
}

impl ScrubResponse {
    /// Builds the response from the report of a scrub of `opened`.
    pub fn new(opened: &OpenDrive, scrubbed: ScrubReport) -> Self {
        let ScrubReport {
            stats,
            healed_chunks,
            damaged_chunks,
            damaged,
            recounted,
        } = scrubbed;
        let damaged = damaged_paths(opened, damaged);
        Self {
            is_device: opened.is_device(),
            chunks: stats.chunks,
            is_complete: stats.is_complete(),
            checked_bytes: stats.checked_bytes,
            repaired_bytes: stats.repaired_bytes,
            damaged_bytes: stats.damaged_bytes,
            offloaded_bytes: stats.offloaded_bytes,
            healed_chunks,
            damaged_chunks,
            unreadable_chunks: stats.unreadable,
            damaged_records: stats.damaged_records,
            rewritten_entries: stats.recovered,
            lost: stats.lost,
            missing_segments: stats.missing_segments,
            index_gaps: stats.index_gaps,
            damaged,
            recounted: usage_correction(recounted),
        }
    }

    /// Returns the problem that needs the user's attention, or `None` if all data is intact.
    pub fn problem(&self) -> Option<Error> {
        if let Some(missing) = &self.missing_segments {
            let hint = "stop the server or mount, restore the missing segments (for example from a \
                        backup) and run `larder admin scrub` again; if they are permanently lost, \
                        run `larder admin rebuild --accept-loss`, which gives up their data";
            return Some(Error::corrupt(missing.clone()).with_hint(hint));
        }
        let give_up = "run `larder admin rebuild --accept-loss`, which gives up the damaged \
                       records for good";
        if let Some(gaps) = &self.index_gaps {
            let message =
                format!("the log is damaged ({gaps}), so files may be missing or outdated");
            return Some(Error::corrupt(message).with_hint(format!(
                "connect the backup and scrub again; if no backup has these changes, {give_up}"
            )));
        }
        if !self.damaged.is_empty() {
            let hint = if self.is_device {
                "save these files again from another copy"
            } else {
                "upload these files again; otherwise, `larder deleted --purge PATH` permanently \
                 removes a file that is deleted, and `larder versions --purge PATH` all earlier \
                 versions of a file that has been replaced"
            };
            return Some(Error::corrupt("stored data is damaged").with_hint(hint));
        }
        if self.lost > 0 {
            let message = "metadata is damaged and could not be repaired";
            let hint = format!("to go on without it, {give_up}");
            return Some(Error::corrupt(message).with_hint(hint));
        }
        if !self.is_complete {
            let hint = "connect the backup, if there is one, and run `larder admin scrub` again; \
                        Larder's log has the details";
            return Some(Error::unavailable("some data could not be checked").with_hint(hint));
        }
        None
    }
}

impl From<RebuildReport> for RebuildResponse {
    fn from(report: RebuildReport) -> Self {
        let RebuildReport {
            chunks,
            elapsed,
            recounted,
        } = report;
        let took_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        Self {
            chunks,
            took_ms,
            recounted: usage_correction(recounted),
        }
    }
}

/// Returns the paths of damaged files, in the format of [`ScrubResponse::damaged`].
pub fn damaged_paths(opened: &OpenDrive, damaged: Vec<DamagedFile>) -> Vec<String> {
    let mut project_names = BTreeMap::new();
    let path = |DamagedFile { project, path }| {
        if project == ProjectNumber::HOME {
            return path;
        }
        let name = project_names
            .entry(project)
            .or_insert_with(|| project_name(opened, project));
        format!("{name}:{path}")
    };
    damaged.into_iter().map(path).collect()
}

/// Returns the name of a project, or its number if the name cannot be read.
pub(super) fn project_name(opened: &OpenDrive, project: ProjectNumber) -> String {
    let name = || {
        let services = opened.services()?;
        let id = services.projects().project_id(project)?.unwrap_or_default();
        Ok::<_, Error>(services.projects().info(&Caller::operator(""), &id)?.name)
    };
    name().unwrap_or_else(|_| format!("project {project}"))
}

fn usage_correction(recounted: Correction) -> Option<UsageCorrection> {
    let (before, after) = recounted?;
    Some(UsageCorrection {
        used_bytes_before: before.allocated_bytes,
        used_bytes: after.allocated_bytes,
    })
}

/// Parses a scrub's rate limit, which is either a rate or `off`. Returns `None` for `off`, and the
/// default rate if no text is given.
///
/// # Errors
/// `Invalid` for any other text.
pub fn parse_scrub_rate(text: Option<&str>) -> Result<Option<Rate>> {
    match text {
        Some(text) => Rate::parse_limit(text),
        None => Ok(Some(SCRUB_RATE)),
    }
}

/// Permanently removes deleted files at or under `path` in `project`, or in all projects if `path`
/// is `None`. Returns the number of files and folders removed, not counting the contents of deleted
/// folders.
///
/// # Errors
/// `NotFound` if nothing was deleted at `path`, `Invalid` on a device, and store errors.
pub fn purge(opened: &OpenDrive, project: Option<&str>, path: Option<&DrivePath>) -> Result<usize> {
    if opened.is_device() {
        let message = "this is a mount of a server's project";
        return Err(Error::invalid(message).with_hint("run this on the server"));
    }

    let services = opened.services()?;
    let audit = services.audit();
    let record = |number, id: &str| audit.record_purge_in(&Caller::operator(""), number, id);
    let Some(path) = path else {
        return services.drives().purge_deleted(&actor::server(), record);
    };

    let project = opened.project(project)?;
    let id = services.projects().project_id(project.number)?;
    let history = project.drive.history();
    let purged = history.purge_deleted_in(&actor::server(), path);
    // A purge that was interrupted may have removed some files.
    if !matches!(purged, Ok(0)) {
        record(project.number, &id.unwrap_or_default());
    }

    match purged? {
        0 => Err(Error::not_found(format!("nothing was deleted at {path}"))
            .with_hint("list deleted files with `larder deleted FOLDER`")),
        count => Ok(count),
    }
}

/// Returns storage statistics.
pub fn stats(maintenance: &Maintenance) -> Result<StatsResponse> {
    let (usage, stats) = maintenance.stats()?;
    Ok(StatsResponse {
        nodes: usage.nodes,
        used_bytes: usage.used_bytes,
        available_bytes: usage.available_bytes,
        chunks: stats.chunks,
        plain_bytes: stats.plain_bytes,
        stored_bytes: stats.stored_bytes,
        log_bytes: stats.log_bytes,
        segments: stats.segments.len(),
        quarantined: stats.quarantined,
        memtable_bytes: stats.memtable_bytes,
        checkpoints: stats.checkpoints,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn only_a_server_suggests_purging_damaged_files() {
        for is_device in [false, true] {
            let response = ScrubResponse {
                is_device,
                damaged: vec!["/a".into()],
                ..ScrubResponse::default()
            };
            let error = response.problem().expect("a file is damaged");
            let hint = error.hint().expect("the error has a hint");
            assert_eq!(hint.contains("--purge"), !is_device, "{hint}");
        }
    }

    #[test]
    fn a_scrub_succeeds_only_if_all_data_is_intact() {
        let intact = ScrubResponse {
            is_complete: true,
            chunks: 7,
            damaged_chunks: 1,
            rewritten_entries: 2,
            ..ScrubResponse::default()
        };
        assert!(
            intact.problem().is_none(),
            "no file uses the chunk, and the records are repaired"
        );
        let missing_segments = Some("a segment is missing".to_owned());
        for (response, kind) in [
            (
                ScrubResponse {
                    damaged: vec!["/a".into()],
                    ..ScrubResponse::default()
                },
                ErrorKind::Corrupt,
            ),
            (
                ScrubResponse {
                    lost: 1,
                    ..ScrubResponse::default()
                },
                ErrorKind::Corrupt,
            ),
            (
                ScrubResponse {
                    missing_segments,
                    ..ScrubResponse::default()
                },
                ErrorKind::Corrupt,
            ),
            (
                ScrubResponse {
                    index_gaps: Some("at 1:64".to_owned()),
                    ..ScrubResponse::default()
                },
                ErrorKind::Corrupt,
            ),
            (
                ScrubResponse {
                    unreadable_chunks: 1,
                    ..ScrubResponse::default()
                },
                ErrorKind::Unavailable,
            ),
        ] {
            assert_eq!(
                response.problem().map(|error| error.kind()),
                Some(kind),
                "{response:?}"
            );
        }
    }
}
