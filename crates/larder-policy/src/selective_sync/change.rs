//! Changes to the text of a device's rules. They edit the lines, and never print parsed rules, so that
//! comments stay. The caller stores the new text at the server.

use super::{Rule, Rules};
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// A change to the rules of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RulesChange {
    /// Replace all rules by these, one per line.
    Set(String),
    /// Append this rule.
    Add(String),
    /// Remove this rule: its number, from 1, or its text.
    Remove(String),
}

impl RulesChange {
    /// Returns `text`, the rules as they were written, with this change. Comments stay.
    ///
    /// # Errors
    /// `Invalid` if the result contains a line that is not a rule; `NotFound` if the rule to remove does not
    /// exist.
    pub fn apply(&self, text: &str) -> Result<String> {
        let mut lines: Vec<&str> = text.lines().collect();
        let next = match self {
            RulesChange::Set(text) => text.clone(),
            RulesChange::Add(line) => {
                let rule: Rule = line.parse()?;
                // Keep only the new copy of an equal rule. The last rule that matches a path applies, so the
                // position counts.
                lines.retain(|old| old.trim().parse::<Rule>().ok().as_ref() != Some(&rule));
                lines.push(line);
                lines.iter().flat_map(|line| [*line, "\n"]).collect()
            }
            RulesChange::Remove(what) => {
                let gone = match what.parse::<usize>() {
                    Ok(number) => {
                        let rules = lines.iter().enumerate().filter(|(_, line)| is_rule(line));
                        rules.map(|(at, _)| at).nth(number.wrapping_sub(1))
                    }
                    Err(_) => {
                        let rule: Rule = what.parse()?;
                        lines.iter().position(|line| line.trim().parse::<Rule>().ok().as_ref() == Some(&rule))
                    }
                };
                lines.remove(gone.ok_or_else(|| Error::not_found(format!("there is no rule {what}")))?);
                lines.iter().flat_map(|line| [*line, "\n"]).collect()
            }
        };
        next.parse::<Rules>()?;
        Ok(next)
    }
}

fn is_rule(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim().starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn rules_are_added_once_and_removed_by_number_or_by_word() {
        let text = "# mine\nexclude Videos\npin Photos\n";
        let change = |change: RulesChange| change.apply(text);
        let add = change(RulesChange::Add("exclude /Videos".into())).expect("the rule is valid");
        assert_eq!(add, "# mine\nexclude Videos\npin Photos\nexclude /Videos\n");
        let again = change(RulesChange::Add("exclude Videos".into())).expect("the rule is valid");
        assert_eq!(again, "# mine\npin Photos\nexclude Videos\n");
        for what in ["1", "exclude  Videos"] {
            let removed = change(RulesChange::Remove(what.into())).expect(what);
            assert_eq!(removed, "# mine\npin Photos\n");
        }
        for what in ["0", "3", "pin Videos"] {
            let error = change(RulesChange::Remove(what.into())).expect_err(what);
            assert_eq!(error.kind(), ErrorKind::NotFound);
        }
        let error = change(RulesChange::Set("pin a\nexlude b\n".into()))
            .expect_err("line 2 is not a rule")
            .to_string();
        assert!(error.contains("line 2") && error.ends_with("\n  exlude b\n  ^^^^^^"), "{error}");
    }
}
