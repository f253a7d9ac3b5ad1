/* A library for LD_PRELOAD that makes the clocks of a process run fast, and shortens its waits alike.
 *
 * SPEED is the factor. ORIGIN is the Unix time, in nanoseconds, at which the time of day is true. All
 * processes with the same two values agree on the time of day. Both are given to the compiler. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <poll.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>

#define SECOND 1000000000LL
/* A later time counts as this one, which still fits into 64 bits of nanoseconds. */
#define LAST_SECOND 9000000000LL

static int (*true_clock)(clockid_t, struct timespec *);
static long (*true_syscall)(long, ...);
/* The monotonic time at which the process began. */
static int64_t start;

static int64_t nanos(const struct timespec *time) {
    return (time->tv_sec < LAST_SECOND ? time->tv_sec : LAST_SECOND) * SECOND + time->tv_nsec;
}

static struct timespec timespec_of(int64_t time) {
    if (time < 0) time = 0;
    return (struct timespec){time / SECOND, time % SECOND};
}

/* An allocator may ask for the time before constructors run, so each function calls this too. */
__attribute__((constructor)) static void prepare(void) {
    if (true_clock) return;
    true_syscall = dlsym(RTLD_NEXT, "syscall");
    true_clock = dlsym(RTLD_NEXT, "clock_gettime");
    struct timespec now;
    true_clock(CLOCK_MONOTONIC, &now);
    start = nanos(&now);
}

static int64_t origin_of(clockid_t clock) { return clock == CLOCK_REALTIME ? ORIGIN : start; }

/* Returns the true time of a deadline on a fast clock, or the true length of a wait. */
static struct timespec shortened(const struct timespec *time, int is_deadline, clockid_t clock) {
    int64_t origin = is_deadline ? origin_of(clock) : 0;
    return timespec_of(origin + (nanos(time) - origin) / SPEED);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    prepare();
    int result = true_clock(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC)) {
        int64_t origin = origin_of(clock);
        *time = timespec_of(origin + (nanos(time) - origin) * SPEED);
    }
    return result;
}

/* Rust's standard library and parking_lot wait on futexes through this function. */
long syscall(long number, ...) {
    prepare();
    long words[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) words[at] = va_arg(list, long);
    va_end(list);
    struct timespec limit;
    int command = words[1] & FUTEX_CMD_MASK;
    if (number == SYS_futex && words[3] && (command == FUTEX_WAIT || command == FUTEX_WAIT_BITSET)) {
        clockid_t clock = words[1] & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC;
        limit = shortened((struct timespec *)words[3], command == FUTEX_WAIT_BITSET, clock);
        words[3] = (long)&limit;
    }
    return true_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}

/* A millisecond is too coarse for the shortened wait, so ppoll does the waiting. */
int epoll_wait(int epoll, struct epoll_event *events, int most, int millis) {
    int count = epoll_pwait(epoll, events, most, millis < 0 ? -1 : 0, NULL);
    if (count != 0 || millis <= 0) return count;
    struct timespec limit = timespec_of(millis * 1000000LL / SPEED);
    struct pollfd file = {.fd = epoll, .events = POLLIN};
    count = ppoll(&file, 1, &limit, NULL);
    return count > 0 ? epoll_pwait(epoll, events, most, 0, NULL) : count;
}

/* After a signal, `left` stays the whole time. So a caller may sleep too long, but never too short. */
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    prepare();
    struct timespec limit = shortened(time, flags & TIMER_ABSTIME, clock);
    if (left) *left = *time;
    return true_syscall(SYS_clock_nanosleep, clock, flags, &limit, NULL) == 0 ? 0 : errno;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return clock_nanosleep(CLOCK_MONOTONIC, 0, time, left) == 0 ? 0 : -1;
}
