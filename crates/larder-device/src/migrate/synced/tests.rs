//! Tests the migration of sync state, without a server or a local folder.

use super::*;
use std::collections::BTreeMap;
use std::fs::File;
use tempfile::TempDir;

const URL: &str = "https://host:4918";
const ACCOUNT: &str = "0123456789abcdef";
const LOCAL: &str = "/home/anna/notes";
/// A journal with one transaction, which pairs the marker `abc` with a folder in `home`.
const JOURNAL: &[u8] = b"\x10\x00\x00\x00\xb7\xc4\xeb\x80\x01\x03\x04abc\n\x04home\x02\0\0\0";
/// A transaction with a record of an unknown kind.
const UNKNOWN_RECORD: &[u8] = b"\x02\x00\x00\x00\x8c\x87\x48\xcd\x01\x7f";

/// A state root with one pair and its pool of IDs, as 6d78432d left them.
struct State {
    root: TempDir,
    old: SyncPair,
    new: SyncPair,
}

impl State {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("the temporary folder is created");
        let [old, new] = [URL, ACCOUNT]
            .map(|owner| SyncPair::new(root.path(), owner, "home/notes", Path::new(LOCAL)));

        write(&old.data.join("journal"), JOURNAL);
        write(&old.data.join("lock"), b"");
        write(&old.data.join("conflicts/1.json"), b"a conflict");
        old.save("laptop").expect("the pair is saved");
        write(
            &ids_directory(root.path(), URL, "home").join("range"),
            b"a range",
        );
        Self { root, old, new }
    }

    fn migrate(&self) -> Result<()> {
        migrate_with(self.root.path(), &logins())
    }

    fn check_run(&self, start_over: bool) -> Result<()> {
        check_adopted(
            self.root.path(),
            URL,
            Path::new(LOCAL),
            start_over,
            self.migrate(),
        )
    }

    /// Returns the content of all files, by their paths below the root.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = BTreeMap::new();
        let mut folders = vec![self.root.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).expect("the folder is listed") {
                let path = entry.expect("the folder is listed").path();
                if path.is_dir() {
                    folders.push(path);
                } else {
                    let name = path.strip_prefix(self.root.path()).expect("it is inside");
                    files.insert(name.to_owned(), read(&path));
                }
            }
        }
        files
    }
}

fn logins() -> Logins<'static> {
    Logins {
        urls: Vec::new(),
        account_at: &|url| {
            assert_eq!(url, URL);
            Ok(ACCOUNT.to_owned())
        },
    }
}

fn write(file: &Path, bytes: &[u8]) {
    std::fs::create_dir_all(file.parent().expect("it has a parent"))
        .expect("the folder is created");
    std::fs::write(file, bytes).expect("the file is written");
}

fn read(file: &Path) -> Vec<u8> {
    std::fs::read(file).expect("the file is read")
}

fn migrated_files() -> BTreeMap<PathBuf, Vec<u8>> {
    let state = State::new();
    state.migrate().expect("the state is migrated");
    state.files()
}

#[test]
fn the_login_gets_the_journal_the_conflicts_and_the_ids() {
    let state = State::new();
    state.migrate().expect("the state is migrated");

    let (root, data) = (state.root.path(), &state.new.data);
    assert_eq!(read(&data.join("journal")), JOURNAL);
    assert_eq!(read(&data.join("conflicts/1.json")), b"a conflict");
    assert_eq!(
        read(&ids_directory(root, ACCOUNT, "home").join("range")),
        b"a range"
    );
    assert_eq!(
        read(&data.join(LOCATION_FILE)),
        br#"{"marker":"abc\n","paths":["notes"]}"#
    );
    assert!(!state.new.has_other_device("laptop") && state.new.has_other_device("other"));
    assert!(!state.old.data.exists());
    assert!(matches!(SYNC_STATE.check(root), Ok(Age::Current)));

    let pairs = SyncPair::all(root);
    assert!(pairs.len() == 1 && pairs[0].belongs_to(ACCOUNT));
}

