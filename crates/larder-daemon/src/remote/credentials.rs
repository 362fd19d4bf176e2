//! What this machine keeps of its log-ins. It authenticates as a device, with a token of its own in place of
//! a password.
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/servers/SCHEME-HOST_3APORT.json` | [`RegisteredServer`], readable by its owner only |

use super::certificates::trusted;
use crate::config::paths::{config_directory, home, log_ins};
use larder_core::{Error, Result};
use larder_http::proxy::public_url::{PublicUrl, is_this_machine};
use larder_messages::ChangedPassword;
use larder_remote::save_json;
use larder_remote::scheduled::DeviceFolders;
use larder_remote::{ApiClient, Credentials, HttpOrigin, RateLimiter};
use larder_store::log::Disk;
use larder_team::NewPassword;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A server at which this machine is registered.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisteredServer {
    /// `http(s)://host:port`, with a path for a server that has a base path.
    pub url: String,
    /// User who owns the device.
    pub user: String,
    /// Name of the device at the server.
    pub device: String,
    /// Token with which the device authenticates.
    pub token: String,
    /// Certificates to trust in place of the system's, in PEM, or the fingerprint of the only one.
    pub ca: Option<String>,
    /// True if the user allows plain HTTP, over which others can read the token and the files.
    #[serde(default)]
    pub insecure_http: bool,
}

impl RegisteredServer {
    /// Returns the path of the file with the log-in at the server with this `url`.
    pub fn path(url: &str) -> Result<PathBuf> {
        let folder = log_ins()
            .ok_or_else(|| Error::invalid("this user has no home directory to keep the token in"))?;
        Ok(folder.join(format!("{}.json", credentials_name(url))))
    }

    /// Loads the saved login at the server with this `url`.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered there; `Invalid` for plain HTTP to another machine, unless
    /// the user allowed it at the login.
    pub fn load(url: &str) -> Result<Self> {
        Self::read(&Self::path(url)?, url)
    }

