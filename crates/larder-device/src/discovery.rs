//! Resolves an address typed by a user to a server URL.
//!
//! Users often omit the scheme or port, or paste the URL of a project. A candidate URL only counts
//! if a Larder server responds there. No secrets are sent while probing.

use crate::certificates::parse_trust_anchors;
use crate::client::new_client;
use crate::credentials::{RegisteredServer, insecure_error, is_insecure, parse_server_url};
use http::Method;
use http::uri::Authority;
use larder_client::{Credentials, UntrustedCertificate};
use larder_core::{Error, ErrorKind, Result, hex};
use larder_system::public_url::DEFAULT_PORT;
use larder_system::public_url::is_this_machine;
use larder_system::tls::FINGERPRINT_PREFIX;
use serde::Deserialize;

/// A status page that every Larder server serves without authentication.
const STATUS_PATH: &str = "/status.php";

/// A discovered server, and the certificates to trust for it.
pub struct DiscoveredServer {
    /// The server's URL: `http(s)://host:port`, plus its base path if it has one.
    pub url: String,
    /// PEM certificates to trust instead of the system's roots, or the fingerprint of a single
    /// certificate.
    pub ca: Option<String>,
}

/// The trust settings that the user specified.
pub struct Trust {
    /// PEM certificates to trust instead of the system's roots, or the fingerprint of a single
    /// certificate.
    pub ca: Option<String>,
    /// True if the system's roots replace the certificates that an earlier login has saved.
    pub system_ca: bool,
    /// True if plain HTTP to another machine is allowed.
    pub insecure_http: bool,
}

#[derive(Deserialize)]
struct Status {
    productname: String,
}

impl DiscoveredServer {
    /// Tries each URL that `address` could mean, and returns the first server that responds.
    ///
    /// If the server's certificate is not trusted, `confirm_trust` is called with the URL and
    /// fingerprint to decide. If this machine is already logged in to that server, only the
    /// certificate trusted at that login is accepted, unless `trust` names another.
    ///
    /// # Errors
    /// - `Invalid` for a malformed address, or for plain HTTP that was not allowed.
    /// - `Denied` if the user does not trust the certificate.
    /// - The first URL's error if no server responds.
    pub fn discover(
        address: &str,
        trust: &Trust,
        confirm_trust: impl Fn(&str, &str) -> Result<bool>,
    ) -> Result<Self> {
        // Report a bad flag up front, so that it is not blamed on the address.
        parse_trust_anchors(trust.ca.as_deref())?;

        let urls = candidate_urls(address)?;
        let is_trust_given = trust.ca.is_some() || trust.system_ca;
        let mut failures = Vec::new();
        let mut pin_mismatch = None;
        for url in urls.iter().cloned() {
            let is_scheme_guessed = !address.contains("://");
            if is_scheme_guessed && is_downgrade(&url) {
                continue;
            }
            if !trust.insecure_http && is_insecure(&url) {
                return Err(insecure_error(&url));
            }

            let saved = if is_trust_given {
                None
            } else {
                saved_login(&url, &urls)?
            };
            let ca = saved.as_ref().map_or(&trust.ca, |login| &login.ca).clone();
            let error = match probe(&url, ca.as_deref()) {
                Ok(()) => return Ok(Self { url, ca }),
                Err(error) => error,
            };

            // As with ssh, a changed certificate is an error rather than a prompt.
            if saved.is_some() && UntrustedCertificate::from_error(&error).is_some() {
                let error = if ca.is_some() && probe(&url, None).is_ok() {
                    error.with_hint(format!(
                        "if you know that the server has switched to a certificate from a public \
                         authority, run `larder login --system-ca {url}`; otherwise a different \
                         server is responding"
                    ))
                } else {
                    error
                };
                if RegisteredServer::is_registered(&url) {
                    return Err(error);
                }
                pin_mismatch.get_or_insert(error);
                continue;
            }

            // Only prompt if the user did not specify which certificate to trust.
            if !is_trust_given && let Some(presented) = UntrustedCertificate::from_error(&error) {
                let fingerprint = format!(
                    "{FINGERPRINT_PREFIX}{}",
                    hex::encode(&presented.fingerprint)
                );
                // Only prompt if a Larder server responds there. If some other application uses
                // that port, it cannot be the server that the user means.
                if probe(&url, Some(&fingerprint)).is_ok() {
                    if !confirm_trust(&url, &fingerprint)? {
                        return Err(error);
                    }
                    return Ok(Self {
                        url,
                        ca: Some(fingerprint),
                    });
                }
            }
            failures.push(error);
        }

        if let Some(error) = pin_mismatch {
            return Err(error);
        }
        if failures.len() == 1 {
            return Err(failures.remove(0));
        }
        let messages: Vec<String> = failures.iter().map(Error::to_string).collect();
        let hint = "check the address, and that the server is running and accepts connections from \
                    other machines";
        Err(Error::new(failures[0].kind(), messages.join("; ")).with_hint(hint))
    }
}

