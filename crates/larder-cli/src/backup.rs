//! `larder backup`: manages the backup of a drive.

use crate::context::CliContext;
use crate::output::{Fields, count, duration, number, size};
use crate::{progress, prompt};
use clap::Subcommand;
use larder_core::{Error, Result, Timestamp};
use larder_daemon::backup::copy::{BackupCopy, CopyResponse};
use larder_daemon::backup::drill::DrillResponse;
use larder_daemon::backup::status::{
    BackupResponse, Role, USD_PER_GIB_MONTH, USD_PER_THOUSAND_PUTS,
};
use larder_daemon::config::StoreSettings;
use larder_daemon::config::backup::Destination;
use larder_daemon::config::backup_record::as_directory;
use larder_daemon::control::backup::{
    BackupChangeResponse, RestartResponse, VerifyResponse, find_damage,
};
use larder_daemon::control::client::decode;
use larder_daemon::control::protocol::{BackupRequest, ControlRequest};
use larder_drive::Clock;
use larder_store::log::backup::RestoreReport;
use larder_system::time::{self, rfc3339, to_local};
use std::process::ExitCode;

/// Subcommands of `larder backup`.
#[derive(Subcommand, Clone, Debug)]
pub enum BackupCommand {
    /// Show the state, size and estimated cost of the backup
    ///
    /// Exits with status 1 if uploads are failing or overdue, if the backup has lost data or its
    /// disk is nearly full, or if another server has taken over the backup.
    Status,
    /// Upload all pending changes now
    Run,
    /// Read every object of the backup or of a copy, and upload damaged ones again
    Verify {
        /// A second copy to check instead of the backup: an absolute path, or s3://BUCKET/PREFIX
        #[arg(conflicts_with = "quick")]
        copy: Option<String>,
        /// Read only the end of each object, which finds missing objects at a small fraction of the
        /// cost
        #[arg(long)]
        quick: bool,
    },
    /// Test a restore from the backup while the server keeps running
    Drill,
    /// Free disk space by offloading data that is already backed up
    ///
    /// Offloaded data is stored only in the bucket, and is downloaded again when it is read. The
    /// newest part of the drive, up to 256 MiB, always stays on the disk.
    Offload,
    /// Delete backup data that is older than the retention period
    Prune {
        /// Allow deleting more than a tenth of the backup in one day
        #[arg(long)]
        force: bool,
    },
    /// Take the backup back from a server that was restored from it
    ///
    /// Use this after a restore that was only meant as a test. The other server is no longer backed
    /// up, and its changes are not merged into this drive.
    Reclaim {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Update a second copy of the backup, on another disk or in a bucket
    ///
    /// Only what the copy lacks is sent. The copy is restored like the backup, with the same key.
    /// For a bucket, the credentials come from the AWS_* environment variables.
    Copy {
        /// An absolute path, or s3://BUCKET/PREFIX
        destination: String,
    },
    /// Start the backup afresh, because its disk is full or has failed, or its key is lost
    ///
    /// Offloaded data is downloaded first, and deleted data is left out. At the same place, the old
    /// backup and its restore points are erased. Anywhere else, the old backup is left as it is.
    Restart {
        /// An absolute path, or s3://BUCKET/PREFIX [default: the current location]
        destination: Option<String>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Go on even if data that only the old backup has is lost, and list the damaged files
        #[arg(long)]
        force: bool,
        /// With --force, give up all offloaded data, because the old backup is gone for good
        #[arg(long, requires = "force")]
        no_download: bool,
    },
    /// Download all offloaded data, and stop backing up
    Stop {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Stop even if the backup has lost offloaded data, and list the damaged files
        #[arg(long)]
        force: bool,
        /// With --force, give up all offloaded data, because the bucket is gone for good
        #[arg(long, requires = "force")]
        no_download: bool,
    },
}

impl BackupCommand {
    /// Runs the command. `status` exits with status 1 if the backup needs an admin's attention.
    ///
    /// # Errors
    /// `Corrupt` if `verify`, `restart` or `stop` leaves damage behind; `Unavailable` if a copy is
    /// out of date; errors from the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let request = match self.clone() {
            Self::Status => BackupRequest::Status,
            Self::Run => BackupRequest::Run,
            Self::Verify { copy, quick } => match copy {
                Some(copy) => BackupRequest::VerifyCopy {
                    destination: Destination::parse(&copy)?,
                },
                None => BackupRequest::Verify { quick },
            },
            Self::Drill => BackupRequest::Drill,
            Self::Offload => BackupRequest::Offload,
            Self::Prune { force } => BackupRequest::Prune { force },
            Self::Reclaim { yes } => {
                if !yes {
                    confirm_reclaim()?;
                }
                BackupRequest::Reclaim
            }
            Self::Copy { destination } => BackupRequest::Copy {
                destination: Destination::parse(&destination)?,
            },
            Self::Restart {
                destination,
                yes,
                force,
                no_download,
            } => {
                let destination = destination.as_deref().map(Destination::parse).transpose()?;
                if !yes {
                    confirm_restart(context, destination.as_ref())?;
                }
                BackupRequest::Restart {
                    destination,
                    force,
                    no_download,
                }
            }
            Self::Stop {
                yes,
                force,
                no_download,
            } => {
                if !yes {
                    confirm_stop(context, no_download)?;
                }
                BackupRequest::Stop { force, no_download }
            }
        };
        let response =
            progress::send_request(&context.store()?, ControlRequest::Backup { request })?;

