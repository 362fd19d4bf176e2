//! Parses the headers in which reverse proxies describe the original request: Forwarded (RFC 7239)
//! and the conventional X-Forwarded headers.
//!
//! A proxy either appends an entry to a list or replaces the whole list. With N trusted proxies,
//! the client's request is therefore described by the Nth entry from the end, or by the first entry
//! if the list is shorter.

use http::header::HeaderMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV4};

/// The standard header.
const FORWARDED: &str = "forwarded";
/// The older header for addresses.
const FORWARDED_FOR: &str = "x-forwarded-for";

/// Returns true if a proxy has recorded the address of its client.
pub(crate) fn has_client_address(headers: &HeaderMap) -> bool {
    headers.contains_key(FORWARDED_FOR) || headers.contains_key(FORWARDED)
}

/// Returns the recorded addresses from last to first, stopping at the first entry that is not an
/// address.
pub(crate) fn addresses(headers: &HeaderMap) -> impl Iterator<Item = IpAddr> {
    let mut listed = entries(headers, FORWARDED_FOR);
    if listed.is_empty() {
        let elements = entries(headers, FORWARDED);
        listed = elements
            .iter()
            .map(|element| parameter(element, "for").unwrap_or_default())
            .collect();
    }
    listed
        .into_iter()
        .rev()
        .map_while(|text| parse_address(&text))
}

/// Returns the host that the client requested. `proxies` is the number of trusted proxies that the
/// request came through.
pub(crate) fn host(headers: &HeaderMap, proxies: usize) -> Option<String> {
    client_entry(headers, "x-forwarded-host", "host", proxies)
}

/// Returns whether the client used HTTPS, or `None` if the proxy does not report it.
pub(crate) fn is_https(headers: &HeaderMap, proxies: usize) -> Option<bool> {
    let scheme = client_entry(headers, "x-forwarded-proto", "proto", proxies)?;
    Some(scheme.eq_ignore_ascii_case("https"))
}

/// Returns the prefix that a proxy has removed from the path.
pub(crate) fn prefix(headers: &HeaderMap) -> Option<&str> {
    headers.get("x-forwarded-prefix")?.to_str().ok()
}

/// Returns the client's entry in the header `name`, falling back to the parameter `key` in
/// Forwarded.
fn client_entry(headers: &HeaderMap, name: &str, key: &str, proxies: usize) -> Option<String> {
    let select_client = |entries: Vec<String>| {
        let index = entries.len().saturating_sub(proxies);
        entries.into_iter().nth(index)
    };
    let listed = entries(headers, name);
    if listed.is_empty() {
        select_client(entries(headers, FORWARDED)).and_then(|element| parameter(&element, key))
    } else {
        select_client(listed)
    }
}

/// Returns the entries of a comma-separated header, which may be spread over several header lines.
fn entries(headers: &HeaderMap, name: &str) -> Vec<String> {
    let values = headers
        .get_all(name)
        .into_iter()
        .map(|value| value.to_str().unwrap_or_default());
    values
        .flat_map(|value| value.split(','))
        .map(|entry| entry.trim().to_owned())
        .collect()
}

/// Returns the value of the parameter `key` in one element of a Forwarded header. Source: RFC 7239
/// § 4.
fn parameter(element: &str, key: &str) -> Option<String> {
    let mut pairs = element
        .split(';')
        .filter_map(|pair| pair.trim().split_once('='));
    let found = pairs.find(|(name, _)| name.eq_ignore_ascii_case(key));
    found.map(|(_, value)| value.trim_matches('"').to_owned())
}

/// Parses an address as proxies write it, optionally with a port. Source: RFC 7239 § 6.
fn parse_address(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }

    if let Some(rest) = text.strip_prefix('[') {
        let (inside, port) = rest.split_once(']')?;
        let is_port = port.is_empty()
            || port
                .strip_prefix(':')
                .is_some_and(|port| port.parse::<u16>().is_ok());
        if !is_port {
            return None;
        }
        let address: Ipv6Addr = inside.parse().ok()?;
        return Some(IpAddr::V6(address).to_canonical());
    }

    text.parse::<SocketAddrV4>()
        .ok()
        .map(|socket| IpAddr::V4(*socket.ip()))
}

/// Checks that the length of a header bounds the number of its addresses.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let Ok(value) = http::HeaderValue::from_bytes(value) else {
        return;
    };
    for name in [
        FORWARDED,
        FORWARDED_FOR,
        "x-forwarded-host",
        "x-forwarded-proto",
    ] {
        let headers = HeaderMap::from_iter([(http::HeaderName::from_static(name), value.clone())]);
        assert!(addresses(&headers).count() <= value.len() + 1);
        drop((host(&headers, 2), is_https(&headers, 1)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn headers(all: &[(&str, &str)]) -> HeaderMap {
        all.iter()
            .map(|(name, value)| (name.parse().expect(name), value.parse().expect(value)))
            .collect()
    }

    #[test]
    fn reads_the_scheme_from_proxy_headers() {
        for (name, value, expected) in [
            ("x-forwarded-proto", "https", Some(true)),
            ("x-forwarded-proto", "http", Some(false)),
            (
                "forwarded",
                "for=192.0.2.60;Proto=https;by=203.0.113.43",
                Some(true),
            ),
            ("forwarded", "for=192.0.2.60;proto=http", Some(false)),
            ("forwarded", "for=192.0.2.60", None),
        ] {
            assert_eq!(is_https(&headers(&[(name, value)]), 1), expected, "{value}");
        }
    }

    #[test]
    fn uses_the_entry_of_the_first_trusted_proxy() {
        let both = ["x-forwarded-host", "forwarded"];
        for (listed, proxies, expected) in [
            (["drive.example", "host=drive.example"], 1, "drive.example"),
            (
                [
                    "evil.example, drive.example",
                    "host=evil.example, host=drive.example",
                ],
                1,
                "drive.example",
            ),
            (
                [
                    "drive.example, inner:80",
                    "host=drive.example, host=\"inner:80\"",
                ],
                2,
                "drive.example",
            ),
            (["drive.example", "host=drive.example"], 2, "drive.example"),
        ] {
            for (name, value) in both.into_iter().zip(listed) {
                assert_eq!(
                    host(&headers(&[(name, value)]), proxies).as_deref(),
                    Some(expected),
                    "{value}"
                );
            }
        }
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("http_headers/forwarded"), fuzz_check);
    }
}
