//! Tests the HTTP client against canned responses, with one module per group of calls.

mod chunks;
mod compression;
mod file_chunks;
mod gate;
mod hosts;
mod jobs;
mod networks;
mod notifications;
mod origin;
mod peers;
mod projects;