        let show_change = |text: fn(BackupChangeResponse) -> String| context.show(&response, text);
        match self {
            Self::Status | Self::Run | Self::Reclaim { .. } => {
                context.show(&response, |backup| format_status(&backup))
            }
            Self::Verify { quick, ref copy } => {
                let subject = if copy.is_some() { "copy" } else { "backup" };
                context.show(&response, |verified| {
                    format_verify(verified, subject, quick)
                })
            }
            Self::Drill => context.show(&response, format_drill),
            Self::Offload => show_change(|change| {
                format!(
                    "Offloaded  {}; the newest data always stays on disk\n",
                    size(change.offloaded_bytes)
                )
            }),
            Self::Prune { .. } => show_change(|change| {
                format!("Deleted  {}\n", count(change.deleted_objects, "object"))
            }),
            Self::Copy { .. } => context.show(&response, |copied| format_copied(&copied)),
            Self::Restart { .. } => {
                context.show(&response, |restarted| format_restarted(&restarted))
            }
            Self::Stop { .. } => show_change(format_stopped),
        }?;

        match self {
            Self::Status if !decode::<BackupResponse>(&response)?.is_healthy() => {
                Ok(ExitCode::FAILURE)
            }
            Self::Run if decode::<BackupResponse>(&response)?.is_damaged() => Ok(ExitCode::FAILURE),
            Self::Verify { copy, .. } if !decode::<VerifyResponse>(&response)?.is_intact() => {
                if let Some(copy) = copy {
                    let hint = format!(
                        "the backup no longer has these objects: run `larder backup copy {copy}` \
                         to bring the copy up to date, and verify again"
                    );
                    return Err(Error::corrupt("the copy is damaged").with_hint(hint));
                }
                let hint = "upload the damaged files again, or put the objects back and run \
                            `larder admin scrub`; then verify again";
                Err(Error::corrupt("the backup is damaged").with_hint(hint))
            }
            Self::Copy { .. } => match decode::<CopyResponse>(&response)?.backup_error {
                Some(error) => Err(Error::unavailable(format!(
                    "the copy lacks recent changes, because the backup is failing: {error}"
                ))
                .with_hint("run `larder backup status`")),
                None => Ok(ExitCode::SUCCESS),
            },
            Self::Restart { .. } => {
                fail_if_damaged(&decode::<RestartResponse>(&response)?.damaged_files)
            }
            Self::Stop { .. } => {
                fail_if_damaged(&decode::<BackupChangeResponse>(&response)?.damaged_files)
            }
            _ => Ok(ExitCode::SUCCESS),
        }
    }
}

fn fail_if_damaged(files: &[String]) -> Result<ExitCode> {
    if files.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(Error::corrupt("some files are damaged").with_hint("upload them again, or delete them"))
}

fn request_status(context: &CliContext) -> Result<BackupResponse> {
    let request = BackupRequest::Status;
    decode(&progress::send_request(
        &context.store()?,
        ControlRequest::Backup { request },
    )?)
}

