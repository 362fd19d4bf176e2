//! Selective sync as a list of folders. They are rules of a device, the same ones that `larder admin rules`
//! shows.

use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use larder_api::Failure;
use larder_api::rules::{self, RuleAuthor};
use larder_core::{DrivePath, Result};
use larder_policy::rules::{Rule, Rules, SyncFolder, with_folders};
use larder_protocol::{RulesRecord, WireRulesUpdate};
use larder_store::catalog::RECORD_MAX_BYTES;
use larder_team::{HOME, ProjectAction, ProjectHandle, Token, retry};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The longest body, in bytes: as many folders as the rules of a device can have, with room for escapes.
pub(crate) const BODY_BYTES: usize = 2 * RECORD_MAX_BYTES;
/// Memory for the text of the body and for its values, in bytes.
pub(crate) const MEMORY_BYTES: usize = 4 * BODY_BYTES;

/// The folders that a device shows or hides. They replace all that were set before.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewSelection {
    /// The device: its name, its id, or `current` for the one that sends this.
    device_id: String,
    /// The id or the name of the project; `home` without it.
    project: Option<String>,
    /// For a folder and one within it, the latter applies there.
    folders: Vec<SelectedFolder>,
}

/// A folder that a device shows or hides.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SelectedFolder {
    /// The path in the project; an empty text for the whole project.
    path: String,
    /// False for a folder that the device hides and never fetches.
    enabled: bool,
    /// False if this applies only to the folder and the files directly in it.
    #[serde(default = "included")]
    include_subfolders: bool,
}

/// The selective sync of a device.
#[derive(Serialize, ToSchema)]
pub(crate) struct Selection {
    /// The id of the device.
    device_id: String,
    /// The folders for which this was set. All others are shown.
    folders: Vec<SelectedFolder>,
    /// The number of these folders.
    folders_configured: usize,
    /// Other rules of the device, such as `pin Photos` or `exclude *.iso`. They apply after the folders, and
    /// stay when these are set.
    other_rules: Vec<String>,
    /// Pins that this request has removed, because it hides their paths.
    removed_rules: Vec<String>,
}

fn included() -> bool {
    true
}

/// Returns the selective sync of a device.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let project = call.query()?.filled("project")?;
    let (device, entered) = device_in(call, call.param("id"), project.as_deref())?;
    let ruled = rules::read(&entered.drive, &device.id)?;
    Ok(Reply::ok(&shown(&device, &ruled, &[])?))
}

/// Replaces the folders that a device shows or hides.
pub(crate) fn configure(call: &ApiCall) -> Outcome {
    let NewSelection { device_id, project, folders } = call.json()?;
    let folders = folders.into_iter().map(SelectedFolder::parsed).collect::<Result<Vec<_>, Failure>>()?;
    let (device, entered) = device_in(call, &device_id, project.as_deref())?;
    let by = call.by()?;
    let writer = RuleAuthor { user: &by.user, on: by.token().map_or("", |own| &own.name) };
    let (ruled, removed) = retry(|| {
        let ruled = rules::read(&entered.drive, &device.id)?;
        let change = with_folders(&ruled.text, &folders)?;
        if change.text == ruled.text {
            return Ok((ruled, change.removed));
        }
        let update = WireRulesUpdate { text: change.text, version: ruled.version };
        Ok((rules::set(&entered.drive, &device, update, &writer)?, change.removed))
    })?;
    Ok(Reply::ok(&shown(&device, &ruled, &removed)?))
}

/// Returns a device that the caller may manage, and the project whose rules are meant. Members may set the
/// rules of their devices, whatever their role.
pub(super) fn device_in(
    call: &ApiCall,
    id: &str,
    project: Option<&str>,
) -> Result<(Token, ProjectHandle), Failure> {
    let by = call.by()?;
    let device = call.team.tokens().device_named(by, id)?;
    let entered = call.team.access().enter(by, project.unwrap_or(HOME), ProjectAction::Read)?;
    Ok((device, entered))
}

fn shown(device: &Token, ruled: &RulesRecord, removed: &[Rule]) -> Result<Selection> {
    let list = Rules::parse_stored(&ruled.text)?.folders()?;
    let texts = |rules: &[Rule]| rules.iter().map(Rule::to_string).collect();
    Ok(Selection {
        device_id: device.id.clone(),
        folders_configured: list.folders.len(),
        folders: list.folders.into_iter().map(SelectedFolder::from).collect(),
        other_rules: texts(&list.others),
        removed_rules: texts(removed),
    })
}

impl SelectedFolder {
    fn parsed(self) -> Result<SyncFolder, Failure> {
        let Self { path, enabled: is_shown, include_subfolders } = self;
        let path = DrivePath::from_text(&path).map_err(|error| Failure::invalid("path", error))?;
        Ok(SyncFolder { path, is_shown, include_subfolders })
    }
}

impl From<SyncFolder> for SelectedFolder {
    fn from(folder: SyncFolder) -> Self {
        let SyncFolder { path, is_shown: enabled, include_subfolders } = folder;
        Self { path: path.to_text(), enabled, include_subfolders }
    }
}
