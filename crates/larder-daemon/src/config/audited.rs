//! The settings of a server that decide who can use it and how much. The audit log names those that have
//! changed since the last start.

use super::StoreSettings;
use super::server::ServerSettings;
use larder_core::DAY_NS;
use larder_http::tls::CertificateSource;
use std::collections::BTreeMap;

/// Returns the values of these settings, by their names in the configuration file. None is a secret.
pub fn recorded(store: &StoreSettings, server: &ServerSettings) -> BTreeMap<&'static str, String> {
    let provider = server.provider.as_ref();
    let source = server.certificate.as_ref();
    let files = source.and_then(|source| match source {
        CertificateSource::Files(files) => Some(files),
        CertificateSource::SelfSigned | CertificateSource::Acme(_) => None,
    });
    let acme = source.and_then(|source| match source {
        CertificateSource::Acme(acme) => Some(acme),
        CertificateSource::SelfSigned | CertificateSource::Files(_) => None,
    });
    BTreeMap::from([
        ("listen", server.listen.to_string()),
        ("tls-cert", text(files.map(|files| files.cert.display()))),
        ("tls-key", text(files.map(|files| files.key.display()))),
        ("tls-self-signed", matches!(source, Some(CertificateSource::SelfSigned)).to_string()),
        ("tls-acme", text(acme.map(|acme| acme.domains.join(" ")))),
        ("tls-acme-directory", text(acme.map(|acme| &acme.directory))),
        ("trusted-proxy", format!("{:?}", server.proxies)),
        ("public-url", text(server.public_url.as_ref())),
        ("oidc-issuer", text(provider.map(|provider| provider.issuer.as_str()))),
        ("oidc-client-id", text(provider.map(|provider| provider.client_id.as_str()))),
        ("oidc-link-by-email", text(provider.map(|provider| provider.links_by_email))),
        ("oidc-sign-up", text(provider.map(|provider| provider.allows_sign_up))),
        ("limit-down", text(server.limits.down.as_ref())),
        ("limit-up", text(server.limits.up.as_ref())),
        ("requests-per-user", server.requests_per_user.to_string()),
        ("client-timeout", server.client_timeout.as_secs().to_string()),
        ("upload-chunk-size", server.uploads.piece_bytes.to_string()),
        ("uploads-per-user", server.uploads.per_user.to_string()),
        ("upload-days", server.uploads.kept_days.to_string()),
        ("room-transfers", server.rooms.room_transfers.to_string()),
        ("room-user-transfers", server.rooms.user_transfers.to_string()),
        ("room-bandwidth", text(server.rooms.bandwidth)),
        ("room-file-max", text(server.rooms.file_max_bytes)),
        ("room-types", server.rooms.types.to_string()),
        ("history-days", (store.history_ns / DAY_NS).to_string()),
        ("audit-days", (store.audit_ns / DAY_NS).to_string()),
    ])
}

/// Returns the text of a value, which is empty for a setting that is not set.
fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}
