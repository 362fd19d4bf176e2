//! Finds which of a user's devices pin a file. This only reflects the rules, so a device may not
//! have fetched the file yet.
//!
//! The work is bounded, so that many or expensive rules cannot slow down a listing.

use larder_core::{DrivePath, NodeKind, Result};
use larder_device_proto::RulesRecord;
use larder_drive::Drive;
use larder_policy::selective_sync::{Placement, Rules};
use larder_rest_proto::PinningDevice;
use larder_services::{Caller, Services};
use larder_store::catalog::{MAX_RECORD_BYTES, RawTable};
use std::cell::Cell;

/// Maximum number of tokens to read. A user cannot have more than this.
const MAX_TOKENS: usize = 256;
/// Maximum amount of rule text parsed per response, in bytes. This is as much as one device can
/// have.
const MAX_RULE_TEXT_BYTES: usize = MAX_RECORD_BYTES;
/// Maximum number of name comparisons per response. That many take about 0.1 s.
const MAX_COMPARISONS: usize = 5_000_000;

/// The devices of one user that pin anything in a project.
#[derive(Default)]
pub(super) struct DevicePins {
    devices: Vec<(PinningDevice, Rules)>,
    comparisons: Cell<usize>,
}

impl DevicePins {
    /// Reads the rules that the calling user's devices have for the project of `drive`. Returns no
    /// devices for credentials that are limited to one project, which must not learn device names.
    pub(super) fn read(services: &Services, drive: &Drive, caller: &Caller) -> Result<Self> {
        let mut pins = Self::default();
        if caller.require_all_projects().is_err() {
            return Ok(pins);
        }

        let mut text_bytes = 0;
        for device in services
            .tokens()
            .devices(Some(&caller.user), None, MAX_TOKENS)?
            .items
        {
            let record = drive
                .catalog()
                .record(RawTable::Rules, device.id.as_bytes())?;
            let text = RulesRecord::decode(record.as_deref())?.text;
            text_bytes += text.len();
            if text_bytes > MAX_RULE_TEXT_BYTES {
                break;
            }

            // Rules written by a newer release may not parse, and are treated as pinning nothing.
            let rules = Rules::parse_stored(&text).unwrap_or_default();
            if rules.may_pin_below(&DrivePath::default()) {
                let device = PinningDevice {
                    id: device.id,
                    name: device.name,
                };
                pins.devices.push((device, rules));
            }
        }

        pins.devices
            .sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        Ok(pins)
    }

    /// Returns the devices that pin `path`, sorted by name.
    pub(super) fn devices_pinning(&self, path: &DrivePath, kind: NodeKind) -> Vec<PinningDevice> {
        let mut pinning = Vec::new();
        for (device, rules) in &self.devices {
            let cost = rules.cost() * path.names().len();
            let comparisons = self.comparisons.get().saturating_add(cost);
            self.comparisons.set(comparisons);
            if comparisons > MAX_COMPARISONS {
                break;
            }

            if rules.placement(path, kind).placement == Placement::Pinned {
                pinning.push(device.clone());
            }
        }
        pinning
    }
}
