//! The credentials that a call accepts, and the reasons for a refusal. Secrets in the paths of invitations
//! and share links are kept out of the log.

use larder_team::{RequestClient, is_token};
use std::borrow::Cow;
use std::sync::Arc;

/// The reason why a request has no authenticated caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthError {
    /// The credentials are missing or wrong.
    Unknown,
    /// Too many attempts; retry after this many seconds.
    TooMany(u64),
    /// Too busy to check the credentials; retry after this many seconds.
    Busy(u64),
    /// The password is right, but its user has a second factor, and the request has no code.
    NeedsCode,
    /// The request came with the cookie of a session, and would change something without its CSRF token.
    NeedsCsrfToken,
}

/// The secret in the cookie of a session. The server above this API reads and writes the cookies. In the
/// extensions of a request, this is the secret that came with it. In those of a response, it is the secret to
/// set, and `None` deletes the cookie.
#[derive(Clone)]
pub struct SessionCookie(pub Option<String>);

/// Leaves out the secret, so that no log contains it.
impl std::fmt::Debug for SessionCookie {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionCookie").finish_non_exhaustive()
    }
}

/// A client without an authenticated caller, as an extension of its request. The audit log names it if it
/// signs up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownClient(pub Arc<RequestClient>);

/// The credentials that a call accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedCredentials {
    /// The name and the password of a user.
    Password,
    /// A token.
    Token,
    /// One of the two.
    Either,
}

/// The paths before the secrets of links that people pass on. With a letter too many, such as the dot behind
/// a sentence, a secret has another form.
const BEFORE_SECRETS: [&str; 3] = ["/s/", "/invite/", "/index.php/login/v2/flow/"];

/// Returns the path of a URL for the log. The secrets of links are left out, and so are parts that have the
/// form of a secret, except in the paths of files.
pub fn without_secrets(path: &str) -> Cow<'_, str> {
    let before = BEFORE_SECRETS.iter().find(|before| path.starts_with(**before));
    let place = before.map(|before| before.matches('/').count());
    let is_secret = |(at, part): (usize, &str)| Some(at) == place || is_token(part);
    if path.starts_with("/dav/") || !path.split('/').enumerate().any(is_secret) {
        return Cow::Borrowed(path);
    }
    let parts = path.split('/').enumerate();
    let parts: Vec<&str> = parts.map(|part| if is_secret(part) { "…" } else { part.1 }).collect();
    Cow::Owned(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_contains_no_secret_of_a_path() {
        let secret = "A".repeat(43);
        for (path, logged) in [
            (format!("/api/invites/{secret}/accept"), "/api/invites/…/accept".to_owned()),
            (format!("/invite/{secret}"), "/invite/…".to_owned()),
            (format!("/s/{secret}./trip"), "/s/…/trip".to_owned()),
            (format!("/index.php/login/v2/flow/{secret}%20"), "/index.php/login/v2/flow/…".to_owned()),
            (format!("/dav/home/{secret}"), format!("/dav/home/{secret}")),
            ("/api/projects/home".to_owned(), "/api/projects/home".to_owned()),
        ] {
            assert_eq!(without_secrets(&path), logged);
        }
    }
}
