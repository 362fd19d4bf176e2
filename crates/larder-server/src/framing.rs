//! Determines the ends of HTTP/1 messages, independently of hyper.
//!
//! If a message has both Content-Length and Transfer-Encoding, hyper reads it as chunked and drops the length
//! before a service could see it. RFC 9112 § 6.3 allows that, but a proxy in front may have read the message
//! the other way (request smuggling). This module refuses such messages, and any other ambiguous length,
//! before anything acts on them. It also refuses targets with a fragment.

use memchr::memchr;

/// Maximum size of a head. hyper refuses longer ones before they end.
pub(crate) const HEAD_MAX_BYTES: usize = 64 << 10;

/// Follows the messages of one connection.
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
    /// In a body, with this many bytes to come.
    Body(u64),
    /// In the line that starts a chunk: the size so far, and whether its digits have ended.
    ChunkSize(u64, bool),
    /// In a chunk, with this many bytes to come, including its line end.
    Chunk(u64),
    /// In the trailer: whether the current line has any content.
    Trailer(bool),
}

impl Framing {
    /// Returns true in the middle of a body.
    pub(crate) fn inside_body(&self) -> bool {
        self.state != MessagePart::Head
    }

    /// Returns true if no message has begun that is not complete.
    pub(crate) fn between_messages(&self) -> bool {
        self.state == MessagePart::Head && self.head.is_empty()
    }

    /// Processes the next bytes.
    ///
    /// # Errors
    /// If a message is refused: the number of bytes before the offending one. `feed` must not be called
    /// again.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<(), usize> {
        let mut at = 0;
        while at < bytes.len() {
            match self.state {
                MessagePart::Head => at += self.head_line(&bytes[at..]).map_err(|fine| at + fine)?,
                MessagePart::Body(left) => at += skip(left, bytes.len() - at, |left| self.state = body(left)),
                MessagePart::Chunk(left) => {
                    at += skip(left, bytes.len() - at, |left| self.state = chunk(left))
                }
                _ => {
                    self.state = self.step(bytes[at]).ok_or(at)?;
                    at += 1;
                }
            }
        }
        Ok(())
    }

    /// Returns the state after `byte`, or `None` if the message must be refused.
    fn step(&mut self, byte: u8) -> Option<MessagePart> {
        match (self.state, byte) {
            (MessagePart::ChunkSize(0, true), b'\n') => Some(MessagePart::Trailer(false)),
            // The size does not include the line end of the chunk, which has two bytes.
            (MessagePart::ChunkSize(size, true), b'\n') => Some(MessagePart::Chunk(size.checked_add(2)?)),
            (MessagePart::ChunkSize(size, true), _) => Some(MessagePart::ChunkSize(size, true)),
            (MessagePart::ChunkSize(size, false), b'\r' | b';' | b' ' | b'\t') => {
                Some(MessagePart::ChunkSize(size, true))
            }
            (MessagePart::ChunkSize(size, false), digit) => {
                let digit = char::from(digit).to_digit(16)?;
                Some(MessagePart::ChunkSize(size.checked_mul(16)?.checked_add(u64::from(digit))?, false))
            }
            (MessagePart::Trailer(false), b'\n') => Some(MessagePart::Head),
            (MessagePart::Trailer(_), b'\n') => Some(MessagePart::Trailer(false)),
            (MessagePart::Trailer(content), b'\r') => Some(MessagePart::Trailer(content)),
            (MessagePart::Trailer(_), _) => Some(MessagePart::Trailer(true)),
            (MessagePart::Head | MessagePart::Body(_) | MessagePart::Chunk(_), _) => {
                unreachable!("feed takes these as a whole")
            }
        }
    }

    /// Processes the bytes of a head up to the next line end, and returns their number.
    ///
    /// # Errors
    /// If the message is refused: the number of bytes before the offending one.
    fn head_line(&mut self, bytes: &[u8]) -> Result<usize, usize> {
        if self.head.is_empty() && matches!(bytes[0], b'\r' | b'\n') {
            return Ok(1);
        }
        let line_end = memchr(b'\n', bytes);
        let len = line_end.map_or(bytes.len(), |last| last + 1);
        let room = HEAD_MAX_BYTES - self.head.len();
        if len > room {
            return Err(room);
        }
        self.head.extend_from_slice(&bytes[..len]);
        if line_end.is_some() && (self.head.ends_with(b"\n\r\n") || self.head.ends_with(b"\n\n")) {
            self.state = length(&self.head).ok_or(len - 1)?;
            self.head.clear();
        }
        Ok(len)
    }
}

fn skip(left: u64, available: usize, mut set: impl FnMut(u64)) -> usize {
    let taken = left.min(available as u64);
    set(left - taken);
    taken as usize
}

fn body(left: u64) -> MessagePart {
    if left == 0 { MessagePart::Head } else { MessagePart::Body(left) }
}

