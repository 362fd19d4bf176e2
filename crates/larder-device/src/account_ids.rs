//! Ties state that was stored without an account to the account that it turns out to belong to.
//!
//! Caches and synced folders belong to a [login's ID](crate::credentials::RegisteredServer::id),
//! which is normally a hash of the server's identifier for the account. Early releases did not know
//! that identifier, and a migration cannot wait for the server. Their state therefore gets an ID of
//! its own. The file `accounts` among the logins records which account each such ID stands for. It
//! outlives a logout, like the state itself.

use crate::state_file::read_json;
use larder_client::save_json;
use larder_core::{ChunkId, Error, Result};
use larder_store::log::Disk;
use larder_system::paths::{logins_directory, no_home_error};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;

const FILE_NAME: &str = "accounts";

/// What tells two accounts at one URL apart, without asking the server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claimant {
    pub user: String,
    /// The trusted certificates. With other ones, the URL may lead to another server.
    pub ca: Option<String>,
}

/// Whom an ID stands for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Owner {
    /// The server has not named the account yet.
    Presumed {
        /// The address under which the state was stored.
        url: String,
        /// The login there, unless the user had logged out.
        login: Option<Claimant>,
    },
    /// The account with this hash.
    Account(String),
}

/// Returns the ID for the state that was stored under `url`, while `login` was there.
pub(crate) fn presume(url: &str, login: Option<Claimant>) -> Result<String> {
    let id = format!("{:016x}", ChunkId::from_body(url.as_bytes()).prefix());
    update(|owners| {
        owners.entry(id.clone()).or_insert_with(|| Owner::Presumed {
            url: url.to_owned(),
            login,
        });
    })?;
    Ok(id)
}

/// Records that `id` stands for `account`, unless its account is known already.
pub(crate) fn confirm(id: &str, account: &str) -> Result<()> {
    update(|owners| {
        if let Some(owner @ Owner::Presumed { .. }) = owners.get_mut(id) {
            *owner = Owner::Account(account.to_owned());
        }
    })
}

/// Returns the ID for a new login at `url`, whose account has the hash `account`.
pub(crate) fn id_of(account: &str, url: &str, login: &Claimant) -> Result<String> {
    let mut found = None;
    update(|owners| found = choose(owners, account, url, login))?;
    Ok(found.unwrap_or_else(|| account.to_owned()))
}

fn choose(
    owners: &BTreeMap<String, Owner>,
    account: &str,
    url: &str,
    new: &Claimant,
) -> Option<String> {
    let is_confirmed = |owner: &Owner| matches!(owner, Owner::Account(known) if known == account);
    let is_presumed = |owner: &Owner| match owner {
        Owner::Presumed { url: at, login } => {
            at == url && login.as_ref().is_none_or(|old| old == new)
        }
        Owner::Account(_) => false,
    };

    let confirmed = owners.iter().find(|(_, owner)| is_confirmed(owner));
    let found = confirmed.or_else(|| owners.iter().find(|(_, owner)| is_presumed(owner)));
    found.map(|(id, _)| id.clone())
}

/// Passes the owners to `change` under a lock, and saves them if they have changed.
fn update(change: impl FnOnce(&mut BTreeMap<String, Owner>)) -> Result<()> {
    let disk = Disk::new(logins_directory().ok_or_else(no_home_error)?, None);
    disk.create_root()?;
    let lock = File::open(disk.root()).and_then(|folder| folder.lock().map(|()| folder));
    let _lock = lock.map_err(|e| Error::io(disk.root().display().to_string(), e))?;

    let before: BTreeMap<String, Owner> = read_json(disk.root(), FILE_NAME)?.unwrap_or_default();
    let mut owners = before.clone();
    change(&mut owners);
    if owners == before {
        return Ok(());
    }
    save_json(&disk, FILE_NAME, &owners)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_without_an_account_goes_to_its_own_user_only() {
        let login = |user: &str, ca: &str| Claimant {
            user: user.to_owned(),
            ca: Some(ca.to_owned()),
        };
        let presumed = |url: &str, user: Option<&str>| Owner::Presumed {
            url: url.to_owned(),
            login: user.map(|user| login(user, "pinned")),
        };
        let owners = BTreeMap::from([
            ("anna".to_owned(), presumed("https://a", Some("anna"))),
            ("logged-out".to_owned(), presumed("https://b", None)),
            ("known".to_owned(), Owner::Account("1234".to_owned())),
        ]);

        for (account, url, user, expected) in [
            ("ffff", "https://a", "anna", Some("anna")),
            ("ffff", "https://a", "ben", None),
            ("ffff", "https://b", "ben", Some("logged-out")),
            ("ffff", "https://c", "anna", None),
            ("1234", "https://c", "anna", Some("known")),
            ("1234", "https://b", "anna", Some("known")),
        ] {
            let chosen = choose(&owners, account, url, &login(user, "pinned"));
            assert_eq!(chosen.as_deref(), expected, "{account} {url} {user}");
        }

        let at_another_server = login("anna", "another certificate");
        assert_eq!(
            choose(&owners, "ffff", "https://a", &at_another_server),
            None
        );
    }
}
