//! Writes XML that is well-formed for any input.
//!
//! Elements are closed in reverse order of opening, text and attribute values are escaped, and
//! characters that XML does not allow become U+FFFD. Names are either constants or validated.

use crate::xml_names::{PropName, Tag, XML_NS, is_char, is_qname};
use bytes::Bytes;
use std::borrow::Cow;

/// A namespace declaration: prefix and URI.
pub(crate) type Declaration<'a> = (Cow<'a, str>, &'a str);

/// A serialized element that declares all the namespaces it uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Canonical(String);

impl Canonical {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Writes an XML document or element into memory. The output can be drained incrementally.
#[derive(Debug, Default)]
pub struct XmlWriter {
    out: Vec<u8>,
    open: Vec<Cow<'static, str>>,
    is_for_nextcloud: bool,
}

impl XmlWriter {
    /// Starts a document in a buffer with a capacity of `capacity_bytes`.
    pub fn document(capacity_bytes: usize) -> Self {
        Self::with_declaration(
            "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n",
            capacity_bytes,
        )
    }

    /// Starts a document whose XML declaration omits the encoding, which defaults to UTF-8. See XML
    /// 1.0 § 4.3.3.
    pub fn document_without_encoding(capacity_bytes: usize) -> Self {
        Self::with_declaration("<?xml version=\"1.0\"?>\n", capacity_bytes)
    }

    fn with_declaration(declaration: &str, capacity_bytes: usize) -> Self {
        let mut out = Vec::with_capacity(capacity_bytes);
        out.extend_from_slice(declaration.as_bytes());
        Self {
            out,
            ..Self::default()
        }
    }

    /// Uses Nextcloud's namespace prefixes if `is_for_nextcloud` is set. Nextcloud's iOS clients
    /// look up elements by prefix rather than by namespace.
    pub(crate) fn for_nextcloud(self, is_for_nextcloud: bool) -> Self {
        Self {
            is_for_nextcloud,
            ..self
        }
    }

    /// Returns the number of bytes that were written and not yet taken.
    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Opens an element.
    #[inline]
    pub fn open(&mut self, tag: &'static str) {
        self.start(tag);
        self.out.push(b'>');
        self.open.push(tag.into());
    }

    /// Opens an element that declares namespaces for its content.
    pub fn open_with<'a>(
        &mut self,
        tag: &'static str,
        declarations: impl Iterator<Item = Declaration<'a>>,
    ) {
        self.start(tag);
        for (prefix, ns) in declarations {
            self.attribute(&format!("xmlns:{prefix}"), ns);
            if self.is_for_nextcloud
                && let Some(other) = nextcloud_prefix(&prefix)
            {
                self.attribute(&format!("xmlns:{other}"), ns);
            }
        }
        self.out.push(b'>');
        self.open.push(tag.into());
    }

