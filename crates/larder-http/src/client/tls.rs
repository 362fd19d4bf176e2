//! TLS configuration: which server certificates are trusted.

use larder_core::{Error, Result};
use parking_lot::RwLock;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, InvalidMessage, OtherError,
    RootCertStore, SignatureScheme, WantsVerifier,
};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::{Arc, OnceLock};

/// The trust anchors that a user has chosen in place of the system's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustAnchor {
    /// The certificate of a server, or of an authority that signs server certificates, in DER.
    Certificate(Vec<u8>),
    /// The certificate of a server that has this SHA-256 hash.
    Fingerprint([u8; 32]),
}

impl TrustAnchor {
    /// Returns true if this is the certificate `shown`.
    fn matches(&self, shown: &CertificateDer<'_>) -> bool {
        match self {
            Self::Certificate(der) => der[..] == shown[..],
            Self::Fingerprint(hash) => Sha256::digest(shown)[..] == hash[..],
        }
    }
}

/// Trusts `pinned`, or the system's certificates if that is empty.
///
/// # Errors
/// `Invalid` for invalid certificates.
pub fn tls_config(pinned: Vec<TrustAnchor>) -> Result<ClientConfig> {
    config_with(Verifier::new(pinned)?)
}

/// Trusts what `verifier` accepts.
pub(super) fn config_with(verifier: Arc<Verifier>) -> Result<ClientConfig> {
    Ok(tls_builder()?.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Returns the TLS versions and algorithms of all outbound connections. The caller adds whom it trusts.
///
/// # Errors
/// `Internal` if the algorithms do not support the versions.
pub fn tls_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.map_err(|error| Error::internal("TLS cannot be set up").with_source(error))
}

/// Reads the CA certificates that the system trusts, or those in `SSL_CERT_FILE`.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes")]
    Arc::new(rustls::crypto::ring::default_provider())
}

fn invalid(error: &dyn std::error::Error) -> Error {
    Error::invalid("invalid trusted certificate").with_source(error.to_string())
}

/// A certificate that is not trusted.
#[derive(Clone, Debug)]
pub struct DistrustedCertificate {
    /// Its SHA-256 hash.
    pub fingerprint: [u8; 32],
    why: &'static str,
}

impl DistrustedCertificate {
    /// Returns the certificate that caused `error`, if one did.
    pub fn from_error(error: &Error) -> Option<&Self> {
        causes(error).find_map(|cause| cause.downcast_ref())
    }

    /// Returns the same for an error of a connection.
    pub fn behind<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        causes(error).find_map(|cause| match cause.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(why))) => why.downcast_ref(),
            _ => None,
        })
    }
}

impl std::error::Error for DistrustedCertificate {}

impl fmt::Display for DistrustedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.why)
    }
}

/// Returns true if the cause of `error` is a server that does not speak TLS.
pub fn is_not_tls(error: &(dyn std::error::Error + 'static)) -> bool {
    let not_tls = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
    causes(error).any(|cause| cause.downcast_ref() == Some(&not_tls))
}

/// Returns true if the cause of `error` is a response that is not HTTP, such as a TLS alert.
pub fn is_not_http(error: &(dyn std::error::Error + 'static)) -> bool {
    causes(error).filter_map(|cause| cause.downcast_ref::<hyper::Error>()).any(hyper::Error::is_parse)
}

/// Returns an error and everything that caused it.
fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| {
        // `source` of an I/O error skips the error that it wraps, so look at that first.
        let carried = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        carried.map_or_else(|| error.source(), |carried| Some(carried))
    })
}

/// Returns what a user trusts now, after a new log-in.
pub type TrustSource = Box<dyn Fn() -> Option<Vec<TrustAnchor>> + Send + Sync>;

/// Accepts a server that presents exactly one of the pinned certificates, regardless of its fields, and
/// verifies others as usual. Self-signed certificates made with `openssl req -x509` are CA certificates,
/// which a server may not present.
pub struct Verifier {
    trusted: RwLock<Arc<Trusted>>,
    again: OnceLock<TrustSource>,
    provider: Arc<CryptoProvider>,
}

