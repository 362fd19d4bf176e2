//! Saves options in the service's configuration, after checking that the service's user can use
//! them.

use super::system::{
    SERVICE_USER, check_reachable, create_empty_file, create_on_other_disk, run_as_service,
};
use crate::context::CliContext;
use larder_core::{Error, Result};
use larder_daemon::config::SYSTEM_CONFIG_FILE;
use larder_daemon::config::backup_record::{BackupRecord, as_directory};
use larder_daemon::config::options::{ListenAddress, ServerOptions};
use larder_daemon::config::remembered;
use larder_daemon::notify::NotifyTarget;
use larder_system::shell::shell_quote;
use larder_system::tls::self_signed;
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The service's environment variables, which only root can read. See systemd/larder.service.
const ENVIRONMENT_FILE: &str = "/etc/larder/environment";

/// Saves `--listen`, `--backup`, `--show` and `--notify` for the drive in `data`.
///
/// # Errors
/// `Denied` or `NotFound` if the service could not use a directory; `Invalid` for a bad value, or
/// if other machines would lose access.
pub fn save(context: &CliContext, options: &ServerOptions, data: &Path) -> Result<()> {
    let old_text = match std::fs::read_to_string(SYSTEM_CONFIG_FILE) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|e| Error::io(SYSTEM_CONFIG_FILE, e))?,
    };
    let mut text = old_text.clone();
    let has_setting = text.lines().any(|line| sets(line, "listen"));
    let listen = match options.listen {
        Some(ListenAddress::Socket(address)) => Some(address),
        Some(ListenAddress::Port(_)) => Some(context.config.server_for(data, options)?.listen),
        None if has_setting => None,
        None => remembered::listen(data),
    };
    if let Some(listen) = listen {
        text = with_setting(&text, "listen", &json!(listen.to_string()));
    } else if !has_setting && data.join(self_signed::CERT_FILE).exists() {
        // A certificate shows that the drive has served other machines, but not on which address.
        let hint = "add `--listen 0.0.0.0` to allow them, or `--listen 127.0.0.1` to keep them out";
        return Err(Error::invalid("other machines may be using this drive").with_hint(hint));
    }

    let backup = context.config.backup(&options.backup)?.url;
    let has_backup_option = options.backup.backup.is_some();
    if has_backup_option && let Some(url) = &backup {
        if as_directory(url).is_none() {
            let hint = format!(
                "set `backup` in {SYSTEM_CONFIG_FILE}, and credentials in {ENVIRONMENT_FILE}"
            );
            return Err(
                Error::invalid("with --service, --backup must be a directory").with_hint(hint),
            );
        }

        // A drive has only one backup, so a second one would make the service fail at every start.
        // A directory that is not empty is accepted, because the backup may have been moved there.
        let has_objects = std::fs::read_dir(url).is_ok_and(|mut entries| entries.next().is_some());
        if let Some(current) = BackupRecord::read(data)?
            && current.url != *url
            && !has_objects
        {
            return Err(Error::invalid(format!(
                "this drive already has a backup in {}",
                current.url
            ))
            .with_hint("to start a new backup, run `sudo larder backup stop` first"));
        }

        if !Path::new(url).exists() {
            create_on_other_disk(Path::new(url))?;
        }
        text = with_setting(&text, "backup", &json!(url));
    }
    if let Some(url) = backup.or(BackupRecord::read(data)?.map(|record| record.url)) {
        check_backup_access(&url)?;
    }

    if options.show.is_some() {
        // Keep the folders that the configuration file already lists.
        let mut dirs = context.config.show(&ServerOptions::default())?;
        for dir in context.config.show(options)? {
            check_readable(&dir)?;
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }
        text = with_setting(&text, "show", &json!(dirs));
    }

    if let Some(notify) = &options.notify {
        save_notify(notify)?;
    }

    if text == old_text {
        return Ok(());
    }
    if old_text.is_empty() {
        // The service's user must be able to read the file, regardless of the umask.
        create_empty_file(SYSTEM_CONFIG_FILE, "644")?;
    }
    std::fs::write(SYSTEM_CONFIG_FILE, text).map_err(|e| Error::io(SYSTEM_CONFIG_FILE, e))
}