    /// Opens an element whose name came from a client, with its attributes and declarations. An
    /// invalid element name is replaced, and attributes with invalid names are dropped.
    pub fn open_foreign<'a>(
        &mut self,
        qname: &str,
        attributes: impl Iterator<Item = (&'a str, &'a str)>,
    ) {
        let qname = if is_qname(qname) { qname } else { "_" };
        self.start(qname);
        for (name, value) in attributes.filter(|(name, _)| is_qname(name)) {
            self.attribute(name, value);
        }
        self.out.push(b'>');
        self.open.push(qname.to_owned().into());
    }

    /// Closes the innermost open element.
    #[inline]
    pub fn close(&mut self) {
        let Some(tag) = self.open.pop() else { return };
        self.out.extend_from_slice(b"</");
        self.name(&tag);
        self.out.push(b'>');
    }

    /// Writes an empty element.
    pub fn empty(&mut self, tag: &'static str) {
        self.start(tag);
        self.out.extend_from_slice(b"/>");
    }

    /// Writes an empty element whose prefix is already declared.
    pub(crate) fn empty_tag(&mut self, tag: &Tag) {
        self.start(tag.as_str());
        self.out.extend_from_slice(b"/>");
    }

    /// Writes an empty element that declares its own namespace.
    pub(crate) fn empty_name(&mut self, name: &PropName) {
        match name.ns() {
            "" => self.start(name.local()),
            XML_NS => self.start(name.tagged("xml").as_str()),
            ns => {
                self.start(name.tagged("x").as_str());
                self.attribute("xmlns:x", ns);
            }
        }
        self.out.extend_from_slice(b"/>");
    }

    /// Writes an element that contains text.
    pub fn element(&mut self, tag: &'static str, text: &str) {
        self.open(tag);
        self.text(text);
        self.close();
    }

    /// Writes text, escaped.
    pub fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    /// Writes bytes as text. Invalid UTF-8 becomes U+FFFD.
    pub(crate) fn bytes(&mut self, text: &[u8]) {
        self.text_from(|out| out.extend_from_slice(text));
    }

    /// Calls `append` to append bytes to the output, and then escapes those bytes as text.
    pub(crate) fn text_from(&mut self, append: impl FnOnce(&mut Vec<u8>)) {
        let start = self.out.len();
        append(&mut self.out);
        // Most text needs no escaping, so it is written first and checked in place.
        if !is_plain(&self.out[start..], Position::Text) {
            let text = self.out.split_off(start);
            escape_into(
                &mut self.out,
                &String::from_utf8_lossy(&text),
                Position::Text,
            );
        }
    }

    /// Writes a serialized element.
    pub(crate) fn canonical(&mut self, element: &Canonical) {
        self.out.extend_from_slice(element.0.as_bytes());
    }

    /// Ends a line between two elements.
    pub fn end_line(&mut self) {
        self.out.push(b'\n');
    }

    /// Takes the bytes written so far. The new buffer has a capacity of `capacity_bytes`.
    pub(crate) fn take(&mut self, capacity_bytes: usize) -> Bytes {
        std::mem::replace(&mut self.out, Vec::with_capacity(capacity_bytes)).into()
    }

    /// Closes all open elements and takes the remaining bytes.
    pub fn finish(mut self) -> Bytes {
        while !self.open.is_empty() {
            self.close();
        }
        self.out.into()
    }

    /// Closes all open elements and returns the result as a serialized element.
    pub(crate) fn into_canonical(mut self) -> Canonical {
        while !self.open.is_empty() {
            self.close();
        }
        // The output is valid UTF-8, because everything in it was written from strings.
        Canonical(String::from_utf8(self.out).unwrap_or_default())
    }

    fn start(&mut self, tag: &str) {
        debug_assert!(is_qname(tag), "invalid element name {tag:?}");
        self.out.push(b'<');
        self.name(tag);
    }

    /// Writes the name of an element, with the prefix that the client expects.
    #[inline]
    fn name(&mut self, tag: &str) {
        if self.is_for_nextcloud {
            self.nextcloud_name(tag);
        } else {
            self.out.extend_from_slice(tag.as_bytes());
        }
    }

    fn nextcloud_name(&mut self, tag: &str) {
        if let Some((own_prefix, local)) = tag.split_once(':')
            && let Some(prefix) = nextcloud_prefix(own_prefix)
        {
            self.out.extend_from_slice(prefix.as_bytes());
            self.out.push(b':');
            self.out.extend_from_slice(local.as_bytes());
        } else {
            self.out.extend_from_slice(tag.as_bytes());
        }
    }

    fn attribute(&mut self, name: &str, value: &str) {
        self.out.push(b' ');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"=\"");
        escape_into(&mut self.out, value, Position::AttributeValue);
        self.out.push(b'"');
    }
}

/// Returns Nextcloud's equivalent of one of this crate's prefixes, if it differs.
fn nextcloud_prefix(prefix: &str) -> Option<&'static str> {
    match prefix {
        "D" => Some("d"),
        "O" => Some("oc"),
        "N" => Some("nc"),
        _ => None,
    }
}

/// Escapes text for XML. Characters that XML does not allow, such as the C0 controls that a file
/// name may contain, become U+FFFD.
pub(crate) fn escape(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    escape_into(&mut out, text, Position::AttributeValue);
    String::from_utf8(out).unwrap_or_default()
}

