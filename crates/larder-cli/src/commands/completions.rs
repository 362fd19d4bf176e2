//! `larder admin completions` and `larder admin man`: generate shell completions and man pages.

use crate::{failure, output};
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
    /// Shell to generate the script for
    shell: Shell,
}

impl CompletionsArgs {
    /// Prints the script for the command line that `cli` defines.
    pub fn run(self, mut cli: Command) -> ExitCode {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut cli, "larder", &mut script);
        output::print(&String::from_utf8_lossy(&script));
        ExitCode::SUCCESS
    }
}

/// Write the man pages to a directory
#[derive(Args, Debug)]
pub struct ManArgs {
    /// Output directory, such as /usr/local/share/man/man1; created if necessary
    dir: PathBuf,
}

impl ManArgs {
    /// Writes a page for each command that `cli` defines.
    pub fn run(self, cli: Command) -> Result<ExitCode> {
        // Unlike other files that Larder creates, man pages must be world-readable.
        umask(Mode::WGRP | Mode::WOTH);
        std::fs::create_dir_all(&self.dir)
            .map_err(|e| Error::io(self.dir.display().to_string(), e))?;
        let mut cli = cli.disable_help_subcommand(true);
        cli.build();
        write_pages(&cli, &self.dir)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Writes the man pages for `command` and its subcommands.
fn write_pages(command: &Command, dir: &Path) -> Result<()> {
    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        write_pages(subcommand, dir)?;
    }
    let man = Man::new(command.clone()).source(concat!("larder ", env!("CARGO_PKG_VERSION")));
    let file = dir.join(man.get_filename());
    let mut page = Vec::new();
    man.render(&mut page)
        .and_then(|()| common_sections().to_writer(&mut page))
        .and_then(|()| std::fs::write(&file, page))
        .map_err(|e| Error::io(file.display().to_string(), e))
}

/// Returns the sections that all pages have in common.
fn common_sections() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in failure::EXIT_CODES {
        roff.control("TP", [])
            .text([bold(code.to_string())])
            .text([roman(meaning)]);
    }
    let see_also = roman("(1) describes the options that every command accepts.");
    roff.control("SH", ["SEE ALSO"])
        .text([bold("larder"), see_also]);
    roff
}
