//! Parses request bodies and stored properties with roxmltree, within the limits of `xml_limits`.
//!
//! It accepts well-formed documents with namespaces, without document types, and with the five predefined
//! entities only.
//!
//! All XML from clients and from the store passes through here, and [`crate::xml_writer`] alone writes it
//! again. A single property that is not XML would break the listing of its folder for all clients, or add
//! entries to it. Prefixes, attributes, `xml:lang` and character data survive. Source: RFC 4918 § 4.3.

use crate::failure::Failure;
pub(crate) use crate::xml_element::Element;
use crate::xml_element::{Attribute, Content};
use crate::xml_lexis::{PropName, XML_NS, is_qname};
use crate::xml_limits::{self, ELEMENTS_MAX};
use crate::xml_writer::Canonical;
use roxmltree::{Document, Node, ParsingOptions};
use std::sync::Arc;

/// The most elements, texts and comments in one body.
const NODES_MAX: u32 = 4 * ELEMENTS_MAX as u32;
/// Memory of an attribute apart from its text: two strings and their allocator overhead.
const ATTRIBUTE_BYTES: usize = 80;
/// The starts of the names of encodings in which ASCII has other bytes.
const WIDE_ENCODINGS: [&str; 4] = ["utf-16", "utf-32", "ucs", "iso-10646"];
/// The most bytes of namespace data in memory. A namespace that the text declares once can be copied into
/// many elements. A body with the most elements, each with one namespace of its own and two inherited ones,
/// takes 6 MiB.
const COPIES_MAX_BYTES: usize = 8 << 20;

/// Returns a stored element in canonical form, or `None` if it is not well-formed or not called `name`.
pub(crate) fn stored(bytes: &[u8], name: &PropName) -> Option<Canonical> {
    let element = parse(std::str::from_utf8(bytes).ok()?).ok()?;
    (element.name == *name).then(|| element.standalone())
}