/// Asks for confirmation before a restart erases the backup. A restart elsewhere loses nothing.
fn confirm_restart(context: &CliContext, destination: Option<&Destination>) -> Result<()> {
    let backup = request_status(context)?;
    let url = &backup.url;
    if url.is_empty() || destination.is_some_and(|destination| destination.url != *url) {
        return Ok(());
    }

    let consequence = restart_consequence(&backup);
    if prompt::confirm(&format!("Start afresh? Note that {consequence}. [y/N] "))? {
        return Ok(());
    }
    Err(Error::invalid(consequence).with_hint("pass `--yes`, or name another destination"))
}

/// Says what a restart at the same place destroys.
fn restart_consequence(backup: &BackupResponse) -> String {
    let mut consequence = format!(
        "this erases the backup in {} with its restore points, and the drive has no backup until \
         it has been uploaded again",
        backup.url
    );
    if !backup.copies.is_empty() {
        consequence.push_str("; its copies stay, but can no longer be updated");
    }
    consequence
}

fn confirm_reclaim() -> Result<()> {
    let consequence = "changes made on the other server would no longer be in the backup";
    let question = format!("Take the backup back? Afterward, {consequence}. [y/N] ");
    if prompt::confirm(&question)? {
        return Ok(());
    }
    Err(Error::invalid(consequence).with_hint("pass `--yes` to reclaim the backup"))
}

/// Asks for confirmation before stopping the backup. Skips the prompt for a drive that is only a
/// view of an earlier restore point, because such a drive has no backup to lose.
fn confirm_stop(context: &CliContext, no_download: bool) -> Result<()> {
    let store = context.store()?;
    if request_status(context)?.role == Role::View {
        return Ok(());
    }

    let consequence = format!(
        "the drive in {} would no longer have a backup",
        store.data.display()
    );
    let action = if no_download {
        "Give up all offloaded data"
    } else {
        "Download everything"
    };
    let question = format!("{action} and stop backing up? Afterward, {consequence}. [y/N] ");
    if prompt::confirm(&question)? {
        return Ok(());
    }
    Err(Error::invalid(consequence).with_hint("pass `--yes` to stop backing up"))
}

/// Tells the user to which time a drive was restored, and what a salvage could not recover. This
/// goes to standard error, because standard output starts with the ready message.
pub fn report_restore(
    store: &StoreSettings,
    restored: &RestoreReport,
    is_salvaged: bool,
) -> Result<()> {
    eprintln!("Restored the drive as of {}", with_age(restored.as_of));
    if restored.is_index_lost {
        eprintln!("Rebuilding the index, because the backup has lost a part of it");
    }
    if !is_salvaged {
        return Ok(());
    }

    let mut fields = Fields::default();
    fields.add_each("Lost", &restored.lost);
    if let Some((start, end)) = restored.lost_period {
        let end = to_local(&rfc3339(end));
        let period = match start {
            Some(start) => format!("between {} and {end}", to_local(&rfc3339(start))),
            None => format!("before {end}"),
        };
        fields.add(
            "Changes",
            format!("files that were added or changed {period} may be missing or outdated"),
        );
    }
    if restored.has_lost_later_changes {
        let as_of = to_local(&rfc3339(restored.as_of));
        fields.add("Changes", format!("everything after {as_of} is lost"));
    }

    let damage =
        larder_daemon::startup::with_progress("Checking the restored files", || find_damage(store));
    if let Ok((lost, scrubbed)) = &damage {
        fields.add_each(
            "Lost",
            lost.iter().filter(|name| !restored.lost.contains(name)),
        );
        fields.add_each("Damaged", &scrubbed.damaged);
        if scrubbed.lost > 0 || scrubbed.index_gaps.is_some() {
            fields.add(
                "Next",
                "some changes to files and folders are lost: to give them up for good, run \
                 `larder admin rebuild --accept-loss`",
            );
        }
    }
    eprint!("{fields}");
    damage.map(drop)
}

/// Formats a time in the past, together with how long ago it was.
fn with_age(time: Timestamp) -> String {
    let age_s = Clock::system().now().secs().saturating_sub(time.secs());
    let age = duration(age_s.max(0) as u64);
    format!("{} ({age} ago)", to_local(&rfc3339(time)))
}

