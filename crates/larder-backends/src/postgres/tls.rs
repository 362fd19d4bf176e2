//! Decides which database certificates to trust. Certificates are verified only with
//! `sslmode=verify-full`, which has the same meaning as in libpq.

use larder_core::{Error, Result};
use larder_http::client::{system_certificates, tls_builder};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::PathBuf;
use std::sync::Arc;

/// How the database's certificate is verified.
#[derive(Clone)]
pub(super) enum TlsMode {
    Unverified,
    /// The certificate must be signed by a CA that the system trusts.
    System,
    /// The certificate must be signed by a CA in this PEM file.
    Roots(PathBuf),
}

impl TlsMode {
    pub(super) fn client_config(&self) -> Result<ClientConfig> {
        let config = tls_builder()?;
        let trusted = match self {
            Self::Unverified => {
                let any = Arc::new(AnyCertificate(
                    config.crypto_provider().signature_verification_algorithms,
                ));
                let config = config.dangerous().with_custom_certificate_verifier(any);
                return Ok(config.with_no_client_auth());
            }
            Self::System => system_certificates(),
            Self::Roots(file) => CertificateDer::pem_file_iter(file)
                .and_then(Iterator::collect)
                .map_err(|e| {
                    Error::invalid(format!("sslrootcert {}", file.display())).with_source(e)
                })?,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted);
        Ok(config.with_root_certificates(roots).with_no_client_auth())
    }
}

/// Accepts any certificate, as long as the server has its private key.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
