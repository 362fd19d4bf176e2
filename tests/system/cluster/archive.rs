//! Write-once files that must never be lost, written by plain requests, by resumable uploads and
//! under locks. The event feed must report every such file, and must never report a file that is
//! later lost.

use super::run::{
    Run, Size, client, content, content_number, eventually, non_transient, send_with_retry,
};
use crate::support::http::{Client, JSON};
use larder_testkit::Random;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The folder for these files. Each file is named after its content number.
const FOLDER: &str = "archive";
/// The number of large files created up front. Together they exceed what a server keeps on its
/// disk, so some must be offloaded.
const INITIAL_FILES: usize = 32;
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
    /// The event cursor, and the files that events have reported so far.
    events: Mutex<(String, BTreeSet<u64>)>,
}

/// A lock and a half-finished upload, both of which must survive a fault.
pub struct Unfinished {
    locked_path: String,
    lock_token: String,
    upload_path: String,
    number: u64,
}

impl<'a> Archive<'a> {
    /// Creates the folder and its first files.
    pub fn new(run: &'a Run, address: SocketAddr) -> Self {
        let mut client = client(address);
        for folder in [FOLDER, "locked"] {
            send_with_retry(&mut client, &format!("MKCOL /dav/home/{folder}"), &[], b"");
        }
        let cursor = expect_string(
            &send_with_retry(&mut client, &format!("GET {EVENTS}"), &[], b"").json()["cursor"],
        );
        let events = Mutex::new((cursor, BTreeSet::new()));
        let archive = Archive {
            run,
            address,
            acknowledged: Mutex::default(),
            events,
        };
        for _ in 0..INITIAL_FILES {
            eventually("an initial file", || archive.add(&mut client, Size::Large));
        }
        archive
    }

    /// Adds files, reads earlier ones and follows the events, until the run is over.
    pub fn work(&self, mut random: Random) {
        let mut client = client(self.address);
        while self.run.sleep_while_running(random.below(1500)) {
            self.add(
                &mut client,
                *random.choose(&[Size::Small, Size::Small, Size::Medium]),
            );
            let number = self.random_file(&mut random);
            if let Some(response) = non_transient(client.send("GET", &url(number), &[], b"")) {
                assert_eq!(response.status, 200, "{} was acknowledged", url(number));
                assert_eq!(content_number(&response.body, &url(number)), number);
            }
            self.poll_events(&mut client);
        }
    }

    /// Returns the number of an acknowledged file.
    pub fn random_file(&self, random: &mut Random) -> u64 {
        *random.choose(&self.acknowledged.lock())
    }

    fn add(&self, client: &mut Client, size: Size) -> Option<()> {
        let number = self.run.new_content(size);
        let response = non_transient(client.send("PUT", &url(number), &[], &content(number)))?;
        assert!(
            response.is_success(),
            "PUT {}: {} {}",
            url(number),
            response.status,
            response.text()
        );
        self.acknowledged.lock().push(number);
        Some(())
    }

