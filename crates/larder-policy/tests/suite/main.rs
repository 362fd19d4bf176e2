//! Tests the policies for rules, schedules, bandwidth, transfers and synced folders.

mod documents;
mod folder_sync;
mod fuzz;
mod pauses;
mod peers;
mod planner;
mod push;
mod rules;
mod schedule;
mod throttle;
mod transfer;
mod tree_prefetch;
