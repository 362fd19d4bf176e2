//! Parses and formats rules as lines of text. Servers store rules in this format, so future
//! releases must remain able to parse it.

use super::pattern::SyntaxError;
use super::{Pattern, Placement, Rule, Rules};
use larder_core::{Error, Result};
use std::fmt;
use std::str::FromStr;

const PLACEMENTS: [(&str, Placement); 3] = [
    ("pin", Placement::Pinned),
    ("on-demand", Placement::OnDemand),
    ("exclude", Placement::Excluded),
];
const NO_SUBFOLDERS: &str = "--no-subfolders";

/// Formats the placement as its keyword in a rule.
impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, _) = PLACEMENTS
            .iter()
            .find(|(_, placement)| placement == self)
            .expect("every placement has a keyword");
        f.write_str(word)
    }
}

/// Formats the rule in the syntax that [`Rule::from_str`] parses.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.placement, quoted(self.pattern.as_str()))?;
        if self.include_subfolders {
            Ok(())
        } else {
            write!(f, " {NO_SUBFOLDERS}")
        }
    }
}

impl FromStr for Rule {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        parse_rule(line, Pattern::parse_raw)
    }
}

/// Parses a stored rule leniently: an invalid pattern matches nothing instead of causing an error.
pub(super) fn parse_stored_rule(line: &str) -> Result<Rule> {
    parse_rule(line, |text| {
        Ok(Pattern::parse_raw(text).unwrap_or_else(|_| Pattern::invalid(text)))
    })
}

fn parse_rule(line: &str, parse_pattern: fn(&str) -> Result<Pattern, SyntaxError>) -> Result<Rule> {
    let invalid_word = |at: usize, len: usize, why: &str| {
        let word = &line[at..at + len];
        let character = line[..at].chars().count() + 1;
        let carets = "^".repeat(word.chars().count().max(1));
        let marked = format!("  {line}\n  {}{carets}", " ".repeat(character - 1));
        Error::invalid(format!(
            "invalid rule {line:?}: {word:?} at character {character} {why}\n{marked}"
        ))
    };

    let words = words(line).map_err(|at| {
        let why = "has no closing quote before a space or the end of the line";
        invalid_word(at, line.len() - at, why)
    })?;
    let mut words = words.into_iter();

    let (at, word) = words.next().unwrap_or((line.len(), ""));
    let Some(&(_, placement)) = PLACEMENTS.iter().find(|(name, _)| *name == word) else {
        let why = "is not a placement; expected pin, on-demand or exclude";
        return Err(invalid_word(at, word.len(), why));
    };

    let Some((start, pattern)) = words.next() else {
        let why = "is not a pattern; expected a folder such as Photos, or a pattern such as *.iso";
        return Err(invalid_word(line.len(), 0, why));
    };

    let pattern =
        parse_pattern(pattern).map_err(|(at, len, why)| invalid_word(start + at, len, &why))?;

    let include_subfolders = match words.next() {
        None => true,
        Some((_, NO_SUBFOLDERS)) => false,
        Some((at, word)) => return Err(invalid_word(at, word.len(), UNEXPECTED_WORD)),
    };
    match words.next() {
        None => Ok(Rule {
            pattern,
            include_subfolders,
            placement,
        }),
        Some((at, word)) => Err(invalid_word(at, word.len(), UNEXPECTED_WORD)),
    }
}

const UNEXPECTED_WORD: &str = "is unexpected; only --no-subfolders may follow the pattern, and a \
                               pattern with spaces needs quotes";

/// Parses one rule per line. Ignores empty lines and lines that start with `#`.
impl FromStr for Rules {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Rules::new(rules(text, str::parse)?)
    }
}

/// Parses the rules of a text, without a limit on their number.
pub(super) fn rules(text: &str, parse: fn(&str) -> Result<Rule>) -> Result<Vec<Rule>> {
    let mut rules = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if !line.is_empty() && !line.starts_with('#') {
            let rule = parse(line);
            rules.push(
                rule.map_err(|error: Error| {
                    Error::invalid(format!("line {}: {error}", index + 1))
                })?,
            );
        }
    }
    Ok(rules)
}

/// Formats the rules in the syntax that [`Rules::from_str`] parses.
impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rules()
            .iter()
            .try_for_each(|rule| writeln!(f, "{rule}"))
    }
}

/// Splits a line into words, each with its byte offset, and strips the quotes around a word.
/// Backslash escapes are left as they are, because the pattern parser interprets them.
///
/// # Errors
/// Returns the offset of an opening quote that has no closing quote, or whose closing quote is not
/// followed by whitespace or the end of the line.
fn words(line: &str) -> Result<Vec<(usize, &str)>, usize> {
    let mut words = Vec::new();
    let mut at = 0;
    loop {
        at += line[at..].len() - line[at..].trim_start().len();
        if at == line.len() {
            return Ok(words);
        }

        if let Some(rest) = line[at..].strip_prefix('"') {
            let len = find_unescaped(rest, |character| character == '"').ok_or(at)?;
            if rest[len + 1..].starts_with(|character: char| !character.is_whitespace()) {
                return Err(at);
            }
            words.push((at + 1, &rest[..len]));
            at += len + 2;
        } else {
            let rest = &line[at..];
            let len = find_unescaped(rest, char::is_whitespace).unwrap_or(rest.len());
            words.push((at, &rest[..len]));
            at += len;
        }
    }
}

/// Returns the offset of the first character that satisfies `is_delimiter` and is not escaped with
/// a backslash.
fn find_unescaped(text: &str, is_delimiter: impl Fn(char) -> bool) -> Option<usize> {
    let mut is_escaped = false;
    for (at, character) in text.char_indices() {
        if !is_escaped && is_delimiter(character) {
            return Some(at);
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    None
}

/// Quotes a pattern, if necessary, so that it parses as one word.
fn quoted(pattern: &str) -> String {
    let is_plain = !pattern.starts_with(['"', '-', '#']) && !pattern.contains(char::is_whitespace);
    if is_plain {
        return pattern.to_owned();
    }

    let mut quoted = String::from('"');
    let mut is_escaped = false;
    for character in pattern.chars() {
        if character == '"' && !is_escaped {
            quoted.push('\\');
        }
        quoted.push(character);
        is_escaped = character == '\\' && !is_escaped;
    }
    quoted.push('"');
    quoted
}
