//! Benchmarks `larder send` against croc and magic-wormhole, each through a relay on loopback. Only
//! the receiving command is timed, and the received file is verified afterward.

use std::fs;
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{Process, Server, ServerKind, find_executable};
use crate::machine::{MIB, free_port, fresh_bytes, fresh_seed, memory, reset_peak, wait_until};
use crate::options::Options;
use crate::table::Table;
use crate::work_upload::field;

/// Timeout for a process to start, or to exit after its transfer.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the file that is sent.
const FILE: &str = "film";

/// A file transfer tool and its relay.
struct TransferTool {
    name: &'static str,
    executable: PathBuf,
    /// The sender's and the receiver's arguments. The file name or the code is appended.
    send: Vec<String>,
    receive: Vec<String>,
    /// Extracts the code or link that the receiver needs from the sender's output. Returns `None`
    /// until the sender has printed it.
    parse_code: fn(&str) -> Option<&str>,
    relays: Vec<Process>,
}

/// The receiver's run time, and how much longer the sender took to exit, in seconds.
struct Times {
    receiver_s: f64,
    sender_exit_s: f64,
}

fn split_args(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Runs the `send` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let work_dir = options.scratch.join("send");
    fs::create_dir_all(&work_dir)?;
    let server = Server::start(ServerKind::Larder, &options.larder, &work_dir, &[])?;
    let larder = |name, flags: &str| TransferTool {
        name,
        executable: options.larder.clone(),
        send: split_args(&format!("send --json --data ../data{flags}")),
        receive: split_args("receive"),
        parse_code: |output| field(output.split_once('\n')?.0, "link").ok(),
        relays: Vec::new(),
    };
    let mut tools = vec![larder("larder", ""), larder("larder --plain", " --plain")];
    for (name, start) in [("croc", croc as fn(_, &Path) -> _), ("wormhole", wormhole)] {
        match find_executable(name, &options.tools).filter(|_| options.includes_contender(name)) {
            Some(executable) => tools.push(start(executable, &work_dir)?),
            None => table.note(format!("{name} skipped")),
        }
    }
    // The first transfer pages in the server's code, so that the second shows only a transfer's own
    // memory use.
    transfer(options, &tools[0], &work_dir, &fresh_bytes(1))?;
    for round in 0..options.rounds {
        eprintln!("send: round {} of {}", round + 1, options.rounds);
        for (row, size_bytes) in [
            ("send", options.size_bytes),
            ("send_5", 5_000_000),
            ("send_50", 50_000_000),
        ] {
            let bytes = fresh_bytes(size_bytes);
            for tool in &tools {
                let before_mib = memory(server.process.id()).current_mib;
                reset_peak(server.process.id());
                let Times {
                    receiver_s,
                    sender_exit_s,
                } = transfer(options, tool, &work_dir, &bytes)?;
                let is_large = row == "send";
                let rate = size_bytes as f64 / MIB as f64 / receiver_s;
                table.record(row, tool.name, if is_large { rate } else { receiver_s });
                if is_large && tool.name == "larder" {
                    table.record("send_end", "larder", sender_exit_s);
                    // Measure memory only in the first round, because later transfers reuse memory
                    // that the allocator has retained.
                    if round == 0 {
                        table.record(
                            "send_rss",
                            "larder",
                            memory(server.process.id()).peak_mib - before_mib,
                        );
                    }
                }
            }
        }
    }
    tools
        .into_iter()
        .flat_map(|tool| tool.relays)
        .for_each(Process::kill);
    Ok(())
}

fn croc(executable: PathBuf, work_dir: &Path) -> io::Result<TransferTool> {
    let ports = [
        free_port()?,
        free_port()?,
        free_port()?,
        free_port()?,
        free_port()?,
    ];
    let line = format!(
        "relay --host 127.0.0.1 --ports {}",
        ports.map(|port| port.to_string()).join(",")
    );
    let common_args = format!(
        "--relay 127.0.0.1:{} --yes --ignore-stdin --no-compress --disable-clipboard",
        ports[0]
    );
    Ok(TransferTool {
        name: "croc",
        relays: vec![start_relay(&executable, &line, ports[0], work_dir)?],
        executable,
        send: split_args(&format!("{common_args} send --no-local")),
        receive: split_args(&common_args),
        parse_code: |output| Some(output.split_once("Code is: ")?.1.split_once('\n')?.0),
    })
}

