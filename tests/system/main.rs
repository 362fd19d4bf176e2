//! The system tests, which use the `larder` binary as users, clients and attackers do. `tests/run`
//! runs them.

mod backup;
mod cli;
mod cluster;
mod config;
mod conflicts;
mod databases;
mod desktop;
#[path = "../support/mod.rs"]
mod support;
mod sync;
mod two_servers;
mod upgrade;
mod server {
    mod busy_file;
    mod cache_control;
    mod clients;
    mod crash;
    mod desktop;
    mod disk_full;
    mod downloads;
    mod examples;
    mod files;
    mod hostile_http;
    mod hostile_member;
    mod link_rules;
    mod litmus;
    pub mod maintenance;
    pub mod nextcloud;
    mod packaging;
    mod recipes;
    mod requests;
    mod rest;
    mod rooms;
    mod schema;
    mod shared_photos;
    pub mod shares;
    mod shown_folders;
    mod small_machine;
    mod thumbnails;
    mod uploads;
}
mod people {
    mod all_projects;
    mod authors;
    mod crash;
    mod first_hour;
    mod frontends;
    mod invites;
    mod moves;
    mod openid;
    mod owner;
    mod reused_names;
    mod revoked;
    mod roles;
    mod saving;
    mod sending;
    mod sessions;
    mod synced_moves;
    pub mod team;
    mod team_workflow;
    mod tokens;
    mod trash;
    mod watchers;
}
mod mounts {
    mod frozen_server;
    mod fsx;
    mod id_mapped;
    mod mount_points;
    mod other_users;
    mod overlay;
    mod pjdfstest;
    mod posix;
    mod privileges;
    mod real_tree;
    mod semantics;
    mod shared_descriptor;
    mod tree;
    mod underlying_folder;
}
mod devices {
    mod addresses;
    mod bandwidth;
    mod cache_size;
    mod clock_jumps;
    mod compression;
    mod downloads;
    mod faults;
    mod fetching;
    mod file_status;
    mod focused;
    mod freeing;
    mod healing;
    mod history;
    mod idle;
    mod indexers;
    mod listing;
    mod logins;
    mod lost_cache;
    mod on_demand;
    mod one_device;
    mod opened_files;
    mod peers;
    mod pinning;
    mod problems;
    mod pushing;
    mod random_kills;
    mod rules;
    mod schedules;
    mod small_disk;
    mod times;
    mod torture;
    mod transfer_list;
    mod transfer_sources;
}
mod workers {
    pub mod dav;
    pub mod folder;
    pub mod mount;
    pub mod other_users;
}
