//! Defines the workloads and their targets.
//!
//! Workloads are bash scripts that run in the data set's folder. They can use `$SOURCE` (the
//! original data set), `$OUT` (an empty local folder), `$LARDER` and `$TOOLS`. On the server, the
//! data set is `home/data`.

use std::io;
use std::path::Path;

use super::data;
use crate::options::Options;

/// Where a script runs, and when its time ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// In the mount of each contender. The script must print the same lines as in the original
    /// folder.
    Read,
    /// Like `Read`, but mounting is measured too.
    FirstListing,
    /// In Larder's mount, until all files are cached.
    Fetch,
    /// Without a mount.
    Download,
    /// Without a mount, against an empty server.
    Upload,
}

/// Larder's target for a workload.
#[derive(Clone, Copy)]
pub enum Target {
    /// The workload is only reported.
    None,
    /// At most this multiple of the limit.
    Limit(f64),
    /// At least this many times as fast as rclone. No contender is cut off.
    Rclone(f64),
    /// At most this many seconds.
    Seconds(f64),
    /// At most this many megabytes on the line.
    Megabytes(f64),
    /// Both targets.
    Both(&'static Target, &'static Target),
    /// At most this many requests.
    Requests(u64),
    /// The device fetches at most this multiple of the needed bytes, before compression.
    Needed(f64),
    /// The device receives at most this multiple of the bytes that the server stores.
    Stored(f64),
}

/// A row of the table.
pub struct Workload {
    /// The name for `--work`.
    pub name: &'static str,
    /// A description for the table.
    pub label: &'static str,
    /// Where the script runs.
    pub kind: Kind,
    /// The timed script. If it prints lines at a steady pace, a run that is cut off is
    /// extrapolated.
    pub script: &'static str,
    /// A script that prints the number of bytes that the workload needs.
    pub needs: &'static str,
    /// A script that fails if the result is wrong.
    pub check: &'static str,
    /// Larder's target.
    pub target: Target,
}

/// Creates a data set in an empty folder.
pub type Generator = fn(&Options, &Path) -> io::Result<()>;

/// All data sets with their workloads, in the order of the report.
pub const ALL: [(Generator, &[Workload]); 12] = [
    (data::tree, TREE),
    (data::repository, &[GIT]),
    (data::packages, &[NUMPY]),
    (data::photos, &[PHOTOS]),
    (data::folders, &[LISTING]),
    (data::log, &[LOG]),
    (data::program, &[COMPILE]),
    (data::music, &[TAGS]),
    (data::camera_roll, &[EXIF]),
    (data::database, &[SQLITE]),
    (data::sources, SOURCES),
    (data::npm, &[NODE]),
];

/// Shell functions for all scripts. `sample N` prints the paths of N random files of the tree.
pub const FUNCTIONS: &str = r#"
    same() { diff -rq -x '.larder*' "$SOURCE" "$1"; }
    sample() { head -n "$1" "$SOURCE.sample"; }
    python() { "$TOOLS/python3" -Bu "$@"; }
"#;

const fn read(
    name: &'static str,
    label: &'static str,
    script: &'static str,
    target: Target,
) -> Workload {
    let needs = "find . -path ./.git/objects -prune -o -type f -exec cat {} + | wc -c";
    Workload {
        name,
        label,
        kind: Kind::Read,
        script,
        needs,
        check: "",
        target,
    }
}

const fn transfer(
    name: &'static str,
    label: &'static str,
    script: &'static str,
    kind: Kind,
) -> Workload {
    let check = match kind {
        Kind::Fetch => "same .",
        Kind::Upload => {
            r#"mkdir "$OUT/data"; "$LARDER" sync "$OUT/data" home/data; same "$OUT/data""#
        }
        _ => r#"same "$OUT/data""#,
    };
    Workload {
        kind,
        check,
        ..read(name, label, script, Target::Limit(1.5))
    }
}

