//! `larder admin gc`, `scrub`, `rebuild` and `stats`: maintenance of a data directory.

use super::status::send_to_server;
use crate::context::CliContext;
use crate::output::{self, Fields, count, files, number, size};
use crate::progress;
use crate::purge::explain_full_disk;
use clap::Args;
use larder_core::Result;
use larder_daemon::control::client::decode;
use larder_daemon::control::protocol::{ControlRequest, StoreRequest};
use larder_daemon::control::store::{
    GcResponse, RebuildResponse, ScrubResponse, StatsResponse, UsageCorrection,
};
use larder_system::time::to_local;
use std::path::PathBuf;
use std::process::ExitCode;

/// Delete expired history and unreferenced data
#[derive(Args, Debug)]
pub struct GcArgs {
    /// Trust the system clock even if it has jumped far ahead, and expire history accordingly
    #[arg(long)]
    accept_clock: bool,
}

/// Verify all stored data, and list damaged files
#[derive(Args, Debug)]
pub struct ScrubArgs {
    /// Maximum read rate, such as 100MiB/s, or off [default: 256MiB/s]
    #[arg(long, value_name = "RATE")]
    rate: Option<String>,
}

/// Rebuild the index from the log
#[derive(Args, Debug)]
pub struct RebuildArgs {
    /// Continue even if damaged log records contain metadata that cannot be recovered
    #[arg(long)]
    accept_loss: bool,
}

/// Show storage statistics
#[derive(Args, Debug)]
pub struct StatsArgs {
    /// Show the drive that this mounted path belongs to
    path: Option<PathBuf>,
    /// Print the Prometheus metrics of the running server or mount, like /metrics
    #[arg(long)]
    metrics: bool,
}

impl GcArgs {
    /// Collects garbage, and explains any history that could not be expired. Exits with status 1 if
    /// the collection could not finish.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = StoreRequest::Gc {
            accept_clock: self.accept_clock,
        };
        let store = context.store()?;
        let response = progress::send_request(&store, request.into())
            .map_err(|error| explain_full_disk(error, &store, "run this command again"))?;

        let verbose = context.options.verbose;
        context.show(&response, |response: GcResponse| {
            format_gc(&response, verbose)
        })?;

        let collected: GcResponse = decode(&response)?;
        if !context.options.json {
            warn_about_clock(&collected);
        }
        if collected.unread_pages > 0 || collected.shortfall_bytes > 0 {
            return Ok(ExitCode::FAILURE);
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl ScrubArgs {
    /// Verifies the store.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let response = progress::send_request(
            &context.store()?,
            StoreRequest::Scrub { rate: self.rate }.into(),
        )?;
        context.show(&response, |response: ScrubResponse| {
            format_scrub(&response, context.options.verbose)
        })?;
        match decode::<ScrubResponse>(&response)?.problem() {
            Some(error) => Err(error),
            None => Ok(ExitCode::SUCCESS),
        }
    }
}

impl RebuildArgs {
    /// Rebuilds the index.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = StoreRequest::Rebuild {
            accept_loss: self.accept_loss,
        };
        context.request_and_show(
            &context.store()?,
            request.into(),
            |response: RebuildResponse| format_rebuild(&response),
        )
    }
}

