//! A server with members, and the checks that it must pass during and after an attack by one of
//! them.

use crate::support::http::{Client, JSON, connect};
use crate::support::process;
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, within};
use larder_testkit::cpu::slowness;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Maximum growth of the server's memory during an attack.
const MAX_RSS_GROWTH_KIB: u64 = 200 << 10;
/// The owner counts as locked out after this time. It is below the 30 s after which the server drops
/// a stalled attacker anyway, which would hide a failure.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(20);
/// CPU time budget after the attacker disconnects. It applies to each server thread, and the whole
/// server gets this much per processor. The budget is scaled up on a slow machine.
const CPU_BUDGET_AFTER_ATTACK: Duration = Duration::from_secs(1);
/// The server counts as idle if it uses less than a tenth of one processor in this time.
const IDLE_WINDOW: Duration = Duration::from_millis(500);
/// Number of PUTs by the owner before the server's idle memory is measured.
const WARM_UP_PUTS: usize = 20;

/// How long an attacker waits without reading.
const UNREAD_DURATION: Duration = Duration::from_secs(2);
/// Number of simultaneous requests of an attack.
const CONCURRENT_REQUESTS: usize = 8;

const EDITOR: (&str, &str) = ("ed", "an editor's password");
const VIEWER: (&str, &str) = ("vi", "a viewer's password");

/// A server with an owner `admin`, an editor `ed` and a viewer `vi`.
pub struct Target {
    /// Data directory and log.
    pub env: TestEnv,
    /// The server.
    pub server: Server,
}

impl Target {
    /// Starts the server.
    pub fn new() -> Target {
        Target::start_in(TestEnv::new())
    }

    /// Starts the server in the given test environment.
    pub fn start_in(env: TestEnv) -> Target {
        let server = env.start();
        for ((name, password), role) in [(EDITOR, "editor"), (VIEWER, "viewer")] {
            let add = &["user", "add", name, "--role", role, "--password-stdin"];
            process::start(&mut env.command(add))
                .feed(password.as_bytes())
                .finish(60)
                .ok();
        }
        Target { env, server }
    }

    /// Returns a client authenticated as the owner.
    pub fn owner(&self) -> Client {
        self.server.client()
    }

    /// Returns a client authenticated as the editor.
    pub fn editor(&self) -> Client {
        Client::new(self.server.address(), EDITOR.0, EDITOR.1)
    }

    /// Returns a client authenticated as the viewer.
    pub fn viewer(&self) -> Client {
        Client::new(self.server.address(), VIEWER.0, VIEWER.1)
    }

    /// Registers a device through `user`, a password-authenticated client. Returns a client with
    /// the device's token, and the device id.
    pub fn device(&self, user: &mut Client) -> (Client, String) {
        let created = user
            .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
            .json();
        let text = |field: &str| {
            created[field]
                .as_str()
                .expect("the value is a string")
                .to_owned()
        };
        (
            Client::bearer(self.server.address(), &text("token")),
            text("id"),
        )
    }

    /// Sends a request on several connections at once, reads nothing for a while, and disconnects.
    /// `head` is the request line without the HTTP version, followed by header lines.
    ///
    /// Returns the status of one response, so that the caller can check that the server did not
    /// simply reject the attack.
    pub fn send_and_abandon(&self, client: &Client, head: &str, body: &str) -> u16 {
        let open: Vec<_> = (0..CONCURRENT_REQUESTS)
            .map(|_| self.send_unread(client, head, body))
            .collect();
        // Sleep for the duration of the attack. There is no event to wait for.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(UNREAD_DURATION);
        let first_status = || open.iter().find_map(|stream| peek_status(stream.get_ref()));
        assert!(
            eventually(|| first_status().is_some()),
            "no request got a response"
        );
        first_status().expect("the server responds")
    }

