//! Makes a drive available at the service's data directory.
//!
//! A drive on another disk stays there, and the data directory becomes a symlink to it. Any other
//! drive moves into the data directory. Nothing is deleted: an empty drive that the service has
//! created is renamed.
//!
//! The symlink avoids the problems of two alternatives. A bind mount would hide that two paths are
//! the same directory, so sharing the data disk with `--show` could expose the drive's keys. A
//! system-wide `data` setting would redirect the drives of all other users too.

use super::system::{
    SERVICE_USER, check_reachable, create_empty_file, create_on_other_disk, is_on_other_disk,
    mount_point, run, run_as_service,
};
use larder_core::{Error, Result};
use larder_daemon::control::client;
use larder_daemon::control::status::StatusResponse;
use larder_rest_proto::Project;
use larder_services::HOME;
use larder_system::actor::user_name;
use larder_system::birth_mark::{self, BIRTH_FILE};
use larder_system::data_directory::create_private;
use larder_system::paths::{SERVICE_DATA, SERVICE_DISK_DROP_IN, contains_drive};
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The name of a drive's copy until it is complete.
const COPY_NAME: &str = "larder.new";
/// The first bytes of a superblock. Source: docs/format/drive.md.
const SUPERBLOCK_MAGIC: [u8; 8] = *b"LRDSUPER";

/// Where a drive is, and where it will be.
pub struct Placement {
    /// The drive's directory, without symlinks. The directory is empty if the service is to create
    /// or restore the drive.
    pub from: PathBuf,
    /// The directory in which the service will keep the drive.
    pub to: PathBuf,
    /// The text of the systemd drop-in file that makes the service wait for the drive's disk.
    /// `None` for the system disk.
    drop_in: Option<String>,
}

impl Placement {
    /// Decides where the drive in `data` goes. `is_default` means that the user did not name that
    /// directory. A named directory on another disk is created if necessary.
    ///
    /// # Errors
    /// `NotFound` if there is no drive; `Exists` if other files are in the way; `Denied` if the
    /// service could not reach the drive; `Invalid` for a path that the service cannot use.
    pub fn plan(data: &Path, is_default: bool) -> Result<Self> {
        if !contains_drive(data) {
            if is_default {
                let message = format!("no drive found in {}", data.display());
                return Err(Error::not_found(message).with_hint(
                    "create one on a data disk by adding --data DIR, or on the system disk with \
                     `sudo systemctl enable --now larder`",
                ));
            }
            create_on_other_disk(data)?;
        }

        let from = data.canonicalize().map_err(io_error(data))?;
        if is_default {
            // Require a drive. The default path is in a user's home directory, where a symlink
            // could lead to somebody else's empty directory.
            check_drive(&from, &from)?;
        } else {
            check_drive_or_empty(&from, &from)?;
        }

        let service_data = Path::new(SERVICE_DATA);
        let is_current = service_data
            .canonicalize()
            .is_ok_and(|current| current == from);
        if !is_current {
            check_unused(&from)?;
        }

        let to = if is_current {
            from.clone()
        } else if is_disk_at_service_data() {
            let has_interrupted_copy = service_data.join(COPY_NAME).exists();
            if !has_interrupted_copy {
                check_drive_or_empty(service_data, service_data)?;
            }
            service_data.to_owned()
        } else if !is_on_other_disk(&from) {
            service_data.to_owned()
        } else if is_default && check_reachable(&from).is_err() {
            // The drive is in a home directory that the service cannot enter. Move it to the top of
            // the same disk.
            unused_name(&mount_point(&from).join("larder"))
        } else {
            from.clone()
        };

        let mut drop_in = None;
        let needs_other_disk = to != service_data || is_disk_at_service_data();
        if needs_other_disk {
            check_reachable(&to)?;
            drop_in = Some(disk_drop_in(mount_point(&to))?);
        }
        Ok(Self { from, to, drop_in })
    }

