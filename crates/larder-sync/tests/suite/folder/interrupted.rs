//! What an interrupted run has done is never taken for a change of another client: there are no conflicts, no
//! file returns, and none is doubled, whatever its user has done since.

use super::{Device, devices};
use larder_core::Error;
use larder_testkit::{Random, Request, Server, scaled};
use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::Ordering;

/// Steps in a history, and the most changes of a user in each.
const STEPS: u64 = 30;
const CHANGES: u64 = 6;
const FOLDERS: [&str; 3] = ["a", "b", "a/c"];
/// The length of a transaction, and its checksum, before it in the journal.
const HEADER_BYTES: usize = 8;
/// The number of the record with the position in the server's feed.
const POSITION: u8 = 4;
/// The folder of received files that have no names yet.
const PARTS: &[u8] = b".larder-trash/incoming";

/// Lets the server be lost after `requests` more.
fn lose_server(server: &Server, mut requests: u64) {
    *server.fault.lock() = Some(Box::new(move |_: Request<'_>| {
        requests = requests.saturating_sub(1);
        if requests == 0 { Err(Error::unavailable("the server")) } else { Ok(()) }
    }));
}

/// Returns the journal of a device, and where each of its transactions begins and the last one ends.
fn transactions(device: &Device) -> (Vec<u8>, Vec<usize>) {
    let journal = fs::read(device.data.path().join("journal")).expect("the journal is read");
    let mut starts = vec![0];
    while let Some(length) = journal[starts[starts.len() - 1]..].first_chunk::<4>() {
        starts.push(starts[starts.len() - 1] + HEADER_BYTES + u32::from_le_bytes(*length) as usize);
    }
    (journal, starts)
}

/// Removes the last outcome of a run that has done nothing since, as if it had been killed just before it
/// recorded that.
fn forget_last_outcome(device: &Device) {
    let (journal, starts) = transactions(device);
    // Behind the last change, a run only notes what it has read.
    let is_change = |at: &&usize| journal.get(**at + HEADER_BYTES + 1).is_some_and(|kind| *kind != POSITION);
    let last = starts.iter().rev().find(is_change).expect("there is a change");
    fs::write(device.data.path().join("journal"), &journal[..*last]).expect("the journal is written");
}

/// Removes all that a run has recorded since it last began to give received files their names.
fn forget_since_placing(device: &Device) {
    let (journal, starts) = transactions(device);
    let place = journal.windows(PARTS.len()).rposition(|bytes| bytes == PARTS).expect("a file was received");
    let end = starts.into_iter().find(|start| *start > place).expect("the transaction is complete");
    fs::write(device.data.path().join("journal"), &journal[..end]).expect("the journal is written");
}

/// The contents that the user of both devices wants, by path. Each path is used once, and a file is changed
/// only where its last content is. So nothing is in conflict.
struct User {
    random: Random,
    wanted: BTreeMap<String, String>,
}

impl User {
    fn change(&mut self, device: &Device) {
        let new = self.random.next();
        let path = format!("{}/{new}", self.random.one_of(&FOLDERS));
        let here = |(path, text): &(&String, &String)| {
            fs::read_to_string(device.path(path)).is_ok_and(|found| found == **text)
        };
        let known: Vec<String> = self.wanted.iter().filter(here).map(|(path, _)| path.clone()).collect();
        let old = if known.is_empty() { None } else { Some(self.random.one_of(&known).clone()) };
        match (self.random.below(5), old) {
            (0, Some(old)) => {
                device.remove(&old);
                self.wanted.remove(&old);
            }
            (1, Some(old)) => {
                fs::create_dir_all(device.path(&path).parent().expect("there is a parent"))
                    .expect("it is made");
                device.rename(&old, &path);
                let text = self.wanted.remove(&old).expect("it is wanted");
                self.wanted.insert(path, text);
            }
            (kind, old) => {
                let path = old.filter(|_| kind < 4).unwrap_or(path);
                device.write(&path, format!("content {new}"));
                self.wanted.insert(path, format!("content {new}"));
            }
        }
    }
}

