//! Adapts `rustls` for `tokio-postgres`, with channel binding for SCRAM. `tokio-postgres-rustls`
//! provides this too, but pulls in a complete X.509 parser to read one field.
//!
//! `tokio-postgres` sends the password in plain text to any server that asks for it, and has no
//! option against that. This module therefore negotiates TLS itself, so that unencrypted
//! connections also pass through [`Stream`], which refuses to send the password to a server whose
//! certificate was not verified.

use super::tls::TlsMode;
use super::url::PostgresUrl;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::ServerName;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;

/// Asks whether the server supports TLS. Source: the PostgreSQL documentation, "Message Formats".
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Starts TLS on connections to a database, as far as `sslmode` asks for it.
#[derive(Clone)]
pub(super) struct Connector {
    tls: TlsConnector,
    ssl_mode: SslMode,
    /// The `PasswordMessage` with the password in plain text, if the server must not get it.
    forbidden_message: Option<Arc<[u8]>>,
}

/// The TLS handshake with one host.
pub(super) struct Handshake {
    connector: Connector,
    host: String,
}

/// A connection, with or without TLS.
pub(super) struct Stream {
    transport: Box<dyn Transport>,
    certificate_hash: Option<Vec<u8>>,
    forbidden_message: Option<Arc<[u8]>>,
}

trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// The error for an unverified server that asks for the password in plain text.
#[derive(Debug)]
pub(super) struct PlainPassword;

impl fmt::Display for PlainPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the database asks for the password in plain text, but its certificate is not verified",
        )
    }
}

impl std::error::Error for PlainPassword {}

impl Connector {
    pub(super) fn new(url: &PostgresUrl) -> larder_core::Result<Self> {
        let password = match url.tls {
            TlsMode::Unverified => url.hosts[0].get_password(),
            _ => None,
        };
        let forbidden_message = password.map(|password| {
            // The length includes its own four bytes and the final NUL.
            let length = 4 + password.len() as u32 + 1;
            [b"p", &length.to_be_bytes()[..], password, b"\0"]
                .concat()
                .into()
        });

        Ok(Self {
            tls: Arc::new(url.tls.client_config()?).into(),
            ssl_mode: url.ssl_mode,
            forbidden_message,
        })
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = !;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, !> {
        // This is also called for connections without TLS, so the name is only checked in the
        // handshake.
        Ok(Handshake {
            connector: self.clone(),
            host: host.to_owned(),
        })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn connect(self, mut socket: Socket) -> Self::Future {
        let Connector {
            tls,
            ssl_mode,
            forbidden_message,
        } = self.connector;

        Box::pin(async move {
            if ssl_mode != SslMode::Disable {
                socket.write_all(&SSL_REQUEST).await?;
                let supports_tls = socket.read_u8().await? == b'S';
                if supports_tls {
                    let name = ServerName::try_from(self.host).map_err(io::Error::other)?;
                    let encrypted = tls.connect(name, socket).await?;
                    let (_, session) = encrypted.get_ref();
                    let chain = session.peer_certificates();
                    let certificate_hash = chain.and_then(|chain| end_point_hash(chain.first()?));
                    return Ok(Stream {
                        transport: Box::new(encrypted),
                        certificate_hash,
                        forbidden_message,
                    });
                }
                if ssl_mode != SslMode::Prefer {
                    return Err(io::Error::other("the server does not support TLS"));
                }
            }

            Ok(Stream {
                transport: Box::new(socket),
                certificate_hash: None,
                forbidden_message,
            })
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        self.certificate_hash
            .clone()
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// Hashes a certificate with the hash function of its signature, or with SHA-256 in place of SHA-1.
/// Returns `None` for other signatures, such as Ed25519. Source: RFC 5929 § 4.1.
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

/// Returns the content of the first DER value in `bytes`, and the bytes after it. Source: X.690
/// § 8.1.
fn split_der(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // After the tag comes a length below 0x80, or 0x80 plus the number of length bytes that follow.
    match bytes {
        [_, length @ 0..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => {
            rest.split_at_checked((*length).into())
        }
        [_, 0x82, high, low, rest @ ..] => {
            rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())
        }
        _ => None,
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // During authentication, each message is flushed on its own, so it begins a write.
        if self
            .forbidden_message
            .as_ref()
            .is_some_and(|message| bytes.starts_with(message))
        {
            return Poll::Ready(Err(io::Error::other(PlainPassword)));
        }
        Pin::new(&mut self.transport).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    };

    /// Returns the skeleton of a certificate with the RSA signature algorithm
    /// 1.2.840.113549.1.1.`last`.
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
            CertificateParams::default()
                .self_signed(&key)
                .expect("the certificate is signed")
                .der()
                .to_vec()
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
