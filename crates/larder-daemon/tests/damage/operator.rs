//! An operator who does exactly what the messages say.

use crate::server::{Server, describe};
use larder_core::Result;
use larder_daemon::control::protocol::BackupRequest;
use larder_daemon::health::{dismiss, problems};
use larder_rest_api::{ProblemCode, ServerProblem};
use larder_testkit::Random;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;

/// The number of next steps after which a problem counts as unsolvable.
const MAX_STEPS: usize = 12;
/// The number of hints that one next step may lead through.
const MAX_HINTS: usize = 4;

#[derive(Default)]
pub struct Operator {
    /// The hints whose first suggestion has been tried already.
    followed: BTreeSet<String>,
    has_dismissed_disk_errors: bool,
}

impl Operator {
    /// Starts the server. If it refuses, does what its message says.
    pub fn start(&mut self, server: &mut Server) -> Result<()> {
        for _ in 0..MAX_HINTS {
            let Err(error) = server.start() else {
                return Ok(());
            };
            let hint = error.hint().unwrap_or_default();
            if hint.contains("superblock to open what is left") {
                fs::remove_file(server.path("data/superblock")).expect("the superblock exists");
                server.may_lack_files = true;
            } else if hint.contains("`larder up --restore-from`") {
                server.restore()?;
            } else if hint.contains("clone the disk with `ddrescue`") {
                server.replace_disk();
            } else {
                return Err(error);
            }
        }
        server.start()
    }

    /// Uploads a file to a server that may be unable to store it, and says so then.
    pub fn upload_new_file(&mut self, server: &mut Server, random: &mut Random) {
        if let Err(error) = server.upload_random_file(random) {
            self.follow(server, &describe(&error), 0);
        }
    }

    /// Follows next steps until the list of problems is empty. Returns false if it was empty.
    pub fn solve_problems(&mut self, server: &mut Server) -> Result<bool> {
        let mut tried = Vec::new();
        for step in 0..MAX_STEPS {
            if server.has_backup() {
                server.run_next_check();
            }
            // The monthly scrub would find this damage too.
            let _ = server.scrub();

            let Some(problem) = next_problem(server, &tried) else {
                return Ok(step > 0);
            };
            tried.push(problem.code);
            server.story.push(format!("PROBLEM {}", problem.sentence()));

            // The next step says to replace the disk if its errors return.
            if problem.code == ProblemCode::DiskErrors {
                if self.has_dismissed_disk_errors && !server.bad_blocks.is_empty() {
                    server.replace_disk();
                    self.start(server)?;
                }
                self.has_dismissed_disk_errors = true;
            }

            for command in commands(&problem.next_step) {
                self.run(server, command, 0);
                if !has_problem(server, problem.code) {
                    break;
                }
            }
        }
        panic!("the next steps do not clear the problems");
    }

    /// Follows a message. The first time, this runs the first command that it names, and after that
    /// the last one, which is the last resort.
    fn follow(&mut self, server: &mut Server, message: &str, depth: usize) {
        if depth >= MAX_HINTS {
            return;
        }
        if message.contains("restart the server") {
            return self.start(server).expect("the server starts");
        }

        let commands = commands(message);
        let is_first_time = self.followed.insert(commands.concat());
        let command = if is_first_time {
            commands.first()
        } else {
            commands.last()
        };
        if let Some(command) = command {
            self.run(server, command, depth + 1);
        }
    }

    fn run(&mut self, server: &mut Server, command: &str, depth: usize) {
        server.story.push(format!("$ larder {command}"));
        let Err(error) = execute(server, command) else {
            return;
        };
        let message = describe(&error);
        server.story.push(format!("  {message}"));

        let flags = ["--force --no-download", "--force"];
        match flags
            .iter()
            .find(|flags| message.contains(&format!("pass {flags}")))
        {
            Some(flags) if !command.contains(flags) => {
                self.run(server, &format!("{command} {flags}"), depth);
            }
            _ => self.follow(server, &message, depth),
        }
    }
}

fn execute(server: &mut Server, command: &str) -> Result<()> {
    let words: Vec<&str> = command.split(' ').collect();
    match words[..] {
        ["admin", "scrub"] => {
            let scrubbed = server.scrub()?;
            upload_again(server, &scrubbed.damaged)?;
            scrubbed.problem().map_or(Ok(()), Err)
        }
        ["admin", "rebuild", ..] => {
            let accept_loss = words.contains(&"--accept-loss");
            server.may_lack_files |= accept_loss;
            server.opened().maintenance.rebuild(accept_loss).map(drop)
        }
        ["admin", "dismiss", code] => dismiss(server.opened(), ProblemCode::parse(code)?),
        // This operator uploads damaged files again, and so has no path to purge.
        ["deleted", "--purge", "PATH"] => Ok(()),
        ["backup", "run"] => server.backup(BackupRequest::Run).map(drop),
        ["backup", "verify", ..] => {
            let quick = words.contains(&"--quick");
            let response = server.backup(BackupRequest::Verify { quick })?;
            upload_again(server, &damaged_files(&response))
        }
        // This operator has one backup disk, and uses it whichever destination a message suggests.
        ["backup", "restart", ..] => {
            let response = server.backup(BackupRequest::Restart {
                destination: None,
                force: words.contains(&"--force"),
                no_download: words.contains(&"--no-download"),
            })?;
            // Erasing the old backup has made room.
            server.backup_disk.is_full.store(false, Ordering::Relaxed);
            server.needs_full_check = false;
            upload_again(server, &damaged_files(&response))
        }
        ["backup", "status"] => match server.backup_status().error {
            Some(error) => Err(larder_core::Error::unavailable(error)),
            None => Ok(()),
        },
        // These need something that this operator does not have, such as a second disk.
        ["up", ..] | ["versions", ..] | ["backup", "reclaim"] => Ok(()),
        _ => panic!("a message names the unknown command {command:?}"),
    }
}

fn upload_again(server: &mut Server, paths: &[String]) -> Result<()> {
    for path in paths {
        let name = path.trim_start_matches('/');
        let content = server.files.get(name).cloned();
        server.upload(name, &content.expect("the message names a known file"))?;
    }
    Ok(())
}

fn damaged_files(response: &Value) -> Vec<String> {
    serde_json::from_value(response["damaged_files"].clone()).expect("the response lists files")
}

/// Returns the commands in a message, without the program's name.
fn commands(message: &str) -> Vec<&str> {
    let quoted = message.split('`').skip(1).step_by(2);
    quoted
        .filter_map(|text| text.strip_prefix("larder "))
        .collect()
}

/// Returns the most urgent problem, apart from those of the machine that runs the test. Problems
/// that were `tried` come last, because they may depend on others: a repair needs a working backup.
fn next_problem(server: &Server, tried: &[ProblemCode]) -> Option<ServerProblem> {
    let is_relevant = |problem: &ServerProblem| {
        !matches!(
            problem.code,
            ProblemCode::LowOpenFileLimit | ProblemCode::LowSpace
        )
    };
    problems(server.opened())
        .into_iter()
        .filter(is_relevant)
        .min_by_key(|problem| tried.contains(&problem.code))
}

fn has_problem(server: &Server, code: ProblemCode) -> bool {
    let problems = problems(server.opened());
    problems.iter().any(|problem| problem.code == code)
}
