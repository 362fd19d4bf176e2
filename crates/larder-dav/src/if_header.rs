//! Parses the If header. Source: RFC 4918 § 10.4.

use crate::failure::Failure;

/// The maximum number of conditions in one header.
const MAX_CONDITIONS: usize = 1000;
/// The suffixes that proxies such as Apache append to the entity tags of responses they compress.
const CODING_SUFFIXES: [&str; 4] = ["-gzip", "-br", "-zstd", "-deflate"];

/// A list of conditions, all of which must hold for its resource.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct List {
    /// The resource's URL; `None` for the request's own resource.
    pub resource_url: Option<String>,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub is_negated: bool,
    pub test: Test,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Test {
    /// A state token, usually a lock token.
    Token(String),
    /// An entity tag, including its quotes.
    EntityTag(String),
}

impl Test {
    /// Returns the state token, or `None` for an entity tag.
    pub(crate) fn token(&self) -> Option<&str> {
        match self {
            Test::Token(token) => Some(token),
            Test::EntityTag(_) => None,
        }
    }
}

/// Parses the header's value.
///
/// # Errors
/// 400 if it violates the grammar or has more than [`MAX_CONDITIONS`] conditions.
pub(crate) fn parse(value: &[u8]) -> Result<Vec<List>, Failure> {
    let text = std::str::from_utf8(value).map_err(|_| invalid())?;
    let mut rest = text.trim();
    let mut lists = Vec::new();
    let mut resource_url: Option<String> = None;
    // True until a list follows the most recent resource URL. A URL without a list is an error.
    let mut needs_list = true;
    let mut condition_count = 0;

    while !rest.is_empty() {
        if rest.starts_with('<') {
            // The grammar does not allow mixing lists with a resource URL (tagged lists) and lists
            // without one.
            let follows_untagged_list = resource_url.is_none() && !lists.is_empty();
            let follows_url = needs_list && resource_url.is_some();
            if follows_untagged_list || follows_url {
                return Err(invalid());
            }
            resource_url = Some(take_delimited(&mut rest, '<', '>')?);
            needs_list = true;
        } else {
            let list = parse_list(&mut rest, resource_url.clone())?;
            condition_count += list.conditions.len();
            if condition_count > MAX_CONDITIONS {
                return Err(invalid());
            }
            lists.push(list);
            needs_list = false;
        }
        rest = rest.trim_start();
    }

    if needs_list {
        Err(invalid())
    } else {
        Ok(lists)
    }
}

fn parse_list(rest: &mut &str, resource_url: Option<String>) -> Result<List, Failure> {
    *rest = rest.strip_prefix('(').ok_or_else(invalid)?;
    let mut conditions = Vec::new();
    loop {
        *rest = rest.trim_start();
        if let Some(after) = rest.strip_prefix(')') {
            *rest = after;
            break;
        }

        let is_negated = rest
            .get(..3)
            .is_some_and(|word| word.eq_ignore_ascii_case("not"));
        if is_negated {
            *rest = rest[3..].trim_start();
        }
        let test = match rest.chars().next() {
            Some('<') => Test::Token(take_delimited(rest, '<', '>')?),
            Some('[') => Test::EntityTag(entity_tag(rest)?),
            _ => return Err(invalid()),
        };

        if conditions.len() >= MAX_CONDITIONS {
            return Err(invalid());
        }
        conditions.push(Condition { is_negated, test });
    }

    if conditions.is_empty() {
        Err(invalid())
    } else {
        Ok(List {
            resource_url,
            conditions,
        })
    }
}

fn take_delimited(rest: &mut &str, open: char, close: char) -> Result<String, Failure> {
    let inner = rest.strip_prefix(open).ok_or_else(invalid)?;
    let (inside, after) = inner.split_once(close).ok_or_else(invalid)?;
    // Parentheses are not rejected, because a URL may contain them. See RFC 3986 § 2.2.
    if inside.is_empty() || inside.contains(['<', ' ']) {
        return Err(invalid());
    }
    *rest = after;
    Ok(inside.to_owned())
}

