//! Matches a request to its endpoint, after which `endpoint` authorizes the caller. The server uses
//! `is_rest_path` to route between this API and the device protocol.

use crate::access::AccessRule;
use crate::endpoint::{Endpoint, PATH};
use crate::table::ENDPOINTS;
use http::StatusCode;
use http::header::{self, HeaderValue};
use larder_api_common::Failure;
use larder_core::ErrorKind;
use larder_device_proto::unescape_bytes;

/// The prefix of most device protocol paths. No REST endpoint starts with it.
const DEVICE_API_PREFIX: &str = "/api/v1/projects/";

/// The endpoint that a request matched.
pub(crate) struct EndpointMatch {
    pub(crate) endpoint: &'static Endpoint,
    /// The path parameters, as names and values.
    pub(crate) params: Vec<(&'static str, String)>,
}

/// Returns true if `path` belongs to a REST endpoint.
pub fn is_rest_path(path: &str) -> bool {
    // Most requests come from devices, and should not pay for searching the table.
    !path.starts_with(DEVICE_API_PREFIX)
        && ENDPOINTS
            .iter()
            .any(|endpoint| endpoint.params(path).is_some())
}

/// Returns true if requests to `path` carry file content. These are the device protocol's project
/// requests, and the parts of an upload.
pub fn carries_files(path: &str) -> bool {
    let mut streamed = ENDPOINTS
        .iter()
        .filter(|endpoint| !endpoint.media.is_empty());
    // A part's URL ends in a path parameter. The other streaming endpoints create an upload.
    let is_upload_part =
        |endpoint: &Endpoint| endpoint.path.ends_with('}') && endpoint.params(path).is_some();
    path.starts_with(DEVICE_API_PREFIX) || streamed.any(is_upload_part)
}

/// Returns true if the endpoint requires the user's password, which a session sends in the request
/// body.
pub fn takes_password(method: &str, path: &str) -> bool {
    let mut with_password = ENDPOINTS
        .iter()
        .filter(|endpoint| endpoint.access == AccessRule::PasswordInRequest);
    with_password.any(|endpoint| endpoint.method == method && endpoint.params(path).is_some())
}

/// Finds the endpoint for a request.
///
/// # Errors
/// 404 for an unknown path, 405 for an unsupported method, and 400 if the path cannot be decoded.
pub(crate) fn find(method: &str, path: &str) -> Result<EndpointMatch, Failure> {
    let mut allowed = Vec::new();
    for endpoint in ENDPOINTS {
        let Some(parts) = endpoint.params(path) else {
            continue;
        };
        if !endpoint.has_method(method) {
            allowed.push(endpoint.method);
            continue;
        }

        let mut params = Vec::with_capacity(parts.len());
        for (name, part) in parts {
            params.push((name, decode_param(name, part)?));
        }
        return Ok(EndpointMatch { endpoint, params });
    }

    if allowed.is_empty() {
        let message = "no API call has this URL";
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            ErrorKind::NotFound,
            message,
        ));
    }

    let allowed = allowed.join(", ");
    let message = format!("method not allowed: expected {allowed}");
    let failure = Failure::new(
        StatusCode::METHOD_NOT_ALLOWED,
        ErrorKind::Unsupported,
        message,
    );
    Err(failure.header(
        header::ALLOW,
        HeaderValue::try_from(allowed).expect("methods consist of ASCII letters"),
    ))
}

/// Percent-decodes a path parameter. A file path is left for its handler to decode, because file
/// names do not have to be UTF-8.
///
/// # Errors
/// 400 if the parameter is not percent-encoded UTF-8.
fn decode_param(name: &str, part: &str) -> Result<String, Failure> {
    if name == PATH {
        return Ok(part.to_owned());
    }
    let text = unescape_bytes(part)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| Failure::invalid(name, "expected percent-encoded UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_endpoint_is_found_by_its_path() {
        for endpoint in ENDPOINTS {
            assert!(is_rest_path(endpoint.path), "{}", endpoint.path);
        }
        assert!(
            !is_rest_path("/api/v1/projects/home")
                && !is_rest_path("/api/v1/projects/home/devices/x/rules")
        );
    }

    #[test]
    fn upload_parts_carry_files_but_upload_creation_does_not() {
        for path in [
            "/api/sync/upload/3f0c/chunk/7",
            "/api/tus/3f0c",
            "/api/v1/projects/home/commits",
        ] {
            assert!(carries_files(path), "{path}");
        }
        assert!(carries_files("/api/uploads/3f0c/chunks/7"));
        for path in [
            "/api/sync/upload/start",
            "/api/sync/upload/3f0c/progress",
            "/api/tus",
            "/api/me",
        ] {
            assert!(!carries_files(path), "{path}");
        }
    }
}
