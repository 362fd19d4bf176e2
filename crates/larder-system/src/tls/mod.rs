//! TLS with a certificate that is loaded from files and reloaded on SIGHUP. `self_signed` generates
//! a certificate. `challenges` responds to an ACME CA's validation, and `validity` reads a
//! certificate's validity period.
//!
//! The crypto provider is ring, which has much less C code to build than aws-lc-rs. It is passed
//! explicitly, so no process-wide provider is needed.

pub mod challenges;
pub mod self_signed;
pub mod validity;

use challenges::{ACME_ALPN_PROTOCOL, Certificates, Challenges};
use larder_core::{Error, Result, hex};
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use validity::Validity;

/// Paths of the certificate and the private key.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// Certificate chain.
    pub cert: PathBuf,
    /// Private key.
    pub key: PathBuf,
    /// The name of the setting to mention in errors about the certificate.
    pub cert_setting: String,
    /// The name of the setting to mention in errors about the key.
    pub key_setting: String,
}

/// The prefix of a certificate's fingerprint.
pub const FINGERPRINT_PREFIX: &str = "sha256:";

/// The certificate in use.
pub struct Tls {
    files: TlsFiles,
    current: RwLock<LoadedCertificate>,
    challenges: Arc<Challenges>,
}

struct LoadedCertificate {
    config: Arc<ServerConfig>,
    fingerprint: String,
    validity: Option<Validity>,
}

impl Tls {
    /// Loads the certificate and the key.
    ///
    /// # Errors
    /// `Invalid`, with a message that names the offending setting and file.
    pub fn load(files: TlsFiles) -> Result<Self> {
        let challenges = Arc::<Challenges>::default();
        let current = RwLock::new(read(&files, &challenges)?);
        Ok(Self {
            files,
            current,
            challenges,
        })
    }

    /// Reloads the certificate and the key. On failure, the old ones stay in use.
    ///
    /// # Errors
    /// Same as [`Tls::load`].
    pub fn reload(&self) -> Result<()> {
        let fresh = read(&self.files, &self.challenges)?;
        *self.current.write() = fresh;
        Ok(())
    }

    /// Returns the certificates that are shown to an ACME CA instead of the regular one.
    pub fn challenges(&self) -> &Challenges {
        &self.challenges
    }

    /// Returns the acceptor for new connections.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.read().config.clone())
    }

    /// Returns the certificate's SHA-256 hash in hexadecimal, prefixed with [`FINGERPRINT_PREFIX`].
    pub fn fingerprint(&self) -> String {
        self.current.read().fingerprint.clone()
    }

    /// Returns the certificate's validity period, if it could be parsed.
    pub fn validity(&self) -> Option<Validity> {
        self.current.read().validity
    }
}

/// Returns the certificates in a PEM file, which must contain at least one. `setting` is the name
/// of the setting to mention in error messages.
///
/// # Errors
/// `Invalid`, with a message that names the setting.
pub fn certificates(file: &Path, setting: &str) -> Result<Vec<CertificateDer<'static>>> {
    let path = file.display();
    let chain = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect::<std::result::Result<Vec<_>, _>>)
        .map_err(|e| Error::invalid(format!("{setting}: {path}: {e}")))?;
    if chain.is_empty() {
        return Err(Error::invalid(format!(
            "{setting}: {path} contains no certificate"
        )));
    }
    Ok(chain)
}

fn read(files: &TlsFiles, challenges: &Arc<Challenges>) -> Result<LoadedCertificate> {
    let invalid = |setting: &str, reason: String| Error::invalid(format!("{setting}: {reason}"));
    let chain = certificates(&files.cert, &files.cert_setting)?;
    let fingerprint = format!(
        "{FINGERPRINT_PREFIX}{}",
        hex::encode(&Sha256::digest(&chain[0])[..])
    );
    let validity = Validity::parse(&chain[0]);

    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|e| invalid(&files.key_setting, format!("{}: {e}", files.key.display())))?;
    #[expect(
        deprecated,
        reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let certified_key = CertifiedKey::from_der(chain, key, &provider).map_err(|e| {
        let [cert, key] = [&files.cert, &files.key].map(|file| file.display());
        invalid(&files.cert_setting, format!("{cert} and {key}: {e}"))
    })?;

    let certificates = Certificates {
        server: Arc::new(certified_key),
        challenges: challenges.clone(),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| invalid(&files.cert_setting, e.to_string()))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    config.alpn_protocols = vec![b"http/1.1".to_vec(), ACME_ALPN_PROTOCOL.to_vec()];

    Ok(LoadedCertificate {
        config: Arc::new(config),
        fingerprint,
        validity,
    })
}
