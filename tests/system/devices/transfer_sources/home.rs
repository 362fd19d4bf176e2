//! A server, the laptop under test and a second device, with a way to start each kind of transfer.

use super::Row;
use crate::support::namespace::Namespace;
use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::world::MIB;
use crate::support::{missing_requirement, process, skip, within};
use larder_drive::Clock;
use larder_rest_proto::TransferCause;
use larder_rest_proto::TransferDirection::{self, Down, Up};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Large enough to outlast all columns at [`LIMIT`].
pub const FILE_BYTES: usize = 32 * MIB;
pub const LIMIT: &str = "512KiB/s";
const LIMIT_BYTES_PER_S: f64 = 512.0 * 1024.0;
/// What the sockets' buffers and the limiter's burst may hold at any moment.
const IN_FLIGHT_BYTES: usize = 256 << 10;
/// A download is requested in whole chunks, which the kernel receives ahead of the limiter.
const RECEIVED_AHEAD_BYTES: usize = larder_core::chunker::MAX_BYTES;
/// How long a stopped transfer is watched. A running one would move six times `IN_FLIGHT_BYTES`.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const TIMEOUT_SECS: u64 = 120;

pub struct Home {
    laptop_process: Option<Server>,
    other_process: RefCell<Option<Server>>,
    server_process: Server,
    laptop: TestEnv,
    other: TestEnv,
    server: TestEnv,
    random: RefCell<Random>,
}

/// One row's file, in a folder that has the row's name.
pub struct Transfer {
    row: Row,
    pub content: Vec<u8>,
    /// The file on the laptop.
    pub path: String,
    /// Where the file can be read once it has arrived.
    pub destination: PathBuf,
    /// The programs that take part. Dropping one kills it.
    pub programs: Vec<LineProcess>,
    /// The link to the room of `send` and `receive`.
    room: Option<String>,
}

impl Transfer {
    fn local_folder(&self) -> &str {
        self.path.trim_end_matches("/film.mkv")
    }

    fn remote_folder(&self) -> String {
        format!("home/{}", self.row.name)
    }

    fn file_below(&self, root: &Path) -> PathBuf {
        root.join(self.row.name).join("film.mkv")
    }
}

/// Returns a daily window of three hours around the time that is `hours` from now, in UTC.
pub fn window_in_hours(hours: i64) -> String {
    let hour = Clock::system().now().secs() / 3600 + hours;
    format!("{:02}:30-{:02}:30", (hour - 1) % 24, (hour + 2) % 24)
}

/// Returns `larder` with the machine's own network.
fn command(machine: &TestEnv, arguments: &[&str]) -> Command {
    machine.wrap_in_namespace(machine.command(&[arguments, &["--json"]].concat()))
}

#[track_caller]
fn run(machine: &TestEnv, arguments: &[&str]) -> Value {
    let output = process::run(&mut command(machine, arguments), TIMEOUT_SECS).ok();
    serde_json::from_str(&output.stdout).unwrap_or_default()
}

fn write(file: &Path, content: &[u8]) {
    fs::create_dir_all(file.parent().expect("it has a parent")).expect("the folder is created");
    fs::write(file, content).expect("the file is written");
}

/// Starts a program that reads a file to its end, and tries again after an error if `retries`.
fn reader(file: &Path, retries: bool) -> LineProcess {
    let script = "import os, sys, time
file = os.open(sys.argv[1], os.O_RDONLY)
while True:
    try:
        if not os.read(file, 1 << 17): break
    except OSError:
        if sys.argv[2] == 'false': raise
        time.sleep(0.2)";
    LineProcess::start(
        Command::new("python3")
            .args(["-c", script])
            .arg(file)
            .arg(retries.to_string()),
    )
}

