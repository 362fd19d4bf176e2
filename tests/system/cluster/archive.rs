//! Files that are written once and must stay: by plain requests, by resumable uploads, and under locks. A
//! reader of events must learn of each of them, and of no file that is lost later.

use super::run::{Run, Size, at_last, client, content, definite, insist, number_of};
use crate::support::http::{Client, JSON};
use larder_testkit::Random;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The folder of these files. Each is named after the number of its content.
const FOLDER: &str = "archive";
/// The large files that are there from the start: more than a server keeps on its disk.
const FIRST_FILES: usize = 32;
/// The size of the chunks of an upload.
const CHUNK_BYTES: usize = 256 << 10;
const EVENTS: &str = "/api/projects/home/events";
const LOCK: &str = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope>\
                    <locktype><write/></locktype></lockinfo>";

/// The files that must exist.
pub struct Archive<'a> {
    run: &'a Run,
    address: SocketAddr,
    acknowledged: Mutex<Vec<u64>>,
    /// The cursor of the events, and the files that they have named.
    events: Mutex<(String, BTreeSet<u64>)>,
}

/// A lock and half of an upload, which must outlast a fault.
pub struct Unfinished {
    locked: String,
    token: String,
    upload: String,
    number: u64,
}

impl<'a> Archive<'a> {
    /// Creates the folder and its first files.
    pub fn new(run: &'a Run, address: SocketAddr) -> Self {
        let mut client = client(address);
        for folder in [FOLDER, "locked"] {
            insist(&mut client, &format!("MKCOL /dav/home/{folder}"), &[], b"");
        }
        let cursor = text(&insist(&mut client, &format!("GET {EVENTS}"), &[], b"").json()["cursor"]);
        let events = Mutex::new((cursor, BTreeSet::new()));
        let archive = Archive { run, address, acknowledged: Mutex::default(), events };
        for _ in 0..FIRST_FILES {
            at_last("a first file", || archive.add(&mut client, Size::Large));
        }
        archive
    }

    /// Adds files, reads earlier ones and follows the events, until the run is over.
    pub fn work(&self, mut random: Random) {
        let mut client = client(self.address);
        while self.run.goes_on_after(random.below(1500)) {
            self.add(&mut client, *random.one_of(&[Size::Small, Size::Small, Size::Medium]));
            let number = self.any(&mut random);
            if let Some(answer) = definite(client.send("GET", &url(number), &[], b"")) {
                assert_eq!(answer.status, 200, "{} was acknowledged", url(number));
                assert_eq!(number_of(&answer.body, &url(number)), number);
            }
            self.follow(&mut client);
        }
    }

    /// Returns the number of an acknowledged file.
    pub fn any(&self, random: &mut Random) -> u64 {
        *random.one_of(&self.acknowledged.lock())
    }

    fn add(&self, client: &mut Client, size: Size) -> Option<()> {
        let number = self.run.new_content(size);
        let answer = definite(client.send("PUT", &url(number), &[], &content(number)))?;
        assert!(answer.is_success(), "PUT {}: {} {}", url(number), answer.status, answer.text());
        self.acknowledged.lock().push(number);
        Some(())
    }

    /// Reads the next events. Returns true if there are no more.
    fn follow(&self, client: &mut Client) -> bool {
        let (cursor, named) = &mut *self.events.lock();
        let Some(answer) = definite(client.send("GET", &format!("{EVENTS}?since={cursor}"), &[], b"")) else {
            return false;
        };
        assert_eq!(answer.status, 200, "a cursor of events is refused: {}", answer.text());
        let page = answer.json();
        assert_eq!(page["resync"], false, "{page}");
        let paths = page["events"].as_array().expect("there is a list").iter().map(|event| &event["path"]);
        let names = paths.filter_map(|path| path.as_str()?.strip_prefix(FOLDER)?.strip_prefix('/'));
        named.extend(names.map(|name| name.parse::<u64>().expect("the name is a number")));
        *cursor = text(&page["cursor"]);
        page["more"] == false
    }

