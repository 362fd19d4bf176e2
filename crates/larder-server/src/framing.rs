//! Tracks HTTP/1 message boundaries independently of hyper.
//!
//! If a message has both Content-Length and Transfer-Encoding, hyper reads it as chunked and drops
//! the length before a service can see it. RFC 9112 § 6.3 allows that, but an upstream proxy may
//! have read the message the other way, which enables request smuggling. This module rejects such
//! messages, and any other ambiguous length, before anything acts on them. It also rejects request
//! targets that contain a fragment.

use memchr::memchr;

/// The maximum size of a request head. hyper rejects longer ones before they are complete.
pub(crate) const MAX_HEAD_BYTES: usize = 64 << 10;

/// Tracks the message boundaries on one connection.
#[derive(Default)]
pub(crate) struct Framing {
    state: MessagePart,
    head: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum MessagePart {
    /// In the request line or the header fields.
    #[default]
    Head,
    /// In a body, with this many bytes remaining.
    Body(u64),
    /// In the hexadecimal digits that start a chunk, with the size so far.
    ChunkSize(u64),
    /// In the rest of the line that starts a chunk of this size.
    AfterChunkSize(u64),
    /// In a chunk, with this many bytes remaining, including the CRLF that ends it.
    Chunk(u64),
    /// In a line of the trailer that is empty so far. An empty line ends the message.
    TrailerLineStart,
    /// In a field of the trailer.
    TrailerField,
}

impl Framing {
    /// Returns true in the middle of a body.
    pub(crate) fn is_inside_body(&self) -> bool {
        self.state != MessagePart::Head
    }

    /// Returns true if no message is in progress.
    pub(crate) fn is_between_messages(&self) -> bool {
        self.state == MessagePart::Head && self.head.is_empty()
    }

    /// Processes the next bytes.
    ///
    /// # Errors
    /// If a message is rejected, returns the number of bytes before the offending byte. `feed` must
    /// not be called again afterward.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<(), usize> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            let consumed = match self.state {
                MessagePart::Head => self
                    .feed_head_line(rest)
                    .map_err(|accepted| at + accepted)?,
                MessagePart::Body(remaining) => {
                    let taken = remaining.min(rest.len() as u64);
                    self.state = body_state(remaining - taken);
                    taken as usize
                }
                MessagePart::Chunk(remaining) => {
                    let taken = remaining.min(rest.len() as u64);
                    self.state = chunk_state(remaining - taken);
                    taken as usize
                }
                _ => {
                    self.state = self.step(rest[0]).ok_or(at)?;
                    1
                }
            };
            at += consumed;
        }
        Ok(())
    }

    /// Returns the state after `byte`, or `None` if the message must be rejected.
    fn step(&self, byte: u8) -> Option<MessagePart> {
        use MessagePart::*;

        let next = match (self.state, byte) {
            (ChunkSize(size), b'\r' | b';' | b' ' | b'\t') => AfterChunkSize(size),
            (ChunkSize(size), digit) => {
                let digit = char::from(digit).to_digit(16)?;
                ChunkSize(size.checked_mul(16)?.checked_add(u64::from(digit))?)
            }

            (AfterChunkSize(0), b'\n') => TrailerLineStart,
            // The chunk size does not include the two bytes of the CRLF that ends the chunk.
            (AfterChunkSize(size), b'\n') => Chunk(size.checked_add(2)?),
            (AfterChunkSize(size), _) => AfterChunkSize(size),

            (TrailerLineStart, b'\n') => Head,
            (TrailerLineStart, b'\r') | (TrailerField, b'\n') => TrailerLineStart,
            (TrailerLineStart | TrailerField, _) => TrailerField,

            (Head | Body(_) | Chunk(_), _) => unreachable!("feed handles these states in bulk"),
        };
        Some(next)
    }

    /// Processes the bytes of a request head up to the next line ending, and returns how many were
    /// consumed.
    ///
    /// # Errors
    /// If the message is rejected, returns the number of bytes before the offending byte.
    fn feed_head_line(&mut self, bytes: &[u8]) -> Result<usize, usize> {
        // Empty lines before a request line are ignored. See RFC 9112 § 2.2.
        if self.head.is_empty() && matches!(bytes[0], b'\r' | b'\n') {
            return Ok(1);
        }

        let line_end = memchr(b'\n', bytes);
        let len = line_end.map_or(bytes.len(), |last| last + 1);
        let room = MAX_HEAD_BYTES - self.head.len();
        if len > room {
            return Err(room);
        }

        self.head.extend_from_slice(&bytes[..len]);
        let ends_with_empty_line = self.head.ends_with(b"\n\r\n") || self.head.ends_with(b"\n\n");
        if line_end.is_some() && ends_with_empty_line {
            // Rejecting the head's last byte keeps hyper from seeing a complete request.
            self.state = state_after_head(&self.head).ok_or(len - 1)?;
            self.head.clear();
        }
        Ok(len)
    }
}

