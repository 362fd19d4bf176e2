//! Remembers `--listen` in the data directory, so that a restart without it does not lock out every
//! other machine.

use larder_client::save_json;
use larder_core::Result;
use larder_store::log::Disk;
use std::net::SocketAddr;
use std::path::Path;

const LISTEN_FILE: &str = "listen.json";

/// Returns the address that the server in `data` was last told to listen on.
pub fn listen(data: &Path) -> Option<SocketAddr> {
    serde_json::from_slice(&std::fs::read(data.join(LISTEN_FILE)).ok()?).ok()
}

/// Remembers an address that the server is listening on. Port 0 is for one run only.
pub fn save_listen(data: &Path, address: SocketAddr) -> Result<()> {
    if address.port() == 0 || listen(data) == Some(address) {
        return Ok(());
    }
    save_json(&Disk::new(data.to_owned(), None), LISTEN_FILE, &address)
}
