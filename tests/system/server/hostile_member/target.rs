//! A server with members, and the checks that it must pass during and after an attack by one of them.

use crate::support::http::{Client, JSON, connect};
use crate::support::process;
use crate::support::server::{Place, Server};
use crate::support::{soon, within};
use larder_testkit::load::{assert_within, slowness};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Maximum growth of the server's memory during an attack.
const RSS_ADDED_MAX_KIB: u64 = 200 << 10;
/// Time limit of a small PUT by the owner during an attack, on an idle machine.
const OWNER_PUT_MAX: Duration = Duration::from_secs(1);
/// CPU time that each thread of the server may use once the attacker has disconnected, and all together on
/// each processor. On a slow machine it is longer.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The server counts as idle if it uses less than a tenth of one processor in this time.
const IDLE_WINDOW: Duration = Duration::from_millis(500);
/// Number of PUTs by the owner that are measured before an attack.
const PUTS_BEFORE: usize = 20;

/// How long an attacker waits without reading.
const UNREAD: Duration = Duration::from_secs(2);
/// Number of simultaneous requests of an attack.
const AT_ONCE: usize = 8;

const EDITOR: (&str, &str) = ("ed", "an editor's password");
const VIEWER: (&str, &str) = ("vi", "a viewer's password");

/// A server with an owner `admin`, an editor `ed` and a viewer `vi`.
pub struct Target {
    /// Data directory and log.
    pub place: Place,
    /// The server.
    pub server: Server,
}

impl Target {
    /// Starts the server.
    pub fn new() -> Target {
        Target::at(Place::new())
    }

    /// Starts the server at `place`.
    pub fn at(place: Place) -> Target {
        let server = place.start();
        for ((name, password), role) in [(EDITOR, "editor"), (VIEWER, "viewer")] {
            let add = &["user", "add", name, "--role", role, "--password-stdin"];
            process::start(&mut place.command(add)).feed(password.as_bytes()).finish(60).ok();
        }
        Target { place, server }
    }

    /// Returns a client of the owner.
    pub fn owner(&self) -> Client {
        self.server.client()
    }

    /// Returns a client of the editor.
    pub fn editor(&self) -> Client {
        Client::new(self.server.address(), EDITOR.0, EDITOR.1)
    }

    /// Returns a client of the viewer.
    pub fn viewer(&self) -> Client {
        Client::new(self.server.address(), VIEWER.0, VIEWER.1)
    }

    /// Registers a device of `user`, a client with a password. Returns a client with the token of the device,
    /// and its id.
    pub fn device(&self, user: &mut Client) -> (Client, String) {
        let made = user.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
        let text = |field: &str| made[field].as_str().expect("there is a text").to_owned();
        (Client::bearer(self.server.address(), &text("token")), text("id"))
    }

    /// Sends a request on several connections at the same time, reads nothing for a while, and disconnects.
    /// `head` is the request line without the version, followed by lines of header fields. Returns the status
    /// of an answer: a request that the server refuses may be no attack.
    pub fn ask_and_leave(&self, client: &Client, head: &str, body: &str) -> u16 {
        let open: Vec<_> = (0..AT_ONCE).map(|_| self.ask(client, head, body)).collect();
        // This is the duration of the attack; it waits for no event.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(UNREAD);
        let answered = || open.iter().find_map(|stream| status(stream.get_ref()));
        assert!(soon(|| answered().is_some()), "no request got an answer");
        answered().expect("the server answers")
    }

