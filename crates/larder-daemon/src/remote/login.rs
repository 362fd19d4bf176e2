//! Registers this machine as a device of a server. Nothing secret is sent before the server has shown a
//! certificate that the user trusts.

use super::certificates::trusted;
use super::credentials::{RegisteredServer, with_code};
use super::found_server::{FoundServer, Trust};
use http::{HeaderName, header};
use larder_core::{Error, Result};
use larder_http::tls::FINGERPRINT;
use larder_messages::{NewDevice, RegisteredDevice};
use larder_remote::{ApiClient, Credentials, NewCredentials, register_in_browser};
use larder_rest::REPLACES;
use std::path::PathBuf;

/// The settings of a login.
#[derive(Default)]
pub struct LogIn {
    /// Address of the server, as the user typed it.
    pub address: String,
    /// User name; `None` to ask for it, unless this machine is logged in there.
    pub user: Option<String>,
    /// Name of this device; `None` for the host name.
    pub device: Option<String>,
    /// File with the certificates to trust.
    pub ca: Option<PathBuf>,
    /// Fingerprint of the only certificate to trust.
    pub fingerprint: Option<String>,
    /// Allow plain HTTP, over which others can read the password and the files.
    pub insecure_http: bool,
    /// Code of the user's second factor.
    pub code: Option<String>,
    /// The user logs in on a page, in place of a password.
    pub in_browser: bool,
}

/// The questions to the user. Each is asked only if its answer is needed.
pub trait Questions {
    /// Returns true if the user trusts the certificate with this fingerprint, which `server` has shown.
    fn trusts(&self, server: &str, fingerprint: &str) -> Result<bool>;

    /// Returns the name of the user at `server`.
    ///
    /// # Errors
    /// `Invalid` if no one can be asked.
    fn user(&self, server: &str) -> Result<String>;

    /// Returns the password of `user`.
    ///
    /// # Errors
    /// `Invalid` if no one can be asked.
    fn password(&self, user: &str) -> Result<String>;

    /// Shows the address of the page on which the user logs in.
    fn show_page(&self, url: &str);
}

impl LogIn {
    /// Registers the device and saves its token.
    ///
    /// # Errors
    /// `Invalid` for a bad address, for one at which no Larder server answers, and for plain HTTP to another
    /// machine without `insecure_http`; `Denied` for a wrong password; errors from reaching the server.
    pub fn run(self, questions: &impl Questions) -> Result<RegisteredServer> {
        let ca = self.ca.map(|file| {
            std::fs::read_to_string(&file)
                .map_err(|e| Error::invalid(format!("--ca: {}", file.display())).with_source(e))
        });
        let ca = match self.fingerprint {
            Some(hash) => Some(format!("{FINGERPRINT}{}", hash.trim_start_matches(FINGERPRINT))),
            None => ca.transpose()?,
        };
        let trust = Trust { ca, insecure_http: self.insecure_http };
        let FoundServer { url, ca } =
            FoundServer::at(&self.address, &trust, |server, hash| questions.trusts(server, hash))?;
        let certificates = trusted(ca.as_deref())?;
        // The server then knows that it is the same device.
        let present = RegisteredServer::load(&url).ok();
        let token = present.as_ref().map(|server| server.token.as_str());
        let name = self.device.unwrap_or_else(machine_name);
        let made = if self.in_browser {
            let connection = ApiClient::new(&url, &Credentials::Browser, certificates)?;
            let show = |page: &str| questions.show_page(page);
            let NewCredentials { user, token } = register_in_browser(&connection, &name, token, show)?;
            RegisteredDevice { id: String::new(), name, user, token }
        } else {
            let known = self.user.or_else(|| present.as_ref().map(|server| server.user.clone()));
            let user = known.map_or_else(|| questions.user(&url), Ok)?;
            let password = questions.password(&user)?;
            let connection = ApiClient::new(&url, &Credentials::Password(&user, &password), certificates)?;
            make_device(&with_code(connection, self.code.as_deref()), &name, token)?
        };
        let server = RegisteredServer {
            url,
            user: made.user,
            device: made.name,
            token: made.token,
            ca,
            insecure_http: self.insecure_http,
        };
        server.remember()?;
        Ok(server)
    }
}

/// Creates a device for the user whose password `connection` sends, or gives it a new token in place of the
/// `present` one.
fn make_device(connection: &ApiClient, name: &str, present: Option<&str>) -> Result<RegisteredDevice> {
    let new = NewDevice { name: name.to_owned() };
    let body = serde_json::to_vec(&new).expect("a string serializes to JSON");
    let mut fields = vec![(header::CONTENT_TYPE, "application/json")];
    fields.extend(present.map(|token| (HeaderName::from_static(REPLACES), token)));
    connection.post("/api/devices", &fields, body)
}

fn machine_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "device".into() } else { name }
}
