//! The `larder` command line: parses arguments, sends requests and prints the responses.
//!
//! Start reading at [`main`]. Note that doc comments on the clap types are the text of
//! `larder --help`.
//!
//! - `commands` has one module per command, with its arguments and implementation. `api` has the
//!   commands that use a server's REST API, and `backup` has `larder backup`.
//! - `context` holds the state that all commands share. `location` parses path arguments, and
//!   `target` and `project_path` find their drive or server. `device_process` starts a device's
//!   process.
//! - `output`, `progress`, `screen`, `prompt` and `failure` write to the terminal, and `escape`
//!   sanitizes untrusted text for them.
//! - `purge` frees the space of removed data, and `command_prefix` begins a suggested command.
//! - `help` and `examples` lay out `larder --help`.
//! - `systemd` queries and controls Larder's units, and `interruption` stops a command on a signal.

mod api;
mod backup;
mod command_prefix;
mod commands;
mod context;
mod device_process;
mod escape;
mod examples;
mod failure;
mod help;
mod interruption;
mod location;
mod named_path;
mod output;
mod progress;
mod project_path;
mod prompt;
mod purge;
#[cfg(test)]
mod reference;
mod screen;
mod suggestions;
mod sync_state;
mod systemd;
mod target;
mod transfer_text;
mod version_times;

use api::audit::AuditArgs;
use api::copy::CopyArgs;
use api::project::ProjectArgs;
use api::rooms::{ReceiveArgs, SendArgs};
use api::search::SearchArgs;
use api::share::ShareArgs;
use api::token::AccessArgs;
use api::transfers::TransfersArgs;
use api::undo::UndoArgs;
use api::url::UrlArgs;
use api::user::UserArgs;
use backup::BackupCommand;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use commands::block::BlockCommand;
use commands::completions::{CompletionsArgs, ManArgs};
use commands::conflicts::ConflictsArgs;
use commands::desktop::DesktopArgs;
use commands::dismiss::DismissArgs;
use commands::doctor::DoctorArgs;
use commands::emblems::EmblemsArgs;
use commands::events::EventsArgs;
use commands::export::ExportArgs;
use commands::fetch::FetchArgs;
use commands::folders::FoldersArgs;
use commands::forget::ForgetArgs;
use commands::free::FreeArgs;
use commands::history::{DeletedArgs, RestoreArgs, VersionsArgs};
use commands::limit::LimitArgs;
use commands::login::LoginArgs;
use commands::logout::LogoutArgs;
use commands::manifest::ManifestArgs;
use commands::mount::MountArgs;
use commands::mount::umount::UmountArgs;
use commands::notify::NotifyArgs;
use commands::pause::TransferSelection;
use commands::pin::PinArgs;
use commands::publish::PublishArgs;
use commands::push::PushArgs;
use commands::rules::{ExcludeArgs, IncludeArgs, RulesArgs, UnpinArgs};
use commands::schedule::ScheduleArgs;
use commands::status::StatusArgs;
use commands::stop::StopArgs;
use commands::store::{GcArgs, RebuildArgs, ScrubArgs, StatsArgs};
use commands::sync::SyncArgs;
use commands::system_event::SystemEventArgs;
use commands::transfers::DeviceTransfersArgs;
use commands::unlock::UnlockArgs;
use commands::up::{UpArgs, check_service_options};
use commands::why::WhyArgs;
use context::CliContext;
use larder_core::{Error, Result};
use larder_daemon::config::options::GlobalOptions;
use larder_drive::fetch::FetchCommand;
use std::process::ExitCode;

