//! Public information about the server, for clients that have not logged in yet, and its health
//! status, for admins.

use crate::call::ApiCall;
use crate::people::identities::PROVIDER_LOGIN_PATH;
use crate::reply::{HandlerResult, Reply};
use crate::values::health::{ActivitySample, ScrubSummary, describe_space};
use crate::values::problems::{ProblemCode, ServerProblem};
use crate::{HealthSource, NetworkUrlSource};
use larder_core::{Error, Result};
use larder_drive::maintenance::DamagedFile;
use larder_rest_proto::{SpaceUsage, time};
use larder_services::{Services, VisibleProject};
use serde::Serialize;
use utoipa::ToSchema;

/// Public information about this server.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerDescription {
    /// The product name: `Larder`.
    name: String,
    version: String,
    /// The OpenID provider that users can log in with. Null if none is configured.
    provider: Option<Provider>,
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
    /// Problems that need an admin's attention, most urgent first. Empty if all is well.
    problems: Vec<ServerProblem>,
    /// Up to 20 of the files that are damaged now, each as `PROJECT/PATH`. Only includes the
    /// caller's own projects.
    damaged: Vec<String>,
    /// What commands about this drive start with on the server, such as `sudo larder`.
    command_prefix: String,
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
    /// False if the scrub failed, or could not check or repair everything.
    complete: bool,
    /// The number of damaged files that the scrub found.
    damaged_files: usize,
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
        user: caller.map(|caller| caller.user.clone()),
    }))
}

/// Returns the health of the server.
pub(crate) fn status(call: &ApiCall) -> HandlerResult {
    let report = (health_source(call)?.report)()?;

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
        problems: report.problems,
        damaged: visible_paths(&report.damaged, &visible_projects),
        command_prefix: report.command_prefix,
        last_scrub: report.scrub.as_ref().map(describe_scrub),
        activity: report.samples.into_iter().map(describe_sample).collect(),
    }))
}

/// Takes a problem off the server's list.
pub(crate) fn dismiss(call: &ApiCall) -> HandlerResult {
    let source = health_source(call)?;
    (source.dismiss)(ProblemCode::parse(call.param("code"))?)?;
    Ok(Reply::empty())
}

fn health_source(call: &ApiCall) -> Result<&HealthSource> {
    let source = call
        .api
        .as_ref()
        .and_then(|api| api.state.deps.health.as_ref());
    source.ok_or_else(|| Error::unsupported("only a running server has a status"))
}

/// Formats the paths of damaged files, hiding those in projects that the admin is not a member of.
fn visible_paths(damaged: &[DamagedFile], visible_projects: &[VisibleProject]) -> Vec<String> {
    let paths = damaged.iter().filter_map(|file| {
        let project = visible_projects
            .iter()
            .find(|project| project.number == file.project)?;
        let path = file.path.trim_start_matches('/');
        Some(format!("{}/{path}", project.name))
    });
    paths.collect()
}

fn describe_scrub(scrub: &ScrubSummary) -> LastScrub {
    LastScrub {
        ended_at: time::rfc3339(scrub.ended),
        checked: scrub.checked_bytes,
        complete: scrub.is_complete,
        damaged_files: scrub.damaged_files,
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
