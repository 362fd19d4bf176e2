//! Lets devices hold contents of projects, as far as the threads of their drives allow.

use super::Drives;
use crate::callers::SERVER;
use crate::holders::device_of;
use crate::records::{Project, Versioned};
use crate::{Caller, retry};
use larder_core::{Error, Head, KeepHeld, ProjectNumber, Result};
use larder_drive::{Actor, Door};
use larder_protocol::HeldFile;
use larder_store::Durability;
use larder_store::catalog::{HOLDERS_MAX, HeldContent, Holder};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The most open projects in which devices hold contents, besides `home`: each has ten threads, so that a
/// device that hangs delays only the readers of its project.
const PROJECTS_MAX: usize = 100;
/// The most of them for which the same user pays.
const PROJECTS_OF_USER_MAX: usize = 20;

impl Drives {
    /// Records that the device of `by` has the chunks of `files`, so that commits to a project may refer to
    /// them.
    ///
    /// # Errors
    /// `Denied` for another caller than a device, and for one project too many; errors of the store.
    pub fn hold(
        &self,
        by: &Caller,
        project: ProjectNumber,
        files: &[HeldFile],
        keep: KeepHeld,
    ) -> Result<()> {
        let device = device_of(by)?;
        let drive = self.open(project)?;
        if !drive.held().any() && project != ProjectNumber::HOME {
            self.check_place(project)?;
        }
        self.holders.fetch_from_holders(project, &drive)?;
        retry(|| {
            let at = self.clock.now();
            let mut expect = Vec::new();
            let mut contents: HashMap<&Head, HeldContent> = HashMap::new();
            for HeldFile { node, head, hash } in files {
                // Several of its files may have this content.
                let held = match contents.entry(head) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(place) => {
                        let (known, unchanged) = HeldContent::expected(drive.catalog(), head)?;
                        expect.push(unchanged);
                        let held = known.unwrap_or_else(|| HeldContent::new(at, keep, Vec::new()));
                        place.insert(HeldContent { at, ..held })
                    }
                };
                held.keep = held.keep.max(keep);
                held.hash = held.hash.or(*hash);
                add_holder(&mut held.holders, Holder { device: device.to_owned(), node: *node });
            }
            let ops = contents.iter().map(|(head, held)| held.store(head)).collect();
            drive.commit(&Actor::new(Door::Api, 0, 0, SERVER), expect, ops, Durability::Process).map(drop)
        })
    }

    /// Checks that devices may hold contents of one more project.
    ///
    /// # Errors
    /// `Denied` if there are too many on the server, or too many for which the same user pays; errors of the
    /// catalog.
    fn check_place(&self, project: ProjectNumber) -> Result<()> {
        let payer = self.records.project(project)?.record.payer;
        let mut all = 0;
        let mut own = 0;
        self.records.each(|Versioned { record: other, .. }: Versioned<Project>| {
            let is_active = other.number != ProjectNumber::HOME && other.purge_at.is_none();
            // Since the last start, perhaps no one has opened it. One that cannot be opened has no threads.
            if is_active && self.open(other.number).is_ok_and(|drive| drive.held().any()) {
                all += 1;
                own += usize::from(other.payer == payer);
            }
            Ok(())
        })?;
        if own >= PROJECTS_OF_USER_MAX {
            let what =
                format!("devices already publish files in {PROJECTS_OF_USER_MAX} projects of its owner");
            return Err(Error::denied(what));
        }
        if all >= PROJECTS_MAX {
            return Err(Error::denied(format!("devices already publish files in {PROJECTS_MAX} projects")));
        }
        Ok(())
    }

    /// Does the same for a deleted project that is to be restored, if devices hold contents of it.
    ///
    /// # Errors
    /// Errors of [`Drives::check_place`]; `NotFound` once its purge has begun.
    pub(crate) fn check_place_again(&self, project: ProjectNumber) -> Result<()> {
        let drive = self.open(project)?;
        if HeldContent::is_any(drive.catalog())? { self.check_place(project) } else { Ok(()) }
    }
}

/// Adds a holder before the others. At the limit, one of those makes room whose device is listed again, or
/// else the oldest: a device with many copies of a content must not displace the only other one that has it.
fn add_holder(holders: &mut Vec<Holder>, new: Holder) {
    holders.retain(|holder| *holder != new);
    while holders.len() >= HOLDERS_MAX {
        let is_listed_again = |at: &usize| {
            let device = &holders[*at].device;
            *device == new.device || holders[..*at].iter().any(|newer| newer.device == *device)
        };
        let oldest = holders.len() - 1;
        let spare = (0..holders.len()).rev().find(is_listed_again).unwrap_or(oldest);
        holders.remove(spare);
    }
    holders.insert(0, new);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::NodeId;
    use std::collections::BTreeSet;

    #[test]
    fn copies_on_one_device_displace_no_other_device() {
        let mut holders = Vec::new();
        let mut add = |device: &str, node: u64| {
            add_holder(&mut holders, Holder { device: device.to_owned(), node: NodeId(node) });
            holders.iter().map(|holder| holder.device.clone()).collect::<BTreeSet<String>>()
        };
        add("desk", 1);
        for node in 0..3 * HOLDERS_MAX as u64 {
            add("laptop", node);
        }
        assert_eq!(add("phone", 1).len(), 3);
        for number in 0..HOLDERS_MAX {
            add(&format!("other {number}"), 1);
        }
        let newest: BTreeSet<String> = (0..HOLDERS_MAX).map(|number| format!("other {number}")).collect();
        assert_eq!(add("other 0", 1), newest, "the oldest ones make room");
        assert_eq!(holders.len(), HOLDERS_MAX);
    }
}