/// Parses a document and returns its root element.
///
/// # Errors
/// 400 if it is not well-formed or exceeds the limits.
pub(crate) fn parse(source: &str) -> Result<Element, Failure> {
    xml_limits::check(source).map_err(bad)?;
    let encoding = xml_limits::encoding(source).unwrap_or("utf-8").to_ascii_lowercase();
    let is_wide = WIDE_ENCODINGS.iter().any(|wide| encoding.starts_with(wide));
    if encoding != "utf-8" && (is_wide || !source.is_ascii()) {
        return Err(bad("an encoding other than UTF-8"));
    }
    // roxmltree misses the line ends beside a reference. Source: XML 1.0 § 2.11.
    let source = source.replace("\r\n", "\n").replace('\r', "\n");
    let options = ParsingOptions { nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    let document = Document::parse_with_options(&source, options).map_err(|error| bad(error.to_string()))?;
    element(document.root_element(), &Arc::default(), &mut 0)
}

fn bad(what: impl Into<String>) -> Failure {
    Failure::bad_request(format!("invalid XML: {}", what.into()))
}

/// Copies an element whose parent has the scope `outer`. `copied_bytes` counts the memory for namespaces.
fn element(
    node: Node<'_, '_>,
    outer: &Arc<[Attribute]>,
    copied_bytes: &mut usize,
) -> Result<Element, Failure> {
    // The prefixes are only in the text.
    let source = node.document().input_text();
    let qname =
        source[node.range().start + 1..].split([' ', '\t', '\n', '/', '>']).next().unwrap_or_default();
    let name = PropName::new(node.tag_name().namespace().unwrap_or_default(), node.tag_name().name());
    let name = name.filter(|_| is_qname(qname)).ok_or_else(|| bad("invalid element name"))?;
    let own = node.attributes().map(|own| (source[own.range_qname()].to_owned(), own.value().to_owned()));
    let attributes = own.filter(|(name, _)| name != "xml:lang").collect();
    let scope = match new_scope(node) {
        Some(scope) => {
            let bytes = scope.iter().map(|(name, value)| ATTRIBUTE_BYTES + name.len() + value.len());
            *copied_bytes += bytes.sum::<usize>();
            scope
        }
        None => outer.clone(),
    };
    *copied_bytes += name.ns().len();
    if *copied_bytes > COPIES_MAX_BYTES {
        return Err(bad("too many namespaces in the document"));
    }
    let mut content = Vec::new();
    for child in node.children() {
        if child.is_element() {
            content.push(Content::Element(element(child, &scope, copied_bytes)?));
        } else if child.is_text() {
            content.extend(child.text().map(|text| Content::Text(text.to_owned())));
        }
    }
    Ok(Element { name, qname: qname.to_owned(), attributes, scope, content })
}

/// Returns the attributes that declare the namespaces and the language of an element; `None` if they are
/// those of its parent.
fn new_scope(node: Node<'_, '_>) -> Option<Arc<[Attribute]>> {
    let lang = (XML_NS, "lang");
    let is_inherited = node.parent().is_some_and(|parent| parent.namespaces().eq(node.namespaces()));
    if is_inherited && !node.has_attribute(lang) {
        return None;
    }
    let bindings = node.namespaces().map(|binding| match binding.name() {
        Some(prefix) => (format!("xmlns:{prefix}"), binding.uri().to_owned()),
        None => ("xmlns".to_owned(), binding.uri().to_owned()),
    });
    let lang = node.ancestors().find_map(|outer| outer.attribute(lang));
    Some(bindings.chain(lang.map(|lang| ("xml:lang".to_owned(), lang.to_owned()))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml_limits::{ATTRIBUTES_MAX, BINDINGS_MAX, SCOPE_MAX_BYTES};
    use larder_testkit::fuzz_text;

    /// Documents that the parser must refuse.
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
    fn hostile_documents_are_refused() {
        let deep = format!("{}{}", "<a>".repeat(5000), "</a>".repeat(5000));
        let wide = format!("<a>{}</a>", "<b/>".repeat(30_000));
        // Every child would inherit these.
        let bound: String = (0..65).map(|n| format!(" xmlns:a{n}='u'")).collect();
        let inherited = |start: &str| format!("<a{start}>{}</a>", "<b/>".repeat(ELEMENTS_MAX - 1));
        let bound = inherited(&bound);
        let long = "u".repeat(SCOPE_MAX_BYTES + 1);
        let long_uri = inherited(&format!(" xmlns='{long}'"));
        let long_lang = inherited(&format!(" xml:lang='{long}'"));
        let attributes: String = (0..=ATTRIBUTES_MAX).map(|n| format!(" a{n}='1'")).collect();
        let attributes = format!("<a{attributes}/>");
        let built = [&deep, &wide, &bound, &long_uri, &long_lang, &attributes];
        for bad in built.into_iter().map(String::as_str).chain(ILL_FORMED.iter().copied()) {
            assert!(parse(bad).is_err(), "{}", &bad[..bad.len().min(60)]);
        }
    }

    #[test]
    fn memory_for_inherited_namespaces_is_bounded() {
        let children = |child: &str| child.repeat(ELEMENTS_MAX - 1);
        let usual = children("<x xmlns='http://example.org/properties'/>");
        parse(&format!("<D:a xmlns:D='DAV:' xmlns:o='http://owncloud.org/ns'>{usual}</D:a>"))
            .expect("each with a namespace of its own");
        let many: String = (1..BINDINGS_MAX).map(|n| format!(" xmlns:a{n}='u'")).collect();
        let long = format!(" xmlns='{}'", "u".repeat(SCOPE_MAX_BYTES - 10));
        for (inherited, child) in [
            (&many, "<b xmlns:a='u'/>"),
            (&many, "<b xml:lang='de'/>"),
            (&long, "<b xml:lang='de'/>"),
            // Each element's name stores its namespace.
            (&long, "<b/>"),
        ] {
            let hostile = format!("<a{inherited}>{}</a>", children(child));
            assert!(parse(&hostile).is_err(), "{child} below {} bytes of {inherited:.20}", inherited.len());
        }
    }

    #[test]
    fn end_tags_in_other_markup_do_not_hide_the_depth() {
        for hidden in ["<!--</a>-->", "<![CDATA[</a>]]>", "<?b </a>?>", "<b c='/>'></b>", "<b c = \">'\"/>"] {
            let nested = |depth| [format!("<a>{hidden}").repeat(depth), "</a>".repeat(depth)].concat();
            assert!(parse(&nested(99)).is_ok() && parse(&nested(101)).is_err(), "{hidden}");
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
    fn stored_xml_must_be_the_element_that_its_name_says() {
        let name = PropName::new("u", "x").expect("the name is valid");
        assert!(stored(b"<x xmlns='u'>1</x>", &name).is_some());
        for forged in [
            "<x xmlns='u'/></D:prop></D:propstat></D:response><D:response>\
             <D:href>/dav/home/invented.exe</D:href>",
            "<x xmlns='v'/>",
            "<y xmlns='u'/>",
            "<x/>",
            "text",
            "",
        ] {
            assert_eq!(stored(forged.as_bytes(), &name), None, "{forged}");
        }
        assert_eq!(stored(b"<x xmlns='u'>\xff</x>", &name), None);
    }

    #[test]
    fn no_document_panics_and_canonical_ones_stay() {
        let source = "<?xml version='1.0'?>\n<p:a xmlns:p='urn:x' b='&lt;' p:b=\"\">1 &amp; <b xmlns='DAV:' \
                      xml:lang='de'/><![CDATA[<2>]]>&#x41;<!-- c --><?pi d?></p:a>\n";
        fuzz_text(&[source], |source| {
            let Ok(root) = parse(source) else { return };
            let canonical = root.standalone();
            let again = parse(canonical.as_str()).expect("its own output is valid");
            assert_eq!(again.standalone(), canonical);
        });
    }
}
