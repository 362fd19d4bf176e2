//! `larder admin gc`, `scrub`, `rebuild` and `stats`: the upkeep of a data directory.

use super::status::ask_server;
use crate::cli::context::CliContext;
use crate::cli::output::{self, Fields, count, files, number, size};
use crate::cli::progress;
use crate::control::client::decoded;
use crate::control::protocol::{ControlRequest, StoreRequest};
use crate::control::store::{GcAnswer, RebuildAnswer, Recounted, ScrubAnswer, StatsAnswer};
use crate::time::local;
use clap::Args;
use larder_core::Result;
use std::path::PathBuf;
use std::process::ExitCode;

/// Delete history past --history-days, and data that nothing uses
#[derive(Args, Debug)]
pub struct GcArgs {
    /// Trust the clock even if it is far ahead, and delete the history that is old by it
    #[arg(long)]
    accept_clock: bool,
}

/// Verify every stored byte, and list damaged files
#[derive(Args, Debug)]
pub struct ScrubArgs {
    /// Maximum read rate, such as 100MiB/s, or off [default: 256MiB/s]
    #[arg(long, value_name = "RATE")]
    rate: Option<String>,
}

/// Rebuild the index from the log
#[derive(Args, Debug)]
pub struct RebuildArgs {
    /// Continue without the metadata of damaged log records that no index contains either
    #[arg(long)]
    accept_loss: bool,
}

/// Show storage statistics
#[derive(Args, Debug)]
pub struct StatsArgs {
    /// File or folder in a mount, to choose its drive
    path: Option<PathBuf>,
    /// Print the metrics of the running server or mount for Prometheus, as /metrics does
    #[arg(long)]
    metrics: bool,
}

impl GcArgs {
    /// Collects garbage, and prints why history had to stay.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = StoreRequest::Gc { accept_clock: self.accept_clock };
        let answer = progress::ask(&context.store()?, request.into())?;
        let verbose = context.common.verbose;
        context.show(&answer, |answer: GcAnswer| collected(&answer, verbose))?;
        if !context.common.json {
            warn_of_clock(&decoded(&answer)?);
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl ScrubArgs {
    /// Verifies the store.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let answer = progress::ask(&context.store()?, StoreRequest::Scrub { rate: self.rate }.into())?;
        context.show(&answer, |answer: ScrubAnswer| scrubbed(&answer, context.common.verbose))?;
        decoded::<ScrubAnswer>(&answer)?.trouble().map_or(Ok(ExitCode::SUCCESS), Err)
    }
}

impl RebuildArgs {
    /// Rebuilds the index.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = StoreRequest::Rebuild { accept_loss: self.accept_loss };
        context.answer(&context.store()?, request.into(), |answer: RebuildAnswer| rebuilt(&answer))
    }
}

