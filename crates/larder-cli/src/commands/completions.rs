//! `larder admin completions` and `larder admin man`: what shells and man(1) know about the command line.

use crate::cli::{failure, output};
use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use larder_core::{Error, Result};
use rustix::fs::Mode;
use rustix::process::umask;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Print a shell completion script
#[derive(Args, Debug)]
pub struct CompletionsArgs {
    /// Shell
    shell: Shell,
}

impl CompletionsArgs {
    /// Prints the script for the command line that `program` defines.
    pub fn run(self, mut program: Command) -> ExitCode {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut program, "larder", &mut script);
        output::print(&String::from_utf8_lossy(&script));
        ExitCode::SUCCESS
    }
}

/// Write the man pages into a folder
#[derive(Args, Debug)]
pub struct ManArgs {
    /// Folder, such as /usr/local/share/man/man1; it is created if it does not exist
    dir: PathBuf,
}

impl ManArgs {
    /// Writes a page for each command that `program` defines.
    pub fn run(self, program: Command) -> Result<ExitCode> {
        // All users read these files, unlike all others that this program makes.
        umask(Mode::WGRP | Mode::WOTH);
        std::fs::create_dir_all(&self.dir).map_err(|e| Error::io(self.dir.display().to_string(), e))?;
        let mut program = program.disable_help_subcommand(true);
        program.build();
        write_pages(&program, &self.dir)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Writes the pages of `command` and of the commands in it.
fn write_pages(command: &Command, dir: &Path) -> Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        write_pages(inner, dir)?;
    }
    let man = Man::new(command.clone()).source(concat!("larder ", env!("CARGO_PKG_VERSION")));
    let file = dir.join(man.get_filename());
    let mut page = Vec::new();
    man.render(&mut page)
        .and_then(|()| last_sections().to_writer(&mut page))
        .and_then(|()| std::fs::write(&file, page))
        .map_err(|e| Error::io(file.display().to_string(), e))
}

/// Returns the sections that all pages have in common.
fn last_sections() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in failure::EXIT_CODES {
        roff.control("TP", []).text([bold(code.to_string())]).text([roman(meaning)]);
    }
    let where_options_are = roman("(1) describes the options that every command accepts.");
    roff.control("SH", ["SEE ALSO"]).text([bold("larder"), where_options_are]);
    roff
}
