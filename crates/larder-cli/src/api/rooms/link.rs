//! Room links and the servers they point to.
//!
//! A link can pin a certificate that no CA has signed, so the receiver needs no setup. See
//! `docs/design/room-keys.md`.

use super::super::access::running;
use super::super::api_server::{ApiServer, RunningServer};
use larder_client::room::RoomCode;
use larder_client::{ApiClient, Credentials, UntrustedCertificate};
use larder_core::{Error, Result, hex};
use larder_device::client::new_client;
use larder_device::credentials::{RegisteredServer, parse_server_url};
use larder_system::tls::FINGERPRINT_PREFIX;

/// The query parameter that carries the certificate fingerprint.
const CERTIFICATE_PARAM: &str = "certificate=";

/// The server that a room link points to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RoomServer {
    pub(super) url: String,
    /// Hex fingerprint of the certificate to trust instead of the system's CAs.
    fingerprint: Option<String>,
    /// True if this machine has no account there.
    pub(super) is_guest: bool,
}

/// A room as specified by the user, either by code or by link.
pub(super) struct RoomAddress {
    pub(super) code: RoomCode,
    pub(super) server: Option<RoomServer>,
}

impl RoomAddress {
    /// Reads a code or a link.
    ///
    /// # Errors
    /// `Invalid` if it is neither.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let Some((url, rest)) = text.trim().rsplit_once("/rooms/") else {
            return Ok(Self {
                code: text.parse()?,
                server: None,
            });
        };
        let Some((room, words)) = rest.split_once('#') else {
            return Err(Error::invalid("the link is missing the four words after #")
                .with_hint("put it in quotes"));
        };

        let (number, query) = room.split_once('?').unwrap_or((room, ""));
        let fingerprint = query
            .split('&')
            .find_map(|pair| pair.strip_prefix(CERTIFICATE_PARAM))
            .map(str::to_owned);
        if let Some(digits) = &fingerprint
            && hex::decode(digits).is_none_or(|hash| hash.len() != 32)
        {
            return Err(Error::invalid(
                "the link is damaged: its certificate fingerprint must be 64 hexadecimal digits",
            ));
        }

        let url = parse_server_url(url)?;
        let server = RoomServer {
            is_guest: !RegisteredServer::is_registered(&url),
            url,
            fingerprint,
        };
        Ok(Self {
            code: format!("{number}-{words}").parse()?,
            server: Some(server),
        })
    }
}

impl RoomServer {
    /// Returns `server` with the URL that other machines use to reach it.
    ///
    /// # Errors
    /// `Unavailable` if no server is running for the local drive.
    pub(super) fn for_sender(server: &ApiServer) -> Result<Self> {
        let (direct_url, trusted) = match server.login() {
            Some(login) => (login.address().to_owned(), login.ca.clone()),
            None => running(server).map(|running| (running.url, running.fingerprint))?,
        };
        let url = server
            .url_for_others()
            .unwrap_or_else(|| direct_url.clone());
        let mut fingerprint =
            trusted.and_then(|text| Some(text.strip_prefix(FINGERPRINT_PREFIX)?.replace(':', "")));
        // Do not pin the server's certificate if the public URL presents another, as a proxy may.
        if fingerprint.is_some() && url != direct_url && untrusted_fingerprint(&url) != fingerprint
        {
            fingerprint = None;
        }
        Ok(Self {
            url,
            fingerprint,
            is_guest: false,
        })
    }

    pub(super) fn link(&self, code: &RoomCode) -> String {
        let query = self
            .fingerprint
            .as_ref()
            .map(|digits| format!("?{CERTIFICATE_PARAM}{digits}"));
        code.link(&self.url, &query.unwrap_or_default())
    }

    /// Connects as this device if it is logged in to the server, and as a guest otherwise.
    ///
    /// # Errors
    /// `Corrupt` if the saved login is damaged; errors from starting a thread.
    pub(super) fn connection(&self) -> Result<ApiClient> {
        if !self.is_guest {
            return RegisteredServer::load(&self.url)?.connection();
        }
        let fingerprint = self
            .fingerprint
            .as_ref()
            .map(|digits| format!("{FINGERPRINT_PREFIX}{digits}"));
        new_client(&self.url, &Credentials::Guest, fingerprint.as_deref())
    }

    /// Returns `server` for use by a receiver. For the local drive, the receiver joins as a guest,
    /// and so needs no account.
    ///
    /// # Errors
    /// `Unavailable` if no server is running for the local drive.
    pub(super) fn for_receiver(server: &ApiServer) -> Result<Self> {
        if let Some(login) = server.login() {
            return Ok(Self {
                url: login.address().to_owned(),
                fingerprint: None,
                is_guest: false,
            });
        }
        let RunningServer {
            local_url,
            fingerprint,
            ..
        } = running(server)?;
        Ok(Self {
            url: local_url,
            fingerprint: fingerprint.map(|text| text.replace(FINGERPRINT_PREFIX, "")),
            is_guest: true,
        })
    }
}

/// Returns a warning if `link` pins a certificate that browsers do not trust.
pub(super) fn certificate_warning(link: &str) -> Option<&'static str> {
    link.contains(CERTIFICATE_PARAM).then_some(
        "browsers will warn about this server's certificate: choose Advanced, then Proceed",
    )
}

/// Returns the fingerprint of the certificate at `url`, if this machine does not trust it.
fn untrusted_fingerprint(url: &str) -> Option<String> {
    let client = new_client(url, &Credentials::Guest, None).ok()?;
    let error = client
        .json::<serde_json::Value>(http::Method::GET, "/status.php", Vec::new())
        .err()?;
    UntrustedCertificate::from_error(&error).map(|presented| hex::encode(&presented.fingerprint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn links_round_trip_and_never_panic() {
        let long = format!(
            "https://box:1/drive/rooms/4827?{CERTIFICATE_PARAM}{}#apple-fox-river-stone",
            "ab".repeat(32)
        );
        let links = [long.as_str(), "http://box/rooms/4827#apple-fox-river-stone"];
        for link in links {
            let RoomAddress { code, server } = RoomAddress::parse(link).expect("the link is valid");
            assert_eq!(server.expect("the link names a server").link(&code), link);
        }
        for invalid in [
            "https://box/rooms/4827",
            "ftp://box/rooms/1#fox-fox-fox-fox",
            &long.replace("abab", ""),
        ] {
            assert!(RoomAddress::parse(invalid).is_err(), "{invalid}");
        }
        fuzz_text(&links, |text| RoomAddress::parse(text).is_ok());
    }
}
