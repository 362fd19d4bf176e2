//! Says what this server is to pages whose user has not logged in yet, and to admins whether it is well.

use crate::call::ApiCall;
use crate::people::identities::PROVIDER_LOG_IN;
use crate::reply::{Outcome, Reply};
use crate::values::health::{ActivitySample, HealthWarning, ScrubSummary};
use larder_core::Error;
use larder_messages::{time, words};
use larder_team::{Team, VisibleProject};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder};

/// What strangers may know of this server.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerDescription {
    /// The name of the program: `Larder`.
    name: String,
    version: String,
    /// The OpenID provider with which people can log in; null if there is none.
    provider: Option<Provider>,
    /// True while the first admin still has the password that the server has generated.
    first_run: bool,
    /// The URL under which people reach this server; null if the operator has named none.
    public_url: Option<String>,
    /// The user who is logged in; null for a stranger.
    user: Option<String>,
}

/// An OpenID provider.
#[derive(Serialize, ToSchema)]
pub(crate) struct Provider {
    /// The display name.
    name: String,
    /// The address that a page opens for a log-in. With `?to=` and a path, the browser comes back there.
    url: String,
}

/// What admins know of this server.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerStatus {
    version: String,
    /// When the process started.
    #[schema(format = DateTime)]
    started_at: String,
    /// The bytes of the files of all projects, with deleted ones until their history ends.
    used: u64,
    /// The approximate bytes that still fit on the disk.
    available: u64,
    #[schema(schema_with = warnings)]
    warnings: Vec<HealthWarning>,
    /// The last check of all stored bytes; null if there was none.
    last_scrub: Option<LastScrub>,
    /// The last day, at most since the start, in quarters of an hour. The last one has not ended.
    activity: Vec<Activity>,
}

/// What a scrub has found.
#[derive(Serialize, ToSchema)]
pub(crate) struct LastScrub {
    #[schema(format = DateTime)]
    ended_at: String,
    /// The bytes that it read.
    checked: u64,
    /// The number of damaged files.
    damaged_files: usize,
    /// Up to 20 of them, from projects of the caller only, each as `PROJECT/PATH`.
    damaged: Vec<String>,
}

/// What the server did during some time.
#[derive(Serialize, ToSchema)]
pub(crate) struct Activity {
    /// The end of that time.
    #[schema(format = DateTime)]
    until: String,
    /// The bytes received from clients.
    received: u64,
    /// The bytes sent to them.
    sent: u64,
    requests: u64,
    /// The requests that got a status from 500 on.
    errors: u64,
    /// The bytes of all files at the end.
    used: u64,
}

/// Describes the server.
pub(crate) fn describe(call: &ApiCall) -> Outcome {
    let team: &Team = &call.team;
    let provider =
        team.provider().map(|name| Provider { name: name.to_owned(), url: team.link(PROVIDER_LOG_IN) });
    Ok(Reply::ok(&ServerDescription {
        name: "Larder".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        provider,
        public_url: Some(team.link("")).filter(|url| !url.is_empty()),
        first_run: team.accounts().has_first_password()?,
        user: call.by().ok().map(|caller| caller.user.clone()),
    }))
}

/// Returns the health of the server.
pub(crate) fn status(call: &ApiCall) -> Outcome {
    let source = call.api.as_ref().and_then(|api| api.0.parts.health.as_ref());
    let source = source.ok_or_else(|| Error::unsupported("only a running server has a status"))?;
    let report = source.0()?;
    let own = call.team.access().visible_projects(call.by()?)?;
    Ok(Reply::ok(&ServerStatus {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: time::rfc3339(report.started),
        used: report.used_bytes,
        available: report.available_bytes,
        warnings: report.warnings,
        last_scrub: report.scrub.map(|scrub| shown_scrub(&scrub, &own)),
        activity: report.samples.into_iter().map(shown_sample).collect(),
    }))
}

/// Admins do not see the files of projects of which they are not members.
fn shown_scrub(scrub: &ScrubSummary, own: &[VisibleProject]) -> LastScrub {
    let damaged = scrub.damaged.iter().filter_map(|(number, path)| {
        let project = own.iter().find(|project| project.number == *number)?;
        Some(format!("{}/{}", project.name, path.trim_start_matches('/')))
    });
    LastScrub {
        ended_at: time::rfc3339(scrub.ended),
        checked: scrub.checked_bytes,
        damaged_files: scrub.damaged_files,
        damaged: damaged.collect(),
    }
}

fn shown_sample(sample: ActivitySample) -> Activity {
    Activity {
        until: time::rfc3339(sample.until),
        received: sample.received_bytes,
        sent: sample.sent_bytes,
        requests: sample.requests,
        errors: sample.errors,
        used: sample.used_bytes,
    }
}

/// A list of warnings about the health of a server.
fn warnings() -> ArrayBuilder {
    let about = "What an admin has to deal with, the most urgent first. It is empty if all is well.";
    ArrayBuilder::new().items(warning()).description(Some(about))
}

fn warning() -> ObjectBuilder {
    words::one_of(&[
        "replaced",
        "past_view",
        "missing_segments",
        "damaged_files",
        "incomplete_scrub",
        "not_stored",
        "copy_late",
        "low_space",
        "certificate_ends",
        "few_open_files",
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_the_words_that_values_become() {
        use HealthWarning::*;
        let all = [
            Replaced,
            PastView,
            MissingSegments,
            DamagedFiles,
            IncompleteScrub,
            NotStored,
            CopyLate,
            LowSpace,
            CertificateEnds,
            FewOpenFiles,
        ];
        assert_eq!(serde_json::json!(warning().build())["enum"], serde_json::json!(all));
    }
}
