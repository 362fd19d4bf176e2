//! Process-wide settings: the umask, the open file limit, and the allocator.

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

/// Sets up the process. Must run before anything else.
pub fn init() {
    // A store's files contain user names and password hashes, and some libraries rely solely on the
    // umask for the permissions of new files.
    umask(Mode::RWXG | Mode::RWXO);
    raise_open_file_limit();
    #[cfg(target_env = "gnu")]
    super::allocator::configure();
}

/// Raises the open file limit to the hard limit. A shell's usual limit of 1024 can be too low,
/// because every connection and every open segment needs a file descriptor.
fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        // If this fails, the server accepts as many connections as the current limit allows.
        let _ = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        );
    }
}
