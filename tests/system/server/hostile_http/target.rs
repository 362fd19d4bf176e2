//! A server under attack, and the checks that it must pass afterwards.

use super::raw::{Leaves, Reply, fields, talk};
use crate::support::server::{Place, Server};
use std::net::SocketAddr;

/// Time limit of an answer that does not depend on the client, in seconds.
pub const PROMPT_S: u64 = 60;
/// Maximum memory of the server, whatever it receives.
const RSS_MAX_KIB: u64 = 400 << 10;

/// A server with one file, `/home/kept`.
pub struct Target {
    place: Place,
    /// The server.
    pub server: Server,
}

/// Path of the file.
pub const KEPT: &str = "/dav/home/kept";

impl Target {
    /// Starts the server.
    pub fn new() -> Target {
        Self::with(&[])
    }

    /// Starts the server with further arguments.
    pub fn with(arguments: &[&str]) -> Target {
        let place = Place::new().with(arguments);
        let server = place.start();
        server.client().ok("PUT", KEPT, &[], b"kept as it was");
        Target { place, server }
    }

    /// Returns the address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Sends a request with valid header fields, with `more` of them, and with a body.
    pub fn request(&self, line: &str, more: &str, body: &[u8]) -> Reply {
        let length = format!("Content-Length: {}\r\n", body.len());
        let head = format!("{line} HTTP/1.1\r\n{}{length}{more}\r\n", fields(self.address()));
        talk(self.address(), &[head.as_bytes(), body].concat(), Leaves::Answered, PROMPT_S)
    }

    /// Sends such a request, which must get a single answer with a 4xx status.
    #[track_caller]
    pub fn refuses(&self, line: &str, more: &str, body: &[u8]) -> Reply {
        let reply = self.request(line, more, body);
        let shown = || format!("{} {}: {reply:?}", shorten(line), shorten(more));
        assert!((400..500).contains(&reply.status()) && reply.closed, "{}", shown());
        reply
    }

    /// Panics unless the server still works and its data is unchanged.
    #[track_caller]
    pub fn expect_unharmed(self) {
        self.place.assert_no_panic();
        assert!(self.server.lives(), "the server is gone:\n{}", self.place.log());
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.server.id())).expect("it is read");
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the status has the peak");
        let peak_kib: u64 = peak.trim().trim_end_matches(" kB").parse().expect("the text is a number");
        assert!(peak_kib < RSS_MAX_KIB, "{peak_kib} KiB of memory");
        let mut client = self.server.client();
        assert_eq!(client.ok("GET", KEPT, &[], b"").text(), "kept as it was");
        let home = client.ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").text();
        let names: Vec<&str> = home.split("href>").skip(1).step_by(2).collect();
        assert_eq!(names.len(), 2, "there are other files: {names:?}");
        self.server.stop();
        self.place.assert_no_panic();
    }
}

/// Returns the start of a long text, for messages.
pub fn shorten(text: &str) -> String {
    text.chars().take(120).collect()
}
