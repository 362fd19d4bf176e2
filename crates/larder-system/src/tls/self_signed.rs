//! Generates a self-signed certificate for getting started. Clients trust it by its fingerprint.
//!
//! See `docs/decisions/0455-self-signed-certificates.md`.

use super::TlsFiles;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

/// The name of the certificate file in the data directory.
pub const CERT_FILE: &str = "tls-cert.pem";
/// The name of the private key file in the data directory.
pub const KEY_FILE: &str = "tls-key.pem";
/// Addresses that are reserved for documentation, and are therefore outside any local network. See
/// RFC 5737 and RFC 3849.
pub const EXTERNAL_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the certificate files in the data directory, generating them if they do not exist. The
/// certificate covers the host names and addresses in `extra_names`, the loopback names and this
/// machine's own addresses.
pub fn load_or_generate(data_dir: &Path, extra_names: Vec<String>) -> Result<TlsFiles> {
    load_or_store(data_dir, [CERT_FILE, KEY_FILE], || generate(extra_names))
}

/// Like [`load_or_generate`], for a device's peer listener. Peers pin the certificate, so it has no
/// names, which would reveal the addresses of the network where it was generated.
pub fn load_or_generate_for_peers(data_dir: &Path) -> Result<TlsFiles> {
    load_or_store(data_dir, ["peer-cert.pem", "peer-key.pem"], || {
        sign(Vec::new()).map_err(signing_error)
    })
}

fn load_or_store(
    data_dir: &Path,
    [cert_file, key_file]: [&str; 2],
    generate: impl FnOnce() -> Result<NewCertificate>,
) -> Result<TlsFiles> {
    let [cert, key] = [cert_file, key_file].map(|name| data_dir.join(name));
    if !cert.exists() {
        let generated = generate()?;
        let folder = Disk::new(data_dir.to_owned(), None);
        folder.replace(key_file, generated.key.as_bytes())?;
        // Write the certificate last, so that a crash cannot leave it without its key.
        folder.replace(cert_file, generated.cert.as_bytes())?;
    }
    let origin = || "--tls-self-signed".to_owned();
    Ok(TlsFiles {
        cert,
        key,
        cert_setting: origin(),
        key_setting: origin(),
    })
}

/// A certificate and its key, in PEM.
pub struct NewCertificate {
    /// The certificate, in PEM.
    pub cert: String,
    /// The private key, in PEM.
    pub key: String,
}

/// Generates a certificate for the host names and addresses in `extra_names`, the loopback names
/// and this machine's own addresses.
///
/// # Errors
/// `Internal` if certificate generation fails.
pub fn generate(extra_names: Vec<String>) -> Result<NewCertificate> {
    let loopback = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut names = [extra_names, loopback.to_vec(), source_addresses()].concat();
    names.retain(|name| !name.is_empty() && name.is_ascii());
    names.sort();
    names.dedup();
    sign(names).map_err(signing_error)
}

fn signing_error(error: rcgen::Error) -> Error {
    Error::internal("cannot generate a certificate").with_source(error)
}

fn sign(names: Vec<String>) -> std::result::Result<NewCertificate, rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Larder");
    // Some clients require this in a server certificate.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let cert = params.self_signed(&key)?;
    Ok(NewCertificate {
        cert: cert.pem(),
        key: key.serialize_pem(),
    })
}

/// Returns this machine's source addresses for outbound traffic.
fn source_addresses() -> Vec<String> {
    // Nothing is sent, so the port does not matter.
    let any_port = 9;
    let own = EXTERNAL_ADDRESSES
        .into_iter()
        .filter_map(|outside| source_address((outside, any_port).into()));
    own.map(|address| address.to_string()).collect()
}

/// Returns the source address that this machine would use to reach `destination`. No packets are
/// sent.
pub fn source_address(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::super::Tls;
    use super::*;

    #[test]
    fn certificate_is_generated_once() {
        let data_dir = tempfile::tempdir().expect("the temporary folder is created");
        let load = |name: &str| {
            let tls_files = load_or_generate(data_dir.path(), vec![name.to_owned()])
                .expect("the files are there");
            Tls::load(tls_files)
                .expect("the certificate and the key are valid")
                .fingerprint()
        };
        let first = load("box");
        assert_eq!(first.len(), "sha256:".len() + 64, "{first}");
        assert_eq!(load("other"), first);
        std::fs::remove_file(data_dir.path().join(CERT_FILE)).expect("the certificate is removed");
        assert_ne!(load("box"), first);
    }
}
