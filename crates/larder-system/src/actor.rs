//! The actor that this process uses to change the drive, and lookups of local user accounts.

use larder_drive::actor::SERVER_MACHINE;
use larder_drive::{Actor, Frontend};
use std::path::PathBuf;

/// Returns the actor for the server and for commands: the drive's owner, with this process's uid
/// and gid.
pub fn server() -> Actor {
    let (uid, gid) = ids();
    let device = Some(SERVER_MACHINE.to_owned());
    Actor {
        is_owner: true,
        device,
        ..Actor::new(Frontend::Api, uid, gid, "larder")
    }
}

/// Returns this process's uid and gid. Files created over WebDAV are owned by them.
pub fn ids() -> (u32, u32) {
    (
        rustix::process::getuid().as_raw(),
        rustix::process::getgid().as_raw(),
    )
}

/// Returns the name of the local user with this uid, or the uid as a string if it has no name.
pub fn user_name(uid: u32) -> String {
    let uid = uid.to_string();
    match find_account(|account| account.uid == uid) {
        Some(account) => account.name,
        None => uid,
    }
}

/// Returns the home directory of the user `name`.
pub fn home_directory(name: &str) -> Option<PathBuf> {
    find_account(|account| account.name == name).map(|account| account.home)
}

/// Returns the ID of the local group `name`, if this process's user namespace has that ID.
pub fn group_id(name: &str) -> Option<u32> {
    // Source: group(5).
    let groups = std::fs::read_to_string("/etc/group").ok()?;
    let mut entries = groups.lines().map(|line| line.split(':'));
    let mut fields = entries.find(|fields| fields.clone().next() == Some(name))?;
    let gid: u32 = fields.nth(2)?.parse().ok()?;

    // Each line has the first ID of a range, the same outside the namespace, and the length. A
    // kernel without user namespaces lacks the file. Source: user_namespaces(7).
    let Ok(ranges) = std::fs::read_to_string("/proc/self/gid_map") else {
        return Some(gid);
    };
    let is_mapped = ranges.lines().any(|line| {
        let numbers: Vec<u32> = line.split_whitespace().flat_map(str::parse).collect();
        matches!(numbers[..], [first, _, length] if gid >= first && gid - first < length)
    });
    is_mapped.then_some(gid)
}

/// An entry of `/etc/passwd`.
struct Account {
    name: String,
    uid: String,
    home: PathBuf,
}

/// Returns the first account that satisfies `is_wanted`.
fn find_account(is_wanted: impl Fn(&Account) -> bool) -> Option<Account> {
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    passwd.lines().find_map(|line| {
        // Source: passwd(5).
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, uid, _, _, home, _] = fields[..] else {
            return None;
        };
        let account = Account {
            name: name.to_owned(),
            uid: uid.to_owned(),
            home: home.into(),
        };
        is_wanted(&account).then_some(account)
    })
}

/// Returns this machine's host name, as reported by uname(2).
pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_up_user_names_and_home_directories() {
        assert_eq!(
            (user_name(0).as_str(), home_directory("root")),
            ("root", Some("/root".into()))
        );
        assert_eq!(
            (user_name(u32::MAX).as_str(), home_directory("no such user")),
            ("4294967295", None)
        );
    }
}
