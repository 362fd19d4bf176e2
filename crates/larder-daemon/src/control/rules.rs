//! Implements `rules`, `pin`, `exclude` and their opposites, which show and change a device's
//! selective sync rules. The rules are stored on the server, so a device sends its changes there.

use super::fetches::not_remote_error;
use crate::drive::projects::OpenProject;
use larder_api_common::rules::{self, RuleAuthor};
use larder_core::{DrivePath, Error, ErrorKind, NodeKind, Result, Timestamp};
use larder_device::session::RemoteSession;
use larder_device_proto::{RulesRecord, WireRulesUpdate};
use larder_drive::{Drive, Placements, unmoved_rules};
use larder_policy::selective_sync::{Placement, Rule, Rules, RulesChange};
use larder_services::Caller;
use larder_services::{Services, Token};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// Maximum number of attempts to update rules that are being modified concurrently.
const MAX_ATTEMPTS: usize = 8;
/// The author recorded for changes made on the server itself.
const OPERATOR: &str = "the server's operator";

/// A device's selective sync rules.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RulesResponse {
    /// Increases with every change. 0 if no rules have ever been set.
    pub version: u64,
    /// The rules, without comments.
    pub rules: Vec<String>,
    /// The rules' source text, exactly as written.
    pub text: String,
    /// The user who last changed the rules. Empty if no rules have ever been set.
    pub by: String,
    /// The device on which the rules were last changed. Empty if they were changed on the server.
    pub on: String,
    /// When the rules were last changed.
    pub changed: Option<String>,
    /// After pinning a file or folder, the number of bytes that still need to be fetched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
    /// The rules whose path does not exist. Patterns with wildcards are not checked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<String>,
    /// The rules that have moved, as they were written, if that still restricts synced and
    /// published folders.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub original_rules: Vec<String>,
}

/// Reads and updates one device's rules, wherever they are stored.
pub struct RulesEditor<'a> {
    drive: &'a Drive,
    location: RulesLocation<'a>,
}

/// Where the rules of a device are stored.
enum RulesLocation<'a> {
    /// In this drive, for the device with this token.
    Local(Box<Token>),
    /// On this mirror's server.
    Remote {
        session: &'a RemoteSession,
        /// The device's ID, if the rules belong to another device.
        other_device: Option<&'a str>,
    },
}

impl<'a> RulesEditor<'a> {
    /// Opens the rules of `device`, or of this device if it is `None`. A device is identified by
    /// its ID or, on the server itself, also by its name.
    ///
    /// # Errors
    /// `NotFound` if the device does not exist. `Invalid` if no device is given and the drive is
    /// not a mirror.
    pub fn open(project: &'a OpenProject<'_>, device: Option<&'a str>) -> Result<Self> {
        let location = match (project.remote_session(), device) {
            (Some(session), other_device) => RulesLocation::Remote {
                session,
                other_device,
            },
            (None, Some(device)) => {
                RulesLocation::Local(Box::new(find_device(&*project.opened.services()?, device)?))
            }
            (None, None) => {
                return Err(Error::invalid(
                    "no device given: choose one from `larder access list` with --device ID",
                ));
            }
        };
        Ok(Self {
            drive: &project.drive,
            location,
        })
    }

    fn read(&self) -> Result<RulesRecord> {
        match &self.location {
            RulesLocation::Local(device) => rules::read(self.drive, &device.id),
            RulesLocation::Remote {
                session,
                other_device,
            } => session.origin().rules(*other_device),
        }
    }

    fn write(&self, expected_version: u64, text: String) -> Result<RulesRecord> {
        match &self.location {
            RulesLocation::Local(device) => {
                let update = WireRulesUpdate {
                    text,
                    version: expected_version,
                };
                rules::set(
                    self.drive,
                    device,
                    update,
                    &RuleAuthor {
                        user: OPERATOR,
                        device: "",
                    },
                )
            }
            RulesLocation::Remote {
                session,
                other_device: None,
            } => session.set_rules(self.drive, expected_version, &text),
            RulesLocation::Remote {
                session,
                other_device,
            } => session
                .origin()
                .set_rules(*other_device, expected_version, &text),
        }
    }

