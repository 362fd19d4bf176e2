//! Links to rooms, and the servers that they name. A link vouches for a certificate that no authority has
//! signed, so its receiver needs no set-up. Source: `docs/design/room-keys.md`.

use super::super::access::running;
use super::super::team_server::{RunningServer, TeamServer};
use crate::actor::host_name;
use crate::remote::certificates::trusted;
use crate::remote::credentials::{RegisteredServer, server_of};
use larder_core::{Error, Result, hex};
use larder_http::tls::FINGERPRINT;
use larder_remote::room::RoomCode;
use larder_remote::{ApiClient, Credentials, DistrustedCertificate};
use qrcodegen::{QrCode, QrCodeEcc};
use std::net::UdpSocket;

/// The parameter of a link with the fingerprint.
const CERTIFICATE: &str = "certificate=";
/// The light border of a QR code, in modules. The standard has four, but two are enough on a screen.
const BORDER: i32 = 2;

/// A server, as a link names it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RoomServer {
    pub(super) url: String,
    /// The hexadecimal digits of the certificate to trust in place of the system's.
    fingerprint: Option<String>,
    /// True if this machine has no account there.
    pub(super) is_guest: bool,
}

/// A room as a user names it: by its code, or by a link.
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
            return Ok(Self { code: text.parse()?, server: None });
        };
        let Some((room, words)) = rest.split_once('#') else {
            return Err(Error::invalid("the link lacks the four words after #").advise("put it in quotes"));
        };
        let (number, query) = room.split_once('?').unwrap_or((room, ""));
        let fingerprint = query.split('&').find_map(|pair| pair.strip_prefix(CERTIFICATE)).map(str::to_owned);
        if fingerprint.as_ref().is_some_and(|digits| hex::bytes(digits).is_none_or(|hash| hash.len() != 32)) {
            return Err(Error::invalid("the link is damaged: its certificate needs 64 hexadecimal digits"));
        }
        let url = server_of(url)?;
        let server = RoomServer { is_guest: !RegisteredServer::is_known(&url), url, fingerprint };
        Ok(Self { code: format!("{number}-{words}").parse()?, server: Some(server) })
    }
}

impl RoomServer {
    /// Returns `server` as other machines reach it.
    ///
    /// # Errors
    /// `Unavailable` if no server runs for the drive on this machine.
    pub(super) fn for_sender(server: &TeamServer) -> Result<Self> {
        let digits = |text: Option<&str>| Some(text?.strip_prefix(FINGERPRINT)?.replace(':', ""));
        if let Some(RegisteredServer { url, ca, .. }) = server.login() {
            return Ok(Self { url: url.clone(), fingerprint: digits(ca.as_deref()), is_guest: false });
        }
        let RunningServer { url, public_url, fingerprint } = running(server)?;
        let fingerprint = digits(fingerprint.as_deref());
        Ok(match public_url {
            // A proxy may show another certificate there.
            Some(url) => {
                let fingerprint = fingerprint.filter(|own| distrusted_at(&url).as_ref() == Some(own));
                Self { url, fingerprint, is_guest: false }
            }
            None => Self { url: with_address(url), fingerprint, is_guest: false },
        })
    }

    pub(super) fn link(&self, code: &RoomCode) -> String {
        let query = self.fingerprint.as_ref().map(|digits| format!("?{CERTIFICATE}{digits}"));
        code.link(&self.url, &query.unwrap_or_default())
    }

    /// Returns a connection of this device if it is logged in there, and otherwise that of a guest.
    ///
    /// # Errors
    /// `Corrupt` for a damaged log-in; errors from starting a thread.
    pub(super) fn connection(&self) -> Result<ApiClient> {
        if !self.is_guest {
            return RegisteredServer::load(&self.url)?.connection();
        }
        let fingerprint = self.fingerprint.as_ref().map(|digits| format!("{FINGERPRINT}{digits}"));
        ApiClient::new(&self.url, &Credentials::Guest, trusted(fingerprint.as_deref())?)
    }

    /// Returns `server` for a receiver, who needs no account at the drive on this machine.
    ///
    /// # Errors
    /// `Unavailable` if no server runs for that drive.
    pub(super) fn for_receiver(server: &TeamServer) -> Result<Self> {
        if server.login().is_some() {
            return Self::for_sender(server);
        }
        let RunningServer { url, fingerprint, .. } = running(server)?;
        Ok(Self { url, fingerprint: fingerprint.map(|text| text.replace(FINGERPRINT, "")), is_guest: true })
    }
}

/// Returns a note about a `link` whose certificate no browser knows.
pub(super) fn note_on_certificate(link: &str) -> Option<&'static str> {
    link.contains(CERTIFICATE)
        .then_some("a browser first warns of this server's certificate: choose Advanced, then Proceed")
}

/// Returns the fingerprint of the certificate at `url`, if this machine does not trust it.
fn distrusted_at(url: &str) -> Option<String> {
    let client = ApiClient::new(url, &Credentials::Guest, Vec::new()).ok()?;
    let error = client.json::<serde_json::Value>(http::Method::GET, "/status.php", Vec::new()).err()?;
    DistrustedCertificate::from_error(&error).map(|shown| hex::digits(&shown.fingerprint))
}

/// Replaces the name of this machine in `url`, which phones do not know, by its address in the network.
fn with_address(url: String) -> String {
    let own = UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
        // It only chooses the route, and sends nothing. Source of the address: RFC 5737.
        socket.connect("192.0.2.1:9")?;
        socket.local_addr()
    });
    let name = host_name();
    match own {
        Ok(own) if !name.contains('.') => url.replace(&format!("://{name}:"), &format!("://{}:", own.ip())),
        _ => url,
    }
}

/// Returns `link` as a QR code for a terminal: black on white, with two modules in each letter.
pub(super) fn qr_code(link: &str) -> String {
    let Ok(code) = QrCode::encode_text(link, QrCodeEcc::Low) else { return String::new() };
    let all = -BORDER..code.size() + BORDER;
    let mut text = "\n".to_owned();
    for y in all.clone().step_by(2) {
        text += "  \x1b[38;5;16;48;5;231m";
        text.extend(all.clone().map(|x| match (code.get_module(x, y), code.get_module(x, y + 1)) {
            (true, true) => '█',
            (true, false) => '▀',
            (false, true) => '▄',
            (false, false) => ' ',
        }));
        text += "\x1b[0m\n";
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn no_link_panics_and_valid_ones_come_back() {
        let long =
            format!("https://box:1/drive/rooms/4827?{CERTIFICATE}{}#apple-fox-river-stone", "ab".repeat(32));
        let links = [long.as_str(), "http://box/rooms/4827#apple-fox-river-stone"];
        for link in links {
            let RoomAddress { code, server } = RoomAddress::parse(link).expect("the link is valid");
            assert_eq!(server.expect("it names a server").link(&code), link);
        }
        for wrong in
            ["https://box/rooms/4827", "ftp://box/rooms/1#fox-fox-fox-fox", &long.replace("abab", "")]
        {
            assert!(RoomAddress::parse(wrong).is_err(), "{wrong}");
        }
        fuzz_text(&links, |text| RoomAddress::parse(text).is_ok());
    }
}
