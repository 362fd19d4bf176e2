//! Scans the tags of an XML document before it is parsed, and rejects documents that would be too
//! expensive to parse.
//!
//! roxmltree's running time is quadratic in the number of attributes per element, and its memory use
//! is proportional to namespaces times elements. This module only locates tags. Checking
//! well-formedness is left to roxmltree, except for a few names that it accepts and other parsers do
//! not.

use crate::xml_names::is_qname;

/// The maximum nesting depth.
const MAX_DEPTH: usize = 100;
/// The maximum number of elements in one body. Twice as many attributes are allowed.
pub(crate) const MAX_ELEMENTS: usize = 20_000;
/// The maximum number of attributes on one element.
pub(crate) const MAX_ATTRIBUTES: usize = 100;
/// The maximum number of namespaces declared by an element and its ancestors.
pub(crate) const MAX_BINDINGS: usize = 64;
/// The maximum total size of the namespace and language declarations in scope, in bytes. Every
/// element can carry its own copy of them.
pub(crate) const MAX_SCOPE_BYTES: usize = 4096;
/// The delimiters of markup inside which `<` does not start a tag.
const OPAQUE_MARKUP: [(&str, &str); 3] = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];

/// The number and size of the declarations on an element and its ancestors.
#[derive(Clone, Copy, Default)]
struct Declarations {
    bindings: usize,
    bytes: usize,
}

/// Checks the limits. The error says what is wrong.
pub(crate) fn check(source: &str) -> Result<(), &'static str> {
    let mut open_elements: Vec<Declarations> = Vec::new();
    let mut elements = 0;
    let mut attributes = 0;
    let mut rest = source;

    while let Some((_, markup)) = rest.split_once('<') {
        rest = markup;
        if let Some((start, end)) = OPAQUE_MARKUP
            .iter()
            .find(|(start, _)| markup.starts_with(start))
        {
            (_, rest) = markup[start.len()..]
                .split_once(end)
                .ok_or("unclosed markup")?;
            continue;
        }
        if markup.starts_with('/') {
            open_elements.pop();
            continue;
        }

        // Such a name is well-formed, but some clients could not parse a listing that repeats it.
        if markup.starts_with("xml:") {
            return Err("an element with the prefix `xml`");
        }

        let tag = StartTag::read(markup)?;
        elements += 1;
        attributes += tag.attributes.len();
        if open_elements.len() >= MAX_DEPTH
            || elements > MAX_ELEMENTS
            || attributes > 2 * MAX_ELEMENTS
        {
            return Err("too many elements or attributes, or nested too deeply");
        }

        let declared = tag.declared(open_elements.last().copied().unwrap_or_default())?;
        if !tag.is_empty {
            open_elements.push(declared);
        }
    }
    Ok(())
}

/// Returns the encoding that a document declares.
pub(crate) fn encoding(source: &str) -> Option<&str> {
    let declaration = StartTag::read(
        source
            .trim_start_matches('\u{feff}')
            .strip_prefix("<?xml ")?,
    )
    .ok()?;
    declaration
        .attributes
        .into_iter()
        .find_map(|(name, value)| (name == "encoding").then_some(value))
}

struct StartTag<'a> {
    /// The attribute names and values, exactly as they appear in the source.
    attributes: Vec<(&'a str, &'a str)>,
    /// True for a self-closing tag.
    is_empty: bool,
}

impl<'a> StartTag<'a> {
    /// Parses a start tag. `rest` begins at the tag's name.
    fn read(mut rest: &'a str) -> Result<Self, &'static str> {
        let mut attributes = Vec::new();
        while attributes.len() <= MAX_ATTRIBUTES {
            let (before, at_delimiter) =
                rest.split_at(rest.find(['"', '\'', '>']).ok_or("unclosed tag")?);
            let (delimiter, after) = at_delimiter.split_at(1);
            if delimiter == ">" {
                return Ok(Self {
                    attributes,
                    is_empty: before.ends_with('/'),
                });
            }

            // The quote opens a value, so `before` ends with `name=` or `name =`.
            let name = before
                .split_ascii_whitespace()
                .rfind(|word| *word != "=")
                .unwrap_or_default();
            let (value, after) = after.split_once(delimiter).ok_or("unclosed value")?;
            attributes.push((name.trim_end_matches('='), value));
            rest = after;
        }
        Err("too many attributes")
    }

    /// Adds this tag's declarations to its ancestors' declarations. See Namespaces in XML 1.0 § 3.
    fn declared(&self, mut declared: Declarations) -> Result<Declarations, &'static str> {
        for (name, value) in &self.attributes {
            let prefix = name.strip_prefix("xmlns:");
            let undeclares_prefix = prefix.is_some() && value.is_empty();
            if !is_qname(name) || name.ends_with(":xmlns") || undeclares_prefix {
                return Err("invalid attribute name or namespace");
            }

            let is_binding = prefix.is_some() || *name == "xmlns";
            if is_binding {
                declared.bindings += 1;
            }
            if is_binding || *name == "xml:lang" {
                declared.bytes += prefix.map_or(0, str::len) + value.len();
            }
        }

        if declared.bindings > MAX_BINDINGS || declared.bytes > MAX_SCOPE_BYTES {
            return Err("too many namespaces, or their names are too long");
        }
        Ok(declared)
    }
}
