//! Runs other programs, each with a time limit.

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// How long the output of a program that has exited may take. All of it is in a pipe by then, unless another
/// program has the pipe open too. But the machine may pause before it is read.
const OUTPUT_WITHIN: Duration = Duration::from_secs(20);

/// The output and status of a program.
#[derive(Debug)]
pub struct Finished {
    /// Command line, for messages.
    pub command: String,
    /// Exit status; `None` if the program was killed at its time limit.
    pub status: Option<ExitStatus>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Finished {
    /// Returns the exit code, or -1 if a signal or the time limit ended the program.
    pub fn code(&self) -> i32 {
        self.status.and_then(|status| status.code()).unwrap_or(-1)
    }

    /// Panics unless the program succeeded, and shows its output.
    #[track_caller]
    pub fn ok(self) -> Finished {
        assert!(self.code() == 0, "{self}");
        self
    }
}

impl std::fmt::Display for Finished {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ended = self.status.map_or("did not end in time".to_string(), |status| status.to_string());
        write!(f, "{}: {ended}\n{}\n{}", self.command, tail(&self.stdout), tail(&self.stderr))
    }
}

/// Returns the last lines of a long output.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// A program that runs in the background, in its own process group.
pub struct Running {
    command: String,
    group: i32,
    input: Option<std::process::ChildStdin>,
    output: [Receiver<String>; 2],
    ended: Receiver<std::io::Result<ExitStatus>>,
}

/// Starts `command`.
pub fn start(command: &mut Command) -> Running {
    let name = format!("{command:?}");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn().unwrap_or_else(|e| panic!("{name}: {e}"));
    let output = [collect(child.stdout.take()), collect(child.stderr.take())];
    Running {
        command: name,
        group: child.id() as i32,
        input: child.stdin.take(),
        output,
        ended: reaped(child),
    }
}

/// Runs `command` to its end, or kills it after `limit_s` seconds.
pub fn run(command: &mut Command, limit_s: u64) -> Finished {
    start(command).finish(limit_s)
}

/// Runs `program` with `arguments`, and panics unless it succeeds within `limit_s` seconds.
#[track_caller]
pub fn ok(program: &str, arguments: &[&str], limit_s: u64) -> Finished {
    run(Command::new(program).args(arguments), limit_s).ok()
}

/// Returns `command` with a terminal of its own, whose output is the standard output. Needs script(1).
pub fn on_terminal(command: &Command) -> Command {
    let parts = std::iter::once(command.get_program()).chain(command.get_args());
    let parts: Vec<String> = parts.map(|part| format!("'{}'", part.display())).collect();
    let mut script = Command::new("script");
    script.args(["-qec", &parts.join(" "), "/dev/null"]).env("TERM", "xterm");
    // A first start would open the browser of the developer.
    script.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => script.env(name, value),
            None => script.env_remove(name),
        };
    }
    script
}

impl Running {
    /// Writes all of the program's standard input.
    pub fn feed(mut self, input: &[u8]) -> Running {
        self.write(input);
        self.input = None;
        self
    }

    /// Writes to the program's standard input, which stays open until [`Running::finish`].
    pub fn write(&mut self, input: &[u8]) {
        if let Some(stdin) = &mut self.input {
            // A program may exit without reading all of it. Only its exit status counts.
            let _ = stdin.write_all(input);
        }
    }

    /// Waits for the program to exit, or kills it after `limit_s` seconds.
    pub fn finish(mut self, limit_s: u64) -> Finished {
        self.input = None;
        let status = self.ended.recv_timeout(Duration::from_secs(limit_s)).ok();
        if status.is_none() {
            self.kill();
        }
        let status = status.map(|status| status.expect("a child can be waited for"));
        // A grandchild may keep the pipe open forever.
        let text = |pipe: &Receiver<String>| pipe.recv_timeout(OUTPUT_WITHIN).unwrap_or_default();
        let [stdout, stderr] = [text(&self.output[0]), text(&self.output[1])];
        Finished { command: self.command, status, stdout, stderr }
    }

    /// Returns true if the program exits within `wait`.
    pub fn ended_within(&self, wait: Duration) -> bool {
        self.ended.recv_timeout(wait).is_ok()
    }

    /// Sends a signal to the program.
    pub fn signal(&self, number: i32) {
        signal(self.group, number);
    }

    /// Kills the program and all its descendants in the process group.
    pub fn kill(&self) {
        signal(-self.group, libc::SIGKILL);
    }
}

/// Sends `signal` to a process, or to a process group if `id` is negative.
pub fn signal(id: i32, signal: i32) {
    // SAFETY: kill(2) touches no memory, and the id belongs to a child of ours.
    unsafe { libc::kill(id, signal) };
}

/// Reaps `child` in a thread, so that waiting for it can have a time limit.
pub fn reaped(mut child: Child) -> Receiver<std::io::Result<ExitStatus>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait()));
    receiver
}

fn collect(pipe: Option<impl Read + Send + 'static>) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // What arrived before an error is still worth showing.
            let _ = pipe.read_to_end(&mut bytes);
        }
        sender.send(String::from_utf8_lossy(&bytes).into_owned())
    });
    receiver
}
