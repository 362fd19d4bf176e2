//! Finds the server that a user means. People leave out the scheme or the port of an address, and copy the
//! address of a project. A server counts only if it answers as Larder does, and gets nothing secret here.

use super::certificates::trusted;
use super::credentials::{RegisteredServer, exposed_error, is_exposed, server_of};
use crate::config::options::PORT;
use http::Method;
use http::uri::Authority;
use larder_core::{Error, Result, hex};
use larder_http::proxy::public_url::is_this_machine;
use larder_http::tls::FINGERPRINT;
use larder_remote::{ApiClient, Credentials, DistrustedCertificate};
use serde::Deserialize;

/// The page that every Larder server shows to anyone.
const STATUS: &str = "/status.php";

/// A server, and how to trust it.
pub struct FoundServer {
    /// `http(s)://host:port`, with a path for a server that has a base path.
    pub url: String,
    /// Certificates to trust in place of the system's, in PEM, or the fingerprint of the only one.
    pub ca: Option<String>,
}

/// What the user has said about servers to trust.
pub struct Trust {
    /// Certificates to trust in place of the system's, in PEM, or the fingerprint of the only one.
    pub ca: Option<String>,
    /// Plain HTTP is allowed.
    pub insecure_http: bool,
}

#[derive(Deserialize)]
struct Status {
    productname: String,
}

impl FoundServer {
    /// Returns the first server that answers at one of the URLs that `address` can mean. If its certificate
    /// is not trusted, `agrees` decides, and gets the URL and the fingerprint. At a server where this machine
    /// is logged in, only the certificate that was trusted then is.
    ///
    /// # Errors
    /// `Invalid` for a bad address, and for plain HTTP that was not allowed; `Denied` for a certificate that
    /// the user does not trust; the error of the first URL if no server answers.
    pub fn at(address: &str, trust: &Trust, agrees: impl Fn(&str, &str) -> Result<bool>) -> Result<Self> {
        // A mistake in a flag has nothing to do with the address.
        trusted(trust.ca.as_deref())?;
        let mut failures = Vec::new();
        for url in possible_urls(address)? {
            if !address.contains("://") && is_downgrade(&url) {
                continue;
            }
            if !trust.insecure_http && is_exposed(&url) {
                return Err(exposed_error(&url));
            }
            let ca = trust.ca.clone();
            let error = match ask(&url, ca.as_deref()) {
                Ok(()) => return Ok(Self { url, ca }),
                Err(error) => error,
            };
            // A fingerprint that the user gave has decided.
            if let Some(shown) = DistrustedCertificate::from_error(&error).filter(|_| ca.is_none()) {
                if let Ok(RegisteredServer { ca: before, .. }) = RegisteredServer::load(&url) {
                    // As with ssh, a quick yes is not enough for another certificate than before.
                    ask(&url, before.as_deref())?;
                    return Ok(Self { url, ca: before });
                }
                let hash = format!("{FINGERPRINT}{}", hex::digits(&shown.fingerprint));
                // Another program with such a certificate is not what the user means.
                if ask(&url, Some(&hash)).is_ok() {
                    return if agrees(&url, &hash)? { Ok(Self { url, ca: Some(hash) }) } else { Err(error) };
                }
            }
            failures.push(error);
        }
        let others: Vec<String> = failures.drain(1..).map(|error| error.to_string()).collect();
        let first = failures.remove(0);
        if others.is_empty() {
            return Err(first);
        }
        let advice = "check the address, and that the server runs and listens to other machines";
        Err(Error::new(first.kind(), format!("{first}; {}", others.join("; "))).advise(advice))
    }
}

/// Returns the address of a server or a project as a URL, if this machine is logged in at that server.
pub fn known_address(address: &str) -> Option<String> {
    let server = possible_urls(address).ok()?.into_iter().find(|url| RegisteredServer::is_known(url))?;
    Some(in_server(&server, address))
}

