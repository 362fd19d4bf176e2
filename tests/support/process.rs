//! Runs external commands with timeouts.

use super::eventually;
use std::fs::{self, DirEntry};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread::JoinHandle;
use std::time::Duration;

/// Timeout for collecting the output of a process that has exited. All output is in the pipe by
/// then, unless another process also has the pipe open, but the machine may stall before it is
/// read.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(20);

/// The output and exit status of a process.
#[derive(Debug)]
pub struct ProcessOutput {
    /// Command line, for messages.
    pub command: String,
    /// Exit status; `None` if the process timed out and was killed.
    pub status: Option<ExitStatus>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl ProcessOutput {
    /// Returns the exit code, or -1 if the process was killed by a signal or timed out.
    pub fn code(&self) -> i32 {
        self.status.and_then(|status| status.code()).unwrap_or(-1)
    }

    /// Panics with the output unless the process succeeded.
    #[track_caller]
    pub fn ok(self) -> ProcessOutput {
        assert!(self.code() == 0, "{self}");
        self
    }
}

impl std::fmt::Display for ProcessOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let outcome = self
            .status
            .map_or("timed out".to_string(), |status| status.to_string());
        write!(
            f,
            "{}: {outcome}\n{}\n{}",
            self.command,
            tail(&self.stdout),
            tail(&self.stderr)
        )
    }
}

/// Returns the last lines of a long output.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(40)..].join("\n")
}

/// A process that runs in the background, in its own process group.
pub struct RunningProcess {
    command: String,
    group: i32,
    input: Option<std::process::ChildStdin>,
    output: [Receiver<String>; 2],
    exit_status: Receiver<std::io::Result<ExitStatus>>,
}

/// Starts `command`.
pub fn start(command: &mut Command) -> RunningProcess {
    let name = format!("{command:?}");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = command.spawn().unwrap_or_else(|e| panic!("{name}: {e}"));
    let output = [
        read_in_background(child.stdout.take()),
        read_in_background(child.stderr.take()),
    ];
    RunningProcess {
        command: name,
        group: child.id() as i32,
        input: child.stdin.take(),
        output,
        exit_status: reap_in_background(child),
    }
}

/// Runs `command` to completion, or kills it after `timeout_secs` seconds.
pub fn run(command: &mut Command, timeout_secs: u64) -> ProcessOutput {
    start(command).finish(timeout_secs)
}

/// Runs `program` with `arguments`, and panics unless it succeeds within `timeout_secs` seconds.
#[track_caller]
pub fn ok(program: &str, arguments: &[&str], timeout_secs: u64) -> ProcessOutput {
    run(Command::new(program).args(arguments), timeout_secs).ok()
}

/// Wraps `command` to run on its own pseudo-terminal, whose output goes to stdout. Requires
/// script(1).
pub fn on_terminal(command: &Command) -> Command {
    let parts = std::iter::once(command.get_program()).chain(command.get_args());
    let parts: Vec<String> = parts.map(|part| format!("'{}'", part.display())).collect();
    let mut script = Command::new("script");
    script
        .args(["-qec", &parts.join(" "), "/dev/null"])
        .env("TERM", "xterm");
    // Otherwise the first start of a server would open the developer's browser.
    script.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => script.env(name, value),
            None => script.env_remove(name),
        };
    }
    script
}

impl RunningProcess {
    /// Writes `input` to the process's standard input, then closes it.
    pub fn feed(mut self, input: &[u8]) -> RunningProcess {
        self.write(input);
        self.input = None;
        self
    }

    /// Writes to the process's standard input, which stays open until [`RunningProcess::finish`].
    pub fn write(&mut self, input: &[u8]) {
        if let Some(stdin) = &mut self.input {
            // A process may exit without reading all of it. Only its exit status matters.
            let _ = stdin.write_all(input);
        }
    }

    /// Waits for the process to exit, or kills it after `timeout_secs` seconds.
    pub fn finish(mut self, timeout_secs: u64) -> ProcessOutput {
        self.input = None;
        let status = self
            .exit_status
            .recv_timeout(Duration::from_secs(timeout_secs))
            .ok();
        if status.is_none() {
            self.kill();
        }
        let status = status.map(|status| status.expect("waiting for the child succeeds"));
        // A grandchild may keep the pipe open forever.
        let text = |pipe: &Receiver<String>| pipe.recv_timeout(OUTPUT_TIMEOUT).unwrap_or_default();
        let [stdout, stderr] = [text(&self.output[0]), text(&self.output[1])];
        ProcessOutput {
            command: self.command,
            status,
            stdout,
            stderr,
        }
    }

    /// Returns true if the process exits within `wait`.
    pub fn exits_within(&self, wait: Duration) -> bool {
        self.exit_status.recv_timeout(wait).is_ok()
    }

    /// Sends a signal to the process.
    pub fn signal(&self, number: i32) {
        signal(self.group, number);
    }

    /// Kills the process and all its descendants in the process group.
    pub fn kill(&self) {
        signal(-self.group, libc::SIGKILL);
    }
}

/// Sends `signal` to a process, or to a process group if `id` is negative.
pub fn signal(id: i32, signal: i32) {
    // SAFETY: kill(2) touches no memory, and the id belongs to a child of ours.
    unsafe { libc::kill(id, signal) };
}

/// Suspends a process with SIGSTOP, and waits until each of its threads has stopped. kill(2)
/// returns earlier, while a thread may still accept or respond to a request.
#[track_caller]
pub fn freeze(id: i32) {
    signal(id, libc::SIGSTOP);
    let is_stopped = |thread: DirEntry| thread_state(thread.path()) == Some('T');
    let threads = || {
        fs::read_dir(format!("/proc/{id}/task"))
            .expect("the process exists")
            .flatten()
    };
    assert!(
        eventually(|| threads().all(is_stopped)),
        "the process does not stop"
    );
}

/// Returns the state of the thread with this directory in `/proc`, as in ps(1).
pub fn thread_state(thread: impl AsRef<Path>) -> Option<char> {
    let stat = fs::read_to_string(thread.as_ref().join("stat")).ok()?;
    stat.rsplit(')').next()?.trim_start().chars().next()
}

/// Runs `work`, which must block, in its own thread. Returns once the thread is blocked.
#[track_caller]
pub fn spawn_blocked<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let (started, is_started) = mpsc::channel();
    let worker = std::thread::spawn(move || {
        let thread = rustix::thread::gettid().as_raw_nonzero();
        started
            .send(format!("/proc/self/task/{thread}"))
            .expect("the test waits");
        work()
    });

    let thread = is_started.recv().expect("the thread starts");
    assert!(
        eventually(|| matches!(thread_state(&thread), Some('S' | 'D'))),
        "the thread did not block"
    );
    worker
}

/// Reaps `child` in a thread, so that callers can wait for it with a timeout.
pub fn reap_in_background(mut child: Child) -> Receiver<std::io::Result<ExitStatus>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait()));
    receiver
}

fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // Output received before an error is still worth showing.
            let _ = pipe.read_to_end(&mut bytes);
        }
        sender.send(String::from_utf8_lossy(&bytes).into_owned())
    });
    receiver
}
