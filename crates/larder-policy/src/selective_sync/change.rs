//! Edits to a device's rules. Edits operate on lines of text rather than on parsed rules, so that
//! comments are preserved. The caller stores the new text on the server.

use super::{Rule, Rules};
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// A change to the rules of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RulesChange {
    /// Replaces all rules with the given text, one rule per line.
    Set(String),
    /// Appends a rule.
    Add(String),
    /// Removes a rule, identified by its 1-based number or by its text.
    Remove(String),
}

impl RulesChange {
    /// Applies this change to the rules in `text`, preserving comments.
    ///
    /// # Errors
    /// `Invalid` if the result contains a line that is not a valid rule, or `NotFound` if the rule
    /// to remove does not exist.
    pub fn apply(&self, text: &str) -> Result<String> {
        let mut lines: Vec<&str> = text.lines().collect();
        let new_text = match self {
            RulesChange::Set(text) => text.clone(),
            RulesChange::Add(line) => {
                let rule: Rule = line.parse()?;
                // Position matters because the last matching rule wins, so move a duplicate to the
                // end.
                lines.retain(|old| !parses_to(old, &rule));
                lines.push(line);
                lines.iter().flat_map(|line| [*line, "\n"]).collect()
            }
            RulesChange::Remove(selector) => {
                let index = match selector.parse::<usize>() {
                    Ok(0) => None,
                    Ok(number) => {
                        let rules = lines.iter().enumerate().filter(|(_, line)| is_rule(line));
                        rules.map(|(at, _)| at).nth(number - 1)
                    }
                    Err(_) => {
                        let rule: Rule = selector.parse()?;
                        lines.iter().position(|line| parses_to(line, &rule))
                    }
                };
                let Some(index) = index else {
                    return Err(Error::not_found(format!("there is no rule {selector}")));
                };
                lines.remove(index);
                // A rule has a duplicate if it has followed its folder to the path of an old rule.
                if let Ok(rule) = selector.parse::<Rule>() {
                    lines.retain(|line| !parses_to(line, &rule));
                }
                lines.iter().flat_map(|line| [*line, "\n"]).collect()
            }
        };

        new_text.parse::<Rules>()?;
        Ok(new_text)
    }
}

fn parses_to(line: &str, rule: &Rule) -> bool {
    line.trim()
        .parse::<Rule>()
        .is_ok_and(|parsed| parsed == *rule)
}

fn is_rule(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim().starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn rules_are_added_once_and_removed_by_number_or_text() {
        let text = "# mine\nexclude Videos\npin Photos\n";
        let change = |change: RulesChange| change.apply(text);
        let add = change(RulesChange::Add("exclude /Videos".into())).expect("the rule is valid");
        assert_eq!(add, "# mine\nexclude Videos\npin Photos\nexclude /Videos\n");
        let again = change(RulesChange::Add("exclude Videos".into())).expect("the rule is valid");
        assert_eq!(again, "# mine\npin Photos\nexclude Videos\n");
        for selector in ["1", "exclude  Videos"] {
            let removed = change(RulesChange::Remove(selector.into())).expect(selector);
            assert_eq!(removed, "# mine\npin Photos\n");
        }
        for selector in ["0", "3", "pin Videos"] {
            let error = change(RulesChange::Remove(selector.into())).expect_err(selector);
            assert_eq!(error.kind(), ErrorKind::NotFound);
        }
        let error = change(RulesChange::Set("pin a\nexlude b\n".into()))
            .expect_err("line 2 is not a rule")
            .to_string();
        assert!(
            error.contains("line 2") && error.ends_with("\n  exlude b\n  ^^^^^^"),
            "{error}"
        );
    }
}
