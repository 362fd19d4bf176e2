//! Installs the desktop integration for one user, unless a package has done so for all users. The
//! package puts the same files into system folders, as listed in `packaging/debian/package.toml`.

use larder_core::{Error, Result};
use larder_drive::Clock;
use larder_system::paths;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Embeds files from a folder in `packaging/desktop`, as pairs of a name and a text.
macro_rules! embed {
    ($folder:literal: $($name:literal),+) => {
        &[$((
            $name,
            include_str!(concat!("../../../../../packaging/desktop/", $folder, "/", $name)),
        )),+]
    };
}

type Files = &'static [(&'static str, &'static str)];

const CODE_FOLDER: &str = "larder-desktop";
const EXTENSION: Files = embed!(".": "larder_extension.py");
const AGENT_ENTRY: Files = embed!(".": "larder.desktop");
const MODULES: Files = embed!("larder_desktop":
    "__init__.py", "actions.py", "agent.py", "bus.py", "command.py", "de.json", "dialogs.py",
    "drives.py", "en.json", "file_managers.py", "folders.py", "laptop.py", "launcher.py",
    "mounts.py", "notifications.py", "sidebar.py", "texts.py", "windows.py"
);
const EMBLEMS: Files = embed!("icons":
    "emblem-larder-cached.svg", "emblem-larder-conflict.svg", "emblem-larder-downloading.svg",
    "emblem-larder-failed.svg", "emblem-larder-online-only.svg", "emblem-larder-paused.svg",
    "emblem-larder-pinned.svg", "emblem-larder-unsent.svg"
);
/// The folders below `XDG_DATA_HOME`, and their files.
const DATA_FILES: [(&str, Files); 11] = [
    (CODE_FOLDER, embed!(".": "main.py")),
    ("larder-desktop/larder_desktop", MODULES),
    ("nautilus-python/extensions", EXTENSION),
    ("nemo-python/extensions", EXTENSION),
    ("caja-python/extensions", EXTENSION),
    ("thunarx-python/extensions", EXTENSION),
    ("kio/servicemenus", embed!(".": "larder-menu.desktop")),
    ("applications", AGENT_ENTRY),
    ("applications", embed!(".": "org.larder.Transfers.desktop")),
    ("icons/hicolor/scalable/apps", embed!("icons": "larder.svg")),
    ("icons/hicolor/scalable/emblems", EMBLEMS),
];
/// The line with which a user turns off an autostart entry. Source: the Desktop Application
/// Autostart Specification.
const HIDDEN: &str = "Hidden=true";

/// Where the desktop integration of this user is, or would be.
pub(super) struct Installation {
    user_data: PathBuf,
    /// The data folder in which a package has installed the files, if any.
    packaged_in: Option<PathBuf>,
    /// The user's entry that starts the agent. It overrides the package's entry of the same name.
    autostart: PathBuf,
}

impl Installation {
    pub(super) fn find() -> Result<Self> {
        let mut system_data = paths::system_data().into_iter();
        let user_data = paths::user_data().ok_or_else(paths::no_home_error)?;
        let config = paths::config_directory().ok_or_else(paths::no_home_error)?;
        Ok(Self {
            packaged_in: system_data.find(|data| *data != user_data && main_script(data).exists()),
            user_data,
            autostart: config.with_file_name("autostart/larder.desktop"),
        })
    }

    pub(super) fn is_packaged(&self) -> bool {
        self.packaged_in.is_some()
    }

    pub(super) fn data_folder(&self) -> &Path {
        self.packaged_in.as_ref().unwrap_or(&self.user_data)
    }

    pub(super) fn main_script(&self) -> PathBuf {
        main_script(self.data_folder())
    }

    /// Returns true if the files would go into a folder that belongs to this process's user.
    pub(super) fn is_own_home(&self) -> bool {
        let nearest = self
            .user_data
            .ancestors()
            .find_map(|folder| folder.metadata().ok());
        nearest.is_some_and(|folder| folder.uid() == rustix::process::geteuid().as_raw())
    }

    /// Returns true if the user has turned the agent off, here or in the desktop's settings.
    pub(super) fn is_disabled(&self) -> bool {
        let entry = fs::read_to_string(&self.autostart).unwrap_or_default();
        entry
            .lines()
            .any(|line| line == HIDDEN || line == "X-GNOME-Autostart-enabled=false")
    }

    /// Removes the user's files, and records that they are not wanted.
    pub(super) fn disable(&self) -> Result<()> {
        self.remove_data_files()?;
        write_if_changed(&self.autostart, &format!("{}{HIDDEN}\n", AGENT_ENTRY[0].1))?;
        Ok(())
    }