/// Summarizes in one line how up to date the backup is.
pub fn summary(backup: &BackupResponse) -> String {
    let unsent = size(backup.unsent_bytes);
    let mut state = match backup.role {
        Role::Replaced => {
            let host = backup.replaced_by.as_deref().unwrap_or_default();
            return format!(
                "{host} has taken over this drive. This server is no longer backed up, and its \
                 last {unsent} of changes exist only here. Save any files that you need and stop \
                 it. If the other server was only a test, run `larder backup reclaim`, which \
                 drops that server's changes from the backup"
            );
        }
        Role::View => {
            let at = backup
                .view_of
                .as_deref()
                .map_or_else(|| "an earlier time".to_owned(), to_local);
            format!("this is a view of the drive as of {at}; changes made here are not backed up")
        }
        _ if backup.is_damaged() => {
            let damage = match backup.lost_objects {
                0 => "some files are intact neither on the disk nor in the backup".to_owned(),
                lost => format!("the backup has lost {}", count(lost, "object")),
            };
            format!("damaged: {damage}; run `larder backup verify --quick`")
        }
        _ if backup.drill_error.is_some() => {
            "the last drill has failed; run `larder backup verify`, and then drill again".to_owned()
        }
        _ if !backup.is_complete => format!("cannot be restored yet: {unsent} not uploaded"),
        _ if backup.unsent_bytes == 0 && backup.error.is_some() => "failing".to_owned(),
        _ if backup.is_up_to_date() => "up to date".to_owned(),
        Role::Unknown if backup.unsent_bytes == 0 => {
            "not checked against the backup yet".to_owned()
        }
        // Until the drive has been checked, `unsent` is only an upper bound, because the data
        // directory does not record every small object that was uploaded.
        Role::Unknown => format!("not checked against the backup yet: up to {unsent} not uploaded"),
        Role::Primary if backup.lag_s <= backup.interval_s => {
            format!("{unsent} waiting to be uploaded")
        }
        Role::Primary => format!("{} behind: {unsent} not uploaded", duration(backup.lag_s)),
    };

    let offloaded = size(backup.offloaded_bytes);
    if backup.is_fetching {
        state +=
            &format!("; {offloaded} are not back on this disk yet, so keep the backup connected");
    } else if backup.offloaded_bytes > 0 {
        state += &format!("; {offloaded} exist only in the backup");
    }
    if let Some(error) = &backup.error {
        state += &format!(": {error}");
    }
    state
}

/// Summarizes the backup's size and cost in one line.
pub fn size_and_cost(backup: &BackupResponse) -> String {
    let stored = size(backup.current_bytes + backup.kept_bytes);
    match (backup.storage_usd, backup.requests_usd) {
        (Some(storage), Some(requests)) => {
            format!(
                "{stored} in the bucket, about ${:.2} a month plus downloads",
                storage + requests
            )
        }
        _ => format!("{stored} in {}", backup.url),
    }
}

fn format_status(backup: &BackupResponse) -> String {
    let mut fields = Fields::default();
    match backup.url.as_str() {
        "" => fields.add("Backup", "unknown"),
        url => fields.add("Backup", url),
    }
    fields.add("State", summary(backup));
    if backup.role == Role::View {
        return fields.to_string();
    }

    let interval = duration(backup.interval_s);
    fields.add(
        "Interval",
        format!("changes are uploaded within {interval}"),
    );
    let label = match as_directory(&backup.url) {
        Some(_) => "Size",
        None => "Bucket",
    };
    let current = size(backup.current_bytes);
    let kept = size(backup.kept_bytes);
    fields.add(
        label,
        format!("{current}, plus {kept} for older restore points"),
    );
    if let Some(free) = backup.free_bytes.map(size) {
        if backup.is_low_on_space() {
            fields.add("Free", format!("only {free} on the backup's disk"));
            fields.add_each("Next", low_space_advice(backup));
        } else {
            fields.add("Free", format!("{free} on the backup's disk"));
        }
    }
    fields.add("Disk", size(backup.local_bytes));
    fields.add_each("Oldest", backup.oldest.as_deref().map(to_local));
    let has_former_copies = backup.copies.iter().any(|copy| copy.is_former);
    let label = if has_former_copies {
        "Old copies"
    } else {
        "Copies"
    };
    fields.add_each(label, backup.copies.iter().map(describe_copy));

    if let (Some(storage_usd), Some(requests_usd)) = (backup.storage_usd, backup.requests_usd) {
        let costs = [
            format!(
                "${storage_usd:.2} a month for storage, plus up to ${requests_usd:.2} for requests"
            ),
            format!(
                "at Amazon's list prices: ${USD_PER_GIB_MONTH} per GiB, ${USD_PER_THOUSAND_PUTS} \
                 per 1,000 requests"
            ),
        ];
        fields.add_each("Cost", costs);
    }

    fields.add(
        "Key",
        format!(
            "{} (needed to restore, so keep a copy somewhere safe)",
            backup.key_file
        ),
    );
    fields.to_string()
}

