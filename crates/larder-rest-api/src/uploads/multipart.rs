//! Reads a form that consists of several parts while it arrives. Sources: RFC 7578, RFC 2046 § 5.1.1.
//!
//! It buffers only the head of a part, and the few bytes that may begin a delimiter. So a part can have any
//! length.

use bytes::{Buf, Bytes, BytesMut};
use larder_core::{Error, Result};
use memchr::memmem::{self, Finder};

/// The media type of such a form.
pub(super) const FORM: &str = "multipart/form-data";
/// The longest boundary, in bytes. Source: RFC 2046 § 5.1.1.
const BOUNDARY_MAX_BYTES: usize = 70;
/// The longest head of a part, in bytes.
const HEAD_MAX_BYTES: usize = 8 << 10;
/// The most parts of a form.
const PARTS_MAX: usize = 1000;

/// A form that is arriving.
pub struct Multipart {
    /// The delimiter before the head of each part: the end of a line, two hyphens and the boundary.
    delimiter: Finder<'static>,
    /// The bytes that have arrived and were not returned yet.
    buffer: BytesMut,
    state: ParserState,
    parts: usize,
    /// The name of the file that the present part contains.
    file_name: Option<String>,
}

/// The state of the parser: the next element of the form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ParserState {
    /// Text before the first part, which has no meaning.
    Preamble,
    /// The head of a part, or the end of the form.
    Head,
    /// The content of a part.
    Content,
    /// Text after the last part, which has no meaning.
    End,
}

/// An element of a form.
#[derive(Debug, PartialEq, Eq)]
pub enum FormEvent {
    /// A part with this name begins.
    Part(String),
    /// The next bytes of the part.
    Bytes(Bytes),
}

impl Multipart {
    /// Prepares to read a body with this Content-Type.
    ///
    /// # Errors
    /// `Invalid` without a valid boundary.
    pub fn new(content_type: &str) -> Result<Self> {
        let boundary = parameter(content_type, "boundary").filter(|boundary| {
            (1..=BOUNDARY_MAX_BYTES).contains(&boundary.len()) && !boundary.contains(['\r', '\n'])
        });
        let boundary =
            boundary.ok_or_else(|| Error::invalid("Content-Type: expected a form with a boundary"))?;
        let delimiter = format!("\r\n--{boundary}");
        Ok(Self {
            delimiter: Finder::new(&delimiter).into_owned(),
            // The first boundary may be at the very beginning, without the end of a line.
            buffer: BytesMut::from("\r\n"),
            state: ParserState::Preamble,
            parts: 0,
            file_name: None,
        })
    }

