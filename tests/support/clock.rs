//! Gives each machine its own clock, with a small preloaded library that replaces `clock_gettime(2)`.

use super::process;
use super::server::Place;
use std::fs;
use std::path::{Path, PathBuf};

/// Adds the offset in a file, in seconds, to the time of day. It uses the system call, because it replaces
/// the function of the C library.
const LIBRARY: &str = r#"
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
pub struct Machine(PathBuf);

impl Machine {
    /// Gives a place its own clock. This needs `cc`.
    pub fn of(place: Place) -> (Machine, Place) {
        let library = compiled(&place.path("."));
        let file = place.path("clock");
        fs::write(&file, "0").expect("the file is written");
        // Variables of a place live as long as the test program.
        let text = |path: &Path| -> &'static str { Box::leak(path.display().to_string().into_boxed_str()) };
        let place = place.with_variable("LD_PRELOAD", text(&library));
        let place = place.with_variable("LARDER_TEST_CLOCK", text(&file));
        (Machine(file), place)
    }

    /// Sets the clock to this offset from the true time, in seconds.
    pub fn set(&self, offset_s: i64) {
        let new = self.0.with_extension("new");
        fs::write(&new, offset_s.to_string())
            .and_then(|()| fs::rename(&new, &self.0))
            .expect("the clock file was replaced");
    }
}

fn compiled(folder: &Path) -> PathBuf {
    let source = folder.join("clock.c");
    let library = folder.join("clock.so");
    fs::write(&source, LIBRARY).expect("the file is written");
    let files = [&source, &library].map(|path| path.display().to_string());
    process::ok("cc", &["-shared", "-fPIC", "-O1", "-o", &files[1], &files[0]], 60);
    library
}
