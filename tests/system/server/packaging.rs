//! Tests the files that ship with the binary: the systemd units, the helper for mount(8) and fstab,
//! the Debian package and the Dockerfile.

mod adopt_drive;
mod clean_root;
mod container;
mod deb;
mod real_systemd;
mod service;

use crate::support;
use crate::support::process::{ProcessOutput, run, signal, start};
use crate::support::server::{LineProcess, TestEnv, binary};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Timeout in seconds for mounting, using a few files and unmounting.
const TIMEOUT_SECS: u64 = 300;

/// Maximum exposure score that systemd-analyze may give the service, in tenths of a point on its
/// ten-point scale.
const MAX_EXPOSURE: u32 = 40;

fn systemd_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("systemd")
        .join(name)
}

/// Copies a unit, replacing the installed binary with the binary under test.
fn copy_unit(name: &str, to: &Path) {
    let text = std::fs::read_to_string(systemd_file(name)).expect("the unit is read");
    std::fs::create_dir_all(to.parent().expect("the path has a parent"))
        .expect("the folder is created");
    std::fs::write(
        to,
        text.replace("ExecStart=larder", &format!("ExecStart={}", binary())),
    )
    .expect("the copy is written");
}

fn verify(arguments: &[&str], unit: &Path) -> ProcessOutput {
    let runtime = unit.parent().expect("the path has a parent");
    let mut command = Command::new("systemd-analyze");
    // Verifying user units emulates the user's service manager, which needs its own runtime
    // directory.
    command
        .env("XDG_RUNTIME_DIR", runtime)
        .env("SYSTEMD_LOG_LEVEL", "warning");
    run(
        command
            .args(arguments)
            .args(["--man=no", "verify"])
            .arg(unit),
        TIMEOUT_SECS,
    )
}

