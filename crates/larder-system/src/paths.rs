//! Locates the current user's configuration and data directories. Source: XDG Base Directory
//! Specification 0.8.

use larder_core::{Error, Result};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Returns the home directory.
pub fn home() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home != Path::new(""))
}

/// Expands a leading `~` to the home directory. Shells do this for `--data ~/drive`, but not for
/// `--data=~/drive`, and nothing does it for paths in the configuration file.
pub fn expand_tilde(path: PathBuf) -> PathBuf {
    if let Ok(rest) = path.strip_prefix("~")
        && let Some(home) = home()
    {
        return home.join(rest);
    }
    path
}

/// Returns the current user's Larder configuration directory.
pub fn config_directory() -> Option<PathBuf> {
    Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("larder"))
}

/// Returns the path of this user's configuration file.
pub fn user_config() -> Option<PathBuf> {
    Some(config_directory()?.join("larder.toml"))
}

/// Returns the base directory for the current user's application data.
pub fn user_data() -> Option<PathBuf> {
    user_directory("XDG_DATA_HOME", ".local/share")
}

/// Returns the base directories for the application data of all users, most important first.
pub fn system_data() -> Vec<PathBuf> {
    let list = variable("XDG_DATA_DIRS").unwrap_or_else(|| "/usr/local/share:/usr/share".into());
    std::env::split_paths(&list)
        .filter(|folder| folder.is_absolute())
        .collect()
}

/// Returns true if a folder in `PATH` contains `program`.
pub fn is_in_path(program: &str) -> bool {
    let list = variable("PATH").unwrap_or_default();
    std::env::split_paths(&list).any(|folder| folder.join(program).is_file())
}

/// Returns true if this process has a display and a session bus.
pub fn is_desktop_session() -> bool {
    let is_set = |name| variable(name).is_some();
    (is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")) && is_set("DBUS_SESSION_BUS_ADDRESS")
}

/// Returns the value of an environment variable, unless it is empty.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the thumbnail cache of the user's desktop.
pub fn desktop_thumbnails() -> Option<PathBuf> {
    Some(user_directory("XDG_CACHE_HOME", ".cache")?.join("thumbnails"))
}

/// Data directory of the system service. Source: systemd/larder.service.
pub const SERVICE_DATA: &str = "/var/lib/larder";
/// The systemd drop-in that ties the system service to its data disk, a separate disk that holds
/// the drive. The file exists only if the service has a data disk.
pub const SERVICE_DISK_DROP_IN: &str = "/etc/systemd/system/larder.service.d/data-disk.conf";

/// Checks that the data disk is present, if `data` is the system service's directory.
///
/// # Errors
/// `Unavailable` if root cannot find the drive on that disk.
pub fn check_service_disk(data: &Path) -> Result<()> {
    if data != Path::new(SERVICE_DATA) || contains_drive(data) {
        return Ok(());
    }
    // No drive is visible. That proves nothing unless we are root, because ordinary users cannot
    // see inside the service's directory.
    let is_disk_missing =
        rustix::process::geteuid().is_root() && Path::new(SERVICE_DISK_DROP_IN).exists();
    if !is_disk_missing {
        return Ok(());
    }
    let dir = data.read_link().unwrap_or_else(|_| data.to_owned());
    Err(
        Error::unavailable(format!("the service's drive is not at {}", dir.display()))
            .with_hint("connect and mount its disk, then run `sudo systemctl start larder`"),
    )
}

/// Returns true if `data` contains a drive, or would if the service's data disk were mounted.
/// Commands must then use `data`, rather than fall back to another drive.
pub fn is_set_up(data: &Path) -> bool {
    contains_drive(data) || check_service_disk(data).is_err()
}

/// Returns the default data directory. This is the system service's directory if it contains a
/// drive that the user can see and the user has no drive of their own. Otherwise it is the user's
/// own directory.
pub fn default_data() -> Option<PathBuf> {
    choose_default_data(personal_data(), Path::new(SERVICE_DATA))
}

/// Returns the data directory of this user's own drive.
pub fn personal_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder"))
}

/// Returns the drives found at the default location in each directory under `/home`, skipping any
/// that the current user cannot see.
pub fn drives_in_home_directories() -> Vec<PathBuf> {
    let Ok(homes) = std::fs::read_dir("/home") else {
        return Vec::new();
    };
    let drives = homes
        .flatten()
        .map(|home| home.path().join(".local/share/larder"));
    drives.filter(|data| contains_drive(data)).collect()
}

fn choose_default_data(own: Option<PathBuf>, service: &Path) -> Option<PathBuf> {
    let has_own = own.as_ref().is_some_and(|own| contains_drive(own));
    // `is_set_up` is false for ordinary users, who cannot see inside the service's directory.
    if !has_own && is_set_up(service) {
        Some(service.to_path_buf())
    } else {
        own
    }
}

/// The file that a restore writes last, when the drive in a data directory is complete.
pub const SUPERBLOCK_FILE: &str = "superblock";
/// Entries whose presence indicates that a data directory contains a drive.
pub const DRIVE_ENTRIES: [&str; 2] = [SUPERBLOCK_FILE, "segments"];

/// The folder in a device's data directory in which the stores of earlier releases wait to be
/// merged.
pub const EARLIER_FOLDER: &str = "@earlier";

/// Returns true if `data` contains a drive, even if its superblock is missing, or if the drive is
/// still in the stores of an earlier release.
pub fn contains_drive(data: &Path) -> bool {
    contains_store(data) || data.join(EARLIER_FOLDER).exists()
}

/// Returns true if `data` itself is the directory of a store.
pub fn contains_store(data: &Path) -> bool {
    DRIVE_ENTRIES.iter().any(|name| data.join(name).exists())
}

/// Returns the parent of the devices' data directories.
pub fn devices_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder-devices"))
}

/// Returns the parent of the data directories that earlier versions gave to published folders.
pub fn published_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder-published"))
}

/// Returns the directory that stores this machine's saved logins.
pub fn logins_directory() -> Option<PathBuf> {
    Some(config_directory()?.join("servers"))
}

/// Returns the error for a user who has no home directory, and therefore no default data directory.
pub fn no_home_error() -> Error {
    Error::invalid("--data is required: this user has no home directory")
}

/// Returns the directory named by the XDG variable `name`, falling back to `in_home` under the
/// home directory.
fn user_directory(name: &str, in_home: &str) -> Option<PathBuf> {
    let from_env = variable(name)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    from_env.or_else(|| home().map(|home| home.join(in_home)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_to_the_service_drive_unless_the_user_has_one() {
        let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
        let [own, service] = ["own", "service"].map(|name| temp_dir.path().join(name));
        let default_data =
            || choose_default_data(Some(own.clone()), &service).expect("there is a home directory");
        assert_eq!(default_data(), own, "the first start creates a drive there");
        std::fs::create_dir_all(service.join("segments")).expect("the folder is created");
        assert_eq!(default_data(), service);
        std::fs::create_dir_all(own.join("segments")).expect("the folder is created");
        assert_eq!(default_data(), own);
    }

    #[test]
    fn expands_only_a_leading_tilde() {
        let home = home().expect("this user has a home directory");
        assert_eq!(expand_tilde("~/drive".into()), home.join("drive"));
        for path in ["/srv/~/drive", "~anna/drive", "./~/drive", "drive"] {
            assert_eq!(expand_tilde(path.into()), Path::new(path));
        }
    }
}
