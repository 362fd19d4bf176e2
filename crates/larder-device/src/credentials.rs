//! This machine's saved logins. The machine authenticates as a device, using its own token instead
//! of a password.
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/servers/SCHEME-HOST_3APORT.json` | [`RegisteredServer`], readable only by its owner |
//! | `~/.config/larder/servers/SCHEME-HOST_3APORT.drive` | what the server last said about itself ([`WireDrive`]) |
//!
//! A login is named after the first address that the user logged in at. Later logins to the same
//! account add their address. The second file is separate so that a running mount can update it
//! without ever overwriting a newer token.
//!
//! Another account may log in at the same address later, so caches and sync state belong to
//! [`RegisteredServer::id`] rather than to a URL.

use crate::account_ids;
use crate::certificates::parse_trust_anchors;
use crate::client::new_client;
use crate::state_file::not_migrated_error;
use larder_client::save_json;
use larder_client::{ApiClient, Credentials, HostTrust, HttpOrigin, RateLimiter};
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_device_proto::WireDrive;
use larder_rest_proto::ChangedPassword;
use larder_rest_proto::NewPassword;
use larder_store::log::Disk;
use larder_sync::LabelFn;
use larder_system::clock::format_day;
use larder_system::directory_format::{Age, LOGINS};
use larder_system::paths::logins_directory;
use larder_system::public_url::{PublicUrl, is_this_machine};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of later logins that are remembered, and of announced addresses that are
/// used.
const MAX_ADDRESSES: usize = 8;

/// A saved login: a server with which this machine is registered as a device.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisteredServer {
    /// The URL of the first login, which names the login on this machine even after it has
    /// stopped working: `http(s)://host:port`, plus the server's base path if it has one.
    pub url: String,
    /// The URLs of the later logins, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_urls: Vec<String>,
    /// A hash of the server's identifier for the account, or the ID under which this machine has
    /// stored the account's state before it knew that identifier.
    pub account: String,
    /// User who owns the device.
    pub user: String,
    /// The device's name on the server.
    pub device: String,
    /// The device's ID on the server, which changes if the machine logs in after a revocation.
    /// It stays empty for a device whose release did not save it. See [`Self::id_on_server`].
    pub device_id: String,
    /// Token with which the device authenticates.
    pub token: String,
    /// PEM certificates to trust instead of the system's roots, or the fingerprint of a single
    /// certificate.
    pub ca: Option<String>,
    /// True if the user allows plain HTTP, which exposes the token and the files to eavesdroppers.
    #[serde(default)]
    pub insecure_http: bool,
}

impl RegisteredServer {
    /// Returns the label for this device's conflict copies, in mounts and synced folders.
    pub(crate) fn conflict_label(&self) -> LabelFn {
        let author = format!("{} on {}", self.user, self.device).replace('/', "-");
        Arc::new(move |at| format!("conflict from {author}, {}", format_day(at)))
    }

    /// Returns the path of the file that stores the login for the server at `url`.
    ///
    /// # Errors
    /// `Invalid` without a home directory, and `Unsupported` if a newer release has saved logins.
    pub fn path(url: &str) -> Result<PathBuf> {
        let folder = logins_directory().ok_or_else(|| {
            Error::invalid("cannot save the token: this user has no home directory")
        })?;
        LOGINS.check(&folder)?;
        Ok(folder.join(format!("{}.json", login_file_stem(url))))
    }

    /// Loads the login that the user made at `url`, whether that was its first address or a later
    /// one.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered there. `Invalid` if the URL uses plain HTTP to
    /// another machine and the user did not allow that when logging in. `Unsupported` if another
    /// version of Larder saved the login.
    pub fn load(url: &str) -> Result<Self> {
        let first_url = Self::first_url(url);
        Self::read(&Self::path(&first_url)?, &first_url)
    }

    /// Returns the owner of this login's state on this machine. The ID is the same after a logout
    /// and at any address, and differs for every other user or drive.
    pub fn id(&self) -> &str {
        &self.account
    }

    /// Returns the ID under which the server lists this device.
    ///
    /// # Errors
    /// Errors from the server, which is asked if the login does not have the ID.
    pub fn id_on_server(&self) -> Result<String> {
        if self.device_id.is_empty() {
            fetch_device_id(&self.connection()?)
        } else {
            Ok(self.device_id.clone())
        }
    }

