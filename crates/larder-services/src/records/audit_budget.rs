//! Limits how many audit log records a user can cause per hour. Records are kept for a year, so
//! anyone who can log in could otherwise fill the disk.
//!
//! Beyond the limit, events of the same kind are aggregated into one record, which holds the newest
//! event and a count of the others. Its key stays the same for the whole hour, so each commit
//! replaces the previous record even if commits are applied out of order.

use super::AuditEntry;
use larder_core::{HOUR_NS, ProjectNumber, Timestamp};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The maximum number of individually recorded events per user and hour. This comes to less than
/// 5 MB a day.
const MAX_EVENTS_PER_HOUR: u32 = 200;

/// Event counts for the current hour. Callers bypass the budget for admins, whose events matter
/// most and who can fill the disk anyway.
#[derive(Default)]
pub(super) struct AuditBudget(Mutex<HourlyCounts>);

#[derive(Default)]
struct HourlyCounts {
    /// The hour that these counts cover, in hours since 1970.
    hour: i64,
    /// The number of events by user.
    events: HashMap<String, u32>,
    /// The aggregated records, by user, event and project.
    aggregates: HashMap<(String, String, Option<ProjectNumber>), Aggregate>,
}

struct Aggregate {
    key: Vec<u8>,
    /// The number of events that the record represents.
    events: u64,
}

impl AuditBudget {
    /// Counts an event, and returns the record to store. Beyond the limit, this is the aggregated
    /// record for its kind.
    pub(super) fn admit(&self, entry: AuditEntry) -> AuditEntry {
        let mut counts = self.0.lock();
        let hour_number = entry.at.0.div_euclid(HOUR_NS);
        if counts.hour != hour_number {
            *counts = HourlyCounts {
                hour: hour_number,
                ..HourlyCounts::default()
            };
        }
        let events = counts.events.entry(entry.actor.clone()).or_default();
        *events = events.saturating_add(1);
        if *events <= MAX_EVENTS_PER_HOUR {
            return entry;
        }
        let hour_end = Timestamp(hour_number.saturating_add(1).saturating_mul(HOUR_NS));
        let kind = (entry.actor.clone(), entry.event.clone(), entry.project);
        let aggregate = counts.aggregates.entry(kind).or_insert_with(|| Aggregate {
            key: entry.key_at(hour_end),
            events: 0,
        });
        let earlier_events = aggregate.events;
        aggregate.events += 1;
        entry.into_aggregate(aggregate.key.clone(), earlier_events)
    }
}
