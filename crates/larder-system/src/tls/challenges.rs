//! Selects the certificate for a connection. Regular clients get the server's certificate. An ACME
//! CA connects with a dedicated ALPN protocol, and gets a challenge certificate that proves control
//! of the domain name. See RFC 8737.

use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::sync::Arc;

/// The ALPN protocol for ACME validation. These connections carry no data.
pub const ACME_ALPN_PROTOCOL: &[u8] = b"acme-tls/1";

/// The challenge certificates, keyed by lowercase domain name.
pub type Challenges = Mutex<HashMap<String, Arc<CertifiedKey>>>;

/// All certificates of a server.
#[derive(Debug)]
pub(crate) struct Certificates {
    /// The certificate for regular clients.
    pub server: Arc<CertifiedKey>,
    /// The challenge certificates for the CA.
    pub challenges: Arc<Challenges>,
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_acme_validation = hello
            .alpn()
            .is_some_and(|offered| offered.eq([ACME_ALPN_PROTOCOL]));
        if is_acme_validation {
            self.challenges.lock().get(hello.server_name()?).cloned()
        } else {
            Some(self.server.clone())
        }
    }
}
