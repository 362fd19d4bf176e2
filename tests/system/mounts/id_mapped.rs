//! Tests ID-mapped mounts, which containers with a user namespace need for their volumes.

#![cfg(target_os = "linux")]

use crate::support::process::run;
use crate::support::server::TestEnv;
use crate::support::world::World;
use crate::support::{is_root, missing_requirement, skip};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

const TIMEOUT_S: u64 = 120;

/// Emulates a container engine. Mounts the folder `argv[1]` at `argv[2]`, with ids starting at 0
/// mapped to ids starting at 100,000, and runs the script `argv[3]` there as root of a user
/// namespace with the same mapping. Source: mount_setattr(2).
const CONTAINER_SCRIPT: &str = r#"
import ctypes, os, struct, subprocess, sys
libc = ctypes.CDLL(None, use_errno=True)
def call(*arguments):
    result = libc.syscall(*arguments)
    if result < 0: sys.exit(os.strerror(ctypes.get_errno()))
    return result
holder = subprocess.Popen(["unshare", "--user", "cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
os.write(holder.stdin.fileno(), b"x"); holder.stdout.read(1)
for name in "uid_map", "gid_map":
    with open(f"/proc/{holder.pid}/{name}", "w") as ids: ids.write("0 100000 65536")
users = f"/proc/{holder.pid}/ns/user"
OPEN_TREE, MOVE_MOUNT, MOUNT_SETATTR = 428, 429, 442
tree = call(OPEN_TREE, -100, sys.argv[1].encode(), 1)
how = struct.pack("QQQQ", 0x100000, 0, 0, os.open(users, os.O_RDONLY))
call(MOUNT_SETATTR, tree, b"", 0x1000, how, ctypes.c_size_t(len(how)))
call(MOVE_MOUNT, tree, b"", -100, sys.argv[2].encode(), 4)
sys.exit(subprocess.call(["nsenter", "--user=" + users, "sh", "-exc", sys.argv[3]], cwd=sys.argv[2]))
"#;

const INNER_SCRIPT: &str = r#"
    echo one >file; mkdir folder; ln -s file link; mkfifo pipe
    test "$(stat -c %u:%g . file folder link pipe | sort -u)" = 0:0
    chown 70:71 folder
    as_user() { setpriv --reuid 70 --regid 71 --clear-groups "$@"; }
    as_user sh -c 'echo two >folder/own; mv folder/own folder/moved'
    if as_user sh -c 'echo three >>file'; then exit 1; fi
"#;

/// Runs [`INNER_SCRIPT`] in a container with a new folder of `mount` as its volume, and checks the
/// stored owners.
fn use_as_volume(mount: &Path) {
    let volume = mount.join("volume");
    fs::create_dir(&volume).expect("the folder is created");
    let container_dir = tempfile::tempdir().expect("the temporary folder is created");
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "python3", "-c", CONTAINER_SCRIPT])
        .arg(&volume)
        .arg(container_dir.path())
        .arg(INNER_SCRIPT);
    run(&mut command, TIMEOUT_S).ok();
    let owners = ["file", "link", "pipe", "folder", "folder/moved"].map(|name| {
        let stat = volume
            .join(name)
            .symlink_metadata()
            .expect("the file exists");
        (stat.uid(), stat.gid())
    });
    assert_eq!(owners, [(0, 0), (0, 0), (0, 0), (70, 71), (70, 71)]);
}

#[test]
fn mount_works_as_a_volume_in_a_user_namespace() {
    if let Some(reason) = missing_requirement(
        true,
        &["python3", "unshare", "nsenter", "setpriv", "truncate"],
    ) {
        return skip(&reason);
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("the version is read");
    if !is_root()
        || release
            .split('.')
            .map(|number| number.parse().unwrap_or(0_u32))
            .lt([6, 12])
    {
        return skip("only root can make ID-mapped mounts, since Linux 6.12");
    }
    let world = World::start_in(
        TestEnv::new()
            .with_mount(TIMEOUT_S)
            .with_args(&["-o", "allow_idmap,allow_other"]),
    );
    let mount = world.server_env.project_root();
    use_as_volume(&mount);

    // With ID mapping allowed, the kernel no longer reports the calling user. Even so, only root
    // may truncate a file without clearing its setuid bit.
    let script = "echo one >program; chmod 4777 program; truncate -s 2 program; stat -c %a program
        setpriv --reuid 70 --regid 70 --clear-groups truncate -s 1 program; stat -c %a program";
    let modes = run(
        Command::new("sh").args(["-ec", script]).current_dir(&mount),
        TIMEOUT_S,
    )
    .ok()
    .stdout;
    assert_eq!(modes, "4777\n777\n");

    let device = world.device_with_args(&["-o", "allow_idmap,allow_other"]);
    fs::create_dir(device.path("device")).expect("the folder is created");
    use_as_volume(&device.path("device"));
    device.push();
    world.shut_down(vec![device]);
}
