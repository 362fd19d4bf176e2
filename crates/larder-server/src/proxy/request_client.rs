//! Names each request and its client, for the audit log and the log of the server.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use larder_core::hex;
use larder_team::RequestClient;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// The header with the id of a request. The server sets it in the request, whatever the client has sent, and
/// in the answer.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Returns the id of a new request: 16 hexadecimal digits.
pub(crate) fn new_request_id() -> HeaderValue {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    // Hashed, because plain numbers would show each client how many requests others send.
    let id = KEY.hash_one(NUMBER.fetch_add(1, Ordering::Relaxed));
    HeaderValue::try_from(hex::digits(&id.to_be_bytes())).expect("digits are a valid value")
}

/// Describes the client at `address` that has sent a request with these headers.
pub(crate) fn described(address: IpAddr, headers: &HeaderMap) -> Arc<RequestClient> {
    let bytes = |name: &HeaderName| headers.get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let request = String::from_utf8_lossy(bytes(&REQUEST_ID));
    Arc::new(RequestClient::new(address, bytes(&header::USER_AGENT), &request))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_an_id_and_a_client_with_a_short_name() {
        let [id, other] = [(); 2].map(|()| new_request_id());
        let numbers = [&id, &other].map(|id| {
            u64::from_str_radix(id.to_str().expect("the header is text"), 16)
                .expect("the digits are hexadecimal")
        });
        assert!(numbers[0].abs_diff(numbers[1]) > 1 << 32, "{numbers:?} count the requests of others");
        let long = HeaderValue::try_from(format!("\"curl\\\"/8.5 {}", "x".repeat(200))).expect("it is valid");
        let headers = HeaderMap::from_iter([(header::USER_AGENT, long), (REQUEST_ID, id.clone())]);
        let client = described(IpAddr::from([192, 0, 2, 7]), &headers);
        assert_eq!((client.request.as_bytes(), client.request.len()), (id.as_bytes(), 16));
        assert!(client.name.starts_with("curl/8.5 x") && client.name.len() == 100, "{}", client.name);
    }
}