    /// Sends a request and returns the connection without reading the response.
    pub fn send_unread(&self, client: &Client, head: &str, body: &str) -> BufReader<TcpStream> {
        let mut stream = connect(self.server.address()).expect("the client connects");
        let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
        let headers: String = headers
            .lines()
            .map(|header| format!("{header}\r\n"))
            .collect();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n{headers}Content-Length: {}\r\n\r\n\
             {body}",
            client.authorization(),
            body.len()
        );
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .expect("the data is sent");
        stream
    }

    /// Runs `work`, on which the server may spend at most `budget` of CPU time. Unlike the elapsed
    /// time, CPU time does not grow when the machine is busy.
    #[track_caller]
    pub fn assert_cpu_budget<T>(&self, budget: Duration, work: impl FnOnce() -> T) -> T {
        self.env.wait_until_idle();
        let before = self.cpu_time();
        let outcome = work();

        let used = self.cpu_time() - before;
        assert!(used < budget.mul_f64(slowness()), "{used:?} of CPU time");
        outcome
    }

    /// Runs `attack` and panics unless the server withstands it.
    ///
    /// The attack must drop its connections before it returns, because all server work after that
    /// point counts as wasted.
    #[track_caller]
    pub fn attack<T>(&self, attack: impl FnOnce(&Target) -> T) -> T {
        let mut owner = self.owner().with_timeout(STARVATION_TIMEOUT);
        for _ in 0..WARM_UP_PUTS {
            put_small_file(&mut owner);
        }
        self.reset_peak_rss();
        let idle_kib = self.server.status_kib("VmRSS:");
        let is_finished = AtomicBool::new(false);
        let (served, cpu_at_disconnect, outcome) = std::thread::scope(|scope| {
            let watch = scope.spawn(|| {
                loop {
                    // The last PUT starts after the attack, however short the attack was.
                    let is_last = is_finished.load(Ordering::Relaxed);
                    put_small_file(&mut owner);
                    if is_last {
                        return;
                    }
                }
            });
            let stop_guard = StopGuard(&is_finished);
            let outcome = attack(self);
            let cpu_at_disconnect = (self.cpu_time(), self.thread_cpu_times());
            drop(stop_guard);
            (watch.join(), cpu_at_disconnect, outcome)
        });
        served.expect("the owner is served during the attack");

        let idle = within(Duration::from_secs(60), || self.is_idle());
        let used = self.cpu_time() - cpu_at_disconnect.0;
        let baseline =
            |thread: &OsString| cpu_at_disconnect.1.get(thread).copied().unwrap_or_default();
        let threads = self.thread_cpu_times();
        let busiest = threads
            .iter()
            .map(|(thread, used)| used.saturating_sub(baseline(thread)))
            .max();
        let busiest = busiest.unwrap_or_default();
        let peak_kib = self.server.status_kib("VmHWM:").saturating_sub(idle_kib);
        println!("{peak_kib} KiB added, {used:?} of CPU after, {busiest:?} by one thread");

        let processors = std::thread::available_parallelism().map_or(1, usize::from) as u32;
        let limit = CPU_BUDGET_AFTER_ATTACK.mul_f64(slowness());
        let is_within_budget = used < limit * processors && busiest < limit;
        assert!(
            idle && is_within_budget,
            "{used:?} of CPU time after the client disconnected, {busiest:?} by one thread"
        );
        assert!(
            peak_kib < MAX_RSS_GROWTH_KIB,
            "{peak_kib} KiB of memory added to {idle_kib}"
        );
        self.env.assert_no_panic();
        outcome
    }

    /// Resets the server's peak RSS. Source: proc_pid_clear_refs(5), value 5.
    fn reset_peak_rss(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.server.id()), "5")
            .expect("the peak was reset");
    }

    /// Returns the CPU time that the server has used.
    pub fn cpu_time(&self) -> Duration {
        cpu_time(Path::new(&format!("/proc/{}", self.server.id()))).expect("the server is running")
    }

    /// Returns the CPU time that each thread of the server has used.
    fn thread_cpu_times(&self) -> HashMap<OsString, Duration> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.server.id()))
            .expect("the server is running");
        // Threads may exit during the scan.
        threads
            .flatten()
            .filter_map(|thread| Some((thread.file_name(), cpu_time(&thread.path())?)))
            .collect()
    }

    fn is_idle(&self) -> bool {
        let started = Instant::now();
        let before = self.cpu_time();
        // Sleep for the measurement window. There is no event to wait for.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(IDLE_WINDOW);
        (self.cpu_time() - before) * 10 <= started.elapsed()
    }
}

/// Stops the owner's request loop on drop, even if the attack panics.
struct StopGuard<'a>(&'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the CPU time used by the process or thread with the given `/proc` directory. Source:
/// proc_pid_stat(5), fields 14 and 15, in ticks of 10 ms.
fn cpu_time(folder: &Path) -> Option<Duration> {
    let stat = std::fs::read_to_string(folder.join("stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit(") ").next()?.split(' ').collect();
    let ticks: u64 = fields
        .get(11..13)?
        .iter()
        .map(|field| field.parse::<u64>().expect("the text is a number"))
        .sum();
    Some(Duration::from_millis(ticks * 10))
}

/// Peeks at the status of a response that has started to arrive, without consuming it.
fn peek_status(stream: &TcpStream) -> Option<u16> {
    let mut prefix = [0; "HTTP/1.1 200".len()];
    stream
        .set_nonblocking(true)
        .expect("socket mode was changed");
    let len = stream.peek(&mut prefix).ok()?;
    std::str::from_utf8(prefix.get(9..)?)
        .ok()?
        .parse()
        .ok()
        .filter(|_| len == prefix.len())
}

fn put_small_file(owner: &mut Client) {
    owner.ok("PUT", "/dav/home/of-the-owner", &[], b"a line");
}
