//! The command line: parses arguments, and prints answers.
//!
//! The documentation of commands and arguments is the text of `larder --help`.
//!
//! - `commands` has a module for each command, with its arguments and implementation; `team` has those about
//!   people, and `drive_copy` those about the copy of a drive.
//! - `context` has what all commands share; `target` and `project_path` find the drive or server that they
//!   use.
//! - `output`, `progress`, `screen`, `prompt` and `failure` write to the terminal, which `escape` protects
//!   from names.
//! - `help` arranges `larder --help`. `systemd` asks about the units of Larder. `interruption` ends a command
//!   at a signal.

pub mod commands;
pub mod context;
pub mod drive_copy;
pub mod escape;
pub mod failure;
pub mod help;
pub mod interruption;
pub mod output;
pub mod progress;
pub mod project_path;
pub mod prompt;
pub mod screen;
pub mod systemd;
pub mod target;
pub mod team;

use crate::config::options::Common;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use commands::completions::{CompletionsArgs, ManArgs};
use commands::conflicts::ConflictsArgs;
use commands::doctor::DoctorArgs;
use commands::events::EventsArgs;
use commands::fetch::FetchArgs;
use commands::free::FreeArgs;
use commands::history::{DeletedArgs, RestoreArgs, VersionsArgs};
use commands::limit::LimitArgs;
use commands::login::LoginArgs;
use commands::logout::LogoutArgs;
use commands::manifest::ManifestArgs;
use commands::mount::MountArgs;
use commands::mount::umount::UmountArgs;
use commands::pause::TransferSelection;
use commands::publish::PublishArgs;
use commands::push::PushArgs;
use commands::rules::{PinArgs, RulesArgs, UnpinArgs};
use commands::status::StatusArgs;
use commands::store::{GcArgs, RebuildArgs, ScrubArgs, StatsArgs};
use commands::sync::SyncArgs;
use commands::unlock::UnlockArgs;
use commands::up::UpArgs;
use commands::why::WhyArgs;
use context::CliContext;
use larder_core::{Error, Result};
use larder_drive::fetch::FetchOrder;
use std::process::ExitCode;
use team::audit::AuditArgs;
use team::copy::CopyArgs;
use team::invite::InviteArgs;
use team::password::PasswordArgs;
use team::project::ProjectArgs;
use team::rooms::{ReceiveArgs, SendArgs};
use team::schedule::ScheduleArgs;
use team::search::SearchArgs;
use team::share::ShareArgs;
use team::token::AccessArgs;
use team::transfers::TransfersArgs;
use team::undo::UndoArgs;
use team::user::UserArgs;

/// A self-hosted network drive with WebDAV access and a Linux mount
#[derive(Parser, Debug)]
#[command(name = "larder", version, about, max_term_width = 100)]
struct Cli {
    /// Options that every command accepts.
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

/// The commands. `help` shows those of a household, and those of `admin` below it.
#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has only one command")]
enum Command {
    #[command(flatten)]
    Household(HouseholdCommand),
    /// Maintain a server, and see details
    #[command(subcommand)]
    Admin(AdminCommand),
}

/// What a household needs.
#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has one command")]
enum HouseholdCommand {
    Up(UpArgs),
    Login(LoginArgs),
    Mount(MountArgs),
    Umount(UmountArgs),
    Status(StatusArgs),
    Doctor(DoctorArgs),
    Copy(CopyArgs),
    Send(SendArgs),
    Receive(ReceiveArgs),
    Sync(SyncArgs),
    Publish(PublishArgs),
    Search(SearchArgs),
    Versions(VersionsArgs),
    Deleted(DeletedArgs),
    Restore(RestoreArgs),
    Undo(UndoArgs),
    Conflicts(ConflictsArgs),
    Pin(PinArgs),
    Unpin(UnpinArgs),
    Free(FreeArgs),
    Fetch(FetchArgs),
    /// Pause fetches and pushes; programs can still read files
    Pause(TransferSelection),
    /// Resume paused fetches and pushes
    Resume(TransferSelection),
    Limit(LimitArgs),
    User(UserArgs),
    Project(ProjectArgs),
    Share(ShareArgs),
    Invite(InviteArgs),
    Access(AccessArgs),
}

/// What is rarely needed.
#[derive(Subcommand, Debug)]
enum AdminCommand {
    Logout(LogoutArgs),
    Password(PasswordArgs),
    Schedule(ScheduleArgs),
    Push(PushArgs),
    /// Cancel fetches; data that has arrived stays
    Cancel(TransferSelection),
    Transfers(TransfersArgs),
    Rules(RulesArgs),
    Why(WhyArgs),
    Manifest(ManifestArgs),
    Events(EventsArgs),
    Unlock(UnlockArgs),
    Audit(AuditArgs),
    Stats(StatsArgs),
    Gc(GcArgs),
    Scrub(ScrubArgs),
    Rebuild(RebuildArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

/// Runs the command line of this process. Returns its exit code.
pub fn run() -> ExitCode {
    let matches = help::arranged(Cli::command()).try_get_matches();
    let Cli { common, command } = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return not_run(&error),
    };
    let as_json = common.json;
    let context = match &command {
        // Works even if the configuration file is wrong.
        Command::Admin(admin) if admin.needs_no_settings() => Ok(CliContext::default()),
        _ => CliContext::load(common),
    };
    match context.and_then(|context| command.run(&context).map_err(|error| context.explain(error))) {
        Ok(code) => code,
        Err(error) => failure::report(&error, as_json),
    }
}

/// Prints the help or the version, or the error in the arguments. Returns the exit code.
fn not_run(outcome: &clap::Error) -> ExitCode {
    if outcome.use_stderr() && std::env::args_os().any(|argument| argument == "--json") {
        let text = outcome.render().to_string();
        let what = match outcome.kind() {
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => "a command is missing",
            // The rest is a summary of the arguments.
            _ => text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: "),
        };
        return failure::report(&Error::invalid(what).advise("`--help` lists the arguments"), true);
    }
    // Fails only if the output is closed.
    let _ = outcome.print();
    ExitCode::from(u8::try_from(outcome.exit_code()).unwrap_or(1))
}

impl Command {
    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            Command::Household(command) => command.run(context),
            Command::Admin(command) => command.run(context),
        }
    }
}