/// Where in a document a string is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Text,
    AttributeValue,
}

/// Returns true if `text` can be written as it is. Only attribute values need their quotes escaped.
fn is_plain(text: &[u8], position: Position) -> bool {
    let is_attribute_value = position == Position::AttributeValue;
    // The loop has no early exit, so that the compiler can vectorize it.
    let mut needs_escape = false;
    for &byte in text {
        let is_markup = (byte == b'&')
            | (byte == b'<')
            | (byte == b'>')
            | (is_attribute_value & (byte == b'"'));
        needs_escape |= is_markup | !(b' '..=b'~').contains(&byte);
    }
    !needs_escape
}

fn escape_into(out: &mut Vec<u8>, text: &str, position: Position) {
    if is_plain(text.as_bytes(), position) {
        out.extend_from_slice(text.as_bytes());
        return;
    }
    let is_attribute_value = position == Position::AttributeValue;
    let mut buffer = [0; 4];
    for c in text.chars() {
        let replaced: &[u8] = match c {
            '&' => b"&amp;",
            '<' => b"&lt;",
            '>' => b"&gt;",
            '"' if is_attribute_value => b"&quot;",
            // Parsers normalize these as white space unless they are escaped. See XML 1.0 § 2.11
            // and § 3.3.3.
            '\r' => b"&#13;",
            '\n' if is_attribute_value => b"&#10;",
            '\t' if is_attribute_value => b"&#9;",
            c if is_char(c) => c.encode_utf8(&mut buffer).as_bytes(),
            _ => "\u{fffd}".as_bytes(),
        };
        out.extend_from_slice(replaced);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_well_formed_for_any_input() {
        let mut writer = XmlWriter::document(0);
        writer.open_with(
            "D:a",
            [("D".into(), "DAV:"), ("n0".into(), "\"'<&>\n\u{0}")].into_iter(),
        );
        writer.open("D:b");
        writer.text("]]> <x/> & \u{0}\u{ffff}\r\"");
        writer.bytes(b"\xff\xfe");
        writer.open_foreign("not a name", [("no name", "x"), ("y", "a\tb")].into_iter());
        writer.empty_name(&PropName::new("urn:\"x", "y").expect("the name is valid"));
        let text = String::from_utf8(writer.finish().to_vec()).expect("the document is UTF-8");
        let (_, inner) = text.split_once('\n').expect("there are two lines");
        let want = "<D:a xmlns:D=\"DAV:\" xmlns:n0=\"&quot;'&lt;&amp;&gt;&#10;\u{fffd}\">\
                    <D:b>]]&gt; &lt;x/&gt; &amp; \u{fffd}\u{fffd}&#13;\"\u{fffd}\u{fffd}\
                    <_ y=\"a&#9;b\"><x:y xmlns:x=\"urn:&quot;x\"/></_></D:b></D:a>";
        assert_eq!(inner, want);
    }

    #[test]
    fn uses_nextcloud_prefixes_for_nextcloud_clients() {
        let mut writer = XmlWriter::default().for_nextcloud(true);
        writer.open_with(
            "D:a",
            [("D".into(), "DAV:"), ("Z".into(), "urn:z")].into_iter(),
        );
        writer.element("N:b", "x");
        writer.empty("Z:c");
        let want =
            "<d:a xmlns:D=\"DAV:\" xmlns:d=\"DAV:\" xmlns:Z=\"urn:z\"><nc:b>x</nc:b><Z:c/></d:a>";
        assert_eq!(writer.finish(), want);
    }

    #[test]
    fn a_document_can_be_taken_in_parts() {
        let mut writer = XmlWriter::default();
        writer.open("D:a");
        let first = writer.take(10);
        writer.element("D:b", "x");
        assert_eq!(
            (&first[..], &writer.finish()[..]),
            (&b"<D:a>"[..], &b"<D:b>x</D:b></D:a>"[..])
        );
    }
}
