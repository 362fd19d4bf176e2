//! Public information about the server, for clients that have not logged in yet, and its health
//! status, for admins.

use crate::call::ApiCall;
use crate::people::identities::PROVIDER_LOGIN_PATH;
use crate::reply::{HandlerResult, Reply};
use crate::values::health::{ActivitySample, HealthWarning, ScrubSummary, describe_space};
use crate::{HealthSource, NetworkUrlSource};
use larder_core::Error;
use larder_rest_proto::{SpaceUsage, time, words};
use larder_services::{Services, VisibleProject};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder};

/// Public information about this server.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerDescription {
    /// The product name: `Larder`.
    name: String,
    version: String,
    /// The OpenID provider that users can log in with. Null if none is configured.
    provider: Option<Provider>,
    /// True while the first admin still has the password that the server generated.
    first_run: bool,
    /// The server's public URL. Null if none is configured.
    public_url: Option<String>,
    /// The URL at which other machines on the server's network reach it. Null if they cannot
    /// connect, and for an anonymous client.
    network_url: Option<String>,
    /// The user who is logged in. Null for an anonymous client.
    user: Option<String>,
}

/// An OpenID provider.
#[derive(Serialize, ToSchema)]
pub(crate) struct Provider {
    /// The display name.
    name: String,
    /// The URL to open to start a login. Append `?to=` and a path to have the browser return there
    /// afterward.
    url: String,
}

/// The server's status, for admins.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerStatus {
    version: String,
    /// When the process started.
    #[schema(format = DateTime)]
    started_at: String,
    /// The bytes used by the files of all projects, including deleted files that are still in the
    /// history.
    used: u64,
    /// The approximate free space on the disk, in bytes.
    available: u64,
    /// Where the disk space went. Null until it has been measured.
    space: Option<SpaceUsage>,
    /// False if the drive has no backup.
    has_backup: bool,
    /// What the server lacks for thumbnails: the packages `ffmpeg` (videos), `heif-thumbnailer`
    /// (HEIC) and `poppler-utils` (PDF), or the kernel feature `landlock` (all three).
    missing_decoders: Vec<String>,
    #[schema(schema_with = warnings)]
    warnings: Vec<HealthWarning>,
    /// The last scrub, which verifies all stored data. Null if there has not been one.
    last_scrub: Option<LastScrub>,
    /// Activity over the last day, or since startup if that is shorter, in 15-minute intervals. The
    /// last interval is still in progress.
    activity: Vec<Activity>,
}

/// The result of a scrub.
#[derive(Serialize, ToSchema)]
pub(crate) struct LastScrub {
    #[schema(format = DateTime)]
    ended_at: String,
    /// The number of bytes checked.
    checked: u64,
    /// The number of damaged files.
    damaged_files: usize,
    /// Up to 20 of the damaged files, each as `PROJECT/PATH`. Only includes the caller's own
    /// projects.
    damaged: Vec<String>,
}

/// The server's activity during one interval.
#[derive(Serialize, ToSchema)]
pub(crate) struct Activity {
    /// The end of the interval.
    #[schema(format = DateTime)]
    until: String,
    /// The bytes received from clients.
    received: u64,
    /// The bytes sent to clients.
    sent: u64,
    requests: u64,
    /// The number of requests that failed with a 5xx status.
    errors: u64,
    /// The total size of all files at the end of the interval, in bytes.
    used: u64,
}

/// Describes the server.
pub(crate) fn describe(call: &ApiCall) -> HandlerResult {
    let services: &Services = &call.services;
    let provider = services.oidc_provider_name().map(|name| Provider {
        name: name.to_owned(),
        url: services.url_for(PROVIDER_LOGIN_PATH),
    });
    let caller = call.require_caller().ok();
    let network_url = if caller.is_some()
        && let Some(api) = &call.api
        && let Some(NetworkUrlSource(current_url)) = &api.state.deps.network_url
    {
        current_url()
    } else {
        None
    };

    // Without a public URL, `url_for` returns just the path.
    let public_url = Some(services.url_for("")).filter(|url| !url.is_empty());

    Ok(Reply::ok(&ServerDescription {
        name: "Larder".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        provider,
        public_url,
        network_url,
        first_run: services.accounts().has_initial_password()?,
        user: caller.map(|caller| caller.user.clone()),
    }))
}

/// Returns the health of the server.
pub(crate) fn status(call: &ApiCall) -> HandlerResult {
    let source = call
        .api
        .as_ref()
        .and_then(|api| api.state.deps.health.as_ref());
    let HealthSource(read_report) =
        source.ok_or_else(|| Error::unsupported("only a running server has a status"))?;
    let report = read_report()?;

    let visible_projects = call
        .services
        .access()
        .visible_projects(call.require_caller()?)?;
    let project_name = |number| {
        let project = visible_projects
            .iter()
            .find(|project| project.number == number)?;
        Some(project.name.to_string())
    };

    Ok(Reply::ok(&ServerStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: time::rfc3339(report.started_at),
        used: report.used_bytes,
        available: report.available_bytes,
        space: report
            .space
            .map(|space| describe_space(space, project_name)),
        has_backup: report.has_backup,
        missing_decoders: report
            .missing_decoders
            .iter()
            .map(|&name| name.to_owned())
            .collect(),
        warnings: report.warnings,
        last_scrub: report
            .scrub
            .map(|scrub| describe_scrub(&scrub, &visible_projects)),
        activity: report.samples.into_iter().map(describe_sample).collect(),
    }))
}

/// Formats a scrub summary, hiding files in projects that the admin is not a member of.
fn describe_scrub(scrub: &ScrubSummary, visible_projects: &[VisibleProject]) -> LastScrub {
    let damaged = scrub.damaged.iter().filter_map(|(number, path)| {
        let project = visible_projects
            .iter()
            .find(|project| project.number == *number)?;
        Some(format!("{}/{}", project.name, path.trim_start_matches('/')))
    });
    LastScrub {
        ended_at: time::rfc3339(scrub.ended),
        checked: scrub.checked_bytes,
        damaged_files: scrub.damaged_files,
        damaged: damaged.collect(),
    }
}

fn describe_sample(sample: ActivitySample) -> Activity {
    Activity {
        until: time::rfc3339(sample.ends_at),
        received: sample.received_bytes,
        sent: sample.sent_bytes,
        requests: sample.requests,
        errors: sample.errors,
        used: sample.used_bytes,
    }
}

/// Returns the schema for a list of health warnings.
fn warnings() -> ArrayBuilder {
    let description =
        "Problems that need an admin's attention, most urgent first. Empty if all is well.";
    ArrayBuilder::new()
        .items(warning())
        .description(Some(description))
}

fn warning() -> ObjectBuilder {
    words::one_of(&[
        "replaced",
        "restore_point_view",
        "missing_segments",
        "damaged_files",
        "backup_damaged",
        "incomplete_scrub",
        "not_stored",
        "backup_late",
        "low_space",
        "folder_missing",
        "certificate_expiring",
        "low_open_file_limit",
        "notify_failing",
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_names_match_their_json_values() {
        use HealthWarning::*;
        let all = [
            Replaced,
            RestorePointView,
            MissingSegments,
            DamagedFiles,
            BackupDamaged,
            IncompleteScrub,
            NotStored,
            BackupLate,
            LowSpace,
            FolderMissing,
            CertificateExpiring,
            LowOpenFileLimit,
            NotifyFailing,
        ];
        assert_eq!(
            serde_json::json!(warning().build())["enum"],
            serde_json::json!(all)
        );
    }
}