    /// Locks a new file, and sends the first two chunks of an upload.
    pub fn begin(&self) -> Unfinished {
        let mut client = client(self.address);
        // A lock whose answer was lost stays, so each attempt takes another file.
        let (locked, token) = at_last("a lock", || {
            let path = format!("/dav/home/locked/{}", self.run.new_content(Size::Small));
            let headers = [("Timeout", "Second-3600"), ("Content-Type", "text/xml")];
            let answer = definite(client.send_once("LOCK", &path, &headers, LOCK.as_bytes(), || ()))?;
            let token = answer.header("lock-token").unwrap_or_else(|| panic!("LOCK {path}: {answer:?}"));
            Some((path, token.to_owned()))
        });
        let number = self.run.new_content(Size::Large);
        let content = content(number);
        let new = json!({
            "project": "home",
            "file_path": FOLDER,
            "file_name": number.to_string(),
            "file_hash": blake3::hash(&content).to_string(),
            "total_size": content.len(),
            "chunk_size": CHUNK_BYTES,
        });
        let started = insist(&mut client, "POST /api/uploads", &[JSON], new.to_string().as_bytes());
        let upload = format!("/api/uploads/{}", text(&started.json()["id"]));
        send_chunks(&mut client, &upload, &content, 0..2);
        Unfinished { locked, token, upload, number }
    }

    /// Checks that the lock still binds others and that the upload has its chunks, and finishes both.
    pub fn finish(&self, unfinished: Unfinished) {
        let Unfinished { locked, token, upload, number } = unfinished;
        let mut client = client(self.address);
        let put = format!("PUT {locked}");
        assert_eq!(insist(&mut client, &put, &[], b"other").status, 423, "{locked} was locked");
        let own = insist(&mut client, &put, &[("If", &format!("({token})"))], b"own");
        assert!(own.is_success(), "{put}: {} {}", own.status, own.text());

        let resumed = insist(&mut client, &format!("PATCH {upload}"), &[JSON], b"{}").json();
        assert_eq!(resumed["missing_ranges"], json!([{ "first": 2, "last": 3 }]), "{resumed}");
        send_chunks(&mut client, &upload, &content(number), 2..4);
        self.acknowledged.lock().push(number);
    }

    /// Reads the remaining events, and checks that they have named each acknowledged file.
    pub fn check_events(&self) {
        let mut client = client(self.address);
        at_last("the last events", || self.follow(&mut client).then_some(()));
        let named = &self.events.lock().1;
        let mut missing = self.acknowledged.lock().clone();
        missing.retain(|number| !named.contains(number));
        assert!(missing.is_empty(), "no event names {missing:?}");
    }

    /// Checks that a server has each file that an answer or an event has named. Returns their number.
    pub fn check(&self, client: &mut Client) -> usize {
        let mut numbers = self.events.lock().1.clone();
        numbers.extend(self.acknowledged.lock().iter());
        for number in &numbers {
            let answer = insist(client, &format!("GET {}", url(*number)), &[], b"");
            assert_eq!(answer.status, 200, "{} is lost", url(*number));
            assert_eq!(number_of(&answer.body, &url(*number)), *number);
        }
        numbers.len()
    }
}

fn send_chunks(client: &mut Client, upload: &str, content: &[u8], numbers: std::ops::Range<usize>) {
    for (number, chunk) in content.chunks(CHUNK_BYTES).enumerate().take(numbers.end).skip(numbers.start) {
        let line = format!("POST {upload}/chunks/{number}");
        let answer = insist(client, &line, &[("Content-Type", "application/octet-stream")], chunk);
        assert!(answer.is_success(), "{line}: {} {}", answer.status, answer.text());
    }
}

/// Returns the path of a file in its project.
pub fn path(number: u64) -> String {
    format!("{FOLDER}/{number}")
}

fn url(number: u64) -> String {
    format!("/dav/home/{}", path(number))
}

#[track_caller]
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a text")).to_owned()
}