    /// Loads the login with this [ID](Self::id), which was last seen at `url`.
    ///
    /// # Errors
    /// Errors from [`RegisteredServer::load`]; `Denied` if only another account is logged in.
    pub(crate) fn load_by_id(id: &str, url: &str) -> Result<Self> {
        let found = Self::all().into_iter().find(|login| login.id() == id);
        let login = Self::load(found.as_ref().map_or(url, |login| &login.url))?;
        if login.id() != id {
            return Err(Error::denied(format!(
                "these files belong to another account than the current login to {url}"
            )));
        }
        Ok(login)
    }

    /// Loads the current login to the same account. Running processes use this, so that they never
    /// pick up the token, certificate or addresses of another account.
    pub(crate) fn reload(&self) -> Result<Self> {
        Self::load_by_id(self.id(), &self.url)
    }

    /// Returns the URL that identifies the login made at `url`. The addresses that a server has
    /// announced do not count, because it could claim those of another server.
    pub fn first_url(url: &str) -> String {
        if Self::path(url).is_ok_and(|path| path.exists()) {
            return url.to_owned();
        }
        let mut logins = Self::all().into_iter();
        let login = logins.find(|login| login.later_urls.iter().any(|later| later == url));
        login.map_or_else(|| url.to_owned(), |login| login.url)
    }

    /// Returns the URL of the latest login.
    pub fn address(&self) -> &str {
        self.later_urls.first().unwrap_or(&self.url)
    }

    /// Returns the URLs at which the server may be reachable. Only the latest login's may be plain
    /// HTTP, because nothing shows who answers at such an address now.
    pub fn addresses(&self) -> Vec<String> {
        let mut others = Vec::new();
        // The next owner of an abandoned host name can get a publicly trusted certificate for it.
        if self.ca.is_some() {
            others.extend(self.later_urls.iter().cloned());
            others.push(self.url.clone());
        }
        others.extend(self.saved_drive().addresses.into_iter().take(MAX_ADDRESSES));

        let latest = self.address().to_owned();
        let others = others.iter().filter_map(|url| parse_server_url(url).ok());
        let secure = others.filter(|url| url.starts_with("https://"));
        [latest].into_iter().chain(secure).collect()
    }

    /// Tells `client` where the server may be reachable, and whom to trust there.
    pub(crate) fn apply_addresses(&self, client: &ApiClient) {
        client.set_host_trust(host_trust(&self.saved_drive(), self.ca.is_some()));
        client.set_addresses(&self.addresses());
    }

    /// Asks the server what it says about itself, and saves the answer.
    ///
    /// # Errors
    /// Errors from [`fetch_drive`]. Through a tunnel, this fails if the tunnel has changed.
    pub(crate) fn learn_addresses(&self, client: &ApiClient) -> Result<()> {
        let ask_pinned_server = || {
            let credentials = Credentials::Token(&self.token);
            fetch_drive(&new_client(
                &client.address(),
                &credentials,
                self.ca.as_deref(),
            )?)
        };
        let drive =
            self.trusted_part(fetch_drive(client)?, self.saved_drive(), ask_pinned_server)?;
        self.reload()?.save_drive(&drive)
    }

    /// Returns what to save of an `announced` drive, which a tunnel may have forged.
    fn trusted_part(
        &self,
        mut announced: WireDrive,
        saved: WireDrive,
        ask_pinned_server: impl FnOnce() -> Result<WireDrive>,
    ) -> Result<WireDrive> {
        // Only the pinned server may name a new tunnel. Otherwise, whoever controls one tunnel for a
        // moment could send the device to another host for good.
        let is_new_tunnel = announced.tunnel.is_some() && announced.tunnel != saved.tunnel;
        if self.ca.is_some() && is_new_tunnel {
            return ask_pinned_server();
        }

        // For the same reason, a login through the tunnel keeps the first fingerprint that it has
        // learned, until the user logs in again.
        if self.ca.is_none() && saved.fingerprint.is_some() {
            announced.fingerprint = saved.fingerprint;
        }
        Ok(announced)
    }

    /// Records that the user has logged in at `url`.
    pub(crate) fn add_address(&mut self, url: &str) {
        self.later_urls.retain(|later| later != url);
        self.later_urls.insert(0, url.to_owned());
        self.later_urls.truncate(MAX_ADDRESSES);
    }

    /// Returns what the server last said about itself. It is empty if nothing is saved.
    pub fn saved_drive(&self) -> WireDrive {
        let bytes = self
            .drive_path()
            .ok()
            .and_then(|path| std::fs::read(path).ok());
        let drive = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        drive.unwrap_or_default()
    }

