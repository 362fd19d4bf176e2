//! TLS configuration: which server certificates are trusted.

use larder_core::{Error, Result};
use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, InvalidMessage,
    OtherError, RootCertStore, SignatureScheme, WantsVerifier,
};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// A trust anchor that the user has chosen instead of the system's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustAnchor {
    /// A DER-encoded server certificate or CA certificate.
    Certificate(Vec<u8>),
    /// The SHA-256 fingerprint of a server certificate.
    Fingerprint([u8; 32]),
}

impl TrustAnchor {
    /// Returns true if this anchor pins exactly the certificate `presented`.
    fn matches(&self, presented: &CertificateDer<'_>) -> bool {
        match self {
            Self::Certificate(der) => der[..] == presented[..],
            Self::Fingerprint(hash) => Sha256::digest(presented)[..] == hash[..],
        }
    }
}

/// Builds a TLS client configuration that trusts `pinned`, or the system's certificates if `pinned`
/// is empty.
///
/// # Errors
/// `Invalid` if a certificate is invalid.
pub fn tls_config(pinned: Vec<TrustAnchor>) -> Result<ClientConfig> {
    config_with(Verifier::new(pinned)?)
}

/// Builds a TLS client configuration that verifies certificates with `verifier`.
pub(super) fn config_with(verifier: Arc<Verifier>) -> Result<ClientConfig> {
    Ok(tls_builder()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

/// Returns a configuration builder with the TLS versions and algorithms used for all outbound
/// connections. The caller adds the certificate verification.
///
/// # Errors
/// `Internal` if the crypto provider does not support these versions.
pub fn tls_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.map_err(|error| Error::internal("failed to set up TLS").with_source(error))
}

/// Reads the CA certificates that the system trusts, or those in `SSL_CERT_FILE`.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes"
    )]
    Arc::new(rustls::crypto::ring::default_provider())
}

fn invalid_certificate(error: &dyn std::error::Error) -> Error {
    Error::invalid("invalid trusted certificate").with_source(error.to_string())
}

/// The error for a server certificate that failed verification.
#[derive(Clone, Debug)]
pub struct UntrustedCertificate {
    /// The certificate's SHA-256 fingerprint.
    pub fingerprint: [u8; 32],
    reason: &'static str,
}

impl UntrustedCertificate {
    /// Returns the untrusted certificate that caused `error`, if any.
    pub fn from_error(error: &Error) -> Option<&Self> {
        causes(error).find_map(|cause| cause.downcast_ref())
    }

    /// Returns the untrusted certificate that caused a connection error, if the error's source
    /// chain contains a rustls verification failure.
    pub fn from_transport_error<'a>(
        error: &'a (dyn std::error::Error + 'static),
    ) -> Option<&'a Self> {
        causes(error).find_map(|cause| match cause.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(reason))) => {
                reason.downcast_ref()
            }
            _ => None,
        })
    }
}

impl std::error::Error for UntrustedCertificate {}

impl fmt::Display for UntrustedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason)
    }
}

/// Returns true if the cause of `error` is a server that does not speak TLS.
pub fn is_not_tls(error: &(dyn std::error::Error + 'static)) -> bool {
    let not_tls = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
    causes(error).any(|cause| cause.downcast_ref() == Some(&not_tls))
}

/// Returns true if the cause of `error` is a response that is not HTTP, such as a TLS alert.
pub fn is_not_http(error: &(dyn std::error::Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<hyper::Error>())
        .any(hyper::Error::is_parse)
}

/// Iterates over an error and its chain of causes.
fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| {
        // An I/O error's `source` method skips the error that it wraps, so check for a wrapped
        // error first.
        let inner = error
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::get_ref);
        match inner {
            Some(inner) => Some(inner as &(dyn std::error::Error + 'static)),
            None => error.source(),
        }
    })
}

/// A callback that reloads the user's trust anchors, which may have changed after a new login.
pub type TrustSource = Box<dyn Fn() -> Option<Vec<TrustAnchor>> + Send + Sync>;

/// Trust that applies to one host only, in addition to the user's trust anchors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostTrust {
    /// A host name or IP address, without a port.
    pub host: String,
    /// The anchors to trust for that host, or an empty list for the system's certificates.
    pub anchors: Vec<TrustAnchor>,
}

/// Verifies server certificates.
///
/// A certificate that exactly matches a pinned one is accepted regardless of its fields; any other
/// goes through normal WebPKI verification. Pinned certificates must bypass WebPKI because
/// `openssl req -x509` creates self-signed CA certificates, which WebPKI does not accept from a
/// server.
pub struct Verifier {
    trusted: RwLock<Arc<Trusted>>,
    /// See [`Verifier::set_host_trust`].
    by_host: RwLock<HashMap<ServerName<'static>, Vec<TrustAnchor>>>,
    trust_source: OnceLock<TrustSource>,
    provider: Arc<CryptoProvider>,
}

