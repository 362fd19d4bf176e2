//! Finds the room of a request, and the token of its participant.
//!
//! Programs and scripts send the token in a header. A browser cannot add one to a download or a socket, so it
//! also has a cookie. That counts only for reading, and for joining again, which needs the proof: no other
//! site can make a change with it. `browser` refuses sockets of other sites, as everywhere.

use super::cookie;
use crate::browser;
use http::{Method, Request, Uri};
use larder_messages::ROOM_TOKEN_HEADER;
use larder_rest::RoomToken;

/// Gives a call about transfers the path of the API. Older clients make these calls without `/api`.
pub(crate) fn turn<B>(request: &mut Request<B>) {
    let below = request.uri().path().strip_prefix("/rooms/").and_then(|rest| rest.split_once('/'));
    if below.is_some_and(|(_, rest)| rest.starts_with("file-transfer"))
        && let Some(Ok(uri)) = request.uri().path_and_query().map(|own| format!("/api{own}").parse::<Uri>())
    {
        *request.uri_mut() = uri;
    }
}

/// Returns the id of the room that a path is about. An id needs no escapes.
pub(crate) fn room_of(path: &str) -> Option<&str> {
    path.strip_prefix("/api/rooms/")?.split('/').next()
}

/// Returns true if a request about a room tries a code.
pub(crate) fn is_join<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST && request.uri().path().ends_with("/join")
}

/// Returns the token of a request about a room, which came over HTTPS if `is_secure`.
pub(crate) fn token<B>(request: &Request<B>, room: &str, is_secure: bool) -> Option<RoomToken> {
    let headers = request.headers();
    if let Some(secret) = headers.get(ROOM_TOKEN_HEADER) {
        return Some(RoomToken { secret: secret.to_str().ok()?.to_owned(), is_cookie: false });
    }
    let counts = browser::is_reading(request.method()) || is_join(request);
    let secret = cookie::room_secret(headers, room, is_secure).filter(|_| counts)?;
    Some(RoomToken { secret, is_cookie: true })
}