fn body_state(remaining: u64) -> MessagePart {
    if remaining == 0 {
        MessagePart::Head
    } else {
        MessagePart::Body(remaining)
    }
}

fn chunk_state(remaining: u64) -> MessagePart {
    if remaining == 0 {
        MessagePart::ChunkSize(0)
    } else {
        MessagePart::Chunk(remaining)
    }
}

/// Returns the lines of a head, each without its `\n`.
fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = head;
    std::iter::from_fn(move || {
        let (line, after) = rest.split_at(memchr(b'\n', rest)?);
        rest = &after[1..];
        Some(line)
    })
}

/// Returns the state after this head, or `None` if the message must be rejected.
fn state_after_head(head: &[u8]) -> Option<MessagePart> {
    let mut lines = lines(head);
    let request_line = lines.next().unwrap_or_default();
    // hyper removes a fragment from the target before a service sees it, so DELETE /d/#x would
    // delete /d/. A request target has no fragment. Source: RFC 9112 § 3.2.
    if request_line.contains(&b'#') {
        return None;
    }

    let mut lengths = Vec::new();
    let mut codings = Vec::new();
    let mut hosts = 0;
    for line in lines {
        let Some(colon) = memchr(b':', line) else {
            continue;
        };
        let name = line[..colon].trim_ascii();
        let value = line[colon + 1..].trim_ascii();
        if name.eq_ignore_ascii_case(b"content-length") {
            lengths.push(value);
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            codings.push(value);
        } else if name.eq_ignore_ascii_case(b"host") {
            hosts += 1;
        }
    }

    // An HTTP/1.1 request must have a Host header, and no request may have more than one. Source:
    // RFC 9112 § 3.2.
    if hosts > 1 || (hosts == 0 && request_line.trim_ascii_end().ends_with(b" HTTP/1.1")) {
        return None;
    }

    match (&lengths[..], &codings[..]) {
        ([], []) => Some(MessagePart::Head),
        ([value], []) if !value.is_empty() && value.iter().all(u8::is_ascii_digit) => {
            Some(body_state(std::str::from_utf8(value).ok()?.parse().ok()?))
        }
        ([], [coding]) if coding.eq_ignore_ascii_case(b"chunked") => {
            Some(MessagePart::ChunkSize(0))
        }
        _ => None,
    }
}

