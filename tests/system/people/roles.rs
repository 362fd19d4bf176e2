//! Tests that a user's role decides what they may do in a mount of a server's project, even though
//! their uid differs from machine to machine.

#![cfg(target_os = "linux")]

use crate::support::process::{self, ProcessOutput};
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::world::World;
use crate::support::{is_root, missing_requirement, skip};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use std::process::Command;

/// Time limit of a mount in these tests, in seconds.
const TIMEOUT_SECS: u64 = 300;
/// User ids on the users' own machines, and on the server. fusermount3 mounts only for ids that
/// have a user name, which the first two have on Debian.
const EDITOR_UID: u32 = 65_534;
const VIEWER_UID: u32 = 2;
const SERVER_UID: u32 = 65_533;

/// Script that changes files stored by others, regardless of their owner. Only the lack of any
/// write bit protects a file's content.
const CHANGE_SCRIPT: &str = r#"
    [ "$(stat -c %u:%g . closed closed/file | sort -u)" = "$(id -u):$(id -g)" ]
    [ "$(stat -c %a closed/file)" = 400 ]
    grep -q private closed/file
    refused [ -w closed/file ]
    refused sh -c 'echo more >>closed/file'
    refused sh -c ': >closed/file'
    refused perl -e 'truncate "closed/file", 0 or die'
    cp closed/file closed/copy
    grep -q private closed/copy
    chmod u+w closed/file
    [ -w closed/file ]
    echo more >>closed/file
    chmod +x closed/file
    chown 5:5 closed/file
    touch -d @5 closed/file
    mv closed/file closed/moved
    mkdir closed/new
    rm closed/moved
    rm -r closed
"#;

/// Copies the folder `$1` with programs that keep attributes, and works in a repository.
const COPY_SCRIPT: &str = r#"
    list() { find "$1" -printf '%P %y %m %T@ %l\n' | sort; }
    for name in cp tar rsync; do
        case $name in
        cp) cp -a "$1" cp ;;
        tar) mkdir tar; tar --format=posix -C "$1" -c . | tar -C tar -xp ;;
        # By default, it takes times within the same second for equal.
        rsync) rsync -a --modify-window=-1 "$1/" rsync ;;
        esac
        [ "$(list "$1")" = "$(list $name)" ]
    done
    # Without the owners, which root cannot keep.
    [ -z "$(rsync -rlptDi "$1/" rsync)" ]
    git init -q work
    cp "$1/script" work
    git -C work add .
    git -C work -c user.name=a -c user.email=a@example.org commit -qm first
    git clone -q work clone
    git -C clone fsck --strict
    ./clone/script
"#;

/// A machine on which one user mounts the server's `home` project.
struct Machine {
    env: TestEnv,
    binary: PathBuf,
    user: u32,
    _mount: LineProcess,
}

impl Machine {
    /// Logs in, and mounts with these extra arguments.
    fn start(world: &World, (user, name): (u32, &str), arguments: &[&str]) -> Machine {
        let env = TestEnv::new().with_mount(TIMEOUT_SECS);
        let binary = env.copy_binary();
        for folder in [env.path(""), env.path("home"), env.mount_point()] {
            chown(&folder, Some(user), Some(user)).expect("the owner is changed");
            fs::set_permissions(folder, Permissions::from_mode(0o755))
                .expect("the mode is changed");
        }
        let url = format!("http://{}", world.server().address());
        let larder = |arguments: &[&str]| {
            let mut command = command_as(&env, user);
            command.arg(&binary).args(env.command(arguments).get_args());
            command
        };
        let login = &mut larder(&["login", &url, "--user", name, "--password-stdin"]);
        process::start(login)
            .feed(PASSWORD.as_bytes())
            .finish(60)
            .ok();
        let mut mounting = larder(&["mount", &format!("{url}/home")]);
        let mount = LineProcess::start(mounting.arg(env.mount_point()).args(arguments));
        while !mount.line(60).starts_with("Ready") {}
        Machine {
            env,
            binary,
            user,
            _mount: mount,
        }
    }

    /// Runs a script in the mount as this user of the machine.
    fn run_as(&self, user: u32, script: &str) -> ProcessOutput {
        let rejected = "refused() { if \"$@\"; then exit 1; fi; }";
        let script = format!("set -eux; {rejected}; cd \"$0\"; {script}");
        let mut command = command_as(&self.env, user);
        command
            .args(["sh", "-c", &script])
            .arg(self.env.mount_point())
            .arg(self.env.path("source"));
        process::run(&mut command, TIMEOUT_SECS)
    }

    fn run(&self, script: &str) -> ProcessOutput {
        self.run_as(self.user, script)
    }

    /// Runs `larder …` as the user who mounted.
    fn larder(&self, arguments: &[&str]) -> ProcessOutput {
        let mut command = command_as(&self.env, self.user);
        command
            .arg(&self.binary)
            .args(self.env.command(arguments).get_args());
        process::run(&mut command, TIMEOUT_SECS)
    }
}