/// Returns the contents of all files that are synchronised, by path.
fn contents(device: &Device) -> BTreeMap<String, String> {
    let files = device.shown().into_keys().filter(|path| device.local.path().join(path).is_file());
    files
        .map(|path| path.to_string_lossy().into_owned())
        .map(|path| (path.clone(), device.read(&path)))
        .collect()
}

#[test]
fn interrupted_runs_are_not_taken_for_changes_of_others() {
    let mut user = User { random: Random::seeded(), wanted: BTreeMap::new() };
    for _ in 0..scaled(2) {
        user.wanted.clear();
        user.wanted.insert("a/first".to_owned(), "a/first".to_owned());
        let (server, devices) = devices(["a/first"]);
        for _ in 0..STEPS {
            let device = &devices[user.random.below(2) as usize];
            (0..user.random.below(CHANGES)).for_each(|_| user.change(device));
            match user.random.below(4) {
                0 => {
                    lose_server(&server, 1 + user.random.below(8));
                    drop(device.try_sync());
                }
                1 => {
                    server.loses_answer.store(true, Ordering::Relaxed);
                    drop(device.try_sync());
                }
                2 => {
                    device.sync();
                    forget_last_outcome(device);
                }
                _ => drop(device.sync()),
            }
            *server.fault.lock() = None;
            server.loses_answer.store(false, Ordering::Relaxed);
        }
        for device in devices.iter().chain(&devices) {
            let summary = device.sync();
            assert!(summary.conflicts.is_empty(), "{summary:?}");
        }
        assert_eq!(devices.each_ref().map(contents), [user.wanted.clone(), user.wanted.clone()]);
    }
}

#[test]
fn a_lost_answer_makes_no_conflict_and_brings_nothing_back() {
    let (server, [one, other]) = devices(["letter", "list"]);
    one.write("letter", "two");
    ["draft", "idea"].into_iter().for_each(|path| one.write(path, "new"));
    server.loses_answer.store(true, Ordering::Relaxed);
    assert!(one.try_sync().is_err());
    one.write("letter", "three");
    one.remove("draft");
    one.rename("idea", "thought");
    for device in [&one, &other] {
        assert!(device.sync().conflicts.is_empty());
    }
    let expected = [("letter", "three"), ("list", "list"), ("thought", "new")];
    let expected = expected.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
    assert_eq!([contents(&one), contents(&other)], [expected, contents(&one)]);
}

#[test]
fn files_that_a_killed_run_has_placed_are_not_new() {
    let (_, [one, other]) = devices(["letter", "list"]);
    one.write("letter", "two");
    ["draft", "idea"].into_iter().for_each(|path| one.write(path, "new"));
    one.sync();
    other.sync();
    forget_last_outcome(&other);
    other.write("letter", "three");
    other.remove("draft");
    other.rename("idea", "thought");
    one.write("list", "changed");
    for device in [&one, &other, &one] {
        assert!(device.sync().conflicts.is_empty());
    }
    let expected = [("letter", "three"), ("list", "changed"), ("thought", "new")];
    let expected = expected.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
    assert_eq!([contents(&one), contents(&other)], [expected, contents(&one)]);
}

#[test]
fn a_run_killed_while_it_replaces_a_file_loses_no_version() {
    let (_, [one, other]) = devices(["letter"]);
    one.write("letter", "two");
    one.sync();
    other.sync();
    forget_since_placing(&other);
    // The received file was in the trash, from where it changes places with the old one. Then a program has
    // saved the old one.
    other.write("new", "mine");
    other.rename("letter", ".larder-trash/today/letter");
    other.rename("new", "letter");
    other.sync();
    let mut texts: Vec<String> = contents(&other).into_values().collect();
    texts.sort_unstable();
    assert_eq!(texts, ["mine", "two"]);
}