/// Lists the ways out of a full backup disk. Erasing the backup is among them only if that helps.
fn low_space_advice(backup: &BackupResponse) -> Vec<String> {
    let mut lines = vec![
        "free up space there, or move to a larger disk with `larder backup restart DIRECTORY`"
            .to_owned(),
    ];
    if let Some(space) = backup.restart_space {
        lines.push(format!(
            "a new backup needs about {} and room to grow, and this disk can hold {}",
            size(space.needed_bytes),
            size(space.room_bytes)
        ));
    }
    if backup.restart_makes_room() {
        let consequence = restart_consequence(backup);
        lines.push(format!(
            "to stay on this disk, run `larder backup restart`: {consequence}"
        ));
    }
    lines
}

fn describe_copy(copy: &BackupCopy) -> String {
    let as_of = match time::parse(&copy.as_of, Clock::system().now()) {
        Ok(time) => with_age(time),
        Err(_) => copy.as_of.clone(),
    };
    match &copy.disk {
        Some(disk) => format!("{} ({disk}), as of {as_of}", copy.url),
        None => format!("{}, as of {as_of}", copy.url),
    }
}

fn format_copied(response: &CopyResponse) -> String {
    let mut fields = Fields::default();
    fields.add("Copy", describe_copy(&response.copy));
    fields.add("Sent", size(response.sent_bytes));
    if response.deleted_objects > 0 {
        fields.add("Deleted", count(response.deleted_objects, "expired object"));
    }
    fields.to_string()
}

fn format_restarted(response: &RestartResponse) -> String {
    let backup = &response.backup;
    let mut fields = Fields::default();
    fields.add("Backup", &backup.url);
    fields.add("State", summary(backup));
    fields.add("Size", size(backup.current_bytes));
    fields.add_each("Damaged", &response.damaged_files);

    if response.has_new_key {
        fields.add(
            "Key",
            format!(
                "{} has a new key; keep a copy somewhere safe",
                backup.key_file
            ),
        );
    }
    if !response.former_copies.is_empty() {
        fields.add_each(
            "Old copies",
            response.former_copies.iter().map(describe_copy),
        );
        fields.add(
            "",
            "these can be restored, but not updated: run `larder backup copy` with a new \
             directory or prefix",
        );
    }
    if let Some(url) = &response.former_url {
        fields.add(
            "Next",
            format!(
                "replace {url} if your settings name it; the old backup stays until you delete it"
            ),
        );
    }
    fields.to_string()
}

fn format_verify(response: VerifyResponse, subject: &str, is_quick: bool) -> String {
    let mut fields = Fields::default();
    match response.damaged.len() as u64 {
        0 if !response.is_intact() => fields.add("Result", "some files are damaged"),
        0 if is_quick => fields.add(
            "Result",
            "no object is missing; their contents were not read",
        ),
        0 if response.expired > 0 => fields.add(
            "Result",
            format!(
                "the newest state of the {subject} is intact, but not all older restore points"
            ),
        ),
        0 => fields.add("Result", format!("the {subject} is intact")),
        damaged => fields.add("Result", format!("{} damaged", count(damaged, "object"))),
    }

    let checked = size(response.checked_bytes);
    let objects = count(response.objects, "object");
    fields.add("Checked", format!("{checked} in {objects}"));
    if response.repaired > 0 {
        fields.add("Repaired", count(response.repaired, "object"));
    }
    if response.expired > 0 {
        let objects = count(response.expired, "object");
        fields.add(
            "Missing",
            format!("{objects}, which the backup has already pruned"),
        );
    }
    fields.add_each("Damaged", &response.damaged);
    fields.add_each("Files", &response.damaged_files);
    fields.to_string()
}