    /// Returns the rules in effect here, if the rules being edited are this device's own.
    fn own_placements(&self) -> Option<&Placements> {
        match self.location {
            RulesLocation::Remote {
                other_device: None, ..
            } => self.drive.placements().map(|placements| &**placements),
            _ => None,
        }
    }

    /// Returns the rules. This device's own rules are also available offline.
    pub fn current(&self) -> Result<RulesResponse> {
        if let Some(placements) = self.own_placements() {
            let rules = placements.current();
            return Ok(to_response(&rules.record, &rules.text));
        }
        let record = self.read()?;
        Ok(to_response(&record, &record.text))
    }

    /// Updates the rules on the server.
    ///
    /// # Errors
    /// - `Invalid` if the text is not a valid rule. The message marks the mistake.
    /// - `NotFound` if the rule does not exist.
    /// - `Unavailable` if the server is unreachable. Rules cannot be edited offline, because the
    ///   server stores them and others may change them concurrently.
    pub fn change(&self, change: &RulesChange) -> Result<RulesResponse> {
        for _ in 1..MAX_ATTEMPTS {
            match self.try_change(change) {
                // Someone else changed the rules since they were read, so try again.
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    let message =
                        "cannot reach the server, which stores the rules: nothing was changed";
                    return Err(Error::unavailable(message).with_source(error));
                }
                result => return result,
            }
        }
        // The last attempt returns a conflict to the caller.
        self.try_change(change)
    }

    /// Removes the rules that give `placement` to `path` or to a path below it. Patterns stay.
    fn remove_below(&self, path: &DrivePath, placement: Placement) -> Result<RulesResponse> {
        let mut response = self.current()?;
        let mut removed = HashSet::new();
        for rule in Rules::parse_stored(&response.text)?.rules() {
            if !applies_below(rule, path, placement) {
                continue;
            }

            // Removing a rule also removes its duplicates.
            let is_new = removed.insert(rule.to_string());
            if is_new {
                response = self.change(&RulesChange::Remove(rule.to_string()))?;
            }
        }
        Ok(response)
    }

    fn try_change(&self, change: &RulesChange) -> Result<RulesResponse> {
        let record = self.read()?;
        let text = match self.own_placements() {
            Some(placements) => placements.edit(&record, change)?,
            None => change.apply(&record.text)?,
        };
        if text == record.text {
            return Ok(to_response(&record, &text));
        }

        let record = self.write(record.version, text)?;
        match self.own_placements() {
            Some(_) => self.current(),
            None => Ok(to_response(&record, &record.text)),
        }
    }
}

/// Hides a file or folder on this device, and frees its cached content. Unsent content stays.
///
/// # Errors
/// `NotFound` if the path does not exist, and errors from [`RulesEditor::change`].
pub fn exclude(project: &OpenProject<'_>, path: &DrivePath) -> Result<RulesResponse> {
    let session = require_session(project, path)?;
    session.find_unfiltered(path)?;
    let rule = Rule::for_path(path, Placement::Excluded)?;
    let response = RulesEditor::open(project, None)?.change(&RulesChange::Add(rule.to_string()))?;

    // The rule is in effect either way, and the content is evicted when the cache needs the space.
    if let Some(device) = project.opened.device()
        && let Err(error) = device.free(session, path)
    {
        tracing::warn!(%error, %path, "cannot free an excluded path");
    }
    Ok(response)
}

/// Shows an excluded file or folder on this device again. Removes the rules that exclude this path
/// or a path below it, and overrides any broader rule that still hides it.
///
/// # Errors
/// `NotFound` if the path does not exist, and errors from [`RulesEditor::change`].
pub fn include(project: &OpenProject<'_>, path: &DrivePath) -> Result<RulesResponse> {
    let node = require_session(project, path)?.find_unfiltered(path)?;
    let on_demand = Rule::for_path(path, Placement::OnDemand)?;
    let editor = RulesEditor::open(project, None)?;

    let response = editor.remove_below(path, Placement::Excluded)?;
    let decision = Rules::parse_stored(&response.text)?.placement(path, node.kind);
    if decision.placement == Placement::Excluded {
        return editor.change(&RulesChange::Add(on_demand.to_string()));
    }
    Ok(response)
}

