//! Tests that the role of a user decides what they may do in a mount of a server's project, although no two
//! machines give them the same number.

#![cfg(target_os = "linux")]

use crate::support::process::{self, Finished};
use crate::support::server::{LineProcess, PASSWORD, Place};
use crate::support::world::World;
use crate::support::{is_root, lacking, skip};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use std::process::Command;

/// Time limit of a mount in these tests, in seconds.
const LIMIT_S: u64 = 300;
/// Numbers of users on their own machines, and on that of the server. fusermount3 mounts only for users with
/// a name, which the first two have on Debian.
const EDITOR: u32 = 65_534;
const VIEWER: u32 = 2;
const ON_SERVER: u32 = 65_533;

/// Changes what others have stored, whatever its owner and mode.
const CHANGE: &str = r#"
    [ "$(stat -c %u:%g . closed closed/file | sort -u)" = "$(id -u):$(id -g)" ]
    [ "$(stat -c %a closed/file)" = 400 ]
    grep -q private closed/file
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
const COPY: &str = r#"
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

/// A machine on which one user mounts `home`.
struct Machine {
    place: Place,
    program: PathBuf,
    user: u32,
    _mount: LineProcess,
}

impl Machine {
    /// Logs in, and mounts with these further arguments.
    fn start(world: &World, (user, name): (u32, &str), arguments: &[&str]) -> Machine {
        let place = Place::new().mounted(LIMIT_S);
        let program = place.program();
        for folder in [place.path(""), place.path("home"), place.mount()] {
            chown(&folder, Some(user), Some(user)).expect("the owner is changed");
            fs::set_permissions(folder, Permissions::from_mode(0o755)).expect("the mode is changed");
        }
        let url = format!("http://{}", world.server().address());
        let larder = |arguments: &[&str]| {
            let mut command = acting(&place, user);
            command.arg(&program).args(place.command(arguments).get_args());
            command
        };
        let login = &mut larder(&["login", &url, "--user", name, "--password-stdin"]);
        process::start(login).feed(PASSWORD.as_bytes()).finish(60).ok();
        let mut mounting = larder(&["mount", &format!("{url}/home")]);
        let mount = LineProcess::start(mounting.arg(place.mount()).args(arguments));
        while !mount.line(60).starts_with("Ready") {}
        Machine { place, program, user, _mount: mount }
    }

    /// Runs a script in the mount as this user of the machine.
    fn run_as(&self, user: u32, script: &str) -> Finished {
        let refused = "refused() { if \"$@\"; then exit 1; fi; }";
        let script = format!("set -eux; {refused}; cd \"$0\"; {script}");
        let mut command = acting(&self.place, user);
        command.args(["sh", "-c", &script]).arg(self.place.mount()).arg(self.place.path("source"));
        process::run(&mut command, LIMIT_S)
    }

    fn run(&self, script: &str) -> Finished {
        self.run_as(self.user, script)
    }

    /// Runs `larder …` as the user who mounted.
    fn larder(&self, arguments: &[&str]) -> Finished {
        let mut command = acting(&self.place, self.user);
        command.arg(&self.program).args(self.place.command(arguments).get_args());
        process::run(&mut command, LIMIT_S)
    }
}

/// Returns a command that runs another one as `user`.
fn acting(place: &Place, user: u32) -> Command {
    let id = user.to_string();
    let mut command = Command::new("setpriv");
    command.args(["--reuid", &id, "--regid", &id, "--clear-groups"]).current_dir("/");
    command.env("HOME", place.path("home"));
    command
}

/// Starts a server that mounts its drive, with a user of each role.
fn world() -> Option<World> {
    let why = lacking(true, &["setpriv", "fusermount3", "rsync", "git", "tar"])
        .or_else(|| (!is_root()).then(|| "only root can act as several users".into()));
    if let Some(why) = why {
        skip(&why);
        return None;
    }
    let world = World::at(Place::new().mounted(LIMIT_S));
    for (name, role) in [("ed", "editor"), ("vic", "viewer")] {
        let add = ["user", "add", name, "--role", role, "--password-stdin"];
        process::start(&mut world.home.command(&add)).feed(PASSWORD.as_bytes()).finish(60).ok();
    }
    Some(world)
}

/// Stores a folder at the server that only its owner there may read.
fn store_closed(world: &World) {
    let folder = world.home.mount().join("closed");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("file"), "private").expect("the file is written");
    for (path, mode) in [(folder.join("file"), 0o400), (folder, 0o500)] {
        chown(&path, Some(ON_SERVER), Some(ON_SERVER)).expect("the owner is changed");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("the mode is changed");
    }
}

#[test]
fn in_a_mount_the_role_decides_and_not_owners_and_modes() {
    let Some(world) = world() else { return };
    store_closed(&world);
    let viewer = Machine::start(&world, (VIEWER, "vic"), &[]);
    viewer.run("grep private closed/file; refused touch new; refused rm -r closed; refused [ -w . ]").ok();
    let editor = Machine::start(&world, (EDITOR, "ed"), &[]);
    editor.run(CHANGE).ok();
    editor.run("install -m 751 /dev/null new").ok();
    let mount = editor.place.mount().display().to_string();
    editor.larder(&["admin", "push", &mount, "--wait", "--timeout", "60"]).ok();
    let stored = fs::metadata(world.home.mount().join("new")).expect("the server has the file");
    // The server knows no user with the number of the editor.
    assert_eq!((stored.mode() & 0o777, stored.uid()), (0o751, 0));
    assert!(!world.home.mount().join("closed").exists());
}

#[test]
fn programs_that_keep_attributes_work_in_a_mount() {
    let Some(world) = world() else { return };
    for (user, options) in [(EDITOR, &[][..]), (0, &["-o", "default_permissions"]), (0, &[])] {
        let machine = Machine::start(&world, (user, "ed"), options);
        let make = r#"mkdir -p "$1/locked"; cd "$1"; echo text >locked/file; chmod 444 locked/file
            chmod 555 locked; printf '#!/bin/sh\n' >script; chmod 755 script; ln -s script link
            if [ $(id -u) = 0 ]; then chown -R 5:6 .; fi"#;
        machine.run(make).ok();
        machine.run(&format!("cd $(mktemp -d ./XXXXXX); {COPY}")).ok();
    }
}

#[test]
fn root_shares_a_mount_only_on_request() {
    let Some(world) = world() else { return };
    store_closed(&world);
    let own = Machine::start(&world, (0, "ed"), &[]);
    assert_ne!(own.run_as(EDITOR, "ls").code(), 0, "other users of the machine have the role of root");
    drop(own);
    let shared = Machine::start(&world, (0, "ed"), &["-o", "allow_other,default_permissions"]);
    shared
        .run_as(EDITOR, "ls; refused cat closed/file; refused touch new; [ $(stat -c %u closed) = 65533 ]")
        .ok();
    drop(shared);
    let open = Machine::start(&world, (0, "ed"), &["-o", "allow_other"]);
    open.run_as(EDITOR, "cat closed/file; touch new; rm -r closed").ok();
}

#[test]
fn status_and_doctor_say_if_a_user_cannot_write() {
    let Some(world) = world() else { return };
    let says_why = |options: &[&str]| {
        let machine = Machine::start(&world, (EDITOR, "ed"), options);
        let shown = [&["status"], &["doctor"]].map(|command| machine.larder(command).stdout);
        shown.map(|shown| shown.contains("you cannot create files here"))
    };
    assert_eq!(says_why(&[]), [false, false]);
    assert_eq!(says_why(&["-o", "default_permissions"]), [true, true]);
}
