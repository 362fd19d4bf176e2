//! Reads HTTP/1.1 responses from a socket, with `httparse` for the syntax. Source: RFC 9112.

use http::response::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode, Version, header};
use httparse::Status;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// The maximum size of a response head, in bytes.
const MAX_HEAD_BYTES: u64 = 64 << 10;
/// The maximum length of a framing line in a chunked body, in bytes.
const MAX_LINE_BYTES: u64 = 4 << 10;
/// A line break. As a line of its own, it ends a section.
const CRLF: &[u8] = b"\r\n";

/// Reads the head of the next response. Skips interim (1xx) responses.
///
/// # Errors
/// `InvalidData` for anything other than HTTP/1; `UnexpectedEof` and other socket errors.
pub(crate) async fn read_head<S: AsyncBufRead + Unpin>(socket: &mut S) -> io::Result<Parts> {
    loop {
        let mut text = Vec::new();
        let mut limited = (&mut *socket).take(MAX_HEAD_BYTES);
        while !text.ends_with(b"\r\n\r\n") {
            if limited.read_until(b'\n', &mut text).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        let head = parse(&text).ok_or(ErrorKind::InvalidData)?;
        if !head.status.is_informational() {
            return Ok(head);
        }
    }
}

/// Parses a complete head, including the empty line at its end.
fn parse(text: &[u8]) -> Option<Parts> {
    let lines = text.iter().filter(|byte| **byte == b'\n').count();
    let mut fields = vec![httparse::EMPTY_HEADER; lines];
    let mut parsed = httparse::Response::new(&mut fields);
    if parsed.parse(text).ok()? != Status::Complete(text.len()) {
        return None;
    }
    let mut response = Response::new(());
    *response.version_mut() = if parsed.version? == 1 {
        Version::HTTP_11
    } else {
        Version::HTTP_10
    };
    *response.status_mut() = StatusCode::from_u16(parsed.code?).ok()?;
    for field in parsed.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).ok()?;
        response
            .headers_mut()
            .append(name, HeaderValue::from_bytes(field.value).ok()?);
    }
    let (head, ()) = response.into_parts();
    Some(head)
}

/// The body of a response, without its framing.
pub(crate) struct Body<S> {
    socket: S,
    framing: Framing,
    /// The number of bytes left until the next framing line, or until the end of the body.
    remaining: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// Content-Length.
    Length,
    /// Transfer-Encoding: chunked, before the size line of the first HTTP chunk.
    FirstChunk,
    /// Transfer-Encoding: chunked, after the first HTTP chunk has started.
    NextChunk,
    /// The body ends when the connection closes.
    UntilClose,
}

impl<S: AsyncBufRead + Unpin> Body<S> {
    /// Prepares to read the body that follows `head`.
    ///
    /// # Errors
    /// `InvalidData` for an invalid length, and for codings that were not requested.
    pub(crate) fn new(head: &Parts, socket: S) -> io::Result<Self> {
        let value = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(coding) = value(header::TRANSFER_ENCODING) {
            if !coding.eq_ignore_ascii_case("chunked") {
                return Err(ErrorKind::InvalidData.into());
            }
            return Ok(Self {
                socket,
                framing: Framing::FirstChunk,
                remaining: 0,
            });
        }
        let Some(length) = value(header::CONTENT_LENGTH) else {
            return Ok(Self {
                socket,
                framing: Framing::UntilClose,
                remaining: u64::MAX,
            });
        };
        let remaining: u64 = length.parse().map_err(|_| ErrorKind::InvalidData)?;
        Ok(Self {
            socket,
            framing: Framing::Length,
            remaining,
        })
    }

    /// Appends the next bytes to `buffer`: at least one and at most `max`, which must not be 0.
    /// Returns their number; 0 at the end of the body.
    ///
    /// # Errors
    /// `InvalidData` for invalid framing; `UnexpectedEof` and other socket errors.
    pub(crate) async fn read(&mut self, buffer: &mut Vec<u8>, max: usize) -> io::Result<usize> {
        if self.is_finished().await? {
            return Ok(0);
        }
        let read = (&mut self.socket)
            .take(self.remaining.min(max as u64))
            .read_buf(buffer)
            .await?;
        match (read, self.framing) {
            (0, Framing::UntilClose) => self.remaining = 0,
            (0, _) => return Err(ErrorKind::UnexpectedEof.into()),
            _ => self.remaining -= read as u64,
        }
        Ok(read)
    }

