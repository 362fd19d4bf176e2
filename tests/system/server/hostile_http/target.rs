//! A server under attack, and the checks that it must pass afterward.

use super::raw::{Disconnect, Reply, send_raw, valid_headers_for};
use crate::support::server::{Server, TestEnv};
use std::net::SocketAddr;

/// Timeout in seconds for a response that does not depend on the client.
pub const RESPONSE_TIMEOUT_SECS: u64 = 60;
/// Maximum memory that the server may use, regardless of input.
const MAX_RSS_KIB: u64 = 400 << 10;

/// A server with one file, `/home/kept`.
pub struct Target {
    /// The environment that the server runs in.
    pub env: TestEnv,
    /// The server.
    pub server: Server,
}

/// URL path of the server's only file.
pub const CANARY_PATH: &str = "/dav/home/kept";

impl Target {
    /// Starts the server.
    pub fn new() -> Target {
        Self::with_args(&[])
    }

    /// Starts the server with additional arguments.
    pub fn with_args(arguments: &[&str]) -> Target {
        let env = TestEnv::new().with_args(arguments);
        let server = env.start();
        server
            .client()
            .ok("PUT", CANARY_PATH, &[], b"kept as it was");
        Target { env, server }
    }

    /// Returns the server's listen address.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Sends a request with valid headers, the additional headers in `extra_headers`, and a body.
    pub fn request(&self, line: &str, extra_headers: &str, body: &[u8]) -> Reply {
        let length = format!("Content-Length: {}\r\n", body.len());
        let head = format!(
            "{line} HTTP/1.1\r\n{}{length}{extra_headers}\r\n",
            valid_headers_for(self.address())
        );
        send_raw(
            self.address(),
            &[head.as_bytes(), body].concat(),
            Disconnect::AfterResponse,
            RESPONSE_TIMEOUT_SECS,
        )
    }

    /// Like `request`, but asserts that there is exactly one response, with a 4xx status.
    #[track_caller]
    pub fn assert_rejects(&self, line: &str, extra_headers: &str, body: &[u8]) -> Reply {
        let reply = self.request(line, extra_headers, body);
        let context = || format!("{} {}: {reply:?}", shorten(line), shorten(extra_headers));
        assert!(
            (400..500).contains(&reply.status()) && reply.closed,
            "{}",
            context()
        );
        reply
    }

    /// Panics unless the server still works and its data is unchanged.
    #[track_caller]
    pub fn assert_unharmed(self) {
        self.env.assert_no_panic();
        assert!(
            self.server.is_alive(),
            "the server is gone:\n{}",
            self.env.log()
        );
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.server.id()))
            .expect("the chunk is readable");
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .expect("the status has the peak");
        let peak_kib: u64 = peak
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .expect("the text is a number");
        assert!(
            peak_kib < MAX_RSS_KIB,
            "the server used {peak_kib} KiB of memory"
        );
        let mut client = self.server.client();
        assert_eq!(
            client.ok("GET", CANARY_PATH, &[], b"").text(),
            "kept as it was"
        );
        let home = client
            .ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
            .text();
        let names: Vec<&str> = home.split("href>").skip(1).step_by(2).collect();
        assert_eq!(names.len(), 2, "there are other files: {names:?}");
        self.server.stop();
        self.env.assert_no_panic();
    }
}

/// Truncates long text for use in assertion messages.
pub fn shorten(text: &str) -> String {
    text.chars().take(120).collect()
}
