//! Finds the versions of a file that a time can stand for. There are two if a device had saved the
//! file by that time, but had not uploaded it yet.

use larder_core::{MINUTE_NS, Result, Timestamp};
use larder_rest_proto::{FileType, FileVersion, time};
use larder_system::time::{rfc3339, to_local};
use std::fmt;

/// The longest time between two versions in one commit, which takes up to a nanosecond per entry.
const MAX_REPLAY_GAP_NS: i64 = larder_device_proto::MAX_REQUEST_ENTRIES as i64;

/// The number and the times of a version.
#[derive(Clone, Copy)]
pub struct VersionTimes {
    /// The version number.
    pub number: u64,
    /// The modification time.
    pub modified: Timestamp,
    since: Timestamp,
    until: Timestamp,
}

impl VersionTimes {
    /// Returns true if the version was never current on the server. An old modification time alone
    /// proves nothing, because `mv`, `cp -p` and a slow clock also produce one.
    fn is_replayed(self) -> bool {
        self.until.0.saturating_sub(self.since.0) <= MAX_REPLAY_GAP_NS
    }
}

impl fmt::Display for VersionTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [modified, arrived] = [self.modified, self.since].map(|at| to_local(&rfc3339(at)));
        write!(
            f,
            "version {} (modified {modified}, arrived {arrived})",
            self.number
        )
    }
}

/// The versions of a file that match a time.
pub struct VersionsAt {
    /// The version that was current on the server.
    pub arrived: Option<VersionTimes>,
    /// The newest version that had been saved since, but had not arrived yet.
    pub late: Option<VersionTimes>,
    /// True if `late` belongs to a series of versions that a device uploaded together.
    pub is_replayed: bool,
    /// True if versions that a device had saved around that time, but not uploaded, were thinned.
    pub is_near_thinned: bool,
}

impl VersionsAt {
    /// Searches `versions`, which are sorted newest first, for the time `at`.
    pub fn find(versions: &[FileVersion], at: Timestamp) -> Result<Self> {
        let mut found = Self {
            arrived: None,
            late: None,
            is_replayed: false,
            is_near_thinned: false,
        };
        // A version that is not newer than all earlier ones is a restored or copied old file.
        let mut newest = Timestamp(i64::MIN);
        let mut previous_modified = Timestamp(i64::MIN);

        for version in versions.iter().rev() {
            if version.kind == FileType::Folder {
                continue;
            }
            let until = time::parse_optional("until", version.until.as_deref())?;
            let times = VersionTimes {
                number: version.number,
                modified: time::parse("modified_at", &version.modified_at)?,
                since: time::parse("since", &version.since)?,
                until: until.unwrap_or(Timestamp(i64::MAX)),
            };

            let has_arrived_late = times.since.0.saturating_sub(times.modified.0) > MINUTE_NS;
            let is_in_gap = (previous_modified..times.modified).contains(&at);
            found.is_near_thinned |= version.thinned_before > 0 && has_arrived_late && is_in_gap;
            previous_modified = times.modified;

            if times.since <= at {
                newest = newest.max(times.since);
                if at < times.until {
                    found.arrived = Some(times);
                }
            } else if newest < times.modified && times.modified <= at {
                newest = times.modified;
                found.is_replayed =
                    times.is_replayed() || found.late.is_some_and(VersionTimes::is_replayed);
                found.late = Some(times);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::HOUR_NS;
    use larder_rest_proto::ChangeAuthor;

    #[test]
    fn quick_online_saves_with_a_slow_clock_are_not_offline_saves() {
        let version = VersionTimes {
            number: 2,
            modified: Timestamp(0),
            since: Timestamp(HOUR_NS),
            until: Timestamp(HOUR_NS + larder_core::SECOND_NS),
        };
        assert!(!version.is_replayed());
    }

    #[test]
    fn finds_offline_saves_but_not_old_copies() {
        let text = |hour: i64| time::rfc3339(Timestamp(hour * HOUR_NS));
        // Versions 2 and 3 were saved offline, and version 4 is version 1 restored.
        let mut versions = [
            (4, 8, 22, None),
            (3, 18, 20, Some(22)),
            (2, 12, 20, Some(20)),
            (1, 8, 8, Some(20)),
        ]
        .map(|(number, modified, since, until)| FileVersion {
            number,
            kind: FileType::File,
            size: 1,
            modified_at: text(modified),
            since: text(since),
            until: until.map(text),
            deleted: false,
            thinned_before: 0,
            now_at: None,
            by: ChangeAuthor::default(),
        });

        versions[1].thinned_before = 5;
        let is_near_thinned = |hour| {
            let found = VersionsAt::find(&versions, Timestamp(hour * HOUR_NS));
            found.expect("the times are valid").is_near_thinned
        };
        assert_eq!([9, 13, 19].map(is_near_thinned), [false, true, false]);

        for (hour, arrived, late) in [
            (9, 1, None),
            (13, 1, Some((2, true))),
            (19, 1, Some((3, true))),
            (21, 3, None),
        ] {
            let found = VersionsAt::find(&versions, Timestamp(hour * HOUR_NS))
                .expect("the times are valid");
            assert_eq!(found.arrived.map(|version| version.number), Some(arrived));
            assert_eq!(
                found
                    .late
                    .map(|version| (version.number, found.is_replayed)),
                late
            );
        }
    }
}