    fn read(path: &Path, url: &str) -> Result<Self> {
        let bytes = std::fs::read(path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                Error::denied(format!("this machine is not a device of {url} yet: run `larder login {url}`"))
            }
            _ => Error::io(path.display().to_string(), e),
        })?;
        let wrong = || Error::corrupt(path.display().to_string());
        let server: Self = serde_json::from_slice(&bytes).map_err(|e| wrong().with_source(e))?;
        if server.url != url {
            return Err(wrong().with_source(format!("it belongs to {}, not to {url}", server.url)));
        }
        if !server.insecure_http && is_exposed(url) {
            return Err(exposed_error(url));
        }
        Ok(server)
    }

    /// Returns true if this machine is registered at the server at `url`.
    pub fn is_known(url: &str) -> bool {
        Self::path(url).is_ok_and(|path| path.exists())
    }

    /// Saves the log-in in place of an earlier one at this server.
    pub fn remember(&self) -> Result<()> {
        self.save(&Self::path(&self.url)?)
    }

    fn save(&self, path: &Path) -> Result<()> {
        let folder = path.parent().expect("a joined path has a parent");
        let name = path.file_name().and_then(|name| name.to_str()).expect("the name of the file is text");
        std::fs::create_dir_all(folder).map_err(|e| Error::io(folder.display().to_string(), e))?;
        save_json(&Disk::new(folder.to_owned(), None), name, self)
    }

    /// Changes the password of this device's user from `current`. `code` is one of the user's second factor.
    /// Returns how many of the user's devices can still log in.
    ///
    /// # Errors
    /// `Denied` if `current` is wrong, or without the code that it needs; `Invalid` for a bad new password;
    /// errors from reaching the server.
    pub fn change_password(&self, current: &str, code: Option<&str>, new: &NewPassword) -> Result<u64> {
        let connection = self.connection_with(&Credentials::Password(&self.user, current))?;
        let connection = with_code(connection, code);
        let changed: ChangedPassword = connection.call(http::Method::PUT, "/api/me/password", new)?;
        Ok(changed.devices as u64)
    }

    /// Checks that the server answers, and lets this device in.
    ///
    /// # Errors
    /// `Denied` if it does not; errors from reaching the server.
    pub fn check(&self) -> Result<()> {
        self.connection()?.json::<Value>(http::Method::GET, "/api/projects", Vec::new()).map(|_| ())
    }

    /// Returns the folders of this machine for the schedules of the server.
    pub fn folders(&self) -> Result<DeviceFolders> {
        let config = config_directory().ok_or_else(|| Error::invalid("this user has no home directory"))?;
        Ok(DeviceFolders { server: self.url.clone(), config, home: home() })
    }

    /// Deletes the saved login.
    pub fn forget(&self) -> Result<()> {
        self.end_session();
        let path = Self::path(&self.url)?;
        std::fs::remove_file(&path).map_err(|e| Error::io(path.display().to_string(), e))
    }

    /// Returns the URLs of all servers at which this machine is registered, that of the last log-in first.
    pub fn known() -> Vec<String> {
        let folder = log_ins().and_then(|folder| std::fs::read_dir(folder).ok());
        let files = folder.into_iter().flatten().flatten().map(|entry| entry.path());
        let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "json"));
        // A damaged file is reported when its server is named. Each log-in replaces the file of its server.
        let read = |path: PathBuf| {
            let server: Self = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
            Some((path.metadata().ok()?.modified().ok()?, server.url))
        };
        let mut servers: Vec<_> = files.filter_map(read).collect();
        servers.sort();
        servers.into_iter().rev().map(|(_, url)| url).collect()
    }

    /// Returns a connection with other credentials than those of this device.
    ///
    /// # Errors
    /// `Invalid` for bad certificates; errors from starting a thread.
    pub fn connection_with(&self, credentials: &Credentials<'_>) -> Result<ApiClient> {
        ApiClient::new(&self.url, credentials, trusted(self.ca.as_deref())?)
    }

    /// Returns a client for `project` that authenticates as this device.
    ///
    /// # Errors
    /// `Invalid` for bad certificates; errors from starting a thread.
    pub fn origin(&self, project: &str, pace: Arc<dyn RateLimiter>) -> Result<HttpOrigin> {
        Ok(HttpOrigin::new(self.connection()?.paced(pace), project))
    }

    /// Returns a connection that authenticates as this device, and trusts its server, also after a new login.
    ///
    /// # Errors
    /// `Invalid` for bad certificates; errors from starting a thread.
    pub fn connection(&self) -> Result<ApiClient> {
        let connection = self.connection_with(&Credentials::Token(&self.token))?;
        let url = self.url.clone();
        let token = move || Self::load(&url).ok().map(|server| server.token);
        let url = self.url.clone();
        Ok(connection
            .renewed(Box::new(token), Box::new(move || trusted(Self::load(&url).ok()?.ca.as_deref()).ok())))
    }
}

pub fn with_code(connection: ApiClient, code: Option<&str>) -> ApiClient {
    match code {
        Some(code) => connection.with_code(code),
        None => connection,
    }
}

/// Returns `http(s)://host[:port]` and the base path of a URL that contains nothing else.
///
/// # Errors
/// `Invalid` for any other URL.
pub fn server_of(url: &str) -> Result<String> {
    let wrong = |_| Error::invalid(format!("invalid address {url:?}: expected https://host:4918"));
    url.parse::<PublicUrl>().map(|url| url.to_string()).map_err(wrong)
}

/// Returns true if requests to `url` leave this machine unencrypted.
pub fn is_exposed(url: &str) -> bool {
    let Some(address) = url.strip_prefix("http://") else { return false };
    let authority = address.split('/').next().unwrap_or_default();
    let authority: Option<http::uri::Authority> = authority.parse().ok();
    !authority.is_some_and(|authority| is_this_machine(authority.host()))
}

pub fn exposed_error(url: &str) -> Error {
    Error::invalid(format!(
        "{url} is another machine and has no certificate: use https://, or log in with `larder login \
         --insecure-http {url}` to send passwords and files without encryption"
    ))
}

