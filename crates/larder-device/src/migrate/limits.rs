//! Combines the bandwidth limits that each project and each published folder once had.

use larder_bandwidth::limit_table::RateLimits;
use larder_policy::Timetable;

/// Returns limits for the whole device that exceed none of the earlier ones, because the user may
/// have set them for a slow or expensive line.
pub(super) fn lowest(device: RateLimits, earlier: RateLimits) -> RateLimits {
    RateLimits {
        down: lower(device.down, earlier.down),
        up: lower(device.up, earlier.up),
        total: lower(device.total, earlier.total),
        ..device
    }
}

fn lower(device: Option<Timetable>, earlier: Option<Timetable>) -> Option<Timetable> {
    let (Some(ours), Some(theirs)) = (&device, &earlier) else {
        return device.or(earlier);
    };
    // For example, two pauses can add up to the whole week, in which nothing would be sent.
    ours.lowest(theirs)
        .inspect_err(|error| tracing::warn!(%error, "the limit {theirs} gives way to {ours}"))
        .ok()
        .or(device)
}
