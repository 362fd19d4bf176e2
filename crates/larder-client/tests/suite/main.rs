//! Tests the HTTP client with literal responses, one file for each group of calls.

mod chunks;
mod compression;
mod file_chunks;
mod held;
mod news;
mod origin;
mod peers;
mod projects;
