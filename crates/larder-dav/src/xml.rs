//! Parses request bodies and stored properties with roxmltree, within the limits of `xml_limits`.
//!
//! The parser accepts well-formed documents with namespaces. Document type declarations and
//! entities other than the five predefined ones are rejected.
//!
//! All XML from clients and from the store passes through this module, and only
//! [`crate::xml_writer`] writes it back out. This matters because a single malformed property could
//! break its folder's listing for every client, or inject entries into it. Prefixes, attributes,
//! `xml:lang` and character data are preserved. See RFC 4918 § 4.3.

use crate::failure::Failure;
pub(crate) use crate::xml_element::Element;
use crate::xml_element::{Attribute, Content};
use crate::xml_limits::{self, MAX_ELEMENTS};
use crate::xml_names::{PropName, XML_NS, is_qname};
use crate::xml_writer::Canonical;
use roxmltree::{Document, Node, ParsingOptions};
use std::sync::Arc;

/// The maximum number of elements, text nodes and comments in one body.
const MAX_NODES: u32 = 4 * MAX_ELEMENTS as u32;
/// The memory that an attribute uses in addition to its text: two strings and their allocator
/// overhead.
const ATTRIBUTE_BYTES: usize = 80;
/// Name prefixes of the encodings that are not ASCII-compatible.
const WIDE_ENCODINGS: [&str; 4] = ["utf-16", "utf-32", "ucs", "iso-10646"];
/// The maximum memory for namespace data, in bytes. A namespace that is declared once in the source
/// can be copied into many elements. A body with the maximum number of elements, each with one
/// namespace of its own and two inherited ones, takes 6 MiB.
const MAX_NAMESPACE_BYTES: usize = 8 << 20;

/// Returns a stored element in canonical form, or `None` if it is not well-formed or not called
/// `name`.
pub(crate) fn parse_stored(bytes: &[u8], name: &PropName) -> Option<Canonical> {
    let element = parse(std::str::from_utf8(bytes).ok()?).ok()?;
    (element.name == *name).then(|| element.standalone())
}

/// Parses a document and returns its root element.
///
/// # Errors
/// 400 if it is not well-formed or exceeds the limits.
pub(crate) fn parse(source: &str) -> Result<Element, Failure> {
    xml_limits::check(source).map_err(invalid)?;
    let encoding = xml_limits::encoding(source)
        .unwrap_or("utf-8")
        .to_ascii_lowercase();
    let is_wide = WIDE_ENCODINGS.iter().any(|wide| encoding.starts_with(wide));
    let reads_as_utf8 = encoding == "utf-8" || (!is_wide && source.is_ascii());
    if !reads_as_utf8 {
        return Err(invalid("an encoding other than UTF-8"));
    }
    let options = ParsingOptions {
        nodes_limit: MAX_NODES,
        ..ParsingOptions::default()
    };
    let document = Document::parse_with_options(source, options)
        .map_err(|error| invalid(error.to_string()))?;
    let mut copied_bytes = 0;
    element(document.root_element(), &Arc::default(), &mut copied_bytes)
}

fn invalid(reason: impl Into<String>) -> Failure {
    Failure::bad_request(format!("invalid XML: {}", reason.into()))
}

/// Converts a roxmltree element into an `Element`. `parent_scope` holds the declarations that are
/// in scope at its parent, and `copied_bytes` accumulates the memory used for copies of namespace
/// data.
fn element(
    node: Node<'_, '_>,
    parent_scope: &Arc<[Attribute]>,
    copied_bytes: &mut usize,
) -> Result<Element, Failure> {
    // roxmltree does not keep a name's prefix, so read the name from the start tag in the source.
    let source = node.document().input_text();
    let qname = source[node.range().start + "<".len()..]
        .split([' ', '\t', '\n', '/', '>'])
        .next()
        .unwrap_or_default();
    let name = PropName::new(
        node.tag_name().namespace().unwrap_or_default(),
        node.tag_name().name(),
    );
    let name = match name {
        Some(name) if is_qname(qname) => name,
        _ => return Err(invalid("invalid element name")),
    };

    let attributes = node
        .attributes()
        .map(|attr| {
            (
                source[attr.range_qname()].to_owned(),
                attr.value().to_owned(),
            )
        })
        .filter(|(name, _)| name != "xml:lang")
        .collect();

    let scope = match new_scope(node) {
        Some(scope) => {
            let bytes = scope
                .iter()
                .map(|(name, value)| ATTRIBUTE_BYTES + name.len() + value.len());
            *copied_bytes += bytes.sum::<usize>();
            scope
        }
        None => parent_scope.clone(),
    };
    *copied_bytes += name.ns().len();
    if *copied_bytes > MAX_NAMESPACE_BYTES {
        return Err(invalid("too many namespaces in the document"));
    }

    let mut content = Vec::new();
    for child in node.children() {
        if child.is_element() {
            content.push(Content::Element(element(child, &scope, copied_bytes)?));
        } else if child.is_text()
            && let Some(text) = child.text()
        {
            content.push(Content::Text(text.to_owned()));
        }
    }

    Ok(Element {
        name,
        qname: qname.to_owned(),
        attributes,
        scope,
        content,
    })
}

