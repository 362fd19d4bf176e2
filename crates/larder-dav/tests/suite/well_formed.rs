//! Property tests for listings. Whatever clients store as properties and whatever the underlying
//! attributes contain, a listing must be well-formed XML that two independent parsers accept, and
//! must list exactly the existing entries.

use crate::support::Server;
use larder_core::NodeId;
use larder_store::catalog::XattrMode;
use larder_store::{Durability, Op};
use larder_testkit::property_config;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

/// Fragments of XML, valid and invalid.
const TOKENS: &[&str] = &[
    "<x>",
    "</x>",
    "<x/>",
    "<p xmlns='u'>",
    "</p>",
    "<b:x xmlns:b='v'>",
    "</b:x>",
    "<b:x/>",
    "<x a='1'>",
    "<x a='1'b='2'/>",
    "<x a='1' a='2'/>",
    "<x xmlns:c='u' xmlns:d='u' c:a='' d:a=''/>",
    "<x a=\"<\"/>",
    "<x a='&#10;&lt;\"'/>",
    "<x a='&x;'/>",
    "<x xmlns=''/>",
    "<x xml:lang='de'/>",
    "<xml:x/>",
    "<xmlns:x/>",
    "<x xmlns:xml='u'/>",
    "<x xmlns:y=''/>",
    "<é/>",
    "<x\u{2028}/>",
    "<\u{10400}/>",
    "<x\u{d7}/>",
    "< x/>",
    "<x/ >",
    "</x a=''>",
    "<?xml version='1.0'?>",
    "<?XML?>",
    "<?pi data?>",
    "<??>",
    "<!---->",
    "<!-- -- -->",
    "<!--->",
    "<!-- --->",
    "<![CDATA[",
    "]]>",
    "<![CDATA[]]]]><![CDATA[>]]>",
    "<!DOCTYPE x>",
    "<!ELEMENT x>",
    "&amp;",
    "&#1;",
    "&#x1F600;",
    "&#xFFFF;",
    "&#xD800;",
    "&#+65;",
    "&#X41;",
    "&#9;",
    "&nbsp;",
    "&",
    "<",
    ">",
    "'",
    "\"",
    "]]",
    "\r\n",
    "\t",
    "\u{1}",
    "\u{7f}",
    "\u{85}",
    "\u{2028}",
    "\u{feff}",
    "\u{fffe}",
    "\u{ffff}",
    "\u{1f600}",
    "text",
    " ",
    "</D:prop>",
    "</D:multistatus>",
    "<D:response><D:href>/dav/home/invented</D:href></D:response>",
];
/// The property that the tests set.
const PROPERTY: (&str, &str) = ("urn:p", "p");
const ALLPROP: &str = "";
const PROPNAME: &str = "<D:propfind xmlns:D='DAV:'><D:propname/></D:propfind>";

/// Generates text from the fragments and from arbitrary characters.
fn text() -> impl Strategy<Value = String> {
    let token = prop_oneof![
        4 => prop::sample::select(TOKENS).prop_map(str::to_owned),
        1 => any::<char>().prop_map(String::from),
    ];
    prop::collection::vec(token, 0..7).prop_map(|tokens| tokens.concat())
}

/// Lists the folder, which has one file, and checks the response with two parsers. Returns the text
/// of all elements called `name`.
fn list_and_check(
    server: &Server,
    body: &str,
    name: (&str, &str),
) -> Result<Vec<String>, TestCaseError> {
    let response = server.propfind("/dav/home/", "1", body);
    prop_assert_eq!(response.status, 207);
    let text =
        String::from_utf8(response.body).map_err(|error| TestCaseError::fail(error.to_string()))?;
    if let Some(Err(error)) = xml::EventReader::from_str(&text)
        .into_iter()
        .find(Result::is_err)
    {
        return Err(TestCaseError::fail(format!("{error}: {text}")));
    }
    let document = roxmltree::Document::parse(&text);
    let document = document.map_err(|error| TestCaseError::fail(format!("{error}: {text}")))?;
    let hrefs = document
        .root_element()
        .children()
        .filter(|node| node.has_tag_name(("DAV:", "response")));
    let hrefs: Vec<_> = hrefs
        .filter_map(|node| node.first_element_child()?.text())
        .collect();
    prop_assert_eq!(hrefs, ["/dav/home/", "/dav/home/f"]);
    let named = document
        .descendants()
        .filter(|node| node.has_tag_name(name));
    Ok(named.map(|node| all_text(node)).collect())
}

fn all_text(node: roxmltree::Node<'_, '_>) -> String {
    node.descendants()
        .filter(|node| node.is_text())
        .filter_map(|node| node.text())
        .collect()
}