/// Checks that the result does not depend on packet boundaries.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(bytes: &[u8]) {
    let mut split = Framing::default();
    let mut rejected_at = None;
    for (index, packet) in bytes.chunks(3).enumerate() {
        if let Err(at) = split.feed(packet) {
            rejected_at = Some(3 * index + at);
            break;
        }
    }

    let mut unsplit = Framing::default();
    assert_eq!(unsplit.feed(bytes).err(), rejected_at);
    match rejected_at {
        Some(at) => assert!(at < bytes.len()),
        None => assert_eq!((unsplit.state, unsplit.head), (split.state, split.head)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn feed_all(text: &str) -> Result<bool, usize> {
        let mut framing = Framing::default();
        framing
            .feed(text.as_bytes())
            .map(|()| framing.is_inside_body())
    }

    #[test]
    fn accepts_valid_messages_however_they_are_split() {
        let text = "\r\nPUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello\
                    PUT /b HTTP/1.1\r\nHost: h\r\ntransfer-encoding: Chunked\r\n\r\n\
                    5;x=\"y\"\r\nhello\r\n0\r\nETag: \"1\"\r\n\r\n\
                    GET /c HTTP/1.0\n\n";
        assert_eq!(feed_all(text), Ok(false));
        let mut framing = Framing::default();
        for byte in text.as_bytes() {
            framing.feed(&[*byte]).expect("the message is accepted");
        }
        assert!(!framing.is_inside_body());
        assert_eq!(
            feed_all("PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhell"),
            Ok(true)
        );
        assert_eq!(
            feed_all(
                "PUT /a HTTP/1.1\r\nHost: h\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n"
            ),
            Ok(true)
        );
    }

    #[test]
    fn a_head_that_is_too_long_is_rejected_at_its_limit() {
        let start = "GET /a HTTP/1.1\r\nHost: h\r\nX: ";
        let head = |bytes: usize| format!("{start}{}\r\n\r\n", "x".repeat(bytes - start.len() - 4));
        assert_eq!(feed_all(&head(MAX_HEAD_BYTES)), Ok(false));
        assert_eq!(feed_all(&head(MAX_HEAD_BYTES + 1)), Err(MAX_HEAD_BYTES));
        let mut framing = Framing::default();
        let long = head(2 * MAX_HEAD_BYTES);
        let (fits, rest) = long.split_at(MAX_HEAD_BYTES - 3);
        framing
            .feed(fits.as_bytes())
            .expect("the message is accepted so far");
        assert_eq!(framing.feed(rest.as_bytes()), Err(3));
    }

    #[test]
    fn ambiguous_lengths_are_rejected() {
        for fields in [
            "Content-Length: 5\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: chunked\r\nContent-Length: 5",
            "Content-Length: 5\r\nContent-Length: 6",
            "Content-Length: 5\r\nContent-Length: 5",
            "Content-Length: 5, 5",
            "Content-Length: +5",
            "Content-Length: 0x5",
            "Content-Length:",
            "Content-Length : 5\r\nContent-Length: 6",
            "Content-Length: 99999999999999999999",
            "Transfer-Encoding: gzip, chunked",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: xchunked",
        ] {
            let text = format!("PUT /a HTTP/1.1\r\nHost: h\r\n{fields}\r\n\r\n");
            assert_eq!(feed_all(&text), Err(text.len() - 1), "{fields}");
        }
    }

    #[test]
    fn a_fragment_in_the_target_is_rejected() {
        assert!(feed_all("DELETE /d/#x HTTP/1.1\r\nHost: h\r\n\r\n").is_err());
        assert_eq!(
            feed_all("DELETE /d/%23x HTTP/1.1\r\nHost: h\r\nReferer: /d#x\r\n\r\n"),
            Ok(false)
        );
    }

    #[test]
    fn requires_exactly_one_host_header() {
        assert!(feed_all("GET /a HTTP/1.1\r\n\r\n").is_err());
        assert!(feed_all("GET /a HTTP/1.1\r\nHost: h\r\nhost: i\r\n\r\n").is_err());
        assert_eq!(feed_all("GET /a HTTP/1.0\r\n\r\n"), Ok(false));
    }

    #[test]
    fn bad_chunk_sizes_are_rejected() {
        for size in ["-1", "g", "11111111111111111"] {
            let text = format!(
                "PUT /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{size}\r\n"
            );
            assert!(feed_all(&text).is_err(), "{size}");
        }
    }

    #[test]
    fn headers_inside_a_body_are_not_parsed() {
        let text = "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 48\r\n\r\nContent-Length: 5\r\n\
                    Transfer-Encoding: chunked\r\n\r\n";
        assert_eq!(feed_all(text).map(|_| ()), Ok(()));
    }

    #[test]
    fn parsing_never_panics_or_depends_on_packet_boundaries() {
        fuzz(&seeds("http_framing/request"), fuzz_check);
    }
}