impl StatsArgs {
    /// Prints statistics or metrics.
    ///
    /// # Errors
    /// `Unavailable` with `--metrics` if no process has the drive open; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let store = match &self.path {
            Some(path) => context.resolve(path)?.0,
            None => context.store_or_mount()?,
        };
        if !self.metrics {
            let verbose = context.common.verbose;
            return context.answer(&store, StoreRequest::Stats.into(), |stats: StatsAnswer| {
                statistics(&stats, verbose)
            });
        }
        let answer = ask_server(&store, &ControlRequest::Metrics)?;
        match answer.as_str() {
            Some(text) if !context.common.json => output::print(text),
            _ => output::print(&format!("{answer}\n")),
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn collected(answer: &GcAnswer, verbose: bool) -> String {
    let mut fields = Fields::default();
    fields.add("Freed", size(answer.freed_bytes));
    fields.add("History", format!("{} removed", count(answer.purged_versions as u64, "old version")));
    if answer.unread_pages > 0 {
        let why = "no data was deleted, because lists of chunks cannot be read: run `larder admin scrub`";
        fields.add("Problem", why);
    } else if answer.lacking_bytes > 0 {
        let lacking = size(answer.lacking_bytes);
        let why = format!("the disk is too full to free more: free {lacking} of it, and try again");
        fields.add("Problem", why);
    }
    if verbose {
        fields.add("Chunks", format!("{} deleted, {}", number(answer.chunks), size(answer.chunk_bytes)));
        let moved = size(answer.moved_bytes);
        fields.add("Segments", format!("{} compacted, {moved} moved", number(answer.segments)));
    }
    fields.to_string()
}

fn scrubbed(answer: &ScrubAnswer, verbose: bool) -> String {
    let mut fields = Fields::default();
    let found = if !answer.damaged.is_empty() {
        format!("{} damaged", count(answer.damaged.len() as u64, "file"))
    } else if answer.lost > 0 {
        format!("damaged metadata could not be repaired: {} lost", number(answer.lost))
    } else if answer.unreadable_chunks > 0 {
        format!("no damage found, but {} could not be read", count(answer.unreadable_chunks, "chunk"))
    } else if answer.damaged_chunks > 0 {
        format!("all files are intact: none uses the {} damaged chunks", answer.damaged_chunks)
    } else {
        "all files are intact".to_owned()
    };
    fields.add("Result", found);
    fields.add("Checked", size(answer.checked_bytes));
    if answer.healed_chunks > 0 {
        let healed = count(answer.healed_chunks as u64, "damaged chunk");
        fields.add("Healed", format!("{healed}, from the caches of devices"));
    }
    fields.add_each("Damaged", &answer.damaged);
    add_recounted(&mut fields, answer.recounted.as_ref());
    if verbose {
        let ScrubAnswer { chunks, damaged_chunks, damaged_records, restated, .. } = answer;
        fields.add("Chunks", format!("{} intact, {damaged_chunks} damaged", number(*chunks)));
        let repaired = format!("{damaged_records} damaged, {restated} entries of the index written again");
        fields.add("Records", repaired);
    }
    fields.to_string()
}

fn rebuilt(answer: &RebuildAnswer) -> String {
    let mut fields = Fields::default();
    fields.add("Index", format!("{}, in {} ms", count(answer.chunks, "chunk"), number(answer.took_ms)));
    add_recounted(&mut fields, answer.recounted.as_ref());
    fields.to_string()
}

fn add_recounted(fields: &mut Fields, recounted: Option<&Recounted>) {
    if let Some(Recounted { used_bytes_before, used_bytes }) = recounted {
        let before = size(*used_bytes_before);
        let now = size(*used_bytes);
        fields.add("Corrected", format!("total size of all files, from {before} to {now}"));
    }
}

fn statistics(stats: &StatsAnswer, verbose: bool) -> String {
    let mut fields = Fields::default();
    fields.add("Files", files(stats.nodes));
    fields.add("Size", format!("{}, with deleted files", size(stats.used_bytes)));
    fields.add("Stored", size(stats.stored_bytes));
    fields.add("Free", size(stats.available_bytes));
    if stats.quarantined > 0 {
        let damaged = count(stats.quarantined, "chunk");
        fields.add("Damaged", format!("{damaged}: `larder admin scrub` names the files"));
    }
    if verbose {
        fields.add("Chunks", format!("{}, {}", number(stats.chunks), size(stats.plain_bytes)));
        fields
            .add("Log", format!("{} in {}", size(stats.log_bytes), count(stats.segments as u64, "segment")));
        let checkpoints = count(stats.checkpoints, "checkpoint");
        fields.add("Index", format!("{} in memory, {checkpoints}", size(stats.memtable_bytes)));
    }
    fields.to_string()
}

/// Says on standard error why history had to stay.
fn warn_of_clock(answer: &GcAnswer) {
    if let Some(ahead_s) = answer.clock_ahead_s {
        let ahead = match ahead_s / 3600 {
            hours @ ..48 => count(hours, "hour"),
            hours => count(hours / 24, "day"),
        };
        eprintln!("larder: the clock is {ahead} ahead of the latest time known to this drive");
        eprintln!(
            "hint: if the clock is right, run `larder admin gc --accept-clock` to purge the history that it \
             makes old"
        );
    }
    if let Some(until) = answer.history_waits_until.as_deref().map(local) {
        eprintln!("larder: the clock was behind during earlier changes: no history is purged before {until}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_says_first_if_all_is_well() {
        let intact = ScrubAnswer { checked_bytes: 1 << 20, ..ScrubAnswer::default() };
        assert_eq!(scrubbed(&intact, false), "Result   all files are intact\nChecked  1.0 MiB\n");
        let damaged = ScrubAnswer { damaged: vec!["/a".into()], ..ScrubAnswer::default() };
        assert!(scrubbed(&damaged, false).starts_with("Result   1 file damaged\n"));
    }

    #[test]
    fn a_collection_says_how_much_space_it_lacks() {
        let stuck = GcAnswer { lacking_bytes: 100 << 20, ..GcAnswer::default() };
        assert!(collected(&stuck, false).contains("free 100.0 MiB of it"), "{}", collected(&stuck, false));
        assert!(!collected(&GcAnswer::default(), false).contains("Problem"));
    }

    #[test]
    fn internals_need_the_verbose_option() {
        let of_internals =
            |text: String| ["Chunks", "Segments", "Log", "Index"].map(|word| text.contains(word));
        let shown = |verbose| {
            [
                of_internals(statistics(&StatsAnswer::default(), verbose)),
                of_internals(collected(&GcAnswer::default(), verbose)),
            ]
        };
        assert_eq!(shown(false), [[false; 4]; 2]);
        assert_eq!(shown(true), [[true, false, true, true], [true, true, false, false]]);
    }
}