    /// Saves what the server says about itself, if that has changed.
    pub(crate) fn save_drive(&self, drive: &WireDrive) -> Result<()> {
        if *drive == self.saved_drive() {
            return Ok(());
        }
        let account = account_hash(drive);
        if !drive.account.is_empty() && account != self.account {
            account_ids::confirm(&self.account, &account)?;
        }
        save_private(&self.drive_path()?, drive)
    }

    fn drive_path(&self) -> Result<PathBuf> {
        Ok(Self::path(&self.url)?.with_extension("drive"))
    }

    fn read(path: &Path, url: &str) -> Result<Self> {
        let bytes = std::fs::read(path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                Error::denied(format!("not logged in to {url}: run `larder login {url}`"))
            }
            _ => Error::io(path.display().to_string(), e),
        })?;
        let corrupt = || Error::corrupt(path.display().to_string());
        let fields = serde_json::from_slice(&bytes).map_err(|e| corrupt().with_source(e))?;
        let Ok(server) = serde_json::from_value::<Self>(fields) else {
            let error = not_migrated_error(path);
            let dir = path.parent().unwrap_or(path);
            return Err(match LOGINS.check(dir)? {
                Age::Older => error,
                Age::Current => error.with_hint(format!(
                    "move the file elsewhere and run `larder login {url}`"
                )),
            });
        };

        if server.url != url {
            return Err(
                corrupt().with_source(format!("it belongs to {}, not to {url}", server.url))
            );
        }
        if !server.insecure_http && is_insecure(server.address()) {
            return Err(insecure_error(server.address()));
        }
        Ok(server)
    }

    /// Returns true if this machine is registered with the server at `url`. Also returns true if a
    /// newer release has saved the logins, so that loading the login reports that.
    pub fn is_registered(url: &str) -> bool {
        match Self::path(&Self::first_url(url)) {
            Ok(path) => path.exists(),
            Err(error) => error.kind() == ErrorKind::Unsupported,
        }
    }

    /// Saves this login, replacing any previous one for the same server.
    pub fn save_login(&self) -> Result<()> {
        self.save(&Self::path(&self.url)?)
    }

    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        save_private(path, self)
    }

    /// Changes the password of this device's user from `current` to `new_password`. `code` is a
    /// two-factor code. Returns what still gives access to the account.
    ///
    /// # Errors
    /// `Denied` if `current` is wrong or a required code is missing, `Invalid` if the new password
    /// is unacceptable, and network errors.
    pub fn change_password(
        &self,
        current: &str,
        code: Option<&str>,
        new_password: &NewPassword,
    ) -> Result<ChangedPassword> {
        let connection = self.connection_with(&Credentials::Password(&self.user, current))?;
        let connection = with_code(connection, code);
        connection.call(http::Method::PUT, "/api/me/password", new_password)
    }

    /// Checks that the server is reachable and accepts this device's token. Returns the URL that has
    /// answered.
    ///
    /// # Errors
    /// `Denied` if the token is rejected, and network errors.
    pub fn check(&self) -> Result<String> {
        let client = self.connection()?;
        client.json::<Value>(http::Method::GET, "/api/projects", Vec::new())?;
        Ok(client.address())
    }

    /// Logs out of any saved password session, and deletes the saved login.
    pub fn delete_login(&self) -> Result<()> {
        self.end_session();
        let _ = std::fs::remove_file(self.drive_path()?);
        let path = Self::path(&self.url)?;
        std::fs::remove_file(&path).map_err(|e| Error::io(path.display().to_string(), e))
    }

    /// Returns the URLs of all servers that this machine is registered with, most recent login
    /// first.
    pub fn registered_urls() -> Vec<String> {
        Self::saved().into_iter().map(|(url, _)| url).collect()
    }

    /// Returns the saved logins that this version can use, most recent first.
    pub(crate) fn all() -> Vec<Self> {
        let saved = Self::saved().into_iter();
        saved
            .filter_map(|(_, fields)| serde_json::from_value(fields).ok())
            .collect()
    }

    /// Returns the URL and the fields of each login that any version has saved, most recent first.
    fn saved() -> Vec<(String, Value)> {
        let Some(Ok(entries)) = logins_directory().map(std::fs::read_dir) else {
            return Vec::new();
        };
        let files = entries.flatten().map(|entry| entry.path());
        let files = files.filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        });
        // Skip damaged files, which are reported when their server is used. Each login replaces its
        // server's file, so the modification time is the time of the login.
        let read = |path: PathBuf| {
            let fields: Value = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
            let url = fields["url"].as_str()?.to_owned();
            Some((path.metadata().ok()?.modified().ok()?, url, fields))
        };
        let mut servers: Vec<_> = files.filter_map(read).collect();
        servers.sort_by_key(|(modified, url, _)| (*modified, url.clone()));
        servers
            .into_iter()
            .rev()
            .map(|(_, url, fields)| (url, fields))
            .collect()
    }

    /// Returns a client that uses `credentials` instead of this device's token.
    ///
    /// # Errors
    /// `Invalid` for bad certificates, and errors from spawning a thread.
    pub fn connection_with(&self, credentials: &Credentials<'_>) -> Result<ApiClient> {
        let client = new_client(self.address(), credentials, self.ca.as_deref())?;
        self.apply_addresses(&client);
        Ok(client)
    }

    /// Returns a client for `project` that authenticates as this device.
    ///
    /// # Errors
    /// `Invalid` for bad certificates, and errors from spawning a thread.
    pub fn origin(&self, project: &str, limiter: Arc<dyn RateLimiter>) -> Result<HttpOrigin> {
        let connection = self.connection()?.with_rate_limiter(limiter);
        Ok(HttpOrigin::new(connection, project))
    }

    /// Returns a client that authenticates as this device. If the user logs in again, the client
    /// picks up the new token and trusted certificates.
    ///
    /// # Errors
    /// `Invalid` for bad certificates, and errors from spawning a thread.
    pub fn connection(&self) -> Result<ApiClient> {
        let connection = self.connection_with(&Credentials::Token(&self.token))?;
        Ok(self.with_renewal(connection, |_| true))
    }

    /// Like [`RegisteredServer::connection`], for a client that has changes waiting. It shares the
    /// connections of `client`, and picks up a new login only if `accept_device` returns true for
    /// its device ID.
    pub fn guarded_sibling(
        &self,
        client: &ApiClient,
        accept_device: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> ApiClient {
        let sibling = client.sibling(&Credentials::Token(&self.token));
        self.with_renewal(sibling, accept_device)
    }

    fn with_renewal(
        &self,
        connection: ApiClient,
        accept_device: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> ApiClient {
        let login = self.clone();
        let reload_token = move || {
            let server = login.reload().ok()?;
            let is_accepted = accept_device(&server.device_id);
            is_accepted.then_some(server.token)
        };
        let login = self.clone();
        let reload_trust_anchors = move || {
            let server = login.reload().ok()?;
            parse_trust_anchors(server.ca.as_deref()).ok()
        };
        connection.with_renewal(Box::new(reload_token), Box::new(reload_trust_anchors))
    }
}

/// Returns the trust that a device needs for the addresses that its login does not cover: the
/// tunnel if it has pinned a certificate, and otherwise the server's own listener.
fn host_trust(drive: &WireDrive, is_pinned: bool) -> Vec<HostTrust> {
    let Some(tunnel) = &drive.tunnel else {
        return Vec::new();
    };
    let trust = |url: &String, fingerprint: Option<&str>| {
        Some(HostTrust {
            host: url.parse::<PublicUrl>().ok()?.host().host().to_owned(),
            anchors: parse_trust_anchors(fingerprint).ok()?,
        })
    };
    if is_pinned {
        return trust(tunnel, None).into_iter().collect();
    }

    let direct = drive
        .addresses
        .iter()
        .take(MAX_ADDRESSES)
        .filter(|url| *url != tunnel);
    direct
        .filter_map(|url| trust(url, Some(drive.fingerprint.as_deref()?)))
        .collect()
}

/// Writes a JSON file that only this user can read.
fn save_private(path: &Path, value: &impl Serialize) -> Result<()> {
    let folder = path.parent().expect("a joined path has a parent");
    let name = path
        .file_name()
        .and_then(|name| name.to_str())
        .expect("the file name is UTF-8");
    std::fs::create_dir_all(folder).map_err(|e| Error::io(folder.display().to_string(), e))?;
    save_json(&Disk::new(folder.to_owned(), None), name, value)
}

/// Returns the value of [`RegisteredServer::account`] for a drive. The identifier itself is a
/// secret, and must not appear in paths.
pub(crate) fn account_hash(drive: &WireDrive) -> String {
    let hash = ChunkId::from_body(drive.account.as_bytes());
    format!("{:016x}", hash.prefix())
}

/// Asks a server for the identity and the addresses of its drive.
///
/// # Errors
/// `Denied` if the token is rejected, and network errors.
pub(crate) fn fetch_drive(connection: &ApiClient) -> Result<WireDrive> {
    connection.json(http::Method::GET, "drive", Vec::new())
}

/// Asks the server for the ID of the device that `connection` authenticates as.
pub(crate) fn fetch_device_id(connection: &ApiClient) -> Result<String> {
    #[derive(Deserialize)]
    struct Device {
        id: String,
    }

    let device: Device = connection.json(http::Method::GET, "/api/devices/current", Vec::new())?;
    Ok(device.id)
}

/// Makes `connection` send the two-factor `code` with its requests, if a code is given.
pub fn with_code(connection: ApiClient, code: Option<&str>) -> ApiClient {
    match code {
        Some(code) => connection.with_second_factor(code),
        None => connection,
    }
}

/// Validates and normalizes a server URL, which consists of `http(s)://host[:port]` and an optional
/// base path.
///
/// # Errors
/// `Invalid` for any other URL.
pub fn parse_server_url(url: &str) -> Result<String> {
    let invalid = |_| Error::invalid(format!("invalid URL {url:?}: expected https://host:4918"));
    url.parse::<PublicUrl>()
        .map(|url| url.to_string())
        .map_err(invalid)
}

/// Returns true if requests to `url` leave this machine unencrypted.
pub fn is_insecure(url: &str) -> bool {
    let Some(address) = url.strip_prefix("http://") else {
        return false;
    };
    let authority = address.split('/').next().unwrap_or_default();
    let authority: Option<http::uri::Authority> = authority.parse().ok();
    !authority.is_some_and(|authority| is_this_machine(authority.host()))
}

/// Returns the error for using plain HTTP with another machine without `--insecure-http`. See
/// [`is_insecure`].
pub fn insecure_error(url: &str) -> Error {
    Error::invalid(format!(
        "{url} is on another machine and does not use TLS: use https://, or log in with \
         `larder login --insecure-http {url}` to send passwords and files unencrypted on every \
         network that this machine joins"
    ))
}

/// Returns the stem of the login file's name, which is unique for each URL.
fn login_file_stem(url: &str) -> String {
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

/// Returns a readable directory name for a server's URL. Different URLs can map to the same name.
pub fn directory_name(url: &str) -> String {
    let is_safe =
        |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '-');
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address
        .chars()
        .map(|character| if is_safe(character) { character } else { '_' })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_authorities_are_trusted_only_for_a_tunnel() {
        let mut drive = WireDrive {
            addresses: vec![
                "https://10.0.0.5:4918".into(),
                "https://drive.example".into(),
            ],
            fingerprint: Some(format!("sha256:{}", "ab".repeat(32))),
            ..WireDrive::default()
        };
        assert!(host_trust(&drive, true).is_empty() && host_trust(&drive, false).is_empty());

        drive.tunnel = Some("https://drive.example".into());
        let hosts = |is_pinned| -> Vec<(String, usize)> {
            let hosts = host_trust(&drive, is_pinned).into_iter();
            hosts
                .map(|trust| (trust.host, trust.anchors.len()))
                .collect()
        };
        assert_eq!(hosts(true), [("drive.example".into(), 0)]);
        assert_eq!(hosts(false), [("10.0.0.5".into(), 1)]);
    }

    #[test]
    fn a_tunnel_can_name_neither_another_tunnel_nor_another_certificate() {
        let drive = |tunnel: &str, fingerprint: &str| WireDrive {
            tunnel: Some(tunnel.into()),
            fingerprint: Some(fingerprint.into()),
            ..WireDrive::default()
        };
        let saved = || drive("https://drive.example", "sha256:00");
        let forged = || drive("https://evil.example", "sha256:66");
        let not_pinned = || Err(Error::denied("the certificate is not the pinned one"));

        let mut login = server("https://drive.example");
        let kept = login.trusted_part(forged(), saved(), not_pinned);
        assert_eq!(kept.expect("it is saved").fingerprint, saved().fingerprint);

        login.ca = Some("sha256:00".into());
        assert!(login.trusted_part(forged(), saved(), not_pinned).is_err());
        assert!(login.trusted_part(saved(), saved(), not_pinned).is_ok());
        let moved = || drive("https://new.example", "sha256:00");
        let confirmed = login.trusted_part(forged(), saved(), || Ok(moved()));
        assert_eq!(confirmed.expect("it is saved").tunnel, moved().tunnel);
    }

    #[test]
    fn server_url_has_a_host_and_an_optional_base_path() {
        for (url, server) in [
            ("https://host:1/", "https://host:1"),
            ("https://host/drive/", "https://host/drive"),
        ] {
            assert_eq!(parse_server_url(url).expect(url), server);
        }
        for bad in [
            "host",
            "ftp://host",
            "https://user@host",
            "https://host/a//b",
            "https://",
            "http://h?x",
        ] {
            assert!(parse_server_url(bad).is_err(), "{bad}");
        }
        assert_eq!(directory_name("https://[::1]:80"), "___1__80");
    }

    #[test]
    fn an_earlier_address_is_used_only_if_no_stranger_can_answer_there() {
        for (first_url, ca, is_used) in [
            ("https://old.example", Some("sha256:00"), true),
            ("https://old.example", None, false),
            ("http://old.example", Some("sha256:00"), false),
        ] {
            let mut login = server(first_url);
            login.ca = ca.map(str::to_owned);
            login.add_address("https://new.example");

            let addresses = login.addresses();
            assert_eq!(addresses[0], "https://new.example");
            assert_eq!(addresses.contains(&login.url), is_used, "{addresses:?}");
        }
    }

    fn server(url: &str) -> RegisteredServer {
        let text = || "x".to_owned();
        RegisteredServer {
            url: url.into(),
            later_urls: Vec::new(),
            account: text(),
            user: text(),
            device: text(),
            device_id: text(),
            token: text(),
            ca: None,
            insecure_http: false,
        }
    }

    #[test]
    fn each_server_gets_its_own_login_file() {
        let urls = [
            "http://h:1",
            "https://h:1",
            "https://h_1",
            "https://h_3A1",
            "https://h",
            "https://[::1]:1",
        ];
        let names: std::collections::BTreeSet<String> =
            urls.iter().map(|url| login_file_stem(url)).collect();
        assert_eq!(names.len(), urls.len(), "{names:?}");
        assert_eq!(
            login_file_stem("https://[::1]:80"),
            "https-_5B_3A_3A1_5D_3A80"
        );
        assert!(names.iter().all(|name| !name.contains('/')));

        let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
        let path = temp_dir.path().join("h.json");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(
            RegisteredServer::read(&path, "https://h")
                .expect("the token is read")
                .url,
            "https://h"
        );
        let error = RegisteredServer::read(&path, "https://other")
            .expect_err("the file belongs to another server");
        assert_eq!(error.kind(), larder_core::ErrorKind::Corrupt);
    }

    #[test]
    fn token_file_is_private_despite_a_leftover_temp_file() {
        use std::os::unix::fs::PermissionsExt;
        let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
        let path = temp_dir.path().join("h.json");
        let temp_file = temp_dir.path().join("h.json.new");
        let mode = |file: &Path| {
            std::fs::metadata(file)
                .expect("the file exists")
                .permissions()
                .mode()
                & 0o777
        };
        std::fs::write(&temp_file, "left behind").expect("the leftover is written");
        std::fs::set_permissions(&temp_file, PermissionsExt::from_mode(0o666))
            .expect("the mode is changed");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(mode(&path), 0o600);
        let other = temp_dir.path().join("other");
        std::fs::write(&other, "mine").expect("the other file is written");
        std::os::unix::fs::symlink(&other, &temp_file).expect("the symlink is created");
        server("https://h").save(&path).expect("the token is saved");
        assert_eq!(
            std::fs::read(&other).expect("the other file exists"),
            b"mine"
        );
    }

    #[test]
    fn plain_http_to_another_machine_needs_a_flag() {
        for secure in [
            "http://127.0.0.1:1",
            "http://127.9.9.9/a",
            "http://localhost:1",
            "http://[::1]:1",
            "https://h",
        ] {
            assert!(!is_insecure(secure), "{secure}");
        }
        for insecure in [
            "http://h",
            "http://192.0.2.1:1",
            "http://localhost.h",
            "http://[::2]:1",
            "http://127.0.0.1.h",
        ] {
            assert!(is_insecure(insecure), "{insecure}");
            let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
            let path = temp_dir.path().join("h.json");
            server(insecure).save(&path).expect("the token is saved");
            let error = RegisteredServer::read(&path, insecure)
                .expect_err("plain HTTP was not allowed")
                .to_string();
            assert!(error.contains("--insecure-http"), "{error}");
            RegisteredServer {
                insecure_http: true,
                ..server(insecure)
            }
            .save(&path)
            .expect("the token is saved");
            RegisteredServer::read(&path, insecure).expect("plain HTTP was allowed");
        }
    }
}
