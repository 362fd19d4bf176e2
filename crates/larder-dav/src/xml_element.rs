//! Parsed XML elements and their serialization. Parsing is done by the `xml` module. To store an
//! element, use `Element::standalone`, which declares the namespaces that it inherits.

use crate::xml_names::PropName;
use crate::xml_writer::{Canonical, XmlWriter};
use std::sync::Arc;

/// The name of an attribute, with its prefix, and its value.
pub(crate) type Attribute = (String, String);

/// An element with its content. Comments and processing instructions are dropped.
#[derive(Debug)]
pub(crate) struct Element {
    pub name: PropName,
    /// The name with its prefix.
    pub qname: String,
    /// The attributes other than the namespace and language declarations, which are in `scope`.
    pub attributes: Vec<Attribute>,
    /// The namespace and language declarations in scope, including inherited ones. An element that
    /// declares nothing shares its parent's list.
    pub scope: Arc<[Attribute]>,
    pub content: Vec<Content>,
}

/// A part of an element's content.
#[derive(Debug)]
pub(crate) enum Content {
    Element(Element),
    Text(String),
}

impl Element {
    pub(crate) fn is_dav(&self, local: &str) -> bool {
        self.name.ns() == "DAV:" && self.name.local() == local
    }

    /// Returns the child elements.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Element> {
        self.content.iter().filter_map(|content| match content {
            Content::Element(element) => Some(element),
            Content::Text(_) => None,
        })
    }

    pub(crate) fn dav_child(&self, local: &str) -> Option<&Element> {
        self.children().find(|child| child.is_dav(local))
    }

    /// Returns the element's own character data, with references resolved.
    pub(crate) fn text(&self) -> String {
        let texts = self.content.iter().filter_map(|content| match content {
            Content::Element(_) => None,
            Content::Text(text) => Some(&**text),
        });
        texts.collect()
    }

    /// Serializes the element with its inherited namespaces and language declared on it, so that it
    /// keeps its meaning in any other document.
    pub(crate) fn standalone(&self) -> Canonical {
        let mut writer = XmlWriter::default();
        self.write(&mut writer, &[]);
        writer.into_canonical()
    }

    /// Writes the element into a context in which the declarations `outer` are already in scope.
    fn write(&self, writer: &mut XmlWriter, outer: &[Attribute]) {
        let declared = self
            .scope
            .iter()
            .filter(|declared| !outer.contains(declared));
        let attributes = self.attributes.iter().chain(declared);
        writer.open_foreign(
            &self.qname,
            attributes.map(|(name, value)| (&**name, &**value)),
        );
        for content in &self.content {
            match content {
                Content::Element(element) => element.write(writer, &self.scope),
                Content::Text(text) => writer.text(text),
            }
        }
        writer.close();
    }
}

#[cfg(test)]
mod tests {
    use crate::xml::parse;

    #[test]
    fn a_standalone_element_declares_its_namespaces() {
        let source = "<D:set xmlns:D='DAV:' xmlns:Z='urn:z' xml:lang='de'><D:prop>\
                      <Z:p a='\"'>x<i/>\r\n<![CDATA[<]]>&gt;<!----></Z:p></D:prop></D:set>";
        let root = parse(source).expect("the document is well-formed");
        let prop = root.dav_child("prop").expect("there is a prop element");
        let text = prop
            .children()
            .next()
            .expect("the element has a child")
            .standalone();
        let want = "<Z:p a=\"&quot;\" xmlns:D=\"DAV:\" xmlns:Z=\"urn:z\" xml:lang=\"de\">x<i></i>\n&lt;&gt;</Z:p>";
        assert_eq!(text.as_str(), want);
        let again = parse(text.as_str()).expect("the document is still well-formed");
        assert_eq!(
            again.children().next().map(|child| child.name.ns()),
            Some("")
        );
        assert_eq!(
            again.standalone(),
            text,
            "the canonical form does not change"
        );
    }
}
