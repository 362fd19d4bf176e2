//! Matches a pattern with wildcards, using the `ignore` crate.
//!
//! Each pattern has its own matcher. A single matcher for all rules would report only the last
//! match, and its automaton can grow exponentially with the number of patterns such as `*a*`.

use super::match_path::MatchPath;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use larder_core::NodeKind;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use unicode_normalization::UnicodeNormalization;

/// The cost of matching one name of up to 255 bytes, in the unit of [`MAX_COST`](super::MAX_COST).
const NAME_COST: usize = 40;
/// The additional cost of a pattern that has to read the whole path, however deep it is.
const ANY_DEPTH_COST: usize = 120;
/// The number of automaton states that count as one unit of cost.
const STATES_PER_COST: usize = 8;

/// A pattern with `*`, `?` or `[…]`.
///
/// The matchers are compiled on first use, so that rules can be edited, listed and rejected as too
/// expensive without the cost of compiling them.
#[derive(Debug)]
pub(super) struct Wildcard {
    /// The parts between the slashes, in Unicode NFC. The first is `**` if the pattern is not
    /// anchored.
    names: Vec<String>,
    /// True if the pattern ends with a slash.
    folders_only: bool,
    matcher: OnceLock<Gitignore>,
    /// Matches the folders that can contain a match: `/a` and `/a/b*` for the pattern `/a/b*/c`.
    ancestors: OnceLock<Gitignore>,
}

impl Wildcard {
    /// Creates the pattern for `text`, whose names have passed [`Wildcard::check_name`].
    pub(super) fn new(text: &str) -> Self {
        let mut names = Vec::new();
        let is_anchored = text.trim_end_matches('/').contains('/');
        if !is_anchored {
            names.push("**".to_owned());
        }
        for name in text.split('/').filter(|name| !name.is_empty()) {
            names.push(name.nfc().collect());
        }
        Self {
            names,
            folders_only: text.ends_with('/'),
            matcher: OnceLock::new(),
            ancestors: OnceLock::new(),
        }
    }

    /// Checks the syntax of one part of a pattern, and returns the reason if it is invalid.
    pub(super) fn check_name(name: &str) -> Result<(), String> {
        let line: String = "/".chars().chain(name.nfc()).collect();
        match GitignoreBuilder::new(".")
            .allow_unclosed_class(false)
            .add_line(None, &line)
        {
            Ok(_) => Ok(()),
            Err(ignore::Error::Glob { err, .. }) => Err(err),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns true if the pattern matches `path` itself.
    pub(super) fn matches(&self, path: &MatchPath, kind: NodeKind) -> bool {
        if path.is_root() || (self.folders_only && kind != NodeKind::Folder) {
            return false;
        }
        let candidate = if self.is_name_only() {
            Some(path.name())
        } else {
            path.full_path()
        };
        let Some(candidate) = candidate else {
            return false;
        };
        is_match(
            self.matcher.get_or_init(|| compile(&[line(&self.names)])),
            candidate,
        )
    }

    /// Returns true if the pattern could match something below `folder`.
    pub(super) fn may_match_below(&self, folder: &MatchPath) -> bool {
        if folder.is_root() || self.names[0] == "**" {
            return true;
        }
        let Some(folder) = folder.full_path() else {
            return false;
        };
        is_match(
            self.ancestors
                .get_or_init(|| compile(&self.ancestor_lines())),
            folder,
        )
    }

    /// Returns true if the pattern matches every entry of `folder`.
    pub(super) fn matches_children(&self, folder: &MatchPath) -> bool {
        // If the last name is a lone wildcard, any one entry stands for all of them.
        let accepts_any_name = self
            .names
            .last()
            .is_some_and(|name| name == "*" || name == "**");
        accepts_any_name && self.matches(&folder.join(b"x"), NodeKind::File)
    }

    /// Estimates the time and memory that matching takes, in the unit of
    /// [`MAX_COST`](super::MAX_COST).
    ///
    /// The matcher is a lazily built DFA. Its size doubles with each pattern element whose position
    /// in the input is ambiguous, such as every `?` in `*a????????`. The estimate is high for such
    /// patterns, so that they cannot fill the server's memory.
    pub(super) fn cost(&self) -> usize {
        let names = if self.is_name_only() {
            &self.names[self.names.len() - 1..]
        } else {
            &self.names[..]
        };
        let text = names.join("/");
        let mut cost = NAME_COST * names.len();
        let mut doublings = text
            .split_once('*')
            .map_or(0, |(_, rest)| rest.matches(['?', '[']).count());
        if let Some((_, rest)) = text.split_once("**") {
            cost += ANY_DEPTH_COST;
            doublings += rest.trim_start_matches('/').matches(['*', '/']).count();
        }
        let states =
            (text.len() * text.matches('*').count().max(1)).saturating_mul(1 << doublings.min(20));
        cost + states / STATES_PER_COST
    }

    /// Returns true if only the last name of a path matters, as for `*.iso` and `**/cache`.
    fn is_name_only(&self) -> bool {
        self.names.len() == 2 && self.names[0] == "**"
    }

    fn ancestor_lines(&self) -> Vec<String> {
        // Below a `**`, every folder can contain a match.
        let any_depth = self.names.iter().position(|name| name == "**");
        let count = any_depth.map_or(self.names.len() - 1, |at| at + 1);
        (1..=count)
            .map(|length| line(&self.names[..length]))
            .collect()
    }
}

/// Formats `names` as a line of a .gitignore file. The leading slash keeps `!` and `#` literal.
fn line(names: &[String]) -> String {
    let mut line = format!("/{}", names.join("/"));
    // gitignore drops trailing spaces unless they are escaped. A trailing space in a rule was
    // quoted on purpose, so escape it.
    if let Some(rest) = line.strip_suffix(' ') {
        let backslashes = rest.len() - rest.trim_end_matches('\\').len();
        if backslashes.is_multiple_of(2) {
            line.insert(line.len() - 1, '\\');
        }
    }
    line
}

/// Compiles lines whose syntax and length were checked. If `ignore` still rejects them, they match
/// nothing.
fn compile(lines: &[String]) -> Gitignore {
    let mut builder = GitignoreBuilder::new(".");
    for line in lines {
        if builder.add_line(None, line).is_err() {
            return Gitignore::empty();
        }
    }
    builder.build().unwrap_or_else(|_| Gitignore::empty())
}

fn is_match(matcher: &Gitignore, path: &[u8]) -> bool {
    // The kind of the path is irrelevant, because no compiled line ends with a slash.
    let is_dir = false;
    matcher
        .matched(Path::new(OsStr::from_bytes(path)), is_dir)
        .is_ignore()
}
