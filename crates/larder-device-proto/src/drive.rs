//! What a device learns about the drive behind an address. Source: `PROTOCOL.md` § The drive.

use serde::{Deserialize, Serialize};

/// The response to `GET /drive`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WireDrive {
    /// Identifies the caller's account in this drive. Only that user's devices learn it, so another
    /// server cannot pretend to have the same drive.
    pub account: String,
    /// The URLs that the server knows for itself.
    pub addresses: Vec<String>,
    /// The one of `addresses` that leads through a tunnel or proxy, whose certificate is from a
    /// public authority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<String>,
    /// With a tunnel, the certificate at the other addresses: `sha256:` and 64 hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
}