    /// Reads the next events. Returns true if there are no more.
    fn poll_events(&self, client: &mut Client) -> bool {
        let (cursor, reported) = &mut *self.events.lock();
        let Some(response) =
            non_transient(client.send("GET", &format!("{EVENTS}?since={cursor}"), &[], b""))
        else {
            return false;
        };
        assert_eq!(
            response.status,
            200,
            "an event cursor was rejected: {}",
            response.text()
        );
        let page = response.json();
        assert_eq!(page["resync"], false, "{page}");
        let paths = page["events"]
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|event| &event["path"]);
        let names = paths.filter_map(|path| path.as_str()?.strip_prefix(FOLDER)?.strip_prefix('/'));
        reported.extend(names.map(|name| name.parse::<u64>().expect("the name is a number")));
        *cursor = expect_string(&page["cursor"]);
        page["more"] == false
    }

    /// Locks a new file, and sends the first two chunks of an upload.
    pub fn begin(&self) -> Unfinished {
        let mut client = client(self.address);
        // A lock stays in place even if the response was lost, so each attempt locks a new file.
        let (locked_path, lock_token) = eventually("a lock", || {
            let path = format!("/dav/home/locked/{}", self.run.new_content(Size::Small));
            let headers = [("Timeout", "Second-3600"), ("Content-Type", "text/xml")];
            let response =
                non_transient(client.send_once("LOCK", &path, &headers, LOCK.as_bytes(), || ()))?;
            let token = response
                .header("lock-token")
                .unwrap_or_else(|| panic!("LOCK {path}: {response:?}"));
            Some((path, token.to_owned()))
        });
        let number = self.run.new_content(Size::Large);
        let content = content(number);
        let request = json!({
            "project": "home",
            "file_path": FOLDER,
            "file_name": number.to_string(),
            "file_hash": blake3::hash(&content).to_string(),
            "total_size": content.len(),
            "chunk_size": CHUNK_BYTES,
        });
        let started = send_with_retry(
            &mut client,
            "POST /api/uploads",
            &[JSON],
            request.to_string().as_bytes(),
        );
        let upload_path = format!("/api/uploads/{}", expect_string(&started.json()["id"]));
        send_chunks(&mut client, &upload_path, &content, 0..2);
        Unfinished {
            locked_path,
            lock_token,
            upload_path,
            number,
        }
    }

    /// Checks that the lock still blocks other clients and that the upload still has its chunks.
    /// Then writes the locked file and completes the upload.
    pub fn finish(&self, unfinished: Unfinished) {
        let Unfinished {
            locked_path,
            lock_token,
            upload_path,
            number,
        } = unfinished;
        let mut client = client(self.address);
        let put = format!("PUT {locked_path}");
        assert_eq!(
            send_with_retry(&mut client, &put, &[], b"other").status,
            423,
            "{locked_path} was locked"
        );
        let with_token = send_with_retry(
            &mut client,
            &put,
            &[("If", &format!("({lock_token})"))],
            b"own",
        );
        assert!(
            with_token.is_success(),
            "{put}: {} {}",
            with_token.status,
            with_token.text()
        );

        let resumed =
            send_with_retry(&mut client, &format!("PATCH {upload_path}"), &[JSON], b"{}").json();
        assert_eq!(
            resumed["missing_ranges"],
            json!([{ "first": 2, "last": 3 }]),
            "{resumed}"
        );
        send_chunks(&mut client, &upload_path, &content(number), 2..4);
        self.acknowledged.lock().push(number);
    }

    /// Reads the remaining events, and checks that every acknowledged file was reported.
    pub fn check_events(&self) {
        let mut client = client(self.address);
        eventually("the last events", || {
            self.poll_events(&mut client).then_some(())
        });
        let reported = &self.events.lock().1;
        let mut missing = self.acknowledged.lock().clone();
        missing.retain(|number| !reported.contains(number));
        assert!(missing.is_empty(), "no event reported {missing:?}");
    }

    /// Checks that a server has every file that was acknowledged or reported by an event. Returns
    /// the number of files.
    pub fn check(&self, client: &mut Client) -> usize {
        let mut numbers = self.events.lock().1.clone();
        numbers.extend(self.acknowledged.lock().iter());
        for number in &numbers {
            let response = send_with_retry(client, &format!("GET {}", url(*number)), &[], b"");
            assert_eq!(response.status, 200, "{} was lost", url(*number));
            assert_eq!(content_number(&response.body, &url(*number)), *number);
        }
        numbers.len()
    }
}

fn send_chunks(client: &mut Client, upload: &str, content: &[u8], numbers: std::ops::Range<usize>) {
    for (number, chunk) in content
        .chunks(CHUNK_BYTES)
        .enumerate()
        .take(numbers.end)
        .skip(numbers.start)
    {
        let line = format!("POST {upload}/chunks/{number}");
        let response = send_with_retry(
            client,
            &line,
            &[("Content-Type", "application/octet-stream")],
            chunk,
        );
        assert!(
            response.is_success(),
            "{line}: {} {}",
            response.status,
            response.text()
        );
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
fn expect_string(value: &Value) -> String {
    value
        .as_str()
        .unwrap_or_else(|| panic!("{value} is not a string"))
        .to_owned()
}
