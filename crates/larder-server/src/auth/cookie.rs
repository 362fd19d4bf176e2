//! Reads and sets the cookies for sessions, pending logins and rooms. See RFC 6265 and, for the
//! name prefix, draft-ietf-httpbis-rfc6265bis.

use http::header::{self, HeaderMap, HeaderValue};

/// The session cookie's name over HTTPS. With this prefix, browsers accept the cookie only from
/// this host, which prevents session fixation by other sites.
const NAME: &str = "__Host-larder";
/// The session cookie's name over plain HTTP, where browsers reject the prefix.
const PLAIN_NAME: &str = "larder";
/// The names of the cookie for a login in progress, over HTTPS and plain HTTP.
const LOGIN_NAME: &str = "__Host-larder-log-in";
const PLAIN_LOGIN_NAME: &str = "larder-log-in";
/// The session cookie's lifetime in seconds, which is the maximum that browsers accept. The server
/// expires the session earlier.
const MAX_AGE_S: u32 = 400 * 24 * 3600;
/// The lifetime of a room's cookie in seconds. Rooms expire after a day.
const ROOM_MAX_AGE_S: u32 = 24 * 3600;

/// Returns the secret in a request's session cookie. `is_secure` is true if the request came over
/// HTTPS.
pub(crate) fn secret(headers: &HeaderMap, is_secure: bool) -> Option<&str> {
    values(headers, if is_secure { NAME } else { PLAIN_NAME }).next()
}

/// Returns true if a request has the session cookie that is used over plain HTTP.
pub(crate) fn has_plain_session(headers: &HeaderMap) -> bool {
    values(headers, PLAIN_NAME).next().is_some()
}

/// Returns the secret of the login that is in progress in the requesting browser.
pub(crate) fn login_secret(headers: &HeaderMap, is_secure: bool) -> Option<&str> {
    values(headers, login_cookie_name(is_secure)).next()
}

/// Returns the token in the cookie of a room.
pub(crate) fn room_secret(headers: &HeaderMap, room: &str, is_secure: bool) -> Option<String> {
    values(headers, &room_cookie_name(room, is_secure))
        .next()
        .map(str::to_owned)
}

/// Returns the Set-Cookie value that stores a room token. `room` must be the ID of an open room.
pub(crate) fn set_room(room: &str, secret: &str, is_secure: bool) -> HeaderValue {
    value(
        &format!(
            "{}={secret}; Max-Age={ROOM_MAX_AGE_S}",
            room_cookie_name(room, is_secure)
        ),
        is_secure,
    )
}

fn login_cookie_name(is_secure: bool) -> &'static str {
    if is_secure {
        LOGIN_NAME
    } else {
        PLAIN_LOGIN_NAME
    }
}

fn room_cookie_name(room: &str, is_secure: bool) -> String {
    format!("{}-room-{room}", if is_secure { NAME } else { PLAIN_NAME })
}

/// Returns the values of all cookies with this name.
pub(crate) fn values<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a str> {
    let fields = headers
        .get_all(header::COOKIE)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let pairs = fields.flat_map(|value| value.split(';'));
    let cookies = pairs.filter_map(|pair| pair.trim().split_once('='));
    cookies
        .filter(move |(key, _)| *key == name)
        .map(|(_, value)| value)
}

/// Returns the Set-Cookie value that stores a session secret, or deletes the cookie for `None`.
pub(crate) fn set(secret: Option<&str>, is_secure: bool) -> HeaderValue {
    let name = if is_secure { NAME } else { PLAIN_NAME };
    let max_age_s = if secret.is_some() { MAX_AGE_S } else { 0 };
    value(
        &format!("{name}={}; Max-Age={max_age_s}", secret.unwrap_or_default()),
        is_secure,
    )
}

/// Returns the Set-Cookie value for a login in progress, or deletes the cookie for `None`. The
/// browser discards the cookie when it is closed.
pub(crate) fn set_login(secret: Option<&str>, is_secure: bool) -> HeaderValue {
    let name = login_cookie_name(is_secure);
    let expiry = if secret.is_some() { "" } else { "; Max-Age=0" };
    value(
        &format!("{name}={}{expiry}", secret.unwrap_or_default()),
        is_secure,
    )
}

/// Returns the Set-Cookie value for `cookie`, with attributes that keep scripts and other sites'
/// pages from using it.
fn value(cookie: &str, is_secure: bool) -> HeaderValue {
    let secure = if is_secure { "; Secure" } else { "" };
    let text = format!("{cookie}; Path=/; HttpOnly; SameSite=Lax{secure}");
    HeaderValue::try_from(text).expect("secrets contain only Base64 characters")
}

/// Checks that a value never extends into the next cookie.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else {
        return;
    };
    let headers = HeaderMap::from_iter([(header::COOKIE, value)]);
    assert!(values(&headers, PLAIN_NAME).all(|value| !value.contains(';')));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn cookie_name_depends_on_the_scheme() {
        let value =
            HeaderValue::from_static("a=b; larder=plain;__Host-larder=secure; larder=other");
        let headers = HeaderMap::from_iter([(header::COOKIE, value)]);
        assert_eq!(secret(&headers, true), Some("secure"));
        assert_eq!(secret(&headers, false), Some("plain"));
        assert_eq!(secret(&HeaderMap::new(), true), None);
    }

    #[test]
    fn parsing_never_panics_or_merges_cookies() {
        fuzz(&seeds("http_headers/cookie"), fuzz_check);
    }

    #[test]
    fn cookies_are_http_only_and_same_site() {
        assert_eq!(
            set(Some("x"), true),
            "__Host-larder=x; Max-Age=34560000; Path=/; HttpOnly; SameSite=Lax; Secure"
        );
        assert_eq!(
            set(None, false),
            "larder=; Max-Age=0; Path=/; HttpOnly; SameSite=Lax"
        );
        let login = set_login(Some("x"), true);
        assert_eq!(
            login,
            "__Host-larder-log-in=x; Path=/; HttpOnly; SameSite=Lax; Secure"
        );
    }
}
