//! Mounts a server at each log-in of the user, by the unit `larder@` of systemd.

use crate::cli::context::CliContext;
use crate::cli::systemd::Unit;
use crate::config::paths;
use larder_core::{Error, Result, hex};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The folder in the home directory where a server is mounted if the user names no other.
pub const FOLDER: &str = "Shared";
/// The variable with the URL in the file of a mount. Source: systemd/larder@.service.
const URL: &str = "LARDER_PROJECT=";
/// The folder of these files in the home directory. Source: the same.
const SETTINGS: &str = ".config/larder/mounts";

/// Mounts `url` at `dir`, now and at each log-in. Returns false if systemd does not do that on this machine.
///
/// # Errors
/// `Invalid` for a folder outside of the home directory; `Exists` if another server is mounted there at each
/// log-in; `Unavailable` if the mount fails, with its reason.
pub fn start(context: &CliContext, url: &str, dir: &Path) -> Result<bool> {
    if !Unit::User("larder@.service").exists() {
        eprintln!(
            "larder: systemd does not mount this at your log-ins: run this command again after a restart"
        );
        return Ok(false);
    }
    let home = paths::home().ok_or_else(paths::no_home)?;
    let folder = dir.strip_prefix(&home).ok().and_then(Path::to_str).filter(|folder| !folder.is_empty());
    let outside = || {
        let what = format!("{} is not in your home directory", dir.display());
        Error::invalid(what).advise("choose a folder there, or use a line in /etc/fstab")
    };
    let name = escaped(folder.ok_or_else(outside)?);
    save(&home.join(SETTINGS).join(format!("{name}.env")), url, dir)?;
    let unit = format!("larder@{name}");
    Unit::User(&unit).control(&["enable", "--now"]).map_err(|error| {
        let advice = format!("`systemctl --user disable --now '{unit}'` gives it up");
        error.about(format!("{} is not mounted", dir.display())).advise(advice)
    })?;
    let shown = dir.display();
    let line = format!(
        "Mounted  {shown}, now and at each log-in of yours\n\
         Next     open the files in {shown}; `systemctl --user disable --now '{unit}'` undoes this"
    );
    context.print(&line, &json!({ "ready": true, "mount": shown.to_string(), "unit": unit }));
    Ok(true)
}

/// Writes the file that names the server of a mount. Other settings in it stay.
fn save(file: &Path, url: &str, dir: &Path) -> Result<()> {
    let failed = |e| Error::io(file.display().to_string(), e);
    // A URL may contain these encoded, and systemd reads the file as a shell would.
    let url = url.replace('\\', "%5C").replace('"', "%22");
    let line = format!("{URL}\"{url}\"");
    let present = std::fs::read_to_string(file).unwrap_or_default();
    let known = present.lines().find_map(|line| line.strip_prefix(URL));
    match known.map(|known| known.trim_matches('"')) {
        Some(known) if known == url => return Ok(()),
        Some(known) => {
            let what = format!("{} is for {known}", dir.display());
            let advice = format!("name another folder: `larder mount --always {url} ~/OTHER`");
            return Err(Error::exists(what).advise(advice));
        }
        None => {}
    }
    std::fs::create_dir_all(file.parent().expect("a joined path has a parent")).map_err(failed)?;
    std::fs::write(file, format!("{present}{line}\n")).map_err(failed)
}

/// A server that is to be mounted at each log-in of the user.
pub struct LastingMount {
    pub url: String,
    pub dir: PathBuf,
    /// Why that does not work.
    pub failure: Option<String>,
}

/// Returns all such mounts.
pub fn all() -> Vec<LastingMount> {
    let Some(home) = paths::home() else { return Vec::new() };
    let files = std::fs::read_dir(home.join(SETTINGS)).into_iter().flatten().flatten();
    let read = |file: PathBuf| {
        let name = file.file_stem()?.to_str()?.to_owned();
        let text = std::fs::read_to_string(&file).ok()?;
        let url = text.lines().find_map(|line| line.strip_prefix(URL))?.trim_matches('"').to_owned();
        let failure = Unit::User(&format!("larder@{name}")).failure();
        Some(LastingMount { url, dir: home.join(unescaped(&name)), failure })
    };
    files.filter_map(|entry| read(entry.path())).collect()
}

/// Returns the path in the name of a unit.
fn unescaped(name: &str) -> PathBuf {
    let mut path = Vec::new();
    let mut rest = name.as_bytes();
    while let [first, behind @ ..] = rest {
        let encoded = rest.strip_prefix(b"\\x").and_then(|digits| digits.split_at_checked(2));
        let byte = encoded.and_then(|(digits, _)| hex::bytes(str::from_utf8(digits).ok()?)?.pop());
        path.push(byte.unwrap_or(if *first == b'-' { b'/' } else { *first }));
        rest = encoded.filter(|_| byte.is_some()).map_or(behind, |(_, behind)| behind);
    }
    OsString::from_vec(path).into()
}

/// Returns a path in the name of a unit. Source: systemd.unit(5), "String escaping for inclusion in unit
/// names".
fn escaped(path: &str) -> String {
    let mut name = String::new();
    for (at, byte) in path.bytes().enumerate() {
        match byte {
            b'/' => name.push('-'),
            b'.' if at == 0 => name.push_str("\\x2e"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b':' | b'_' | b'.' => name.push(char::from(byte)),
            _ => name.push_str(&format!("\\x{byte:02x}")),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_names_are_escaped_as_systemd_does() {
        // Source: the output of `systemd-escape --path`.
        for (path, name) in
            [("Shared", "Shared"), ("a/b-c d", "a-b\\x2dc\\x20d"), (".x.y", "\\x2ex.y"), ("ä", "\\xc3\\xa4")]
        {
            assert_eq!((escaped(path).as_str(), unescaped(name)), (name, path.into()));
        }
    }

    #[test]
    fn a_folder_keeps_its_server_and_settings() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let file = place.path().join("mounts/Shared.env");
        let save = |url: &str| save(&file, url, Path::new("/home/anna/Shared"));
        save("https://a:1").expect("the file is new");
        let more = "LARDER_CACHE_SIZE=1GiB\n";
        let text = format!("{}{more}", std::fs::read_to_string(&file).expect("the file is read"));
        std::fs::write(&file, &text).expect("the file is written");
        save("https://a:1").expect("the server is the same");
        assert_eq!(std::fs::read_to_string(&file).expect("the file is read"), text);
        let error = save("https://b:1").expect_err("the folder is taken").to_string();
        assert!(error.contains("https://a:1"), "{error}");
    }
}
