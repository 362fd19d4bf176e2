//! The answers to `gc`, `scrub`, `rebuild`, `stats` and `deleted --purge`. `handlers` starts the jobs, and
//! `larder_drive::maintenance` carries them out.

use crate::actor;
use crate::drive::open_drive::OpenDrive;
use crate::time::rfc3339;
use larder_core::{DrivePath, Error, ProjectNumber, Result};
use larder_drive::maintenance::{
    Correction, DamagedFile, GcReport, Maintenance, Rebuilt, SCRUB_RATE, ScrubReport,
};
use larder_policy::Rate;
use larder_team::Caller;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The answer to `larder admin gc`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GcAnswer {
    /// Nodes, versions and former names that were dropped from the history before.
    pub purged_versions: usize,
    /// The time by which the clock is ahead of known time, if that is more than is accepted.
    pub clock_ahead_s: Option<u64>,
    /// Nothing is dropped from the history before this time, because the clock was behind.
    pub history_waits_until: Option<String>,
    /// Chunks that were deleted.
    pub chunks: u64,
    /// Bytes that they occupied.
    pub chunk_bytes: u64,
    /// Segments that were compacted and deleted.
    pub segments: u64,
    /// Bytes of live records that were moved out of them.
    pub moved_bytes: u64,
    /// Manifest pages that could not be read. If there are any, no chunk is deleted.
    pub unread_pages: u64,
    /// Bytes that have to become free before more can be freed; 0 if nothing waits for that.
    pub lacking_bytes: u64,
    /// The number of bytes by which the log became smaller.
    pub freed_bytes: u64,
}

/// The answer to `larder admin scrub`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubAnswer {
    /// Intact chunks.
    pub chunks: u64,
    /// Bytes that were read.
    pub checked_bytes: u64,
    /// Damaged chunks that devices have replaced.
    pub healed_chunks: usize,
    pub damaged_chunks: usize,
    /// Chunks that could not be checked because of a problem of this machine.
    pub unreadable_chunks: u64,
    pub damaged_records: u64,
    /// Index entries of damaged records that were appended again.
    pub restated: u64,
    /// Index entries of damaged records that could not be recovered.
    pub lost: u64,
    /// Says which segments of the log are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_segments: Option<String>,
    /// Paths of the files with damaged chunks, in other projects than `home` after the name and a colon.
    pub damaged: Vec<String>,
    /// Set if usage counters were wrong.
    pub recounted: Option<Recounted>,
}

/// Usage counters that were corrected.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recounted {
    /// The wrong value.
    pub used_bytes_before: u64,
    /// The right one.
    pub used_bytes: u64,
}

/// The answer to `larder admin rebuild`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RebuildAnswer {
    /// Chunks in the new index.
    pub chunks: u64,
    /// The duration.
    pub took_ms: u64,
    /// Set if usage counters were wrong.
    pub recounted: Option<Recounted>,
}

/// The answer to `larder admin stats`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatsAnswer {
    /// Files, folders, symlinks and special files, also deleted ones that the history still has.
    pub nodes: u64,
    /// Allocated bytes of all these files.
    pub used_bytes: u64,
    /// Approximate bytes that can still be stored.
    pub available_bytes: u64,
    pub chunks: u64,
    /// The length of all chunks.
    pub plain_bytes: u64,
    /// Bytes that the chunks take in the log.
    pub stored_bytes: u64,
    pub log_bytes: u64,
    pub segments: usize,
    /// Chunks that are still quarantined.
    pub quarantined: u64,
    /// Approximate memory size of the memtables.
    pub memtable_bytes: u64,
    /// Checkpoints since the store was created.
    pub checkpoints: u64,
}

impl From<GcReport> for GcAnswer {
    fn from(GcReport { purged, garbage, freed_bytes }: GcReport) -> Self {
        Self {
            purged_versions: purged.count,
            clock_ahead_s: purged.clock_ahead.map(|ahead| ahead.as_secs()),
            history_waits_until: purged.waits_until.map(rfc3339),
            chunks: garbage.chunks,
            chunk_bytes: garbage.chunk_bytes,
            segments: garbage.segments,
            moved_bytes: garbage.moved_bytes,
            unread_pages: garbage.unread_pages,
            lacking_bytes: garbage.lacking_bytes,
            freed_bytes,
        }
    }
}

