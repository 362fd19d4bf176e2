//! A streaming parser for `multipart/form-data`. Sources: RFC 7578, RFC 2046 § 5.1.1.
//!
//! The parser only buffers a part's headers and the few bytes that could be the start of a
//! delimiter, so parts can be arbitrarily large.

use bytes::{Buf, Bytes, BytesMut};
use larder_core::{Error, Result};
use memchr::memmem::{self, Finder};

/// The media type of a multipart form.
pub(super) const FORM: &str = "multipart/form-data";
/// Maximum length of a boundary, in bytes. Source: RFC 2046 § 5.1.1.
const MAX_BOUNDARY_BYTES: usize = 70;
/// Maximum size of a part's headers, in bytes.
const MAX_HEADER_BYTES: usize = 8 << 10;
/// Maximum number of parts in a form.
const MAX_PARTS: usize = 1000;
/// The empty line that ends a part's headers.
const HEADERS_END: &[u8] = b"\r\n\r\n";

/// An incremental parser for a multipart form.
pub struct Multipart {
    /// The delimiter that precedes each part's headers: CRLF, two hyphens and the boundary.
    delimiter: Finder<'static>,
    /// Bytes that have been received but not yet returned.
    buffer: BytesMut,
    state: ParserState,
    part_count: usize,
    /// The file name of the current part.
    file_name: Option<String>,
}

/// The element of the form that the parser expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParserState {
    /// Text before the first part, which is ignored.
    Preamble,
    /// A part's headers, or the end of the form.
    Headers,
    /// The content of a part.
    Content,
    /// Text after the last part, which is ignored.
    End,
}

/// An event from parsing a form.
#[derive(Debug, PartialEq, Eq)]
pub enum FormEvent {
    /// The start of a part with this name.
    Part(String),
    /// The next bytes of the current part.
    Bytes(Bytes),
}

impl Multipart {
    /// Creates a parser for a body with this `Content-Type`.
    ///
    /// # Errors
    /// `Invalid` if the type has no valid boundary.
    pub fn new(content_type: &str) -> Result<Self> {
        let boundary = header_parameter(content_type, "boundary").filter(|boundary| {
            (1..=MAX_BOUNDARY_BYTES).contains(&boundary.len()) && !boundary.contains(['\r', '\n'])
        });
        let boundary = boundary
            .ok_or_else(|| Error::invalid("Content-Type: expected a form with a boundary"))?;
        let delimiter = format!("\r\n--{boundary}");
        Ok(Self {
            delimiter: Finder::new(&delimiter).into_owned(),
            // The first boundary can be at the very start of the body, without a preceding CRLF.
            buffer: BytesMut::from("\r\n"),
            state: ParserState::Preamble,
            part_count: 0,
            file_name: None,
        })
    }

    /// Feeds received bytes to the parser. Afterward, call [`Multipart::next`] until it returns
    /// `None`.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next event, or `None` if more input is needed.
    ///
    /// # Errors
    /// `Invalid` if the form is malformed, has too many parts, or has a part whose headers are too
    /// large.
    #[allow(clippy::should_implement_trait, reason = "`None` is not the end")]
    pub fn next(&mut self) -> Result<Option<FormEvent>> {
        loop {
            match self.state {
                ParserState::Preamble | ParserState::Content => {
                    let is_content = self.state == ParserState::Content;
                    let bytes = self.take_until_delimiter();
                    if is_content && !bytes.is_empty() {
                        return Ok(Some(FormEvent::Bytes(bytes)));
                    }
                    let found_delimiter = self.state == ParserState::Headers;
                    if !found_delimiter {
                        return Ok(None);
                    }
                }
                ParserState::Headers => match self.headers()? {
                    Some(name) => return Ok(Some(FormEvent::Part(name))),
                    // That was the closing delimiter, so continue with the `End` arm.
                    None if self.is_complete() => {}
                    None => return Ok(None),
                },
                ParserState::End => {
                    self.buffer.clear();
                    return Ok(None);
                }
            }
        }
    }

