//! `larder admin audit`: lists who changed users, devices, app passwords and projects.

use super::schedule::summary;
use super::team_server::{Described, ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::output::{Table, number};
use crate::control::client;
use crate::time::{self, local, rfc3339};
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_drive::Clock;
use larder_messages::{Event, ListPage, Project};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

/// Show who changed users, devices, app passwords and projects
#[derive(Args, Debug)]
pub struct AuditArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Only what this user did; "(operator)" stands for commands on the server's machine, "(stranger)" for
    /// failed log-ins
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Only events about this project
    #[arg(long, value_name = "PROJECT")]
    project: Option<String>,
    /// Only events since this time, such as 2026-11-20, or 7d for the last seven days
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Maximum number of events, newest first, up to 1000
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    /// Continue after this position, as printed at the end of the previous list
    #[arg(long, value_name = "PLACE", allow_hyphen_values = true)]
    after: Option<String>,
}

impl AuditArgs {
    /// Lists one page of the audit log.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed, a limit out of bounds, and an unknown position; errors of
    /// the call.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self { server, user, project, since, limit, after } = self;
        let since = since.map(|since| time::parse(&since, Clock::system().now())).transpose()?;
        let server = server.find(context)?;
        let project = project.map(|project| server.known_project(&project)).transpose()?;
        let filters =
            [("actor", user), ("project", project), ("since", since.map(rfc3339)), ("cursor", after)];
        let given = filters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let query: String = given.map(|(name, value)| format!("&{name}={}", encoded(&value))).collect();
        let page = server.ask("GET", &format!("/api/audit?limit={limit}{query}"), None)?;
        let ListPage { items: mut events, next_cursor } =
            client::decoded::<ListPage<Described<Event>>>(&page)?;
        add_project_names(&server, &mut events)?;
        let answer = json!({ "events": events, "next": next_cursor });
        context.show(&answer, |_: Value| listed(&events, next_cursor.as_deref()))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Adds the names of their projects to `events`. Lists the projects once, and the deleted ones only if one of
/// them is missing.
fn add_project_names(server: &TeamServer, events: &mut [Described<Event>]) -> Result<()> {
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for path in ["/api/projects", "/api/projects?deleted=true"] {
        let mut ids = events.iter().filter_map(|event| event.entry.project.as_ref());
        if ids.all(|id| names.contains_key(id)) {
            break;
        }
        let projects: Vec<Project> = server.list(path)?;
        names.extend(projects.into_iter().map(|project| (project.id, project.name)));
    }
    for Described { entry, fields } in events {
        let name = entry.project.as_ref().and_then(|id| names.get(id));
        fields.insert("project_name".to_owned(), json!(name));
    }
    Ok(())
}

fn listed(events: &[Described<Event>], next: Option<&str>) -> String {
    if events.is_empty() {
        return "No events\n".to_owned();
    }
    let mut table = Table::new(["Time", "By", "From", "Event", "About"]);
    for described in events {
        let Event { time, actor, address, event, reason, settings, purged_at, result, others, .. } =
            &described.entry;
        let address = address.map_or_else(|| "-".to_owned(), |address| address.to_string());
        let subject = subject(described);
        let mut details = settings.clone();
        details.extend(reason.clone());
        details.extend(purged_at.as_ref().map(|at| format!("can be undone until {}", local(at))));
        // A run that found nothing to do has no amounts.
        details.extend(result.as_ref().map(summary).filter(|result| !result.is_empty()));
        details.extend((*others > 0).then(|| format!("and {} more", number(*others))));
        let about = if details.is_empty() { subject } else { format!("{subject} ({})", details.join(", ")) };
        table.add([local(time), actor.clone(), address, event.clone(), about]);
    }
    let more = next.map(|next| format!("\nThere may be more: --after {next}\n"));
    format!("{table}{}", more.unwrap_or_default())
}

/// Returns what an event is about, with its project.
fn subject(described: &Described<Event>) -> String {
    let Event { event, project, object, .. } = &described.entry;
    // An account belongs to the server, although the owners of `home` may read about it.
    let Some(project) = project.as_ref().filter(|_| !event.starts_with("user-")) else {
        return object.clone();
    };
    let name = described.added("project_name").unwrap_or(project);
    if project == object { name.to_owned() } else { format!("{object} in {name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(event: Value) -> Described<Event> {
        client::decoded(&event).expect("the event is valid")
    }

    #[test]
    fn events_are_listed_with_the_way_to_the_next_page() {
        let event = described(json!({
            "time": "now",
            "actor": "(operator)",
            "address": null,
            "event": "user-added",
            "project": "home",
            "object": "anna",
        }));
        let joined = described(json!({
            "time": "now",
            "actor": "anna",
            "event": "member-set",
            "project": "p2",
            "project_name": "photos",
            "object": "ben",
        }));
        let changed = described(json!({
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
        let purged = described(json!({
            "time": "earlier",
            "actor": "(server)",
            "event": "project-purged",
            "project": "p1",
            "object": "p1",
        }));
        assert_eq!(
            listed(&[event, joined, changed, purged], Some("67")),
            "Time     By          From  Event            About\n\
             now      (operator)  -     user-added       anna\n\
             now      anna        -     member-set       ben in photos\n\
             earlier  anna        ::1   project-changed  photos (quota, name, can be undone until then)\n\
             earlier  (server)    -     project-purged   p1\n\n\
             There may be more: --after 67\n"
        );
        assert_eq!(listed(&[], None), "No events\n");
    }

    #[test]
    fn a_failed_log_in_is_listed_with_its_reason() {
        let event = described(json!({
            "time": "now",
            "event": "log-in-failed",
            "reason": "wrong-password",
            "object": "anna",
        }));
        let listed = listed(&[event], None);
        assert!(listed.ends_with("  log-in-failed  anna (wrong-password)\n"), "{listed}");
    }
}
