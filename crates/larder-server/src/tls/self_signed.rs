//! Makes a certificate that no authority has signed, for a first try. Clients trust it by its fingerprint.
//!
//! See `docs/decisions/0455-servers-make-certificates-and-users-confirm-them.md`.

use super::TlsFiles;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

/// The certificate in the data directory.
pub const CERT: &str = "tls-cert.pem";
/// Its private key.
pub const KEY: &str = "tls-key.pem";
/// Addresses outside of every local network. Sources: RFC 5737 and RFC 3849.
pub const OUTSIDE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the files of the certificate in the data directory. The first call makes it, for the host names
/// and addresses in `known`, and for those of every machine.
pub fn files(data: &Path, known: Vec<String>) -> Result<TlsFiles> {
    let [cert, key] = [CERT, KEY].map(|name| data.join(name));
    if !cert.exists() {
        let made = make(known)?;
        let folder = Disk::new(data.to_owned(), None);
        folder.replace(KEY, made.key.as_bytes())?;
        // Last, so that no crash leaves it without its key.
        folder.replace(CERT, made.cert.as_bytes())?;
    }
    let origin = || "--tls-self-signed".to_owned();
    Ok(TlsFiles { cert, key, cert_origin: origin(), key_origin: origin() })
}

/// A certificate and its key, in PEM.
pub(crate) struct NewCertificate {
    pub cert: String,
    pub key: String,
}

/// Makes a certificate for the host names and addresses in `known`, and for those of every machine.
///
/// # Errors
/// `Internal` if the library for certificates fails.
pub(crate) fn make(known: Vec<String>) -> Result<NewCertificate> {
    sign(known).map_err(|e| Error::internal("cannot make a certificate").with_source(e))
}

fn sign(known: Vec<String>) -> std::result::Result<NewCertificate, rcgen::Error> {
    let loopback = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut names = [known, loopback.to_vec(), own_addresses()].concat();
    names.retain(|name| !name.is_empty() && name.is_ascii());
    names.sort();
    names.dedup();
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Larder");
    // Some clients require this of the certificate of a server.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let cert = params.self_signed(&key)?;
    Ok(NewCertificate { cert: cert.pem(), key: key.serialize_pem() })
}

/// Returns the addresses from which this machine reaches others.
fn own_addresses() -> Vec<String> {
    let own = OUTSIDE.into_iter().filter_map(|outside| own_address((outside, 9).into()));
    own.map(|address| address.to_string()).collect()
}

/// Returns the address from which this machine reaches `other`. That sends nothing.
pub fn own_address(other: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::super::Tls;
    use super::*;

    #[test]
    fn a_certificate_is_made_once() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let load = |name: &str| {
            let files = files(data.path(), vec![name.to_owned()]).expect("the files are there");
            Tls::load(files).expect("the certificate and the key are valid").fingerprint()
        };
        let first = load("box");
        assert_eq!(first.len(), "sha256:".len() + 64, "{first}");
        assert_eq!(load("other"), first);
        std::fs::remove_file(data.path().join(CERT)).expect("the certificate is removed");
        assert_ne!(load("box"), first);
    }
}
