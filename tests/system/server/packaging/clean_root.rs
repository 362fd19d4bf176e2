//! A small Debian system in a folder, made of the packages of this machine.

use super::LIMIT_S;
use crate::support::process::run;
use std::path::PathBuf;
use std::process::Command;

/// Copies the packages that every Debian system has, the packages `$@`, and all that they depend on to the
/// current directory, with their part of dpkg's database. This takes a few seconds, and debootstrap a minute.
const COPY: &str = r#"
    set -eu
    installed() { dpkg-query -W -f '${db:Status-Abbrev}${Package}\n' "$@" 2>/dev/null | sed -n 's/^ii *//p'; }
    needed() { dpkg-query -W -f '${Pre-Depends},${Depends},' "$@" | tr -d ' ' | tr ',|' '\n\n'; }
    names="$(dpkg-query -W -f '${Priority} ${Package}\n' | sed -n 's/^required //p') $*"
    known=
    while [ "$names" != "$known" ]; do
        known=$names
        names=$(installed $names $(needed $names | sed 's/[(:].*//') | sort -u)
    done
    for link in /bin /sbin /lib*; do
        mkdir -p ".$(readlink -f $link)"
        cp -P $link .
    done
    dpkg-query -L $names | sort -u | tar -cP --no-recursion --ignore-failed-read -T - 2>/dev/null |
        tar -x --keep-directory-symlink 2>/dev/null
    cp usr/share/base-passwd/passwd.master etc/passwd
    cp usr/share/base-passwd/group.master etc/group
    mkdir -p var/lib/dpkg/info var/lib/dpkg/updates
    awk -v names=" $(echo $names) " 'BEGIN { RS = ""; ORS = "\n\n" } index(names, " " $2 " ")' \
        /var/lib/dpkg/status >var/lib/dpkg/status
    for name in format $names; do
        cp /var/lib/dpkg/info/$name /var/lib/dpkg/info/$name[.:]* var/lib/dpkg/info 2>/dev/null || true
    done
"#;

/// Mounts the devices and processes of this machine in the folder `$0`, and runs `$@` with it as its root.
const ENTER: &str =
    r#"mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" "$@""#;

/// A system that has not seen Larder. Only root can use it.
pub struct CleanRoot(tempfile::TempDir);

impl CleanRoot {
    /// Creates a system as small as a container image, with `packages` and all that they depend on.
    pub fn with(packages: &[&str]) -> CleanRoot {
        let folder = tempfile::Builder::new().prefix("larder-test-").tempdir().expect("it is created");
        let mut command = Command::new("sh");
        command.args(["-c", COPY, "sh"]).args(packages).current_dir(folder.path());
        run(&mut command, LIMIT_S).ok();
        CleanRoot(folder)
    }

    /// Returns the path of a file outside the system.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.0.path().join(inside.trim_start_matches('/'))
    }

    /// Returns a command that runs in the system as root.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", ENTER]).arg(self.0.path());
        command.args(arguments).env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }
}