    /// Returns true once the last part is complete.
    pub fn is_complete(&self) -> bool {
        self.state == ParserState::End
    }

    /// Returns the file name that the sender gave for the current part.
    pub fn file_name(&self) -> Option<&str> {
        self.file_name.as_deref()
    }

    /// Consumes the bytes that are known to precede the next delimiter, and the delimiter itself if
    /// it has arrived. In that case, the state advances to `Headers`.
    fn take_until_delimiter(&mut self) -> Bytes {
        let length = self.delimiter.needle().len();
        if let Some(end) = self.delimiter.find(&self.buffer) {
            let bytes = self.buffer.split_to(end).freeze();
            self.buffer.advance(length);
            self.state = ParserState::Headers;
            return bytes;
        }
        // Hold back the last bytes, which could be the start of a delimiter.
        let held_back = length - 1;
        self.buffer
            .split_to(self.buffer.len().saturating_sub(held_back))
            .freeze()
    }

    /// Consumes a part's headers and returns its name. Returns `None` at the end of the form, or if
    /// the headers are incomplete.
    fn headers(&mut self) -> Result<Option<String>> {
        if self.buffer.starts_with(b"--") {
            self.state = ParserState::End;
            return Ok(None);
        }

        let end = memmem::find(&self.buffer, HEADERS_END);
        if end.unwrap_or(self.buffer.len()) > MAX_HEADER_BYTES {
            let message = format!("body: the headers of a part exceed {MAX_HEADER_BYTES} bytes");
            return Err(Error::invalid(message));
        }
        let Some(end) = end else { return Ok(None) };

        let headers = self.buffer.split_to(end + HEADERS_END.len());
        let headers = String::from_utf8_lossy(&headers);
        let mut lines = headers.split("\r\n");
        // The first line is the rest of the delimiter's line, which may only contain white space.
        let is_delimiter_valid = lines.next().is_some_and(|rest| rest.trim().is_empty());
        let disposition = lines
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))
            .map_or("", |(_, value)| value);
        let name = match header_parameter(disposition, "name") {
            Some(name) if is_delimiter_valid => name,
            _ => return Err(Error::invalid("body: expected parts with names")),
        };
        self.file_name = header_parameter(disposition, "filename");

        self.part_count += 1;
        if self.part_count > MAX_PARTS {
            return Err(Error::invalid(format!("body: more than {MAX_PARTS} parts")));
        }
        self.state = ParserState::Content;
        Ok(Some(name))
    }
}

/// Returns a parameter of a header such as `form-data; name="file"`. Source: RFC 9110 § 5.6.6.
fn header_parameter(value: &str, name: &str) -> Option<String> {
    let (_, mut rest) = value.split_once(';')?;
    loop {
        let (key, value) = rest.split_once('=')?;
        let (text, after) = match value.strip_prefix('"') {
            Some(quoted) => unquote(quoted)?,
            None => {
                let (text, after) = value.split_at(value.find(';').unwrap_or(value.len()));
                (text.trim().to_owned(), after)
            }
        };
        if key.trim().eq_ignore_ascii_case(name) {
            return Some(text);
        }
        (_, rest) = after.split_once(';')?;
    }
}

/// Parses the rest of a quoted string, and returns it along with the text after the closing quote.
/// A backslash escapes the next character.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut plain = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((plain, &text[at + 1..])),
            '\\' => {
                let (_, escaped) = characters.next()?;
                plain.push(escaped);
            }
            _ => plain.push(character),
        }
    }
    None
}

#[cfg(any(test, fuzzing))]
const TEST_TYPE: &str = "multipart/form-data; charset=utf-8; boundary=\"a b\"";

