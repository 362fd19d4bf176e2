//! Remembers options in the data directory. Otherwise, a restart without `--listen` would lock out
//! every other machine, and a restart without `--notify` would silence the server.

use crate::notify::NotifyTarget;
use http::HeaderValue;
use larder_client::save_json;
use larder_core::Result;
use larder_store::log::Disk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::Path;

const LISTEN_FILE: &str = "listen.json";
const NOTIFY_FILE: &str = "notify.json";

/// The stored form of [`NotifyTarget::Url`].
#[derive(PartialEq, Serialize, Deserialize)]
struct NotifyUrl {
    url: String,
    authorization: Option<String>,
}

/// Returns the address that the server in `data` was last told to listen on.
pub fn listen(data: &Path) -> Option<SocketAddr> {
    load(data, LISTEN_FILE)
}

/// Remembers an address that the server is listening on. Port 0 is for one run only.
pub fn save_listen(data: &Path, address: SocketAddr) -> Result<()> {
    if address.port() == 0 || listen(data) == Some(address) {
        return Ok(());
    }
    save_json(&Disk::new(data.to_owned(), None), LISTEN_FILE, &address)
}

/// Returns the URL that the server in `data` was last told to notify.
pub fn notify(data: &Path) -> Option<NotifyTarget> {
    let saved: NotifyUrl = load(data, NOTIFY_FILE)?;
    let mut authorization = None;
    if let Some(text) = saved.authorization {
        let mut value = HeaderValue::try_from(text).ok()?;
        value.set_sensitive(true);
        authorization = Some(value);
    }

    let uri = saved.url.parse().ok()?;
    Some(NotifyTarget::Url { uri, authorization })
}

/// Remembers `target` if it is a URL, and otherwise forgets the last URL. A command is never
/// remembered, because opening someone else's drive must not run their code.
pub fn save_notify(data: &Path, target: Option<&NotifyTarget>) -> Result<()> {
    let url = match target {
        Some(NotifyTarget::Url { uri, authorization }) => Some(NotifyUrl {
            url: uri.to_string(),
            authorization: authorization
                .as_ref()
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()),
        }),
        Some(NotifyTarget::Command(_)) | None => None,
    };
    if load(data, NOTIFY_FILE) == url {
        return Ok(());
    }
    save_json(&Disk::new(data.to_owned(), None), NOTIFY_FILE, &url)
}

fn load<T: DeserializeOwned>(data: &Path, name: &str) -> Option<T> {
    serde_json::from_slice(&std::fs::read(data.join(name)).ok()?).ok()
}
