//! The system tests, which use the `larder` binary as users, clients and attackers do. `tests/run` runs them.

mod cli;
mod cluster;
mod config;
mod copy;
#[path = "../support/mod.rs"]
mod support;
mod sync;
mod two_servers;
mod web;
mod server {
    mod clients;
    mod crash;
    mod desktop;
    mod disk_full;
    mod downloads;
    mod examples;
    mod files;
    mod hostile_http;
    mod hostile_member;
    mod litmus;
    pub mod maintenance;
    pub mod nextcloud;
    pub mod old_data;
    mod packaging;
    mod requests;
    mod rest;
    mod rooms;
    mod schema;
    pub mod shares;
    mod thumbnails;
    mod uploads;
}
mod people {
    mod all_projects;
    mod authors;
    mod crash;
    mod doors;
    mod first_hour;
    mod invites;
    mod main_job;
    mod openid;
    mod owner;
    mod revoked;
    mod roles;
    mod sending;
    mod sessions;
    pub mod team;
    mod tokens;
    mod watchers;
}
mod mounts {
    mod below;
    mod fsx;
    mod id_mapped;
    mod neighbours;
    mod overlay;
    mod pjdfstest;
    mod places;
    mod posix;
    mod privileges;
    mod real_tree;
    mod semantics;
    mod tree;
    mod wedge;
}
mod devices {
    mod bandwidth;
    mod cache_size;
    mod clock_jumps;
    mod deaths;
    mod faults;
    mod fetching;
    mod focused;
    mod healing;
    mod indexers;
    mod lost_cache;
    mod on_demand;
    mod one_device;
    mod peers;
    mod pinning;
    mod pushing;
    mod rules;
    mod schedules;
    mod seen;
    mod times;
    mod torture;
}
mod workers {
    pub mod dav;
    pub mod folder;
    pub mod mount;
    pub mod others;
}