/// Checks that the parts do not depend on packet boundaries, and contain no delimiter.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(Multipart::new(&String::from_utf8_lossy(input)));

    let parts = read_in_packets(input, 7);
    assert_eq!(parts, read_in_packets(input, input.len().max(1)));
    for (_, content) in parts.unwrap_or_default() {
        assert_eq!(memmem::find(&content, b"\r\n--a b"), None);
    }
}

/// Reads a form that arrives in packets of `length` bytes. Returns its parts, or `None` if it
/// is malformed.
#[cfg(any(test, fuzzing))]
fn read_in_packets(form: &[u8], length: usize) -> Option<Vec<(String, Vec<u8>)>> {
    let mut reader = Multipart::new(TEST_TYPE).expect("the type has a boundary");
    let mut parts: Vec<(String, Vec<u8>)> = Vec::new();
    for packet in form.chunks(length) {
        reader.feed(packet);
        while let Some(event) = reader.next().ok()? {
            match event {
                FormEvent::Part(name) => parts.push((name, Vec::new())),
                FormEvent::Bytes(bytes) => parts
                    .last_mut()
                    .expect("there is a part")
                    .1
                    .extend_from_slice(&bytes),
            }
        }
        assert!(reader.buffer.len() <= MAX_HEADER_BYTES + length);
    }
    reader.is_complete().then_some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parts_do_not_depend_on_packet_boundaries() {
        let content = b"\r\n--a \r\n--a c\r\n-\0\r\r\n".repeat(3);
        let form = [
            &b"ignored\r\n--a b \t\r\nContent-Type: x/y\r\n"[..],
            b"content-disposition: form-data; filename=\"; name=x\\\"\"; name=\"file\"\r\n\r\n",
            &content,
            b"\r\n--a b\r\nContent-Disposition: form-data; name=hash\r\n\r\n\r\n--a b--\r\nignored",
        ];
        let form = form.concat();
        let expected = vec![
            ("file".to_owned(), content),
            ("hash".to_owned(), Vec::new()),
        ];
        for length in (1..100).chain([form.len()]) {
            assert_eq!(
                read_in_packets(&form, length).as_ref(),
                Some(&expected),
                "{length}"
            );
        }
        let begins_at_once =
            b"--a b\r\nContent-Disposition: form-data; name=\"\"\r\n\r\nx\r\n--a b--";
        assert_eq!(
            read_in_packets(begins_at_once, 7),
            Some(vec![(String::new(), b"x".to_vec())])
        );
    }

    #[test]
    fn malformed_and_oversized_forms_are_rejected() {
        let part = "--a b\r\nContent-Disposition: form-data; name=x\r\n\r\n\r\n";
        let long = format!(
            "--a b\r\nContent-Disposition: form-data; x={}",
            "y".repeat(MAX_HEADER_BYTES)
        );
        for form in [
            "",
            "x",
            part,
            "--a b\r\n\r\nx\r\n--a b--",
            "--a bc\r\nContent-Disposition: form-data; name=x\r\n\r\n\r\n--a b--",
            "--a b\r\nContent-Disposition: form-data; name=\"x\r\n\r\n\r\n--a b--",
            &long,
            &format!("{}--a b--", part.repeat(MAX_PARTS + 1)),
        ] {
            for length in [1, 5, 100_000] {
                assert_eq!(read_in_packets(form.as_bytes(), length), None, "{form}");
            }
        }
        assert!(
            read_in_packets(format!("{}--a b--", part.repeat(MAX_PARTS)).as_bytes(), 9).is_some()
        );
        let long = format!(
            "multipart/form-data; boundary={}",
            "x".repeat(MAX_BOUNDARY_BYTES + 1)
        );
        for wrong in [
            "",
            "multipart/form-data",
            "multipart/form-data; boundary=",
            &long,
        ] {
            assert!(Multipart::new(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn fuzzed_forms_never_panic_or_depend_on_packet_size() {
        fuzz(&seeds("uploads/multipart"), fuzz_check);
    }
}
