//! Settings of the whole process: the umask, the number of open files, and the allocator.

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};

/// Sets up the process. Must run before anything else.
pub fn begin() {
    // The files of a store contain users' names and password hashes, and some libraries create files with the
    // umask alone.
    umask(Mode::RWXG | Mode::RWXO);
    raise_open_files();
    #[cfg(target_env = "gnu")]
    super::allocator::configure();
}

/// Raises the limit on open files to its maximum. The usual limit of a shell, 1024, is less than connections
/// and segments may need.
fn raise_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        // If this fails, the server accepts as many connections as the present limit allows.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}
