// A library for LD_PRELOAD that gives a process the clock in the file $LARDER_TEST_CLOCK. See
// clock.rs, which writes that file.
//
// The kernel times blocking calls by the real clock. Calls with a timeout therefore wait in short
// slices here, until the test's clock has reached their deadline. Rust's locks and channels wait in
// futex(2), and tokio waits in epoll_wait(2).

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define MILLISECOND 1000000LL
#define SECOND (1000 * MILLISECOND)
#define MAX_SLICE (20 * MILLISECOND)

// Mirrors `Setting` in clock.rs.
struct setting {
    int64_t wall_offset_s;
    int64_t real_ns;
    int64_t shown_ns;
    int64_t speed_percent;
};

// The test fills the next slot and then changes `current`, so no reader sees half a setting.
static const struct {
    struct setting slots[256];
    _Atomic uint8_t current;
} *shared;

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

// The constructor of another library may call the functions below first, so they call this too.
__attribute__((constructor)) static void init(void) {
    if (real_syscall != NULL) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");

    const char *path = getenv("LARDER_TEST_CLOCK");
    int file = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    shared = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
}

static struct setting current_setting(void) { return shared->slots[shared->current]; }

static int64_t to_ns(struct timespec time) {
    // Some callers pass the end of time to mean "never".
    if (time.tv_sec > INT32_MAX) time.tv_sec = INT32_MAX;
    return time.tv_sec * SECOND + time.tv_nsec;
}

static struct timespec from_ns(int64_t ns) { return (struct timespec){ns / SECOND, ns % SECOND}; }

static int64_t real_now(void) {
    struct timespec time;
    real_clock_gettime(CLOCK_MONOTONIC, &time);
    return to_ns(time);
}

static int64_t shown_now(void) {
    struct setting setting = current_setting();
    int64_t now = setting.shown_ns + (real_now() - setting.real_ns) * setting.speed_percent / 100;

    // A slower setting becomes visible a moment after it starts, which must not turn the clock back.
    static _Atomic int64_t latest;
    int64_t seen = latest;
    while (seen < now && !atomic_compare_exchange_weak(&latest, &seen, now)) {}
    return seen < now ? now : seen;
}

// Returns how long to block in real time before looking at the clock again.
static int64_t next_slice(int64_t deadline) {
    double remaining = (deadline - shown_now()) * 100.0 / current_setting().speed_percent;
    if (remaining < 0) return 0;
    return remaining < MAX_SLICE ? remaining : MAX_SLICE;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    init();
    int result = real_clock_gettime(clock, time);
    if (result != 0 || shared == NULL) return result;

    if (clock == CLOCK_MONOTONIC) {
        *time = from_ns(shown_now());
    } else if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) {
        time->tv_sec += current_setting().wall_offset_s;
    }
    return 0;
}

int epoll_wait(int epoll, struct epoll_event *events, int capacity, int timeout_ms) {
    init();
    if (shared == NULL || timeout_ms <= 0) {
        return epoll_pwait(epoll, events, capacity, timeout_ms, NULL);
    }

    int64_t deadline = shown_now() + timeout_ms * MILLISECOND;
    for (;;) {
        int slice_ms = (next_slice(deadline) + MILLISECOND - 1) / MILLISECOND;
        int ready = epoll_pwait(epoll, events, capacity, slice_ms, NULL);
        if (ready != 0 || shown_now() >= deadline) return ready;
    }
}

// FUTEX_WAIT takes a duration, and FUTEX_WAIT_BITSET takes a deadline. Source: futex(2).
static long timed_futex_wait(const long args[6], int takes_deadline) {
    int64_t timeout = to_ns(*(const struct timespec *)args[3]);
    int64_t deadline = takes_deadline ? timeout : shown_now() + timeout;
    for (;;) {
        struct timespec slice = from_ns(next_slice(deadline) + (takes_deadline ? real_now() : 0));
        long result = real_syscall(SYS_futex, args[0], args[1], args[2], &slice, args[4], args[5]);
        if (result == 0 || errno != ETIMEDOUT || shown_now() >= deadline) return result;
    }
}

long syscall(long number, ...) {
    init();
    long args[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);

    if (shared != NULL && number == SYS_futex && args[3] != 0) {
        int operation = args[1] & ~FUTEX_PRIVATE_FLAG;
        if (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET) {
            return timed_futex_wait(args, operation == FUTEX_WAIT_BITSET);
        }
    }
    return real_syscall(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
