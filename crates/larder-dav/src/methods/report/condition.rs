//! The subset of SEARCH conditions that Nextcloud clients send. See RFC 5323 § 5.5 to 5.15.

use crate::failure::Failure;
use crate::xml::Element;
use larder_core::Node;
use larder_http::media_type;
use std::ops::RangeInclusive;

/// The maximum number of conditions in a request. Clients send up to eight.
const MAX_CONDITIONS: usize = 32;

/// A predicate on a file or folder.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Folder,
    Favorite,
    /// The name contains this lowercase text.
    Name(String),
    /// The media type starts with this text.
    MediaType(String),
    /// The node has this Nextcloud file ID.
    Id(u64),
    /// The modification time is in this range, in Unix seconds.
    Modified(RangeInclusive<i64>),
}

/// A file or folder to test against a condition.
pub(super) struct Candidate<'a> {
    pub(super) node: &'a Node,
    pub(super) name: &'a str,
    pub(super) id: u64,
    pub(super) is_favorite: bool,
    /// The search query that returned this candidate, if it came from a name search. Such a
    /// candidate matches that query even if its name differs in accents, which the search ignores.
    pub(super) search_query: Option<&'a str>,
}

impl Condition {
    /// Parses the `where` element.
    ///
    /// # Errors
    /// 400 for an unknown operator, an invalid value or too many conditions.
    pub(super) fn parse(clause: &Element) -> Result<Self, Failure> {
        let mut count = 0;
        Self::parse_children(clause, &mut count).map(Self::All)
    }

    /// Parses the children of an element. `count` is the number of conditions so far.
    fn parse_children(element: &Element, count: &mut usize) -> Result<Vec<Self>, Failure> {
        let parse = |child: &Element| {
            *count += 1;
            if *count > MAX_CONDITIONS {
                return Err(Failure::bad_request(format!(
                    "expected at most {MAX_CONDITIONS} conditions"
                )));
            }
            Ok(match child.name.local() {
                "and" => Self::All(Self::parse_children(child, count)?),
                "or" => Self::Any(Self::parse_children(child, count)?),
                "not" => Self::Not(Box::new(Self::All(Self::parse_children(child, count)?))),
                "is-collection" => Self::Folder,
                operator => Self::comparison(operator, child).ok_or_else(|| {
                    Failure::bad_request(format!("unsupported condition {operator}"))
                })?,
            })
        };
        element.children().map(parse).collect()
    }

    fn comparison(operator: &str, element: &Element) -> Option<Self> {
        // Match on the local name only, because clients use different namespaces.
        let property = element.dav_child("prop")?.children().next()?.name.local();
        let literal = element.dav_child("literal")?.text();

        Some(match (property, operator) {
            ("displayname", "like") => Self::Name(literal.trim_matches('%').to_lowercase()),
            ("getcontenttype", "like" | "eq") => {
                Self::MediaType(literal.trim_end_matches('%').to_owned())
            }
            ("favorite", "eq") if matches!(literal.as_str(), "yes" | "1") => Self::Favorite,
            ("fileid", "eq") => Self::Id(literal.parse().ok()?),
            // Some versions of the iOS app filter by the date taken. The app uploads photos with
            // that date as their modification time.
            ("getlastmodified" | "metadata-photos-original_date_time", _) => {
                // The value is a Unix time, possibly with a fraction, or an RFC 3339 timestamp.
                let whole_seconds = literal.split('.').next()?;
                let second = match whole_seconds.parse::<i64>() {
                    Ok(second) => second,
                    Err(_) => literal.parse::<jiff::Timestamp>().ok()?.as_second(),
                };
                Self::Modified(match operator {
                    "gt" => second.checked_add(1)?..=i64::MAX,
                    "gte" => second..=i64::MAX,
                    "lt" => i64::MIN..=second.checked_sub(1)?,
                    "lte" => i64::MIN..=second,
                    _ => return None,
                })
            }
            _ => return None,
        })
    }

    /// Returns true if `candidate` satisfies this condition.
    pub(super) fn matches(&self, candidate: &Candidate<'_>) -> bool {
        let Candidate {
            node,
            name,
            id,
            is_favorite,
            search_query,
        } = *candidate;

        match self {
            Self::All(conditions) => conditions
                .iter()
                .all(|condition| condition.matches(candidate)),
            Self::Any(conditions) => conditions
                .iter()
                .any(|condition| condition.matches(candidate)),
            Self::Not(condition) => !condition.matches(candidate),
            Self::Folder => node.is_folder(),
            Self::Favorite => is_favorite,
            Self::Name(text) => {
                search_query == Some(text.as_str()) || name.to_lowercase().contains(text)
            }
            Self::MediaType(start) => node.is_file() && media_type(name).starts_with(start),
            Self::Id(wanted) => id == *wanted,
            Self::Modified(seconds) => seconds.contains(&node.mtime.secs()),
        }
    }

    /// Returns conditions that every match must satisfy. They are used to narrow down where to
    /// search.
    pub(super) fn required(&self) -> Vec<&Self> {
        match self {
            Self::All(conditions) => conditions.iter().flat_map(Self::required).collect(),
            Self::Any(conditions) if conditions.len() == 1 => conditions[0].required(),
            condition => vec![condition],
        }
    }
}
