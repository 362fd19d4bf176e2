//! Tests that the work of an interrupted sync run is never mistaken for another client's change.
//! Whatever the user has done since, there are no conflicts, no deleted file reappears, and no file
//! is duplicated.

use super::{Device, devices, name, remote_root};
use larder_core::Error;
use larder_drive::removal_time;
use larder_store::Catalog;
use larder_testkit::{Random, Request, Server, rounds};
use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::Ordering;

/// The number of steps in one history. `CHANGES` bounds the user's changes per step.
const STEPS: u64 = 30;
const CHANGES: u64 = 6;
const FOLDERS: [&str; 3] = ["a", "b", "a/c"];
/// The size of the header (length and checksum) that precedes each transaction in the journal.
const HEADER_BYTES: usize = 8;
/// The tag of the journal record that holds the position in the server's change feed.
const POSITION_TAG: u8 = 4;
/// The staging directory for downloaded files that have not been moved into place yet.
const INCOMING: &[u8] = b".larder-trash/incoming";

/// Makes the server unreachable, starting with the `requests`-th request from now.
fn disconnect_after(server: &Server, mut requests: u64) {
    *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
        requests = requests.saturating_sub(1);
        if requests == 0 {
            Err(Error::unavailable("the server"))
        } else {
            Ok(())
        }
    }));
}

/// Returns a device's journal and the offset of each transaction, followed by the end offset of the
/// last transaction.
fn transactions(device: &Device) -> (Vec<u8>, Vec<usize>) {
    let journal = fs::read(device.data_dir.path().join("journal")).expect("the journal is read");
    let mut starts = vec![0];
    while let Some(length) = journal[starts[starts.len() - 1]..].first_chunk::<4>() {
        starts.push(starts[starts.len() - 1] + HEADER_BYTES + u32::from_le_bytes(*length) as usize);
    }
    (journal, starts)
}

/// Truncates the journal before the last recorded outcome, as if the run had been killed just
/// before recording it. The run must have changed nothing since that outcome.
fn truncate_last_outcome(device: &Device) {
    let (journal, starts) = transactions(device);
    // After its last change, a run only records its position in the change feed.
    let is_change = |at: &&usize| {
        journal
            .get(**at + HEADER_BYTES + 1)
            .is_some_and(|kind| *kind != POSITION_TAG)
    };
    let last = starts
        .iter()
        .rev()
        .find(is_change)
        .expect("there is a change");
    fs::write(device.data_dir.path().join("journal"), &journal[..*last])
        .expect("the journal is written");
}

/// Discards everything that a run has recorded since it last started moving downloaded files into
/// place.
fn truncate_after_move_intent(device: &Device) {
    let (journal, starts) = transactions(device);
    let offset = journal
        .windows(INCOMING.len())
        .rposition(|bytes| bytes == INCOMING)
        .expect("a file was received");
    let end = starts
        .into_iter()
        .find(|start| *start > offset)
        .expect("the transaction is complete");
    fs::write(device.data_dir.path().join("journal"), &journal[..end])
        .expect("the journal is written");
}

/// A simulated user of both devices, with the expected file contents by path. No conflicts can
/// arise, because each path is used only once and a file is changed only on a device that has its
/// latest content.
struct User {
    random: Random,
    expected_contents: BTreeMap<String, String>,
}

impl User {
    fn change(&mut self, device: &Device) {
        let unique_number = self.random.next();
        let path = format!("{}/{unique_number}", self.random.choose(&FOLDERS));
        let is_current_on_device = |(path, text): &(&String, &String)| {
            fs::read_to_string(device.path(path)).is_ok_and(|found| found == **text)
        };
        let current_paths: Vec<String> = self
            .expected_contents
            .iter()
            .filter(is_current_on_device)
            .map(|(path, _)| path.clone())
            .collect();
        let old = if current_paths.is_empty() {
            None
        } else {
            Some(self.random.choose(&current_paths).clone())
        };
        match (self.random.below(5), old) {
            (0, Some(old)) => {
                device.remove(&old);
                self.expected_contents.remove(&old);
            }
            (1, Some(old)) => {
                fs::create_dir_all(device.path(&path).parent().expect("there is a parent"))
                    .expect("it is created");
                device.rename(&old, &path);
                let text = self.expected_contents.remove(&old).expect("it is wanted");
                self.expected_contents.insert(path, text);
            }
            (kind, old) => {
                let path = old.filter(|_| kind < 4).unwrap_or(path);
                device.write(&path, format!("content {unique_number}"));
                self.expected_contents
                    .insert(path, format!("content {unique_number}"));
            }
        }
    }
}

/// Returns the contents of all synced files, by path.
fn contents(device: &Device) -> BTreeMap<String, String> {
    let files = device
        .snapshot()
        .into_keys()
        .filter(|path| device.local.path().join(path).is_file());
    files
        .map(|path| path.to_string_lossy().into_owned())
        .map(|path| (path.clone(), device.read(&path)))
        .collect()
}

