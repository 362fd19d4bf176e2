//! `larder export`: writes all projects of a data directory out as plain files.

use crate::context::CliContext;
use crate::output::{Fields, count, size};
use crate::progress;
use clap::Args;
use larder_core::{ErrorKind, Result};
use larder_daemon::export::{ExportReport, export};
use larder_system::data_directory::is_device;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

/// Write all projects of a data directory out as plain files
///
/// Needs no server, and only reads the data directory, so it also works on a snapshot or a failing
/// disk. Each project becomes a folder with its current files. Exits with status 1 if anything
/// could not be exported.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// The data directory of the drive
    data_dir: PathBuf,
    /// A new or empty folder
    target: PathBuf,
}

impl ExportArgs {
    /// Exports the drive.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let store = context.store_in(Some(self.data_dir))?;
        let exported = progress::show_during(|progress| export(&store, &self.target, progress));
        let report = exported.map_err(|error| match error.kind() {
            ErrorKind::Conflict if is_device(&store.data) => {
                error.with_hint("unmount the drive with `larder umount` first")
            }
            ErrorKind::Conflict => {
                error.with_hint("stop the server, or use `larder copy` while it runs")
            }
            _ => error,
        })?;
        context.print(format_report(&report).trim_end(), &json!(report));
        let is_complete = report.skipped.is_empty()
            && report.rescued == 0
            && !report.is_log_incomplete
            && !report.is_device;
        Ok(if is_complete {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}

fn format_report(report: &ExportReport) -> String {
    let mut fields = Fields::default();
    fields.add(
        "Exported",
        format!("{}, {}", count(report.files, "file"), size(report.bytes)),
    );
    fields.add_each(
        "Skipped",
        report
            .skipped
            .iter()
            .map(|file| format!("{}: {}", file.path, file.reason)),
    );
    if report.rescued > 0 {
        fields.add(
            "Rescued",
            format!("{} into lost+found", count(report.rescued, "file")),
        );
    }

    if report.is_device {
        fields.add(
            "Problem",
            "this is the cache of a device, so folders may be incomplete",
        );
    }
    if report.is_log_incomplete {
        fields.add(
            "Problem",
            "a part of the log is lost or offloaded, so files may be outdated or missing",
        );
    }
    fields.to_string()
}
