//! Parses the preconditions of a request; [`crate::evaluate`] checks them. A write also passes them
//! to its commit, as `Conditions::expectations`, because the resource may change after the check.

use crate::date;
use crate::failure::Failure;
use crate::if_header::{self, Test, original_tag};
use crate::path::Resolved;
use http::Method;
use http::header::{self, HeaderMap, HeaderName};
use larder_core::{ManifestRoot, Node, Result, Timestamp, hex};
use larder_drive::expect_unchanged;
use larder_store::Expect;

/// Returns the entity tag of a file with its quotes, or `None` for a folder.
pub(crate) fn etag(node: &Node) -> Option<String> {
    node.manifest_root().map(tag)
}

/// Returns the quoted entity tag for a file's content.
pub(crate) fn tag(root: &ManifestRoot) -> String {
    let digest = root.digest();
    let mut tag = String::with_capacity(2 * digest.len() + 2);
    tag.push('"');
    hex::encode_into(&digest, &mut tag);
    tag.push('"');
    tag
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
    /// Quoted entity tags, in the form in which this server sends them.
    List(Vec<String>),
}

impl Conditions {
    /// Parses the headers of a request with this method.
    ///
    /// # Errors
    /// 400 if If, If-Match or If-None-Match violate their grammar. Invalid dates count as absent.
    pub(crate) fn parse(method: &Method, headers: &HeaderMap) -> Result<Self, Failure> {
        // Most requests have no preconditions, and one scan is faster than looking up each header
        // by name.
        if !headers.keys().any(|name| name.as_str().starts_with("if")) {
            return Ok(Self::default());
        }
        let mut if_values = headers.get_all(IF).iter();
        let if_lists = match (if_values.next(), if_values.next()) {
            (None, _) => Vec::new(),
            // Ignore the If header of read-only requests, which locks do not restrict anyway. While
            // they hold a lock, some clients send its token with every request, even for other
            // resources.
            _ if method.is_safe() || method.as_str() == "PROPFIND" => Vec::new(),
            (Some(value), None) => if_header::parse(value.as_bytes())?,
            (Some(_), Some(_)) => return Err(Failure::bad_request("more than one If header")),
        };
        Ok(Self {
            if_lists,
            if_match: parse_tags(headers, header::IF_MATCH)?,
            if_none_match: parse_tags(headers, header::IF_NONE_MATCH)?,
            if_modified_since: http_date(headers, header::IF_MODIFIED_SINCE),
            if_unmodified_since: http_date(headers, header::IF_UNMODIFIED_SINCE),
        })
    }

    /// Removes the If header in which a Nextcloud client submits the token of a user-owned lock,
    /// because the holder of such a lock needs no token.
    ///
    /// The header is `<URL> (<opaquelocktoken:TOKEN>)`. It would never match, because this server's
    /// tokens do not use that scheme, and on a Mac the URL is not even percent-encoded. Source:
    /// nextcloud/desktop, `Item+Modify.swift`.
    pub(crate) fn remove_user_lock_token(headers: &mut HeaderMap) {
        let submits_only_token = headers.get(IF).is_some_and(|value| {
            let text = String::from_utf8_lossy(value.as_bytes());
            let inner = text
                .strip_prefix('<')
                .and_then(|text| text.strip_suffix(">)"));
            let parts = inner.and_then(|inner| inner.split_once("> (<opaquelocktoken:"));
            parts.is_some_and(|(url, token)| !url.contains('>') && !token.contains('>'))
        });
        if submits_only_token {
            headers.remove(IF);
        }
    }

