//! The kinds of credentials that an endpoint accepts, and the reasons that authentication can fail.
//! Also redacts the secrets in invitation and share link paths for logging.

use larder_services::{RequestClient, looks_like_token};
use std::borrow::Cow;
use std::sync::Arc;

/// Why a request could not be authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthError {
    /// The credentials are missing or wrong.
    Unknown,
    /// Too many attempts; retry after this many seconds.
    RateLimited(u64),
    /// Too busy to check the credentials; retry after this many seconds.
    Busy(u64),
    /// The password is correct, but the user has two-factor authentication and the request has no
    /// code.
    NeedsCode,
    /// The credentials are correct, but the user has to set up a second factor first.
    NeedsEnrollment,
    /// The request uses a session cookie and would modify something, but lacks the session's CSRF
    /// token.
    NeedsCsrfToken,
}

/// The secret in a session cookie, passed as an HTTP extension. The server layer above the API
/// reads and writes the cookie itself.
///
/// On a request, this is the secret that the client sent. On a response, it is the secret to set,
/// and `None` deletes the cookie.
#[derive(Clone)]
pub struct SessionCookie(pub Option<String>);

/// Omits the secret, so that it never ends up in a log.
impl std::fmt::Debug for SessionCookie {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionCookie").finish_non_exhaustive()
    }
}

/// A request extension that describes an unauthenticated client, so that the audit log can identify
/// the client if it signs up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnauthenticatedClient(pub Arc<RequestClient>);

/// The kinds of credentials that an endpoint accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedCredentials {
    /// A user name and password.
    Password,
    /// A token.
    Token,
    /// Either a password or a token.
    Either,
}

/// Path prefixes that are followed by the secret of a shareable link. These secrets are redacted
/// based on their position in the path. Recognizing them by their form is not enough, because an
/// extra character, such as a sentence's final period, would stop a secret from looking like a
/// token.
const SECRET_PREFIXES: [&str; 5] = [
    "/s/",
    "/api/guest/",
    "/invite/",
    "/index.php/login/v2/flow/",
    "/remote.php/direct/",
];

/// Redacts a URL path for logging. Removes the secrets of links, and any segment that looks like a
/// token. WebDAV file paths are left unchanged.
pub fn redact_secrets(path: &str) -> Cow<'_, str> {
    let prefix = SECRET_PREFIXES
        .iter()
        .find(|prefix| path.starts_with(**prefix));
    // The secret is the segment after the prefix's last slash.
    let secret_index = prefix.map(|prefix| prefix.matches('/').count());
    let is_secret =
        |index: usize, part: &str| Some(index) == secret_index || looks_like_token(part);

    let parts = path.split('/').enumerate();
    if path.starts_with("/dav/") || !parts.clone().any(|(index, part)| is_secret(index, part)) {
        return Cow::Borrowed(path);
    }
    let parts: Vec<&str> = parts
        .map(|(index, part)| if is_secret(index, part) { "…" } else { part })
        .collect();
    Cow::Owned(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_secrets_in_paths() {
        let secret = "A".repeat(43);
        for (path, logged) in [
            (
                format!("/api/invites/{secret}/accept"),
                "/api/invites/…/accept".to_owned(),
            ),
            (format!("/invite/{secret}"), "/invite/…".to_owned()),
            (format!("/s/{secret}./trip"), "/s/…/trip".to_owned()),
            (
                format!("/index.php/login/v2/flow/{secret}%20"),
                "/index.php/login/v2/flow/…".to_owned(),
            ),
            (format!("/dav/home/{secret}"), format!("/dav/home/{secret}")),
            (
                "/api/projects/home".to_owned(),
                "/api/projects/home".to_owned(),
            ),
        ] {
            assert_eq!(redact_secrets(&path), logged);
        }
    }
}
