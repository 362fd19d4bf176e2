//! WebDAV clients that use a few files as registers, and record their calls and the responses. They
//! never retry a write, because it could take effect twice.

use super::history::{self, Call, EMPTY, Effect};
use super::run::{Run, Size, client, content, content_number, eventually, non_transient};
use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::server::TestEnv;
use larder_testkit::Random;
use parking_lot::Mutex;
use std::net::SocketAddr;

/// The number of files. It is small so that clients contend.
const FILES: usize = 3;
/// Maximum pause between two calls of a client.
const MAX_PAUSE_MS: u64 = 600;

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
        Registers {
            run,
            calls: Default::default(),
        }
    }

    pub fn client(&self, name: &'static str, address: SocketAddr) -> Recorder<'_> {
        Recorder {
            registers: self,
            name,
            client: client(address),
        }
    }

    /// Checks the history of each file, and returns how many calls of each kind were checked.
    ///
    /// # Errors
    /// A report of the calls that cannot be linearized.
    pub fn check(&self) -> Result<String, String> {
        let mut counts = [0; 4];
        for (file, calls) in self.calls.iter().enumerate() {
            let calls = calls.lock();
            if let Err(calls) = history::check(&calls) {
                let lines: Vec<String> = calls.iter().map(|call| format!("{call:?}")).collect();
                return Err(format!(
                    "{} is not linearizable:\n{}",
                    path(file),
                    lines.join("\n")
                ));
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
        Ok(format!(
            "{reads} reads, {writes} writes, {swaps} conditional writes, {unknown} unknown outcomes"
        ))
    }
}

impl Recorder<'_> {
    /// Makes random calls until the run is over.
    pub fn work(&mut self, mut random: Random) {
        while self
            .registers
            .run
            .sleep_while_running(random.below(MAX_PAUSE_MS))
        {
            let file = random.below(FILES as u64) as usize;
            let size = if random.one_in(20) {
                Size::Medium
            } else {
                Size::Small
            };
            if random.one_in(4) {
                self.write(file, size, None);
            } else if let Some((value, Some(etag))) = self.read(file, || ())
                && random.one_in(3)
            {
                self.write(file, size, Some((value, &etag)));
            }
        }
    }

    /// Writes the first file, retrying with new values until a write is acknowledged.
    pub fn write_with_retry(&mut self) {
        eventually(&format!("a write through {}", self.name), || {
            self.write(0, Size::Small, None).then_some(())
        });
    }

    /// Reads each file, retrying until the read succeeds.
    pub fn read_all(&mut self) {
        for file in 0..FILES {
            eventually(&format!("a read through {}", self.name), || {
                self.read(file, || ())
            });
        }
    }

    /// Reads and writes the first file once. Calls `while_in_flight` while the read is in flight,
    /// provided that the request could be sent.
    pub fn probe(&mut self, while_in_flight: impl FnOnce()) {
        self.read(0, while_in_flight);
        self.write(0, Size::Small, None);
    }

    /// Returns the value of a file and its entity tag.
    fn read(
        &mut self,
        file: usize,
        while_in_flight: impl FnOnce(),
    ) -> Option<(u64, Option<String>)> {
        let path = path(file);
        let start_us = self.now_us();
        let response =
            non_transient(
                self.client
                    .send_once("GET", &path, &[], b"", while_in_flight),
            )?;
        let value = match response.status {
            200 => content_number(&response.body, &path),
            404 => EMPTY,
            status => panic!(
                "GET {path} through {}: {status} {}",
                self.name,
                response.text()
            ),
        };
        self.record(file, Effect::Read(value), start_us, true);
        Some((value, response.header("etag").map(str::to_owned)))
    }

    /// Writes a new value, conditional on the entity tag in `old` if given. Returns true if the
    /// write is acknowledged.
    fn write(&mut self, file: usize, size: Size, old: Option<(u64, &str)>) -> bool {
        let path = path(file);
        let new = self.registers.run.new_content(size);
        let condition = old.map(|(_, etag)| ("If-Match", etag));
        let start_us = self.now_us();
        let response = non_transient(self.client.send_once(
            "PUT",
            &path,
            condition.as_slice(),
            &content(new),
            || (),
        ));
        match &response {
            // The write was rejected, so it is not recorded. If a client ever reads this value, the
            // checker finds no call that wrote it.
            Some(response) if response.status == 412 && old.is_some() => return false,
            Some(response) => {
                assert!(
                    response.is_success(),
                    "PUT {path}: {} {}",
                    response.status,
                    response.text()
                )
            }
            None => (),
        }
        let effect = old.map_or(Effect::Write(new), |(old, _)| Effect::Swap { old, new });
        self.record(file, effect, start_us, response.is_some());
        response.is_some()
    }

    fn record(&self, file: usize, effect: Effect, start_us: u64, is_outcome_known: bool) {
        let call = Call {
            client: self.name,
            effect,
            start_us,
            end_us: is_outcome_known.then(|| self.now_us()),
        };
        self.registers.calls[file].lock().push(call);
    }

    fn now_us(&self) -> u64 {
        self.registers.run.elapsed().as_micros() as u64
    }
}

fn path(file: usize) -> String {
    format!("/dav/home/register-{file}")
}

/// Negative control for the main test. Makes the same calls that the main test makes after pausing
/// the primary, but here no lease fences the old primary, so the checker must report a violation.
#[test]
fn detects_an_unfenced_old_primary() {
    let run = Run::new();
    let registers = Registers::new(&run);
    let envs = [TestEnv::new(), TestEnv::new()];
    let first = envs[0].start();
    let mut old_primary = registers.client("former", first.address());
    old_primary.write_with_retry();
    signal(first.id(), libc::SIGSTOP);
    let [from, to] = envs
        .each_ref()
        .map(|env| env.data_dir().display().to_string());
    crate::support::process::ok("cp", &["-a", &from, &to], 60);
    let second = envs[1].start_restored();
    let mut successor = registers.client("successor", second.address());
    successor.read_all();
    successor.write_with_retry();
    registers
        .check()
        .expect("there has been only one primary at a time so far");

    old_primary.probe(|| signal(first.id(), libc::SIGCONT));
    let report = registers.check().expect_err("two servers responded");
    assert!(report.contains("former"), "{report}");
}