/// Returns a command that runs another one as `user`.
fn command_as(env: &TestEnv, user: u32) -> Command {
    let id = user.to_string();
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid", &id, "--regid", &id, "--clear-groups"])
        .current_dir("/");
    command.env("HOME", env.path("home"));
    command
}

/// Starts a server that mounts its drive, with a user of each role.
fn world() -> Option<World> {
    let reason = missing_requirement(true, &["setpriv", "fusermount3", "rsync", "git", "tar"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    if let Some(reason) = reason {
        skip(&reason);
        return None;
    }
    let world = World::start_in(TestEnv::new().with_mount(TIMEOUT_SECS));
    for (name, role) in [("ed", "editor"), ("vic", "viewer")] {
        let add = ["user", "add", name, "--role", role, "--password-stdin"];
        process::start(&mut world.server_env.command(&add))
            .feed(PASSWORD.as_bytes())
            .finish(60)
            .ok();
    }
    Some(world)
}

/// Stores a folder on the server that only its owner on that machine may read.
fn create_private_folder(world: &World) {
    let folder = world.server_env.project_root().join("closed");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("file"), "private").expect("the file is written");
    for (path, mode) in [(folder.join("file"), 0o400), (folder, 0o500)] {
        chown(&path, Some(SERVER_UID), Some(SERVER_UID)).expect("the owner is changed");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("the mode is changed");
    }
}

#[test]
fn mount_access_depends_on_the_role_not_on_owners_and_modes() {
    let Some(world) = world() else { return };
    create_private_folder(&world);
    let viewer = Machine::start(&world, (VIEWER_UID, "vic"), &[]);
    viewer
        .run("grep private closed/file; refused touch new; refused rm -r closed; refused [ -w . ]")
        .ok();
    let editor = Machine::start(&world, (EDITOR_UID, "ed"), &[]);
    editor.run(CHANGE_SCRIPT).ok();
    editor.run("install -m 751 /dev/null new").ok();
    let mount = editor.env.mount_point().display().to_string();
    editor
        .larder(&["push", &mount, "--wait", "--timeout", "60"])
        .ok();
    let stored =
        fs::metadata(world.server_env.project_root().join("new")).expect("the server has the file");
    // The editor's uid means nothing on the server.
    assert_eq!((stored.mode() & 0o777, stored.uid()), (0o751, 0));
    assert!(!world.server_env.project_root().join("closed").exists());
}

#[test]
fn attribute_preserving_tools_work_in_a_mount() {
    let Some(world) = world() else { return };
    for (user, options) in [
        (EDITOR_UID, &[][..]),
        (0, &["-o", "default_permissions"]),
        (0, &[]),
    ] {
        let machine = Machine::start(&world, (user, "ed"), options);
        let create_script = r#"mkdir -p "$1/locked"; cd "$1"; echo text >locked/file; chmod 444 locked/file
            chmod 555 locked; printf '#!/bin/sh\n' >script; chmod 755 script; ln -s script link
            if [ $(id -u) = 0 ]; then chown -R 5:6 .; fi"#;
        machine.run(create_script).ok();
        machine
            .run(&format!("cd $(mktemp -d ./XXXXXX); {COPY_SCRIPT}"))
            .ok();
    }
}

#[test]
fn root_shares_a_mount_only_on_request() {
    let Some(world) = world() else { return };
    create_private_folder(&world);
    let own = Machine::start(&world, (0, "ed"), &[]);
    assert_ne!(
        own.run_as(EDITOR_UID, "ls").code(),
        0,
        "other local users can use root's mount"
    );
    drop(own);
    let shared = Machine::start(
        &world,
        (0, "ed"),
        &["-o", "allow_other,default_permissions"],
    );
    shared
        .run_as(
            EDITOR_UID,
            "ls; refused cat closed/file; refused touch new; [ $(stat -c %u closed) = 65533 ]",
        )
        .ok();
    drop(shared);
    let open = Machine::start(&world, (0, "ed"), &["-o", "allow_other"]);
    open.run_as(EDITOR_UID, "cat closed/file; touch new; rm -r closed")
        .ok();
}

#[test]
fn status_and_doctor_report_when_a_user_cannot_write() {
    let Some(world) = world() else { return };
    let reports_problem = |options: &[&str]| {
        let machine = Machine::start(&world, (EDITOR_UID, "ed"), options);
        let output = [&["status"], &["doctor"]].map(|command| machine.larder(command).stdout);
        output.map(|output| output.contains("you cannot create files here"))
    };
    assert_eq!(reports_problem(&[]), [false, false]);
    assert_eq!(
        reports_problem(&["-o", "default_permissions"]),
        [true, true]
    );
}
