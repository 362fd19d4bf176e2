//! `larder copy status`, and the other commands about the copy of a drive in a bucket. `team::copy` has the
//! command of the same name that copies files.

use crate::cli::context::CliContext;
use crate::cli::output::{Fields, count, duration, number, size};
use crate::cli::{progress, prompt};
use crate::control::client::decoded;
use crate::control::copy::{ChangedAnswer, VerifyAnswer};
use crate::control::protocol::{ControlRequest, CopyRequest};
use crate::copy::drill::DrillAnswer;
use crate::copy::status::{CopyAnswer, GIB_USD, Role, THOUSAND_PUTS_USD};
use crate::time::local;
use clap::Subcommand;
use larder_core::{Error, Result};
use std::process::ExitCode;

/// A command about the copy of the drive.
#[derive(Subcommand, Clone, Copy, Debug)]
pub enum CopyCommand {
    /// Show how late the drive's copy in its bucket is, its size and its cost
    Status,
    /// Send all changes to the bucket now
    Send,
    /// Read every object in the bucket, and send damaged ones again
    Verify,
    /// Try a restore from the bucket, while the server goes on
    Drill,
    /// Free the disk of what the bucket has, except for the newest 256 MiB or less
    Evict,
    /// Delete in the bucket what is older than --copy-keep
    Prune {
        /// Delete more than a tenth of the copy in a day
        #[arg(long)]
        force: bool,
    },
    /// Fetch everything back to the disk, and send nothing more
    Stop {
        /// Ask nothing
        #[arg(long)]
        yes: bool,
    },
}

impl CopyCommand {
    /// Runs the command. `status` ends with 1 if an admin has to deal with something.
    ///
    /// # Errors
    /// `Corrupt` if `verify` leaves damaged objects; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = match self {
            Self::Status => CopyRequest::Status,
            Self::Send => CopyRequest::Send,
            Self::Verify => CopyRequest::Verify,
            Self::Drill => CopyRequest::Drill,
            Self::Evict => CopyRequest::Evict,
            Self::Prune { force } => CopyRequest::Prune { force },
            Self::Stop { yes: true } => CopyRequest::Stop,
            Self::Stop { yes: false } => confirm_stop(context).map(|()| CopyRequest::Stop)?,
        };
        let answer = progress::ask(&context.store()?, ControlRequest::Copy { request })?;
        let changed = |text: fn(ChangedAnswer) -> String| context.show(&answer, text);
        match self {
            Self::Status | Self::Send => context.show(&answer, |copy| described(&copy)),
            Self::Verify => context.show(&answer, verified),
            Self::Drill => context.show(&answer, drilled),
            Self::Evict => changed(|done| {
                format!("Evicted  {}; the newest part of the drive always stays\n", size(done.evicted_bytes))
            }),
            Self::Prune { .. } => {
                changed(|done| format!("Deleted  {}\n", count(done.deleted_objects, "object")))
            }
            Self::Stop { .. } => changed(stopped),
        }?;
        match self {
            Self::Status if !decoded::<CopyAnswer>(&answer)?.is_well() => Ok(ExitCode::FAILURE),
            Self::Verify if !decoded::<VerifyAnswer>(&answer)?.damaged.is_empty() => {
                let advice =
                    "put these objects back from another copy of the bucket, or store the files again";
                Err(Error::corrupt("the copy is damaged").advise(advice))
            }
            _ => Ok(ExitCode::SUCCESS),
        }
    }
}

/// Asks before a drive loses its copy. A view of the past has none to lose.
fn confirm_stop(context: &CliContext) -> Result<()> {
    let store = context.store()?;
    let copy: CopyAnswer =
        decoded(&progress::ask(&store, ControlRequest::Copy { request: CopyRequest::Status })?)?;
    let what = format!("the drive in {} would have no copy any more", store.data.display());
    if copy.role == Role::View
        || prompt::confirm(&format!("Fetch everything and end the copy? Then {what}. [y/N] "))?
    {
        return Ok(());
    }
    Err(Error::invalid(what).advise("`--yes` ends the copy"))
}

