// Preloaded into qemu, this gives it the clock that clock.rs keeps in the file OFFSETS.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/time.h>

#define FIND_REAL(name)        \
    static typeof(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

enum { SECOND = 1000000000 };

static struct {
    _Atomic long fast, slow, wall;
} *offsets;

static long to_nanos(const struct timespec *time) { return time->tv_sec * SECOND + time->tv_nsec; }

static struct timespec from_nanos(long nanos) { return (struct timespec){nanos / SECOND, nanos % SECOND}; }

static long least(long one, long other) { return one < other ? one : other; }

static long real_now(void) {
    FIND_REAL(clock_gettime);
    struct timespec time;
    real(CLOCK_MONOTONIC, &time);
    return to_nanos(&time);
}

static long now(void) {
    if (!offsets) offsets = mmap(0, sizeof *offsets, PROT_READ, MAP_SHARED, open(OFFSETS, O_RDONLY), 0);
    long slow = offsets->slow, fast = offsets->fast, real = real_now();
    return least(real + fast, real / SLOWDOWN + slow);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    FIND_REAL(clock_gettime);
    if (clock != CLOCK_MONOTONIC) return real(clock, time);
    *time = from_nanos(now());
    return 0;
}

int gettimeofday(struct timeval *result, void *zone) {
    long monotonic = now();
    struct timespec time = from_nanos(monotonic + offsets->wall);
    *result = (struct timeval){time.tv_sec, time.tv_nsec / 1000};
    return 0;
}

// qemu waits again if it wakes too early. It is late by less than a STEP if the clock speeds up meanwhile.
int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    FIND_REAL(ppoll);
    if (!timeout || timeout->tv_sec || !timeout->tv_nsec) return real(files, count, timeout, mask);
    long span = timeout->tv_nsec, end = now() + span, if_slow = (end - offsets->slow) * SLOWDOWN - real_now();
    struct timespec longer = from_nanos(if_slow > span ? least(if_slow, span + STEP) : span);
    return real(files, count, &longer, mask);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    FIND_REAL(pthread_cond_timedwait);
    struct timespec later = from_nanos(to_nanos(deadline) - now() + real_now());
    return real(condition, mutex, &later);
}