impl Home {
    pub fn start() -> Option<Self> {
        if let Some(reason) = missing_requirement(true, &["ip", "nsenter", "python3"]) {
            skip(&reason);
            return None;
        }
        let Some(mut namespaces) = Namespace::bridged("10.9.4.", 3) else {
            skip("this user cannot create namespaces");
            return None;
        };
        let [server, laptop, other] = [(); 3].map(|()| {
            let machine = TestEnv::new().with_mount(550).with_env_var("TZ", "UTC");
            machine.in_namespace(namespaces.remove(0))
        });

        let server_process = server.start();
        let mut home = Self {
            laptop_process: None,
            other_process: RefCell::default(),
            server_process,
            laptop: laptop.with_args(&["--cache-size", "1GiB"]),
            other: other.with_args(&["--cache-size", "1GiB"]),
            server,
            random: RefCell::new(Random::seeded()),
        };
        for device in [&home.laptop, &home.other] {
            device.log_in(home.server_process.address());
        }
        home.laptop_process = Some(home.mount(&home.laptop));
        Some(home)
    }

    fn mount(&self, device: &TestEnv) -> Server {
        let mounted = device.mount_home(self.server_process.address());
        mounted.unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()))
    }

    pub fn kill_and_restart_laptop(&mut self) {
        self.laptop_process.take().expect("it is running").kill();
        self.laptop_process = Some(self.mount(&self.laptop));
    }

    pub fn shut_down(self) {
        for device in [self.laptop_process, self.other_process.take()]
            .into_iter()
            .flatten()
        {
            device.stop();
        }
        self.server_process.stop();
        for machine in [&self.laptop, &self.other, &self.server] {
            machine.assert_no_panic();
        }
    }

    /// Without this flag, some commands take `--data` for a server's own drive.
    fn server_flag(&self) -> String {
        format!("--server=http://{}", self.server_process.address())
    }

    /// Runs a command on the laptop.
    #[track_caller]
    pub fn larder(&self, arguments: &[&str]) -> Value {
        run(&self.laptop, arguments)
    }

    #[track_caller]
    fn wait_until(&self, what: &str, is_done: impl FnMut() -> bool) {
        assert!(
            within(Duration::from_secs(TIMEOUT_SECS), is_done),
            "timed out waiting for {what}\n{}\n{}\n{}",
            self.larder(&["transfers"]),
            self.status_line(),
            self.laptop.log()
        );
    }

    /// Puts a new file where the row's transfer comes from, and starts that transfer.
    pub fn begin(&self, row: &Row) -> Transfer {
        use TransferCause::{Fetch, Peer, Pin, Read, Receive, Save, Send};
        let file_below = |root: PathBuf| root.join(row.name).join("film.mkv");
        let on_server = file_below(self.server.project_root());
        let in_mount = file_below(self.laptop.mount_point());
        let is_mounted = matches!(row.cause, Save | Read | Fetch | Pin | Peer);
        let local = if is_mounted {
            in_mount.clone()
        } else {
            file_below(self.laptop.path("files"))
        };
        let (source, destination) = match (row.cause, row.direction) {
            (Peer, _) => (on_server.clone(), file_below(self.other.mount_point())),
            (Send, _) => (local.clone(), file_below(self.other.path("files"))),
            (Receive, _) => (file_below(self.other.path("files")), local.clone()),
            (_, Up) => (local.clone(), on_server.clone()),
            (_, Down) => (on_server.clone(), local.clone()),
        };

        for root in [
            self.server.project_root(),
            self.laptop.path("files"),
            self.other.path("files"),
        ] {
            fs::create_dir_all(root.join(row.name)).expect("the folder is created");
        }
        let content = self.random.borrow_mut().bytes(FILE_BYTES);
        if row.cause != Save {
            write(&source, &content);
        }
        if source == on_server {
            self.wait_until("the new file", || has_full_size(&in_mount));
        }

        let mut transfer = Transfer {
            row: *row,
            content,
            path: local.display().to_string(),
            destination,
            programs: Vec::new(),
            room: None,
        };
        (row.start)(self, &mut transfer);
        transfer
    }
}

fn has_full_size(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|file| file.len() == FILE_BYTES as u64)
}

/// The ways to start a transfer.
impl Home {
    pub fn save(&self, transfer: &mut Transfer) {
        self.wait_until("the new folder", || {
            Path::new(transfer.local_folder()).exists()
        });
        write(Path::new(&transfer.path), &transfer.content);
    }

    pub fn read(&self, transfer: &mut Transfer) {
        transfer
            .programs
            .push(reader(Path::new(&transfer.path), false));
    }

    pub fn fetch(&self, transfer: &mut Transfer) {
        self.larder(&["fetch", &transfer.path]);
    }

