//! Combines the bandwidth limits that each project and each published folder once had.

use larder_bandwidth::limit_table::{LimitTable, ModeChoice, RateLimits};

/// Lowers the limits of the `device` until they exceed none of the `earlier` ones, because the user
/// may have set those for a slow or expensive line. If the pauses of both add up to the whole week,
/// the device is paused.
pub(super) fn lower(device: &mut LimitTable, earlier: RateLimits) {
    let RateLimits {
        down, up, total, ..
    } = &mut device.global;
    let mut is_always_paused = false;
    for (own, earlier) in [
        (down, earlier.down),
        (up, earlier.up),
        (total, earlier.total),
    ] {
        let Some(earlier) = earlier else { continue };
        match own.as_ref().map(|own| own.lowest(&earlier)) {
            None => *own = Some(earlier),
            Some(Some(lowest)) => *own = Some(lowest),
            Some(None) => is_always_paused = true,
        }
    }
    if is_always_paused {
        device.set_network_mode(ModeChoice::Paused);
    }
}