    /// Returns the state tokens (usually lock tokens) that the request submits in its If header.
    /// Source: RFC 4918 § 10.4.1.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &str> {
        self.if_lists
            .iter()
            .flat_map(|list| &list.conditions)
            .filter_map(|condition| condition.test.token())
    }

    /// Returns true if a precondition depends on the resource's version. A write must then pass
    /// that version on to its commit.
    fn depends_on_version(&self) -> bool {
        self.if_match.is_some()
            || self.if_unmodified_since.is_some()
            || self
                .if_lists
                .iter()
                .flat_map(|list| &list.conditions)
                .any(|c| matches!(c.test, Test::EntityTag(_)))
    }

    /// Returns the expectations to attach to the commit, so that the preconditions still hold at
    /// commit time.
    pub(crate) fn expectations(&self, resolved: &Resolved) -> Vec<Expect> {
        match resolved {
            Resolved::Found(found) if self.depends_on_version() => match &found.entry {
                Some(entry) if found.node.is_file() => {
                    expect_unchanged(entry.clone(), Some(&found.node))
                }
                _ => vec![Expect::Version(found.node.id, found.node.version)],
            },
            Resolved::Vacant { parent, name } if self.if_none_match.is_some() => {
                expect_unchanged((*parent, name.clone()), None)
            }
            _ => Vec::new(),
        }
    }
}

impl Tags {
    pub(crate) fn matches(&self, exists: bool, tag: Option<&str>) -> bool {
        match (self, tag) {
            (Tags::Any, _) => exists,
            (Tags::List(_), None) => false,
            (Tags::List(list), Some(tag)) => list.iter().any(|wanted| wanted == tag),
        }
    }
}

fn parse_tags(headers: &HeaderMap, name: HeaderName) -> Result<Option<Tags>, Failure> {
    if !headers.contains_key(&name) {
        return Ok(None);
    }

    let mut list = Vec::new();
    for value in headers.get_all(&name) {
        let invalid =
            || Failure::bad_request(format!("invalid {name} header: expected entity tags"));
        let mut rest = value.to_str().map_err(|_| invalid())?.trim();
        if rest == "*" {
            return Ok(Some(Tags::Any));
        }

        while !rest.is_empty() {
            let quoted = rest.strip_prefix("W/").unwrap_or(rest);
            let Some((opaque, after)) = quoted
                .strip_prefix('"')
                .and_then(|unquoted| unquoted.split_once('"'))
            else {
                // Old clients omit the quotes. An unquoted tag never matches one issued by this
                // server.
                let (bare, after) = rest.split_once(',').unwrap_or((rest, ""));
                if bare.contains('"') {
                    return Err(invalid());
                }
                list.push(bare.trim().to_owned());
                rest = after.trim_start();
                continue;
            };

            list.push(original_tag(opaque));
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(invalid()),
            };
        }
    }

    Ok(Some(Tags::List(list)))
}

fn http_date(headers: &HeaderMap, name: HeaderName) -> Option<Timestamp> {
    date::parse_http(headers.get(name)?.to_str().ok()?)
}

/// Returns true if If-Range permits a partial response. `content_tag` computes the file's entity
/// tag, which requires hashing, so it is called only if the header contains a tag. See RFC 9110
/// § 13.1.5.
pub(crate) fn if_range_matches(
    headers: &HeaderMap,
    node: &Node,
    content_tag: impl FnOnce() -> Option<String>,
) -> bool {
    let Some(value) = headers.get(header::IF_RANGE) else {
        return true;
    };
    let Ok(value) = value.to_str() else {
        return false;
    };
    match date::parse_http(value) {
        Some(since) => node.mtime.secs() == since.secs(),
        None => content_tag().as_deref() == Some(value.trim()),
    }
}

/// Checks that parsing a conditional header never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let names = [
        IF,
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        header::IF_MODIFIED_SINCE,
        header::IF_UNMODIFIED_SINCE,
    ];
    let Ok(value) = http::HeaderValue::from_bytes(value) else {
        return;
    };
    for name in &names {
        let headers = HeaderMap::from_iter([(name.clone(), value.clone())]);
        drop(Conditions::parse(&Method::PUT, &headers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/condition"), fuzz_check);
    }
}