    /// Brings the user's files up to date with this binary. Returns true if any has changed.
    pub(super) fn update(&self) -> Result<bool> {
        if self.is_packaged() {
            // File managers would load both copies.
            self.remove_data_files()?;
            unless_missing(&self.autostart, fs::remove_file(&self.autostart))?;
            return Ok(false);
        }

        let program = std::env::current_exe().map_err(|e| Error::io("find this program", e))?;
        let exec = format!("\nExec={} ", quote_for_exec(&program));
        let install = |path: &Path, text: &str| {
            // `TryExec` is for the package's entry, which stays when the package is removed.
            let text = text.replace("\nTryExec=larder", "");
            write_if_changed(path, &text.replace("\nExec=larder ", &exec))
        };

        let mut has_changed = install(&self.autostart, AGENT_ENTRY[0].1)?;
        for (path, text) in self.data_files() {
            has_changed |= install(&path, text)?;
        }
        let link = self.user_data.join(CODE_FOLDER).join("larder");
        if !link.read_link().is_ok_and(|target| target == program) {
            unless_missing(&link, fs::remove_file(&link))?;
            symlink(&program, &link).map_err(|e| io_error(&link, e))?;
        }

        if has_changed {
            // Toolkits ignore their cache of icons once this folder is newer.
            let theme = self.user_data.join("icons/hicolor");
            let now = UNIX_EPOCH + Duration::from_nanos(Clock::system().now().0.unsigned_abs());
            let touched = File::open(&theme).and_then(|folder| folder.set_modified(now));
            touched.map_err(|e| io_error(&theme, e))?;
        }
        Ok(has_changed)
    }

    fn data_files(&self) -> impl Iterator<Item = (PathBuf, &'static str)> {
        DATA_FILES.into_iter().flat_map(|(folder, files)| {
            let folder = self.user_data.join(folder);
            files
                .iter()
                .map(move |(name, text)| (folder.join(name), *text))
        })
    }

    fn remove_data_files(&self) -> Result<()> {
        for (path, _) in self.data_files() {
            unless_missing(&path, fs::remove_file(&path))?;
        }
        let code = self.user_data.join(CODE_FOLDER);
        unless_missing(&code, fs::remove_dir_all(&code))
    }
}

fn main_script(data: &Path) -> PathBuf {
    data.join(CODE_FOLDER).join("main.py")
}

/// Writes a file unless it already has this text. Returns true if it was written.
fn write_if_changed(path: &Path, text: &str) -> Result<bool> {
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(false);
    }

    // KDE runs a user's menu entries only if their file is executable.
    let mode = if path.ends_with("larder-menu.desktop") {
        0o755
    } else {
        0o644
    };
    fs::create_dir_all(path.parent().expect("a joined path has a parent"))
        .and_then(|()| fs::write(path, text))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(|e| io_error(path, e))?;
    Ok(true)
}

/// Quotes a program's path. Source: the Desktop Entry Specification, "The Exec key".
fn quote_for_exec(program: &Path) -> String {
    let mut quoted = String::from('"');
    for character in program.to_string_lossy().chars() {
        match character {
            '"' | '`' | '$' => quoted.push_str(r"\\"),
            '\\' => quoted.push_str(r"\\\"),
            '%' => quoted.push('%'),
            _ => {}
        }
        quoted.push(character);
    }
    quoted + "\""
}

fn unless_missing(path: &Path, removal: io::Result<()>) -> Result<()> {
    match removal {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error(path, e)),
        _ => Ok(()),
    }
}

fn io_error(path: &Path, error: io::Error) -> Error {
    Error::io(path.display().to_string(), error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn repository() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
    }

    #[test]
    fn the_binary_and_the_package_install_the_same_files() {
        let manifest = fs::read_to_string(repository().join("packaging/debian/package.toml"))
            .expect("it is read");
        let mut packaged = BTreeSet::new();
        for line in manifest
            .lines()
            .filter(|line| line.contains("[\"packaging/desktop/"))
        {
            let fields: Vec<&str> = line.split('"').collect();
            let (folder, pattern) = fields[1].rsplit_once('/').expect("the source has a folder");
            let (start, end) = pattern.split_once('*').unwrap_or((pattern, pattern));

            for entry in repository()
                .join(folder)
                .read_dir()
                .expect("it is listed")
                .flatten()
            {
                let name = entry.file_name().to_string_lossy().into_owned();
                if name.starts_with(start) && name.ends_with(end) {
                    packaged.insert(Path::new(fields[3]).join(name));
                }
            }
        }

        let installation = Installation {
            user_data: "usr/share".into(),
            packaged_in: None,
            autostart: "etc/xdg/autostart/larder.desktop".into(),
        };
        let mut own: BTreeSet<_> = installation.data_files().map(|(path, _)| path).collect();
        own.insert(installation.autostart);
        assert_eq!(packaged, own);
    }

    #[test]
    fn every_language_of_the_web_app_has_every_message() {
        let placeholders = |language: &str| -> BTreeMap<String, BTreeSet<String>> {
            let file = MODULES
                .iter()
                .find(|(name, _)| *name == format!("{language}.json"));
            let texts: BTreeMap<String, String> =
                serde_json::from_str(file.expect(language).1).expect("the file is valid");
            let names = |text: &str| {
                text.split(['{', '}'])
                    .skip(1)
                    .step_by(2)
                    .map(String::from)
                    .collect()
            };
            texts
                .into_iter()
                .map(|(key, text)| (key, names(&text)))
                .collect()
        };

        for entry in repository()
            .join("web/src/i18n")
            .read_dir()
            .expect("it is listed")
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some((language, ".ts")) = name.split_at_checked(2) {
                assert_eq!(placeholders(language), placeholders("en"));
            }
        }
    }
}