    /// Returns true if the whole body has been read. In a chunked body, this first consumes the
    /// framing lines that precede the next bytes.
    ///
    /// # Errors
    /// Same as [`Body::read`].
    pub(crate) async fn is_finished(&mut self) -> io::Result<bool> {
        if self.remaining > 0 || matches!(self.framing, Framing::Length | Framing::UntilClose) {
            return Ok(self.remaining == 0);
        }

        if self.framing == Framing::NextChunk {
            let end_of_previous_chunk = self.line().await?;
            if end_of_previous_chunk != CRLF {
                return Err(ErrorKind::InvalidData.into());
            }
        }
        let line = self.line().await?;
        let size = match httparse::parse_chunk_size(&line) {
            // httparse would read a line without digits as the size 0, which ends the body.
            Ok(Status::Complete((_, size))) if line[0].is_ascii_hexdigit() => size,
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        self.framing = Framing::NextChunk;
        self.remaining = size;

        if size == 0 {
            // This was the last chunk. Skip the trailer fields, and expect no further framing.
            while self.line().await? != CRLF {}
            self.framing = Framing::Length;
        }
        Ok(self.remaining == 0)
    }

    /// Returns the socket. If [`Body::is_finished`] returned true, the socket is positioned at the
    /// start of the next response.
    pub(crate) fn into_socket(self) -> S {
        self.socket
    }

    /// Reads a line, including its line break.
    async fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.socket)
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)
            .await?;
        if line.ends_with(b"\n") {
            Ok(line)
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }
}

/// Checks that the result does not depend on packet boundaries.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(response: &[u8]) {
    assert_eq!(
        read_in_steps(response, 1).ok(),
        read_in_steps(response, 8192).ok()
    )
}

/// Reads a response from a socket that delivers `step` bytes at a time. Returns its status and
/// its body, and whether another response may follow.
#[cfg(any(test, fuzzing))]
fn read_in_steps(response: impl AsRef<[u8]>, step: usize) -> io::Result<(u16, Vec<u8>, bool)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("the runtime starts");
    runtime.block_on(async {
        let mut socket = tokio::io::BufReader::with_capacity(step, response.as_ref());
        let head = read_head(&mut socket).await?;
        let mut body = Body::new(&head, &mut socket)?;
        let mut bytes = Vec::new();
        while body.read(&mut bytes, 5).await? > 0 {}
        let is_over = body.framing != Framing::UntilClose && body.is_finished().await?;
        Ok((head.status.as_u16(), bytes, is_over))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn reads_bodies_with_any_framing() {
        let chunked = "7\r\nhello, \r\n05;x=y\r\nworld\r\n0\r\nTrailer: 1\r\n\r\n";
        for step in [1, 3, 8192] {
            let response =
                format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n{chunked}");
            assert_eq!(
                read_in_steps(&response, step).expect("the response is valid"),
                (200, "hello, world".into(), true)
            );
            let response =
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 Gone\r\ncontent-length:  3\r\n\r\nabcd";
            assert_eq!(
                read_in_steps(response, step).expect("the response is valid"),
                (404, "abc".into(), true)
            );
            let response = "HTTP/1.0 200\r\nServer: a: b\r\n\r\nto the end";
            assert_eq!(
                read_in_steps(response, step).expect("the response is valid"),
                (200, "to the end".into(), false)
            );
        }
    }

    #[test]
    fn malformed_responses_are_errors() {
        let chunked =
            |body: &str| format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
        for (text, kind) in [
            ("SSH-2.0-OpenSSH\r\n\r\n".to_owned(), ErrorKind::InvalidData),
            ("HTTP/1.1 2\r\n\r\n".to_owned(), ErrorKind::InvalidData),
            (
                "HTTP/1.1 200 OK\r\nno colon\r\n\r\n".to_owned(),
                ErrorKind::InvalidData,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n".to_owned(),
                ErrorKind::InvalidData,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n".to_owned(),
                ErrorKind::InvalidData,
            ),
            ("HTTP/1.1 200 OK\r\n".to_owned(), ErrorKind::UnexpectedEof),
            (
                format!("HTTP/1.1 200 OK\r\nA: {}\r\n\r\n", "x".repeat(70_000)),
                ErrorKind::UnexpectedEof,
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nabc".to_owned(),
                ErrorKind::UnexpectedEof,
            ),
            (chunked("x\r\n"), ErrorKind::InvalidData),
            (chunked("\r\n\r\n"), ErrorKind::InvalidData),
            (chunked("+1\r\na\r\n0\r\n\r\n"), ErrorKind::InvalidData),
            (chunked("1\r\nabc\r\n"), ErrorKind::InvalidData),
            (chunked("5\r\nabc"), ErrorKind::UnexpectedEof),
            (chunked("3\r\nabc\r\n"), ErrorKind::UnexpectedEof),
        ] {
            assert_eq!(
                read_in_steps(&text, 8192).expect_err(&text).kind(),
                kind,
                "{text:?}"
            );
        }
    }

    #[test]
    fn parser_never_panics_or_depends_on_packet_boundaries() {
        fuzz(&seeds("http_framing/response"), fuzz_check);
    }
}
