//! Tests that real programs can use their files on a second device, whenever the first one loses its
//! connection while they write. The second device gets a copy for that, because opening changes a database.

use super::rounds;
use crate::support::process::{run, start};
use crate::support::server::Place;
use crate::support::world::{Device, World, described};
use crate::support::{lacking, skip, soon, within};
use larder_testkit::Random;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Number of different states that the second device has to see in each round.
const STATES: u64 = 6;
/// Time limit of a round, in seconds.
const LIMIT_S: u64 = 500;
/// The longest time for which the first device has its connection, in milliseconds. It doubles while
/// nothing new arrives.
const CONNECTED_MAX_MS: u64 = 400;

/// A program, as two scripts of the shell. Both run in its folder, and have `$HOME` for other files.
struct Program {
    needs: &'static [&'static str],
    /// Takes at least one step, and goes on until the file `$HOME/stop` exists.
    write: &'static str,
    /// Prints the number of steps, and fails if any of them is missing or damaged.
    count: &'static str,
}

const LEVELDB: Program = Program {
    needs: &[],
    write: r#"/usr/bin/python3 -c '
import os, plyvel, time
base = plyvel.DB(".", create_if_missing=True, write_buffer_size=65536)
number = sum(1 for _ in base)
while True:
    base.put(b"%09d" % number, os.urandom(4000), sync=True)
    number += 1
    time.sleep(0.005)
    if os.path.exists(os.environ["HOME"] + "/stop"): break
base.close()'"#,
    count: r#"/usr/bin/python3 -c '
import plyvel
keys = [int(key) for key, _ in plyvel.DB(".", paranoid_checks=True).iterator(verify_checksums=True)]
assert keys == list(range(len(keys))), keys
print(len(keys))'"#,
};

/// Each transaction changes a database with a rollback journal, and then one with a write-ahead log.
const SQLITE: Program = Program {
    needs: &["sqlite3"],
    write: r#"/usr/bin/python3 -c '
import os, sqlite3, time
bases = [sqlite3.connect(mode, isolation_level=None) for mode in ("delete", "wal")]
bases[1].executescript("pragma journal_mode=wal; pragma synchronous=full; pragma wal_autocheckpoint=20")
for base in bases: base.execute("create table if not exists t(body unique)")
while True:
    for base in bases: base.execute("insert into t values(randomblob(2000))")
    time.sleep(0.005)
    if os.path.exists(os.environ["HOME"] + "/stop"): break
for base in bases: base.close()'"#,
    count: r#"
        for base in delete wal; do test "$(sqlite3 $base 'pragma integrity_check')" = ok; done
        first=$(sqlite3 delete 'select count(*) from t') second=$(sqlite3 wal 'select count(*) from t')
        test $first = $second || test $first = $((second + 1))
        echo $first"#,
};

const GIT: Program = Program {
    needs: &["git"],
    write: r#"
        git init -q
        git config user.name Anna && git config user.email anna@example.org
        for number in $(seq 1000000); do
            head -c 3000 /dev/urandom >file$((number % 5))
            git add . && git commit -q -m $number
            [ $((number % 8)) != 0 ] || git gc -q --prune=now
            [ ! -e ~/stop ] || break
        done"#,
    count: "git fsck --strict --no-dangling >&2; git rev-list --count HEAD",
};