/// Removes the rules that pin `path` or a path below it.
///
/// # Errors
/// `NotFound` if the path does not exist, or if a pattern or a folder above it would keep it pinned.
/// Errors from [`RulesEditor::change`].
pub fn unpin(project: &OpenProject<'_>, path: &DrivePath) -> Result<RulesResponse> {
    let node = project.drive.resolve(path)?;
    let editor = RulesEditor::open(project, None)?;

    let mut remaining = Rules::parse_stored(&editor.current()?.text)?
        .rules()
        .to_vec();
    remaining.retain(|rule| !applies_below(rule, path, Placement::Pinned));
    let remaining = Rules::new(remaining)?;
    let decision = remaining.placement(path, node.kind);
    if let (Placement::Pinned, Some(index)) = (decision.placement, decision.rule) {
        let message = format!(
            "{path} is pinned by the rule `{}`",
            remaining.rules()[index]
        );
        let hint = "unpin the folder that this rule names, or run `larder rules remove`";
        return Err(Error::not_found(message).with_hint(hint));
    }

    editor.remove_below(path, Placement::Pinned)
}

/// Returns true if `rule` gives `placement` to `path` or to a path below it, and is not a pattern.
fn applies_below(rule: &Rule, path: &DrivePath, placement: Placement) -> bool {
    rule.placement == placement && rule.path().is_some_and(|other| path.contains(&other))
}

/// Returns the `rules` whose path is known not to exist in the mirrored project. Returns none on a
/// server, where a device's rules are not about one project.
pub fn find_unmatched(project: &OpenProject<'_>, rules: &[String]) -> Vec<String> {
    let Some(session) = project.remote_session() else {
        return Vec::new();
    };
    // Listing the rules must not wait for a server that is gone.
    if session.connection_failure().is_some() {
        return Vec::new();
    }

    let mut unmatched = Vec::new();
    for text in rules {
        let Some(path) = text.parse::<Rule>().ok().and_then(|rule| rule.path()) else {
            continue;
        };
        match session.find_unfiltered(&path).map_err(|error| error.kind()) {
            Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => unmatched.push(text.clone()),
            Err(_) => break,
            Ok(_) => {}
        }
    }
    unmatched
}

fn require_session<'a>(
    project: &'a OpenProject<'_>,
    path: &DrivePath,
) -> Result<&'a RemoteSession> {
    let session = project.remote_session();
    session.ok_or_else(|| not_remote_error(&path.to_string()))
}

/// Finds a device by its ID or, failing that, by its name.
fn find_device(services: &Services, device: &str) -> Result<Token> {
    match services.tokens().find(&Caller::operator(""), device) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut matches = services.tokens().devices_named(device)?;
            if matches.len() > 1 {
                return Err(Error::invalid(format!(
                    "{} devices are named {device}: use an ID instead",
                    matches.len()
                )));
            }
            matches.pop().ok_or(error)
        }
        found => found.map(|versioned| versioned.record),
    }
}

/// Returns the value of [`RulesResponse::original_rules`].
fn original_rules(record: &RulesRecord) -> Vec<String> {
    let unmoved = Rules::parse_stored(&unmoved_rules(record)).unwrap_or_default();
    let mut originals = Vec::new();
    for (index, line) in record.text.lines().enumerate() {
        if let Some(anchor) = record.anchors.get(&index)
            && (anchor.original.is_some() || anchor.has_passed_exclusion)
            && let Ok(rule) = line.trim().parse::<Rule>()
            && let Some(path) = rule.path()
        {
            let was_hidden = !unmoved.placement(&path, NodeKind::Folder).is_shown();
            if was_hidden || rule.placement == Placement::Excluded {
                originals.push(anchor.original.clone().unwrap_or_else(|| rule.to_string()));
            }
        }
    }
    originals
}

/// Describes `record`, whose rules have the paths in `text` on this machine.
fn to_response(record: &RulesRecord, text: &str) -> RulesResponse {
    let is_rule = |line: &&str| !line.is_empty() && !line.starts_with('#');
    RulesResponse {
        version: record.version,
        rules: text
            .lines()
            .map(str::trim)
            .filter(is_rule)
            .map(str::to_owned)
            .collect(),
        text: text.to_owned(),
        by: record.by.clone(),
        on: record.on.clone(),
        changed: record
            .changed
            .parse()
            .ok()
            .map(|ns| larder_system::time::rfc3339(Timestamp(ns))),
        missing_bytes: None,
        unmatched: Vec::new(),
        original_rules: original_rules(record),
    }
}
