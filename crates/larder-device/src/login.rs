//! Registers this machine as a device with a server. No secrets are sent until the server has
//! presented a certificate that the user trusts.

use crate::account_ids::{self, Claimant};
use crate::client::new_client;
use crate::credentials::{RegisteredServer, account_hash, fetch_device_id, fetch_drive, with_code};
use crate::discovery::{DiscoveredServer, Trust};
use http::{HeaderName, header};
use larder_client::{ApiClient, Credentials, NewCredentials, register_in_browser};
use larder_core::{Error, ErrorKind, Result};
use larder_rest_proto::REPLACES_HEADER;
use larder_rest_proto::{NewDevice, RegisteredDevice};
use larder_system::tls::FINGERPRINT_PREFIX;
use std::path::PathBuf;

/// The settings of a login.
#[derive(Default)]
pub struct Login {
    /// Address of the server, as the user typed it.
    pub address: String,
    /// The user name. With `None`, the name from an existing login is used, or else the user is
    /// prompted.
    pub user: Option<String>,
    /// Name of this device. Defaults to the host name.
    pub device: Option<String>,
    /// File with the certificates to trust.
    pub ca: Option<PathBuf>,
    /// Fingerprint of the only certificate to trust.
    pub fingerprint: Option<String>,
    /// Trust the system's roots, even if an earlier login has pinned a certificate.
    pub system_ca: bool,
    /// Allow plain HTTP, which exposes the password and files to eavesdroppers.
    pub insecure_http: bool,
    /// A two-factor authentication code.
    pub code: Option<String>,
    /// Log in through a browser instead of with a password.
    pub in_browser: bool,
}

/// The result of a login.
pub struct LoginOutcome {
    /// The login that was saved.
    pub server: RegisteredServer,
    /// The earlier login to the same account, which the new one has taken over.
    pub continued: Option<RegisteredServer>,
}

/// Interactive prompts during a login. Each is only shown if its answer is needed.
pub trait LoginPrompts {
    /// Asks whether the user trusts the certificate with this fingerprint, which `server`
    /// presented.
    fn confirm_trust(&self, server: &str, fingerprint: &str) -> Result<bool>;

    /// Prompts for the user name on `server`.
    ///
    /// # Errors
    /// `Invalid` if prompting is not possible.
    fn user(&self, server: &str) -> Result<String>;

    /// Prompts for the password of `user`.
    ///
    /// # Errors
    /// `Invalid` if prompting is not possible.
    fn password(&self, user: &str) -> Result<String>;

    /// Shows the URL of the page where the user can log in.
    fn show_page(&self, url: &str);
}

