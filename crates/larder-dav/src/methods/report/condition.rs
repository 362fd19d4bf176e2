//! The conditions of a SEARCH, as far as clients of Nextcloud send them. Source: RFC 5323 § 5.5 to 5.15.

use crate::failure::Failure;
use crate::methods::get::media_type;
use crate::xml::Element;
use larder_core::Node;
use std::ops::RangeInclusive;

/// The most conditions of a request. Clients send up to eight.
const CONDITIONS_MAX: usize = 32;

/// What a file or folder has to be.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Folder,
    Favourite,
    /// Its name contains this text, which is in lower case.
    Name(String),
    /// Its media type begins with this text.
    Media(String),
    /// Clients know it by this number.
    Id(u64),
    /// It changed in one of these seconds, in Unix time.
    Changed(RangeInclusive<i64>),
}

/// A file or folder that is compared.
pub(super) struct Candidate<'a> {
    pub(super) node: &'a Node,
    pub(super) name: &'a str,
    pub(super) id: u64,
    pub(super) is_favourite: bool,
    /// The text for which the search by name has found it. That search ignores accents, too.
    pub(super) found_by: Option<&'a str>,
}

impl Condition {
    /// Parses the element `where`.
    ///
    /// # Errors
    /// 400 for an unknown operator, a wrong value, and too many conditions.
    pub(super) fn parse(clause: &Element) -> Result<Self, Failure> {
        Self::inside(clause, &mut 0).map(Self::All)
    }

    /// Parses the children of an element. `count` is the number of conditions so far.
    fn inside(element: &Element, count: &mut usize) -> Result<Vec<Self>, Failure> {
        let parse = |child: &Element| {
            *count += 1;
            if *count > CONDITIONS_MAX {
                return Err(Failure::bad_request(format!("expected at most {CONDITIONS_MAX} conditions")));
            }
            Ok(match child.name.local() {
                "and" => Self::All(Self::inside(child, count)?),
                "or" => Self::Any(Self::inside(child, count)?),
                "not" => Self::Not(Box::new(Self::All(Self::inside(child, count)?))),
                "is-collection" => Self::Folder,
                operator => Self::comparison(operator, child)
                    .ok_or_else(|| Failure::bad_request(format!("unsupported condition {operator}")))?,
            })
        };
        element.children().map(parse).collect()
    }

    fn comparison(operator: &str, element: &Element) -> Option<Self> {
        // Clients differ in the namespaces.
        let property = element.dav_child("prop")?.children().next()?.name.local();
        let literal = element.dav_child("literal")?.text();
        Some(match (property, operator) {
            ("displayname", "like") => Self::Name(literal.trim_matches('%').to_lowercase()),
            ("getcontenttype", "like" | "eq") => Self::Media(literal.trim_end_matches('%').to_owned()),
            ("favorite", "eq") if matches!(literal.as_str(), "yes" | "1") => Self::Favourite,
            ("fileid", "eq") => Self::Id(literal.parse().ok()?),
            ("getlastmodified", _) => {
                let written = || Some(literal.parse::<jiff::Timestamp>().ok()?.as_second());
                let second: i64 = literal.parse().ok().or_else(written)?;
                Self::Changed(match operator {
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

    /// Returns true if `candidate` fulfils this.
    pub(super) fn holds(&self, candidate: &Candidate<'_>) -> bool {
        let Candidate { node, name, id, is_favourite, found_by } = *candidate;
        match self {
            Self::All(all) => all.iter().all(|one| one.holds(candidate)),
            Self::Any(all) => all.iter().any(|one| one.holds(candidate)),
            Self::Not(one) => !one.holds(candidate),
            Self::Folder => node.is_folder(),
            Self::Favourite => is_favourite,
            Self::Name(text) => found_by == Some(text.as_str()) || name.to_lowercase().contains(text),
            Self::Media(start) => node.is_file() && media_type(name).starts_with(start),
            Self::Id(wanted) => id == *wanted,
            Self::Changed(seconds) => seconds.contains(&node.mtime.secs()),
        }
    }

    /// Returns conditions that each match fulfils. They decide where to look.
    pub(super) fn needed(&self) -> Vec<&Self> {
        match self {
            Self::All(all) => all.iter().flat_map(Self::needed).collect(),
            Self::Any(all) if all.len() == 1 => all[0].needed(),
            one => vec![one],
        }
    }
}
