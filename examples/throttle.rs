//! Shares 1 MiB/s between two streams for three simulated seconds.
//!
//! Run with `cargo run --example throttle`.

use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Tick};
use std::collections::HashMap;

fn main() -> Result<(), larder_core::Error> {
    let rate: Rate = "1MiB/s".parse()?;
    let mut now = Tick(0);
    let end = Tick(3_000_000_000);
    let mut throttle = Throttle::new(Some(rate), now);
    let mut granted_bytes = [0u64; 2];
    // Both streams always have more to send, so each makes a new request as soon as it is granted
    // bytes.
    let mut streams = HashMap::new();
    for stream in [0, 1] {
        streams.insert(
            throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1 << 20, now),
            stream,
        );
    }
    while now < end {
        match throttle.poll(now) {
            ThrottleStep::Grant(ticket, bytes) => {
                let stream = streams
                    .remove(&ticket)
                    .expect("each ticket belongs to a stream");
                granted_bytes[stream] += bytes;
                streams.insert(
                    throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1 << 20, now),
                    stream,
                );
            }
            // A real application would sleep here. Time is an argument, so the example can skip
            // ahead.
            ThrottleStep::Wait(wake_at) => now = wake_at,
            ThrottleStep::Idle => break,
        }
    }
    println!(
        "{rate} for {:?}: {granted_bytes:?} bytes",
        now.since(Tick(0))
    );
    Ok(())
}
