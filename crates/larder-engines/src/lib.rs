//! Clients of the engines that a drive can grow on: S3 stores and PostgreSQL.

pub mod postgres;
pub mod s3;

use larder_core::{Error, Result};
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};

/// Returns the algorithms and versions of TLS for all engines. The caller adds whom it trusts.
fn tls_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>> {
    #[expect(deprecated, reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    builder.map_err(|error| Error::internal("TLS cannot be set up").with_source(error))
}
