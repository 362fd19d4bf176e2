//! The URL of a drive in PostgreSQL. It may contain a password, which this module never prints.

use super::tls::TlsMode;
use larder_core::{Error, Result};
use std::fmt;
use std::str::FromStr;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, SslNegotiation, TargetSessionAttrs};

/// The drive name used if the URL does not specify one.
const DEFAULT_NAME: &str = "larder";

/// The URL of a drive in PostgreSQL:
/// `postgres://USER[:PASSWORD]@HOST[:PORT][,HOST[:PORT]…]/DATABASE[?name=DRIVE&sslmode=…&sslrootcert=FILE]`.
/// Other libpq parameters are accepted too.
#[derive(Clone)]
pub struct PostgresUrl {
    /// The settings for each host.
    pub(super) hosts: Vec<Config>,
    pub(super) tls: TlsMode,
    /// Whether TLS is off, preferred or required.
    pub(super) ssl_mode: SslMode,
    /// The drive's name, which distinguishes drives that share a database.
    pub(super) name: String,
    /// The hosts and database name, which are safe to display.
    display: String,
}

impl PostgresUrl {
    /// Returns true if the URL has a password.
    pub fn has_password(&self) -> bool {
        self.hosts.iter().any(|host| host.get_password().is_some())
    }

    /// Uses `password` if the URL has none.
    pub fn or_password(mut self, password: &[u8]) -> Self {
        for host in self
            .hosts
            .iter_mut()
            .filter(|host| host.get_password().is_none())
        {
            host.password(password);
        }
        self
    }
}

impl FromStr for PostgresUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let invalid_url = || {
            Error::invalid(
                "expected postgres://USER@HOST/DATABASE, with %XX for special characters",
            )
        };

        let rest = ["postgres://", "postgresql://"]
            .iter()
            .find_map(|scheme| text.strip_prefix(scheme));
        let (user, rest) = rest
            .and_then(|rest| rest.split_once('@'))
            .ok_or_else(invalid_url)?;
        let (display, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = display.split_once('/').ok_or_else(invalid_url)?;
        // Reject a second `@`. It may be an unescaped part of the password, the rest of which would
        // then be displayed as the host.
        if rest.contains('@') || hosts.split(',').any(str::is_empty) {
            return Err(invalid_url());
        }

        let mut name = DEFAULT_NAME;
        let mut mode = "prefer";
        let mut roots = None;
        let mut other_parameters = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=').ok_or_else(invalid_url)? {
                ("name", value) => name = value,
                ("sslmode", value) => mode = value,
                ("sslrootcert", value) => roots = Some(value),
                _ => other_parameters.push(parameter),
            }
        }

        let has_valid_characters = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if name.is_empty() || !has_valid_characters {
            return Err(Error::invalid(
                "name: expected letters, digits, dots, hyphens and underscores",
            ));
        }

        let (ssl_mode, tls) = parse_ssl_mode(mode, roots)?;
        let hosts = hosts.split(',').map(|host| {
            let url = format!(
                "postgres://{user}@{host}/{database}?{}",
                other_parameters.join("&")
            );
            let mut config = url
                .parse::<Config>()
                .map_err(|e| invalid_url().with_source(e))?;

            let is_local = config
                .get_hosts()
                .iter()
                .all(|host| matches!(host, Host::Unix(_)));
            if is_local && ssl_mode != SslMode::Require {
                config.ssl_mode(SslMode::Disable);
            } else {
                // This hands each new socket straight to `tls_stream`, which applies the real
                // `ssl_mode`.
                config
                    .ssl_mode(SslMode::Require)
                    .ssl_negotiation(SslNegotiation::Direct);
            }
            config
                .target_session_attrs(TargetSessionAttrs::ReadWrite)
                .application_name("larder");
            Ok(config)
        });

        Ok(Self {
            hosts: hosts.collect::<Result<_>>()?,
            tls,
            ssl_mode,
            name: name.into(),
            display: display.into(),
        })
    }
}

/// Reads `sslmode` and `sslrootcert`. Source: the documentation of libpq, "SSL Support".
fn parse_ssl_mode(mode: &str, roots: Option<&str>) -> Result<(SslMode, TlsMode)> {
    Ok(match (mode, roots) {
        ("disable", None) => (SslMode::Disable, TlsMode::Unverified),
        ("prefer", None) => (SslMode::Prefer, TlsMode::Unverified),
        ("require", None) => (SslMode::Require, TlsMode::Unverified),
        ("verify-full", None | Some("system")) => (SslMode::Require, TlsMode::System),
        ("verify-full", Some(file)) => (SslMode::Require, TlsMode::Roots(file.into())),
        (_, Some(_)) => return Err(Error::invalid("sslrootcert needs sslmode=verify-full")),
        _ => {
            return Err(Error::invalid(
                "sslmode: expected disable, prefer, require or verify-full",
            ));
        }
    })
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "postgres://{}?name={}", self.display, self.name)
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str =
        "postgres://u:secret@a,[::1]:6/db?name=x&sslmode=verify-full&password=secret";

    #[test]
    fn password_is_never_displayed() {
        let url: PostgresUrl = FULL.parse().expect("the URL is valid");
        assert_eq!(format!("{url:?}"), "postgres://a,[::1]:6/db?name=x");
        assert_eq!(
            url.hosts.iter().map(Config::get_ports).collect::<Vec<_>>(),
            [[5432], [6]]
        );
        for wrong in [
            "postgres://u:x@secret@a/db",
            "u:secret@a/db",
            "postgres://u:secret@a/db?x=secret",
        ] {
            let error = wrong
                .parse::<PostgresUrl>()
                .expect_err("the URL is invalid");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }

    #[test]
    fn fuzzed_urls_never_panic() {
        larder_testkit::fuzz_text(&[FULL], |text| drop(text.parse::<PostgresUrl>()));
    }
}