    /// Sends a request, and returns the connection without reading the answer.
    pub fn ask(&self, client: &Client, head: &str, body: &str) -> BufReader<TcpStream> {
        let mut stream = connect(self.server.address()).expect("the client connects");
        let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
        let headers: String = headers.lines().map(|header| format!("{header}\r\n")).collect();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n{headers}Content-Length: {}\r\n\r\n\
             {body}",
            client.authorization(),
            body.len()
        );
        stream.get_mut().write_all(request.as_bytes()).expect("the data is sent");
        stream
    }

    /// Runs `attack`, and panics unless the server withstands it.
    ///
    /// The attack must drop its connections before it returns: no client needs what the server does from then
    /// on.
    #[track_caller]
    pub fn attack<T>(&self, attack: impl FnOnce(&Target) -> T) -> T {
        let mut owner = self.owner();
        let before = (0..PUTS_BEFORE).map(|_| put(&mut owner)).max().expect("there is at least one PUT");
        self.forget_peak();
        let idle_kib = self.server.status_kib("VmRSS:");
        let ended = AtomicBool::new(false);
        let (slowest, left, outcome) = std::thread::scope(|scope| {
            let watch = scope.spawn(|| {
                let mut slowest = Duration::ZERO;
                loop {
                    // The last PUT begins after the attack, however short that was.
                    let is_last = ended.load(Ordering::Relaxed);
                    slowest = slowest.max(put(&mut owner));
                    if is_last {
                        return slowest;
                    }
                }
            });
            let end = EndGuard(&ended);
            let outcome = attack(self);
            let left = (self.cpu(), self.cpu_of_threads());
            drop(end);
            (watch.join(), left, outcome)
        });
        let slowest = slowest.expect("the owner is served during the attack");
        let idle = within(Duration::from_secs(60), || self.is_idle());
        let used = self.cpu() - left.0;
        let before_it = |thread: &OsString| left.1.get(thread).copied().unwrap_or_default();
        let threads = self.cpu_of_threads();
        let busiest = threads.iter().map(|(thread, used)| used.saturating_sub(before_it(thread))).max();
        let busiest = busiest.unwrap_or_default();
        let peak_kib = self.server.status_kib("VmHWM:").saturating_sub(idle_kib);
        println!(
            "{peak_kib} KiB added, owner's PUT {before:?} then {slowest:?}, {used:?} of CPU after, \
             {busiest:?} by one thread"
        );
        let processors = std::thread::available_parallelism().map_or(1, usize::from) as u32;
        let limit = IDLE_AFTER.mul_f64(slowness());
        let is_soon = used < limit * processors && busiest < limit;
        assert!(idle && is_soon, "{used:?} of processor time after the client left, {busiest:?} by a thread");
        assert!(peak_kib < RSS_ADDED_MAX_KIB, "{peak_kib} KiB of memory added to {idle_kib}");
        assert_within(slowest, OWNER_PUT_MAX, "the owner's PUT");
        self.place.assert_no_panic();
        outcome
    }

    /// Resets the peak. Source: proc_pid_clear_refs(5), value 5.
    fn forget_peak(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.server.id()), "5").expect("the peak was reset");
    }

    /// Returns the CPU time that the server has used.
    pub fn cpu(&self) -> Duration {
        cpu(Path::new(&format!("/proc/{}", self.server.id()))).expect("the server runs")
    }

    /// Returns the CPU time that each thread of the server has used.
    fn cpu_of_threads(&self) -> HashMap<OsString, Duration> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.server.id())).expect("the server runs");
        // Threads may end meanwhile.
        threads.flatten().filter_map(|thread| Some((thread.file_name(), cpu(&thread.path())?))).collect()
    }

    fn is_idle(&self) -> bool {
        let started = Instant::now();
        let before = self.cpu();
        // This is the measured window; it waits for no event.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(IDLE_WINDOW);
        (self.cpu() - before) * 10 <= started.elapsed()
    }
}

/// Ends the loop of the owner's requests, even if the attack panics.
struct EndGuard<'a>(&'a AtomicBool);

impl Drop for EndGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the CPU time that a process or a thread has used, by its folder in /proc. Source:
/// proc_pid_stat(5), fields 14 and 15, in ticks of 10 ms.
fn cpu(folder: &Path) -> Option<Duration> {
    let stat = std::fs::read_to_string(folder.join("stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit(") ").next()?.split(' ').collect();
    let ticks: u64 =
        fields.get(11..13)?.iter().map(|field| field.parse::<u64>().expect("the text is a number")).sum();
    Some(Duration::from_millis(ticks * 10))
}

/// Returns the status of an answer that has begun to arrive, without reading it.
fn status(stream: &TcpStream) -> Option<u16> {
    let mut begin = [0; "HTTP/1.1 200".len()];
    stream.set_nonblocking(true).expect("socket mode was changed");
    let len = stream.peek(&mut begin).ok()?;
    std::str::from_utf8(begin.get(9..)?).ok()?.parse().ok().filter(|_| len == begin.len())
}

/// Returns how long a small PUT by the owner takes.
fn put(owner: &mut Client) -> Duration {
    let started = Instant::now();
    owner.ok("PUT", "/dav/home/of-the-owner", &[], b"a line");
    started.elapsed()
}