/// Returns the attributes that declare an element's namespaces and language, or `None` if they are
/// the same as its parent's.
fn new_scope(node: Node<'_, '_>) -> Option<Arc<[Attribute]>> {
    let lang_name = (XML_NS, "lang");
    let is_inherited = node
        .parent()
        .is_some_and(|parent| parent.namespaces().eq(node.namespaces()));
    if is_inherited && !node.has_attribute(lang_name) {
        return None;
    }
    let bindings = node.namespaces().map(|binding| match binding.name() {
        Some(prefix) => (format!("xmlns:{prefix}"), binding.uri().to_owned()),
        None => ("xmlns".to_owned(), binding.uri().to_owned()),
    });
    let lang = node
        .ancestors()
        .find_map(|outer| outer.attribute(lang_name));
    Some(
        bindings
            .chain(lang.map(|lang| ("xml:lang".to_owned(), lang.to_owned())))
            .collect(),
    )
}

/// Checks that the canonical form of an accepted document round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let source = &*String::from_utf8_lossy(input);
    let Ok(root) = parse(source) else { return };
    let canonical = root.standalone();
    let again = parse(canonical.as_str()).expect("its own output is valid");
    assert_eq!(again.standalone(), canonical);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml_limits::{MAX_ATTRIBUTES, MAX_BINDINGS, MAX_SCOPE_BYTES};
    use larder_testkit::{fuzz, seeds};

    /// Documents that the parser must reject.
    const ILL_FORMED: &[&str] = &[
        "",
        "x",
        "<a>",
        "<a></b>",
        "<a/><b/>",
        "<a/>x",
        "<a:b/>",
        "<a xmlns:b=''/>",
        "<a b='1' b='2'/>",
        "<a b=1/>",
        "<1a/>",
        "<a>&undeclared;</a>",
        "<a>&#0;</a>",
        "<a>\u{1}</a>",
        "<a b='<'/>",
        "<!DOCTYPE a [<!ENTITY x 'y'>]><a>&x;</a>",
        "<!DOCTYPE a SYSTEM 'file:///etc/passwd'><a/>",
        "<a><!-- -- --></a>",
        "<a><!-- ---></a>",
        "<a><?xml version='1.0'?></a>",
        "<a><?XmL x?></a>",
        "<a/><?xml version='1.0'?>",
        " <?xml version='1.0'?><a/>",
        "<?xml version='1.0' encoding='utf-16'?><a/>",
        "<?xml encoding='utf-8'?><a/>",
        "<a>]]></a>",
        "<a>&#1;</a>",
        "<a>&#xFFFF;</a>",
        "<a>&#xD800;</a>",
        "<a>&#+65;</a>",
        "<a>&#X41;</a>",
        "<a>& b</a>",
        "<a>&b</a>",
        "<a>\u{ffff}</a>",
        "<a>\u{fffe}</a>",
        "<a\u{2028}b/>",
        "<a\u{d7}/>",
        "<\u{b7}a/>",
        "<a b='1'c='2'/>",
        "<a xmlns:x='u' xmlns:y='u' x:b='1' y:b='2'/>",
        "<a b='&#1;'/>",
        "<a b='&undeclared;'/>",
        "<a b='&'/>",
        "<a:b:c xmlns:a='u'/>",
        "<xmlns:a/>",
        "<a xmlns:xml='u'/>",
        "<a xmlns:b='http://www.w3.org/XML/1998/namespace'/>",
        "<a xmlns='http://www.w3.org/2000/xmlns/'/>",
        "<a></a b='1'>",
        "< a/>",
        "<a/ >",
        "<a><b></a></b>",
        "<a/>&#32;",
        "<a/>\u{a0}",
        "<a/><![CDATA[ ]]>",
        "\u{feff}\u{feff}<a/>",
        "<a><![CDATA[</a>",
        "<a><!DOCTYPE b></a>",
        "<a><!ELEMENT b></a>",
        "<:a/>",
        "<a :b='1'/>",
        "<\u{10400}/>",
        "<xml:a/>",
        "<a xmlns:b='u' b:xmlns='v'/>",
        "<a xmlns:xmlns='u'/>",
        "<?xml version='1.0' encoding='koi8-r'?><a>\u{e9}</a>",
    ];

    #[test]
    fn hostile_documents_are_rejected() {
        let deep = format!("{}{}", "<a>".repeat(5000), "</a>".repeat(5000));
        let wide = format!("<a>{}</a>", "<b/>".repeat(30_000));
        // Every child would inherit these namespace bindings.
        let many_bindings: String = (0..65).map(|n| format!(" xmlns:a{n}='u'")).collect();
        let inherited = |start: &str| format!("<a{start}>{}</a>", "<b/>".repeat(MAX_ELEMENTS - 1));
        let many_bindings = inherited(&many_bindings);
        let long = "u".repeat(MAX_SCOPE_BYTES + 1);
        let long_uri = inherited(&format!(" xmlns='{long}'"));
        let long_lang = inherited(&format!(" xml:lang='{long}'"));
        let attributes: String = (0..=MAX_ATTRIBUTES).map(|n| format!(" a{n}='1'")).collect();
        let attributes = format!("<a{attributes}/>");
        let built = [
            &deep,
            &wide,
            &many_bindings,
            &long_uri,
            &long_lang,
            &attributes,
        ];
        for invalid in built
            .into_iter()
            .map(String::as_str)
            .chain(ILL_FORMED.iter().copied())
        {
            assert!(
                parse(invalid).is_err(),
                "{}",
                &invalid[..invalid.len().min(60)]
            );
        }
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn memory_for_inherited_namespaces_is_bounded() {
        let children = |child: &str| child.repeat(MAX_ELEMENTS - 1);
        let usual = children("<x xmlns='http://example.org/properties'/>");
        parse(&format!(
            "<D:a xmlns:D='DAV:' xmlns:o='http://owncloud.org/ns'>{usual}</D:a>"
        ))
        .expect("each with a namespace of its own");
        let many: String = (1..MAX_BINDINGS)
            .map(|n| format!(" xmlns:a{n}='u'"))
            .collect();
        let long = format!(" xmlns='{}'", "u".repeat(MAX_SCOPE_BYTES - 10));
        for (inherited, child) in [
            (&many, "<b xmlns:a='u'/>"),
            (&many, "<b xml:lang='de'/>"),
            (&long, "<b xml:lang='de'/>"),
            // Each element's name stores its namespace.
            (&long, "<b/>"),
        ] {
            let hostile = format!("<a{inherited}>{}</a>", children(child));
            assert!(
                parse(&hostile).is_err(),
                "{child} below {} bytes of {inherited:.20}",
                inherited.len()
            );
        }
    }

    #[test]
    fn end_tags_in_other_markup_do_not_hide_the_depth() {
        for hidden in [
            "<!--</a>-->",
            "<![CDATA[</a>]]>",
            "<?b </a>?>",
            "<b c='/>'></b>",
            "<b c = \">'\"/>",
        ] {
            let nested =
                |depth| [format!("<a>{hidden}").repeat(depth), "</a>".repeat(depth)].concat();
            assert!(
                parse(&nested(99)).is_ok() && parse(&nested(101)).is_err(),
                "{hidden}"
            );
        }
    }

    #[test]
    fn names_and_text_are_resolved() {
        let source = "<?xml version=\"1.0\"?>\n<p:a xmlns:p='urn:x'>1 &lt; <b xmlns='DAV:'/>\
                      <![CDATA[<2>]]>&#x41;</p:a>\n";
        let root = parse(source).expect("the document is well-formed");
        assert_eq!((root.name.ns(), root.name.local()), ("urn:x", "a"));
        assert_eq!(root.text(), "1 < <2>A");
        assert!(root.dav_child("b").is_some());
    }

    #[test]
    fn stored_element_must_match_the_property_name() {
        let name = PropName::new("u", "x").expect("the name is valid");
        assert!(parse_stored(b"<x xmlns='u'>1</x>", &name).is_some());
        for forged in [
            "<x xmlns='u'/></D:prop></D:propstat></D:response><D:response>\
             <D:href>/dav/home/invented.exe</D:href>",
            "<x xmlns='v'/>",
            "<y xmlns='u'/>",
            "<x/>",
            "text",
            "",
        ] {
            assert_eq!(parse_stored(forged.as_bytes(), &name), None, "{forged}");
        }
        assert_eq!(parse_stored(b"<x xmlns='u'>\xff</x>", &name), None);
    }

    #[test]
    fn parsing_never_panics_and_round_trips() {
        fuzz(&seeds("webdav/xml"), fuzz_check);
    }
}
