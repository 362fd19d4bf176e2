//! Tests who may do what on a server, using in-memory storage.

mod access;
mod accounts;
mod audit;
mod format;
mod hosts;
mod identities;
mod idle;
mod invites;
mod labels;
mod members;
mod moves;
mod names;
mod private_projects;
mod projects;
mod quota;
mod schedules;
mod second_factor;
mod sessions;
mod shares;
mod split;
mod support;
mod sweeps;
mod tokens;
mod transfers;
mod uploads;
mod user_names;
