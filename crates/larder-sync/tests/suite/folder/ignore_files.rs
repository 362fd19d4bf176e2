//! Tests which ignore files apply, their syntax, and what happens when one disappears.

use super::{CHILD_PROCESS, Device, devices, remote_root, server};
use larder_core::ErrorKind;
use larder_sync::ChangedFolders;
use larder_sync::folder::list_tree;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::{Command, Stdio};

const IGNORE_FILE: &str = ".larderignore";

/// Returns the sorted paths of the files in the server's folder.
pub(super) fn on_server(device: &Device) -> Vec<String> {
    let root = remote_root(&device.server);
    let listed = list_tree(&*device.server, root, vec![(Vec::new(), root)], &|_, _| {
        false
    });
    let mut paths: Vec<String> = listed
        .expect("the folder is listed")
        .into_iter()
        .filter(|(_, entry)| entry.node.is_file())
        .map(|(path, _)| String::from_utf8(path).expect("the path is UTF-8"))
        .collect();
    paths.sort();
    paths
}

/// Returns a device that has not synced its `files` yet.
fn device_with(files: &[&str]) -> Device {
    let device = Device::new(&server());
    for path in files {
        device.write(path, path);
    }
    device
}

/// Returns the `paths` that git does not ignore in the device's folder, or `None` without git.
fn kept_by_git(device: &Device, paths: &[&str]) -> Option<Vec<String>> {
    let _guard = CHILD_PROCESS.lock();
    let git = || {
        let mut git = Command::new("git");
        git.env_clear().current_dir(device.local.path());
        git.env("PATH", "/usr/bin:/bin:/usr/local/bin");
        git.env("GIT_CONFIG_NOSYSTEM", "1");
        git.env("GIT_DIR", device.data_dir.path().join("git"));
        git.env("GIT_WORK_TREE", device.local.path());
        git
    };
    assert!(
        git()
            .args(["init", "--quiet"])
            .output()
            .ok()?
            .status
            .success()
    );

    let mut child = git()
        .args(["check-ignore", "--stdin", "-z"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("git starts");
    let mut input = child.stdin.take().expect("the input is a pipe");
    for path in paths {
        write!(input, "{path}\0").expect("git reads the path");
    }
    drop(input);
    let output = child.wait_with_output().expect("git exits");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");

    let ignored = String::from_utf8(output.stdout).expect("the paths are UTF-8");
    let kept = paths
        .iter()
        .filter(|path| !ignored.split('\0').any(|other| other == **path));
    Some(kept.map(ToString::to_string).collect())
}

#[test]
fn patterns_exclude_the_same_files_as_in_git() {
    const PATHS: &str = "a|ab|abc|a.log|A.LOG|a.|a-c|a]c|a^c|a\\c|a1c|a c|a |#a|!a|~$a|*|{a,b}|\
        Taxes {old}/x|Taxes old/x|{{name}}/x|Icon\r|Icon|new\nline.log|ä|d/a|d/a.log|d/keep.log|\
        d/c|d/e/a|d/e/f/a|d/e/f/keep.log|dxc|e/d/a|e/f";
    // The top folder's patterns, and those of `d`.
    let cases = [
        ("a", ""),
        ("/a", ""),
        ("d/", ""),
        ("a/", ""),
        ("/d/a", ""),
        ("d/a", ""),
        ("d/*", ""),
        ("d/**", ""),
        ("d/**/", ""),
        ("**/a", ""),
        ("**/**/a", ""),
        ("d/**/a", ""),
        ("d/***/a", ""),
        ("**", ""),
        ("a**", ""),
        ("**c", ""),
        ("*/a", ""),
        ("*.", ""),
        ("a.", ""),
        ("?", ""),
        ("??", ""),
        ("d?c", ""),
        ("/d*c", ""),
        ("*.log\n!keep.log", ""),
        ("d/\n!d/a", ""),
        ("*\n!*/\n!*.log", ""),
        ("!\n/\n\n", ""),
        ("#a", ""),
        ("\\#a\n\\!a\n\\*", ""),
        ("~$*", ""),
        ("a  ", ""),
        ("a\\  ", ""),
        (" a", ""),
        ("a c", ""),
        ("a\\\\c", ""),
        ("a\r\nab\r\n", ""),
        ("\u{feff}a", ""),
        ("Icon\r\r\n", ""),
        ("Icon[\r]", ""),
        ("Taxes {old}/", ""),
        ("{{name}}", ""),
        ("\\{a,b}", ""),
        ("a[a-c]c", ""),
        ("a[!b]c", ""),
        ("a[^b]c", ""),
        ("/d[!a]c", ""),
        ("a[]]c", ""),
        ("a[!]]c", ""),
        ("a[]-]c", ""),
        ("a[b-]c", ""),
        ("a[-b]c", ""),
        ("a[\\^]c", ""),
        ("a[\\]\\\\]c", ""),
        ("a[[:digit:] ]c", ""),
        ("a[![:punct:]]c", ""),
        ("[[:upper:]]*", ""),
        ("[*!]*", ""),
        ("", "a"),
        ("", "/a"),
        ("", "e/a"),
        ("", "d"),
        ("", "*"),
        ("*.log", "!keep.log"),
        ("!a", "a"),
        ("d", "!a"),
        ("f", "!f/"),
    ];

    let mut paths: Vec<&str> = PATHS.split('|').collect();
    paths.sort_unstable();
    for (top, nested) in cases {
        let device = device_with(&paths);
        device.write(".gitignore", top);
        device.write("d/.gitignore", nested);
        let Some(expected) = kept_by_git(&device, &paths) else {
            return larder_testkit::skip("git is not installed");
        };

        device.rename(".gitignore", IGNORE_FILE);
        device.rename("d/.gitignore", "d/.larderignore");
        device.sync();
        assert_eq!(on_server(&device), expected, "{top:?} and {nested:?}");
    }
}

#[test]
fn both_unicode_forms_match() {
    let forms = ["Vertr\u{e4}ge", "Vertra\u{308}ge"];
    for (name, typed) in forms
        .into_iter()
        .flat_map(|name| forms.map(|typed| (name, typed)))
    {
        let (secret, kept) = (format!("{name}/{typed}/a"), format!("in/{name}"));
        let device = device_with(&[&secret, &kept, "in/other"]);
        device.write(IGNORE_FILE, format!("/{typed}/{typed}\nin/*\n!in/{typed}"));
        device.sync_as_previewed();
        assert_eq!(on_server(&device), [kept]);
    }
}

#[test]
fn file_that_cannot_work_stops_the_run_and_says_why() {
    let utf_16: Vec<u8> = "taxes".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for folder in ["", "in/"] {
        let device = device_with(&["in/taxes"]);
        let file = format!("{folder}{IGNORE_FILE}");
        let refuses = |cause: &str| {
            let error = device.try_sync().expect_err(cause);
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(error.to_string().contains(cause), "{error}");
            assert!(device.open().preview().is_err(), "{cause}");
        };

        let link = device.data_dir.path().join("home");
        symlink(device.path(folder), &link).expect("the link is created");
        let [real, linked] =
            [device.path(folder), link].map(|dir| dir.join("taxes").display().to_string());
        for (text, cause) in [
            (&b"./taxes"[..], "./"),
            (b"../in/taxes", "../"),
            (b"~/in/taxes", "~/"),
            (real.as_bytes(), "absolute path"),
            (linked.as_bytes(), "absolute path"),
            (b"a\rtaxes\r", "line ends"),
            (b"# Private\rtaxes\n", "line ends"),
            (&utf_16, "UTF-16"),
            (b"caf\xe9", "UTF-8"),
            (b"in\\taxes", "backslash"),
            (b"in//taxes", "two slashes"),
            (b"{taxes,bills}", "braces"),
            ("[äÄ]rger".as_bytes(), "not ASCII"),
        ] {
            device.write(&file, text);
            refuses(cause);
        }

        device.write(&file, "taxes");
        let set_mode =
            |mode| fs::set_permissions(device.path(&file), fs::Permissions::from_mode(mode));
        set_mode(0).expect("the mode is set");
        // Root can read any file.
        if fs::read(device.path(&file)).is_err() {
            refuses("cannot be read");
        }
        set_mode(0o644).expect("the mode is set");

        let misspelled = format!("{folder}.LarderIgnore");
        device.rename(&file, &misspelled);
        refuses("rename it");
        fs::create_dir(device.path(&file)).expect("the folder is created");
        device.rename(&misspelled, &format!("{file}/inside"));
        refuses("regular file");

        fs::remove_dir_all(device.path(&file)).expect("the folder is removed");
        device.write(&file, "taxes");
        assert!(!device.sync().needs_user());
        assert!(on_server(&device).is_empty());
    }
}

#[test]
fn broken_file_in_an_ignored_folder_does_not_matter() {
    let (_, [one, _]) = devices(["in/vendor/a"]);
    one.write("in/vendor/.larderignore", "./a");
    one.try_sync().expect_err("the pattern cannot work");
    one.write("in/.larderignore", "vendor");
    assert!(!one.sync().needs_user());
}

#[test]
fn files_above_the_folder_apply_unless_they_exclude_all_of_it() {
    let files = ["a.key", "b", "in/c", "in/public.key"];
    for (above, expected) in [
        ("*.key\n/Notes/b", &["in/c", "in/public.key"][..]),
        ("Notes/\n*.key", &files[1..]),
        ("*", &files),
    ] {
        let outer = tempfile::tempdir().expect("the temporary folder is created");
        fs::write(outer.path().join(IGNORE_FILE), above).expect("the file is written");
        let mut device = Device::new(&server());
        let mut builder = tempfile::Builder::new();
        let notes = builder.prefix("Notes").rand_bytes(0).tempdir_in(&outer);
        device.local = notes.expect("the folder is created");
        for path in files {
            device.write(path, path);
        }
        device.write("in/.larderignore", "!public.key");

        device.sync_as_previewed();
        assert_eq!(on_server(&device), expected, "{above:?}");
        fs::remove_file(outer.path().join(IGNORE_FILE)).expect("the file is removed");
        assert_eq!(device.sync_as_previewed().warnings.len(), 1);
        assert_eq!(on_server(&device), expected, "{above:?}");
    }
}

#[test]
fn file_above_that_excludes_the_contents_of_the_folder_is_named() {
    for (above, is_named) in [
        ("/Videos/*", true),
        ("/Videos/**", true),
        ("/Videos/*\n!/Videos/a.mp4", true),
        ("*.mp4\nraw/", true),
        ("*.mp4", false),
    ] {
        let outer = tempfile::tempdir().expect("the temporary folder is created");
        let file = outer.path().join(IGNORE_FILE);
        let mut device = Device::new(&server());
        let mut builder = tempfile::Builder::new();
        let videos = builder.prefix("Videos").rand_bytes(0).tempdir_in(&outer);
        device.local = videos.expect("the folder is created");
        device.write("a.mp4", "old");
        device.write("raw/b", "old");
        device.sync();

        fs::write(&file, above).expect("the file is written");
        device.write("new.mp4", "new");
        let summary = device.sync_as_previewed();
        assert_eq!(summary.needs_user(), is_named, "{above:?}");
        let real = file.canonicalize().expect("the file exists");
        let names_file = |warning: &String| warning.starts_with(&real.display().to_string());
        assert_eq!(summary.warnings.iter().any(names_file), is_named);

        // Both remedies of the warning work.
        device.write(IGNORE_FILE, above.replace("/Videos", ""));
        assert!(!device.sync().needs_user(), "{above:?}");
        device.write(IGNORE_FILE, "");
        fs::write(&file, "/Videos/").expect("the file is written");
        assert!(!device.sync().needs_user(), "{above:?}");
        assert_eq!(on_server(&device), ["a.mp4", "new.mp4", "raw/b"]);
    }
}

#[test]
fn deleting_a_folder_with_its_ignore_file_downloads_nothing() {
    for deleted in ["work/app", "work"] {
        let (_, [one, other]) = devices(["notes", "plans", "work/app/main.c"]);
        one.write("work/app/.larderignore", "*.iso");
        one.sync();
        other.write("work/app/big.iso", "big");
        other.sync();
        one.sync();

        fs::remove_dir_all(one.path(deleted)).expect("the folder is removed");
        for _ in 0..2 {
            let summary = one.sync();
            assert!(summary.received == 0 && summary.failed.is_empty());
            let [warning] = &summary.warnings[..] else {
                panic!("not one warning: {summary:?}");
            };
            assert!(warning.starts_with(&format!("{deleted} was deleted here, but stays")));
            assert!(!one.path(deleted).exists());
            assert_eq!(on_server(&one), ["notes", "plans", "work/app/big.iso"]);
        }

        other.sync();
        fs::remove_dir_all(other.path(deleted)).expect("the folder is removed");
        other.sync();
        let summary = one.sync();
        assert!(!summary.needs_user(), "{summary:?}");
    }
}

#[test]
fn new_file_in_a_subfolder_deletes_nothing_on_either_side() {
    let (_, [one, other]) = devices(["in/a.log", "in/b.log", "in/logs/c", "in/logs/d"]);
    one.write("in/.larderignore", "*.log\nlogs/");
    one.write("in/a.log", "private");
    one.remove("in/logs/c");
    other.remove("in/b.log");
    other.write("in/logs/new", "new");
    other.sync();

    assert!(one.sync_as_previewed().is_empty());
    assert!(one.sync().is_empty() && other.sync().is_empty());
    assert_eq!(
        on_server(&one),
        ["in/a.log", "in/logs/c", "in/logs/d", "in/logs/new"]
    );
    assert_eq!(
        [one.read("in/b.log"), other.read("in/a.log")],
        ["in/b.log", "in/a.log"]
    );
}

#[test]
fn patterns_outlive_their_file_until_an_empty_one_replaces_it() {
    for file in [IGNORE_FILE, "app/.larderignore"] {
        let device = device_with(&["app/.env", "app/main.c"]);
        device.write(file, ".env");
        device.sync();

        // Each run opens the state anew, like a restart.
        device.remove(file);
        device.write("app/in/.env", "secret");
        device.write("app/new.c", "code");
        for _ in 0..2 {
            let warnings = device.sync_as_previewed().warnings;
            let start = format!("{} is missing", device.path(file).display());
            assert!(
                matches!(&warnings[..], [only] if only.starts_with(&start)),
                "{warnings:?}"
            );
            assert_eq!(on_server(&device), ["app/main.c", "app/new.c"]);
        }

        device.write(file, ".env");
        let summary = device.sync();
        assert!(summary.is_empty() && !summary.needs_user());

        device.write(file, "");
        assert_eq!(device.sync().sent, 2);
        device.remove(file);
        assert!(!device.sync().needs_user());
    }
}

#[test]
fn patterns_follow_their_folder() {
    let (_, [one, other]) = devices(["app/main.c"]);
    one.write("app/.larderignore", "/.env");
    one.write("app/.env", "secret");
    one.sync();

    one.rename("app", "local");
    assert!(!one.sync_as_previewed().needs_user());
    other.sync();
    other.rename("local", "remote");
    other.sync();
    assert!(!one.sync_as_previewed().needs_user());
    assert_eq!(one.read("remote/.env"), "secret");

    one.remove("remote/.larderignore");
    one.rename("remote", "last");
    assert_eq!(one.sync().warnings.len(), 1);
    assert_eq!(on_server(&one), ["last/main.c"]);

    // A restore brings back the folder without its hidden file.
    fs::remove_dir_all(one.path("last")).expect("the folder is removed");
    assert!(!one.sync().needs_user());
    one.write("last/.env", "secret");
    assert_eq!(one.sync().warnings.len(), 1);
    assert!(on_server(&one).is_empty());
}

#[test]
fn move_on_the_server_takes_nothing_out_of_an_exclusion() {
    let (_, [one, other]) = devices(["app/api/main.c"]);
    one.write("app/.larderignore", ".env");
    one.write("app/api/.env", "secret");
    one.sync();
    other.rename("app/api", "public");
    other.sync();

    assert_eq!(one.sync_as_previewed().sent, 0);
    assert_eq!(on_server(&one), ["public/main.c"]);
    assert_eq!(one.read("app/api/.env"), "secret");
}

#[test]
fn new_file_applies_before_the_watcher_reports_it() {
    let (_, [one, _]) = devices(["app/api/main.c"]);
    let sync = one.open();
    sync.watcher();
    sync.run(ChangedFolders::All, &|_| {})
        .expect("the folder syncs");

    one.write("app/.larderignore", ".env");
    one.write("app/api/.env", "secret");
    let changed = ChangedFolders::Some([one.path("app/api")].into());
    sync.run(changed, &|_| {}).expect("the folder syncs");
    assert_eq!(on_server(&one), ["app/api/main.c"]);
}

#[test]
fn patterns_follow_the_folders_on_their_paths() {
    for (is_remote, has_secret) in [(false, true), (true, false), (true, true)] {
        let (_, [one, other]) = devices(["work/api/main.c"]);
        one.write(IGNORE_FILE, "work/api/*.key");
        if has_secret {
            one.write("work/api/old.key", "secret");
        }
        one.sync();

        let mover = if is_remote { &other } else { &one };
        for (from, to, api) in [
            ("work/api", "work/v1", "work/v1"),
            ("work", "job", "job/v1"),
            ("job", "last", "last/v1"),
        ] {
            mover.rename(from, to);
            other.sync();
            assert_eq!(one.sync().sent, 0);
            assert_eq!(one.path(&format!("{api}/old.key")).exists(), has_secret);

            let new_key = format!("{api}/new.key");
            one.write(&new_key, "secret");
            let warnings = one.sync_as_previewed().warnings;
            assert!(warnings.iter().any(|it| it.contains(api)), "{warnings:?}");
            assert_eq!(on_server(&one), [format!("{api}/main.c")]);
            one.remove(&new_key);
        }

        // Both remedies of the warning work.
        one.write("last/v1/new.key", "secret");
        one.write(IGNORE_FILE, "last/v1/*.key");
        let summary = one.sync();
        assert!(summary.is_empty() && !summary.needs_user());
        one.write(IGNORE_FILE, "");
        assert_eq!(one.sync().sent, 1 + u64::from(has_secret));
    }
}

#[test]
fn renamed_folder_is_reported_unless_its_own_pattern_covers_the_new_path() {
    for (patterns, warning_count) in [("day1/*\nday2/*.tmp", 1), ("day*/*.tmp", 0)] {
        let (_, [one, _]) = devices(["notes", "plans"]);
        one.write(IGNORE_FILE, patterns);
        one.write("day1/a.tmp", "secret");
        one.sync();
        one.rename("day1", "day2");
        assert_eq!(one.sync().warnings.len(), warning_count, "{patterns}");
    }
}

#[test]
fn renamed_folder_is_reported_only_while_it_exists() {
    let (_, [one, _]) = devices(["notes", "plans", "out/a"]);
    one.write(IGNORE_FILE, "out/cache");
    one.sync();
    one.rename("out", "old");
    assert_eq!(one.sync().warnings.len(), 1);
    fs::remove_dir_all(one.path("old")).expect("the folder is removed");
    assert!(!one.sync().needs_user());
}
