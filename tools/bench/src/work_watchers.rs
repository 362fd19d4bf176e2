//! Measures how quickly an event reaches everyone watching a project, and how much memory delivery
//! takes. `work_rest` and `schedules` also use this module to create their users.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::contender::{PASSWORD, Server, ServerKind};
use crate::http::Connection;
use crate::machine::{memory, raise_open_files, reset_peak, sleep};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;

/// Members who receive the events, each over a WebSocket.
const WATCHERS: usize = 1000;
/// Events per round. Including pauses, a round must finish within 45 s, after which the server
/// disconnects a silent client.
const EVENTS: usize = 20;
/// Pause before each event, so that the previous event can reach all watchers.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for an event to arrive.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
const HANDSHAKE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Runs the `watchers` workload.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if !options.includes_contender("larder") {
        return Ok(());
    }
    raise_open_files()?;
    let dir = options.scratch.join("watchers");
    std::fs::create_dir_all(&dir)?;
    let start_server = || Server::start(ServerKind::Larder, &options.larder, &dir, &[]);
    let server = start_server()?;
    let members = members(&server, "watcher-", WATCHERS)?;
    drop(server);
    // Restart the server, so that the memory used to verify the members' passwords is not counted.
    let server = start_server()?;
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
    let mut admin = Connection::connect(server)?;
    let add = |number: usize| -> io::Result<String> {
        let login = add_member(&mut admin, &format!("{prefix}{number}"))?;
        let mut member = Connection::connect_with(server, Some(&login))?;
        let created =
            member.post_json("/api/tokens", "{\"name\":\"bench\",\"scopes\":\"read\"}")?;
        Ok(format!("Bearer {}", field(&created, "token")?))
    };
    (0..count).map(add).collect()
}

/// Adds a viewer to `home` and returns a Basic Authorization header for that user.
pub fn add_member(admin: &mut Connection, name: &str) -> io::Result<String> {
    let new_user =
        format!("{{\"name\":\"{name}\",\"password\":\"{PASSWORD}\",\"role\":\"viewer\"}}");
    admin.post_json("/api/users", &new_user)?;
    Ok(format!(
        "Basic {}",
        STANDARD.encode(format!("{name}:{PASSWORD}"))
    ))
}

/// Opens a WebSocket for each of `members`. Returns the milliseconds from the start of each upload
/// until its event reached each member.
fn watch(server: &Server, members: &[String]) -> io::Result<Vec<f64>> {
    let watchers = members.iter().map(|member| Watcher::open(server, member));
    let watchers = watchers.collect::<io::Result<Vec<_>>>()?;
    let mut http = Connection::connect(server)?;
    let ready = Barrier::new(members.len() + 1);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut watcher in watchers {
            let ready = &ready;
            threads.push(scope.spawn(move || {
                ready.wait();
                (0..EVENTS)
                    .map(|event| watcher.wait_for_event(event))
                    .collect::<io::Result<Vec<Instant>>>()
            }));
        }
        ready.wait();
        let mut started = Vec::new();
        for event in 0..EVENTS {
            sleep(PAUSE);
            started.push(Instant::now());
            http.put(&format!("/{}", event_file_name(event)), b"new")?
                .success("PUT")?;
        }
        let mut latencies_ms = Vec::new();
        for thread in threads {
            let arrived = thread
                .join()
                .map_err(|_| io::Error::other("a watcher panicked"))??;
            let times = started.iter().zip(arrived);
            latencies_ms.extend(
                times.map(|(started, arrived)| (arrived - *started).as_secs_f64() * 1000.0),
            );
        }
        Ok(latencies_ms)
    })
}

/// Returns the name of the file that causes an event.
fn event_file_name(event: usize) -> String {
    format!("event-{event:03}")
}

/// A minimal WebSocket client.
struct Watcher {
    stream: TcpStream,
    /// Bytes received but not yet consumed.
    received: Vec<u8>,
}

impl Watcher {
    fn open(server: &Server, login: &str) -> io::Result<Watcher> {
        let mut stream = TcpStream::connect(("127.0.0.1", server.port))?;
        stream.set_read_timeout(Some(EVENT_TIMEOUT))?;
        let head = format!(
            "GET /api/projects/home/ws HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nAuthorization: {login}\r\n\
             {HANDSHAKE}\r\n",
            server.port
        );
        stream.write_all(head.as_bytes())?;
        let mut watcher = Watcher {
            stream,
            received: Vec::new(),
        };
        let response = watcher.read_until(b"\r\n\r\n")?;
        if response.starts_with(b"HTTP/1.1 101 ") {
            Ok(watcher)
        } else {
            Err(io::Error::other(format!(
                "WebSocket handshake failed: {}",
                String::from_utf8_lossy(&response)
            )))
        }
    }

    /// Waits for an event, and returns the time at which it arrived.
    fn wait_for_event(&mut self, event: usize) -> io::Result<Instant> {
        // Server frames are not masked, so the file name appears verbatim in the stream.
        self.read_until(event_file_name(event).as_bytes())?;
        Ok(Instant::now())
    }

    /// Reads until `delimiter` has arrived, and returns everything up to and including it.
    fn read_until(&mut self, delimiter: &[u8]) -> io::Result<Vec<u8>> {
        let mut buffer = [0; 4096];
        loop {
            let found = self
                .received
                .windows(delimiter.len())
                .position(|bytes| bytes == delimiter);
            if let Some(start) = found {
                return Ok(self.received.drain(..start + delimiter.len()).collect());
            }
            match self.stream.read(&mut buffer)? {
                0 => return Err(io::Error::other("the server closed a WebSocket")),
                read => self.received.extend_from_slice(&buffer[..read]),
            }
        }
    }
}