    pub fn pin(&self, transfer: &mut Transfer) {
        self.larder(&["pin", &transfer.path]);
    }

    pub fn keep_synced(&self, transfer: &mut Transfer) {
        self.larder(&[
            "sync",
            "--keep",
            transfer.local_folder(),
            &transfer.remote_folder(),
        ]);
    }

    pub fn schedule(&self, transfer: &mut Transfer) {
        self.larder(&[
            "admin",
            "schedule",
            "add",
            "--every=change",
            &self.server_flag(),
            transfer.local_folder(),
            &transfer.remote_folder(),
        ]);
    }

    pub fn sync_once(&self, transfer: &mut Transfer) {
        let mut sync = command(
            &self.laptop,
            &["sync", transfer.local_folder(), &transfer.remote_folder()],
        );
        transfer.programs.push(LineProcess::start(&mut sync));
    }

    /// The content moves only while someone reads it. That reader gets an error during a pause.
    pub fn publish(&self, transfer: &mut Transfer) {
        if !transfer.destination.exists() {
            self.larder(&[
                "publish",
                transfer.local_folder(),
                &transfer.remote_folder(),
            ]);
            self.wait_until("the published file", || {
                has_full_size(&transfer.destination)
            });
        }
        transfer.programs.push(reader(&transfer.destination, true));
    }

    /// Makes the server so slow for the other device that it depends on the laptop.
    pub fn serve_peer(&self, transfer: &mut Transfer) {
        fs::read(&transfer.path).expect("the laptop caches the file");
        self.other_process.replace(Some(self.mount(&self.other)));
        super::super::peers::wait_for_peers(&self.other, 1);

        let script = "tc qdisc add dev port3 root handle 1: htb
            tc class add dev port3 parent 1: classid 1:1 htb rate 1mbit
            tc filter add dev port3 parent 1: u32 match ip src 10.9.4.1 flowid 1:1";
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]);
        process::run(&mut self.server.wrap_in_namespace(shell), TIMEOUT_SECS).ok();
        run(
            &self.other,
            &["fetch", &transfer.destination.to_string_lossy()],
        );
    }

    pub fn copy(&self, transfer: &mut Transfer) {
        let remote = format!("{}/film.mkv", transfer.remote_folder());
        let mut copy = match transfer.row.direction {
            Up => command(
                &self.laptop,
                &["copy", &transfer.path, &transfer.remote_folder()],
            ),
            Down => command(&self.laptop, &["copy", &remote, transfer.local_folder()]),
        };
        copy.arg(self.server_flag());
        transfer.programs.push(LineProcess::start(&mut copy));
    }

    pub fn relay(&self, transfer: &mut Transfer) {
        let (from, to) = match transfer.row.direction {
            Up => (&self.laptop, &self.other),
            Down => (&self.other, &self.laptop),
        };

        let mut send = command(from, &["send"]);
        send.arg(transfer.file_below(&from.path("files")));
        send.arg(match &transfer.room {
            Some(link) => format!("--room={link}"),
            None => self.server_flag(),
        });
        let sender = LineProcess::start(&mut send);
        let room: Value = serde_json::from_str(&sender.line(TIMEOUT_SECS)).expect("it is JSON");
        let link = transfer
            .room
            .get_or_insert_with(|| room["link"].as_str().expect("it has a link").to_owned());

        let mut receive = command(to, &["receive", link]);
        receive.arg(to.path("files").join(transfer.row.name));
        transfer
            .programs
            .extend([sender, LineProcess::start(&mut receive)]);
    }
}

/// The ways to make a transfer fail.
impl Home {
    pub fn exhaust_quota(&self, transfer: &Transfer) {
        // The mount itself would reject the file once it knows the quota.
        self.larder(&["pause"]);
        write(
            &Path::new(&transfer.path).with_extension("mp4"),
            &self.random.borrow_mut().bytes(MIB),
        );
        run(
            &self.server,
            &["project", "change", "home", "--quota", "1MiB"],
        );
        self.larder(&["resume"]);
    }