impl ScrubAnswer {
    /// Creates the answer of a scrub of `opened`.
    pub fn new(opened: &OpenDrive, scrubbed: ScrubReport) -> Self {
        let ScrubReport { found, healed_chunks, damaged_chunks, damaged, recounted } = scrubbed;
        let mut names = BTreeMap::new();
        let path = |DamagedFile { project, path }| {
            if project == ProjectNumber::HOME {
                return path;
            }
            let name = names.entry(project).or_insert_with(|| project_name(opened, project));
            format!("{name}:{path}")
        };
        let damaged = damaged.into_iter().map(path).collect();
        Self {
            chunks: found.chunks,
            checked_bytes: found.bytes,
            healed_chunks,
            damaged_chunks,
            unreadable_chunks: found.unreadable,
            damaged_records: found.damaged_records,
            restated: found.restated,
            lost: found.lost,
            missing_segments: found.missing_segments,
            damaged,
            recounted: corrected(recounted),
        }
    }

    /// Returns what a user has to deal with, or `None` if all data is intact.
    pub fn trouble(&self) -> Option<Error> {
        if let Some(missing) = &self.missing_segments {
            let advice = "stop the server or the mount, put the missing segments back, for example from a \
                          backup, and run `larder admin scrub` again; if they are lost for good, run \
                          `larder admin rebuild --accept-loss`";
            return Some(Error::corrupt(missing.clone()).advise(advice));
        }
        if !self.damaged.is_empty() {
            let advice = "store these files again, or restore an earlier version of them";
            return Some(Error::corrupt("stored data is damaged").advise(advice));
        }
        if self.lost > 0 {
            let what = "metadata is damaged and could not be repaired";
            return Some(Error::corrupt(what).advise("the log of Larder says why"));
        }
        (self.unreadable_chunks > 0).then(|| {
            Error::unavailable("some data could not be checked").advise("the log of Larder says why")
        })
    }
}

impl From<Rebuilt> for RebuildAnswer {
    fn from(Rebuilt { chunks, took, recounted }: Rebuilt) -> Self {
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        Self { chunks, took_ms, recounted: corrected(recounted) }
    }
}

/// Returns the name of a project, or its number if the name cannot be read.
fn project_name(opened: &OpenDrive, project: ProjectNumber) -> String {
    let name = || {
        let team = opened.team()?;
        let id = team.projects().id_of(project)?.unwrap_or_default();
        Ok::<_, Error>(team.projects().listed(&Caller::operator(""), &id)?.name)
    };
    name().unwrap_or_else(|_| format!("project {project}"))
}

fn corrected(recounted: Correction) -> Option<Recounted> {
    let (before, now) = recounted?;
    Some(Recounted { used_bytes_before: before.allocated_bytes, used_bytes: now.allocated_bytes })
}

/// Parses the rate of a scrub: a limit, `off`, or the default one.
///
/// # Errors
/// `Invalid` for anything else.
pub fn scrub_rate(text: Option<&str>) -> Result<Option<Rate>> {
    text.map_or(Ok(Some(SCRUB_RATE)), Rate::parse_limit)
}

/// Deletes for good what was deleted at or below `path`, or in all projects without one. Returns how many
/// files and folders that were, without those in deleted folders.
///
/// # Errors
/// `NotFound` if nothing was deleted there; `Invalid` on a device; errors of the store.
pub fn purge(opened: &OpenDrive, path: Option<&DrivePath>) -> Result<usize> {
    if opened.sync().is_some() {
        let what = "this is a mount of a server's project";
        return Err(Error::invalid(what).advise("run this on the machine of the server"));
    }
    let Some(path) = path else { return opened.team()?.drives().purge_deleted(&actor::server()) };
    match opened.drive.history().purge_deleted_in(&actor::server(), path)? {
        0 => Err(Error::not_found(format!("nothing was deleted at {path}"))
            .advise("`larder deleted FOLDER` lists what was deleted there")),
        count => Ok(count),
    }
}

/// Returns storage statistics.
pub fn stats(maintenance: &Maintenance) -> Result<StatsAnswer> {
    let (usage, stats) = maintenance.stats()?;
    Ok(StatsAnswer {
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
    fn a_scrub_succeeds_only_if_all_data_is_intact() {
        let intact = ScrubAnswer { chunks: 7, damaged_chunks: 1, restated: 2, ..ScrubAnswer::default() };
        assert!(intact.trouble().is_none(), "no file uses the chunk, and the records are repaired");
        let missing_segments = Some("a segment is missing".to_owned());
        for (answer, kind) in [
            (ScrubAnswer { damaged: vec!["/a".into()], ..ScrubAnswer::default() }, ErrorKind::Corrupt),
            (ScrubAnswer { lost: 1, ..ScrubAnswer::default() }, ErrorKind::Corrupt),
            (ScrubAnswer { missing_segments, ..ScrubAnswer::default() }, ErrorKind::Corrupt),
            (ScrubAnswer { unreadable_chunks: 1, ..ScrubAnswer::default() }, ErrorKind::Unavailable),
        ] {
            assert_eq!(answer.trouble().map(|error| error.kind()), Some(kind), "{answer:?}");
        }
    }
}
