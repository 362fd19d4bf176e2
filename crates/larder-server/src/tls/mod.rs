//! TLS with a certificate from files, which are read again on SIGHUP. `self_signed` makes one. `acme` gets
//! one from an authority and renews it, and `challenges` proves its names. `validity` reads when one ends.
//!
//! The crypto provider is ring, which has much less C code to build than aws-lc-rs. It is passed explicitly,
//! so no process-wide provider is needed.

pub mod acme;
pub(crate) mod challenges;
pub mod self_signed;
pub(crate) mod validity;

use acme::AcmeSettings;
use challenges::{Certificates, Challenges, PROTOCOL};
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

/// The source of a server's certificate.
#[derive(Clone, Debug)]
pub enum CertificateSource {
    /// From files of the operator.
    Files(TlsFiles),
    /// From the server itself.
    SelfSigned,
    /// From a certificate authority.
    Acme(AcmeSettings),
}

/// Paths of the certificate and the private key.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// Certificate chain.
    pub cert: PathBuf,
    /// Private key.
    pub key: PathBuf,
    /// Name of the setting for messages about the certificate.
    pub cert_origin: String,
    /// Name of the setting for messages about the key.
    pub key_origin: String,
}

/// The prefix of a certificate's fingerprint.
pub const FINGERPRINT: &str = "sha256:";

/// The certificate in use.
pub struct Tls {
    files: TlsFiles,
    current: RwLock<Current>,
    challenges: Arc<Challenges>,
}

struct Current {
    config: Arc<ServerConfig>,
    fingerprint: String,
    validity: Option<Validity>,
}

impl Tls {
    /// Loads the certificate and the key.
    ///
    /// # Errors
    /// `Invalid`, naming the flag, or the file and the key.
    pub fn load(files: TlsFiles) -> Result<Self> {
        let challenges = Arc::<Challenges>::default();
        let current = RwLock::new(read(&files, &challenges)?);
        Ok(Self { files, current, challenges })
    }

    /// Loads both again. After an error the old ones stay in use.
    ///
    /// # Errors
    /// Errors from [`Tls::load`].
    pub fn reload(&self) -> Result<()> {
        let fresh = read(&self.files, &self.challenges)?;
        *self.current.write() = fresh;
        Ok(())
    }

    /// Returns the acceptor for new connections.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.read().config.clone())
    }

    /// Returns [`FINGERPRINT`] and the SHA-256 hash of the certificate in hexadecimal.
    pub fn fingerprint(&self) -> String {
        self.current.read().fingerprint.clone()
    }

    /// Returns when the certificate begins and ends.
    pub fn validity(&self) -> Option<Validity> {
        self.current.read().validity
    }
}

/// Returns the certificates in a PEM file, at least one. `origin` names the setting for messages.
///
/// # Errors
/// `Invalid`, naming the setting.
pub fn certificates(file: &Path, origin: &str) -> Result<Vec<CertificateDer<'static>>> {
    let shown = file.display();
    let found = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect::<std::result::Result<Vec<_>, _>>)
        .map_err(|e| Error::invalid(format!("{origin}: {shown}: {e}")))?;
    if found.is_empty() {
        return Err(Error::invalid(format!("{origin}: {shown} contains no certificate")));
    }
    Ok(found)
}

fn read(files: &TlsFiles, challenges: &Arc<Challenges>) -> Result<Current> {
    let wrong = |origin: &str, why: String| Error::invalid(format!("{origin}: {why}"));
    let chain = certificates(&files.cert, &files.cert_origin)?;
    let fingerprint = format!("{FINGERPRINT}{}", hex::digits(&Sha256::digest(&chain[0])[..]));
    let validity = Validity::parse(&chain[0]);
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|e| wrong(&files.key_origin, format!("{}: {e}", files.key.display())))?;
    #[expect(deprecated, reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let own = CertifiedKey::from_der(chain, key, &provider).map_err(|e| {
        let [cert, key] = [&files.cert, &files.key].map(|file| file.display());
        wrong(&files.cert_origin, format!("{cert} and {key}: {e}"))
    })?;
    let certificates = Certificates { own: Arc::new(own), challenges: challenges.clone() };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| wrong(&files.cert_origin, e.to_string()))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificates));
    config.alpn_protocols = vec![b"http/1.1".to_vec(), PROTOCOL.to_vec()];
    Ok(Current { config: Arc::new(config), fingerprint, validity })
}
