//! The characters and names that XML allows.
//!
//! Sources: XML 1.0 § 2; Namespaces in XML 1.0 § 3 and § 4. Names beyond the Basic Multilingual
//! Plane, which the fifth edition of XML 1.0 added, are rejected: RFC 4918 builds on the fourth
//! edition, and so do many clients.

/// The namespace of the prefix `xml`. No other prefix may be bound to it.
pub(crate) const XML_NS: &str = "http://www.w3.org/XML/1998/namespace";
/// The namespace of `xmlns` declarations. No prefix may be bound to it.
const XMLNS_NS: &str = "http://www.w3.org/2000/xmlns/";

/// The name of a property. It is always a valid element name: the local part is an NCName, and the
/// namespace can be declared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PropName {
    ns: String,
    local: String,
}

/// The name of an element, with its prefix.
#[derive(Clone, Debug)]
pub(crate) struct Tag(String);

impl Tag {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl PropName {
    /// Creates a property name. Returns `None` if it would not be a valid XML element name.
    pub(crate) fn new(ns: impl Into<String>, local: impl Into<String>) -> Option<Self> {
        let ns = ns.into();
        let local = local.into();
        let is_valid = ns != XMLNS_NS && ns.chars().all(is_char) && is_ncname(&local);
        is_valid.then_some(Self { ns, local })
    }

    pub(crate) fn ns(&self) -> &str {
        &self.ns
    }

    pub(crate) fn local(&self) -> &str {
        &self.local
    }

    /// Returns the length of the namespace and the local part together, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.ns.len() + self.local.len()
    }

    /// Returns the element name with `prefix`. The prefix must be an NCName (a name without a
    /// colon) that is bound to this name's namespace wherever the element is written. An empty
    /// prefix means no namespace.
    pub(crate) fn tagged(&self, prefix: &str) -> Tag {
        Tag(if prefix.is_empty() {
            self.local.clone()
        } else {
            format!("{prefix}:{}", self.local)
        })
    }
}

/// Returns true if XML allows the character. Source: XML 1.0 § 2.2.
pub(crate) fn is_char(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// Returns true if `text` is a name without a colon. Source: Namespaces in XML 1.0 § 3, XML 1.0
/// § 2.3.
pub(crate) fn is_ncname(text: &str) -> bool {
    let is_start = |c: char| {
        matches!(c, 'A'..='Z' | '_' | 'a'..='z')
            || matches!(c, '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}' | '\u{f8}'..='\u{2ff}')
            || matches!(c, '\u{370}'..='\u{37d}' | '\u{37f}'..='\u{1fff}' | '\u{200c}' | '\u{200d}')
            || matches!(c, '\u{2070}'..='\u{218f}' | '\u{2c00}'..='\u{2fef}' | '\u{3001}'..='\u{d7ff}')
            || matches!(c, '\u{f900}'..='\u{fdcf}' | '\u{fdf0}'..='\u{fffd}')
    };
    let is_inner = |c: char| {
        matches!(c, '-' | '.' | '0'..='9' | '\u{b7}' | '\u{300}'..='\u{36f}' | '\u{203f}' | '\u{2040}')
            || is_start(c)
    };
    text.starts_with(is_start) && text.chars().all(is_inner)
}

/// Returns true if `text` is a name with at most one colon. Source: Namespaces in XML 1.0 § 4.
pub(crate) fn is_qname(text: &str) -> bool {
    match text.split_once(':') {
        Some((prefix, local)) => is_ncname(prefix) && is_ncname(local),
        None => is_ncname(text),
    }
}
