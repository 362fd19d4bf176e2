//! Gives each machine its own clock, with a small preloaded library that replaces
//! `clock_gettime(2)`.

use super::process;
use super::server::TestEnv;
use std::fs;
use std::path::{Path, PathBuf};

/// C source of a `clock_gettime` that adds an offset in seconds, read from a file, to the wall
/// clock. It makes the raw system call because it replaces the libc function.
const LIBRARY_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int done = syscall(SYS_clock_gettime, clock, time);
    const char *path = getenv("LARDER_TEST_CLOCK");
    if (done != 0 || path == NULL || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE)) return done;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    char text[32] = {0};
    if (file < 0) return done;
    if (read(file, text, sizeof text - 1) > 0) time->tv_sec += atoll(text);
    close(file);
    return done;
}
"#;

/// The clock of one machine.
pub struct MachineClock(PathBuf);

impl MachineClock {
    /// Gives `env` its own clock. Requires `cc`.
    pub fn install(env: TestEnv) -> (MachineClock, TestEnv) {
        let library = compile_library(&env.path("."));
        let file = env.path("clock");
        fs::write(&file, "0").expect("the file is written");
        // `TestEnv::with_env_var` needs `'static` strings, so leak them.
        let leak = |path: &Path| -> &'static str {
            Box::leak(path.display().to_string().into_boxed_str())
        };
        let env = env.with_env_var("LD_PRELOAD", leak(&library));
        let env = env.with_env_var("LARDER_TEST_CLOCK", leak(&file));
        (MachineClock(file), env)
    }

    /// Sets the clock to this offset from the true time, in seconds.
    pub fn set(&self, offset_s: i64) {
        let temp_path = self.0.with_extension("new");
        fs::write(&temp_path, offset_s.to_string())
            .and_then(|()| fs::rename(&temp_path, &self.0))
            .expect("the clock file was replaced");
    }
}

fn compile_library(folder: &Path) -> PathBuf {
    let source = folder.join("clock.c");
    let library = folder.join("clock.so");
    fs::write(&source, LIBRARY_SOURCE).expect("the file is written");
    let files = [&source, &library].map(|path| path.display().to_string());
    process::ok(
        "cc",
        &["-shared", "-fPIC", "-O1", "-o", &files[1], &files[0]],
        60,
    );
    library
}