    /// Damages the file on the server's disk, and asks for it again.
    pub fn lose_content(&self, transfer: &Transfer) {
        use std::os::unix::fs::FileExt;
        let content = self.random.borrow_mut().bytes(MIB);
        let on_server = transfer
            .file_below(&self.server.project_root())
            .with_extension("mp4");
        write(&on_server, &content);

        for segment in fs::read_dir(self.server.data_dir().join("segments")).expect("it is listed")
        {
            let path = segment.expect("it is listed").path();
            let bytes = fs::read(&path).expect("the segment is read");
            if let Some(offset) = memchr::memmem::find(&bytes, &content[..64]) {
                let file = fs::OpenOptions::new()
                    .write(true)
                    .open(path)
                    .expect("it opens");
                file.write_all_at(&[0; 64], offset as u64)
                    .expect("it is damaged");
            }
        }

        let path = Path::new(&transfer.path).with_extension("mp4");
        self.wait_until("the new file", || {
            fs::metadata(&path).is_ok_and(|file| file.len() > 0)
        });
        let path = path.to_string_lossy();
        match transfer.row.cause {
            TransferCause::Pin => self.larder(&["pin", &path]),
            _ => self.larder(&["fetch", &path]),
        };
    }

    pub fn move_folder_away(&self, transfer: &Transfer) {
        fs::rename(transfer.local_folder(), self.laptop.path("away")).expect("the folder moves");
    }
}

/// Returns a transfer's entry in a list, or null.
fn entry(list: &Value, transfer: &Transfer) -> Value {
    let entries = list["transfers"].as_array().expect("there is a list");
    let found = entries.iter().find(|entry| {
        entry["cause"] == json!(transfer.row.cause)
            && entry["direction"] == json!(transfer.row.direction)
            && entry["path"] == transfer.path
    });
    found.cloned().unwrap_or_default()
}

/// Observations.
impl Home {
    /// Returns the bytes that have crossed the laptop's interface. Source: proc_net(5).
    pub fn wire_bytes(&self, directions: &[TransferDirection]) -> usize {
        let id = self.laptop_process.as_ref().expect("it is running").id();
        let table = fs::read_to_string(format!("/proc/{id}/net/dev")).expect("the table is read");
        let (_, counters) = table.split_once(" lan:").expect("the interface is listed");
        let counters: Vec<&str> = counters.split_whitespace().collect();

        let columns = directions
            .iter()
            .map(|direction| if *direction == Down { 0 } else { 8 });
        columns
            .map(|column| counters[column].parse::<usize>().expect("it is a number"))
            .sum()
    }

