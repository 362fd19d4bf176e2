//! Chooses the certificate for a connection. Clients get that of the server. A certificate authority connects
//! with a protocol of its own, and gets one which proves that a name belongs to this server. Source: RFC
//! 8737.

use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::sync::Arc;

/// The protocol of a certificate authority. Its connections carry no data.
pub(crate) const PROTOCOL: &[u8] = b"acme-tls/1";

/// The certificates that prove names to an authority, by name in lower case.
pub(crate) type Challenges = Mutex<HashMap<String, Arc<CertifiedKey>>>;

/// All certificates of a server.
#[derive(Debug)]
pub(crate) struct Certificates {
    /// The one for clients.
    pub own: Arc<CertifiedKey>,
    /// Those for an authority.
    pub challenges: Arc<Challenges>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.alpn().is_some_and(|offered| offered.eq([PROTOCOL])) {
            self.challenges.lock().get(hello.server_name()?).cloned()
        } else {
            Some(self.own.clone())
        }
    }
}