/// The trust anchors that a verifier currently uses.
struct Trusted {
    /// The anchors chosen by the user. Empty if the system's certificates are used.
    pinned: Vec<TrustAnchor>,
    /// The system's certificates, unless the user has chosen anchors. One of them may be the
    /// self-signed certificate of a server.
    system: Vec<CertificateDer<'static>>,
    /// The WebPKI verifier. `None` if there are no root certificates, for example because only
    /// fingerprints are pinned.
    webpki: Option<Arc<WebPkiServerVerifier>>,
}

impl Trusted {
    fn new(pinned: Vec<TrustAnchor>) -> Result<Self> {
        let system = if pinned.is_empty() {
            system_certificates()
        } else {
            Vec::new()
        };
        Self::with_system(pinned, system)
    }

    fn with_system(pinned: Vec<TrustAnchor>, system: Vec<CertificateDer<'static>>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in &pinned {
            if let TrustAnchor::Certificate(der) = certificate {
                roots
                    .add(CertificateDer::from(der.clone()))
                    .map_err(|e| invalid_certificate(&e))?;
            }
        }
        roots.add_parsable_certificates(system.iter().cloned());
        if roots.is_empty() {
            return Ok(Self {
                pinned,
                system,
                webpki: None,
            });
        }
        let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        Ok(Self {
            pinned,
            system,
            webpki: Some(webpki.build().map_err(|e| invalid_certificate(&e))?),
        })
    }

    /// Returns the reason why the certificate `presented` is not trusted, or `None` if it is
    /// trusted.
    fn rejection_reason(
        &self,
        presented: &CertificateDer<'_>,
        context: &VerifyContext<'_>,
    ) -> Option<&'static str> {
        if self.pinned.iter().any(|pinned| pinned.matches(presented)) {
            return None;
        }

        let reason_without_webpki = if self.pinned.is_empty() {
            UNKNOWN_ISSUER
        } else {
            "its fingerprint does not match"
        };
        let Some(webpki) = &self.webpki else {
            return Some(reason_without_webpki);
        };
        let verified = webpki.verify_server_cert(
            presented,
            context.chain,
            context.name,
            context.ocsp,
            context.now,
        );
        let Err(rejected) = verified else {
            return None;
        };

        // WebPKI rejects a server that presents a CA certificate, even one that the system trusts.
        // Accept such a trusted certificate here. WebPKI has already checked its validity period,
        // so only the name is left to check.
        let is_ca = matches!(
            rejected,
            rustls::Error::InvalidCertificate(CertificateError::Other(_))
        );
        if is_ca
            && self
                .system
                .iter()
                .any(|trusted| trusted[..] == presented[..])
        {
            let parsed = rustls::server::ParsedCertificate::try_from(presented);
            let has_name = parsed
                .and_then(|parsed| verify_server_name(&parsed, context.name))
                .is_ok();
            return if has_name { None } else { Some(WRONG_NAME) };
        }

        Some(match rejected {
            rustls::Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ) => "it has expired",
            rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => WRONG_NAME,
            _ => UNKNOWN_ISSUER,
        })
    }
}

const UNKNOWN_ISSUER: &str = "it is not signed by a CA that this machine trusts";
const WRONG_NAME: &str = "it was issued for a different name";

/// The inputs to certificate verification, other than the certificate itself.
struct VerifyContext<'a> {
    chain: &'a [CertificateDer<'a>],
    name: &'a ServerName<'a>,
    ocsp: &'a [u8],
    now: UnixTime,
}

impl Verifier {
    /// Creates a verifier that trusts `pinned`, or the system's certificates if `pinned` is empty.
    ///
    /// # Errors
    /// `Invalid` if a certificate is invalid.
    pub fn new(pinned: Vec<TrustAnchor>) -> Result<Arc<Self>> {
        Trusted::new(pinned).map(Self::trusting)
    }

    /// Creates a verifier that rejects every certificate. This avoids loading the system's
    /// certificates for a client that only uses plain HTTP.
    pub fn trusting_nothing() -> Arc<Self> {
        Self::trusting(Trusted {
            pinned: Vec::new(),
            system: Vec::new(),
            webpki: None,
        })
    }

    fn trusting(trusted: Trusted) -> Arc<Self> {
        Arc::new(Self {
            trusted: RwLock::new(Arc::new(trusted)),
            by_host: RwLock::default(),
            trust_source: OnceLock::new(),
            provider: provider(),
        })
    }

    /// Returns true if no certificate can be accepted, for example because the system has no CA
    /// certificates.
    pub fn trusts_nothing(&self) -> bool {
        let trusted = self.trusted.read();
        trusted.pinned.is_empty() && trusted.webpki.is_none()
    }

