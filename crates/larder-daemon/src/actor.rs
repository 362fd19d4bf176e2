//! The actor on whose behalf this process changes the drive, and the users of this machine.

use larder_drive::actor::SERVER_MACHINE;
use larder_drive::{Actor, Door};
use std::path::PathBuf;

/// Returns the actor of the server and of commands: the owner, with the user and group of this process.
pub fn server() -> Actor {
    let (uid, gid) = ids();
    let device = Some(SERVER_MACHINE.to_owned());
    Actor { is_owner: true, device, ..Actor::new(Door::Api, uid, gid, "larder") }
}

/// Returns the user and group of this process. They own files that are created over WebDAV.
pub fn ids() -> (u32, u32) {
    (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw())
}

/// Returns the name of a user of this machine, or the number if it has none.
pub fn name_of(user: u32) -> String {
    account(|_, id| id == user.to_string()).map_or_else(|| user.to_string(), |[name, ..]| name)
}

/// Returns the home directory of the user `name`.
pub fn home_of(name: &str) -> Option<PathBuf> {
    account(|other, _| other == name).map(|[_, _, home]| home.into())
}

/// Returns name, id and home directory of the first user of this machine for whom `is_wanted` is true.
fn account(is_wanted: impl Fn(&str, &str) -> bool) -> Option<[String; 3]> {
    let listed = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    listed.lines().find_map(|line| {
        // Source: passwd(5).
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, id, _, _, home, _] = fields[..] else { return None };
        is_wanted(name, id).then(|| [name, id, home].map(str::to_owned))
    })
}

pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_have_names_and_homes() {
        assert_eq!((name_of(0).as_str(), home_of("root")), ("root", Some("/root".into())));
        assert_eq!((name_of(u32::MAX).as_str(), home_of("no such user")), ("4294967295", None));
    }
}
