//! `larder mount` of a server without a project: mounts all projects that the user is a member of, each in a
//! folder with its name.
//!
//! Each project has a process of its own, which works as if the project were mounted alone. This one only
//! starts them, follows the list of the server, and ends them.

use super::project_mount::ProjectMount;
use crate::cli::context::CliContext;
use crate::cli::prompt;
use crate::clock::tick;
use crate::config::data_directory::{holds_drive, make_private};
use crate::control::client;
use crate::daemon::ready::Ready;
use crate::daemon::sd_notify;
use crate::daemon::signals::{BlockingSignals, Wake};
use crate::drive::mount_table;
use crate::drive::projects_folder::ProjectsFolder;
use crate::remote::credentials::RegisteredServer;
use larder_core::{Error, ErrorKind, Result};
use larder_remote::{KnownProjects, OwnProject, ProjectFollower};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the process looks at its mounts, and at the folder.
const CHECK: Duration = Duration::from_millis(200);
/// Maximum number of mounts that are started at the same time.
const STARTS_MAX: usize = 8;
/// Maximum number of projects that are mounted unless the user agrees to more: each takes a process, and some
/// disk space. Others can add a user to their projects.
const MOUNTS_MAX: usize = 50;
/// File in the folder of the data directories. The process that mounts the projects has it locked.
const LOCK: &str = "projects.lock";
/// Maximum time to wait for an earlier process whose projects are still mounted.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// Maximum time to wait for an earlier process that has unmounted its projects. It ends once everything that
/// was written is committed.
const END_WAIT: Duration = Duration::from_secs(60);

/// The projects to mount, and the folder for them.
pub struct MountAllPlan {
    /// URL of the server.
    pub server: String,
    /// The source as the user wrote it, for /proc/mounts.
    pub source: String,
    /// Folder with the data directories of the projects.
    pub data: PathBuf,
    /// Mount point.
    pub dir: PathBuf,
    /// The mount may hide files.
    pub may_hide: bool,
}

/// Mounts the projects, until a signal arrives or `larder umount` ends all of them.
///
/// # Errors
/// `Exists` if another process does the same; `Unavailable` if no project can be mounted; errors from the
/// first contact with the server, and from unmounting.
pub fn run(context: &CliContext, plan: &MountAllPlan) -> Result<()> {
    let mut signals = BlockingSignals::listen()?;
    let follower = ProjectFollower::new(RegisteredServer::load(&plan.server)?.connection()?);
    if holds_drive(&plan.data) {
        let what = format!("{} holds a drive", plan.data.display());
        return Err(Error::conflict(what).advise("choose another directory with --data"));
    }
    make_private(&plan.data)?;
    let _lock = lock(plan, &mut signals)?;
    let known = KnownProjects::saved(&plan.data).filter(|known| known.server == plan.server);
    let listed = match (follower.ask(), &known) {
        (Err(error), Some(known)) if error.kind() == ErrorKind::Unavailable => known.projects.clone(),
        (listed, _) => listed?,
    };
    let question = format!("Mount all {} projects? Without that, {MOUNTS_MAX} [y/N] ", listed.len());
    let mounts_max =
        if listed.len() > MOUNTS_MAX && prompt::confirm(&question)? { usize::MAX } else { MOUNTS_MAX };
    let folder = ProjectsFolder::take(&plan.dir, &plan.source, plan.may_hide)?;
    let mut all = AllProjects { context, plan, folder, known, mounts: Vec::new(), mounts_max, left_out: 0 };
    let outcome = all.start(listed).and_then(|()| all.follow(&follower, &mut signals));
    sd_notify::notify("STOPPING=1");
    outcome.and(all.end())
}

/// Returns the folder that shows the projects whose data directories are in `data`, if a process keeps them
/// mounted.
pub fn place_of(data: &Path) -> Option<PathBuf> {
    let lock = File::open(data.join(LOCK)).ok()?;
    let Err(TryLockError::WouldBlock) = lock.try_lock() else { return None };
    let mounts = mount_table::list().ok()?.into_iter().filter(|mount| mount.source.starts_with(data));
    let mut folders = mounts.filter_map(|mount| mount.dir.parent().map(Path::to_path_buf));
    // A project can also be mounted elsewhere.
    folders.find(|folder| ProjectsFolder::find(folder).is_some())
}

/// Locks the folder of the data directories.
fn lock(plan: &MountAllPlan, signals: &mut BlockingSignals) -> Result<File> {
    let path = plan.data.join(LOCK);
    let failed = |e| Error::io(path.display().to_string(), e);
    let lock = File::options().create(true).truncate(false).write(true).open(&path).map_err(failed)?;
    let started = tick();
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::Error(e)) => return Err(failed(e)),
            Err(TryLockError::WouldBlock) => {}
        }
        let is_mounted = mount_table::list()?.iter().any(|mount| mount.source.starts_with(&plan.data));
        let limit = if is_mounted { LOCK_WAIT } else { END_WAIT };
        if signals.wait(CHECK) == Wake::Stop || tick().since(started) >= limit {
            let place = place_of(&plan.data).map_or_else(String::new, |dir| format!(" at {}", dir.display()));
            let what = format!("the projects of {} are already mounted{place}", plan.server);
            return Err(Error::exists(what).advise("unmount them first, or mount a single project"));
        }
    }
}