fn run<T: std::fmt::Debug>(
    cases: u32,
    strategy: impl Strategy<Value = T>,
    test: impl Fn(T) -> Result<(), TestCaseError>,
) {
    // A failure prints its seed and the smallest input.
    TestRunner::new(property_config(cases))
        .run(&strategy, test)
        .unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn accepted_properties_are_listed_as_xml_with_the_same_text() {
    let server = Server::start();
    server.put("/dav/home/f", "content");
    run(150, text(), |inner| {
        let body = format!(
            "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><p xmlns='urn:p'>{inner}</p></D:prop></D:set>\
             </D:propertyupdate>"
        );
        let patched = server.send("PROPPATCH", "/dav/home/f", &[], &body);
        prop_assert!(matches!(patched.status, 207 | 400), "{}", patched.status);
        let values = list_and_check(&server, ALLPROP, PROPERTY)?;
        if patched.status == 207 && patched.text().contains("200 OK") {
            // Normalize line endings per XML 1.0 § 2.11, independently of roxmltree.
            let body = body.replace("\r\n", "\n").replace('\r', "\n");
            let document = roxmltree::Document::parse(&body);
            let document = document
                .map_err(|error| TestCaseError::fail(format!("accepted, though {error}")))?;
            let sent = document
                .descendants()
                .find(|node| node.has_tag_name(("urn:p", "p")));
            prop_assert_eq!(values.first().cloned(), sent.map(all_text));
        }
        list_and_check(&server, PROPNAME, PROPERTY).map(drop)
    });
}

#[test]
fn listings_are_valid_xml_whatever_the_store_contains() {
    let server = Server::start();
    server.put("/dav/home/f", "content");
    let node = server.node("f").id;
    let key = prop_oneof![
        Just("dav.{urn:p}p".to_owned()),
        Just("dav.{urn:schemas-microsoft-com:}Win32FileAttributes".to_owned()),
        Just("dav.{http://owncloud.org/ns}checksums".to_owned()),
        (text(), text()).prop_map(|(ns, local)| format!("dav.{{{ns}}}{local}")),
        text().prop_map(|rest| format!("dav.{rest}")),
    ];
    let value = prop_oneof![
        text().prop_map(String::into_bytes),
        text().prop_map(|inner| format!("<p xmlns='urn:p'>{inner}</p>").into_bytes()),
        prop::collection::vec(any::<u8>(), 0..20),
    ];
    let windows = "<D:propfind xmlns:D='DAV:' xmlns:Z='urn:schemas-microsoft-com:' \
                   xmlns:O='http://owncloud.org/ns'><D:prop>\
                   <Z:Win32FileAttributes/><O:checksums/><p xmlns='urn:p'/><D:lockdiscovery/></D:prop>\
                   </D:propfind>";
    run(150, (key, value), |(key, value)| {
        let set = |value| Op::SetXattr {
            node,
            name: key.clone().into_bytes(),
            value,
            mode: XattrMode::Any,
        };
        let commit = |op| {
            server
                .drive
                .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
        };
        if commit(set(Some(value))).is_err() {
            return Ok(());
        }
        for body in [ALLPROP, PROPNAME, windows] {
            list_and_check(&server, body, PROPERTY)?;
        }
        commit(set(None))
            .map(drop)
            .map_err(|error| TestCaseError::fail(error.to_string()))
    });
}

#[test]
fn listings_are_valid_xml_for_any_lock_owner() {
    let server = Server::start();
    server.put("/dav/home/f", "content");
    run(400, text(), |inner| {
        let body = format!(
            "<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/>\
             </D:locktype><D:owner>{inner}</D:owner></D:lockinfo>"
        );
        let locked = server.send("LOCK", "/dav/home/f", &[], &body);
        prop_assert!(
            matches!(locked.status, 200 | 400),
            "{}: {}",
            locked.status,
            locked.text()
        );
        if locked.status == 400 {
            return Ok(());
        }
        let lock_response = locked.text();
        let document = roxmltree::Document::parse(&lock_response);
        let document =
            document.map_err(|error| TestCaseError::fail(format!("{error}: {lock_response}")))?;
        let sent = document
            .descendants()
            .find(|node| node.has_tag_name(("DAV:", "owner")));
        let sent = sent.map(all_text).into_iter().collect::<Vec<_>>();
        prop_assert_eq!(list_and_check(&server, ALLPROP, ("DAV:", "owner"))?, sent);
        let token = locked.header("lock-token").unwrap_or_default();
        prop_assert_eq!(
            server.status("UNLOCK", "/dav/home/f", &[("Lock-Token", token)]),
            204
        );
        Ok(())
    });
}

#[test]
fn listings_are_valid_xml_for_any_file_name() {
    let server = Server::start();
    let name: Vec<u8> = (1..=254).filter(|byte| *byte != b'/').collect();
    let name = larder_core::Name::new(name).expect("the name is valid");
    server
        .drive
        .make_folder(&server.actor(), NodeId::ROOT, name, 0o755)
        .expect("the folder was created");
    for body in [ALLPROP, PROPNAME] {
        let text = server.propfind("/dav/home/", "1", body).text();
        roxmltree::Document::parse(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    }
}
