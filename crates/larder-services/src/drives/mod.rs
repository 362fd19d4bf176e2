//! Opens and maintains the drives of projects. A project has only one drive object, because two would have
//! separate lock tables.

mod held;
mod quota;

use crate::TeamParts;
use crate::cache::Cache;
use crate::callers::SERVER;
use crate::holders::Holders;
use crate::records::{Project, Records, Versioned, unknown_project};
use larder_core::{ChunkId, DAY_NS, DrivePath, ProjectNumber, Result};
use larder_drive::{Actor, Clock, Door, Drive, DriveParts, NO_QUOTA, ProjectSettings};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{HeldContent, RawTable, records};
use larder_store::{Durability, Op, ProjectStore};
use parking_lot::Mutex;
use quota::{PayerQuota, QuotaShare};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The drives of all projects, with their quotas. Others reach a drive only through [`crate::Access`].
pub struct Drives {
    /// These drives, for each of them to ask for its quota.
    this: Weak<Self>,
    records: Records,
    store: Arc<dyn ProjectStore>,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    holders: Arc<Holders>,
    /// The open drives, except that of the first project.
    opened: Mutex<HashMap<ProjectNumber, Arc<Drive>>>,
    quota_shares: Cache<ProjectNumber, Arc<QuotaShare>>,
}

