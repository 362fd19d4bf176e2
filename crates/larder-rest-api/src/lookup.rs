//! Finds the endpoint that a request calls. `has` decides between this API and the device protocol.
//! `endpoint` then checks if the caller may make the call.

use crate::access::Access;
use crate::endpoint::{Endpoint, PATH};
use crate::table::ENDPOINTS;
use http::StatusCode;
use http::header::{self, HeaderValue};
use larder_api::Failure;
use larder_core::ErrorKind;
use larder_protocol::bytes_of;

/// The prefix of most paths of the device protocol. No path of this API has it.
const OF_DEVICES: &str = "/api/v1/projects/";

/// A call of an endpoint.
pub(crate) struct EndpointMatch {
    pub(crate) endpoint: &'static Endpoint,
    /// The variable parts of the path, with their names.
    pub(crate) params: Vec<(&'static str, String)>,
}

/// Returns true if an endpoint has this path.
pub fn has(path: &str) -> bool {
    // Most calls are those of devices, which should not pay for a search.
    !path.starts_with(OF_DEVICES) && ENDPOINTS.iter().any(|endpoint| endpoint.parts(path).is_some())
}

/// Returns true if requests with this path carry the content of files: those of devices for a project, and
/// the pieces of an upload.
pub fn carries_files(path: &str) -> bool {
    let mut streamed = ENDPOINTS.iter().filter(|endpoint| !endpoint.media.is_empty());
    // The other ones create an upload.
    let is_piece = |endpoint: &Endpoint| endpoint.path.ends_with('}') && endpoint.parts(path).is_some();
    path.starts_with(OF_DEVICES) || streamed.any(is_piece)
}

/// Returns true if a request needs the password of its user, which a session sends in the body.
pub fn takes_password(method: &str, path: &str) -> bool {
    let mut with_password = ENDPOINTS.iter().filter(|endpoint| endpoint.access == Access::Password);
    with_password.any(|endpoint| endpoint.method == method && endpoint.parts(path).is_some())
}

/// Finds the endpoint that a request calls.
///
/// # Errors
/// 404 for an unknown path; 405 for another method; 400 for a path that cannot be decoded.
pub(crate) fn find(method: &str, path: &str) -> Result<EndpointMatch, Failure> {
    let mut allowed = Vec::new();
    for endpoint in ENDPOINTS {
        let Some(parts) = endpoint.parts(path) else { continue };
        if !endpoint.has_method(method) {
            allowed.push(endpoint.method);
            continue;
        }
        let mut params = Vec::with_capacity(parts.len());
        for (name, part) in parts {
            params.push((name, decoded(name, part)?));
        }
        return Ok(EndpointMatch { endpoint, params });
    }
    if allowed.is_empty() {
        let what = "no API call has this URL";
        return Err(Failure::new(StatusCode::NOT_FOUND, ErrorKind::NotFound, what));
    }
    let allowed = allowed.join(", ");
    let what = format!("method not allowed: expected {allowed}");
    let failure = Failure::new(StatusCode::METHOD_NOT_ALLOWED, ErrorKind::Unsupported, what);
    Err(failure
        .header(header::ALLOW, HeaderValue::try_from(allowed).expect("methods consist of ASCII letters")))
}

/// Decodes a variable part of a path. The path of a file stays encoded, because its names are decoded one by
/// one.
///
/// # Errors
/// 400 if it is not percent-encoded UTF-8.
fn decoded(name: &str, part: &str) -> Result<String, Failure> {
    if name == PATH {
        return Ok(part.to_owned());
    }
    let bytes = bytes_of(part).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    bytes.ok_or_else(|| Failure::invalid(name, "expected percent-encoded UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_endpoint_is_found_by_its_path() {
        for endpoint in ENDPOINTS {
            assert!(has(endpoint.path), "{}", endpoint.path);
        }
        assert!(!has("/api/v1/projects/home") && !has("/api/v1/projects/home/devices/x/rules"));
    }

    #[test]
    fn pieces_of_uploads_carry_files_and_their_creation_does_not() {
        for path in ["/api/sync/upload/3f0c/chunk/7", "/api/tus/3f0c", "/api/v1/projects/home/commits"] {
            assert!(carries_files(path), "{path}");
        }
        assert!(carries_files("/api/uploads/3f0c/chunks/7"));
        for path in ["/api/sync/upload/start", "/api/sync/upload/3f0c/progress", "/api/tus", "/api/me"] {
            assert!(!carries_files(path), "{path}");
        }
    }
}