/// Returns the name of the file about a server, which is unique for each URL.
fn credentials_name(url: &str) -> String {
    let (scheme, address) = url.split_once("://").unwrap_or(("", url));
    let mut name = format!("{scheme}-");
    for byte in address.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' => name.push(char::from(byte)),
            byte => name.push_str(&format!("_{byte:02X}")),
        }
    }
    name
}

/// Returns a readable directory name for a server's URL. It is not unique.
pub fn file_name(url: &str) -> String {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-');
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.chars().map(|letter| if plain(letter) { letter } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_has_a_host_and_perhaps_a_base_path() {
        for (url, server) in
            [("https://host:1/", "https://host:1"), ("https://host/drive/", "https://host/drive")]
        {
            assert_eq!(server_of(url).expect(url), server);
        }
        for bad in ["host", "ftp://host", "https://user@host", "https://host/a//b", "https://", "http://h?x"]
        {
            assert!(server_of(bad).is_err(), "{bad}");
        }
        assert_eq!(file_name("https://[::1]:80"), "___1__80");
    }

    fn server(url: &str) -> RegisteredServer {
        let text = || "x".to_owned();
        RegisteredServer {
            url: url.into(),
            user: text(),
            device: text(),
            token: text(),
            ca: None,
            insecure_http: false,
        }
    }

    #[test]
    fn each_server_has_a_file_of_its_own() {
        let urls =
            ["http://h:1", "https://h:1", "https://h_1", "https://h_3A1", "https://h", "https://[::1]:1"];
        let names: std::collections::BTreeSet<String> =
            urls.iter().map(|url| credentials_name(url)).collect();
        assert_eq!(names.len(), urls.len(), "{names:?}");
        assert_eq!(credentials_name("https://[::1]:80"), "https-_5B_3A_3A1_5D_3A80");
        assert!(names.iter().all(|name| !name.contains('/')));

        let place = tempfile::tempdir().expect("the temporary folder is created");
        let path = place.path().join("h.json");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(RegisteredServer::read(&path, "https://h").expect("the token is read").url, "https://h");
        let error =
            RegisteredServer::read(&path, "https://other").expect_err("the file belongs to another server");
        assert_eq!(error.kind(), larder_core::ErrorKind::Corrupt);
    }

    #[test]
    fn a_token_file_is_private_even_if_one_was_left_behind() {
        use std::os::unix::fs::PermissionsExt;
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let path = place.path().join("h.json");
        let next = place.path().join("h.json.new");
        let mode =
            |file: &Path| std::fs::metadata(file).expect("the file exists").permissions().mode() & 0o777;
        std::fs::write(&next, "left behind").expect("the leftover is written");
        std::fs::set_permissions(&next, PermissionsExt::from_mode(0o666)).expect("the mode is changed");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(mode(&path), 0o600);
        let other = place.path().join("other");
        std::fs::write(&other, "mine").expect("the other file is written");
        std::os::unix::fs::symlink(&other, &next).expect("the symlink is created");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(std::fs::read(&other).expect("the other file exists"), b"mine");
    }

    #[test]
    fn plain_http_to_another_machine_needs_a_flag() {
        for own in
            ["http://127.0.0.1:1", "http://127.9.9.9/a", "http://localhost:1", "http://[::1]:1", "https://h"]
        {
            assert!(!is_exposed(own), "{own}");
        }
        for open in
            ["http://h", "http://192.0.2.1:1", "http://localhost.h", "http://[::2]:1", "http://127.0.0.1.h"]
        {
            assert!(is_exposed(open), "{open}");
            let place = tempfile::tempdir().expect("the temporary folder is created");
            let path = place.path().join("h.json");
            server(open).save(&path).expect("the token is saved");
            let error =
                RegisteredServer::read(&path, open).expect_err("plain HTTP was not allowed").to_string();
            assert!(error.contains("--insecure-http"), "{error}");
            RegisteredServer { insecure_http: true, ..server(open) }.save(&path).expect("the token is saved");
            RegisteredServer::read(&path, open).expect("plain HTTP was allowed");
        }
    }
}