/// Returns the URL of what `address` names in the server at `url`: the server itself, or a project.
pub fn in_server(url: &str, address: &str) -> String {
    let path = |url: &str| {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        rest.split_once('/').map_or("", |(_, path)| path).trim_end_matches('/').to_owned()
    };
    let base = path(url);
    match path(address).strip_prefix(&base).unwrap_or_default().trim_start_matches('/') {
        "" => url.to_owned(),
        project => format!("{url}/{project}"),
    }
}

/// Returns true for plain HTTP in place of the HTTPS with which this machine is logged in. While the server
/// does not run, another user of this machine can start a program there, which would get the password.
fn is_downgrade(url: &str) -> bool {
    let address = url.strip_prefix("http://");
    address.is_some_and(|address| RegisteredServer::is_known(&format!("https://{address}")))
}

/// Checks that a Larder server answers at `url`.
fn ask(url: &str, ca: Option<&str>) -> Result<()> {
    let connection = ApiClient::new(url, &Credentials::Browser, trusted(ca)?)?;
    let Status { productname } = connection.json(Method::GET, STATUS, Vec::new())?;
    if productname != "Larder" {
        return Err(Error::invalid(format!("{url} is a server of {productname}")));
    }
    Ok(())
}

/// Returns the URLs that an address can mean, the most likely one first.
///
/// # Errors
/// `Invalid` for an address that is none.
fn possible_urls(address: &str) -> Result<Vec<String>> {
    let wrong = || Error::invalid(format!("invalid address {address:?}: expected https://host:{PORT}"));
    let (scheme, rest) =
        address.split_once("://").map_or((None, address), |(scheme, rest)| (Some(scheme), rest));
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let authority: Authority = host.parse().map_err(|_| wrong())?;
    let mut hosts = vec![host.to_owned()];
    if authority.port().is_none() {
        hosts.push(format!("{host}:{PORT}"));
    }
    let schemes = match scheme {
        Some(scheme) => vec![scheme],
        // A server that only its own machine reaches has no certificate, and no other can answer for it.
        None if is_this_machine(authority.host()) => vec!["https", "http"],
        None => vec!["https"],
    };
    if scheme.is_none() {
        // A name alone is usually in the same network, where no proxy has the port of HTTPS.
        hosts.reverse();
    }
    // The last part of the path can be the name of a project.
    let above = path.trim_end_matches('/').rsplit_once('/').map_or("", |(above, _)| above);
    let mut paths = vec![path, above];
    paths.dedup();
    let mut urls = Vec::new();
    for path in paths {
        for scheme in &schemes {
            urls.extend(hosts.iter().filter_map(|host| server_of(&format!("{scheme}://{host}/{path}")).ok()));
        }
    }
    if urls.is_empty() { Err(wrong()) } else { Ok(urls) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_lack_its_scheme_and_port() {
        for (address, urls) in [
            ("https://drive.lan:4918", &["https://drive.lan:4918"][..]),
            ("drive.lan:4918", &["https://drive.lan:4918"]),
            ("drive.lan", &["https://drive.lan:4918", "https://drive.lan"]),
            ("https://drive.lan/", &["https://drive.lan", "https://drive.lan:4918"]),
            ("127.0.0.1:1", &["https://127.0.0.1:1", "http://127.0.0.1:1"]),
            ("http://[::1]:1", &["http://[::1]:1"]),
            ("https://drive.lan:1/home", &["https://drive.lan:1/home", "https://drive.lan:1"]),
        ] {
            assert_eq!(possible_urls(address).expect(address), urls, "{address}");
        }
        assert_eq!(in_server("https://h:1", "h"), "https://h:1");
        assert_eq!(in_server("https://h:1", "h:1/Our photos/"), "https://h:1/Our photos");
        assert_eq!(in_server("https://h/drive", "https://h/drive/home"), "https://h/drive/home");
        for bad in ["", "a b", "ftp://drive.lan", "https://", "https://ann@drive.lan", "https://h?x"] {
            assert!(possible_urls(bad).is_err(), "{bad}");
        }
    }
}