fn format_drill(response: DrillResponse) -> String {
    let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
    let mut fields = Fields::default();
    let as_of = to_local(&response.as_of);
    fields.add("Result", format!("the drive can be restored as of {as_of}"));

    let opened = seconds(response.opened_ms);
    let received = size(response.received_bytes);
    fields.add(
        "Opened",
        format!("in {opened}, after downloading {received}"),
    );

    let projects = count(response.projects, "project");
    // The root folder of each project is not counted.
    let nodes = number(response.nodes.saturating_sub(response.projects));
    fields.add(
        "Counted",
        format!("{nodes} files and folders in {projects}, including deleted ones"),
    );

    let read = size(response.read_bytes);
    let files = count(response.read_files, "file");
    fields.add("Read", format!("{read} from {files}"));
    fields.add("Took", seconds(response.took_ms));
    fields.to_string()
}

fn format_stopped(response: BackupChangeResponse) -> String {
    let mut fields = Fields::default();
    let drive = if response.damaged_files.is_empty() {
        "the whole drive"
    } else {
        "the rest of the drive"
    };
    fields.add_each("Damaged", &response.damaged_files);
    fields.add(
        "Result",
        format!("{drive} is on this disk, and is no longer backed up"),
    );
    fields.add("Fetched", size(response.fetched_bytes));
    fields.add(
        "Next",
        "remove `backup` and `restore-from` from the settings; the backup itself is not deleted",
    );
    fields.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn status_output() {
        let healthy = BackupResponse {
            url: "s3://family/larder".into(),
            key_file: "/srv/larder/backup-key".into(),
            role: Role::Primary,
            is_complete: true,
            interval_s: 60,
            current_bytes: 800 << 30,
            kept_bytes: 9 << 30,
            local_bytes: 200 << 30,
            storage_usd: Some(18.61),
            requests_usd: Some(0.26),
            ..BackupResponse::default()
        };
        expect![[r#"
            Backup    s3://family/larder
            State     up to date
            Interval  changes are uploaded within 1 min 0 s
            Bucket    800.0 GiB, plus 9.0 GiB for older restore points
            Disk      200.0 GiB
            Cost      $18.61 a month for storage, plus up to $0.26 for requests
                      at Amazon's list prices: $0.023 per GiB, $0.005 per 1,000 requests
            Key       /srv/larder/backup-key (needed to restore, so keep a copy somewhere safe)
        "#]]
        .assert_eq(&format_status(&healthy));
        let error = Some("the store cannot be reached".into());
        let failing = BackupResponse {
            lag_s: 600,
            unsent_bytes: 5 << 20,
            error,
            ..healthy
        };
        expect!["10 min 0 s behind: 5.0 MiB not uploaded: the store cannot be reached"]
            .assert_eq(&summary(&failing));
        let rejected = BackupResponse {
            unsent_bytes: 0,
            ..failing
        };
        expect!["failing: the store cannot be reached"].assert_eq(&summary(&rejected));
        let emptied = BackupResponse {
            lost_objects: 3,
            error: None,
            ..rejected
        };
        expect!["damaged: the backup has lost 3 objects; run `larder backup verify --quick`"]
            .assert_eq(&summary(&emptied));
    }

    #[test]
    fn verify_output() {
        let damaged = vec!["segments/7".into()];
        let damaged_files = vec!["/film".into()];
        let response = VerifyResponse {
            objects: 120,
            checked_bytes: 3 << 30,
            repaired: 2,
            expired: 0,
            damaged,
            damaged_files,
        };
        expect![[r#"
            Result    1 object damaged
            Checked   3.0 GiB in 120 objects
            Repaired  2 objects
            Damaged   segments/7
            Files     /film
        "#]]
        .assert_eq(&format_verify(response, "backup", false));
    }
}
