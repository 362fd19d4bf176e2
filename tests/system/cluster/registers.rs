//! WebDAV clients that use a few files as registers, and record their calls and the answers. They never send
//! a write twice: it could take effect twice.

use super::history::{self, Call, EMPTY, Effect};
use super::run::{Run, Size, at_last, client, content, definite, number_of};
use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::server::Place;
use larder_testkit::Random;
use parking_lot::Mutex;
use std::net::SocketAddr;

/// The number of files: few, so that clients meet.
const FILES: usize = 3;
/// The longest pause of a client between two calls.
const PAUSE_MS: u64 = 600;

/// The calls on each file.
pub struct Registers<'a> {
    run: &'a Run,
    calls: [Mutex<Vec<Call>>; FILES],
}

/// A client that records its calls.
pub struct Recorder<'a> {
    registers: &'a Registers<'a>,
    name: &'static str,
    client: Client,
}

impl<'a> Registers<'a> {
    pub fn new(run: &'a Run) -> Self {
        Registers { run, calls: Default::default() }
    }

    pub fn client(&self, name: &'static str, address: SocketAddr) -> Recorder<'_> {
        Recorder { registers: self, name, client: client(address) }
    }

    /// Checks the history of each file, and returns how many calls of each kind were checked.
    ///
    /// # Errors
    /// The calls that have no order.
    pub fn check(&self) -> Result<String, String> {
        let mut counts = [0; 4];
        for (file, calls) in self.calls.iter().enumerate() {
            let calls = calls.lock();
            if let Err(calls) = history::check(&calls) {
                let lines: Vec<String> = calls.iter().map(|call| format!("{call:?}")).collect();
                return Err(format!("{} is not linearizable:\n{}", path(file), lines.join("\n")));
            }
            for call in calls.iter() {
                counts[match call.effect {
                    _ if call.end_us.is_none() => 3,
                    Effect::Read(_) => 0,
                    Effect::Write(_) => 1,
                    Effect::Swap { .. } => 2,
                }] += 1;
            }
        }
        let [reads, writes, swaps, unknown] = counts;
        Ok(format!("{reads} reads, {writes} writes, {swaps} conditional writes, {unknown} unknown outcomes"))
    }
}

impl Recorder<'_> {
    /// Makes random calls until the run is over.
    pub fn work(&mut self, mut random: Random) {
        while self.registers.run.goes_on_after(random.below(PAUSE_MS)) {
            let file = random.below(FILES as u64) as usize;
            let size = if random.once_in(20) { Size::Medium } else { Size::Small };
            if random.once_in(4) {
                self.write(file, size, None);
            } else if let Some((value, Some(tag))) = self.read(file, || ())
                && random.once_in(3)
            {
                self.write(file, size, Some((value, &tag)));
            }
        }
    }

    /// Writes the first file, until that is acknowledged.
    pub fn write_at_last(&mut self) {
        at_last(&format!("a write through {}", self.name), || self.write(0, Size::Small, None).then_some(()));
    }

    /// Reads each file, until that succeeds.
    pub fn read_all(&mut self) {
        for file in 0..FILES {
            at_last(&format!("a read through {}", self.name), || self.read(file, || ()));
        }
    }

    /// Reads and writes the first file once. Calls `meanwhile` when the read is on its way, if it gets that
    /// far.
    pub fn probe(&mut self, meanwhile: impl FnOnce()) {
        self.read(0, meanwhile);
        self.write(0, Size::Small, None);
    }

    /// Returns the value of a file and its entity tag.
    fn read(&mut self, file: usize, meanwhile: impl FnOnce()) -> Option<(u64, Option<String>)> {
        let path = path(file);
        let start_us = self.now_us();
        let answer = definite(self.client.send_once("GET", &path, &[], b"", meanwhile))?;
        let value = match answer.status {
            200 => number_of(&answer.body, &path),
            404 => EMPTY,
            status => panic!("GET {path} through {}: {status} {}", self.name, answer.text()),
        };
        self.record(file, Effect::Read(value), start_us, true);
        Some((value, answer.header("etag").map(str::to_owned)))
    }

    /// Writes a new value, perhaps only in place of the value with this entity tag. Returns true if that is
    /// acknowledged.
    fn write(&mut self, file: usize, size: Size, old: Option<(u64, &str)>) -> bool {
        let path = path(file);
        let new = self.registers.run.new_content(size);
        let condition = old.map(|(_, tag)| ("If-Match", tag));
        let start_us = self.now_us();
        let answer =
            definite(self.client.send_once("PUT", &path, condition.as_slice(), &content(new), || ()));
        match &answer {
            // If a client ever reads this value, the checker finds no call that wrote it.
            Some(answer) if answer.status == 412 && old.is_some() => return false,
            Some(answer) => assert!(answer.is_success(), "PUT {path}: {} {}", answer.status, answer.text()),
            None => (),
        }
        let effect = old.map_or(Effect::Write(new), |(old, _)| Effect::Swap { old, new });
        self.record(file, effect, start_us, answer.is_some());
        answer.is_some()
    }

    fn record(&self, file: usize, effect: Effect, start_us: u64, is_known: bool) {
        let call = Call { client: self.name, effect, start_us, end_us: is_known.then(|| self.now_us()) };
        self.registers.calls[file].lock().push(call);
    }

    fn now_us(&self) -> u64 {
        self.registers.run.elapsed().as_micros() as u64
    }
}

fn path(file: usize) -> String {
    format!("/dav/home/register-{file}")
}

/// The control of the main job: the same calls as there after a paused owner, but no lease stops this one.
#[test]
fn a_former_owner_without_a_lease_is_caught() {
    let run = Run::new();
    let registers = Registers::new(&run);
    let places = [Place::new(), Place::new()];
    let first = places[0].start();
    let mut former = registers.client("former", first.address());
    former.write_at_last();
    signal(first.id(), libc::SIGSTOP);
    let [from, to] = places.each_ref().map(|place| place.data().display().to_string());
    crate::support::process::ok("cp", &["-a", &from, &to], 60);
    let second = places[1].start();
    let mut successor = registers.client("successor", second.address());
    successor.read_all();
    successor.write_at_last();
    registers.check().expect("so far, there was one owner at a time");

    former.probe(|| signal(first.id(), libc::SIGCONT));
    let report = registers.check().expect_err("two servers have answered");
    assert!(report.contains("former"), "{report}");
}
