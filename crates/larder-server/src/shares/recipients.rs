//! Tells apart the recipients of a link that has a download limit.
//!
//! A browser gets a random ID in a cookie when it opens the link's page. A client without that
//! cookie, such as curl, is identified by its network address and its `User-Agent`. Its first
//! download offers it that ID as a cookie, so that it can go on from another network.
//!
//! The server cannot tell a second client without a cookie from a retry of the first, if both have
//! the same address and run the same program. They are one recipient.

use crate::auth::cookie;
use crate::auth::login_limiter::network;
use crate::system::Random;
use http::header::{self, HeaderMap, HeaderValue};
use larder_services::{Services, ShareLink};
use std::net::IpAddr;

/// The name of the cookie that holds a [`Recipient`]. It is encrypted, so that nobody can pose as a
/// client whose address they know.
const COOKIE: &str = "larder-download";
/// Each response renews the cookie. It has to outlast that response, and the day for which a counted
/// download can go on.
const COOKIE_MAX_AGE_S: u64 = 2 * 24 * 3600;

/// The ID of a recipient.
#[derive(Clone, Copy)]
pub(super) struct Recipient(pub(super) [u8; 32]);

impl Recipient {
    /// Returns a new ID, for a client that opens a page.
    pub(super) fn generate(random: Random) -> Self {
        Self(random.array())
    }

    /// Returns the ID of a client that downloads without a cookie.
    pub(super) fn from_address(address: IpAddr, request_headers: &HeaderMap) -> Self {
        let program = request_headers
            .get(header::USER_AGENT)
            .map_or(&b""[..], HeaderValue::as_bytes);
        let network = format!("{} ", network(address));
        Self(*blake3::hash(&[network.as_bytes(), program].concat()).as_bytes())
    }

    /// Returns the ID in a request's cookie for `link`, if it has one.
    pub(super) fn from_cookie(
        services: &Services,
        link: &ShareLink,
        request_headers: &HeaderMap,
    ) -> Option<Self> {
        cookie::values(request_headers, COOKIE).find_map(|value| {
            let cipher = services.cipher().ok()?;
            let id = cipher.decrypt(&cookie_context(link), value)?;
            id.try_into().ok().map(Self)
        })
    }

    /// Returns the `Set-Cookie` value that stores this ID for the link at the URL path `path`.
    /// Returns `None` if the server's encryption key is unavailable.
    pub(super) fn cookie(
        self,
        services: &Services,
        link: &ShareLink,
        path: &str,
    ) -> Option<String> {
        let cipher = services.cipher().ok()?;
        let value = cipher.encrypt(&cookie_context(link), &self.0);
        // `Lax`, because the link may have been opened from another site, such as a webmail.
        Some(format!(
            "{COOKIE}={value}; Path={path}; Max-Age={COOKIE_MAX_AGE_S}; HttpOnly; SameSite=Lax"
        ))
    }
}

fn cookie_context(link: &ShareLink) -> String {
    format!("recipient of link {}", link.id)
}
