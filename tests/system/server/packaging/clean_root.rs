//! Builds a minimal Debian chroot from the packages installed on this machine.

use super::TIMEOUT_SECS;
use crate::support::process::run;
use std::path::PathBuf;
use std::process::Command;

/// Copies Debian's required packages, the packages in `$@` and all their dependencies into the
/// current directory, along with their entries in the dpkg database. This takes a few seconds,
/// whereas debootstrap takes a minute.
const COPY_PACKAGES_SCRIPT: &str = r#"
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

/// Bind-mounts `/dev` and `/proc` into the directory `$0`, then runs `$@` chrooted there.
const CHROOT_SCRIPT: &str =
    r#"mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" "$@""#;

/// A chroot in which Larder has never been installed. Requires root.
pub struct CleanRoot(tempfile::TempDir);

impl CleanRoot {
    /// Creates a chroot about the size of a container image, with `packages` and their
    /// dependencies.
    pub fn with_packages(packages: &[&str]) -> CleanRoot {
        let folder = tempfile::Builder::new()
            .prefix("larder-test-")
            .tempdir()
            .expect("it is created");
        let mut command = Command::new("sh");
        command
            .args(["-c", COPY_PACKAGES_SCRIPT, "sh"])
            .args(packages)
            .current_dir(folder.path());
        run(&mut command, TIMEOUT_SECS).ok();
        CleanRoot(folder)
    }

    /// Translates a path inside the chroot to a path on the host.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.0.path().join(inside.trim_start_matches('/'))
    }

    /// Builds a command that runs as root inside the chroot.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command
            .args([
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-c",
                CHROOT_SCRIPT,
            ])
            .arg(self.0.path());
        command
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command
    }
}
