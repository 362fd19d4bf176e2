//! The settings that a process runs with, as `larder doctor --bundle` shows them to others.
//!
//! Each setting is listed here by name, so that a setting that is added later is not published by accident.
//! For settings with text, such as paths, only the fact that they are set is shown.

use super::StoreSettings;
use super::server::ServerSettings;
use larder_core::DAY_NS;
use larder_http::tls::CertificateSource;
use serde_json::{Value, json};

/// Returns the settings of a store, and of its server if there is one: numbers, booleans and fixed words.
pub fn shown(store: &StoreSettings, server: Option<&ServerSettings>) -> Value {
    json!({
        "is_encrypted": store.encryption_key.is_some(),
        "history_days": store.history_ns / DAY_NS,
        "audit_days": store.audit_ns / DAY_NS,
        "cache_bytes": store.cache_bytes,
        "cache_size_bytes": store.cache_size_bytes,
        "reader_deadline_s": store.fetching.deadline.as_secs(),
        "paused_reads_wait": store.fetching.pause_holds_readers,
        "conflicts": format!("{:?}", store.conflicts),
        "indexers": store.indexers.as_ref().map(Vec::len),
        "has_peers": store.peer_port.is_some(),
        "copy": store.copy.as_ref().map(|copy| json!({
            "numbers": copy.record.numbers,
            "is_view": copy.record.view.is_some(),
        })),
        "server": server.map(|server| json!({
            "port": server.listen.port(),
            "is_local_only": server.listen.ip().is_loopback(),
            "has_tls": server.certificate.is_some(),
            "is_self_signed": matches!(server.certificate, Some(CertificateSource::SelfSigned)),
            "has_acme": matches!(server.certificate, Some(CertificateSource::Acme(_))),
            "has_proxies": server.proxies != Default::default(),
            "has_public_url": server.public_url.is_some(),
            "has_provider": server.provider.is_some(),
            "limits_down": server.limits.down.is_some(),
            "limits_up": server.limits.up.is_some(),
            "requests_per_user": server.requests_per_user,
            "upload_chunk_bytes": server.uploads.piece_bytes,
            "uploads_per_user": server.uploads.per_user,
            "upload_days": server.uploads.kept_days,
        })),
    })
}
