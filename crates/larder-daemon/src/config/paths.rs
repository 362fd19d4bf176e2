//! The directories of this user: for configuration, and for the data of programs. Source: XDG Base Directory
//! Specification 0.8.

use larder_core::Error;
use std::path::{Path, PathBuf};

/// Returns the home directory.
pub fn home() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home != Path::new(""))
}

/// Replaces `~` at the beginning of a path by the home directory. Shells do that for `--data ~/drive`, but
/// not for `--data=~/drive`, and no one does it for the configuration file.
pub fn expanded(path: PathBuf) -> PathBuf {
    let below_home = path.strip_prefix("~").ok().and_then(|rest| Some(home()?.join(rest)));
    below_home.unwrap_or(path)
}

/// Returns the directory for this user's configuration of Larder.
pub fn config_directory() -> Option<PathBuf> {
    Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("larder"))
}

/// Returns the path of this user's configuration file.
pub fn user_config() -> Option<PathBuf> {
    Some(config_directory()?.join("larder.toml"))
}

/// Returns the directory where programs keep this user's data.
pub fn user_data() -> Option<PathBuf> {
    user_directory("XDG_DATA_HOME", ".local/share")
}

/// Data directory of the system service. Source: systemd/larder.service.
pub const SERVICE_DATA: &str = "/var/lib/larder";

/// Returns the default data directory of a drive: that of the service for those who may read it, unless they
/// have a drive of their own.
pub fn default_data() -> Option<PathBuf> {
    usual_data(own_data(), Path::new(SERVICE_DATA))
}

/// Returns the data directory of this user's own drive.
pub fn own_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder"))
}

/// Returns the drives in the home directories of this machine, as far as this user may see them.
pub fn tried_drives() -> Vec<PathBuf> {
    let homes = std::fs::read_dir("/home").into_iter().flatten().flatten();
    let drives = homes.map(|home| home.path().join(".local/share/larder"));
    drives.filter(|data| holds_drive(data)).collect()
}

fn usual_data(own: Option<PathBuf>, service: &Path) -> Option<PathBuf> {
    let has_own = own.as_ref().is_some_and(|own| holds_drive(own));
    // Only root and the user of the service can look into its directory.
    if !has_own && holds_drive(service) { Some(service.to_path_buf()) } else { own }
}

/// Files that show that a data directory holds a drive.
pub const DRIVE: [&str; 2] = ["superblock", "segments"];

/// Returns true if `data` holds a drive, even one without its superblock.
pub fn holds_drive(data: &Path) -> bool {
    DRIVE.iter().any(|name| data.join(name).exists())
}

/// Returns the folder with the data directories of mounts, in a folder for each server.
pub fn devices_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder-devices"))
}

/// Returns the folder with the data directories of published folders.
pub fn published_data() -> Option<PathBuf> {
    Some(user_data()?.join("larder-published"))
}

/// Returns the folder with the log-ins of this machine.
pub fn log_ins() -> Option<PathBuf> {
    Some(config_directory()?.join("servers"))
}

/// Returns the folders in `dir` that no other machine may get, relative to it: this user's log-ins, and the
/// data of drives, mounts and published folders. Also `data`, a data directory at another place. `dir` must
/// have no symbolic links in its path.
pub fn private_folders(dir: &Path, data: Option<PathBuf>) -> Vec<PathBuf> {
    let usual = [log_ins(), own_data(), devices_data(), published_data()];
    let all = usual.into_iter().chain([data]).flatten();
    let inner = all.filter_map(|folder| {
        let folder = folder.canonicalize().unwrap_or(folder);
        folder.strip_prefix(dir).ok().map(Path::to_path_buf)
    });
    inner.filter(|folder| folder != Path::new("")).collect()
}

/// Returns the error for a user without a default data directory.
pub fn no_home() -> Error {
    Error::invalid("--data is needed: this user has no home directory")
}

/// Returns the directory that the XDG variable `variable` names, else `below_home` in the home directory.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn user_directory(variable: &str, below_home: &str) -> Option<PathBuf> {
    let set =
        std::env::var_os(variable).map(PathBuf::from).and_then(|path| path.is_absolute().then_some(path));
    set.or_else(|| home().map(|home| home.join(below_home)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drive_of_the_service_is_meant_unless_there_is_an_own_one() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let [own, service] = ["own", "service"].map(|name| place.path().join(name));
        let usual = || usual_data(Some(own.clone()), &service).expect("there is a home directory");
        assert_eq!(usual(), own, "the first start makes one");
        std::fs::create_dir_all(service.join("segments")).expect("the folder is created");
        assert_eq!(usual(), service);
        std::fs::create_dir_all(own.join("segments")).expect("the folder is created");
        assert_eq!(usual(), own);
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let home = home().expect("this user has a home directory");
        assert_eq!(expanded("~/drive".into()), home.join("drive"));
        for path in ["/srv/~/drive", "~anna/drive", "./~/drive", "drive"] {
            assert_eq!(expanded(path.into()), Path::new(path));
        }
    }

    #[test]
    fn private_folders_are_found_at_any_depth() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let dir = place.path().canonicalize().expect("the folder exists");
        let found = |data: &str| private_folders(&dir, Some(dir.join(data)));
        assert_eq!(found("in/data"), [Path::new("in/data")]);
        assert!(found("").is_empty(), "the folder itself is what the user wants");
        assert_eq!(private_folders(Path::new("/"), None).len(), 4);
    }
}