impl Login {
    /// Registers the device and saves its token. If another account is logged in at the same
    /// address, `log_out` is called to end that login first.
    ///
    /// # Errors
    /// - `Invalid` if the address is malformed, does not point to a Larder server, or uses plain
    ///   HTTP to another machine without `insecure_http`.
    /// - `Denied` for a wrong password.
    /// - `Unsupported` if another version of Larder has saved a login at this address.
    /// - Errors from `log_out`, and network errors.
    pub fn run(
        self,
        prompts: &impl LoginPrompts,
        log_out: impl FnOnce(&RegisteredServer) -> Result<()>,
    ) -> Result<LoginOutcome> {
        let ca = if let Some(fingerprint) = self.fingerprint {
            let digits = fingerprint.trim_start_matches(FINGERPRINT_PREFIX);
            Some(format!("{FINGERPRINT_PREFIX}{digits}"))
        } else if let Some(file) = self.ca {
            let pem = std::fs::read_to_string(&file)
                .map_err(|e| Error::invalid(format!("--ca: {}", file.display())).with_source(e))?;
            Some(pem)
        } else {
            None
        };

        let trust = Trust {
            ca,
            system_ca: self.system_ca,
            insecure_http: self.insecure_http,
        };
        let DiscoveredServer { url, ca } =
            DiscoveredServer::discover(&self.address, &trust, |server, fingerprint| {
                prompts.confirm_trust(server, fingerprint)
            })?;

        // Send the existing token, if any, so that the server recognizes this as the same device.
        let existing = match RegisteredServer::load(&url) {
            Err(error) if error.kind() == ErrorKind::Unsupported => return Err(error),
            loaded => loaded.ok(),
        };
        // With another certificate, this may be another server. Only the account can tell.
        let renewable = existing.as_ref().filter(|server| server.ca == ca);
        let existing_token = renewable.map(|server| server.token.as_str());
        // Ask now, because that token is about to be replaced.
        let existing_id = renewable.and_then(|server| server.id_on_server().ok());

        let name = self.device.unwrap_or_else(machine_name);
        let registered = if self.in_browser {
            let connection = new_client(&url, &Credentials::Browser, ca.as_deref())?;
            let show = |page: &str| prompts.show_page(page);
            let NewCredentials { user, token } =
                register_in_browser(&connection, &name, existing_token, show)?;
            // A browser login does not return the device's ID.
            let connection = new_client(&url, &Credentials::Token(&token), ca.as_deref())?;
            RegisteredDevice {
                id: fetch_device_id(&connection)?,
                name,
                user,
                token,
            }
        } else {
            let user = match (self.user, &existing) {
                (Some(user), _) => user,
                (None, Some(server)) => server.user.clone(),
                (None, None) => prompts.user(&url)?,
            };
            let password = prompts.password(&user)?;
            let connection = new_client(
                &url,
                &Credentials::Password(&user, &password),
                ca.as_deref(),
            )?;
            register_device(
                &with_code(connection, self.code.as_deref()),
                &name,
                existing_token,
            )?
        };

        let renewed = renewable.filter(|_| existing_id.as_ref() == Some(&registered.id));
        let connection = new_client(&url, &Credentials::Token(&registered.token), ca.as_deref())?;
        let drive = match (fetch_drive(&connection), renewed) {
            // The old token no longer works, so the new one has to be saved in any case.
            (Err(_), Some(renewed)) => renewed.saved_drive(),
            (drive, _) => drive?,
        };
        if renewed.is_none() && drive.account.is_empty() {
            return Err(Error::corrupt(format!(
                "{url} did not identify the account"
            )));
        }

        let account = match renewed {
            Some(renewed) => renewed.account.clone(),
            None => {
                let claimant = Claimant {
                    user: registered.user.clone(),
                    ca: ca.clone(),
                };
                account_ids::id_of(&account_hash(&drive), &url, &claimant)?
            }
        };
        let mut server = RegisteredServer {
            url: url.clone(),
            later_urls: Vec::new(),
            account,
            user: registered.user,
            device: registered.name,
            device_id: renewed.map_or(registered.id, |renewed| renewed.device_id.clone()),
            token: registered.token,
            ca,
            insecure_http: self.insecure_http,
        };
        let continued = match renewed {
            Some(renewed) => Some(renewed.clone()),
            None => RegisteredServer::all()
                .into_iter()
                .find(|earlier| earlier.account == server.account),
        };

        // Another account's login can stay if it has merely passed through this address.
        if let Some(other) = &existing
            && continued.as_ref().is_none_or(|own| own.url != other.url)
            && (other.url == url || other.address() == url)
            && let Err(error) = log_out(other)
        {
            let _ = remove_device(&connection);
            return Err(error);
        }

        if let Some(earlier) = &continued {
            if renewed.is_none() {
                server.keep_device(earlier, &connection)?;
            }
            server.continue_login(earlier.clone(), &url);
        }
        server.save_login()?;
        server.save_drive(&drive)?;
        Ok(LoginOutcome { server, continued })
    }
}

impl RegisteredServer {
    /// Makes this login, which was made at `url`, take the place of `earlier`.
    fn continue_login(&mut self, earlier: Self, url: &str) {
        self.url = earlier.url;
        self.account = earlier.account;
        self.later_urls = earlier.later_urls;
        if self.address() != url {
            self.add_address(url);
        }
    }

    /// Stays the device that `earlier` registered, with its rules and unsent changes, unless that
    /// device has been revoked. `connection` authenticates as the new device, which is then
    /// removed.
    fn keep_device(&mut self, earlier: &Self, connection: &ApiClient) -> Result<()> {
        match fetch_drive(&connection.sibling(&Credentials::Token(&earlier.token))) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(()),
            Err(error) => return Err(error),
        }

        remove_device(connection)?;
        self.device.clone_from(&earlier.device);
        self.device_id.clone_from(&earlier.device_id);
        self.token.clone_from(&earlier.token);
        Ok(())
    }
}

/// Registers a device for the user that `connection` authenticates as. If `existing_token` is
/// given, the device is already registered with that token, and the server replaces the token
/// instead of adding a device.
fn register_device(
    connection: &ApiClient,
    name: &str,
    existing_token: Option<&str>,
) -> Result<RegisteredDevice> {
    let new_device = NewDevice {
        name: name.to_owned(),
    };
    let body = serde_json::to_vec(&new_device).expect("a string serializes to JSON");
    let mut headers = vec![(header::CONTENT_TYPE, "application/json")];
    if let Some(token) = existing_token {
        headers.push((HeaderName::from_static(REPLACES_HEADER), token));
    }
    connection.post("/api/devices", &headers, body)
}

/// Revokes the device that `connection` authenticates as.
pub fn remove_device(connection: &ApiClient) -> Result<()> {
    connection
        .json::<serde_json::Value>(http::Method::DELETE, "/api/devices/current", Vec::new())
        .map(drop)
}

fn machine_name() -> String {
    let name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    if name.is_empty() {
        "device".into()
    } else {
        name
    }
}
