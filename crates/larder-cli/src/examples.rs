//! The examples at the end of each `--help` page. The tests in `help` parse all of them.

/// Maximum number of examples per page. A command with subcommands shows the first examples of its
/// subcommands.
const MAX_PER_PAGE: usize = 3;

/// What each example does, and its command line.
const EXAMPLES: &[(&str, &str)] = &[
    ("Serve a drive and mount it at ~/Larder", "larder up"),
    (
        "Serve other machines, in the background",
        "larder up --listen 0.0.0.0 --daemon",
    ),
    (
        "Keep an encrypted backup on a second disk",
        "larder up --backup /mnt/usb/larder",
    ),
    (
        "Keep an encrypted backup in a bucket",
        "larder up --backup s3://family/larder",
    ),
    ("Stop the server of the default drive", "larder stop"),
    (
        "Stop the server of another drive",
        "larder stop --data /srv/larder",
    ),
    ("Log in as anna", "larder login drive.lan --user anna"),
    (
        "Log out and remove this device from the server",
        "larder logout https://drive.lan:4918",
    ),
    (
        "Mount all your projects at ~/Larder",
        "larder mount drive.lan",
    ),
    (
        "Mount one project read-only",
        "larder mount https://drive.lan:4918/photos ~/Photos -o ro",
    ),
    (
        "Upload all changes, then unmount",
        "larder umount ~/Larder --wait",
    ),
    ("Watch the status of all mounts", "larder status --watch"),
    (
        "Show whether a file is on this device",
        "larder status ~/Larder/home/trip.mkv",
    ),
    ("Find out why mounting fails", "larder doctor"),
    (
        "Upload a file to a folder of the photos project",
        "larder copy trip.mkv photos/2026",
    ),
    (
        "Move a folder into the drive",
        "larder copy --move /srv/photos home",
    ),
    ("Download a folder", "larder copy photos/2026 ~/Pictures"),
    (
        "Print a code and a link, and wait for the receiver",
        "larder send trip.mkv",
    ),
    (
        "Receive files into ~/Downloads",
        "larder receive CODE ~/Downloads",
    ),
    (
        "Preview a sync",
        "larder sync ~/Documents home/docs --dry-run",
    ),
    (
        "Keep a folder in sync",
        "larder sync ~/Documents home/docs --keep",
    ),
    ("Show the state of each folder", "larder folders list"),
    (
        "Approve a folder that was added in the web app",
        "larder folders approve ID",
    ),
    ("Stop syncing a folder", "larder folders remove ~/Documents"),
    (
        "Run the folders after a reboot, from cron",
        "larder folders start",
    ),
    (
        "Make a large folder available to the team project",
        "larder publish /mnt/footage team/footage",
    ),
    (
        "Find invoices in the office project",
        "larder search invoice office",
    ),
    (
        "List the versions of a file",
        "larder versions ~/Larder/home/plan.odt",
    ),
    (
        "List the files that were deleted from a folder",
        "larder deleted ~/Larder/home/Documents",
    ),
    (
        "Bring back a deleted file",
        "larder restore ~/Larder/home/plan.odt",
    ),
    (
        "Restore version 3 next to the current file",
        "larder restore home/plan.odt --version 3 --to home/plan-old.odt",
    ),
    (
        "Take back what ben did in the last two hours",
        "larder undo photos --by ben --since 2h",
    ),
    ("List all conflicts", "larder conflicts"),
    (
        "Keep the local version of a file",
        "larder conflicts ~/Larder/home/plan.odt --keep copy",
    ),
    (
        "Keep a folder available offline",
        "larder pin ~/Larder/home/Documents",
    ),
    (
        "Wait until everything that is pinned is on this device",
        "larder pin --wait",
    ),
    (
        "Let the folder be evicted from the cache again",
        "larder unpin ~/Larder/home/Documents",
    ),
    (
        "Hide a folder on this device",
        "larder exclude ~/Larder/home/Videos",
    ),
    (
        "Show the folder again",
        "larder include ~/Larder/home/Videos",
    ),
    (
        "List the rules of one mounted project",
        "larder rules list --in ~/Larder/home",
    ),
    (
        "Hide all disk images on this device",
        "larder rules add exclude \"*.iso\"",
    ),
    ("Remove the second rule", "larder rules remove 2"),
    ("Load the rules from a file", "larder rules set rules.txt"),
    (
        "Remove the local copies of videos",
        "larder free ~/Larder/home/Videos",
    ),
    (
        "Download a folder before other queued fetches",
        "larder fetch ~/Larder/photos/2026 --priority 10",
    ),
    (
        "Wait until the server has all changes",
        "larder push --wait",
    ),
    (
        "Watch all uploads and downloads",
        "larder transfers --watch",
    ),
    ("Pause all transfers", "larder pause"),
    ("Pause one file", "larder pause ~/Larder/home/film.mkv"),
    ("Resume all transfers", "larder resume"),
    (
        "Limit downloads during office hours",
        "larder limit --down 2MiB/s --window \"mon-fri 08:00-18:00\"",
    ),
    ("Save data on a mobile connection", "larder limit --metered"),
    (
        "Keep a backup program from downloading",
        "larder block add restic",
    ),
    ("List the blocked programs", "larder block list"),
    (
        "Let the program download again",
        "larder block remove restic",
    ),
    (
        "Add a user and print a generated password",
        "larder user add anna",
    ),
    (
        "List the users of a remote server",
        "larder user list --server https://drive.lan:4918",
    ),
    (
        "Set a storage quota",
        "larder user change anna --quota 50GiB",
    ),
    (
        "Generate a new password for anna",
        "larder user password anna",
    ),
    ("Remove the account of anna", "larder user remove anna"),
    (
        "Change your password and log out all your devices",
        "larder user password --revoke-devices",
    ),
    (
        "Create a project that anna owns",
        "larder project add photos --owner anna",
    ),
    (
        "List projects with their size and quota",
        "larder project list",
    ),
    (
        "Rename a project",
        "larder project change photos --name pictures",
    ),
    (
        "Offer a project to ben",
        "larder project transfer photos ben",
    ),
    ("Remove a project", "larder project remove photos"),
    (
        "Bring back a deleted project",
        "larder project restore photos",
    ),
    (
        "Free the space of a deleted project now",
        "larder project purge photos",
    ),
    (
        "Give ben read-only access",
        "larder project member add photos ben --role viewer",
    ),
    (
        "Show who has access to a project",
        "larder project member list photos",
    ),
    (
        "Let ben change files",
        "larder project member change photos ben --role editor",
    ),
    (
        "Revoke ben's access",
        "larder project member remove photos ben",
    ),
    (
        "Share a folder for a week, with a password",
        "larder share add photos/2026 --expires 7d --password",
    ),
    (
        "Collect files from other people",
        "larder share add photos/inbox --upload",
    ),
    (
        "List the links of the photos project",
        "larder share list photos",
    ),
    (
        "Remove a link by its ID",
        "larder share remove photos 5d20b9c4e8f71a36",
    ),
    (
        "Invite up to five viewers",
        "larder project invite add photos --role viewer --uses 5",
    ),
    (
        "List the invitations to the photos project",
        "larder project invite list photos",
    ),
    (
        "Remove an invitation by its ID",
        "larder project invite remove photos 5d20b9c4e8f71a36",
    ),
    ("Join a project", "larder project invite accept LINK"),
    (
        "Create a read-only password for rclone",
        "larder access add rclone --scope read --expires 90d",
    ),
    (
        "List anna's devices and app passwords",
        "larder access list --user anna",
    ),
    (
        "Rename a device",
        "larder access rename 5d20b9c4e8f71a36 \"Work laptop\"",
    ),
    (
        "Revoke a lost device",
        "larder access remove 5d20b9c4e8f71a36",
    ),
    (
        "Check that the backup is up to date",
        "larder backup status",
    ),
    (
        "Upload pending changes before maintenance",
        "larder backup run",
    ),
    ("Check every object in the bucket", "larder backup verify"),
    (
        "Check that the drive can be restored",
        "larder backup drill",
    ),
    (
        "Free as much disk space as possible",
        "larder backup offload",
    ),
    ("Delete expired restore points now", "larder backup prune"),
    (
        "Update the copy on a second disk",
        "larder backup copy /mnt/usb2/larder",
    ),
    (
        "Move the backup to a larger disk",
        "larder backup restart /mnt/large/larder",
    ),
    (
        "Resume backing up after a trial restore on another machine",
        "larder backup reclaim",
    ),
    (
        "Stop backing up, without a confirmation prompt",
        "larder backup stop --yes",
    ),
    (
        "Get the files out of a snapshot",
        "larder export /tank/larder/.zfs/snapshot/monday ~/rescued",
    ),
    ("Show how much is stored", "larder admin stats"),
    (
        "Verify the data without saturating the disk",
        "larder admin scrub --rate 50MiB/s",
    ),
    (
        "Show what anna did in the last week",
        "larder admin audit --user anna --since 7d",
    ),
    (
        "Sync a folder every night",
        "larder admin schedule add ~/Documents home/docs --at 03:00",
    ),
    (
        "Test the backup every week",
        "larder admin schedule add --task drill --every sunday",
    ),
    (
        "List the server's maintenance tasks",
        "larder admin schedule list --of-server",
    ),
    (
        "Run a schedule without waiting for its time",
        "larder admin schedule run ID",
    ),
    ("Suspend a schedule", "larder admin schedule disable ID"),
    ("Reactivate a schedule", "larder admin schedule enable ID"),
    ("Delete a schedule", "larder admin schedule remove ID"),
    (
        "Cancel the fetches of a folder",
        "larder admin cancel ~/Larder/photos/2026",
    ),
    (
        "Watch the downloads from a project",
        "larder admin transfers photos --watch",
    ),
    (
        "Remove a project that the server no longer has",
        "larder admin forget ~/Larder/Trip",
    ),
    (
        "Find out why a folder is hidden",
        "larder admin why ~/Larder/home/Videos",
    ),
    (
        "List local files as JSON",
        "larder admin manifest ~/Larder/home --json",
    ),
    (
        "Follow the changes in a folder",
        "larder admin events ~/Larder/home/Documents",
    ),
    (
        "Check which packages the desktop lacks",
        "larder admin desktop install",
    ),
    (
        "Turn off the desktop integration",
        "larder admin desktop remove",
    ),
    (
        "Show notifications in a desktop without autostart",
        "larder admin desktop run agent",
    ),
    (
        "List the drives that the launcher shows",
        "larder admin desktop drives",
    ),
    (
        "Follow the folders that are given on standard input",
        "larder admin emblems",
    ),
    (
        "Reconnect from a hook of the network manager",
        "larder admin system-event network-changed",
    ),
    (
        "Find a file in the web app",
        "larder admin url ~/Larder/home/plan.odt",
    ),
    (
        "See who can read a photo",
        "larder share readers photos/2026/beach.jpg",
    ),
    ("Copy a link again", "larder share show photos/2026"),
    (
        "Release a lock that a crashed editor left behind",
        "larder admin unlock ~/Larder/home/plan.odt",
    ),
    ("Check that notifications reach you", "larder admin notify"),
    (
        "Accept that this drive has no backup",
        "larder admin dismiss no_backup",
    ),
    ("Reclaim disk space now", "larder admin gc"),
    ("Recover from a damaged index", "larder admin rebuild"),
    (
        "Enable completion in fish",
        "larder admin completions fish > ~/.config/fish/completions/larder.fish",
    ),
    (
        "Install the man pages for your user",
        "larder admin man ~/.local/share/man/man1",
    ),
];

/// Returns the purpose and command line of the first examples for `command`, such as
/// `larder user add`.
pub fn for_command(command: &str) -> Vec<(&'static str, &'static str)> {
    let mut examples = Vec::new();
    for &(purpose, line) in EXAMPLES {
        let is_match = line
            .strip_prefix(command)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
        if is_match && examples.len() < MAX_PER_PAGE {
            examples.push((purpose, line));
        }
    }
    examples
}

/// Returns the examples section of the help page for `command`.
pub fn section(command: &str, header: &clap::builder::styling::Style) -> String {
    let mut shown = Vec::new();
    for (purpose, line) in for_command(command) {
        shown.push(format!("  # {purpose}\n  {line}"));
    }
    format!("{header}Examples:{header:#}\n{}", shown.join("\n\n"))
}