/// What a verifier accepts.
struct Trusted {
    /// Certificates that the user has chosen; empty for those of the system.
    pinned: Vec<TrustAnchor>,
    /// `None` if only fingerprints are trusted, because these sign nothing.
    usual: Option<Arc<WebPkiServerVerifier>>,
}

impl Trusted {
    fn new(pinned: Vec<TrustAnchor>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in &pinned {
            if let TrustAnchor::Certificate(der) = certificate {
                roots.add(CertificateDer::from(der.clone())).map_err(|e| invalid(&e))?;
            }
        }
        if pinned.is_empty() {
            roots.add_parsable_certificates(system_certificates());
        }
        if roots.is_empty() {
            return Ok(Self { pinned, usual: None });
        }
        let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        Ok(Self { pinned, usual: Some(usual.build().map_err(|e| invalid(&e))?) })
    }

    /// Returns why the certificate `shown` is not trusted, if it is not.
    fn distrust(&self, shown: &CertificateDer<'_>, check: &Check<'_>) -> Option<&'static str> {
        if self.pinned.iter().any(|pinned| pinned.matches(shown)) {
            return None;
        }
        let other = if self.pinned.is_empty() { UNKNOWN_ISSUER } else { "it has another fingerprint" };
        let Some(usual) = &self.usual else { return Some(other) };
        let refused =
            usual.verify_server_cert(shown, check.chain, check.name, check.ocsp, check.now).err()?;
        Some(match refused {
            rustls::Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ) => "it has expired",
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => "it is for another name",
            _ => UNKNOWN_ISSUER,
        })
    }
}

const UNKNOWN_ISSUER: &str = "no authority that this machine knows has signed it";

/// What decides about a certificate, besides the certificate.
struct Check<'a> {
    chain: &'a [CertificateDer<'a>],
    name: &'a ServerName<'a>,
    ocsp: &'a [u8],
    now: UnixTime,
}

impl Verifier {
    /// Trusts `pinned`, or the system's certificates if that is empty.
    ///
    /// # Errors
    /// `Invalid` for invalid certificates.
    pub fn new(pinned: Vec<TrustAnchor>) -> Result<Arc<Self>> {
        Trusted::new(pinned).map(Self::trusting)
    }

    /// Rejects every certificate. Saves reading the system's certificates for a client that uses plain HTTP.
    pub fn trusting_nothing() -> Arc<Self> {
        Self::trusting(Trusted { pinned: Vec::new(), usual: None })
    }

    fn trusting(trusted: Trusted) -> Arc<Self> {
        Arc::new(Self {
            trusted: RwLock::new(Arc::new(trusted)),
            again: OnceLock::new(),
            provider: provider(),
        })
    }

    /// Returns true if no certificate can be accepted, for example because the system has no CA certificates.
    pub fn trusts_nothing(&self) -> bool {
        let trusted = self.trusted.read();
        trusted.pinned.is_empty() && trusted.usual.is_none()
    }

    /// Calls `again` for what is trusted now if a certificate is not. The first call decides.
    pub fn renew_with(&self, again: TrustSource) {
        let _ = self.again.set(again);
    }

    /// Returns what is trusted now, if it is something else than `before`.
    fn renewed(&self, before: &Trusted) -> Option<Trusted> {
        let pinned = self.again.get()?()?;
        if pinned == before.pinned { None } else { Trusted::new(pinned).ok() }
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let check = Check { chain, name, ocsp, now };
        let trusted = self.trusted.read().clone();
        let Some(why) = trusted.distrust(shown, &check) else { return Ok(ServerCertVerified::assertion()) };
        if let Some(renewed) = self.renewed(&trusted)
            && renewed.distrust(shown, &check).is_none()
        {
            *self.trusted.write() = Arc::new(renewed);
            return Ok(ServerCertVerified::assertion());
        }
        let distrusted = DistrustedCertificate { fingerprint: Sha256::digest(shown).into(), why };
        Err(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(distrusted)))))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