    /// Moves or links the drive, and gives it to the service's user. No process may have the drive
    /// open.
    ///
    /// # Errors
    /// `Conflict` if the directory has been replaced since it was checked; I/O errors.
    pub fn apply(&self) -> Result<()> {
        let service_data = Path::new(SERVICE_DATA);
        if self.from != self.to {
            let (_parent, parent_path) = pin(self.from.parent().unwrap_or(&self.from))?;
            let pinned = parent_path.join(self.from.file_name().unwrap_or_default());
            check_drive_or_empty(&pinned, &self.from)?;
            if self.to == service_data && !is_disk_at_service_data() {
                rename_unused()?;
            }
            move_drive(&pinned, &self.from, &self.to)?;
        }

        if self.to == service_data && service_data.is_symlink() {
            // The drive was swapped for a symlink after it was checked. Move the link away, or
            // systemd would give the service ownership of everything under the link's target.
            rename_unused()?;
            return Err(replaced_error(&self.from));
        }
        if self.to == service_data {
            // `change_owner` rejects a path with symlinks, and /var may be one. Resolving this path
            // is safe, because only root controls it.
            let resolved = service_data
                .canonicalize()
                .map_err(io_error(service_data))?;
            change_owner(&resolved)?;
        } else {
            change_owner(&self.to)?;
        }

        let drop_in = Path::new(SERVICE_DISK_DROP_IN);
        if let Some(text) = &self.drop_in {
            create_empty_file(SERVICE_DISK_DROP_IN, "644")?;
            fs::write(drop_in, text).map_err(io_error(drop_in))?;
        } else if drop_in.exists() {
            fs::remove_file(drop_in).map_err(io_error(drop_in))?;
        }

        let needs_link =
            self.to != service_data && service_data.canonicalize().ok().as_ref() != Some(&self.to);
        if needs_link {
            rename_unused()?;
            std::os::unix::fs::symlink(&self.to, service_data).map_err(io_error(service_data))?;
        }
        if self.drop_in.is_some() {
            // Make the link and the drop-in durable. If a power cut lost them, the service would
            // create a new drive.
            run("sync", &["-f", "/var/lib", SERVICE_DISK_DROP_IN])?;
        }
        run("systemctl", &["daemon-reload"]).map(drop)
    }
}

/// Returns the drop-in for a drive on the disk that is mounted at `disk`.
fn disk_drop_in(disk: &Path) -> Result<String> {
    // These characters have a meaning to systemd or to the shell.
    let is_special = |c: char| c.is_control() || "\"'`\\$%".contains(c);
    let Some(disk) = disk.to_str().filter(|disk| !disk.contains(is_special)) else {
        return Err(Error::invalid(format!(
            "the mount point {} has special characters",
            disk.display()
        ))
        .with_hint("mount the disk at a simple path, such as /mnt/data"));
    };
    Ok(format!(
        r#"# Written by `larder up --service`, because the drive is not on the system disk.

[Unit]
RequiresMountsFor="{disk}"

[Service]
# systemd must neither create {SERVICE_DATA} nor change the owner of its target.
StateDirectory=
# RequiresMountsFor= only covers disks in fstab. For other disks, the service retries until this succeeds.
ExecStartPre=+/bin/sh -c 'mountpoint -q "{disk}" && test -d {SERVICE_DATA} || \
    {{ echo "larder: the disk with the drive is not mounted at {disk}"; exit 1; }}'
"#
    ))
}

/// Returns true if a disk is mounted at the service's data directory, which then cannot be renamed.
fn is_disk_at_service_data() -> bool {
    let service_data = Path::new(SERVICE_DATA);
    !service_data.is_symlink() && mount_point(service_data) == service_data
}

/// Checks that root may move `dir` or change its owner. Errors refer to the directory as `shown`.
fn check_drive_or_empty(dir: &Path, shown: &Path) -> Result<()> {
    if dir.is_symlink() {
        return Err(replaced_error(shown));
    }
    for entry in fs::read_dir(dir).map_err(io_error(shown))? {
        let name = entry.map_err(io_error(shown))?.file_name();
        if name != "lost+found" && name != "lock" {
            return check_drive(dir, shown);
        }
    }
    Ok(())
}

/// Checks that `dir` is private, and that its owner has created a drive in it. File names prove
/// nothing, because anyone can create them in a shared directory.
fn check_drive(dir: &Path, shown: &Path) -> Result<()> {
    let metadata = dir.symlink_metadata().map_err(io_error(shown))?;
    let is_service = |uid| user_name(uid) == SERVICE_USER;
    let is_drive = match superblock_owner(dir) {
        // The owners may differ after an interrupted `chown -R`, which gives the superblock to the
        // service before the directory.
        Some(owner) => owner == metadata.uid() || is_service(owner),
        // The service may have been stopped while it was creating or restoring its drive.
        None => is_service(metadata.uid()) && contains_drive(dir),
    };
    if is_drive && metadata.mode() & 0o777 == 0o700 {
        return Ok(());
    }
    Err(Error::exists(format!(
        "{} is neither empty nor a private drive",
        shown.display()
    ))
    .with_hint(
        "the drive needs a directory of its own, such as /mnt/data/larder; an existing drive's \
         directory must have mode 700, and the same owner as its files",
    ))
}