/// The projects of a server, and their mounts.
struct AllProjects<'a> {
    context: &'a CliContext,
    plan: &'a MountAllPlan,
    folder: ProjectsFolder,
    /// The list that was saved last.
    known: Option<KnownProjects>,
    mounts: Vec<ProjectMount>,
    /// The most of them.
    mounts_max: usize,
    /// The number of projects beyond that.
    left_out: usize,
}

impl AllProjects<'_> {
    /// Mounts the listed projects, and reports the start.
    fn start(&mut self, listed: Vec<OwnProject>) -> Result<()> {
        for few in listed[..listed.len().min(self.mounts_max)].chunks(STARTS_MAX) {
            let mut started: Vec<ProjectMount> = few.iter().map(|project| self.mount(project)).collect();
            started.iter_mut().for_each(ProjectMount::await_ready);
            self.mounts.append(&mut started);
        }
        let mounted = self.folder.mounts()?.len();
        if mounted == 0 && !listed.is_empty() {
            let what = format!("none of the projects of {} could be mounted", self.plan.server);
            return Err(Error::unavailable(what).advise("the messages above say why"));
        }
        self.save(listed);
        let ready = Ready {
            mount: Some(self.plan.dir.clone()),
            projects: Some(mounted),
            data: self.plan.data.clone(),
            ..Ready::default()
        };
        ready.announce(self.context.common.json)
    }

    fn mount(&self, project: &OwnProject) -> ProjectMount {
        ProjectMount::start(project.clone(), self.folder.place(&project.name))
    }

    /// Keeps the projects mounted until the process is to end.
    fn follow(&mut self, follower: &Arc<ProjectFollower>, signals: &mut BlockingSignals) -> Result<()> {
        let _asking = follower.start()?;
        let watchdog = sd_notify::watchdog_period();
        let mut notified = tick();
        while self.folder.is_wanted() {
            match signals.wait(watchdog.unwrap_or(CHECK).min(CHECK)) {
                Wake::Stop => return Ok(()),
                Wake::Look => follower.hurry(),
                Wake::Time => {}
            }
            if watchdog.is_some_and(|period| tick().since(notified) >= period) {
                sd_notify::notify("WATCHDOG=1");
                notified = tick();
            }
            self.mounts.iter_mut().for_each(ProjectMount::check);
            if let Some(listed) = follower.take() {
                self.adopt(listed);
            }
        }
        Ok(())
    }

    /// Mounts new projects, and unmounts those that the user is not a member of any more.
    fn adopt(&mut self, listed: Vec<OwnProject>) {
        let mounts = std::mem::take(&mut self.mounts);
        let stays = |mount: &ProjectMount| {
            listed.iter().any(|project| project.id == mount.project.id) || self.has_unsent(mount)
        };
        let (kept, lost): (Vec<ProjectMount>, Vec<ProjectMount>) = mounts.into_iter().partition(stays);
        self.mounts = kept;
        for mount in lost {
            if let Err(error) = mount.end(self.context, &self.plan.data) {
                tracing::warn!(%error, "cannot unmount a project");
            }
        }
        for project in &listed {
            // A project with a new name keeps its folder until the next start, so that programs can go on.
            let is_taken =
                |mount: &ProjectMount| mount.project.id == project.id || mount.project.name == project.name;
            if self.mounts.len() < self.mounts_max && !self.mounts.iter().any(is_taken) {
                let mount = self.mount(project);
                self.mounts.push(mount);
            }
        }
        self.save(listed);
    }

    /// Returns true if the server has not received all changes that were made in the mount. They can still be
    /// copied to another place.
    fn has_unsent(&self, mount: &ProjectMount) -> bool {
        let Ok(Some(mounted)) = mount_table::at(&mount.place) else { return false };
        let Ok(store) = self.context.store_in(Some(mounted.source)) else { return false };
        match client::status(&store) {
            Ok(status) => status.and_then(|status| status.not_sent).is_some_and(|unsent| unsent.changes > 0),
            // A stopped process cannot answer, and may have unsent changes.
            Err(error) => error.kind() == ErrorKind::Unavailable,
        }
    }

    /// Saves the list if it has changed.
    fn save(&mut self, projects: Vec<OwnProject>) {
        let left_out = projects.len().saturating_sub(self.mounts_max);
        if std::mem::replace(&mut self.left_out, left_out) != left_out {
            tracing::warn!(projects = left_out, max = self.mounts_max, "too many projects: some not mounted");
        }
        let listed = KnownProjects { server: self.plan.server.clone(), projects };
        if self.known.as_ref() == Some(&listed) {
            return;
        }
        if let Err(error) = listed.save(&self.plan.data) {
            tracing::warn!(%error, "list of projects not saved");
        }
        self.known = Some(listed);
    }

    /// Unmounts all projects.
    fn end(self) -> Result<()> {
        let data = &self.plan.data;
        // They end at the same time.
        for mount in &self.mounts {
            mount.stop(data);
        }
        let mut outcome = Ok(());
        for mount in self.mounts {
            let ended = mount.end(self.context, data);
            outcome = outcome.and(ended);
        }
        // Otherwise `larder umount` or umount(8) has removed it, and another process may use it by now.
        let cleared = if self.folder.is_wanted() { self.folder.clear() } else { Ok(()) };
        outcome.and(cleared)
    }
}