#[test]
fn interrupted_runs_are_not_mistaken_for_remote_changes() {
    let mut user = User {
        random: Random::seeded(),
        expected_contents: BTreeMap::new(),
    };
    for _ in 0..rounds(2) {
        user.expected_contents.clear();
        user.expected_contents
            .insert("a/first".to_owned(), "a/first".to_owned());
        let (server, devices) = devices(["a/first"]);
        for _ in 0..STEPS {
            let device = &devices[user.random.below(2) as usize];
            (0..user.random.below(CHANGES)).for_each(|_| user.change(device));
            match user.random.below(4) {
                0 => {
                    disconnect_after(&server, 1 + user.random.below(8));
                    drop(device.try_sync());
                }
                1 => {
                    server.loses_response.store(true, Ordering::Relaxed);
                    drop(device.try_sync());
                }
                2 => {
                    device.sync();
                    truncate_last_outcome(device);
                }
                _ => drop(device.sync()),
            }
            *server.fault.lock() = None;
            server.loses_response.store(false, Ordering::Relaxed);
        }
        for device in devices.iter().chain(&devices) {
            let summary = device.sync();
            assert!(summary.conflicts.is_empty(), "{summary:?}");
        }
        assert_eq!(
            devices.each_ref().map(contents),
            [
                user.expected_contents.clone(),
                user.expected_contents.clone()
            ]
        );
    }
}

#[test]
fn lost_response_causes_no_conflict_or_resurrection() {
    let (server, [one, other]) = devices(["letter", "list"]);
    one.write("letter", "two");
    ["draft", "idea"]
        .into_iter()
        .for_each(|path| one.write(path, "new"));
    server.loses_response.store(true, Ordering::Relaxed);
    assert!(one.try_sync().is_err());
    one.write("letter", "three");
    one.remove("draft");
    one.rename("idea", "thought");
    for device in [&one, &other] {
        assert!(device.sync().conflicts.is_empty());
    }
    let expected = [("letter", "three"), ("list", "list"), ("thought", "new")];
    let expected = expected
        .map(|(path, text)| (path.to_owned(), text.to_owned()))
        .into();
    assert_eq!(
        [contents(&one), contents(&other)],
        [expected, contents(&one)]
    );
}

#[test]
#[should_panic(expected = "the deleted file is back")]
fn known_fault_a_copy_that_an_interrupted_run_took_for_a_rename_can_be_deleted() {
    let (server, [one, other]) = devices(["draft", "list"]);
    one.write("letter", "draft");
    one.sync();
    one.remove("draft");
    one.sync();

    other.write("list", "changed");
    server.loses_response.store(true, Ordering::Relaxed);
    assert!(other.try_sync().is_err());
    other.remove("letter");
    other.sync();
    assert!(!other.path("letter").exists(), "the deleted file is back");
}

#[test]
fn each_deletion_of_a_folder_with_excluded_files_is_recorded_once_despite_an_outage() {
    for requests in 1..8 {
        let (server, [one, other]) = devices(["letter", "list"]);
        other.write(".larderignore", "*.raw");
        one.write("trip/a.raw", "excluded");
        one.sync();
        let trip = server.catalog.lookup(remote_root(&server), &name("trip"));
        let trip = trip.expect("the folder was sent").id;
        let removal = || removal_time(&server.catalog, trip).expect("the catalog is intact");

        for photo in ["trip/a.jpg", "trip/b.jpg"] {
            one.write(photo, "visible");
            one.sync();
            other.sync();
            let before = removal();

            fs::remove_dir_all(other.path("trip")).expect("the folder is removed");
            disconnect_after(&server, requests);
            drop(other.try_sync());
            *server.fault.lock() = None;
            other.sync();
            let after = removal();
            assert_ne!(after, before, "{photo}, after {requests} requests");

            other.sync();
            assert_eq!(removal(), after, "{photo}, after {requests} requests");
        }
    }
}

#[test]
fn following_a_rename_after_a_killed_run_causes_no_conflict() {
    let (_, [one, other]) = devices(["draft", "list"]);
    one.rename("draft", "letter");
    one.sync();
    truncate_last_outcome(&one);
    other.sync();
    other.rename("letter", "final");
    other.write("final", "edited");
    other.sync();
    assert!(one.sync().conflicts.is_empty());
    assert_eq!(contents(&one), contents(&other));
}

#[test]
fn files_downloaded_by_a_killed_run_are_not_new() {
    let (_, [one, other]) = devices(["letter", "list"]);
    one.write("letter", "two");
    ["draft", "idea"]
        .into_iter()
        .for_each(|path| one.write(path, "new"));
    one.sync();
    other.sync();
    truncate_last_outcome(&other);
    other.write("letter", "three");
    other.remove("draft");
    other.rename("idea", "thought");
    one.write("list", "changed");
    for device in [&one, &other, &one] {
        assert!(device.sync().conflicts.is_empty());
    }
    let expected = [("letter", "three"), ("list", "changed"), ("thought", "new")];
    let expected = expected
        .map(|(path, text)| (path.to_owned(), text.to_owned()))
        .into();
    assert_eq!(
        [contents(&one), contents(&other)],
        [expected, contents(&one)]
    );
}

#[test]
fn a_run_killed_while_it_replaces_a_file_loses_no_version() {
    let (_, [one, other]) = devices(["letter"]);
    one.write("letter", "two");
    one.sync();
    other.sync();
    truncate_after_move_intent(&other);
    // The downloaded file was still in the trash, waiting to be swapped with the old file. Then an
    // application saved the old file.
    other.write("new", "mine");
    other.rename("letter", ".larder-trash/today/letter");
    other.rename("new", "letter");
    other.sync();
    let mut texts: Vec<String> = contents(&other).into_values().collect();
    texts.sort_unstable();
    assert_eq!(texts, ["mine", "two"]);
}
