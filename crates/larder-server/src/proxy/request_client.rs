//! Identifies each request and its client, for the audit log and the server log.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use larder_core::hex;
use larder_services::RequestClient;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// The request ID header. The server sets it on the response and on the request, overwriting any
/// value sent by the client.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Returns the id of a new request: 16 hexadecimal digits.
pub(crate) fn new_request_id() -> HeaderValue {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    // Hashed, because sequential IDs would reveal to each client how many requests others are
    // sending.
    let id = KEY.hash_one(COUNTER.fetch_add(1, Ordering::Relaxed));
    HeaderValue::try_from(hex::encode(&id.to_be_bytes())).expect("digits are a valid value")
}

/// Describes the client at `address` that has sent a request with these headers.
pub(crate) fn describe_client(address: IpAddr, headers: &HeaderMap) -> Arc<RequestClient> {
    let bytes = |name: &HeaderName| headers.get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let request_id = String::from_utf8_lossy(bytes(&REQUEST_ID));
    Arc::new(RequestClient::new(
        address,
        bytes(&header::USER_AGENT),
        &request_id,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_are_unpredictable_and_client_names_are_truncated() {
        let [id, other] = [(); 2].map(|()| new_request_id());
        let numbers = [&id, &other].map(|id| {
            u64::from_str_radix(id.to_str().expect("the header is text"), 16)
                .expect("the digits are hexadecimal")
        });
        assert!(
            numbers[0].abs_diff(numbers[1]) > 1 << 32,
            "{numbers:?} reveal the number of requests"
        );
        let long = HeaderValue::try_from(format!("\"curl\\\"/8.5 {}", "x".repeat(200)))
            .expect("it is valid");
        let headers = HeaderMap::from_iter([(header::USER_AGENT, long), (REQUEST_ID, id.clone())]);
        let client = describe_client(IpAddr::from([192, 0, 2, 7]), &headers);
        assert_eq!(
            (client.request_id.as_bytes(), client.request_id.len()),
            (id.as_bytes(), 16)
        );
        assert!(
            client.name.starts_with("curl/8.5 x") && client.name.len() == 100,
            "{}",
            client.name
        );
    }
}