/// Says in one line how far a copy is.
pub fn summary(copy: &CopyAnswer) -> String {
    let unsent = size(copy.unsent_bytes);
    let state = match copy.role {
        Role::Replaced => {
            let host = copy.replaced_by.as_deref().unwrap_or_default();
            return format!(
                "{host} has continued this drive: nothing is sent from here, and only this server has its \
                 last {unsent} of changes. Save the files that you need, and stop it"
            );
        }
        Role::View => {
            let at = copy.view_of.as_deref().map_or_else(|| "an earlier time".to_owned(), local);
            format!("this is the drive as it was at {at}; changes here go nowhere")
        }
        _ if !copy.is_complete => format!("cannot be restored yet: {unsent} not sent"),
        _ if copy.unsent_bytes == 0 => "up to date".to_owned(),
        // The data directory does not record each small object that was sent.
        Role::Unknown => format!("not compared with the bucket yet: up to {unsent} not sent"),
        Role::Owner if copy.late_s <= copy.lag_s => format!("{unsent} not sent yet"),
        Role::Owner => format!("{} late: {unsent} not sent", duration(copy.late_s)),
    };
    copy.error.iter().fold(state, |state, error| format!("{state}: {error}"))
}

/// Says in one line what a copy holds and costs.
pub fn size_and_cost(copy: &CopyAnswer) -> String {
    let stored = size(copy.copied_bytes + copy.kept_bytes);
    format!("{stored} in the bucket, up to ${:.2} a month", copy.storage_usd + copy.requests_usd)
}

fn described(copy: &CopyAnswer) -> String {
    let mut fields = Fields::default();
    fields.add("Copy", &copy.url);
    fields.add("State", summary(copy));
    if copy.role == Role::View {
        return fields.to_string();
    }
    fields.add("Lag", format!("changes are sent after {}", duration(copy.lag_s)));
    fields.add("Bucket", format!("{}, and {} for the past", size(copy.copied_bytes), size(copy.kept_bytes)));
    fields.add("Disk", size(copy.local_bytes));
    fields.add_each("Back to", copy.oldest.as_deref().map(local));
    let CopyAnswer { storage_usd, requests_usd, .. } = copy;
    let costs = [
        format!("${storage_usd:.2} a month, and ${requests_usd:.2} if something changes all the time"),
        format!("at Amazon's list prices: ${GIB_USD} a GiB, ${THOUSAND_PUTS_USD} for 1,000 requests"),
    ];
    fields.add_each("Cost", costs);
    fields.add("Key", format!("{}: a restore needs it, so keep it elsewhere, too", copy.key_file));
    fields.to_string()
}

fn verified(answer: VerifyAnswer) -> String {
    let mut fields = Fields::default();
    match answer.damaged.len() as u64 {
        0 => fields.add("Result", "the copy is intact"),
        damaged => fields.add("Result", format!("{} damaged", count(damaged, "object"))),
    }
    fields.add("Checked", format!("{} in {}", size(answer.checked_bytes), count(answer.objects, "object")));
    if answer.repaired > 0 {
        fields.add("Repaired", format!("{}, from this disk", count(answer.repaired, "object")));
    }
    fields.add_each("Damaged", &answer.damaged);
    fields.to_string()
}

fn drilled(answer: DrillAnswer) -> String {
    let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
    let mut fields = Fields::default();
    fields.add("Result", format!("the drive can be restored as it was at {}", local(&answer.as_of)));
    fields.add("Opened", format!("after {} and {}", seconds(answer.opened_ms), size(answer.received_bytes)));
    let projects = count(answer.projects, "project");
    let nodes = number(answer.nodes.saturating_sub(answer.projects));
    fields.add("Counted", format!("{nodes} files and folders in {projects}, with deleted ones"));
    fields.add("Read", format!("{} of {}", size(answer.read_bytes), count(answer.read_files, "file")));
    fields.add("Took", seconds(answer.took_ms));
    fields.to_string()
}

fn stopped(answer: ChangedAnswer) -> String {
    let mut fields = Fields::default();
    fields.add("Result", "the whole drive is on this disk, and has no copy any more");
    fields.add("Fetched", size(answer.fetched_bytes));
    fields.add("Next", "remove `copy` and `from` from the settings; the objects stay in the bucket");
    fields.to_string()
}