impl HouseholdCommand {
    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            HouseholdCommand::Up(args) => args.run(context),
            HouseholdCommand::Login(args) => args.run(context),
            HouseholdCommand::Mount(args) => args.run(context),
            HouseholdCommand::Umount(args) => args.run(context),
            HouseholdCommand::Status(args) => args.run(context),
            HouseholdCommand::Doctor(args) => args.run(context),
            HouseholdCommand::Copy(args) => args.run(context),
            HouseholdCommand::Send(args) => args.run(context),
            HouseholdCommand::Receive(args) => args.run(context),
            HouseholdCommand::Sync(args) => args.run(context),
            HouseholdCommand::Publish(args) => args.run(context),
            HouseholdCommand::Search(args) => args.run(context),
            HouseholdCommand::Versions(args) => args.run(context),
            HouseholdCommand::Deleted(args) => args.run(context),
            HouseholdCommand::Restore(args) => args.run(context),
            HouseholdCommand::Undo(args) => args.run(context),
            HouseholdCommand::Conflicts(args) => args.run(context),
            HouseholdCommand::Pin(args) => args.run(context),
            HouseholdCommand::Unpin(args) => args.run(context),
            HouseholdCommand::Free(args) => args.run(context),
            HouseholdCommand::Fetch(args) => args.run(context),
            HouseholdCommand::Pause(transfers) => transfers.run(context, FetchOrder::Pause),
            HouseholdCommand::Resume(transfers) => transfers.run(context, FetchOrder::Resume),
            HouseholdCommand::Limit(args) => args.run(context),
            HouseholdCommand::User(args) => args.run(context),
            HouseholdCommand::Project(args) => args.run(context),
            HouseholdCommand::Share(args) => args.run(context),
            HouseholdCommand::Invite(args) => args.run(context),
            HouseholdCommand::Access(args) => args.run(context),
        }
    }
}

impl AdminCommand {
    /// Returns true for a command that also works if the configuration file is wrong.
    fn needs_no_settings(&self) -> bool {
        matches!(self, AdminCommand::Completions(_) | AdminCommand::Man(_))
    }

    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            AdminCommand::Logout(args) => args.run(context),
            AdminCommand::Password(args) => args.run(context),
            AdminCommand::Schedule(args) => args.run(context),
            AdminCommand::Push(args) => args.run(context),
            AdminCommand::Cancel(transfers) => transfers.run(context, FetchOrder::Cancel),
            AdminCommand::Transfers(args) => args.run(context),
            AdminCommand::Rules(args) => args.run(context),
            AdminCommand::Why(args) => args.run(context),
            AdminCommand::Manifest(args) => args.run(context),
            AdminCommand::Events(args) => args.run(context),
            AdminCommand::Unlock(args) => args.run(context),
            AdminCommand::Audit(args) => args.run(context),
            AdminCommand::Stats(args) => args.run(context),
            AdminCommand::Gc(args) => args.run(context),
            AdminCommand::Scrub(args) => args.run(context),
            AdminCommand::Rebuild(args) => args.run(context),
            AdminCommand::Completions(args) => Ok(args.run(Cli::command())),
            AdminCommand::Man(args) => args.run(help::without_repeats(Cli::command())),
        }
    }
}
