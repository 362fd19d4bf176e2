//! Reads the `larder.toml` of an earlier release. The file belongs to the operator, and the service
//! may not write to it, so its keys are translated each time that it is read.

use super::directory::{FORMER_KEY_FILE, current_name};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::DeTable;

/// The keys of 25428e47, and their successors.
const RENAMED: [(&str, &str); 7] = [
    ("copy", "backup"),
    ("copy-key", "backup-key"),
    ("copy-lag", "backup-interval"),
    ("copy-keep", "backup-retention"),
    ("copy-local-size", "backup-local-size"),
    ("from", "restore-from"),
    ("drive", "cluster"),
];
/// The key that listed the programs which may not download files, up to aadf18b5.
const INDEXERS: &str = "indexers";

/// Gives old keys their current names. A current key takes precedence over its old name. Returns a
/// warning for each key that has no effect.
pub(crate) fn translate(table: &mut DeTable<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    if table.remove(INDEXERS).is_some() {
        warnings.push(format!(
            "`{INDEXERS}` has no effect; remove it, and run `larder block add NAME` for each program"
        ));
    }

    for (old, new) in RENAMED {
        let Some((key, value)) = table.remove_entry(old) else {
            continue;
        };
        if table.contains_key(new) {
            warnings.push(format!("`{old}` has no effect, because `{new}` is set"));
        } else {
            table.insert(Spanned::new(key.span(), new.into()), value);
        }
    }
    warnings
}

/// Returns where the backup key is that a setting names. The setting may name the key file of a
/// data directory, which [`super::directory`] has renamed since.
pub(crate) fn backup_key_path(configured: &Path) -> PathBuf {
    if configured.ends_with(FORMER_KEY_FILE) && !configured.exists() {
        let renamed = configured.with_file_name(current_name(FORMER_KEY_FILE));
        if renamed.exists() {
            return renamed;
        }
    }
    configured.to_owned()
}

/// Returns those of the `audited` settings that releases up to 25428e47 spelled differently, in
/// their spelling. The audit log has only digests, so it would otherwise report a change.
pub(crate) fn former_spellings(
    audited: &BTreeMap<&'static str, String>,
) -> BTreeMap<&'static str, String> {
    let name = "trusted-proxy";
    let former = audited[name]
        .replace("TrustedProxies", "Proxies")
        .replace("prefix_len", "bits");
    BTreeMap::from([(name, former)])
}
