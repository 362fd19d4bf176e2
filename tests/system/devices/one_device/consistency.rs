//! Tests that real applications can use their files on a second device, no matter when the first
//! device loses its connection while they write. The check runs on a copy of the files, because
//! opening a database modifies it.

use super::rounds;
use crate::support::process::{run, start};
use crate::support::server::TestEnv;
use crate::support::world::{Device, World, snapshot_tree};
use crate::support::{eventually, missing_requirement, skip, within};
use larder_testkit::Random;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Number of different states that the second device has to see in each round.
const STATES_PER_ROUND: u64 = 6;
/// Time limit of a round, in seconds.
const TIMEOUT_SECS: u64 = 500;
/// Maximum time that the first device stays connected, in milliseconds. The test doubles this limit
/// after each disconnect at which the second device has seen no new state.
const MAX_CONNECTED_MS: u64 = 400;

/// An application, as two shell scripts. Both run in the application's folder, and can use `$HOME`
/// for other files.
struct Application {
    required_programs: &'static [&'static str],
    /// Takes at least one step, and continues until the file `$HOME/stop` exists.
    write_script: &'static str,
    /// Prints the number of steps, and fails if any of them is missing or damaged.
    count_script: &'static str,
}

const LEVELDB: Application = Application {
    required_programs: &[],
    write_script: r#"/usr/bin/python3 -c '
import os, plyvel, time
base = plyvel.DB(".", create_if_missing=True, write_buffer_size=65536)
number = sum(1 for _ in base)
while True:
    base.put(b"%09d" % number, os.urandom(4000), sync=True)
    number += 1
    time.sleep(0.005)
    if os.path.exists(os.environ["HOME"] + "/stop"): break
base.close()'"#,
    count_script: r#"/usr/bin/python3 -c '
import plyvel
keys = [int(key) for key, _ in plyvel.DB(".", paranoid_checks=True).iterator(verify_checksums=True)]
assert keys == list(range(len(keys))), keys
print(len(keys))'"#,
};

/// Each transaction changes a database with a rollback journal, and then one with a write-ahead
/// log.
const SQLITE: Application = Application {
    required_programs: &["sqlite3"],
    write_script: r#"/usr/bin/python3 -c '
import os, sqlite3, time
bases = [sqlite3.connect(mode, isolation_level=None) for mode in ("delete", "wal")]
bases[1].executescript("pragma journal_mode=wal; pragma synchronous=full; pragma wal_autocheckpoint=20")
for base in bases: base.execute("create table if not exists t(body unique)")
while True:
    for base in bases: base.execute("insert into t values(randomblob(2000))")
    time.sleep(0.005)
    if os.path.exists(os.environ["HOME"] + "/stop"): break
for base in bases: base.close()'"#,
    count_script: r#"
        for base in delete wal; do test "$(sqlite3 $base 'pragma integrity_check')" = ok; done
        first=$(sqlite3 delete 'select count(*) from t') second=$(sqlite3 wal 'select count(*) from t')
        test $first = $second || test $first = $((second + 1))
        echo $first"#,
};

const GIT: Application = Application {
    required_programs: &["git"],
    write_script: r#"
        git init -q
        git config user.name Anna && git config user.email anna@example.org
        for number in $(seq 1000000); do
            head -c 3000 /dev/urandom >file$((number % 5))
            git add . && git commit -q -m $number
            [ $((number % 8)) != 0 ] || git gc -q --prune=now
            [ ! -e ~/stop ] || break
        done"#,
    count_script: "git fsck --strict --no-dangling >&2; git rev-list --count HEAD",
};

