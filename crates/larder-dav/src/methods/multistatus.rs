//! The parts common to all multistatus responses: the media type, and the root element, which
//! declares each namespace once.

use crate::Service;
use crate::body::Body;
use crate::failure::Failure;
use crate::methods::checksum::OWNCLOUD_NAMESPACE;
use crate::methods::props::{APACHE, DAV, LARDER, MICROSOFT, NEXTCLOUD};
use crate::xml_names::{PropName, Tag, XML_NS};
use crate::xml_writer::XmlWriter;
use http::{Response, StatusCode};
use std::borrow::Cow;

/// The maximum number of properties that a request may name.
const MAX_NAMES: usize = 500;
/// The maximum total size of the property names in bytes, counting each namespace once. Every entry
/// in the response may repeat these names.
const MAX_NAMES_BYTES: usize = 32 << 10;
/// The prefixes of the namespaces that have live properties.
const KNOWN_PREFIXES: [(&str, &str); 6] = [
    ("D", DAV),
    ("Z", MICROSOFT),
    ("A", APACHE),
    ("O", OWNCLOUD_NAMESPACE),
    ("N", NEXTCLOUD),
    ("L", LARDER),
];

/// The property names in a request, and the namespace prefixes that the response declares for them.
#[derive(Debug, Default)]
pub(crate) struct PropNames {
    namespaces: Vec<String>,
    count: usize,
    total_bytes: usize,
}

impl PropNames {
    /// Adds a name and returns the qualified name to use in the response.
    ///
    /// # Errors
    /// 400 if the names exceed [`MAX_NAMES`] or [`MAX_NAMES_BYTES`].
    pub(crate) fn add(&mut self, name: &PropName) -> Result<Tag, Failure> {
        self.count += 1;
        self.total_bytes += name.local().len();
        let prefix: Cow<'_, str> = match name.ns() {
            "" => "".into(),
            XML_NS => "xml".into(),
            ns => match KNOWN_PREFIXES.iter().find(|(_, known)| *known == ns) {
                Some((prefix, _)) => (*prefix).into(),
                None => format!("n{}", self.namespace_index(ns)).into(),
            },
        };
        if self.count > MAX_NAMES || self.total_bytes > MAX_NAMES_BYTES {
            let message = format!(
                "more than {MAX_NAMES} properties, or {MAX_NAMES_BYTES} bytes of property names"
            );
            return Err(Failure::bad_request(message));
        }
        Ok(name.tagged(&prefix))
    }

    /// Returns the index of a namespace, which is part of its prefix. Adds the namespace if it is
    /// new.
    fn namespace_index(&mut self, ns: &str) -> usize {
        if let Some(index) = self.namespaces.iter().position(|existing| existing == ns) {
            return index;
        }
        self.total_bytes += ns.len();
        self.namespaces.push(ns.to_owned());
        self.namespaces.len() - 1
    }

    /// Starts a multistatus document that declares the prefixes of all the names.
    pub(crate) fn begin(&self, service: &Service, capacity_bytes: usize) -> XmlWriter {
        let mut writer = XmlWriter::document(capacity_bytes).for_nextcloud(service.is_nextcloud());
        let builtin = KNOWN_PREFIXES
            .into_iter()
            .map(|(prefix, ns)| (prefix.into(), ns));
        let custom = self.namespaces.iter().enumerate();
        let custom = custom.map(|(number, ns)| (format!("n{number}").into(), ns.as_str()));
        writer.open_with("D:multistatus", builtin.chain(custom));
        writer.end_line();
        writer
    }
}

/// Returns a multistatus response with this body.
pub(crate) fn response(body: Body) -> Response<Body> {
    body.xml_response(StatusCode::MULTI_STATUS)
}