/// Returns true if `line` assigns a value to `key`.
fn sets(line: &str, key: &str) -> bool {
    line.split_once('=')
        .is_some_and(|(name, _)| name.trim() == key)
}

/// Returns the TOML document `text` with `key` set to `value`, which is a string or a list of
/// strings. JSON and TOML have the same syntax for those.
fn with_setting(text: &str, key: &str, value: &Value) -> String {
    let mut result = format!("{key} = {value}\n");
    // Copy all lines except the old setting. That may span several lines, so collect its lines
    // until they form valid TOML.
    let mut old_setting = String::new();
    for line in text.split_inclusive('\n') {
        if old_setting.is_empty() && !sets(line, key) {
            result.push_str(line);
            continue;
        }
        old_setting.push_str(line);
        if toml::from_str::<toml::Table>(&old_setting).is_ok() {
            old_setting.clear();
        }
    }
    result
}

/// Saves `notify` in the service's environment. It may contain a password, and every user can read
/// the configuration file.
fn save_notify(notify: &str) -> Result<()> {
    NotifyTarget::parse(notify).map_err(|error| Error::invalid(format!("--notify: {error}")))?;
    if !Path::new(ENVIRONMENT_FILE).exists() {
        create_empty_file(ENVIRONMENT_FILE, "600")?;
    }

    let io_error = |e| Error::io(ENVIRONMENT_FILE, e);
    std::fs::set_permissions(ENVIRONMENT_FILE, Permissions::from_mode(0o600)).map_err(io_error)?;
    let text = std::fs::read_to_string(ENVIRONMENT_FILE).map_err(io_error)?;
    let other_lines: String = text
        .split_inclusive('\n')
        .filter(|line| !sets(line, "LARDER_NOTIFY"))
        .collect();

    // Source: EnvironmentFile= in systemd.exec(5).
    let mut value = notify.trim().to_owned();
    for special in ['\\', '"', '`', '$'] {
        value = value.replace(special, &format!("\\{special}"));
    }
    std::fs::write(
        ENVIRONMENT_FILE,
        format!("LARDER_NOTIFY=\"{value}\"\n{other_lines}"),
    )
    .map_err(io_error)
}

/// Checks that the service can write to a backup in a directory. The owner is not changed
/// automatically, because the path may come from a file that an ordinary user controls.
fn check_backup_access(url: &str) -> Result<()> {
    if as_directory(url).is_none() {
        return Ok(());
    }
    if !Path::new(url).exists() {
        return Err(
            Error::not_found(format!("the backup is not at {url}")).with_hint("mount its disk")
        );
    }
    check_reachable(Path::new(url))?;
    // Look for an entry that the service cannot read, or a directory that it cannot write to.
    let mut find = vec!["find", "-H", url];
    find.extend("( ! -readable -o -type d ! -writable ) -print -quit".split(' '));
    if run_as_service(&find).is_ok_and(|inaccessible| inaccessible.is_empty()) {
        return Ok(());
    }
    Err(Error::denied(format!(
        "the service could not write to the backup in {url}"
    ))
    .with_hint(format!(
        "run `sudo chown -R {SERVICE_USER}: {}`; for exFAT or SMB, mount the disk with \
         uid={SERVICE_USER} instead",
        shell_quote(url)
    )))
}

/// Checks that the service can list a folder that it is to show.
fn check_readable(dir: &Path) -> Result<()> {
    let dir = dir
        .canonicalize()
        .map_err(|e| Error::io(dir.display().to_string(), e))?;
    check_reachable(&dir)?;
    let dir = dir.display().to_string();
    if run_as_service(&["test", "-r", &dir, "-a", "-x", &dir]).is_ok() {
        return Ok(());
    }
    Err(
        Error::denied(format!("the service's user cannot read {dir}")).with_hint(format!(
            "allow it with `sudo setfacl -R -m u:{SERVICE_USER}:rX,d:u:{SERVICE_USER}:rX {}`",
            shell_quote(&dir)
        )),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_a_setting_that_spans_lines_and_keeps_the_rest() {
        let text = "# Mine\nshow = [\n  \"/a [1]\", # ]\n]\nlog = \"warn\"";
        let changed = with_setting(text, "show", &json!(["/b \"2\""]));
        assert_eq!(changed, "show = [\"/b \\\"2\\\"\"]\n# Mine\nlog = \"warn\"");
    }
}