/// A self-hosted network drive with WebDAV access and a Linux mount
#[derive(Parser, Debug)]
#[command(name = "larder", version, max_term_width = 100)]
struct Cli {
    /// Options that every command accepts.
    #[command(flatten)]
    common: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

/// All commands. `help` lists the everyday commands, with the `admin` commands below them.
#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has only one command")]
enum Command {
    #[command(flatten)]
    Everyday(EverydayCommand),
    /// Maintenance and diagnostic commands
    #[command(subcommand)]
    Admin(AdminCommand),
}

/// Everyday commands.
#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has one command")]
enum EverydayCommand {
    Up(UpArgs),
    Stop(StopArgs),
    Login(LoginArgs),
    Logout(LogoutArgs),
    Mount(MountArgs),
    Umount(UmountArgs),
    Status(StatusArgs),
    Doctor(DoctorArgs),
    Copy(CopyArgs),
    Send(SendArgs),
    Receive(ReceiveArgs),
    Sync(SyncArgs),
    Publish(PublishArgs),
    Folders(FoldersArgs),
    Search(SearchArgs),
    Versions(VersionsArgs),
    Deleted(DeletedArgs),
    Restore(RestoreArgs),
    Undo(UndoArgs),
    Conflicts(ConflictsArgs),
    Pin(PinArgs),
    Unpin(UnpinArgs),
    Exclude(ExcludeArgs),
    Include(IncludeArgs),
    Rules(RulesArgs),
    Free(FreeArgs),
    Fetch(FetchArgs),
    Push(PushArgs),
    Transfers(DeviceTransfersArgs),
    /// Pause transfers; applications that are downloading a file wait
    Pause(TransferSelection),
    /// Resume paused transfers
    Resume(TransferSelection),
    Limit(LimitArgs),
    /// Keep programs from downloading files
    #[command(subcommand)]
    Block(BlockCommand),
    User(UserArgs),
    Project(ProjectArgs),
    Share(ShareArgs),
    Access(AccessArgs),
    /// Manage the backup of the drive
    #[command(subcommand)]
    Backup(BackupCommand),
    Export(ExportArgs),
}

/// Commands that are rarely needed.
#[derive(Subcommand, Debug)]
enum AdminCommand {
    Schedule(ScheduleArgs),
    /// Cancel fetches and copies, keeping what has already arrived
    Cancel(TransferSelection),
    Transfers(TransfersArgs),
    Why(WhyArgs),
    Forget(ForgetArgs),
    Manifest(ManifestArgs),
    Events(EventsArgs),
    Desktop(DesktopArgs),
    Emblems(EmblemsArgs),
    SystemEvent(SystemEventArgs),
    Url(UrlArgs),
    Unlock(UnlockArgs),
    Audit(AuditArgs),
    Notify(NotifyArgs),
    Dismiss(DismissArgs),
    Stats(StatsArgs),
    Gc(GcArgs),
    Scrub(ScrubArgs),
    Rebuild(RebuildArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

/// Runs the command given on the command line, and returns its exit status.
pub fn main() -> ExitCode {
    // A mount re-executes this binary as its supervisor.
    if let Some(code) = larder_fuse::supervise(larder_system::random::jitter) {
        return code;
    }
    // A server re-executes this binary to decode each image.
    if let Some(code) = larder_thumbnails::decoder() {
        return code;
    }
    larder_daemon::process::init();
    run()
}

/// Parses and runs the command line, and returns the exit code.
fn run() -> ExitCode {
    let mut definition = Cli::command();
    let mut matches = definition.try_get_matches_from_mut(std::env::args_os());
    // Laying out the help of all commands takes longer than many commands do, so it is left until
    // there is a help page or an error to print.
    if matches.is_err() {
        matches = help::apply_layout(Cli::command()).try_get_matches_from(std::env::args_os());
    }

    let (Cli { common, command }, matches) =
        match matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
            Ok(parsed) => parsed,
            Err(error) => return report_parse_outcome(error),
        };
    let as_json = common.json;
    let context = match &command {
        // These commands must work even if the configuration file is invalid.
        Command::Admin(admin) if admin.ignores_config() => Ok(CliContext::default()),
        _ => check_service_options(&definition, &matches).and_then(|()| CliContext::load(common)),
    };
    let context = match context {
        Ok(context) => context,
        Err(error) => return failure::report(&error, as_json),
    };

    if command.migrates() {
        migrate_user_state(&context);
    }
    match command.run(&context) {
        Ok(code) => code,
        Err(error) => failure::report(&context.explain(error), as_json),
    }
}

/// Converts what earlier releases have stored for this user's devices. A failure is only a warning
/// here, because the command may not need that state.
fn migrate_user_state(context: &CliContext) {
    let data = context.store().ok().map(|store| store.data);
    let sync_state = sync_state::state_directory(context);
    for error in larder_device::migrate::user_state(data.as_deref(), sync_state.as_deref()) {
        tracing::warn!(%error, hint = error.hint(), "cannot upgrade stored data");
    }
}

/// Prints the help, the version or a usage error, and returns the exit code.
fn report_parse_outcome(outcome: clap::Error) -> ExitCode {
    let arguments: Vec<String> = std::env::args_os()
        .skip(1)
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect();
    let outcome = suggestions::with_tip(outcome, Cli::command(), &arguments);

    let is_usage_error = outcome.use_stderr();
    let as_json = arguments.iter().any(|argument| argument == "--json");
    if is_usage_error && as_json {
        let text = outcome.render().to_string();
        let message = match outcome.kind() {
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => "no command given",
            // Keep only the first paragraph. The rest is the usage summary.
            _ => text
                .split("\n\n")
                .next()
                .unwrap_or_default()
                .trim_start_matches("error: "),
        };
        return failure::report(
            &Error::invalid(message).with_hint("see `--help` for usage"),
            as_json,
        );
    }
    // Fails only if the output is closed.
    let _ = outcome.print();
    ExitCode::from(u8::try_from(outcome.exit_code()).unwrap_or(1))
}

impl Command {
    /// Returns false for the commands that must leave the data of earlier releases as it is.
    fn migrates(&self) -> bool {
        match self {
            Command::Everyday(command) => !matches!(command, EverydayCommand::Export(_)),
            Command::Admin(command) => !command.ignores_config(),
        }
    }

    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            Command::Everyday(command) => command.run(context),
            Command::Admin(command) => command.run(context),
        }
    }
}