fn wormhole(executable: PathBuf, work_dir: &Path) -> io::Result<TransferTool> {
    let twist = executable.with_file_name("twist");
    let [mailbox, transit] = [free_port()?, free_port()?];
    let mut relays = Vec::new();
    for (name, port) in [("wormhole-mailbox", mailbox), ("transitrelay", transit)] {
        relays.push(start_relay(
            &twist,
            &format!("{name} --port tcp:{port}:interface=127.0.0.1"),
            port,
            work_dir,
        )?);
    }
    let common_args =
        format!("--relay-url ws://127.0.0.1:{mailbox}/v1 --transit-helper tcp:127.0.0.1:{transit}");
    Ok(TransferTool {
        name: "wormhole",
        executable,
        send: split_args(&format!("{common_args} send --no-listen --hide-progress")),
        receive: split_args(&format!(
            "{common_args} receive --no-listen --hide-progress --accept-file"
        )),
        parse_code: |output| Some(output.split_once("code is: ")?.1.split_once('\n')?.0),
        relays,
    })
}

/// Starts a relay, and waits until it listens on `port`.
fn start_relay(executable: &Path, line: &str, port: u16, work_dir: &Path) -> io::Result<Process> {
    let mut command = Command::new(executable);
    command
        .args(split_args(line))
        .current_dir(work_dir)
        .env("HOME", work_dir);
    let process = Process::start(command, &work_dir.join("relays.log"))?;
    if !wait_until(TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).is_ok()) {
        return Err(io::Error::other(format!(
            "{} {line} is not listening",
            executable.display()
        )));
    }
    Ok(process)
}

fn transfer(
    options: &Options,
    tool: &TransferTool,
    work_dir: &Path,
    bytes: &[u8],
) -> io::Result<Times> {
    let [from, to] = [(); 2].map(|()| work_dir.join(fresh_seed().to_string()));
    let command = |arguments: &[String], dir: &Path| {
        let mut command = Command::new(&tool.executable);
        command
            .args(arguments)
            .current_dir(dir)
            .env("HOME", dir)
            .env_remove("XDG_CONFIG_HOME");
        command
    };
    fs::create_dir(&from)?;
    fs::create_dir(&to)?;
    fs::write(from.join(FILE), bytes)?;
    options.prepare_machine()?;
    let log = from.join("log");
    let mut sender = command(&tool.send, &from);
    sender.arg(FILE);
    let mut sender = Process::start(sender, &log)?;
    let mut output = String::new();
    wait_until(TIMEOUT, || {
        output = fs::read_to_string(&log).unwrap_or_default();
        (tool.parse_code)(&output).is_some() || sender.has_exited()
    });
    let code = (tool.parse_code)(&output)
        .ok_or_else(|| io::Error::other(format!("no code in {output}")))?;
    let mut receiver = command(&tool.receive, &to);
    // croc rejects a code on the command line, where it would be visible in the process list.
    if tool.name == "croc" {
        receiver.env("CROC_SECRET", code)
    } else {
        receiver.arg(code)
    };
    let start = Instant::now();
    let received = receiver.output()?;
    let receiver_s = start.elapsed().as_secs_f64();
    wait_until(TIMEOUT, || sender.has_exited());
    let sender_exit_s = start.elapsed().as_secs_f64() - receiver_s;
    if !fs::read(to.join(FILE)).is_ok_and(|arrived| arrived == bytes) {
        return Err(io::Error::other(format!(
            "{}: {}",
            tool.name,
            String::from_utf8_lossy(&received.stderr)
        )));
    }
    fs::remove_dir_all(from)?;
    fs::remove_dir_all(to)?;
    Ok(Times {
        receiver_s,
        sender_exit_s,
    })
}
