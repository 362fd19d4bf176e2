//! The limits, network mode and pauses of a mount of all projects, which its projects inherit.
//!
//! The settings are stored in the folder that contains the projects' data directories. Each project
//! stores a copy of the settings that it last received. A project whose copy differs when it is
//! mounted is new or has missed a change, and inherits the settings. Otherwise it keeps what the
//! user has since set for it alone.
//!
//! See `docs/decisions/0261-one-mount-per-project.md`.

use larder_client::save_json;
use larder_core::{Error, Result};
use larder_drive::Drive;
use larder_drive::fetch::FetchCommand;
use larder_policy::{NetworkMode, TransferScope};
use larder_server::bandwidth::limit_table::{LimitTexts, LimitUpdate, RateLimits};
use larder_server::bandwidth::limiter::Limiter;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::Path;

/// The name of the file with the settings, and of each project's copy.
const SETTINGS_FILE: &str = "shared-settings.json";

/// The settings of a mount of all projects. `None` means that the user has never changed the
/// setting for the whole mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedSettings {
    limits: LimitTexts,
    network_mode: Option<NetworkMode>,
    down_paused: Option<bool>,
    up_paused: Option<bool>,
}

impl SharedSettings {
    /// Changes the settings that are stored in `folder`, and returns the result.
    ///
    /// # Errors
    /// Errors from `change`; `Corrupt` if the file cannot be parsed; I/O errors.
    pub fn update(folder: &Path, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<Self> {
        // Without the lock, one of two concurrent commands could be lost.
        let io_error = |e| Error::io(folder.display().to_string(), e);
        let locked_folder = File::open(folder).map_err(io_error)?;
        locked_folder.lock().map_err(io_error)?;

        let mut settings = Self::load(folder)?;
        change(&mut settings)?;
        settings.save(folder)?;
        Ok(settings)
    }

    /// Applies the arguments of `larder limit`.
    ///
    /// # Errors
    /// `Invalid` for a malformed limit.
    pub fn set_limits(
        &mut self,
        limits: &LimitTexts,
        network_mode: Option<NetworkMode>,
    ) -> Result<()> {
        self.limits = RateLimits::parse(limits)?
            .or(RateLimits::parse(&self.limits)?)
            .to_texts();
        self.network_mode = network_mode.or(self.network_mode);
        Ok(())
    }

    /// Pauses or resumes the directions that `scope` covers.
    pub fn set_paused<T>(&mut self, scope: &TransferScope<T>, is_paused: bool) {
        if matches!(scope, TransferScope::All | TransferScope::Down) {
            self.down_paused = Some(is_paused);
        }
        if matches!(scope, TransferScope::All | TransferScope::Up) {
            self.up_paused = Some(is_paused);
        }
    }

    /// Saves the settings in `dir`. In a project's data directory, this records that the project
    /// has them.
    pub fn save(&self, dir: &Path) -> Result<()> {
        save_json(&Disk::new(dir.to_owned(), None), SETTINGS_FILE, self)
    }

    fn load(dir: &Path) -> Result<Self> {
        let path = dir.join(SETTINGS_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| Error::corrupt(path.display().to_string()).with_source(e)),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(Error::io(path.display().to_string(), e)),
        }
    }

    /// Returns the settings that the project in the data directory `data` has not received yet, if
    /// any.
    fn pending(data: &Path) -> Result<Option<Self>> {
        let Some(folder) = data.parent() else {
            return Ok(None);
        };
        let shared = Self::load(folder)?;
        Ok((shared != Self::load(data)?).then_some(shared))
    }

    /// Applies the settings to the project in the data directory `data`, unless it already has
    /// them. The caller must then apply the limiter's network mode.
    pub(super) fn inherit(data: &Path, drive: &Drive, limiter: &Limiter) -> Result<()> {
        let (Some(shared), Some(fetcher)) = (Self::pending(data)?, drive.fetcher()) else {
            return Ok(());
        };

        let limits = RateLimits::parse(&shared.limits)?;
        let update = LimitUpdate {
            account: None,
            limits,
            network_mode: shared.network_mode,
        };
        let audit_ops = Vec::new();
        limiter.change(drive, update, audit_ops)?;

        for (scope, is_paused) in [
            (TransferScope::Down, shared.down_paused),
            (TransferScope::Up, shared.up_paused),
        ] {
            let command = match is_paused {
                Some(true) => FetchCommand::Pause,
                Some(false) => FetchCommand::Resume,
                None => continue,
            };
            fetcher.command(command, scope)?;
        }
        shared.save(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_accumulate_and_each_project_inherits_them_once() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let data = folder.path().join("photos");
        std::fs::create_dir(&data).expect("the folder is created");
        let pending = || SharedSettings::pending(&data).expect("the settings are readable");
        assert_eq!(pending(), None);

        let limit = |limits: LimitTexts, mode| {
            SharedSettings::update(folder.path(), |settings| settings.set_limits(&limits, mode))
        };
        let up = |rate: &str| LimitTexts {
            up: Some(rate.to_owned()),
            ..LimitTexts::default()
        };
        let window = Some("mon-fri 08:00-18:00".to_owned());
        let office_hours = LimitTexts { window, ..up("0") };
        limit(office_hours.clone(), None).expect("the limit is valid");
        let mut shared =
            limit(LimitTexts::default(), Some(NetworkMode::Metered)).expect("the mode is saved");
        limit(up("fast"), Some(NetworkMode::Online)).expect_err("the limit is malformed");
        assert_eq!(pending().as_ref(), Some(&shared));
        assert_eq!(shared.network_mode, Some(NetworkMode::Metered));
        let parse = |limits| RateLimits::parse(limits).expect("the limits are valid");
        assert_eq!(parse(&shared.limits), parse(&office_hours));

        shared.save(&data).expect("the copy is saved");
        assert_eq!(pending(), None);
        limit(up("off"), None).expect("the limit is valid");
        assert!(pending().is_some(), "the project has missed a change");

        shared.set_paused(&TransferScope::<()>::All, true);
        shared.set_paused(&TransferScope::<()>::Down, false);
        assert_eq!(
            [shared.down_paused, shared.up_paused],
            [Some(false), Some(true)]
        );
    }
}