    /// Registers `trust_source` as the callback that reloads the trust anchors when a certificate
    /// fails verification. Only the first registration takes effect.
    pub fn set_trust_source(&self, trust_source: TrustSource) {
        let _ = self.trust_source.set(trust_source);
    }

    /// Replaces the trust that applies to single hosts. Invalid host names are ignored.
    pub fn set_host_trust(&self, hosts: Vec<HostTrust>) {
        let entry = |HostTrust { host, anchors }| {
            let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
            Some((name.ok()?, anchors))
        };
        *self.by_host.write() = hosts.into_iter().filter_map(entry).collect();
    }

    /// Returns the additional trust for a host. The system's certificates are only read here, so
    /// that a device at home never pays for them.
    fn trusted_for(&self, name: &ServerName<'_>) -> Option<Trusted> {
        let anchors = self.by_host.read().get(&name.to_owned())?.clone();
        Trusted::new(anchors).ok()
    }

    /// Reloads the trust anchors and returns them if they differ from `before`.
    fn reload(&self, before: &Trusted) -> Option<Trusted> {
        let load_anchors = self.trust_source.get()?;
        let pinned = load_anchors()?;
        if pinned == before.pinned {
            None
        } else {
            Trusted::new(pinned).ok()
        }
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
        presented: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let context = VerifyContext {
            chain,
            name,
            ocsp,
            now,
        };
        let trusted = self.trusted.read().clone();
        let Some(reason) = trusted.rejection_reason(presented, &context) else {
            return Ok(ServerCertVerified::assertion());
        };

        if let Some(for_host) = self.trusted_for(name)
            && for_host.rejection_reason(presented, &context).is_none()
        {
            return Ok(ServerCertVerified::assertion());
        }
        if let Some(reloaded) = self.reload(&trusted)
            && reloaded.rejection_reason(presented, &context).is_none()
        {
            *self.trusted.write() = Arc::new(reloaded);
            return Ok(ServerCertVerified::assertion());
        }

        let untrusted = UntrustedCertificate {
            fingerprint: Sha256::digest(presented).into(),
            reason,
        };
        Err(rustls::Error::InvalidCertificate(CertificateError::Other(
            OtherError(Arc::new(untrusted)),
        )))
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
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
    use std::time::Duration;

    /// Returns a certificate for `box.example` that is marked as a CA, like one from
    /// `openssl req -x509`.
    fn self_signed_ca(expiry_year: i32) -> CertificateDer<'static> {
        let mut params =
            CertificateParams::new(["box.example".to_owned()]).expect("the name is valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate().expect("a key is generated");
        params
            .self_signed(&key)
            .expect("the certificate is signed")
            .der()
            .clone()
    }

    #[test]
    fn trust_for_one_host_applies_to_no_other() {
        let [pinned, other] = [2040, 2040].map(self_signed_ca);
        let anchor =
            |der: &CertificateDer<'_>| TrustAnchor::Fingerprint(Sha256::digest(der).into());
        let verifier = Verifier::new(vec![anchor(&pinned)]).expect("the anchor is valid");
        verifier.set_host_trust(vec![HostTrust {
            host: "[fd00::1]".into(),
            anchors: vec![anchor(&other)],
        }]);
        let is_trusted = |presented, host| {
            let name = ServerName::try_from(host).expect("the name is valid");
            let time = UnixTime::since_unix_epoch(Duration::ZERO);
            verifier
                .verify_server_cert(presented, &[], &name, &[], time)
                .is_ok()
        };
        assert!(is_trusted(&other, "fd00::1") && is_trusted(&pinned, "fd00::1"));
        assert!(!is_trusted(&other, "box.example"));

        verifier.set_host_trust(Vec::new());
        assert!(!is_trusted(&other, "fd00::1"));
    }

    #[test]
    fn a_self_signed_ca_certificate_must_be_trusted_current_and_for_the_host() {
        let [own, untrusted, expired] = [2040, 2040, 2020].map(self_signed_ca);
        let trusted = Trusted::with_system(Vec::new(), vec![own.clone(), expired.clone()]);
        let verifier = Verifier::trusting(trusted.expect("the certificates are valid"));
        let in_2027 = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let rejection = |presented, host| {
            let name = ServerName::try_from(host).expect("the name is valid");
            let error = verifier
                .verify_server_cert(presented, &[], &name, &[], in_2027)
                .err()?;
            Some(
                UntrustedCertificate::from_transport_error(&error)
                    .expect("there is a reason")
                    .reason,
            )
        };
        assert_eq!(rejection(&own, "box.example"), None);
        assert_eq!(rejection(&own, "other.example"), Some(WRONG_NAME));
        assert_eq!(rejection(&untrusted, "box.example"), Some(UNKNOWN_ISSUER));
        assert_eq!(rejection(&expired, "box.example"), Some("it has expired"));
    }
}