impl EverydayCommand {
    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            EverydayCommand::Up(args) => args.run(context),
            EverydayCommand::Stop(args) => args.run(context),
            EverydayCommand::Export(args) => args.run(context),
            EverydayCommand::Login(args) => args.run(context),
            EverydayCommand::Logout(args) => args.run(context),
            EverydayCommand::Mount(args) => args.run(context),
            EverydayCommand::Umount(args) => args.run(context),
            EverydayCommand::Status(args) => args.run(context),
            EverydayCommand::Doctor(args) => args.run(context),
            EverydayCommand::Copy(args) => args.run(context),
            EverydayCommand::Send(args) => args.run(context),
            EverydayCommand::Receive(args) => args.run(context),
            EverydayCommand::Sync(args) => args.run(context),
            EverydayCommand::Publish(args) => args.run(context),
            EverydayCommand::Folders(args) => args.run(context),
            EverydayCommand::Search(args) => args.run(context),
            EverydayCommand::Versions(args) => args.run(context),
            EverydayCommand::Deleted(args) => args.run(context),
            EverydayCommand::Restore(args) => args.run(context),
            EverydayCommand::Undo(args) => args.run(context),
            EverydayCommand::Conflicts(args) => args.run(context),
            EverydayCommand::Pin(args) => args.run(context),
            EverydayCommand::Unpin(args) => args.run(context),
            EverydayCommand::Exclude(args) => args.run(context),
            EverydayCommand::Include(args) => args.run(context),
            EverydayCommand::Rules(args) => args.run(context),
            EverydayCommand::Free(args) => args.run(context),
            EverydayCommand::Fetch(args) => args.run(context),
            EverydayCommand::Push(args) => args.run(context),
            EverydayCommand::Transfers(args) => args.run(context),
            EverydayCommand::Pause(transfers) => transfers.run(context, FetchCommand::Pause),
            EverydayCommand::Resume(transfers) => transfers.run(context, FetchCommand::Resume),
            EverydayCommand::Limit(args) => args.run(context),
            EverydayCommand::Block(command) => command.run(context),
            EverydayCommand::User(args) => args.run(context),
            EverydayCommand::Project(args) => args.run(context),
            EverydayCommand::Share(args) => args.run(context),
            EverydayCommand::Access(args) => args.run(context),
            EverydayCommand::Backup(command) => command.run(context),
        }
    }
}

impl AdminCommand {
    /// Returns true for commands that do not need the configuration file.
    fn ignores_config(&self) -> bool {
        matches!(self, AdminCommand::Completions(_) | AdminCommand::Man(_))
    }

    fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self {
            AdminCommand::Schedule(args) => args.run(context),
            AdminCommand::Cancel(transfers) => transfers.run(context, FetchCommand::Cancel),
            AdminCommand::Transfers(args) => args.run(context),
            AdminCommand::Forget(args) => args.run(context),
            AdminCommand::Why(args) => args.run(context),
            AdminCommand::Manifest(args) => args.run(context),
            AdminCommand::Events(args) => args.run(context),
            AdminCommand::Desktop(args) => args.run(context),
            AdminCommand::Emblems(args) => args.run(context),
            AdminCommand::SystemEvent(args) => args.run(context),
            AdminCommand::Url(args) => args.run(context),
            AdminCommand::Unlock(args) => args.run(context),
            AdminCommand::Audit(args) => args.run(context),
            AdminCommand::Notify(args) => args.run(context),
            AdminCommand::Dismiss(args) => args.run(context),
            AdminCommand::Stats(args) => args.run(context),
            AdminCommand::Gc(args) => args.run(context),
            AdminCommand::Scrub(args) => args.run(context),
            AdminCommand::Rebuild(args) => args.run(context),
            AdminCommand::Completions(args) => Ok(args.run(Cli::command())),
            AdminCommand::Man(args) => args.run(help::hide_global_options(Cli::command())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, String> {
        Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())
    }

    #[test]
    fn everyday_commands_are_not_under_admin() {
        for command in ["logout https://host", "stop", "block list", "rules", "push"] {
            assert!(parse(&format!("larder {command}")).is_ok(), "{command}");
            assert!(
                parse(&format!("larder admin {command}")).is_err(),
                "{command}"
            );
        }
    }

    #[test]
    fn send_and_receive_take_no_authenticator_code() {
        for command in ["send a", "receive a"] {
            assert!(
                parse(&format!("larder {command} --server https://host")).is_ok(),
                "{command}"
            );
            assert!(
                parse(&format!("larder {command} --code 123456")).is_err(),
                "{command}"
            );
        }
    }
}