impl Drives {
    pub(crate) fn new(parts: &TeamParts, records: &Records, holders: &Arc<Holders>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            records: records.clone(),
            store: parts.store.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            holders: holders.clone(),
            opened: Mutex::default(),
            quota_shares: Cache::default(),
        })
    }

    /// Returns the drive of a project if it is open.
    pub(crate) fn if_open(&self, number: ProjectNumber) -> Option<Arc<Drive>> {
        if number == ProjectNumber::HOME {
            return Some(self.home.clone());
        }
        // Another thread that holds the lock may be opening a drive.
        self.opened.try_lock()?.get(&number).cloned()
    }

    /// Returns the drive of a project, also of a deleted one. The first call opens it.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, and once its purge has begun; errors of the store.
    pub(crate) fn open(&self, number: ProjectNumber) -> Result<Arc<Drive>> {
        if number == ProjectNumber::HOME {
            return Ok(self.home.clone());
        }
        let mut drives = self.opened.lock();
        if let Some(drive) = drives.get(&number) {
            return Ok(drive.clone());
        }
        // Opening a drive creates its root folder. A purge first marks the record, and then takes this lock.
        // So the record is read under the lock: otherwise, a folder could appear in a purged project.
        let Versioned { record: project, .. } = self.records.project(number)?;
        if project.is_purged {
            return Err(unknown_project());
        }
        let parts = DriveParts {
            chunks: self.store.chunks(number),
            catalog: self.store.catalog(number, self.clock.now())?,
            clock: self.clock.clone(),
            random: self.random,
        };
        let shared_quota = PayerQuota { drives: self.this.clone(), project: number };
        let settings = ProjectSettings {
            history_ns: self.history_ns(&project),
            shared_quota: Some(Arc::new(shared_quota)),
        };
        let drive = self.home.beside(parts, settings)?;
        self.apply_settings(&drive, &project);
        if project.purge_at.is_none() {
            self.holders.find_held(number, &drive)?;
        } else if HeldContent::is_any(drive.catalog())? {
            // Members may read as soon as it is restored.
            self.store.check_reads(number);
        }
        drives.insert(number, drive.clone());
        Ok(drive)
    }

    /// Has the devices of a project replace a damaged chunk, if one of them has it.
    pub fn heal(&self, number: ProjectNumber, id: &ChunkId) {
        // A project that cannot be opened has no devices.
        drop(self.open(number).map(|drive| drive.held().heal(id)));
    }

    /// Closes the drive of a project whose purge has begun. It is not opened again.
    pub(crate) fn close_purged(&self, number: ProjectNumber) {
        let closed = self.opened.lock().remove(&number);
        drop(closed);
    }

    /// Frees what a deleted project needs to read contents that devices hold.
    pub(crate) fn end_fetching(&self, number: ProjectNumber) {
        let mut drives = self.opened.lock();
        let is_held = drives.get(&number).is_some_and(|drive| drive.held().any());
        let closed = if is_held { drives.remove(&number) } else { None };
        drop(drives);
        if let Some(drive) = closed {
            drive.stop_fetching();
        }
    }

    /// Lets a restored project read these contents again.
    ///
    /// # Errors
    /// Errors of [`crate::Holders::find_held`].
    pub(crate) fn resume_fetching(&self, number: ProjectNumber) -> Result<()> {
        let open = self.opened.lock().get(&number).cloned();
        open.map_or(Ok(()), |drive| self.holders.find_held(number, &drive))
    }

    /// Applies changed settings to the drive of a project, if it is open.
    ///
    /// # Errors
    /// `NotFound` for an unknown project; `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn renew_settings(&self, number: ProjectNumber) -> Result<()> {
        // Read under the lock: after two changes at the same time, the drive must have the last one.
        let drives = self.opened.lock();
        let drive = if number == ProjectNumber::HOME { Some(&self.home) } else { drives.get(&number) };
        if let Some(drive) = drive {
            self.apply_settings(drive, &self.records.project(number)?.record);
        }
        Ok(())
    }

    /// Ends all reads that wait for a device. Call it before the doors close.
    pub fn stop_fetching(&self) {
        self.home.stop_fetching();
        self.opened.lock().values().for_each(|drive| drive.stop_fetching());
    }

    fn apply_settings(&self, drive: &Drive, project: &Project) {
        drive.quota().set(project.quota_bytes.unwrap_or(NO_QUOTA));
        drive.retention().keep_history_for(self.history_ns(project));
    }

    /// Purges the history of all projects but `home`, and removes their settings of deleted devices. Returns
    /// how many nodes and versions were dropped. Call it before each garbage collection, which purges `home`.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors of the store. The other projects are maintained nevertheless.
    pub fn maintain_projects(&self) -> Result<usize> {
        let mut count = 0;
        let mut outcome = Ok(());
        self.records.each(|Versioned { record: project, .. }: Versioned<Project>| {
            if project.number != ProjectNumber::HOME && !project.is_purged {
                match self.maintain(&project) {
                    Ok(purged) => count += purged,
                    Err(error) => outcome = Err(error),
                }
            }
            Ok(())
        })?;
        outcome.map(|()| count)
    }

    /// Deletes for good what was deleted in any project. Returns how many files and folders that were,
    /// without those in deleted folders. Those that a program may still read stay.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors of the store.
    pub fn purge_deleted(&self, actor: &Actor) -> Result<usize> {
        let mut count = 0;
        self.each(|drive| {
            count += drive.history().purge_deleted_in(actor, &DrivePath::default())?;
            Ok(())
        })?;
        Ok(count)
    }

    /// Calls `visit` with the drive of each project, also of deleted ones that can still be restored.
    pub fn each(&self, mut visit: impl FnMut(&Arc<Drive>) -> Result<()>) -> Result<()> {
        self.records.each(
            |Versioned { record: project, .. }: Versioned<Project>| {
                if project.is_purged { Ok(()) } else { visit(&self.open(project.number)?) }
            },
        )
    }

    fn maintain(&self, project: &Project) -> Result<usize> {
        let drive = self.open(project.number)?;
        // A shorter retention may apply by now.
        self.renew_settings(project.number)?;
        self.forget_former_devices(&drive)?;
        Ok(drive.retention().purge_history()?.count)
    }

    /// Removes the rules and the id ranges of deleted devices. In `home`, the deletion of a device removes
    /// them.
    fn forget_former_devices(&self, drive: &Drive) -> Result<()> {
        let ranges = settings::range_of("");
        let mut ops = Vec::new();
        for table in [RawTable::Rules, RawTable::Settings] {
            for record in records(drive.catalog(), table) {
                let (key, _) = record?;
                let device =
                    if table == RawTable::Rules { Some(&key[..]) } else { key.strip_prefix(&ranges[..]) };
                if let Some(device) = device
                    && !self.records.has_token(device)?
                {
                    ops.push(Op::SetRecord { table, key, value: None });
                }
            }
        }
        if ops.is_empty() {
            return Ok(());
        }
        drive.commit(&Actor::new(Door::Api, 0, 0, SERVER), Vec::new(), ops, Durability::Process).map(drop)
    }

    /// Returns the present retention time of a project's history.
    pub(crate) fn history_ns(&self, project: &Project) -> i64 {
        let own = project.history_days.map(|days| i64::from(days).saturating_mul(DAY_NS));
        let chosen = own.unwrap_or_else(|| self.home.retention().history_ns());
        let former =
            project.former_history.filter(|former| self.home.retention().accepted_now() < former.until);
        former.map_or(chosen, |former| chosen.max(former.length_ns))
    }
}
