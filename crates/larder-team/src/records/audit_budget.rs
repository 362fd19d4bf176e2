//! Limits how many records of the audit log a user causes in an hour. Anyone who can log in could otherwise
//! fill the disk with them, because they stay for a year.
//!
//! Beyond the limit, the events of a kind share one record, which has the newest of them and says how many
//! others it stands for. Its key stays the same until the hour ends: commits may come in another order than
//! their events, and each replaces the record of the one before.

use super::AuditEntry;
use larder_core::{HOUR_NS, ProjectNumber, Timestamp};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The most events of a user in an hour that have records of their own: less than 5 MB a day.
const OWN_MAX: u32 = 200;

/// The events of the present hour. Those of admins are not among them: they matter most, and an admin can
/// fill the disk in any case.
#[derive(Default)]
pub(super) struct AuditBudget(Mutex<Hour>);

#[derive(Default)]
struct Hour {
    /// Hours since 1970.
    number: i64,
    /// The number of events by user.
    events: HashMap<String, u32>,
    /// The shared records by user, event and project.
    shared: HashMap<(String, String, Option<ProjectNumber>), SharedRecord>,
}

struct SharedRecord {
    key: Vec<u8>,
    /// The number of events that it stands for.
    events: u64,
}

impl AuditBudget {
    /// Counts an event, and returns its record. Beyond the limit, that is the one which it shares with others
    /// of its kind.
    pub(super) fn counted(&self, entry: AuditEntry) -> AuditEntry {
        let mut hour = self.0.lock();
        let number = entry.at.0.div_euclid(HOUR_NS);
        if hour.number != number {
            *hour = Hour { number, ..Hour::default() };
        }
        let events = hour.events.entry(entry.actor.clone()).or_default();
        *events = events.saturating_add(1);
        if *events <= OWN_MAX {
            return entry;
        }
        let end = Timestamp(number.saturating_add(1).saturating_mul(HOUR_NS));
        let kind = (entry.actor.clone(), entry.event.clone(), entry.project);
        let shared =
            hour.shared.entry(kind).or_insert_with(|| SharedRecord { key: entry.key_at(end), events: 0 });
        shared.events += 1;
        entry.shared(shared.key.clone(), shared.events - 1)
    }
}
