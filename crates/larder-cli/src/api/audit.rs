//! `larder admin audit`: lists who changed users, devices, app passwords and projects.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use crate::context::CliContext;
use crate::output::{Table, number};
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_daemon::control::client;
use larder_drive::Clock;
use larder_rest_proto::{Event, ListPage, Project, RunResult};
use larder_system::time::{self, rfc3339, to_local};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

/// Maximum number of counters shown in the summary of a run.
const MAX_SUMMARY_COUNTERS: usize = 3;

/// Show the audit log of users, devices and projects
#[derive(Args, Debug)]
pub struct AuditArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Show only events caused by this user. Use "(operator)" for commands run on the server, and
    /// "(stranger)" for failed logins
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Show only events in this project
    #[arg(long, value_name = "PROJECT")]
    project: Option<String>,
    /// Show only events since this time, such as 2026-11-20, or 7d for the last seven days
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Maximum number of events to show, newest first (up to 1000)
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    /// Continue from this cursor, which is printed at the end of the previous page
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    after: Option<String>,
}

impl AuditArgs {
    /// Lists one page of the audit log.
    ///
    /// # Errors
    /// `Invalid` for a malformed time, an out-of-range limit or an unknown cursor; errors from the
    /// request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self {
            server,
            user,
            project,
            since,
            limit,
            after,
        } = self;

        let since = since
            .map(|since| time::parse(&since, Clock::system().now()))
            .transpose()?;
        let server = server.find(context)?;
        let project = project
            .map(|project| server.resolve_project(&project))
            .transpose()?;

        let filters = [
            ("actor", user),
            ("project", project),
            ("since", since.map(rfc3339)),
            ("cursor", after),
        ];
        let mut query = String::new();
        for (name, value) in filters {
            if let Some(value) = value {
                query += &format!("&{name}={}", encoded(&value));
            }
        }

        let page = server.request("GET", &format!("/api/audit?limit={limit}{query}"), None)?;
        let ListPage {
            items: mut events,
            next_cursor,
        } = client::decode::<ListPage<ApiObject<Event>>>(&page)?;
        add_project_names(&server, &mut events)?;

        let response = json!({ "events": events, "next": next_cursor });
        context.show(&response, |_: Value| {
            format_events(&events, next_cursor.as_deref())
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Adds project names to `events`. The list of deleted projects is only requested if a name is
/// still missing after the live projects have been listed.
fn add_project_names(server: &ApiServer, events: &mut [ApiObject<Event>]) -> Result<()> {
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for path in ["/api/projects", "/api/projects?deleted=true"] {
        let mut ids = events
            .iter()
            .filter_map(|event| event.entry.project.as_ref());
        if ids.all(|id| names.contains_key(id)) {
            break;
        }
        let projects: Vec<Project> = server.list(path)?;
        names.extend(
            projects
                .into_iter()
                .map(|project| (project.id, project.name)),
        );
    }
    for ApiObject { entry, fields } in events {
        let name = entry.project.as_ref().and_then(|id| names.get(id));
        fields.insert("project_name".to_owned(), json!(name));
    }
    Ok(())
}

fn format_events(events: &[ApiObject<Event>], next: Option<&str>) -> String {
    if events.is_empty() {
        return "No events\n".to_owned();
    }

    let mut table = Table::new(["Time", "By", "From", "Event", "About"]);
    for api_event in events {
        let event = &api_event.entry;
        let address = match event.address {
            Some(address) => address.to_string(),
            None => "-".to_owned(),
        };
        let mut about = subject(api_event);
        let details = details(event);
        if !details.is_empty() {
            about += &format!(" ({})", details.join(", "));
        }

        table.add([
            to_local(&event.time),
            event.actor.clone(),
            address,
            event.event.clone(),
            about,
        ]);
    }

    match next {
        Some(next) => format!("{table}\nFor more events, use --after {next}\n"),
        None => table.to_string(),
    }
}

/// Returns the remarks that follow the subject of an event.
fn details(event: &Event) -> Vec<String> {
    let mut details = event.settings.clone();
    if let Some(reason) = &event.reason {
        details.push(reason.clone());
    }
    if let Some(at) = &event.purged_at {
        details.push(format!("can be undone until {}", to_local(at)));
    }
    if let Some(result) = &event.result {
        // A run that had nothing to do has an empty summary.
        let summary = format_run_summary(result);
        if !summary.is_empty() {
            details.push(summary);
        }
    }
    if event.others > 0 {
        details.push(format!("and {} more", number(event.others)));
    }
    details
}

/// Returns the subject of an event, including its project.
fn subject(api_event: &ApiObject<Event>) -> String {
    let Event {
        event,
        project,
        object,
        ..
    } = &api_event.entry;
    let Some(project) = project else {
        return object.clone();
    };
    // Accounts belong to the server rather than a project, even though owners of `home` can see
    // their events.
    if event.starts_with("user-") {
        return object.clone();
    }

    let name = api_event.added_field("project_name").unwrap_or(project);
    if project == object {
        name.to_owned()
    } else {
        format!("{object} in {name}")
    }
}

/// Summarizes a run: its error if it failed, and otherwise its first few nonzero counters.
pub fn format_run_summary(result: &RunResult) -> String {
    if let Some(error) = &result.error {
        return format!("failed: {error}");
    }
    let amounts = result
        .counts
        .iter()
        .filter(|(_, amount)| **amount > 0)
        .take(MAX_SUMMARY_COUNTERS);
    let shown =
        amounts.map(|(name, amount)| format!("{} {}", number(*amount), name.replace('_', " ")));
    shown.collect::<Vec<String>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::object;

    #[test]
    fn lists_events_and_the_cursor_for_the_next_page() {
        let event = object::<Event>(json!({
            "time": "now",
            "actor": "(operator)",
            "address": null,
            "event": "user-added",
            "project": "home",
            "object": "anna",
        }));
        let joined = object::<Event>(json!({
            "time": "now",
            "actor": "anna",
            "event": "member-set",
            "project": "p2",
            "project_name": "photos",
            "object": "ben",
        }));
        let changed = object::<Event>(json!({
            "time": "earlier",
            "actor": "anna",
            "address": "::1",
            "event": "project-changed",
            "project": "p2",
            "project_name": "photos",
            "object": "p2",
            "settings": ["quota", "name"],
            "purged_at": "then",
        }));
        let purged = object::<Event>(json!({
            "time": "earlier",
            "actor": "(server)",
            "event": "project-purged",
            "project": "p1",
            "object": "p1",
        }));
        assert_eq!(
            format_events(&[event, joined, changed, purged], Some("67")),
            "Time     By          From  Event            About\n\
             now      (operator)  -     user-added       anna\n\
             now      anna        -     member-set       ben in photos\n\
             earlier  anna        ::1   project-changed  photos (quota, name, can be undone until \
             then)\n\
             earlier  (server)    -     project-purged   p1\n\n\
             For more events, use --after 67\n"
        );
        assert_eq!(format_events(&[], None), "No events\n");
    }

    #[test]
    fn failed_login_is_listed_with_its_reason() {
        let event = object::<Event>(json!({
            "time": "now",
            "event": "log-in-failed",
            "reason": "wrong-password",
            "object": "anna",
        }));
        let output = format_events(&[event], None);
        assert!(
            output.ends_with("  log-in-failed  anna (wrong-password)\n"),
            "{output}"
        );
    }
}
