//! Reads cookies, and makes those of sessions, log-ins and rooms. Sources: RFC 6265 and, for the prefix of
//! its name, draft-ietf-httpbis-rfc6265bis.

use http::header::{self, HeaderMap, HeaderValue};

/// The name over HTTPS. With this prefix, browsers accept the cookie from this host only, so no other site
/// can choose a session for a user.
const NAME: &str = "__Host-larder";
/// The name over plain HTTP, over which browsers refuse the prefix.
const PLAIN_NAME: &str = "larder";
/// The same names for the cookie of a log-in that has begun in this browser.
const LOG_IN_NAME: &str = "__Host-larder-log-in";
const PLAIN_LOG_IN_NAME: &str = "larder-log-in";
/// The time for which a browser keeps the cookie, in seconds: the maximum that browsers accept. The server
/// ends the session earlier.
const MAX_AGE_S: u32 = 400 * 24 * 3600;
/// The same for the cookie of a room, which ends after a day.
const ROOM_MAX_AGE_S: u32 = 24 * 3600;

/// Returns the secret in the cookie of a request, which came over HTTPS if `is_secure`.
pub(crate) fn secret(headers: &HeaderMap, is_secure: bool) -> Option<&str> {
    values(headers, if is_secure { NAME } else { PLAIN_NAME }).next()
}

/// Returns the secret of the log-in that has begun in the browser of a request.
pub(crate) fn log_in_secret(headers: &HeaderMap, is_secure: bool) -> Option<&str> {
    values(headers, if is_secure { LOG_IN_NAME } else { PLAIN_LOG_IN_NAME }).next()
}

/// Returns the token in the cookie of a room.
pub(crate) fn room_secret(headers: &HeaderMap, room: &str, is_secure: bool) -> Option<String> {
    values(headers, &room_name(room, is_secure)).next().map(str::to_owned)
}

/// Returns the header Set-Cookie that stores such a token. `room` is the id of a room that is open.
pub(crate) fn set_room(room: &str, secret: &str, is_secure: bool) -> HeaderValue {
    value(&format!("{}={secret}; Max-Age={ROOM_MAX_AGE_S}", room_name(room, is_secure)), is_secure)
}

fn room_name(room: &str, is_secure: bool) -> String {
    format!("{}-room-{room}", if is_secure { NAME } else { PLAIN_NAME })
}

/// Returns the values of all cookies with this name.
pub(crate) fn values<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a str> {
    let fields = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let pairs = fields.flat_map(|value| value.split(';'));
    let cookies = pairs.filter_map(|pair| pair.trim().split_once('='));
    cookies.filter(move |(own, _)| *own == name).map(|(_, value)| value)
}

/// Returns the header Set-Cookie that stores a secret, or deletes the cookie for `None`.
pub(crate) fn set(secret: Option<&str>, is_secure: bool) -> HeaderValue {
    let name = if is_secure { NAME } else { PLAIN_NAME };
    let max_age_s = secret.map_or(0, |_| MAX_AGE_S);
    value(&format!("{name}={}; Max-Age={max_age_s}", secret.unwrap_or_default()), is_secure)
}

/// Does the same for a log-in that has begun. The browser forgets it when it is closed.
pub(crate) fn set_log_in(secret: Option<&str>, is_secure: bool) -> HeaderValue {
    let name = if is_secure { LOG_IN_NAME } else { PLAIN_LOG_IN_NAME };
    let end = if secret.is_some() { "" } else { "; Max-Age=0" };
    value(&format!("{name}={}{end}", secret.unwrap_or_default()), is_secure)
}

/// Returns a cookie that neither scripts nor pages of other sites can use.
fn value(cookie: &str, is_secure: bool) -> HeaderValue {
    let secure = if is_secure { "; Secure" } else { "" };
    let text = format!("{cookie}; Path=/; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::try_from(text).expect("a secret has letters of Base64 only")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn a_cookie_is_found_by_the_name_for_its_scheme() {
        let value = HeaderValue::from_static("a=b; larder=plain;__Host-larder=secure; larder=other");
        let headers = HeaderMap::from_iter([(header::COOKIE, value)]);
        assert_eq!(secret(&headers, true), Some("secure"));
        assert_eq!(secret(&headers, false), Some("plain"));
        assert_eq!(secret(&HeaderMap::new(), true), None);
    }

    #[test]
    fn no_cookie_panics_or_has_another_one_in_its_value() {
        fuzz(&["a=b; larder=plain;__Host-larder=secure; larder=other"], |bytes| {
            let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
            let headers = HeaderMap::from_iter([(header::COOKIE, value)]);
            assert!(values(&headers, PLAIN_NAME).all(|value| !value.contains(';')));
        });
    }

    #[test]
    fn scripts_and_other_sites_do_not_get_the_cookie() {
        assert_eq!(
            set(Some("x"), true),
            "__Host-larder=x; Max-Age=34560000; Path=/; HttpOnly; SameSite=Lax; Secure"
        );
        assert_eq!(set(None, false), "larder=; Max-Age=0; Path=/; HttpOnly; SameSite=Lax");
        let log_in = set_log_in(Some("x"), true);
        assert_eq!(log_in, "__Host-larder-log-in=x; Path=/; HttpOnly; SameSite=Lax; Secure");
    }
}