#[test]
fn an_interruption_after_any_step_leads_to_the_same_state() {
    type Step = fn(&Path, &Adoption) -> Result<()>;
    let steps: [Step; 5] = [
        |_, adoption| {
            let location = adoption.location.as_ref().expect("no newer journal exists");
            location.save(&adoption.pair.data)
        },
        |_, adoption| adoption.prepare(),
        |_, adoption| {
            write(&adoption.pair.data.join("pair.json.new"), b"{\"loc");
            Ok(())
        },
        |_, adoption| adoption.commit(),
        |root, adoption| move_directory(root, &adoption.pair),
    ];

    for count in 1..=steps.len() {
        let state = State::new();
        let root = state.root.path();
        let adoption = Adoption::plan(root, &state.old, &logins()).expect("the journal is read");
        let adoption = adoption.expect("the journal is understood");
        for step in &steps[..count] {
            step(root, &adoption).expect("the step succeeds");
        }

        state.migrate().expect("the migration continues");
        assert_eq!(state.files(), migrated_files(), "after {count} steps");
    }
}

#[test]
fn a_failed_write_changes_nothing_and_the_folder_does_not_run() {
    for name in [LOCATION_FILE, PAIR_FILE] {
        let state = State::new();
        let obstacle = state.old.data.join(format!("{name}.new"));
        std::fs::create_dir(&obstacle).expect("the folder is created");
        let before = state.files();

        for start_over in [false, true] {
            state
                .check_run(start_over)
                .expect_err("the file cannot be written");
            assert_eq!(state.files(), before, "{name}");
        }

        std::fs::remove_dir(&obstacle).expect("the folder is removed");
        state.check_run(false).expect("the folder may run");
        assert_eq!(state.files(), migrated_files(), "{name}");
    }
}

#[test]
fn a_journal_in_use_is_left_alone_until_it_is_free() {
    let state = State::new();
    let before = state.files();
    let held = File::open(state.old.data.join("lock")).expect("the file opens");
    held.lock().expect("the file is locked");

    for start_over in [false, true] {
        let error = state
            .check_run(start_over)
            .expect_err("the journal is in use");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    assert_eq!(state.files(), before);
    assert_eq!(kept(state.root.path(), URL), []);

    held.unlock().expect("the file is unlocked");
    state.check_run(false).expect("the folder may run");
    assert_eq!(state.files(), migrated_files());
}

#[test]
fn an_unreadable_journal_is_kept_and_listed_until_the_user_starts_over() {
    for journal in [b"noise".to_vec(), [JOURNAL, UNKNOWN_RECORD].concat()] {
        let state = State::new();
        write(&state.old.data.join("journal"), &journal);

        let error = state.check_run(false).expect_err("the folder must not run");
        assert_eq!(error.kind(), ErrorKind::Corrupt);
        let listed = kept(state.root.path(), URL);
        assert!(
            listed.len() == 1 && listed[0].local_path == LOCAL,
            "{listed:?}"
        );

        state.check_run(true).expect("the user may start over");
        write(&state.new.data.join("journal"), JOURNAL);
        state.new.save("laptop").expect("the pair is saved");
        state.check_run(false).expect("the folder may run");
        assert_eq!(kept(state.root.path(), URL), []);
        assert_eq!(read(&state.old.data.join("journal")), journal);
    }
}

#[test]
fn a_newer_journal_wins_unless_it_is_empty() {
    let newer = [JOURNAL, JOURNAL].concat();
    for (journal, expected) in [(&newer[..], &newer[..]), (&[], JOURNAL)] {
        let state = State::new();
        write(&state.new.data.join("journal"), journal);
        state.new.save("laptop").expect("the pair is saved");

        state.check_run(false).expect("the folder may run");
        assert_eq!(read(&state.new.data.join("journal")), expected);
        assert_eq!(state.old.data.exists(), !journal.is_empty());
        assert!(!state.old.data.join(LOCATION_FILE).exists());
        assert_eq!(kept(state.root.path(), URL), []);
    }
}

#[test]
fn state_of_a_newer_version_is_refused_and_untouched() {
    let state = State::new();
    let root = state.root.path();
    write(&root.join("format"), b"1000\n");
    let before = state.files();

    for result in [
        migrate(root),
        prepare_run(root, URL, Path::new(LOCAL), true),
    ] {
        assert_eq!(
            result.expect_err("it is refused").kind(),
            ErrorKind::Unsupported
        );
    }
    assert!(SyncPair::all(root).is_empty());
    assert_eq!(state.files(), before);
}

#[test]
fn a_url_may_have_a_path() {
    let known = ["https://nas/home".to_owned()];
    for (remote, url, path) in [
        ("https://home/home/", "https://home", ""),
        (
            "https://host/drive/home/a/home/b",
            "https://host/drive",
            "a/home/b",
        ),
        ("https://nas/home/home/notes", "https://nas/home", "notes"),
    ] {
        assert_eq!(split_remote(remote, "home", &known), Some((url, path)));
    }
}