impl StatsArgs {
    /// Prints statistics or metrics.
    ///
    /// # Errors
    /// `Unavailable` with `--metrics` if no process has the drive open; errors from the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let store = match &self.path {
            Some(path) => context.store_at(path)?,
            None => context.store_or_mount()?,
        };
        if !self.metrics {
            let verbose = context.options.verbose;
            return context.request_and_show(
                &store,
                StoreRequest::Stats.into(),
                |stats: StatsResponse| format_stats(&stats, verbose),
            );
        }
        let response = send_to_server(&store, &ControlRequest::Metrics)?;
        match response.as_str() {
            Some(text) if !context.options.json => output::print(text),
            _ => output::print(&format!("{response}\n")),
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn format_gc(response: &GcResponse, verbose: bool) -> String {
    let mut fields = Fields::default();
    fields.add("Freed", size(response.freed_bytes));
    let versions = count(response.purged_versions as u64, "earlier version");
    fields.add("History", format!("{versions} removed"));

    if response.unread_pages > 0 {
        let problem = "no data was deleted, because some manifests could not be read: run \
                       `larder admin scrub`";
        fields.add("Problem", problem);
    } else if response.shortfall_bytes > 0 {
        let needed = size(response.shortfall_bytes);
        let problem =
            format!("the disk is too full to reclaim more space: free up {needed} and try again");
        fields.add("Problem", problem);
    }

    if verbose {
        fields.add(
            "Chunks",
            format!(
                "{} deleted, {}",
                number(response.chunks),
                size(response.chunk_bytes)
            ),
        );
        let moved = size(response.moved_bytes);
        fields.add(
            "Segments",
            format!("{} compacted, {moved} moved", number(response.segments)),
        );
    }
    fields.to_string()
}

fn format_scrub(response: &ScrubResponse, verbose: bool) -> String {
    let mut fields = Fields::default();
    let result = if !response.damaged.is_empty() {
        format!("{} damaged", count(response.damaged.len() as u64, "file"))
    } else if response.index_gaps.is_some() || response.missing_segments.is_some() {
        "a part of the log is lost, so files may be missing".to_owned()
    } else if response.lost > 0 {
        format!(
            "damaged metadata could not be repaired: {} lost",
            number(response.lost)
        )
    } else if response.unreadable_chunks > 0 {
        format!(
            "no damage found, but {} could not be read",
            count(response.unreadable_chunks, "chunk")
        )
    } else if !response.is_complete {
        "no damage found, but a part of the log could not be checked".to_owned()
    } else if response.offloaded_bytes > 0 {
        "all data on this disk is intact".to_owned()
    } else if response.damaged_chunks > 0 {
        format!(
            "all files are intact: the {} damaged chunks are not in use",
            response.damaged_chunks
        )
    } else {
        "all files are intact".to_owned()
    };
    fields.add("Result", result);

    fields.add("Checked", size(response.checked_bytes));
    if response.repaired_bytes > 0 {
        let repaired = size(response.repaired_bytes);
        fields.add(
            "Repaired",
            format!("{repaired} from the backup; this disk may be failing"),
        );
    }
    if response.damaged_bytes > 0 {
        let damaged = size(response.damaged_bytes);
        if response.problem().is_none() {
            fields.add(
                "Unused",
                format!("{damaged} of damaged data that no file needs"),
            );
        } else {
            fields.add("Lost", damaged);
        }
    }
    if response.offloaded_bytes > 0 {
        let offloaded = size(response.offloaded_bytes);
        fields.add(
            "Skipped",
            format!("{offloaded} of offloaded data, which `larder backup verify` checks"),
        );
    }
    if response.healed_chunks > 0 {
        let healed = count(response.healed_chunks as u64, "damaged chunk");
        fields.add("Healed", format!("{healed}, from device caches"));
    }
    fields.add_each("Damaged", &response.damaged);
    add_usage_correction(&mut fields, response.recounted.as_ref());

    if verbose {
        let ScrubResponse {
            chunks,
            damaged_chunks,
            damaged_records,
            rewritten_entries,
            ..
        } = response;
        fields.add(
            "Chunks",
            format!("{} intact, {damaged_chunks} damaged", number(*chunks)),
        );
        let repaired =
            format!("{damaged_records} damaged, {rewritten_entries} index entries rewritten");
        fields.add("Records", repaired);
    }
    fields.to_string()
}

fn format_rebuild(response: &RebuildResponse) -> String {
    let mut fields = Fields::default();
    fields.add(
        "Index",
        format!(
            "{}, in {} ms",
            count(response.chunks, "chunk"),
            number(response.took_ms)
        ),
    );
    add_usage_correction(&mut fields, response.recounted.as_ref());
    fields.to_string()
}

fn add_usage_correction(fields: &mut Fields, recounted: Option<&UsageCorrection>) {
    if let Some(UsageCorrection {
        used_bytes_before,
        used_bytes,
    }) = recounted
    {
        let before = size(*used_bytes_before);
        let after = size(*used_bytes);
        fields.add(
            "Corrected",
            format!("total size of all files, from {before} to {after}"),
        );
    }
}

fn format_stats(stats: &StatsResponse, verbose: bool) -> String {
    let mut fields = Fields::default();
    fields.add("Files", files(stats.nodes));
    fields.add(
        "Size",
        format!("{}, including deleted files", size(stats.used_bytes)),
    );
    fields.add("Stored", size(stats.stored_bytes));
    fields.add("Free", size(stats.available_bytes));
    if stats.quarantined > 0 {
        let damaged = count(stats.quarantined, "chunk");
        fields.add(
            "Damaged",
            format!("{damaged}: run `larder admin scrub` to list the affected files"),
        );
    }

    if verbose {
        fields.add(
            "Chunks",
            format!("{}, {}", number(stats.chunks), size(stats.plain_bytes)),
        );
        fields.add(
            "Log",
            format!(
                "{} in {}",
                size(stats.log_bytes),
                count(stats.segments as u64, "segment")
            ),
        );
        let checkpoints = count(stats.checkpoints, "checkpoint");
        fields.add(
            "Index",
            format!("{} in memory, {checkpoints}", size(stats.memtable_bytes)),
        );
    }
    fields.to_string()
}

/// Warns on standard error if a suspicious clock kept history from expiring.
fn warn_about_clock(response: &GcResponse) {
    if let Some(ahead_s) = response.clock_ahead_s {
        let ahead = match ahead_s / 3600 {
            hours @ ..48 => count(hours, "hour"),
            hours => count(hours / 24, "day"),
        };
        eprintln!("larder: the clock is {ahead} ahead of the latest time known to this drive");
        eprintln!(
            "hint: if the clock is correct, run `larder admin gc --accept-clock`, which \
             permanently removes the earlier versions and deleted files that have expired by that \
             clock"
        );
    }
    if let Some(until) = response.history_waits_until.as_deref().map(to_local) {
        eprintln!(
            "larder: the clock was behind during earlier changes, so no history will be purged \
             before {until}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrub_output_starts_with_the_result() {
        let unproven = format_scrub(&ScrubResponse::default(), false);
        assert!(unproven.contains("could not be checked"), "{unproven}");

        let intact = ScrubResponse {
            is_complete: true,
            checked_bytes: 1 << 20,
            ..ScrubResponse::default()
        };
        assert_eq!(
            format_scrub(&intact, false),
            "Result   all files are intact\nChecked  1.0 MiB\n"
        );
        let damaged = ScrubResponse {
            damaged: vec!["/a".into()],
            ..ScrubResponse::default()
        };
        assert!(format_scrub(&damaged, false).starts_with("Result   1 file damaged\n"));
    }

    #[test]
    fn gc_reports_how_much_space_it_needs() {
        let stuck = GcResponse {
            shortfall_bytes: 100 << 20,
            ..GcResponse::default()
        };
        assert!(
            format_gc(&stuck, false).contains("free up 100.0 MiB and"),
            "{}",
            format_gc(&stuck, false)
        );
        assert!(!format_gc(&GcResponse::default(), false).contains("Problem"));
    }

    #[test]
    fn internals_are_only_shown_with_verbose() {
        let has_internals =
            |text: String| ["Chunks", "Segments", "Log", "Index"].map(|word| text.contains(word));
        let shown = |verbose| {
            [
                has_internals(format_stats(&StatsResponse::default(), verbose)),
                has_internals(format_gc(&GcResponse::default(), verbose)),
            ]
        };
        assert_eq!(shown(false), [[false; 4]; 2]);
        assert_eq!(
            shown(true),
            [[true, false, true, true], [true, true, false, false]]
        );
    }
}
