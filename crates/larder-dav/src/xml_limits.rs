//! Looks at the tags of an XML document before it is parsed, and refuses those that would cost too much.
//!
//! The work of roxmltree grows with the square of the attributes of an element, and its memory with
//! namespaces times elements. It has no limits for these. This module finds tags only: whether they are
//! well-formed is left to roxmltree, except for a few names that it accepts and other readers do not.

use crate::xml_lexis::is_qname;

/// The deepest nesting.
const DEPTH_MAX: usize = 100;
/// The most elements in one body. It may have twice as many attributes.
pub(crate) const ELEMENTS_MAX: usize = 20_000;
/// The most attributes of one element.
pub(crate) const ATTRIBUTES_MAX: usize = 100;
/// The most namespaces that an element and those around it declare.
pub(crate) const BINDINGS_MAX: usize = 64;
/// The most bytes in these, and in their languages. Every element can carry its own copy.
pub(crate) const SCOPE_MAX_BYTES: usize = 4096;
/// The start and the end of markup in which `<` begins no tag.
const NO_TAGS: [(&str, &str); 3] = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];

/// What an element and those around it declare.
#[derive(Clone, Copy, Default)]
struct Declared {
    bindings: usize,
    bytes: usize,
}

/// Checks the limits. The error names the fault.
pub(crate) fn check(source: &str) -> Result<(), &'static str> {
    let mut open: Vec<Declared> = Vec::new();
    let mut elements = 0;
    let mut attributes = 0;
    let mut rest = source;
    while let Some((_, markup)) = rest.split_once('<') {
        rest = markup;
        if let Some((start, end)) = NO_TAGS.iter().find(|(start, _)| markup.starts_with(start)) {
            rest = markup[start.len()..].split_once(end).ok_or("unclosed markup")?.1;
            continue;
        }
        if markup.starts_with('/') {
            open.pop();
            continue;
        }
        let tag = StartTag::read(markup)?;
        elements += 1;
        attributes += tag.attributes.len();
        if open.len() >= DEPTH_MAX || elements > ELEMENTS_MAX || attributes > 2 * ELEMENTS_MAX {
            return Err("too many elements or attributes, or nested too deeply");
        }
        let declared = tag.declared(open.last().copied().unwrap_or_default())?;
        if !tag.is_empty {
            open.push(declared);
        }
    }
    Ok(())
}

/// Returns the encoding that a document declares.
pub(crate) fn encoding(source: &str) -> Option<&str> {
    let declaration = StartTag::read(source.trim_start_matches('\u{feff}').strip_prefix("<?xml ")?).ok()?;
    declaration.attributes.into_iter().find_map(|(name, value)| (name == "encoding").then_some(value))
}

struct StartTag<'a> {
    /// Names and values as they are written.
    attributes: Vec<(&'a str, &'a str)>,
    /// True if the element has no end tag.
    is_empty: bool,
}

impl<'a> StartTag<'a> {
    /// Reads the tag whose name begins `rest`.
    fn read(mut rest: &'a str) -> Result<Self, &'static str> {
        let mut attributes = Vec::new();
        while attributes.len() <= ATTRIBUTES_MAX {
            let (before, from) = rest.split_at(rest.find(['"', '\'', '>']).ok_or("unclosed tag")?);
            let (mark, behind) = from.split_at(1);
            if mark == ">" {
                return Ok(Self { attributes, is_empty: before.ends_with('/') });
            }
            let name = before.split_ascii_whitespace().rfind(|word| *word != "=").unwrap_or_default();
            let (value, behind) = behind.split_once(mark).ok_or("unclosed value")?;
            attributes.push((name.trim_end_matches('='), value));
            rest = behind;
        }
        Err("too many attributes")
    }

    /// Adds the declarations of this tag to those around it. Source: Namespaces in XML 1.0 § 3.
    fn declared(&self, mut declared: Declared) -> Result<Declared, &'static str> {
        for (name, value) in &self.attributes {
            let prefix = name.strip_prefix("xmlns:");
            if !is_qname(name) || name.ends_with(":xmlns") || (prefix.is_some() && value.is_empty()) {
                return Err("invalid attribute name or namespace");
            }
            let is_binding = prefix.is_some() || *name == "xmlns";
            declared.bindings += usize::from(is_binding);
            if is_binding || *name == "xml:lang" {
                declared.bytes += prefix.map_or(0, str::len) + value.len();
            }
        }
        if declared.bindings > BINDINGS_MAX || declared.bytes > SCOPE_MAX_BYTES {
            return Err("too many namespaces, or their names are too long");
        }
        Ok(declared)
    }
}
