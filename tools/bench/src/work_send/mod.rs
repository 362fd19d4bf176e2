//! Measures `larder send` beside croc and magic-wormhole. Each passes a relay on loopback. The time is that
//! of the receiving command, and what it has written is compared outside of it.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{Kind, Process, Server, find};
use crate::machine::{MIB, free_port, fresh_bytes, fresh_seed, memory, reset_peak, wait_until};
use crate::options::Options;
use crate::table::Table;
use crate::work_upload::field;

/// The longest time that a program may take to start, or to end after its transfer.
const WAIT: Duration = Duration::from_secs(60);
/// The name of the file that is sent.
const FILE: &str = "film";

/// A program that hands files over, with its relay.
struct Courier {
    name: &'static str,
    program: PathBuf,
    /// The arguments of the sender and of the receiver. The file or the code follows.
    send: Vec<String>,
    receive: Vec<String>,
    /// Returns the code once it is in the output of the sender.
    code: fn(&str) -> Option<&str>,
    relays: Vec<Process>,
}

/// The seconds of a receiver, and those that its sender needed after them.
struct Times {
    receiver_s: f64,
    end_s: f64,
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Runs the part about `larder send`.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let place = options.scratch.join("send");
    fs::create_dir_all(&place)?;
    let server = Server::start(Kind::Larder, &options.larder, &place, &[])?;
    let larder = |name, flags: &str| Courier {
        name,
        program: options.larder.clone(),
        send: words(&format!("send --json --data ../data{flags}")),
        receive: words("receive"),
        code: |output| field(output.split_once('\n')?.0, "link").ok(),
        relays: Vec::new(),
    };
    let mut couriers = vec![larder("larder", ""), larder("larder --plain", " --plain")];
    for (name, start) in [("croc", croc as fn(_, &Path) -> _), ("wormhole", wormhole)] {
        match find(name, &options.tools).filter(|_| options.takes(name)) {
            Some(program) => couriers.push(start(program, &place)?),
            None => table.note(format!("{name} skipped")),
        }
    }
    // The first transfer of a server loads its code. The second one shows the memory that one takes.
    hand_over(options, &couriers[0], &place, &fresh_bytes(1))?;
    for round in 0..options.rounds {
        eprintln!("send: round {} of {}", round + 1, options.rounds);
        for (row, size_bytes) in
            [("send", options.size_bytes), ("send_5", 5_000_000), ("send_50", 50_000_000)]
        {
            let bytes = fresh_bytes(size_bytes);
            for courier in &couriers {
                let before_mib = memory(server.process.id()).now_mib;
                reset_peak(server.process.id());
                let Times { receiver_s, end_s } = hand_over(options, courier, &place, &bytes)?;
                let is_large = row == "send";
                let rate = size_bytes as f64 / MIB as f64 / receiver_s;
                table.record(row, courier.name, if is_large { rate } else { receiver_s });
                if is_large && courier.name == "larder" {
                    table.record("send_end", "larder", end_s);
                    // Later ones find the memory that the allocator has kept.
                    if round == 0 {
                        table.record("send_rss", "larder", memory(server.process.id()).peak_mib - before_mib);
                    }
                }
            }
        }
    }
    couriers.into_iter().flat_map(|courier| courier.relays).for_each(Process::kill);
    Ok(())
}

fn croc(program: PathBuf, place: &Path) -> io::Result<Courier> {
    let ports = [free_port()?, free_port()?, free_port()?, free_port()?, free_port()?];
    let line = format!("relay --host 127.0.0.1 --ports {}", ports.map(|port| port.to_string()).join(","));
    let both =
        format!("--relay 127.0.0.1:{} --yes --ignore-stdin --no-compress --disable-clipboard", ports[0]);
    Ok(Courier {
        name: "croc",
        relays: vec![relay(&program, &line, ports[0], place)?],
        program,
        send: words(&format!("{both} send --no-local")),
        receive: words(&both),
        code: |output| Some(output.split_once("Code is: ")?.1.split_once('\n')?.0),
    })
}

fn wormhole(program: PathBuf, place: &Path) -> io::Result<Courier> {
    let twist = program.with_file_name("twist");
    let [mailbox, transit] = [free_port()?, free_port()?];
    let mut relays = Vec::new();
    for (name, port) in [("wormhole-mailbox", mailbox), ("transitrelay", transit)] {
        relays.push(relay(&twist, &format!("{name} --port tcp:{port}:interface=127.0.0.1"), port, place)?);
    }
    let both = format!("--relay-url ws://127.0.0.1:{mailbox}/v1 --transit-helper tcp:127.0.0.1:{transit}");
    Ok(Courier {
        name: "wormhole",
        program,
        send: words(&format!("{both} send --no-listen --hide-progress")),
        receive: words(&format!("{both} receive --no-listen --hide-progress --accept-file")),
        code: |output| Some(output.split_once("code is: ")?.1.split_once('\n')?.0),
        relays,
    })
}

/// Starts a relay, and waits until it listens on `port`.
fn relay(program: &Path, line: &str, port: u16, place: &Path) -> io::Result<Process> {
    let mut command = Command::new(program);
    command.args(words(line)).current_dir(place).env("HOME", place);
    let process = Process::start(command, &place.join("relays.log"))?;
    if !wait_until(WAIT, || TcpStream::connect(("127.0.0.1", port)).is_ok()) {
        return Err(io::Error::other(format!("{} {line} does not listen", program.display())));
    }
    Ok(process)
}

fn hand_over(options: &Options, courier: &Courier, place: &Path, bytes: &[u8]) -> io::Result<Times> {
    let [from, to] = [(); 2].map(|()| place.join(fresh_seed().to_string()));
    let command = |arguments: &[String], dir: &Path| {
        let mut command = Command::new(&courier.program);
        command.args(arguments).current_dir(dir).env("HOME", dir).env_remove("XDG_CONFIG_HOME");
        command
    };
    fs::create_dir(&from)?;
    fs::create_dir(&to)?;
    fs::write(from.join(FILE), bytes)?;
    options.prepare_machine()?;
    let log = from.join("log");
    let mut sender = command(&courier.send, &from);
    sender.arg(FILE);
    let mut sender = Process::start(sender, &log)?;
    let mut output = String::new();
    wait_until(WAIT, || {
        output = fs::read_to_string(&log).unwrap_or_default();
        (courier.code)(&output).is_some() || sender.ended()
    });
    let code = (courier.code)(&output).ok_or_else(|| io::Error::other(format!("no code in {output}")))?;
    let mut receiver = command(&courier.receive, &to);
    // It refuses a code that others can see in the list of processes.
    if courier.name == "croc" {
        receiver.env("CROC_SECRET", code)
    } else {
        receiver.arg(code)
    };
    let start = Instant::now();
    let received = receiver.output()?;
    let receiver_s = start.elapsed().as_secs_f64();
    wait_until(WAIT, || sender.ended());
    let end_s = start.elapsed().as_secs_f64() - receiver_s;
    if !fs::read(to.join(FILE)).is_ok_and(|arrived| arrived == bytes) {
        return Err(io::Error::other(format!(
            "{}: {}",
            courier.name,
            String::from_utf8_lossy(&received.stderr)
        )));
    }
    fs::remove_dir_all(from)?;
    fs::remove_dir_all(to)?;
    Ok(Times { receiver_s, end_s })
}