/// Returns the login whose certificates apply at `url`. A login at any of the `candidates` counts,
/// because an impostor could otherwise avoid the pin by answering at another port or path.
fn saved_login(url: &str, candidates: &[String]) -> Result<Option<RegisteredServer>> {
    if !url.starts_with("https://") {
        return Ok(None);
    }

    let mut urls = [url]
        .into_iter()
        .chain(candidates.iter().map(String::as_str));
    let known =
        urls.find(|url| url.starts_with("https://") && RegisteredServer::is_registered(url));
    known
        .map(RegisteredServer::load)
        .transpose()
        .map_err(|error| match error.kind() {
            ErrorKind::Unsupported => error,
            _ => error.with_hint(
                "choose the certificate to trust with --fingerprint, --ca or --system-ca",
            ),
        })
}

/// Expands the address of a server or project to a full URL, if this machine is logged in to that
/// server.
pub fn expand_known_url(address: &str) -> Option<String> {
    let server = candidate_urls(address)
        .ok()?
        .into_iter()
        .find(|url| RegisteredServer::is_registered(url))?;
    Some(url_on_server(&server, address))
}

/// Returns the full URL that `address` refers to on the server at `url`: either the server itself
/// or one of its projects. For example, the address `nas/drive/photos` on `https://nas:4918/drive`
/// is `https://nas:4918/drive/photos`.
pub fn url_on_server(url: &str, address: &str) -> String {
    let path_of = |url: &str| {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        rest.split_once('/')
            .map_or("", |(_, path)| path)
            .trim_end_matches('/')
            .to_owned()
    };
    let base_path = path_of(url);
    let full_path = path_of(address);
    let below_base = full_path.strip_prefix(&base_path).unwrap_or_default();
    match below_base.trim_start_matches('/') {
        "" => url.to_owned(),
        project => format!("{url}/{project}"),
    }
}

/// Returns true if `url` uses plain HTTP for a server that this machine is logged in to over HTTPS.
/// Such a URL must not be tried: while the server is down, another local user could listen on its
/// port and capture the password.
fn is_downgrade(url: &str) -> bool {
    let address = url.strip_prefix("http://");
    address.is_some_and(|address| RegisteredServer::is_registered(&format!("https://{address}")))
}

/// Checks that a Larder server responds at `url`.
fn probe(url: &str, ca: Option<&str>) -> Result<()> {
    let connection = new_client(url, &Credentials::Browser, ca)?;
    let Status { productname } = connection.json(Method::GET, STATUS_PATH, Vec::new())?;
    if productname != "Larder" {
        return Err(Error::invalid(format!(
            "{url} is a {productname} server, not a Larder server"
        )));
    }
    Ok(())
}

/// Returns the URLs that `address` could mean, most likely first.
///
/// # Errors
/// `Invalid` if the address is malformed.
fn candidate_urls(address: &str) -> Result<Vec<String>> {
    let invalid = || {
        Error::invalid(format!(
            "invalid address {address:?}: expected https://host:{DEFAULT_PORT}"
        ))
    };
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, address),
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let authority: Authority = host.parse().map_err(|_| invalid())?;

    let mut hosts = vec![host.to_owned()];
    if authority.port().is_none() {
        hosts.push(format!("{host}:{DEFAULT_PORT}"));
    }
    let schemes = match scheme {
        Some(scheme) => vec![scheme],
        // On this machine, also try plain HTTP, which a loopback-only server uses by default.
        None if is_this_machine(authority.host()) => vec!["https", "http"],
        None => vec!["https"],
    };
    if scheme.is_none() {
        // A bare host name is usually on the local network with no proxy on port 443, so try
        // Larder's port first.
        hosts.reverse();
    }

    // The last path segment may be a project name.
    let parent = path
        .trim_end_matches('/')
        .rsplit_once('/')
        .map_or("", |(parent, _)| parent);
    let mut paths = vec![path, parent];
    paths.dedup();

    let mut urls = Vec::new();
    for path in paths {
        for scheme in &schemes {
            for host in &hosts {
                if let Ok(url) = parse_server_url(&format!("{scheme}://{host}/{path}")) {
                    urls.push(url);
                }
            }
        }
    }
    if urls.is_empty() {
        Err(invalid())
    } else {
        Ok(urls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_and_port_are_optional() {
        for (address, urls) in [
            ("https://drive.lan:4918", &["https://drive.lan:4918"][..]),
            ("drive.lan:4918", &["https://drive.lan:4918"]),
            (
                "drive.lan",
                &["https://drive.lan:4918", "https://drive.lan"],
            ),
            (
                "https://drive.lan/",
                &["https://drive.lan", "https://drive.lan:4918"],
            ),
            (
                "127.0.0.1:1",
                &["https://127.0.0.1:1", "http://127.0.0.1:1"],
            ),
            ("http://[::1]:1", &["http://[::1]:1"]),
            (
                "https://drive.lan:1/home",
                &["https://drive.lan:1/home", "https://drive.lan:1"],
            ),
        ] {
            assert_eq!(candidate_urls(address).expect(address), urls, "{address}");
        }
        assert_eq!(url_on_server("https://h:1", "h"), "https://h:1");
        assert_eq!(
            url_on_server("https://h:1", "h:1/Our photos/"),
            "https://h:1/Our photos"
        );
        assert_eq!(
            url_on_server("https://h/drive", "https://h/drive/home"),
            "https://h/drive/home"
        );
        for bad in [
            "",
            "a b",
            "ftp://drive.lan",
            "https://",
            "https://ann@drive.lan",
            "https://h?x",
        ] {
            assert!(candidate_urls(bad).is_err(), "{bad}");
        }
    }
}
