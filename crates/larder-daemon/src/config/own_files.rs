//! Lists Larder's own files on this machine, which no command may send anywhere.

use super::backup_record::{BackupRecord, as_directory};
use super::options::{GlobalOptions, ServerOptions};
use super::{Config, ConfigFile, SYSTEM_CONFIG_FILE};
use larder_sync::folder::OwnFiles;
use larder_system::paths;
use std::path::PathBuf;

impl Config {
    /// Returns Larder's standard directories, and every data directory, backup, certificate and
    /// secret that a flag or a configuration file names.
    ///
    /// Overridden settings and the default configuration files count too, because a server on this
    /// machine may run with other options than this command.
    pub fn own_files(&self, global: &GlobalOptions, server: &ServerOptions) -> OwnFiles {
        let default_configs = [paths::user_config(), Some(SYSTEM_CONFIG_FILE.into())];
        let other_files: Vec<ConfigFile> = default_configs
            .iter()
            .flatten()
            .filter_map(|path| {
                Config::parse(&std::fs::read_to_string(path).ok()?, path.clone()).ok()
            })
            .map(|config| config.file)
            .collect();

        let mut drives = vec![
            paths::personal_data(),
            Some(paths::SERVICE_DATA.into()),
            global.data.clone(),
        ];
        let mut own = vec![
            paths::config_directory(),
            paths::logins_directory(),
            paths::devices_data(),
            paths::published_data(),
            self.path.clone(),
            global.encryption_key.clone(),
            server.tls_cert.clone(),
            server.tls_key.clone(),
            server.backup.backup_key.clone(),
            server.provider.oidc_client_secret.clone(),
        ];
        own.extend(default_configs);
        for file in other_files.iter().chain([&self.file]) {
            drives.push(file.data.clone());
            own.extend([
                file.encryption_key.clone(),
                file.tls_cert.clone(),
                file.tls_key.clone(),
                file.backup_key.clone(),
                file.oidc_client_secret.clone(),
            ]);
        }

        // A drive remembers where its backup is, even if no setting names the backup anymore.
        for data in drives.into_iter().flatten().map(paths::expand_tilde) {
            if let Ok(Some(backup)) = BackupRecord::read(&data) {
                own.push(as_directory(&backup.url).map(PathBuf::from));
            }
            own.push(Some(data));
        }
        OwnFiles::new(own.into_iter().flatten().map(paths::expand_tilde))
    }
}