    /// Adds bytes that have arrived. Then [`Multipart::next`] has to be called until it returns `None`.
    pub fn add(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next element, or `None` if more bytes have to arrive.
    ///
    /// # Errors
    /// `Invalid` for a form that is damaged, and for one with too many parts or too long a head.
    #[allow(clippy::should_implement_trait, reason = "`None` is not the end")]
    pub fn next(&mut self) -> Result<Option<FormEvent>> {
        loop {
            match self.state {
                ParserState::Preamble | ParserState::Content => {
                    let is_content = self.state == ParserState::Content;
                    let bytes = self.before_delimiter();
                    if is_content && !bytes.is_empty() {
                        return Ok(Some(FormEvent::Bytes(bytes)));
                    }
                    if self.state != ParserState::Head {
                        return Ok(None);
                    }
                }
                ParserState::Head => match self.head()? {
                    Some(name) => return Ok(Some(FormEvent::Part(name))),
                    None if self.state == ParserState::Head => return Ok(None),
                    None => {}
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

    /// Returns the name of the file that the present part contains, as its sender calls it.
    pub fn file_name(&self) -> Option<&str> {
        self.file_name.as_deref()
    }

    /// Takes the bytes that surely precede the next delimiter, and the delimiter if it is there.
    fn before_delimiter(&mut self) -> Bytes {
        let length = self.delimiter.needle().len();
        if let Some(end) = self.delimiter.find(&self.buffer) {
            let bytes = self.buffer.split_to(end).freeze();
            self.buffer.advance(length);
            self.state = ParserState::Head;
            return bytes;
        }
        // The last bytes may begin a delimiter.
        self.buffer.split_to((self.buffer.len() + 1).saturating_sub(length)).freeze()
    }

    /// Takes the head of a part, and returns the part's name. Returns `None` at the end of the form, and if
    /// the head is not complete.
    fn head(&mut self) -> Result<Option<String>> {
        if self.buffer.starts_with(b"--") {
            self.state = ParserState::End;
            return Ok(None);
        }
        let end = memmem::find(&self.buffer, b"\r\n\r\n");
        if end.unwrap_or(self.buffer.len()) > HEAD_MAX_BYTES {
            let what = format!("body: the head of a part has more than {HEAD_MAX_BYTES} bytes");
            return Err(Error::invalid(what));
        }
        let Some(end) = end else { return Ok(None) };
        let head = self.buffer.split_to(end + 4);
        let head = String::from_utf8_lossy(&head);
        let mut lines = head.split("\r\n");
        // Only white space may follow a boundary.
        let is_boundary = lines.next().is_some_and(|rest| rest.trim().is_empty());
        let described = lines.find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-disposition").then_some(value)
        });
        let described = described.filter(|_| is_boundary).unwrap_or_default();
        let name = parameter(described, "name");
        let name = name.ok_or_else(|| Error::invalid("body: expected parts with names"))?;
        self.file_name = parameter(described, "filename");
        self.parts += 1;
        if self.parts > PARTS_MAX {
            return Err(Error::invalid(format!("body: more than {PARTS_MAX} parts")));
        }
        self.state = ParserState::Content;
        Ok(Some(name))
    }
}

/// Returns a parameter of a header such as `form-data; name="file"`. Source: RFC 9110 § 5.6.6.
fn parameter(value: &str, name: &str) -> Option<String> {
    let (_, mut rest) = value.split_once(';')?;
    loop {
        let (key, value) = rest.split_once('=')?;
        let (text, after) = match value.strip_prefix('"') {
            Some(quoted) => unquoted(quoted)?,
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

/// Returns the text before the next quote, and what follows the quote. The character
/// after a backslash is taken literally.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let mut plain = String::new();
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            '"' => return Some((plain, &text[at + 1..])),
            '\\' => plain.push(letters.next()?.1),
            _ => plain.push(letter),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, fuzz_text};

    const TYPE: &str = "multipart/form-data; charset=utf-8; boundary=\"a b\"";

    /// Reads a form that arrives in pieces of `length` bytes. Returns its parts, or `None` if it is damaged.
    fn read(form: &[u8], length: usize) -> Option<Vec<(String, Vec<u8>)>> {
        let mut reader = Multipart::new(TYPE).expect("the type has a boundary");
        let mut parts: Vec<(String, Vec<u8>)> = Vec::new();
        for piece in form.chunks(length) {
            reader.add(piece);
            while let Some(event) = reader.next().ok()? {
                match event {
                    FormEvent::Part(name) => parts.push((name, Vec::new())),
                    FormEvent::Bytes(bytes) => {
                        parts.last_mut().expect("there is a part").1.extend_from_slice(&bytes)
                    }
                }
            }
            assert!(reader.buffer.len() <= HEAD_MAX_BYTES + length);
        }
        reader.is_complete().then_some(parts)
    }

    #[test]
    fn parts_are_the_same_however_they_arrive() {
        let content = b"\r\n--a \r\n--a c\r\n-\0\r\r\n".repeat(3);
        let form = [
            &b"ignored\r\n--a b \t\r\nContent-Type: x/y\r\n"[..],
            b"content-disposition: form-data; filename=\"; name=x\\\"\"; name=\"file\"\r\n\r\n",
            &content,
            b"\r\n--a b\r\nContent-Disposition: form-data; name=hash\r\n\r\n\r\n--a b--\r\nignored",
        ];
        let form = form.concat();
        let expected = vec![("file".to_owned(), content), ("hash".to_owned(), Vec::new())];
        for length in (1..100).chain([form.len()]) {
            assert_eq!(read(&form, length).as_ref(), Some(&expected), "{length}");
        }
        let begins_at_once = b"--a b\r\nContent-Disposition: form-data; name=\"\"\r\n\r\nx\r\n--a b--";
        assert_eq!(read(begins_at_once, 7), Some(vec![(String::new(), b"x".to_vec())]));
    }

    #[test]
    fn damaged_and_endless_forms_are_refused() {
        let part = "--a b\r\nContent-Disposition: form-data; name=x\r\n\r\n\r\n";
        let long = format!("--a b\r\nContent-Disposition: form-data; x={}", "y".repeat(HEAD_MAX_BYTES));
        for form in [
            "",
            "x",
            part,
            "--a b\r\n\r\nx\r\n--a b--",
            "--a bc\r\nContent-Disposition: form-data; name=x\r\n\r\n\r\n--a b--",
            "--a b\r\nContent-Disposition: form-data; name=\"x\r\n\r\n\r\n--a b--",
            &long,
            &format!("{}--a b--", part.repeat(PARTS_MAX + 1)),
        ] {
            for length in [1, 5, 100_000] {
                assert_eq!(read(form.as_bytes(), length), None, "{form}");
            }
        }
        assert!(read(format!("{}--a b--", part.repeat(PARTS_MAX)).as_bytes(), 9).is_some());
        let long = format!("multipart/form-data; boundary={}", "x".repeat(BOUNDARY_MAX_BYTES + 1));
        for wrong in ["", "multipart/form-data", "multipart/form-data; boundary=", &long] {
            assert!(Multipart::new(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn no_form_panics_or_depends_on_its_packets() {
        let form = "ignored\r\n--a b \t\r\nContent-Disposition: form-data; filename=\"\\\"\"; name=\"f\"\
                    \r\n\r\nx\r\n--a\r\n--a b\r\nContent-Disposition: form-data; name=hash\r\n\r\n\r\n\
                    --a b--";
        fuzz(&[form], |form| assert_eq!(read(form, 7), read(form, form.len().max(1))));
        fuzz_text(&[TYPE], Multipart::new);
    }
}
