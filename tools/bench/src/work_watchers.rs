//! Measures how soon an event reaches everyone who watches a project, and the memory that this takes.
//! `work_rest` and `schedules` also add their users with the functions here.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::contender::{Kind, PASSWORD, Server};
use crate::http::Http;
use crate::machine::{memory, pause, raise_open_files, reset_peak};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;

/// Members who receive the events, each over a WebSocket.
const WATCHERS: usize = 1000;
/// Events in a round. With the pauses between them, they must end within 45 s: the server then disconnects a
/// client that sends nothing.
const EVENTS: usize = 20;
/// The pause before each of them, in which the one before arrives everywhere.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest wait for an event.
const EVENT_MAX: Duration = Duration::from_secs(30);
const HANDSHAKE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Runs the work about events.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if !options.takes("larder") {
        return Ok(());
    }
    raise_open_files()?;
    let place = options.scratch.join("watchers");
    std::fs::create_dir_all(&place)?;
    let boot = || Server::start(Kind::Larder, &options.larder, &place, &[]);
    let server = boot()?;
    let members = members(&server, "watcher-", WATCHERS)?;
    drop(server);
    // A new server has not checked the passwords of these members, which takes memory.
    let server = boot()?;
    reset_peak(server.process.id());
    for round in 0..options.rounds {
        eprintln!("rest: watchers, round {} of {}", round + 1, options.rounds);
        table.record("event", "larder", p99(&watch(&server, &members)?));
    }
    table.record("event_rss", "larder", memory(server.process.id()).peak_mib);
    Ok(())
}

/// Adds viewers of `home`, and returns an Authorization header with an app password for each.
pub fn members(server: &Server, prefix: &str, count: usize) -> io::Result<Vec<String>> {
    let mut admin = Http::connect(server)?;
    let add = |number: usize| -> io::Result<String> {
        let login = add_member(&mut admin, &format!("{prefix}{number}"))?;
        let mut member = Http::connect_with(server, Some(&login))?;
        let created = member.post_json("/api/tokens", "{\"name\":\"bench\",\"scopes\":\"read\"}")?;
        Ok(format!("Bearer {}", field(&created, "token")?))
    };
    (0..count).map(add).collect()
}

/// Adds a viewer of `home`, and returns the Authorization header with the password.
pub fn add_member(admin: &mut Http, name: &str) -> io::Result<String> {
    let new = format!("{{\"name\":\"{name}\",\"password\":\"{PASSWORD}\",\"role\":\"viewer\"}}");
    admin.post_json("/api/users", &new)?;
    Ok(format!("Basic {}", STANDARD.encode(format!("{name}:{PASSWORD}"))))
}

/// Opens a WebSocket for each of `members`, and returns the milliseconds from the beginning of each upload to
/// the arrival of its event at each of them.
fn watch(server: &Server, members: &[String]) -> io::Result<Vec<f64>> {
    let watchers = members.iter().map(|member| Watcher::open(server, member));
    let watchers = watchers.collect::<io::Result<Vec<_>>>()?;
    let mut http = Http::connect(server)?;
    let ready = Barrier::new(members.len() + 1);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut watcher in watchers {
            let ready = &ready;
            threads.push(scope.spawn(move || {
                ready.wait();
                (0..EVENTS).map(|event| watcher.arrival(event)).collect::<io::Result<Vec<Instant>>>()
            }));
        }
        ready.wait();
        let mut begun = Vec::new();
        for event in 0..EVENTS {
            pause(PAUSE);
            begun.push(Instant::now());
            http.put(&format!("/{}", name_of(event)), b"new")?.success("PUT")?;
        }
        let mut took_ms = Vec::new();
        for thread in threads {
            let arrived = thread.join().map_err(|_| io::Error::other("a watcher panicked"))??;
            let times = begun.iter().zip(arrived);
            took_ms.extend(times.map(|(begun, arrived)| (arrived - *begun).as_secs_f64() * 1000.0));
        }
        Ok(took_ms)
    })
}

/// Returns the name of the file that causes an event.
fn name_of(event: usize) -> String {
    format!("event-{event:03}")
}

/// A WebSocket.
struct Watcher {
    stream: TcpStream,
    /// What has arrived and was not looked at yet.
    received: Vec<u8>,
}

impl Watcher {
    fn open(server: &Server, login: &str) -> io::Result<Watcher> {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port))?;
        stream.set_read_timeout(Some(EVENT_MAX))?;
        let head = format!(
            "GET /api/projects/home/ws HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nAuthorization: {login}\r\n\
             {HANDSHAKE}\r\n",
            server.port
        );
        stream.write_all(head.as_bytes())?;
        let mut watcher = Watcher { stream, received: Vec::new() };
        let answer = watcher.read_to(b"\r\n\r\n")?;
        if answer.starts_with(b"HTTP/1.1 101 ") {
            Ok(watcher)
        } else {
            Err(io::Error::other(format!("no WebSocket: {}", String::from_utf8_lossy(&answer))))
        }
    }

    /// Waits for an event, and returns when it arrived.
    fn arrival(&mut self, event: usize) -> io::Result<Instant> {
        // Texts of a server are sent as they are, so the name of the file is among the bytes.
        self.read_to(name_of(event).as_bytes())?;
        Ok(Instant::now())
    }

    /// Reads until `end` has arrived, and returns everything up to it.
    fn read_to(&mut self, end: &[u8]) -> io::Result<Vec<u8>> {
        let mut piece = [0; 4096];
        loop {
            let found = self.received.windows(end.len()).position(|bytes| bytes == end);
            if let Some(start) = found {
                return Ok(self.received.drain(..start + end.len()).collect());
            }
            match self.stream.read(&mut piece)? {
                0 => return Err(io::Error::other("the server closed a WebSocket")),
                read => self.received.extend_from_slice(&piece[..read]),
            }
        }
    }
}
