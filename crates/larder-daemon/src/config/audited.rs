//! The server settings that control access and resource limits. The audit log records which of them
//! changed since the previous start.

use super::StoreSettings;
use super::server::ServerSettings;
use larder_core::DAY_NS;
use larder_server::tls::CertificateSource;
use std::collections::BTreeMap;

/// Returns the audited settings, keyed by their names in the configuration file. None of the values
/// is secret. Their digests are stored, so a value whose spelling changes needs a migration.
pub fn audited_settings(
    store: &StoreSettings,
    server: &ServerSettings,
) -> BTreeMap<&'static str, String> {
    let provider = server.provider.as_ref();
    let source = server.certificate.as_ref();
    let (files, acme) = match source {
        Some(CertificateSource::Files(files)) => (Some(files), None),
        Some(CertificateSource::Acme(acme)) => (None, Some(acme)),
        Some(CertificateSource::SelfSigned) | None => (None, None),
    };

    BTreeMap::from([
        ("listen", server.listen.to_string()),
        (
            "tls-cert",
            text_or_empty(files.map(|files| files.cert.display())),
        ),
        (
            "tls-key",
            text_or_empty(files.map(|files| files.key.display())),
        ),
        (
            "tls-self-signed",
            matches!(source, Some(CertificateSource::SelfSigned)).to_string(),
        ),
        (
            "tls-acme",
            text_or_empty(acme.map(|acme| acme.domains.join(" "))),
        ),
        (
            "tls-acme-directory",
            text_or_empty(acme.map(|acme| &acme.directory)),
        ),
        ("trusted-proxy", format!("{:?}", server.proxies)),
        ("public-url", text_or_empty(server.public_url.as_ref())),
        ("tunnel", server.has_tunnel.to_string()),
        (
            "oidc-issuer",
            text_or_empty(provider.map(|provider| provider.issuer.as_str())),
        ),
        (
            "oidc-client-id",
            text_or_empty(provider.map(|provider| provider.client_id.as_str())),
        ),
        (
            "oidc-link-by-email",
            text_or_empty(provider.map(|provider| provider.links_by_email)),
        ),
        (
            "oidc-sign-up",
            text_or_empty(provider.map(|provider| provider.allows_sign_up)),
        ),
        ("limit-down", text_or_empty(server.limits.down.as_ref())),
        ("limit-up", text_or_empty(server.limits.up.as_ref())),
        ("requests-per-user", server.requests_per_user.to_string()),
        (
            "client-timeout",
            server.client_timeout.as_secs().to_string(),
        ),
        ("upload-chunk-size", server.uploads.part_bytes.to_string()),
        (
            "uploads-per-user",
            server.uploads.max_active_per_user.to_string(),
        ),
        ("upload-days", server.uploads.retention_days.to_string()),
        (
            "admin-only-schedules",
            server.admin_only_schedules.to_string(),
        ),
        (
            "require-second-factor",
            server.require_second_factor.to_string(),
        ),
        ("room-transfers", server.rooms.room_transfers.to_string()),
        (
            "room-user-transfers",
            server.rooms.user_transfers.to_string(),
        ),
        ("room-bandwidth", text_or_empty(server.rooms.bandwidth)),
        ("room-file-max", text_or_empty(server.rooms.max_file_bytes)),
        ("room-types", server.rooms.types.to_string()),
        ("notify", text_or_empty(server.notify.as_ref())),
        ("history-days", (store.history_ns / DAY_NS).to_string()),
        ("audit-days", (store.audit_ns / DAY_NS).to_string()),
    ])
}

/// Formats a value, using the empty string for an unset setting.
fn text_or_empty(value: Option<impl ToString>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}