#[test]
fn units_pass_systemd_analyze() {
    if let Some(reason) = support::missing_requirement(false, &["systemd-analyze"]) {
        return support::skip(&reason);
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let system = folder.path().join("larder.service");
    copy_unit("larder.service", &system);
    let user = folder.path().join("larder-mount@.service");
    copy_unit("larder-mount@.service", &user);
    let project = folder.path().join("larder@.service");
    copy_unit("larder@.service", &project);
    let folders = folder.path().join("larder-device@.service");
    copy_unit("larder-device@.service", &folders);
    let user_flag: &[&str] = &["--user"];
    let units = [
        (&[][..], &system),
        (user_flag, &user),
        (user_flag, &project),
        (user_flag, &folders),
    ];
    for (arguments, unit) in units {
        let output = verify(arguments, unit);
        assert!(
            output.code() == 0 && !output.stderr.contains("larder"),
            "{output}"
        );
    }
    copy_unit(
        "no-mount.conf",
        &folder.path().join("larder.service.d/no-mount.conf"),
    );
    let output = verify(&[], &system);
    assert!(
        output.code() == 0 && !output.stderr.contains("larder"),
        "{output}"
    );
}

#[test]
fn service_is_unprivileged() {
    let text = std::fs::read_to_string(systemd_file("larder.service")).expect("the unit is read");
    let settings: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    for setting in [
        "User=larder",
        "CapabilityBoundingSet=",
        "NoNewPrivileges=yes",
    ] {
        assert!(settings.contains(&setting), "{setting}");
    }
    assert!(
        settings
            .iter()
            .all(|line| !line.starts_with("AmbientCapabilities=") && !line.contains("@mount"))
    );
    let users = std::fs::read_to_string(systemd_file("sysusers.conf")).expect("the file is read");
    assert!(users.lines().any(|line| line.starts_with("u larder ")));
    if let Some(reason) = support::missing_requirement(false, &["systemd-analyze"]) {
        return support::skip(&reason);
    }
    let mut command = Command::new("systemd-analyze");
    let threshold = format!("--threshold={MAX_EXPOSURE}");
    run(
        command
            .args(["security", "--offline=true", &threshold])
            .arg(systemd_file("larder.service")),
        TIMEOUT_SECS,
    )
    .ok();
}

#[test]
fn units_can_read_the_boot_id() {
    for unit in [
        "larder.service",
        "larder-mount@.service",
        "larder@.service",
        "no-mount.conf",
    ] {
        let text = std::fs::read_to_string(systemd_file(unit)).expect("the unit is read");
        // ProcSubset hides /proc/sys, including the boot id. Without the boot id, every start after
        // a kill is as slow as after a power loss.
        assert!(!text.contains("ProcSubset="), "{unit}");
    }
}

/// Runs a script as root in a mount namespace that differs from this machine only in that
/// `mount.larder` and `larder` are installed. The namespace is needed because mount(8) looks for
/// helpers only in /sbin.
fn with_helper_installed(script: &str) {
    if let Some(reason) =
        support::missing_requirement(true, &["unshare", "mount", "umount", "findmnt"])
    {
        return support::skip(&reason);
    }
    if !support::is_root() {
        return support::skip("only root can create a mount namespace");
    }
    let folder = tempfile::Builder::new()
        .prefix("larder-test-")
        .tempdir()
        .expect("the folder is created");
    let installed = folder.path().join("sbin");
    std::fs::create_dir(&installed).expect("the folder is created");
    for name in ["mount.larder", "mount.fuse.larder"] {
        std::fs::copy(systemd_file("mount.larder"), installed.join(name))
            .expect("the file is copied");
    }
    std::os::unix::fs::symlink(binary(), installed.join("larder")).expect("the link is created");
    // The watchdog runs inside the namespace, because the mount is visible only there. `umount -f`
    // aborts the mount.
    let prelude = "set -eux; cd $PLACE; mount --bind sbin /usr/sbin; mkdir data mnt home
        refused() { if \"$@\"; then exit 1; fi; }
        watch() { s=0; while [ $s -lt 100 ]; do kill -0 $$ || exit 0; sleep 1; s=$((s + 1)); done
            umount -f mnt; umount -l mnt; }
        watch >/dev/null 2>&1 &
        end() { code=$?; umount -l mnt 2>/dev/null || true; [ ! -e pid ] || kill $(cat pid) || true
            exit $code; }
        trap end EXIT\n";
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--propagation", "private", "sh", "-c"])
        .arg(format!("{prelude}{script}"));
    let home_dir = folder.path().join("home");
    // mount(8) passes no HOME to its helpers.
    command
        .env("XDG_CONFIG_HOME", home_dir.join(".config"))
        .env("XDG_DATA_HOME", home_dir.join(".local/share"));
    command.env("PLACE", folder.path()).env("HOME", home_dir);
    command
        .env_remove("LARDER_DATA")
        .env_remove("LARDER_CONFIG");
    run(&mut command, TIMEOUT_SECS).ok();
}

#[test]
fn fstab_line_mounts_and_unmounts() {
    with_helper_installed(
        r#"
        echo "$PLACE/data $PLACE/mnt larder allow_other,nofail,_netdev,x-systemd.automount 0 0" > fstab
        mount -T fstab mnt
        [ "$(findmnt -n -o SOURCE mnt)" = "$PLACE/data" ]
        findmnt -n -o OPTIONS mnt | grep -q allow_other
        findmnt -n -o FSTYPE mnt | grep -q larder
        echo kept > mnt/file
        su nobody -s /bin/sh -c "cat $PLACE/mnt/file" | grep -q kept
        umount mnt
        refused findmnt mnt
        # umount(8) does not wait for the process of the mount, which has the data directory a moment longer;
        # mount(8) does.
        mount -T fstab mnt
        grep -q kept mnt/file
        umount mnt
        "#,
    );
}

#[test]
fn helper_mounts_read_only_and_rejects_unknown_options() {
    with_helper_installed(
        r#"
        mount -t larder "$PLACE/data" mnt -o ro
        findmnt -n -o OPTIONS mnt | grep -q ro
        refused touch mnt/file
        umount mnt
        code=0; mount -t larder "$PLACE/data" mnt -o nonsense || code=$?
        [ "$code" = 32 ]
        code=0; mount.larder "$PLACE/data" || code=$?
        [ "$code" = 1 ]
        refused findmnt mnt
        "#,
    );
}

#[test]
fn mount_options_change_by_remounting() {
    with_helper_installed(
        r#"
        mount -t larder "$PLACE/data" mnt -o noexec
        echo kept > mnt/file
        mount -o remount,ro mnt
        findmnt -n -o OPTIONS mnt | grep -q '^ro,.*noexec'
        refused touch mnt/file
        grep -q kept mnt/file

        # Options about access times are accepted, but reads change none.
        mount -o remount,rw,strictatime mnt
        findmnt -n -o OPTIONS mnt | grep -q noatime
        touch -a -d @5 mnt/file
        cat mnt/file
        [ "$(stat -c %X mnt/file)" = 5 ]

        exec 3>>mnt/file
        refused mount -o remount,ro mnt
        exec 3>&-
        umount mnt
        "#,
    );
}

#[test]
fn fstab_can_allow_set_id_programs_and_devices() {
    with_helper_installed(
        r#"
        export LIBMOUNT_FSTAB="$PLACE/fstab"
        echo "$PLACE/data $PLACE/mnt larder suid,dev 0 0" > fstab
        mount mnt
        findmnt -n -o OPTIONS mnt | refused grep -e nosuid -e nodev
        umount mnt && mount -o nosuid mnt
        findmnt -n -o OPTIONS mnt | grep nosuid | grep -v nodev
        umount mnt
        "#,
    );
}

#[test]
fn fstab_lines_mount_a_server_or_one_of_its_projects() {
    with_helper_installed(
        r#"
        LARDER_ADMIN_PASSWORD=long-secret larder up --no-mount --daemon --data "$PLACE/data" \
            --listen 127.0.0.1:0 > said
        larder status --data "$PLACE/data" --json > status
        sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' status > pid
        url=$(sed -n 's|^WebDAV *\(.*\)/dav/home/$|\1|p' said)
        printf %s long-secret | larder login "$url" --user admin --password-stdin
        echo "$url/ $PLACE/mnt larder nofail,_netdev 0 0" > fstab
        mount -T fstab mnt
        findmnt mnt
        echo kept > mnt/home/file
        umount -R mnt
        refused findmnt mnt
        mount -T fstab mnt
        grep -q kept mnt/home/file
        larder umount mnt
        refused findmnt mnt
        [ -z "$(ls -A mnt)" ]

        echo "$url/home $PLACE/mnt larder nofail,_netdev 0 0" > fstab
        mount -a -T fstab
        # /proc/mounts shows another source, so mount(8) tries again.
        mount -a -T fstab
        grep -q kept mnt/file
        umount mnt
        "#,
    );
}

/// Stands in for systemd by receiving a service's notifications.
struct Notifications(UnixDatagram);

impl Notifications {
    fn listen(env: &TestEnv) -> Notifications {
        let socket = UnixDatagram::bind(env.path("notify")).expect("the socket is created");
        socket
            .set_read_timeout(Some(Duration::from_secs(TIMEOUT_SECS)))
            .expect("timeout was set");
        Notifications(socket)
    }

    /// Returns the next notification.
    #[track_caller]
    fn next(&self) -> String {
        let mut bytes = [0; 4096];
        let length = self
            .0
            .recv(&mut bytes)
            .expect("the service sent its status in time");
        // The final newline is optional. Source: sd_notify(3).
        String::from_utf8_lossy(&bytes[..length])
            .trim_end()
            .to_owned()
    }

    /// Consumes a pending notification, and returns true if there was one.
    fn has_notification(&self) -> bool {
        self.0
            .set_nonblocking(true)
            .expect("socket mode was changed");
        let has_any = self.0.recv(&mut [0; 4096]).is_ok();
        self.0
            .set_nonblocking(false)
            .expect("socket mode was changed");
        has_any
    }

    /// Returns the next notification that is not a watchdog message. The watchdog runs on its own
    /// timer, so its messages can arrive at any point, even before `READY=1`.
    #[track_caller]
    fn next_state(&self) -> String {
        loop {
            let notification = self.next();
            if notification != "WATCHDOG=1" {
                return notification;
            }
        }
    }
}

/// Returns the command `larder …` with the environment that systemd sets.
fn service(env: &TestEnv, arguments: &[&str]) -> Command {
    let mut command = env.command(arguments);
    command
        .env("NOTIFY_SOCKET", env.path("notify"))
        .env("WATCHDOG_USEC", "200000");
    command
        .env_remove("WATCHDOG_PID")
        .env_remove("LARDER_ADMIN_PASSWORD");
    command
}

#[test]
fn systemd_gets_the_status_but_no_password() {
    let env = TestEnv::new();
    let notifications = Notifications::listen(&env);
    let server = LineProcess::start(&mut service(
        &env,
        &["up", "--no-mount", "--listen", "127.0.0.1:0"],
    ));
    let [_, user] = [(); 2].map(|()| server.line(TIMEOUT_SECS));
    let password = user
        .split("password ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .expect("a password is printed");
    let ready = notifications.next_state();
    let status = ready
        .strip_prefix("READY=1\nSTATUS=")
        .expect("the server is ready");
    assert!(
        status.starts_with("WebDAV http://") && !status.contains(password),
        "{ready}"
    );
    for _ in 0..3 {
        assert_eq!(notifications.next(), "WATCHDOG=1");
    }
    signal(server.id(), libc::SIGTERM);
    assert_eq!(notifications.next_state(), "STOPPING=1");
}

#[test]
fn mount_service_exits_when_the_server_unmounts() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3"]) {
        return support::skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mount_point = env.path("point");
    std::fs::create_dir(&mount_point).expect("the mount point is created");
    let _watchdog = support::watchdog::Watchdog::start(&mount_point, TIMEOUT_SECS);
    let notifications = Notifications::listen(&env);
    let data = env.data_dir().display().to_string();
    let dir = mount_point.display().to_string();
    let is_mounted = || {
        std::fs::read_to_string("/proc/self/mounts")
            .expect("the mount table is read")
            .contains(&dir)
    };
    for by_signal in [true, false] {
        let service = start(&mut service(&env, &["mount", &data, &dir]));
        let ready = notifications.next_state();
        assert!(ready.starts_with("READY=1\nSTATUS=mounted at "), "{ready}");
        assert_eq!(notifications.next(), "WATCHDOG=1");
        assert!(is_mounted());
        if by_signal {
            service.signal(libc::SIGTERM);
            assert_eq!(notifications.next_state(), "STOPPING=1");
        } else {
            env.run(&["umount", &dir], TIMEOUT_SECS).ok();
        }
        service.finish(TIMEOUT_SECS).ok();
        assert!(!is_mounted());
        while notifications.has_notification() {}
    }
    assert!(server.stop().success());
}

#[test]
fn all_projects_mount_is_a_single_systemd_service() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3"]) {
        return support::skip(&reason);
    }
    let server_env = TestEnv::new();
    let server = server_env.start();
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    env.log_in(server.address());
    let notifications = Notifications::listen(&env);
    let url = format!("http://{}/", server.address());
    let service = start(&mut service(
        &env,
        &["mount", &url, &env.mount_point().display().to_string()],
    ));
    let ready = notifications.next_state();
    assert!(ready.starts_with("READY=1\nSTATUS=mounted at "), "{ready}");
    assert_eq!(notifications.next(), "WATCHDOG=1");
    assert!(support::watchdog::is_mounted(&env.mount_point()));
    service.signal(libc::SIGTERM);
    assert_eq!(notifications.next_state(), "STOPPING=1");
    service.finish(TIMEOUT_SECS).ok();
    assert!(!support::watchdog::is_mounted(&env.mount_point()));
    assert!(server.stop().success());
}

#[test]
fn mount_helper_uses_the_running_server() {
    with_helper_installed(
        r#"
        LARDER_ADMIN_PASSWORD=long-secret larder up --no-mount --daemon --data "$PLACE/data" \
            --listen 127.0.0.1:0 > said
        larder status --data "$PLACE/data" --json > status
        sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' status > pid
        url=$(sed -n 's/^WebDAV *//p' said)
        mount -t larder "$PLACE/data" mnt -o allow_other
        [ "$(findmnt -n -o SOURCE mnt)" = "$PLACE/data" ]
        echo kept > mnt/file
        curl -fsS -m 20 -u admin:long-secret "${url}file" | grep -q kept
        umount mnt
        curl -fsS -m 20 -u admin:long-secret "${url}file" | grep -q kept
        "#,
    );
}