fn chunk(left: u64) -> MessagePart {
    if left == 0 { MessagePart::ChunkSize(0, false) } else { MessagePart::Chunk(left) }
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

/// Returns the state after this head, or `None` if the message must be refused.
fn length(head: &[u8]) -> Option<MessagePart> {
    let mut lines = lines(head);
    let first = lines.next().unwrap_or_default();
    // hyper removes a fragment from the target before a service sees it, so DELETE /d/#x would delete /d/. A
    // request target has no fragment. Source: RFC 9112 § 3.2.
    if first.contains(&b'#') {
        return None;
    }
    let mut lengths = Vec::new();
    let mut codings = Vec::new();
    let mut hosts = 0;
    for line in lines {
        let Some(colon) = memchr(b':', line) else { continue };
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
    // Source: RFC 9112 § 3.2.
    if hosts > 1 || (hosts == 0 && first.trim_ascii_end().ends_with(b" HTTP/1.1")) {
        return None;
    }
    match (&lengths[..], &codings[..]) {
        ([], []) => Some(MessagePart::Head),
        ([length], []) if !length.is_empty() && length.iter().all(u8::is_ascii_digit) => {
            Some(body(std::str::from_utf8(length).ok()?.parse().ok()?))
        }
        ([], [coding]) if coding.eq_ignore_ascii_case(b"chunked") => Some(MessagePart::ChunkSize(0, false)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    fn whole(text: &str) -> Result<bool, usize> {
        let mut framing = Framing::default();
        framing.feed(text.as_bytes()).map(|()| framing.inside_body())
    }

    #[test]
    fn plain_messages_pass_however_they_are_cut() {
        let text = "\r\nPUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhelloPUT /b HTTP/1.1\r\n\
                    Host: h\r\ntransfer-encoding: Chunked\r\n\r\n\
                    5;x=\"y\"\r\nhello\r\n0\r\nETag: \"1\"\r\n\r\nGET /c HTTP/1.0\n\n";
        assert_eq!(whole(text), Ok(false));
        let mut framing = Framing::default();
        for byte in text.as_bytes() {
            framing.feed(&[*byte]).expect("the message is accepted");
        }
        assert!(!framing.inside_body());
        assert_eq!(whole("PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhell"), Ok(true));
        assert_eq!(
            whole("PUT /a HTTP/1.1\r\nHost: h\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n"),
            Ok(true)
        );
    }

    #[test]
    fn a_head_that_is_too_long_is_refused_at_its_limit() {
        let start = "GET /a HTTP/1.1\r\nHost: h\r\nX: ";
        let head = |bytes: usize| format!("{start}{}\r\n\r\n", "x".repeat(bytes - start.len() - 4));
        assert_eq!(whole(&head(HEAD_MAX_BYTES)), Ok(false));
        assert_eq!(whole(&head(HEAD_MAX_BYTES + 1)), Err(HEAD_MAX_BYTES));
        let mut framing = Framing::default();
        let long = head(2 * HEAD_MAX_BYTES);
        let (fits, rest) = long.split_at(HEAD_MAX_BYTES - 3);
        framing.feed(fits.as_bytes()).expect("the message is accepted so far");
        assert_eq!(framing.feed(rest.as_bytes()), Err(3));
    }

    #[test]
    fn doubtful_lengths_are_refused() {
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
            assert_eq!(whole(&text), Err(text.len() - 1), "{fields}");
        }
    }

    #[test]
    fn a_fragment_in_the_target_is_refused() {
        assert!(whole("DELETE /d/#x HTTP/1.1\r\nHost: h\r\n\r\n").is_err());
        assert_eq!(whole("DELETE /d/%23x HTTP/1.1\r\nHost: h\r\nReferer: /d#x\r\n\r\n"), Ok(false));
    }

    #[test]
    fn one_host_is_named() {
        assert!(whole("GET /a HTTP/1.1\r\n\r\n").is_err());
        assert!(whole("GET /a HTTP/1.1\r\nHost: h\r\nhost: i\r\n\r\n").is_err());
        assert_eq!(whole("GET /a HTTP/1.0\r\n\r\n"), Ok(false));
    }

    #[test]
    fn bad_chunk_sizes_are_refused() {
        for size in ["-1", "g", "11111111111111111"] {
            let text = format!("PUT /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{size}\r\n");
            assert!(whole(&text).is_err(), "{size}");
        }
    }

    #[test]
    fn what_is_doubtful_inside_a_body_is_only_bytes() {
        let text = "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 48\r\n\r\nContent-Length: 5\r\n\
                    Transfer-Encoding: chunked\r\n\r\n";
        assert_eq!(whole(text).map(|_| ()), Ok(()));
    }

    #[test]
    fn no_request_panics_or_depends_on_its_packets() {
        let requests = "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello\
                        PUT /b HTTP/1.1\r\nHost: h\r\ntransfer-encoding: Chunked\r\n\r\n\
                        5;x=\"y\"\r\nhello\r\n0\r\nETag: \"1\"\r\n\r\n";
        fuzz(&[requests], |bytes| {
            let mut whole = Framing::default();
            let mut cut = Framing::default();
            let mut pieces = bytes.chunks(3).enumerate();
            let refused_at = pieces.find_map(|(index, piece)| Some(3 * index + cut.feed(piece).err()?));
            assert_eq!(whole.feed(bytes).err(), refused_at);
            assert!(refused_at.is_some() || whole.state == cut.state);
        });
    }
}