    pub fn status_line(&self) -> Value {
        let output = self
            .laptop
            .run(&["status", "--line", "--json"], TIMEOUT_SECS);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output}"))
    }

    #[track_caller]
    pub fn wait_for_problems(&self, is_expected: impl Fn(&[Value]) -> bool) {
        self.wait_until("the expected problems", || {
            let status = self.status_line();
            let problems = status["problems"].as_array().expect("there is a list");
            let codes: Vec<_> = problems
                .iter()
                .map(|problem| problem["code"].clone())
                .collect();
            is_expected(&codes)
        });
    }

    /// Waits until each transfer has been listed as active, with a speed and growing progress.
    #[track_caller]
    pub fn wait_until_all_have_moved(&self, transfers: &[Transfer]) {
        let mut waiting: Vec<_> = transfers
            .iter()
            .map(|transfer| (transfer, u64::MAX))
            .collect();
        self.wait_until("progress", || {
            let list = self.larder(&["transfers"]);
            waiting.retain_mut(|(transfer, last_bytes)| {
                let entry = entry(&list, transfer);
                let Some(done_bytes) = entry["done_bytes"].as_u64() else {
                    return true;
                };
                let has_grown = done_bytes > *last_bytes;
                *last_bytes = done_bytes;
                !(has_grown && entry["state"] == "active" && entry["speed_bytes_per_s"] != 0)
            });
            waiting.is_empty()
        });
    }

    /// Waits until each transfer has come further, even if it is queued again by then.
    #[track_caller]
    pub fn wait_until_all_have_grown(&self, transfers: &[Transfer]) {
        let done_bytes =
            |list: &Value, transfer| entry(list, transfer)["done_bytes"].as_u64().unwrap_or(0);
        let before = self.larder(&["transfers"]);
        self.wait_until("progress", || {
            let now = self.larder(&["transfers"]);
            transfers
                .iter()
                .all(|transfer| done_bytes(&now, transfer) > done_bytes(&before, transfer))
        });
    }

    /// Waits for progress, and returns the transfer's entry in the list.
    #[track_caller]
    pub fn wait_until_moving(&self, transfer: &Transfer) -> Value {
        self.wait_until_all_have_moved(std::slice::from_ref(transfer));
        entry(&self.larder(&["transfers"]), transfer)
    }

    /// Waits until the file has arrived, without reading it, which would itself cause a download.
    #[track_caller]
    pub fn wait_until_complete(&self, transfer: &Transfer) {
        use TransferCause::{Fetch, Peer, Pin, Read};
        let is_in_mount = matches!(transfer.row.cause, Read | Fetch | Pin | Peer);
        self.wait_until("the whole file", || {
            let mut state = [0; 32];
            let _ =
                rustix::fs::getxattr(&transfer.destination, "user.larder.state", &mut state[..]);
            let is_running =
                |program: &LineProcess| Path::new(&format!("/proc/{}", program.id())).exists();
            has_full_size(&transfer.destination)
                && (!is_in_mount || state.starts_with(b"available"))
                && !transfer.programs.iter().any(is_running)
        });
        self.wait_until("an empty list", || {
            entry(&self.larder(&["transfers"]), transfer).is_null()
        });
    }

    /// Waits for `bytes` to cross the wire, and checks that they exceeded the limit by at most 5 %.
    #[track_caller]
    pub fn assert_limited(&self, directions: &[TransferDirection], bytes: usize) {
        let started = Instant::now();
        let before = self.wire_bytes(directions);
        self.wait_until("more bytes", || {
            self.wire_bytes(directions) >= before + bytes
        });

        let moved = (self.wire_bytes(directions) - before) as f64;
        let allowed = started.elapsed().as_secs_f64() * LIMIT_BYTES_PER_S;
        println!("{:.3} times the limit", moved / allowed);
        let burst_bytes = if directions.contains(&Down) {
            RECEIVED_AHEAD_BYTES
        } else {
            IN_FLIGHT_BYTES
        };
        assert!(moved <= allowed * 1.05 + burst_bytes as f64);
    }

    #[track_caller]
    pub fn assert_quiet(&self, directions: &[TransferDirection]) {
        let before = self.wire_bytes(directions);
        let moved = || self.wire_bytes(directions) - before;
        let has_moved = within(QUIET_PERIOD, || moved() > IN_FLIGHT_BYTES);
        println!("{} bytes while stopped", moved());
        assert!(!has_moved, "{}", self.larder(&["transfers"]));
    }

    /// Checks that the wire goes quiet once a chunk that was already requested has arrived.
    #[track_caller]
    pub fn assert_becomes_quiet(&self, directions: &[TransferDirection]) {
        let limit = self.wire_bytes(directions) + RECEIVED_AHEAD_BYTES;
        let has_moved = within(QUIET_PERIOD, || self.wire_bytes(directions) > limit);
        assert!(!has_moved, "{}", self.larder(&["transfers"]));
        self.assert_quiet(directions);
    }

    /// Checks that the wire is quiet from now on, and that the list says why.
    #[track_caller]
    pub fn assert_stopped(&self, transfer: &Transfer, state: &str) {
        self.assert_quiet(&[transfer.row.direction]);

        // Served content is listed only while the laptop is answering requests for it.
        let is_served = matches!(
            transfer.row.cause,
            TransferCause::Publish | TransferCause::Peer
        );
        self.wait_until(state, || {
            let entry = entry(&self.larder(&["transfers"]), transfer);
            entry["state"] == state || (is_served && entry.is_null())
        });
    }

    #[track_caller]
    pub fn assert_other_files_move(&self) {
        let roots = [self.laptop.mount_point(), self.server.project_root()];
        for (name, from, to) in [("up", &roots[0], &roots[1]), ("down", &roots[1], &roots[0])] {
            let content = self.random.borrow_mut().bytes(100_000);
            write(&from.join(name), &content);
            self.wait_until("another file", || {
                fs::read(to.join(name)).is_ok_and(|read| read == content)
            });
        }
    }
}