const TREE: &[Workload] = &[
    read(
        "grep",
        "`grep -r`, 2,000 files",
        "grep -r --line-buffered END .",
        Target::Limit(2.0),
    ),
    Workload {
        check: r#"same "$OUT/data""#,
        ..read(
            "cp",
            "`cp -r`",
            r#"stdbuf -oL cp -rv . "$OUT/data" | sed -u 's/ -> .*//'"#,
            Target::Limit(2.0),
        )
    },
    Workload {
        check: r#"cd "$OUT"; mkdir data; tar xf tar -C data; same data"#,
        ..read("tar", "`tar c`", r#"tar cvf "$OUT/tar" ."#, Target::None)
    },
    Workload {
        check: r#"same "$OUT""#,
        ..read("rsync", "`rsync -a`", r#"rsync -a . "$OUT""#, Target::None)
    },
    transfer(
        "pin",
        "`larder pin`",
        r#""$LARDER" pin "$PWD""#,
        Kind::Fetch,
    ),
    transfer(
        "fetch",
        "`larder fetch`",
        r#""$LARDER" fetch "$PWD""#,
        Kind::Fetch,
    ),
    transfer(
        "sync-down",
        "`larder sync`, down",
        r#"mkdir "$OUT/data"; "$LARDER" sync "$OUT/data" home/data"#,
        Kind::Download,
    ),
    transfer(
        "copy-down",
        "`larder copy`, down",
        r#""$LARDER" copy home/data "$OUT""#,
        Kind::Download,
    ),
    transfer(
        "sync-up",
        "`larder sync`, up",
        r#""$LARDER" sync "$PWD" home/data"#,
        Kind::Upload,
    ),
    transfer(
        "copy-up",
        "`larder copy`, up",
        r#""$LARDER" copy "$PWD" home"#,
        Kind::Upload,
    ),
    Workload {
        needs: "cat $(sample 1) | wc -c",
        ..read(
            "one",
            "one small file",
            "cksum $(sample 1)",
            Target::Needed(1.0),
        )
    },
    Workload {
        needs: "cat $(sample 20) | wc -c",
        ..read(
            "sample",
            "1 % of the files at random",
            "cksum $(sample 20)",
            // Twice the 20 round trips that it takes without prefetching.
            Target::Seconds(2.0),
        )
    },
];

// Saving the refreshed index would change the data set for the next contender.
const GIT: Workload = read(
    "git",
    "`git status`, repository copied in",
    "git --no-optional-locks status --short",
    Target::Limit(3.0),
);

const NUMPY: Workload = Workload {
    // The bytecode of the imported modules, and the resident pages of the shared libraries.
    needs: r#"python -c '
import numpy, os, re, sys
files = [getattr(module, "__cached__", None) or "" for module in list(sys.modules.values())]
pages = re.findall(re.escape(os.getcwd()) + r"/.*?\nRss: +(\d+)", open("/proc/self/smaps").read(), re.S)
print(sum(os.path.getsize(f) for f in files if f.startswith(os.getcwd())) + 1024 * sum(map(int, pages)))'"#,
    ..read(
        "numpy",
        "Python imports numpy",
        "python -c 'import numpy, os; print(os.path.relpath(numpy.__file__), numpy.arange(9).sum())'",
        Target::Rclone(3.0),
    )
};

const PHOTOS: Workload = Workload {
    needs: "cat IMG_{01..30}.jpg | wc -c",
    ..read(
        "photos",
        "30 photos, one after the other",
        "cksum IMG_{01..30}.jpg",
        Target::Limit(1.2),
    )
};

const LISTING: Workload = Workload {
    kind: Kind::FirstListing,
    needs: "find . -printf %f%s%T@ | wc -c",
    ..read(
        "listing",
        "first listing of 1,000 folders",
        "stdbuf -oL find .",
        Target::Requests(20),
    )
};

const LOG: Workload = read("log", "a text log", "cksum log", Target::Stored(1.2));

const COMPILE: Workload = Workload {
    needs: r"cc -MM -Iinclude src/*/*.c | grep -o '[^ ]*\.[ch]' | sort -u | xargs cat | wc -c",
    // Early sources fetch the headers for later ones, so the pace is not steady.
    ..read(
        "compile",
        "compile 40 C files",
        "for c in src/*/*.c; do cc -Iinclude -S -o - $c; done | cksum",
        Target::None,
    )
};

const HEADER_SCAN: Target = Target::Both(&Target::Seconds(1.5), &Target::Megabytes(3.0));

const TAGS: Workload = Workload {
    // One page at each end of every song.
    needs: "echo $((40 * 2 * 4096))",
    ..read(
        "tags",
        "read the tags of 40 songs",
        r#"PYTHONPATH="$TOOLS/mutagen" python -c '
import mutagen, sys
for song in map(mutagen.File, sys.argv[1:]): print(song["TIT2"], song["TPE1"], song.info.length)' */*.mp3"#,
        HEADER_SCAN,
    )
};

const EXIF: Workload = Workload {
    needs: "echo $((40 * 16384))",
    ..read(
        "exif",
        "read the Exif data of 40 photos",
        "exiftool -q -T -Model *.jpg",
        HEADER_SCAN,
    )
};

const SQLITE: Workload = Workload {
    // A leaf page for each lookup, and most of the time its parent.
    needs: "echo $((180 * 4096))",
    ..read(
        "sqlite",
        "100 lookups in a 200 MB SQLite file",
        r#"for n in {1..100}; do echo "select hex(data) from t where id = $((n ** 3 * 7919 % 200000));"; done |
            sqlite3 -readonly db"#,
        Target::Megabytes(6.0),
    )
};

const SOURCES: &[Workload] = &[
    read(
        "reverse",
        "1,000 files in reverse order",
        r#"(cd "$SOURCE"; find . -type f) | sort -r | xargs cksum"#,
        Target::Limit(3.0),
    ),
    read(
        "shuffled",
        "1,000 files in shuffled order",
        r#"(cd "$SOURCE"; find . -type f) | sort -R --random-source="$SOURCE.sample" | xargs cksum"#,
        Target::Limit(3.0),
    ),
    read(
        "rg",
        "`rg -j8` in 1,000 files",
        "rg -j8 --line-buffered END .",
        Target::Limit(2.0),
    ),
];

const NODE: Workload = Workload {
    needs: "node load.js | xargs cat | wc -c",
    ..read(
        "node",
        "`node` loads the modules of npm",
        "node load.js",
        Target::Seconds(2.5),
    )
};