/// Returns the owner of the superblock in `dir`, or `None` if that file is not a superblock.
fn superblock_owner(dir: &Path) -> Option<u32> {
    let path = dir.join("superblock");
    let metadata = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    let mut magic = [0; SUPERBLOCK_MAGIC.len()];
    File::open(path).ok()?.read_exact(&mut magic).ok()?;
    (magic == SUPERBLOCK_MAGIC).then_some(metadata.uid())
}

/// Checks that nobody has added files, users or projects to the service's drive, so that the drive
/// in `replacement` can take its place.
fn check_unused(replacement: &Path) -> Result<()> {
    if replacement.starts_with(SERVICE_DATA) {
        return Err(Error::invalid(format!(
            "{} is inside {SERVICE_DATA}",
            replacement.display()
        ))
        .with_hint("move it, or mount its disk somewhere else, such as /mnt/data"));
    }
    if !contains_drive(Path::new(SERVICE_DATA)) {
        return Ok(());
    }

    let StatusResponse { nodes, .. } = client::decode(&query_service(&["status"])?)?;
    let count = |command: &[&str]| query_service(command).map(|list| list.as_array().map(Vec::len));
    let projects: Vec<Project> = client::decode(&query_service(&["project", "list"])?)?;

    // A new drive has the user `admin`, an empty private project, and the project `home`, whose
    // root folder counts as one node.
    let is_initial =
        |project: &Project| project.id == HOME || (project.private && project.used == 0);
    if nodes <= 1
        && count(&["user", "list"])?.is_some_and(|users| users <= 1)
        && projects.iter().all(is_initial)
        && count(&["project", "list", "--deleted"])? == Some(0)
    {
        return Ok(());
    }

    let message =
        format!("the service already has a drive with files, users or projects, in {SERVICE_DATA}");
    Err(Error::exists(message)
        .with_hint("mount that drive with `larder mount 127.0.0.1:4918`, and copy the files over"))
}

/// Runs a `larder` command on the service's drive, and returns its JSON output.
fn query_service(command: &[&str]) -> Result<Value> {
    let binary = std::env::current_exe().map_err(|e| Error::io("locating the larder binary", e))?;
    let binary = binary.display().to_string();
    let mut arguments = vec![binary.as_str()];
    arguments.extend_from_slice(command);
    arguments.extend(["--json", "--data", SERVICE_DATA]);
    // Run as the service's user, because root refuses to open another user's drive.
    let output = run_as_service(&arguments).or_else(|error| {
        // Retry without the configuration file, which may already name the encryption key of the
        // drive that is being handed over.
        arguments.extend(["--config", "/dev/null"]);
        run_as_service(&arguments).map_err(|_| error)
    })?;
    serde_json::from_slice(&output).map_err(|e| Error::internal(command.join(" ")).with_source(e))
}

/// Opens `dir`, and returns a path that leads to it for as long as it is open. The drive's previous
/// owner could replace any part of the original path with a symlink.
fn pin(dir: &Path) -> Result<(File, PathBuf)> {
    let handle = File::open(dir).map_err(io_error(dir))?;
    let handle_path = format!("/proc/{}/fd/{}", std::process::id(), handle.as_raw_fd());
    if fs::read_link(&handle_path).map_err(io_error(dir))? != dir {
        return Err(replaced_error(dir));
    }
    Ok((handle, format!("{handle_path}/.").into()))
}

/// Gives `dir` and its contents to the service's user.
fn change_owner(dir: &Path) -> Result<()> {
    let (_handle, pinned) = pin(dir)?;
    check_drive_or_empty(&pinned, dir)?;
    run(
        "chown",
        &["-R", &format!("{SERVICE_USER}:"), &pinned.to_string_lossy()],
    )
    .map(drop)
    .map_err(|error| {
        error
            .context(dir.display())
            .with_hint("the drive needs a writable Linux file system, such as ext4")
    })
}

