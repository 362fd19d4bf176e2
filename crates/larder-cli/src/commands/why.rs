//! `larder admin why`: explains which rule applies to a file and how much of it is stored locally.
//! Handled by `control::residency`.

use crate::context::CliContext;
use crate::named_path::pasteable;
use crate::output::{Fields, count, size};
use crate::{progress, target};
use clap::Args;
use larder_core::Result;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::residency::WhyResponse;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Explain which rule applies to a file, and what pinning would transfer
#[derive(Args, Debug)]
pub struct WhyArgs {
    /// File or folder, even one that a rule hides
    path: PathBuf,
}

impl WhyArgs {
    /// Prints the rule and the sizes.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let mut separator = "";
        target::for_each_drive(target::split_by_project(&self.path)?, |argument| {
            let (store, path) = context.resolve(&argument)?;
            let response = progress::send_request(&store, ControlRequest::Why { path })?;
            context.show(&response, |why: WhyResponse| {
                separator.to_owned() + &format_why(&argument, &why)
            })?;
            separator = "\n";
            Ok(())
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn format_why(argument: &Path, response: &WhyResponse) -> String {
    let WhyResponse {
        placement,
        rule,
        rule_number,
        by,
        on,
        files,
        total_bytes,
        local_bytes,
        ..
    } = response;

    let mut fields = Fields::default();
    fields.add("Path", pasteable(argument));
    fields.add("State", placement);
    match (rule, rule_number) {
        (Some(rule), Some(number)) => {
            let on = if on.is_empty() {
                String::new()
            } else {
                format!(" on {on}")
            };
            fields.add("Rule", format!("{number}: {rule}, set by {by}{on}"));
        }
        _ => fields.add("Rule", "none applies"),
    }

    let stored = format!(
        "{} of {} in {}",
        size(*local_bytes),
        size(*total_bytes),
        count(*files, "file")
    );
    fields.add("Stored here", stored);
    fields.add(
        "larder pin",
        format!("would fetch {}", size(response.pin_would_fetch_bytes)),
    );
    fields.add(
        "larder free",
        format!("would free {}", size(response.freeable_bytes)),
    );
    fields.to_string()
}
