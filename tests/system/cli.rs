//! Tests the command line as users run it: each command with a running server and, where that makes
//! sense, without one.

mod address;
mod auth;
mod background;
mod browser;
mod devices;
mod encryption;
mod history;
mod limits;
mod memory;
mod monitoring;
mod mount;
mod mount_locks;
mod mount_restart;
mod notify;
mod private;
mod problems;
mod proxy;
mod pushing;
mod server;
mod shutdown;
mod tls;
mod umount;
mod users;