fn replaced_error(dir: &Path) -> Error {
    Error::conflict(format!("{} was replaced by a symlink", dir.display()))
}

/// Moves the service's unused drive, or its link to a drive, out of the way.
fn rename_unused() -> Result<()> {
    let service_data = Path::new(SERVICE_DATA);
    let unused = unused_name(&service_data.with_extension("unused"));
    match fs::rename(service_data, &unused) {
        Ok(()) => report_unused(&unused),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(Error::io(SERVICE_DATA, e)),
    }
    Ok(())
}

/// Reports a rename immediately, because a later step may fail.
fn report_unused(unused: &Path) {
    eprintln!(
        "larder: moved the previous contents of {SERVICE_DATA} to {}",
        unused.display()
    );
}

/// Returns `path`, with a number appended if it exists.
fn unused_name(path: &Path) -> PathBuf {
    let numbered =
        (2..u32::MAX).map(|number| PathBuf::from(format!("{}-{number}", path.display())));
    let mut names = std::iter::once(path.to_owned()).chain(numbered);
    names
        .find(|name| name.symlink_metadata().is_err())
        .expect("some number is unused")
}

/// Moves a drive. Across file systems, the original is only removed once the copy is complete and
/// durable. Errors refer to `from` as `shown`.
fn move_drive(from: &Path, shown: &Path, to: &Path) -> Result<()> {
    // The destination only exists at this point if a disk is mounted there.
    let is_mount_point = to.exists();
    match fs::rename(from, to) {
        // Copy the drive instead.
        Err(e) if is_mount_point || e.kind() == io::ErrorKind::CrossesDevices => {}
        moved => return moved.map_err(|e| Error::io(format!("move {}", shown.display()), e)),
    }

    if is_mount_point {
        fs::set_permissions(to, Permissions::from_mode(0o700)).map_err(io_error(to))?;
    }
    let temp = if is_mount_point {
        to.join(COPY_NAME)
    } else {
        to.with_file_name(COPY_NAME)
    };

    // Discard any interrupted copy, because it may contain files that the drive has deleted since.
    let _ = fs::remove_dir_all(&temp);
    let temp_name = temp.display().to_string();
    let from_name = from.to_string_lossy();
    let arguments = ["-a", "--sparse=always", "-T", &from_name, &temp_name];
    if let Err(error) = run("cp", &arguments) {
        let _ = fs::remove_dir_all(&temp);
        return Err(error.with_hint(format!(
            "the drive is stopped, and still in {}",
            shown.display()
        )));
    }
    // If the drive was swapped for a symlink after it was checked, `cp -a` has copied that link.
    if temp.is_symlink() {
        fs::remove_file(&temp).map_err(io_error(&temp))?;
        return Err(replaced_error(shown));
    }
    // This copy is as new as the drive, so the server must not close as it does after a restore.
    if from.join(BIRTH_FILE).is_file() && !birth_mark::is_copy(from) {
        fs::remove_file(temp.join(BIRTH_FILE)).map_err(io_error(&temp))?;
    }
    run("sync", &["-f", &temp_name])?;

    if is_mount_point {
        // A mount point cannot be renamed, so replace its entries one by one.
        let unused = unused_name(&to.join("unused"));
        move_entries(to, &unused)?;
        if unused.exists() {
            report_unused(&unused);
        }
        let owner = temp.metadata().map_err(io_error(&temp))?.uid();
        move_entries(&temp, to)?;
        fs::remove_dir_all(&temp).map_err(io_error(&temp))?;
        // As after a rename, the directory has the same owner as the drive's files.
        std::os::unix::fs::chown(to, Some(owner), None).map_err(io_error(to))?;
    } else {
        fs::rename(&temp, to).map_err(io_error(&temp))?;
    }

    run("sync", &["-f", &to.to_string_lossy()])?;
    fs::remove_dir_all(from).map_err(|e| Error::io(format!("remove {}", shown.display()), e))
}

/// Moves the files of a drive from `from` to `to`, on the same file system.
fn move_entries(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from).map_err(io_error(from))? {
        let entry = entry.map_err(io_error(from))?;
        if entry.file_name() != "lost+found" && entry.file_name() != COPY_NAME && entry.path() != to
        {
            create_private(to)?;
            fs::rename(entry.path(), to.join(entry.file_name())).map_err(io_error(from))?;
        }
    }
    Ok(())
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.display().to_string();
    move |error| Error::io(path, error)
}