const LIBREOFFICE: Application = Application {
    required_programs: &["soffice"],
    write_script: r#"
        export UNO_PATH=/usr/lib/libreoffice/program SAL_USE_VCLPLUGIN=svp
        PYTHONPATH=$UNO_PATH /usr/bin/python3 -c '
import os, subprocess, time, uno
from com.sun.star.beans import PropertyValue
from com.sun.star.connection import NoConnectException
pipe = "pipe,name=larder%d;urp;" % os.getpid()
office = subprocess.Popen(["soffice", "--nologo", "--nodefault", "--accept=" + pipe])
resolver = uno.getComponentContext().ServiceManager.createInstance("com.sun.star.bridge.UnoUrlResolver")
context = None
while context is None:
    assert office.poll() is None, "LibreOffice has exited"
    try: context = resolver.resolve("uno:" + pipe + "StarOffice.ComponentContext")
    except NoConnectException: time.sleep(0.1)
desktop = context.getByName("/singletons/com.sun.star.frame.theDesktop")
url = uno.systemPathToFileUrl(os.path.abspath("letter.odt"))
is_new = not os.path.exists("letter.odt")
hidden = (PropertyValue(Name="Hidden", Value=True),)
letter = desktop.loadComponentFromURL("private:factory/swriter" if is_new else url, "_blank", 0, hidden)
if is_new: letter.storeAsURL(url, ())
while True:
    letter.Text.End.String = "%d " % (len(letter.Text.String.split()) + 1)
    letter.store()
    time.sleep(0.05)
    if os.path.exists(os.environ["HOME"] + "/stop"): break
letter.close(True)
desktop.terminate()
while os.path.exists(os.environ["HOME"] + "/.config/libreoffice/4/.lock"): time.sleep(0.1)'"#,
    // The script first removes the lock file, which was created on the first device.
    count_script: r#"
        rm -f ~/letter.txt .~lock.*
        soffice --headless --convert-to txt:Text --outdir ~ letter.odt >&2
        words=$(tr -cd '0-9 ' <~/letter.txt)
        words=${words% }
        test "$words" = "$(seq -s ' ' ${words##* })"
        echo ${words##* }"#,
};

/// One folder holds the photos, each with a sidecar file for its edits. Another folder holds the
/// catalog.
const DARKTABLE: Application = Application {
    required_programs: &["darktable-cli", "ffmpeg", "sqlite3"],
    write_script: r#"
        mkdir -p photos catalogue
        [ -e ~/photo.jpg ] || ffmpeg -v error -f lavfi -i testsrc -frames 1 ~/photo.jpg
        while true; do
            photo=photos/$(date +%s%N).jpg
            cp ~/photo.jpg $photo
            darktable-cli $photo ~/developed.jpg --core --library catalogue/library.db \
                --conf write_sidecar_files='on import' >&2
            [ ! -e ~/stop ] || break
        done"#,
    count_script: r#"
        test "$(sqlite3 catalogue/library.db 'pragma integrity_check')" = ok
        for photo in $(sqlite3 catalogue/library.db 'select filename from images'); do
            cmp ~/../writer/photo.jpg photos/$photo >&2
        done
        sqlite3 catalogue/library.db 'select count(*) from images'"#,
};

fn shell(script: &str, folder: &Path, home: &Path) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-ec", script])
        .current_dir(folder)
        .env("HOME", home);
    command
        .env_remove("XDG_CONFIG_HOME")
        .env_remove("XDG_CACHE_HOME");
    command
}

/// Copies the folder from the second device, once that device has caught up with the server.
fn copy_from(second: &Device, world: &World, copy: &Path) {
    let tree = |top: &Path| snapshot_tree(top, |_| String::new());
    let is_copied = || {
        let _ = fs::remove_dir_all(copy);
        let copied = run(
            Command::new("cp")
                .arg("-r")
                .arg(second.path("work"))
                .arg(copy),
            TIMEOUT_SECS,
        );
        // Compare the copy with the server, because a request may still have been in flight when
        // the first device was disconnected.
        copied.code() == 0 && tree(copy) == tree(&world.server_env.project_root().join("work"))
    };
    assert!(
        eventually(is_copied),
        "the second device follows the server\n{}",
        second.env.log()
    );
}

