//! Connects the device API to the server's bandwidth limiter.

use larder_bandwidth::limiter::Limiter;
use larder_device_api::DeviceLimits;
use larder_device_proto::WireLimits;
use std::sync::Arc;
use tokio::sync::watch;

/// Tells devices about the limits that this server has for them.
pub struct AnnouncedLimits(pub Arc<Limiter>);

impl DeviceLimits for AnnouncedLimits {
    fn current(&self, user: &str, device: &str) -> WireLimits {
        self.0.device_limits(user, device)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changes()
    }
}
