//! Gives an account to the logins that have none, which all releases before 0.1.0 wrote.

use super::{entries, io_error, unless_full};
use crate::account_ids::{self, Claimant};
use crate::credentials::{RegisteredServer, account_hash, parse_server_url};
use larder_core::Result;
use larder_system::directory_format::{Age, LOGINS};
use larder_system::paths::logins_directory;
use serde::Deserialize;
use std::fs::{self, File};
use std::path::Path;

/// A login without an account.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EarlierLogin {
    url: String,
    #[serde(default)]
    later_urls: Vec<String>,
    user: String,
    device: String,
    #[serde(default)]
    device_id: String,
    token: String,
    ca: Option<String>,
    #[serde(default)]
    insecure_http: bool,
}

/// Converts all of this user's logins.
pub(super) fn migrate() -> Result<()> {
    let Some(dir) = logins_directory().filter(|dir| dir.exists()) else {
        return Ok(());
    };
    if LOGINS.check(&dir)? == Age::Current {
        return Ok(());
    }

    for path in entries(&dir) {
        if path
            .extension()
            .is_some_and(|extension| extension == "json")
        {
            convert(&path)?;
        }
    }
    unless_full(LOGINS.record(&dir))
}

/// Returns the ID of the login that owns the state which was stored under `url`. If nobody is
/// logged in there, the next login inherits the state, as it did in the release that stored it.
pub(super) fn account_at(url: &str) -> Result<String> {
    let first_url = RegisteredServer::first_url(url);
    let mut logins = RegisteredServer::all().into_iter();
    match logins.find(|login| login.url == first_url) {
        Some(login) => Ok(login.account),
        None => account_ids::presume(url, None),
    }
}

fn convert(path: &Path) -> Result<()> {
    let bytes = fs::read(path).map_err(io_error(path))?;
    // Any other file is up to date, or is reported as damaged when its server is used.
    let Ok(earlier) = serde_json::from_slice::<EarlierLogin>(&bytes) else {
        return Ok(());
    };
    // The file's time orders the logins.
    let logged_in_at = fs::metadata(path).and_then(|file| file.modified());
    let logged_in_at = logged_in_at.map_err(io_error(path))?;

    let mut login = RegisteredServer {
        url: earlier.url,
        later_urls: earlier.later_urls,
        account: String::new(),
        user: earlier.user,
        device: earlier.device,
        device_id: earlier.device_id,
        token: earlier.token,
        ca: earlier.ca,
        insecure_http: earlier.insecure_http,
    };
    let drive = login.saved_drive();
    login.account = if drive.account.is_empty() {
        let claimant = Claimant {
            user: login.user.clone(),
            ca: login.ca.clone(),
        };
        account_ids::presume(&login.url, Some(claimant))?
    } else {
        account_hash(&drive)
    };

    // The first release kept a URL as it was typed, and commands look for its normal form.
    if let Ok(normal) = parse_server_url(login.address())
        && normal != login.address()
    {
        login.add_address(&normal);
    }

    login.save(path)?;
    let restored = File::open(path).and_then(|file| file.set_modified(logged_in_at));
    restored.map_err(io_error(path))
}
