//! Extracts the room and the participant's token from a request.
//!
//! Applications and scripts send the token in a header. A browser cannot add a header to a download
//! or a WebSocket, so it also gets a cookie. The cookie is accepted only for reads and for
//! rejoining. Rejoining also requires proof that the client knows the room's code, so other sites
//! cannot use the cookie to make changes. As everywhere else, `request_guard` rejects cross-site
//! WebSockets.

use super::cookie;
use crate::request_guard;
use http::{Method, Request, Uri};
use larder_rest_api::RoomToken;
use larder_rest_proto::ROOM_TOKEN_HEADER;

/// Prefixes the path of a file transfer call with `/api`, which the Chunked File Transfer
/// specification omits.
pub(crate) fn add_api_prefix<B>(request: &mut Request<B>) {
    if let Some(room_path) = request.uri().path().strip_prefix("/rooms/")
        && let Some((_room, call)) = room_path.split_once('/')
        && call.starts_with("file-transfer")
        && let Some(path) = request.uri().path_and_query()
        && let Ok(uri) = format!("/api{path}").parse::<Uri>()
    {
        *request.uri_mut() = uri;
    }
}

/// Returns the ID of the room that a path refers to. Room IDs never need escaping.
pub(crate) fn room_id(path: &str) -> Option<&str> {
    path.strip_prefix("/api/rooms/")?.split('/').next()
}

/// Returns true if the request is an attempt to join a room with a code.
pub(crate) fn is_join<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST && request.uri().path().ends_with("/join")
}

/// Returns the participant's token for `room`. `is_secure` is true if the request came over HTTPS.
pub(crate) fn token<B>(request: &Request<B>, room: &str, is_secure: bool) -> Option<RoomToken> {
    let headers = request.headers();
    if let Some(secret) = headers.get(ROOM_TOKEN_HEADER) {
        return Some(RoomToken {
            secret: secret.to_str().ok()?.to_owned(),
            is_cookie: false,
        });
    }

    let accepts_cookie = request_guard::is_read_only(request.method()) || is_join(request);
    if !accepts_cookie {
        return None;
    }
    Some(RoomToken {
        secret: cookie::room_secret(headers, room, is_secure)?,
        is_cookie: true,
    })
}
