//! Tests the behavior of a drive through its public API.

mod attributes;
mod committed;
mod desktop_trash;
mod hashes;
mod history;
mod locks;
mod mount;
mod moved_rules;
mod privileges;
mod projects;
mod search;
mod selective_sync;
mod sorted;
mod space;
mod timeline;
