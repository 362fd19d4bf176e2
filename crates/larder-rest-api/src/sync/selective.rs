//! Selective sync, presented as a list of folders. The list is stored as the device's rules, the
//! same ones that `larder rules` shows.

use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_api_common::rules::{self, RuleAuthor};
use larder_core::{DrivePath, Result};
use larder_device_proto::{RulesRecord, WireRulesUpdate};
use larder_policy::selective_sync::{Rule, Rules, SyncFolder, with_folders};
use larder_services::{HOME, ProjectAction, ProjectHandle, Token, retry};
use larder_store::catalog::MAX_RECORD_BYTES;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum body size in bytes: as many folders as a device's rules can hold, with room for escapes.
pub(crate) const BODY_BYTES: usize = 2 * MAX_RECORD_BYTES;
/// Memory needed for the body's text and parsed values, in bytes.
pub(crate) const MEMORY_BYTES: usize = 4 * BODY_BYTES;

/// The folders that a device shows or hides. They replace the previous selection.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewSelection {
    /// The device's name or ID, or `current` for the device that sends the request.
    device_id: String,
    /// The ID or name of the project. Defaults to `home`.
    project: Option<String>,
    /// The folders. If one is inside another, the inner folder's setting applies to it. Anything
    /// that is not listed is hidden, unless the list is empty or enables `/`.
    folders: Vec<SelectedFolder>,
}

/// A folder that a device shows or hides.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SelectedFolder {
    /// The path in the project, or `/` for the whole project.
    path: String,
    /// False for a folder that the device hides and never fetches.
    #[serde(alias = "is_enabled")]
    enabled: bool,
    /// False if the setting only applies to the folder and the files directly in it.
    #[serde(default = "included")]
    include_subfolders: bool,
}

/// A device's selective sync settings.
#[derive(Serialize, ToSchema)]
pub(crate) struct Selection {
    /// The ID of the device.
    device_id: String,
    /// The folders that have a setting. All other folders are hidden, unless the list is empty.
    folders: Vec<SelectedFolder>,
    /// The number of entries in `folders`.
    folders_configured: usize,
    /// The device's other rules, such as `pin Photos` or `exclude *.iso`. They are applied after
    /// the folders, and are preserved when the folders are replaced.
    other_rules: Vec<String>,
    /// Pin rules that this request removed, because it hides their paths.
    removed_rules: Vec<String>,
}

fn included() -> bool {
    true
}

/// Returns a device's selective sync settings.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let project = call.query()?.non_empty("project")?;
    let (device, handle) = device_and_project(call, call.param("id"), project.as_deref())?;
    let record = rules::read(&handle.drive, &device.id)?;
    Ok(Reply::ok(&describe(&device, &record, &[])?))
}

/// Replaces the folders that a device shows or hides.
pub(crate) fn configure(call: &ApiCall) -> HandlerResult {
    let NewSelection {
        device_id,
        project,
        folders,
    } = call.json()?;
    let mut folders = folders
        .into_iter()
        .map(SelectedFolder::parse)
        .collect::<Result<Vec<_>, Failure>>()?;
    // A selection hides the folders that it does not list, which takes a rule for the root.
    let has_root = folders.contains(&shown_root()) || folders.contains(&hidden_root());
    if !folders.is_empty() && !has_root {
        folders.insert(0, hidden_root());
    }

    let (device, handle) = device_and_project(call, &device_id, project.as_deref())?;
    let caller = call.require_caller()?;
    let author = RuleAuthor {
        user: &caller.user,
        device: caller.token().map_or("", |token| &token.name),
    };

    let (record, removed) = retry(|| {
        let record = rules::read(&handle.drive, &device.id)?;
        let change = with_folders(&record.text, &folders)?;
        if change.text == record.text {
            return Ok((record, change.removed_pins));
        }
        let update = WireRulesUpdate {
            text: change.text,
            version: record.version,
        };
        let record = rules::set(&handle.drive, &device, update, &author)?;
        Ok((record, change.removed_pins))
    })?;
    Ok(Reply::ok(&describe(&device, &record, &removed)?))
}

/// Returns a device that the caller may manage, and the project that the rules apply to. Members
/// may set their devices' rules regardless of their role.
pub(super) fn device_and_project(
    call: &ApiCall,
    id: &str,
    project: Option<&str>,
) -> Result<(Token, ProjectHandle), Failure> {
    let caller = call.require_caller()?;
    let device = call.services.tokens().matching(caller, id)?;
    let handle = call.services.access().open_project(
        caller,
        project.unwrap_or(HOME),
        ProjectAction::Read,
    )?;
    Ok((device, handle))
}

/// Returns the setting that shows the whole project.
fn shown_root() -> SyncFolder {
    SyncFolder {
        path: DrivePath::default(),
        is_shown: true,
        include_subfolders: true,
    }
}

/// Returns the setting that hides the whole project.
fn hidden_root() -> SyncFolder {
    SyncFolder {
        is_shown: false,
        ..shown_root()
    }
}

fn describe(device: &Token, record: &RulesRecord, removed: &[Rule]) -> Result<Selection> {
    let mut list = Rules::parse_stored(&record.text)?.folders()?;

    // The defaults differ: a folder without a rule is shown, but a folder that a selection omits is
    // hidden. So drop a rule that hides the root, or list the root as shown if it has no rule. An
    // empty selection shows everything, so a hidden root stays if it is the only entry.
    let has_root = list
        .folders
        .iter()
        .any(|folder| folder.path.names().is_empty());
    if list.folders.len() > 1 && list.folders.contains(&hidden_root()) {
        list.folders.retain(|folder| *folder != hidden_root());
    } else if !list.folders.is_empty() && !has_root {
        list.folders.insert(0, shown_root());
    }
    let texts = |rules: &[Rule]| rules.iter().map(Rule::to_string).collect();
    Ok(Selection {
        device_id: device.id.clone(),
        folders_configured: list.folders.len(),
        folders: list.folders.into_iter().map(SelectedFolder::from).collect(),
        other_rules: texts(&list.other_rules),
        removed_rules: texts(removed),
    })
}

impl SelectedFolder {
    fn parse(self) -> Result<SyncFolder, Failure> {
        let Self {
            path,
            enabled: is_shown,
            include_subfolders,
        } = self;
        let path = DrivePath::from_text(&path).map_err(|error| Failure::invalid("path", error))?;
        Ok(SyncFolder {
            path,
            is_shown,
            include_subfolders,
        })
    }
}

impl From<SyncFolder> for SelectedFolder {
    fn from(folder: SyncFolder) -> Self {
        let SyncFolder {
            path,
            is_shown: enabled,
            include_subfolders,
        } = folder;
        Self {
            path: format!("/{}", path.to_text()),
            enabled,
            include_subfolders,
        }
    }
}
