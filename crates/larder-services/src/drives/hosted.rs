//! Registers device-hosted content, and limits how many projects may have it, because each such
//! project needs its own threads.

use super::{Drives, server_actor};
use crate::hosts::require_device_id;
use crate::records::{ProjectRecord, Versioned};
use crate::{Caller, retry};
use larder_core::{Error, KeepHosted, ManifestRoot, ProjectNumber, Result};
use larder_device_proto::HostedFile;
use larder_store::Durability;
use larder_store::catalog::{HostDevice, HostedContent, MAX_HOSTS};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The maximum number of open projects with device-hosted content, excluding `home`. Each gets ten
/// threads of its own, so that a hung device only delays readers of that project.
const MAX_HOSTED_PROJECTS: usize = 100;
/// The maximum number of such projects per payer.
const MAX_HOSTED_PROJECTS_PER_PAYER: usize = 20;

impl Drives {
    /// Records that the calling device hosts the chunks of `files`, so that commits to the project
    /// may reference them.
    ///
    /// # Errors
    /// `Denied` if the caller is not a device, or too many projects have device-hosted content;
    /// store errors.
    pub fn register_hosted(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        files: &[HostedFile],
        keep: KeepHosted,
    ) -> Result<()> {
        let device = require_device_id(caller)?;
        let drive = self.open(project)?;
        if !drive.hosted().is_enabled() && project != ProjectNumber::HOME {
            self.check_hosting_limits(project)?;
        }
        self.hosts.enable_hosted_fetching(project, &drive)?;

        retry(|| {
            let last_referenced_at = self.clock.now();
            let mut preconditions = Vec::new();
            let mut contents: HashMap<&ManifestRoot, HostedContent> = HashMap::new();
            for HostedFile { node, root, hash } in files {
                // Several files may have the same content.
                let hosted = match contents.entry(root) {
                    Entry::Occupied(existing) => existing.into_mut(),
                    Entry::Vacant(slot) => {
                        let (existing, unchanged) =
                            HostedContent::read_with_precondition(drive.catalog(), root)?;
                        preconditions.push(unchanged);
                        let hosted = existing.unwrap_or_else(|| {
                            HostedContent::new(last_referenced_at, keep, Vec::new())
                        });
                        slot.insert(HostedContent {
                            last_referenced_at,
                            ..hosted
                        })
                    }
                };

                hosted.keep = hosted.keep.max(keep);
                hosted.hash = hosted.hash.or(*hash);
                add_host(
                    &mut hosted.hosts,
                    HostDevice {
                        device: device.to_owned(),
                        node: *node,
                    },
                );
            }

            let ops = contents
                .iter()
                .map(|(root, hosted)| hosted.to_op(root))
                .collect();
            let actor = server_actor();
            drive.commit(&actor, preconditions, ops, Durability::Process)?;
            Ok(())
        })
    }

    /// Checks that one more project may have device-hosted content.
    ///
    /// # Errors
    /// `Denied` if the server-wide or per-payer limit is reached; catalog errors.
    fn check_hosting_limits(&self, project: ProjectNumber) -> Result<()> {
        let payer = self.records.project(project)?.record.payer;
        let mut server_count = 0;
        let mut payer_count = 0;
        self.records.for_each(|stored: Versioned<ProjectRecord>| {
            let other = stored.record;
            let is_active = other.number != ProjectNumber::HOME && !other.is_deleted();
            // Open the project, because it may not have been opened since startup. A project
            // that cannot be opened uses no threads, so it does not count.
            if is_active
                && self
                    .open(other.number)
                    .is_ok_and(|drive| drive.hosted().is_enabled())
            {
                server_count += 1;
                if other.payer == payer {
                    payer_count += 1;
                }
            }
            Ok(())
        })?;

        if payer_count >= MAX_HOSTED_PROJECTS_PER_PAYER {
            let message = format!(
                "devices already publish files in {MAX_HOSTED_PROJECTS_PER_PAYER} projects of its \
                 owner"
            );
            return Err(Error::denied(message));
        }
        if server_count >= MAX_HOSTED_PROJECTS {
            return Err(Error::denied(format!(
                "devices already publish files in {MAX_HOSTED_PROJECTS} projects"
            )));
        }
        Ok(())
    }

    /// Checks the limits on projects with device-hosted content before a deleted project is
    /// restored, if the project has such content.
    ///
    /// # Errors
    /// Errors from [`Drives::check_hosting_limits`]; `NotFound` once the purge has begun.
    pub(crate) fn check_hosting_limits_on_restore(&self, project: ProjectNumber) -> Result<()> {
        let drive = self.open(project)?;
        if HostedContent::any_exists(drive.catalog())? {
            self.check_hosting_limits(project)
        } else {
            Ok(())
        }
    }
}

/// Adds a host to the front of the list. If the list is full, drops an entry whose device is listed
/// more than once, or else the oldest entry. This keeps a device with many copies of the content
/// from displacing the only other device that has it.
fn add_host(hosts: &mut Vec<HostDevice>, new_host: HostDevice) {
    hosts.retain(|host| *host != new_host);
    while hosts.len() >= MAX_HOSTS {
        let is_listed_again = |index: &usize| {
            let device = &hosts[*index].device;
            *device == new_host.device
                || hosts[..*index].iter().any(|newer| newer.device == *device)
        };
        let oldest = hosts.len() - 1;
        let evicted = (0..hosts.len())
            .rev()
            .find(is_listed_again)
            .unwrap_or(oldest);
        hosts.remove(evicted);
    }
    hosts.insert(0, new_host);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::NodeId;
    use std::collections::BTreeSet;

    #[test]
    fn copies_on_one_device_do_not_displace_other_hosts() {
        let mut hosts = Vec::new();
        let mut add = |device: &str, node: u64| {
            add_host(
                &mut hosts,
                HostDevice {
                    device: device.to_owned(),
                    node: NodeId(node),
                },
            );
            hosts
                .iter()
                .map(|host| host.device.clone())
                .collect::<BTreeSet<String>>()
        };
        add("desk", 1);
        for node in 0..3 * MAX_HOSTS as u64 {
            add("laptop", node);
        }
        assert_eq!(add("phone", 1).len(), 3);
        for number in 0..MAX_HOSTS {
            add(&format!("other {number}"), 1);
        }
        let newest: BTreeSet<String> = (0..MAX_HOSTS)
            .map(|number| format!("other {number}"))
            .collect();
        assert_eq!(add("other 0", 1), newest, "the oldest hosts are evicted");
        assert_eq!(hosts.len(), MAX_HOSTS);
    }
}
