//! `larder admin why`: explains which rule applies to a file and how much of it is stored locally.
//! Handled by `control::residency`.

use crate::context::CliContext;
use crate::output::{Fields, count, size};
use clap::Args;
use larder_core::Result;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::residency::WhyResponse;
use std::path::PathBuf;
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
        let (store, path) = context.resolve(&self.path)?;
        context.request_and_show(
            &store,
            ControlRequest::Why { path },
            |response: WhyResponse| format_why(&response),
        )
    }
}

fn format_why(response: &WhyResponse) -> String {
    let WhyResponse {
        path,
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
    fields.add("Path", path);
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