fn check_consistent_after_any_disconnect(app: &Application) {
    if let Some(reason) = missing_requirement(true, app.required_programs) {
        return skip(&reason);
    }
    let timeout_secs = TIMEOUT_SECS * rounds();
    let world = World::start_in(TestEnv::new().with_mount(timeout_secs));
    let mut first = world.device();
    // The second device bypasses the proxy, so it stays connected.
    let env = TestEnv::new().with_mount(timeout_secs);
    env.log_in(world.server().address());
    let process = Some(
        env.mount_home(world.server().address())
            .expect("the device mounts"),
    );
    let second = Device { env, process };
    let [writer, reader, copy] = ["writer", "reader", "copy"].map(|name| second.env.path(name));
    for folder in [&writer, &reader, &first.path("work")] {
        fs::create_dir(folder).expect("the folder is created");
    }
    let count = |folder: &Path| {
        run(&mut shell(app.count_script, folder, &reader), TIMEOUT_SECS)
            .ok()
            .stdout
    };
    let stop = || fs::write(writer.join("stop"), "").expect("the file is written");
    let mut write = shell(app.write_script, &first.path("work"), &writer);
    stop();
    run(&mut write, TIMEOUT_SECS).ok();
    first.push();

    fs::remove_file(writer.join("stop")).expect("the file is removed");
    let writing = start(&mut write);
    let mut random = Random::seeded();
    let mut seen = BTreeSet::new();
    let mut max_connected_ms = MAX_CONNECTED_MS;
    let started = Instant::now();
    while (seen.len() as u64) < STATES_PER_ROUND * rounds() {
        assert!(
            started.elapsed().as_secs() < timeout_secs,
            "only {seen:?} arrived\n{}",
            first.env.log()
        );
        // Changes in a busy folder are held back for up to five minutes. Querying the unsent
        // changes makes the device send them sooner.
        first.push_status();
        within(
            Duration::from_millis(random.below(max_connected_ms)),
            || false,
        );
        world.disconnect();
        copy_from(&second, &world, &copy);
        let is_new = seen.insert(count(&copy));
        max_connected_ms = if is_new {
            MAX_CONNECTED_MS
        } else {
            2 * max_connected_ms
        };
        world.reconnect();
    }
    stop();
    writing.finish(TIMEOUT_SECS).ok();

    // Once the application has exited and the first device has unmounted, all steps must have
    // arrived.
    let steps = count(&first.path("work"));
    first
        .env
        .run(
            &[
                "umount",
                "--wait",
                &first.env.mount_point().display().to_string(),
            ],
            TIMEOUT_SECS,
        )
        .ok();
    first.process.take().expect("the device ran").wait();
    copy_from(&second, &world, &copy);
    assert_eq!(count(&second.path("work")), steps);
    world.shut_down(vec![second]);
}

#[test]
fn leveldb_is_always_consistent_on_a_second_device() {
    if run(
        Command::new("sh").args(["-c", "/usr/bin/python3 -c 'import plyvel'"]),
        TIMEOUT_SECS,
    )
    .code()
        != 0
    {
        return skip("python3-plyvel is not installed");
    }
    check_consistent_after_any_disconnect(&LEVELDB);
}

#[test]
fn sqlite_is_always_consistent_on_a_second_device() {
    check_consistent_after_any_disconnect(&SQLITE);
}

#[test]
fn git_is_always_consistent_on_a_second_device() {
    check_consistent_after_any_disconnect(&GIT);
}

#[test]
#[ignore = "LibreOffice is large; tests/run soak runs it"]
fn libreoffice_document_is_always_consistent_on_a_second_device() {
    check_consistent_after_any_disconnect(&LIBREOFFICE);
}

#[test]
#[ignore = "darktable is slow; tests/run soak runs it"]
fn darktable_catalog_always_has_its_photos_on_a_second_device() {
    check_consistent_after_any_disconnect(&DARKTABLE);
}
