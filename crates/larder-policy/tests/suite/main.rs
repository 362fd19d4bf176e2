//! Tests the decisions about rules, schedules, bandwidth, transfers and synchronised folders.

mod folder_sync;
mod hostile;
mod pauses;
mod peers;
mod planner;
mod push;
mod rules;
mod schedule;
mod throttle;
mod transfer;
