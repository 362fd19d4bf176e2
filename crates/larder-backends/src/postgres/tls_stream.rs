//! Adapts `rustls` for `tokio-postgres`, with channel binding for SCRAM.
//!
//! `tokio-postgres-rustls` provides this too, but pulls in a complete X.509 parser to read one field.

use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;

/// Starts TLS on connections to a database.
#[derive(Clone)]
pub(super) struct Connector(TlsConnector);

/// The TLS handshake with one host.
pub(super) struct Handshake {
    tls: TlsConnector,
    host: String,
}

/// An encrypted connection.
pub(super) struct Stream(tokio_rustls::client::TlsStream<Socket>);

impl Connector {
    pub(super) fn new(config: ClientConfig) -> Self {
        Self(Arc::new(config).into())
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Infallible> {
        // This is also called for connections without TLS, so the name is only checked in the handshake.
        Ok(Handshake { tls: self.0.clone(), host: host.to_owned() })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let name = ServerName::try_from(self.host).map_err(io::Error::other)?;
            self.tls.connect(name, socket).await.map(Stream)
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        let (_, session) = self.0.get_ref();
        let hash = session.peer_certificates().and_then(|chain| end_point_hash(chain.first()?));
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// Hashes a certificate with the hash function of its signature, or with SHA-256 in place of SHA-1. Returns
/// `None` for other signatures, such as Ed25519. Source: RFC 5929 § 4.1.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    // RFC 5280 § 4.1: the signature algorithm follows the signed part, and starts with its OID.
    let (fields, _) = split_der(certificate)?;
    let (_, after_signed_part) = split_der(fields)?;
    let (algorithm, _) = split_der(after_signed_part)?;
    let (oid, _) = split_der(algorithm)?;
    let hash = match oid {
        // RSA: 1.2.840.113549.1.1.x (RFC 4055 § 5).
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5 | 11] => &SHA256,
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 12] => &SHA384,
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 13] => &SHA512,
        // ECDSA: 1.2.840.10045.4.3.x (RFC 5758 § 3.2).
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2] => &SHA256,
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3] => &SHA384,
        [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4] => &SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

/// Returns the content of the first DER value in `bytes`, and the bytes after it. Source: X.690 § 8.1.
fn split_der(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [_, length @ 0..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => {
            rest.split_at_checked((*length).into())
        }
        [_, 0x82, high, low, rest @ ..] => rest.split_at_checked(u16::from_be_bytes([*high, *low]).into()),
        _ => None,
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

    /// Returns the skeleton of a certificate with the RSA signature algorithm 1.2.840.113549.1.1.`last`.
    fn rsa_certificate(last: u8) -> Vec<u8> {
        [
            &b"\x30\x13\x30\x00\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01"[..],
            &[last],
            b"\x05\x00\x03\x00",
        ]
        .concat()
    }

    #[test]
    fn channel_binding_uses_the_hash_of_the_signature() {
        let signed = |algorithm| {
            let key = KeyPair::generate_for(algorithm).expect("the key is generated");
            CertificateParams::default().self_signed(&key).expect("the certificate is signed").der().to_vec()
        };
        for (certificate, hash) in [
            (signed(&PKCS_ECDSA_P256_SHA256), Some(&SHA256)),
            (signed(&PKCS_ECDSA_P384_SHA384), Some(&SHA384)),
            (signed(&PKCS_ED25519), None),
            (rsa_certificate(5), Some(&SHA256)),
            (rsa_certificate(11), Some(&SHA256)),
            (rsa_certificate(12), Some(&SHA384)),
            (rsa_certificate(13), Some(&SHA512)),
        ] {
            let expected = hash.map(|hash| digest::digest(hash, &certificate).as_ref().to_vec());
            assert_eq!(end_point_hash(&certificate), expected);
        }
    }

    #[test]
    fn fuzzed_certificates_never_panic() {
        larder_testkit::fuzz(&[rsa_certificate(11)], end_point_hash);
    }
}