const LIBREOFFICE: Program = Program {
    needs: &["soffice"],
    write: r#"
        export UNO_PATH=/usr/lib/libreoffice/program SAL_USE_VCLPLUGIN=svp
        PYTHONPATH=$UNO_PATH /usr/bin/python3 -c '
import officehelper, os, time, uno
from com.sun.star.beans import PropertyValue
desktop = officehelper.bootstrap().getByName("/singletons/com.sun.star.frame.theDesktop")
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
    // The lock file is that of the first device.
    count: r#"
        rm -f ~/letter.txt .~lock.*
        soffice --headless --convert-to txt:Text --outdir ~ letter.odt >&2
        words=$(tr -cd '0-9 ' <~/letter.txt)
        words=${words% }
        test "$words" = "$(seq -s ' ' ${words##* })"
        echo ${words##* }"#,
};

/// The photos are in one folder, in which each gets a file with its edits, and the catalogue in another.
const DARKTABLE: Program = Program {
    needs: &["darktable-cli", "ffmpeg", "sqlite3"],
    write: r#"
        mkdir -p photos catalogue
        [ -e ~/photo.jpg ] || ffmpeg -v error -f lavfi -i testsrc -frames 1 ~/photo.jpg
        while true; do
            photo=photos/$(date +%s%N).jpg
            cp ~/photo.jpg $photo
            darktable-cli $photo ~/developed.jpg --core --library catalogue/library.db \
                --conf write_sidecar_files='on import' >&2
            [ ! -e ~/stop ] || break
        done"#,
    count: r#"
        test "$(sqlite3 catalogue/library.db 'pragma integrity_check')" = ok
        for photo in $(sqlite3 catalogue/library.db 'select filename from images'); do
            cmp ~/../writer/photo.jpg photos/$photo >&2
        done
        sqlite3 catalogue/library.db 'select count(*) from images'"#,
};

fn shell(script: &str, folder: &Path, home: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(folder).env("HOME", home);
    command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_CACHE_HOME");
    command
}

/// Copies the folder from the second device, once that shows what the server has.
fn copy_from(second: &Device, world: &World, copy: &Path) {
    let tree = |top: &Path| described(top, |_| String::new());
    let is_copied = || {
        let _ = fs::remove_dir_all(copy);
        let copied = run(Command::new("cp").arg("-r").arg(second.path("work")).arg(copy), LIMIT_S);
        // A request may still have been on its way.
        copied.code() == 0 && tree(copy) == tree(&world.home.mount().join("work"))
    };
    assert!(soon(is_copied), "the second device follows the server\n{}", second.place.log());
}

fn read_at_any_moment(program: &Program) {
    if let Some(why) = lacking(true, program.needs) {
        return skip(&why);
    }
    let limit_s = LIMIT_S * rounds();
    let world = World::at(Place::new().mounted(limit_s));
    let mut first = world.device();
    // This one keeps its connection.
    let place = Place::new().mounted(limit_s);
    place.log_in(world.server().address());
    let running = Some(place.mount_home(world.server().address()).expect("the device mounts"));
    let second = Device { place, running };
    let [writer, reader, copy] = ["writer", "reader", "copy"].map(|name| second.place.path(name));
    for folder in [&writer, &reader, &first.path("work")] {
        fs::create_dir(folder).expect("the folder is created");
    }
    let count = |folder: &Path| run(&mut shell(program.count, folder, &reader), LIMIT_S).ok().stdout;
    let stop = || fs::write(writer.join("stop"), "").expect("the file is written");
    let mut write = shell(program.write, &first.path("work"), &writer);
    stop();
    run(&mut write, LIMIT_S).ok();
    first.push();

    fs::remove_file(writer.join("stop")).expect("the file is removed");
    let writing = start(&mut write);
    let mut random = Random::seeded();
    let mut seen = BTreeSet::new();
    let mut connected_max_ms = CONNECTED_MAX_MS;
    let begun = Instant::now();
    while (seen.len() as u64) < STATES * rounds() {
        assert!(begun.elapsed().as_secs() < limit_s, "only {seen:?} arrived\n{}", first.place.log());
        // A busy folder would wait for up to five minutes. Asking for what is not sent hurries it.
        first.not_sent();
        within(Duration::from_millis(random.below(connected_max_ms)), || false);
        world.cut();
        copy_from(&second, &world, &copy);
        let is_new = seen.insert(count(&copy));
        connected_max_ms = if is_new { CONNECTED_MAX_MS } else { 2 * connected_max_ms };
        world.mend();
    }
    stop();
    writing.finish(LIMIT_S).ok();

    // All is there after the program has ended and the first device has unmounted.
    let steps = count(&first.path("work"));
    first.place.run(&["umount", "--wait", &first.place.mount().display().to_string()], LIMIT_S).ok();
    first.running.take().expect("the device ran").ended();
    copy_from(&second, &world, &copy);
    assert_eq!(count(&second.path("work")), steps);
    world.end(vec![second]);
}

#[test]
fn leveldb_is_whole_on_a_second_device_at_any_moment() {
    if run(Command::new("sh").args(["-c", "/usr/bin/python3 -c 'import plyvel'"]), LIMIT_S).code() != 0 {
        return skip("python3-plyvel is not installed");
    }
    read_at_any_moment(&LEVELDB);
}

#[test]
fn sqlite_is_whole_on_a_second_device_at_any_moment() {
    read_at_any_moment(&SQLITE);
}

#[test]
fn git_is_whole_on_a_second_device_at_any_moment() {
    read_at_any_moment(&GIT);
}

#[test]
#[ignore = "LibreOffice is large; tests/run soak runs it"]
fn a_letter_is_whole_on_a_second_device_at_any_moment() {
    read_at_any_moment(&LIBREOFFICE);
}

#[test]
#[ignore = "darktable is slow; tests/run soak runs it"]
fn a_catalogue_has_its_photos_on_a_second_device() {
    read_at_any_moment(&DARKTABLE);
}
