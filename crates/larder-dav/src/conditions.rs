//! Parses the preconditions of a request; [`crate::evaluate`] checks them. A write also passes them to its
//! commit, as `Conditions::expectations`, because the resource may change after the check.

use crate::date;
use crate::failure::Failure;
use crate::if_header::{self, Test, sent_tag};
use crate::path::Resolved;
use http::Method;
use http::header::{self, HeaderMap, HeaderName};
use larder_core::{Head, Node, Result, Timestamp};
use larder_drive::unchanged;
use larder_store::Expect;

/// Returns the entity tag of a file with its quotes, or `None` for a folder.
pub(crate) fn etag(node: &Node) -> Option<String> {
    node.head().map(tag)
}

/// Returns the entity tag of a content, with its quotes.
pub(crate) fn tag(head: &Head) -> String {
    ["\"", &head.etag(), "\""].concat()
}

const IF: HeaderName = HeaderName::from_static("if");

/// The preconditions in the headers of a request.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub if_lists: Vec<if_header::List>,
    pub if_match: Option<Tags>,
    pub if_none_match: Option<Tags>,
    pub if_modified_since: Option<Timestamp>,
    pub if_unmodified_since: Option<Timestamp>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    Any,
    /// Entity tags with quotes, as this server has sent them.
    List(Vec<String>),
}

impl Conditions {
    /// Parses the headers of a request with this method.
    ///
    /// # Errors
    /// 400 if If, If-Match or If-None-Match violate their grammar. Invalid dates count as absent.
    pub(crate) fn parse(method: &Method, headers: &HeaderMap) -> Result<Self, Failure> {
        // Most requests have no condition. To look for each by its name takes longer.
        if !headers.keys().any(|name| name.as_str().starts_with("if")) {
            return Ok(Self::default());
        }
        let mut ifs = headers.get_all(IF).iter();
        let if_lists = match (ifs.next(), ifs.next()) {
            (None, _) => Vec::new(),
            // Some clients send the token of a file with everything that they ask while they hold its lock,
            // also about other resources. A lock does not restrict such requests.
            _ if method.is_safe() || method.as_str() == "PROPFIND" => Vec::new(),
            (Some(value), None) => if_header::parse(value.as_bytes())?,
            (Some(_), Some(_)) => return Err(Failure::bad_request("more than one If header")),
        };
        Ok(Self {
            if_lists,
            if_match: tags(headers, header::IF_MATCH)?,
            if_none_match: tags(headers, header::IF_NONE_MATCH)?,
            if_modified_since: http_date(headers, header::IF_MODIFIED_SINCE),
            if_unmodified_since: http_date(headers, header::IF_UNMODIFIED_SINCE),
        })
    }

    /// Returns the state tokens that the request submits. Source: RFC 4918 § 10.4.1.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &str> {
        self.if_lists.iter().flat_map(|list| &list.conditions).filter_map(|condition| condition.test.token())
    }

    /// Returns true if a precondition is about the version of the resource. A write must then carry
    /// it to its commit.
    fn pins_version(&self) -> bool {
        self.if_match.is_some()
            || self.if_unmodified_since.is_some()
            || self.if_lists.iter().flat_map(|list| &list.conditions).any(|c| matches!(c.test, Test::Tag(_)))
    }

    /// Returns the expectations of the commit, so that the preconditions still hold at that moment.
    pub(crate) fn expectations(&self, resolved: &Resolved) -> Vec<Expect> {
        match resolved {
            Resolved::Known(found) if self.pins_version() => match &found.entry {
                Some(place) if found.node.is_file() => unchanged(place.clone(), Some(&found.node)),
                _ => vec![Expect::Version(found.node.id, found.node.version)],
            },
            Resolved::Free { parent, name } if self.if_none_match.is_some() => {
                unchanged((*parent, name.clone()), None)
            }
            _ => Vec::new(),
        }
    }
}

impl Tags {
    pub(crate) fn holds(&self, exists: bool, tag: Option<&str>) -> bool {
        match (self, tag) {
            (Tags::Any, _) => exists,
            (Tags::List(_), None) => false,
            (Tags::List(list), Some(tag)) => list.iter().any(|wanted| wanted == tag),
        }
    }
}

fn tags(headers: &HeaderMap, name: HeaderName) -> Result<Option<Tags>, Failure> {
    let mut list = Vec::new();
    for value in headers.get_all(&name) {
        let bad = || Failure::bad_request(format!("invalid {name} header: expected entity tags"));
        let mut rest = value.to_str().map_err(|_| bad())?.trim();
        if rest == "*" {
            return Ok(Some(Tags::Any));
        }
        while !rest.is_empty() {
            let quoted = rest.strip_prefix("W/").unwrap_or(rest);
            let Some((opaque, after)) = quoted.strip_prefix('"').and_then(|tag| tag.split_once('"')) else {
                // Old clients omit the quotes. Such a tag never matches one of this server.
                let (bare, after) = rest.split_once(',').unwrap_or((rest, ""));
                if bare.contains('"') {
                    return Err(bad());
                }
                list.push(bare.trim().to_owned());
                rest = after.trim_start();
                continue;
            };
            list.push(sent_tag(opaque));
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(bad()),
            };
        }
    }
    Ok(headers.contains_key(&name).then_some(Tags::List(list)))
}

fn http_date(headers: &HeaderMap, name: HeaderName) -> Option<Timestamp> {
    date::parse_http(headers.get(name)?.to_str().ok()?)
}

/// Returns true if If-Range permits a partial response. `tag` returns the entity tag of the file. That takes
/// a hash, so it is called only if the header contains a tag. Source: RFC 9110 § 13.1.5.
pub(crate) fn if_range_holds(headers: &HeaderMap, node: &Node, tag: impl FnOnce() -> Option<String>) -> bool {
    let Some(value) = headers.get(header::IF_RANGE) else { return true };
    let Ok(value) = value.to_str() else { return false };
    match date::parse_http(value) {
        Some(since) => node.mtime.secs() == since.secs(),
        None => tag().as_deref() == Some(value.trim()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use larder_testkit::fuzz;

    #[test]
    fn no_precondition_panics() {
        let names = [
            IF,
            header::IF_MATCH,
            header::IF_NONE_MATCH,
            header::IF_MODIFIED_SINCE,
            header::IF_UNMODIFIED_SINCE,
        ];
        let values = ["\"a\", W/\"b\" ,c", "*", "(<urn:a> [\"b\"])", "Sun, 06 Nov 1994 08:49:37 GMT"];
        fuzz(&values, |value| {
            let Ok(value) = HeaderValue::from_bytes(value) else { return };
            for name in &names {
                let headers = HeaderMap::from_iter([(name.clone(), value.clone())]);
                drop(Conditions::parse(&Method::PUT, &headers));
            }
        });
    }
}
