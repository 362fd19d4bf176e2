//! Fetches chunks from devices in the same network, without the server in between. The server names these
//! devices. Source: crates/larder-protocol/PROTOCOL.md § Held contents.
//!
//! A device may send wrong bytes or be out of reach. So each chunk is verified here, and missing chunks are
//! fetched from the server.
//!
//! See `docs/decisions/0324-readers-nearby-ask-the-holder.md`.

use crate::chunk_connection::{ChunkCallback, ChunkConnections, ChunkFetch};
use crate::connection::ApiClient;
use crate::tls::TrustAnchor;
use larder_core::{ChunkId, Error, Result, hex};
use larder_protocol::{WAYS_MAX, WireWay, is_local};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most devices whose connections are kept.
const DEVICES_MAX: usize = 8;
/// The time for which a device that failed is left out.
const REST: Duration = Duration::from_secs(300);

/// The devices from which chunks were fetched.
#[derive(Default)]
pub(crate) struct DirectDevices(Mutex<VecDeque<Arc<DirectDevice>>>);

struct DirectDevice {
    address: SocketAddrV4,
    fingerprint: String,
    connection: ApiClient,
    chunk_connections: ChunkConnections,
    /// When it last failed.
    failed_at: Mutex<Option<Instant>>,
}

impl DirectDevices {
    /// Returns the fingerprints of the devices that failed recently, separated by commas.
    pub(crate) fn failed(&self) -> String {
        let devices = self.0.lock();
        let is_failed = |device: &&Arc<DirectDevice>| {
            device.failed_at.lock().is_some_and(|failed_at| failed_at.elapsed() < REST)
        };
        let failed = devices.iter().filter(is_failed).map(|device| device.fingerprint.as_str());
        failed.collect::<Vec<_>>().join(",")
    }

    /// Fetches chunks from the first of `ways` that has any. Returns how many have arrived: the others have
    /// to come from `server`.
    ///
    /// # Errors
    /// Errors from `arrived`; `Unavailable` if the call was cancelled.
    pub(crate) fn fetch(
        &self,
        server: &ApiClient,
        ways: &[WireWay],
        wanted: &ChunkFetch<'_>,
        arrived: ChunkCallback<'_>,
    ) -> Result<usize> {
        for way in ways.iter().take(WAYS_MAX) {
            let Some(device) = self.device(server, way) else { continue };
            let mut count = 0;
            let mut arrived_at = Instant::now();
            let [mut is_absent, mut is_refused] = [false; 2];
            let fetched =
                device.chunk_connections.fetch(&device.connection, &way.path, wanted, &mut |at, body| {
                    is_absent = body.is_none();
                    let right = body.filter(|body| ChunkId::from_body(body) == wanted.ids[at]);
                    let right = right.ok_or_else(|| Error::corrupt("the device sent another chunk"))?;
                    arrived(at, Some(right)).inspect_err(|_| is_refused = true)?;
                    count = at + 1;
                    arrived_at = Instant::now();
                    Ok(())
                });
            match fetched {
                Err(error) if is_refused || wanted.cancel.is_cancelled() => {
                    // The next reader should not wait for this device, too.
                    if !is_refused && arrived_at.elapsed() >= device.connection.patience.answer_wait {
                        *device.failed_at.lock() = Some(Instant::now());
                    }
                    return Err(error);
                }
                // Another device may have the file, or the server has this chunk.
                Err(_) if is_absent => {}
                Err(_) => *device.failed_at.lock() = Some(Instant::now()),
                Ok(_) => {}
            }
            if count > 0 {
                return Ok(count);
            }
        }
        Ok(0)
    }

    /// Returns the device at the end of a way. Returns `None` for one outside of local networks.
    fn device(&self, server: &ApiClient, way: &WireWay) -> Option<Arc<DirectDevice>> {
        let WireWay { address, fingerprint, .. } = way;
        let mut devices = self.0.lock();
        if let Some(known) =
            devices.iter().find(|device| (&device.address, &device.fingerprint) == (address, fingerprint))
        {
            return Some(known.clone());
        }
        let hash: [u8; 32] = hex::bytes(fingerprint)?.try_into().ok()?;
        if !is_local(*address.ip()) {
            return None;
        }
        let trusted = TrustAnchor::Fingerprint(hash);
        let connection = server.beside(&format!("https://{address}"), trusted).ok()?;
        let device = Arc::new(DirectDevice {
            address: *address,
            fingerprint: fingerprint.clone(),
            connection,
            chunk_connections: ChunkConnections::default(),
            failed_at: Mutex::default(),
        });
        if devices.len() == DEVICES_MAX {
            devices.pop_front();
        }
        devices.push_back(device.clone());
        Some(device)
    }
}
