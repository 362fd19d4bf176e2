//! Finds the devices of a user whose rules always keep a file. This is what the rules say: a device may not
//! have fetched the file yet. Many or costly rules must not make a list slow, so the work has limits.

use larder_core::{DrivePath, NodeKind, Result};
use larder_drive::Drive;
use larder_messages::PinningDevice;
use larder_policy::rules::{Placement, Rules};
use larder_protocol::RulesRecord;
use larder_store::catalog::{RECORD_MAX_BYTES, RawTable};
use larder_team::{Caller, Team};
use std::cell::Cell;

/// The most tokens that a user has.
const TOKENS_MAX: usize = 256;
/// The most text of rules that is parsed for an answer, in bytes: as much as one device can have.
const TEXT_MAX_BYTES: usize = RECORD_MAX_BYTES;
/// The most comparisons of names for an answer. They take about 0.1 s.
const COMPARISONS_MAX: usize = 5_000_000;

/// The devices of a user that pin something in a project.
#[derive(Default)]
pub(super) struct DevicePins {
    devices: Vec<(PinningDevice, Rules)>,
    comparisons: Cell<usize>,
}

impl DevicePins {
    /// Reads the rules that the devices of the caller's user have in the project of `drive`. Credentials for
    /// one project learn no names of devices.
    pub(super) fn read(team: &Team, drive: &Drive, caller: &Caller) -> Result<Self> {
        let mut pins = Self::default();
        if caller.must_open_all_projects().is_err() {
            return Ok(pins);
        }
        let mut text_bytes = 0;
        for device in team.tokens().devices(Some(&caller.user), None, TOKENS_MAX)?.items {
            let record = drive.catalog().record(RawTable::Rules, device.id.as_bytes())?;
            let text = RulesRecord::decode(record.as_deref())?.text;
            text_bytes += text.len();
            if text_bytes > TEXT_MAX_BYTES {
                break;
            }
            // Rules of a later release pin nothing that this one could name.
            let rules = Rules::parse_stored(&text).unwrap_or_default();
            if rules.may_pin_below(&DrivePath::default()) {
                pins.devices.push((PinningDevice { id: device.id, name: device.name }, rules));
            }
        }
        pins.devices.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        Ok(pins)
    }

    /// Returns the devices that pin `path`, by name.
    pub(super) fn of_path(&self, path: &DrivePath, kind: NodeKind) -> Vec<PinningDevice> {
        let pins = |rules: &Rules| {
            self.comparisons.set(self.comparisons.get().saturating_add(rules.cost() * path.names().len()));
            self.comparisons.get() <= COMPARISONS_MAX
                && rules.placement(path, kind).placement == Placement::Pinned
        };
        self.devices.iter().filter(|(_, rules)| pins(rules)).map(|(device, _)| device.clone()).collect()
    }
}
