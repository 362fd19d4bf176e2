//! `larder admin why`: explains what a device stores of a file. `control::residency` answers it.

use crate::cli::context::CliContext;
use crate::cli::output::{Fields, count, size};
use crate::control::protocol::ControlRequest;
use crate::control::residency::WhyAnswer;
use clap::Args;
use larder_core::Result;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show which rule applies to a file, and what pinning would move
#[derive(Args, Debug)]
pub struct WhyArgs {
    /// File or folder, which may be hidden by a rule
    path: PathBuf,
}

impl WhyArgs {
    /// Prints the rule and the sizes.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = context.resolve(&self.path)?;
        context.answer(&store, ControlRequest::Why { path }, |answer: WhyAnswer| text(&answer))
    }
}

fn text(answer: &WhyAnswer) -> String {
    let WhyAnswer { path, placement, rule, rule_number, by, on, files, total_bytes, here_bytes, .. } = answer;
    let mut fields = Fields::default();
    fields.add("Path", path);
    fields.add("State", placement);
    match (rule, rule_number) {
        (Some(rule), Some(number)) => {
            let on = if on.is_empty() { String::new() } else { format!(" on {on}") };
            fields.add("Rule", format!("{number}: {rule}, set by {by}{on}"));
        }
        _ => fields.add("Rule", "none applies"),
    }
    let of = format!("{} of {} in {}", size(*here_bytes), size(*total_bytes), count(*files, "file"));
    fields.add("Stored here", of);
    fields.add("larder pin", format!("would fetch {}", size(answer.pin_would_fetch_bytes)));
    fields.add("larder free", format!("would free {}", size(answer.free_would_give_bytes)));
    fields.to_string()
}