/// Parses `["x"]` or `[W/"x"]`. Spaces within the quotes are allowed, because the RFC's examples
/// contain them.
fn entity_tag(rest: &mut &str) -> Result<String, Failure> {
    let inner = rest.strip_prefix('[').ok_or_else(invalid)?.trim_start();
    let quoted = inner.strip_prefix("W/").unwrap_or(inner);
    let (opaque, after) = quoted
        .strip_prefix('"')
        .and_then(|tag| tag.split_once('"'))
        .ok_or_else(invalid)?;
    *rest = after.trim_start().strip_prefix(']').ok_or_else(invalid)?;
    Ok(original_tag(opaque))
}

/// Returns the quoted entity tag as this server originally sent it. A proxy that compresses a
/// response weakens its tag or appends the coding, and clients send back the modified tag. This
/// server never issues such tags itself, so they cannot refer to different content.
pub(crate) fn original_tag(opaque: &str) -> String {
    let stripped = CODING_SUFFIXES
        .iter()
        .find_map(|coding| opaque.strip_suffix(coding));
    ["\"", stripped.unwrap_or(opaque), "\""].concat()
}

fn invalid() -> Failure {
    Failure::bad_request("invalid If header: expected the syntax of RFC 4918 § 10.4")
}

/// Checks that the number of conditions is limited.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let lists = parse(value).unwrap_or_default();
    assert!(
        lists
            .iter()
            .map(|list| list.conditions.len())
            .sum::<usize>()
            <= MAX_CONDITIONS
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn garbage_is_rejected() {
        for invalid in [
            "(<<[",
            "(",
            ")",
            "()",
            "<x>",
            "<x> <y> (<t>)",
            "(<t>) <x> (<t>)",
            "(<t>",
            "(t)",
            "(Not)",
            "x",
            "(<>)",
            "([])",
            "([x])",
            "([\"x)",
            "<(<t>)",
            "(<t>)junk",
            "<x> (<t>) <x>",
        ] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
        assert!(parse(b"(<\xff>)").is_err());
        assert!(parse(format!("({})", "<t>".repeat(5000)).as_bytes()).is_err());
    }

    #[test]
    fn parses_the_rfc_examples() {
        let lists = parse(b"(<urn:uuid:1> [\"I am an ETag\"]) ([\"I am another ETag\"])")
            .expect("the header is valid");
        assert_eq!(
            lists[1].conditions[0].test,
            Test::EntityTag("\"I am another ETag\"".to_owned())
        );
        let lists = parse(b"(Not <urn:uuid:1> <urn:uuid:2>)").expect("the header is valid");
        assert_eq!(lists[0].conditions.len(), 2);
        assert!(lists[0].conditions[0].is_negated && !lists[0].conditions[1].is_negated);
        let lists = parse(b"</r1> (<urn:uuid:1> [W/\"a\"]) ([\"b\"])\t<http://h/r2> ([\"c\"])")
            .expect("the header is valid");
        assert_eq!(lists.len(), 3);
        assert_eq!(lists[1].resource_url.as_deref(), Some("/r1"));
        assert_eq!(
            lists[2].conditions[0].test,
            Test::EntityTag("\"c\"".to_owned())
        );
    }

    #[test]
    fn resource_url_may_contain_parentheses() {
        let lists =
            parse(b"<http://h/dav/home/a%20(1).odt> (<urn:uuid:1>)").expect("the header is valid");
        assert_eq!(
            lists[0].resource_url.as_deref(),
            Some("http://h/dav/home/a%20(1).odt")
        );
        assert_eq!(lists[0].conditions[0].test.token(), Some("urn:uuid:1"));
    }

    #[test]
    fn parsing_never_panics_or_exceeds_the_limit() {
        fuzz(&seeds("webdav/if"), fuzz_check);
    }
}
