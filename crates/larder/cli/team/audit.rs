//! `larder admin audit`: lists who changed users, devices, app passwords and projects.

use super::schedule::RunResult;
use super::team_server::{ListEntry, ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::output::{Table, number};
use crate::control::client;
use crate::time::{self, local, rfc3339};
use clap::Args;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_drive::Clock;
use larder_rest::messages::{Event, ListPage, Project};
use serde::Deserialize;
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

/// A page of the audit log.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct EventPage {
    events: Vec<EventEntry>,
    next: Option<String>,
}

/// An event, as the REST API describes one, with the name of its project.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct EventEntry {
    time: String,
    actor: String,
    address: Option<String>,
    event: String,
    /// Why a log-in has failed.
    reason: Option<String>,
    /// The id of the project that it is about.
    project: Option<String>,
    /// The name of this project; `None` if it was deleted for good.
    project_name: Option<String>,
    object: String,
    /// The names of changed settings.
    settings: Vec<String>,
    purged_at: Option<String>,
    /// What a run of a schedule did.
    result: Option<RunResult>,
    /// How many earlier events it stands for, too.
    others: u64,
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
        let page = server.ask("GET", &format!("/api/v1/audit?limit={limit}{query}"), None)?;
        let ListPage { items: mut events, next_cursor } =
            client::decoded::<ListPage<ListEntry<Event>>>(&page)?;
        add_project_names(&server, &mut events)?;
        let events: Value = events.into_iter().map(|event| event.fields).collect();
        let answer = json!({ "events": events, "next": next_cursor });
        context.show(&answer, |page: EventPage| listed(&page))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Adds the names of their projects to `events`. Lists the projects once, and the deleted ones only if one of
/// them is missing.
fn add_project_names(server: &TeamServer, events: &mut [ListEntry<Event>]) -> Result<()> {
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    for path in ["/api/projects", "/api/projects?deleted=true"] {
        let mut ids = events.iter().filter_map(|event| event.entry.project.as_ref());
        if ids.all(|id| names.contains_key(id)) {
            break;
        }
        let projects: Vec<Project> = server.list(path)?;
        names.extend(projects.into_iter().map(|project| (project.id, project.name)));
    }
    for ListEntry { entry, fields } in events {
        let name = entry.project.as_ref().and_then(|id| names.get(id));
        fields.insert("project_name".to_owned(), json!(name));
    }
    Ok(())
}

fn listed(page: &EventPage) -> String {
    if page.events.is_empty() {
        return "No events\n".to_owned();
    }
    let mut table = Table::new(["Time", "By", "From", "Event", "About"]);
    for entry in &page.events {
        let EventEntry { time, actor, address, event, reason, settings, purged_at, result, others, .. } =
            entry;
        let address = address.clone().unwrap_or_else(|| "-".to_owned());
        let subject = subject(entry);
        let mut details = settings.clone();
        details.extend(reason.clone());
        details.extend(purged_at.as_ref().map(|at| format!("can be undone until {}", local(at))));
        // A run that found nothing to do has no amounts.
        details.extend(result.as_ref().map(ToString::to_string).filter(|result| !result.is_empty()));
        details.extend((*others > 0).then(|| format!("and {} more", number(*others))));
        let about = if details.is_empty() { subject } else { format!("{subject} ({})", details.join(", ")) };
        table.add([local(time), actor.clone(), address, event.clone(), about]);
    }
    let more = page.next.as_ref().map(|next| format!("\nThere may be more: --after {next}\n"));
    format!("{table}{}", more.unwrap_or_default())
}

/// Returns what an event is about, with its project.
fn subject(entry: &EventEntry) -> String {
    let EventEntry { event, project, project_name, object, .. } = entry;
    // An account belongs to the server, although the owners of `home` may read about it.
    let Some(project) = project.as_ref().filter(|_| !event.starts_with("user-")) else {
        return object.clone();
    };
    let name = project_name.as_ref().unwrap_or(project);
    if project == object { name.clone() } else { format!("{object} in {name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_listed_with_the_way_to_the_next_page() {
        let event = EventEntry {
            time: "now".into(),
            actor: "(operator)".into(),
            address: None,
            event: "user-added".into(),
            project: Some("home".into()),
            object: "anna".into(),
            ..EventEntry::default()
        };
        let joined = EventEntry {
            time: "now".into(),
            actor: "anna".into(),
            event: "member-set".into(),
            project: Some("p2".into()),
            project_name: Some("photos".into()),
            object: "ben".into(),
            ..EventEntry::default()
        };
        let changed = EventEntry {
            time: "earlier".into(),
            actor: "anna".into(),
            address: Some("::1".into()),
            event: "project-changed".into(),
            project: Some("p2".into()),
            project_name: Some("photos".into()),
            object: "p2".into(),
            settings: vec!["quota".into(), "name".into()],
            purged_at: Some("then".into()),
            ..EventEntry::default()
        };
        let purged = EventEntry {
            time: "earlier".into(),
            actor: "(server)".into(),
            event: "project-purged".into(),
            project: Some("p1".into()),
            object: "p1".into(),
            ..EventEntry::default()
        };
        let page = EventPage { events: vec![event, joined, changed, purged], next: Some("67".into()) };
        assert_eq!(
            listed(&page),
            "Time     By          From  Event            About\n\
             now      (operator)  -     user-added       anna\n\
             now      anna        -     member-set       ben in photos\n\
             earlier  anna        ::1   project-changed  photos (quota, name, can be undone until then)\n\
             earlier  (server)    -     project-purged   p1\n\n\
             There may be more: --after 67\n"
        );
        assert_eq!(listed(&EventPage::default()), "No events\n");
    }

    #[test]
    fn a_failed_log_in_is_listed_with_its_reason() {
        let event = EventEntry {
            time: "now".into(),
            event: "log-in-failed".into(),
            reason: Some("wrong-password".into()),
            object: "anna".into(),
            ..EventEntry::default()
        };
        let listed = listed(&EventPage { events: vec![event], next: None });
        assert!(listed.ends_with("  log-in-failed  anna (wrong-password)\n"), "{listed}");
    }
}
