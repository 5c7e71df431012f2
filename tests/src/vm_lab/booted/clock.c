// Preloaded into qemu, this makes the timers of its guest run SLOWDOWN times slower. The guest's wall clock was right at
// the Unix time SINCE.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <pthread.h>
#include <sys/time.h>

#define FIND_REAL(name)        \
    static typeof(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

static long to_nanos(const struct timespec *time) { return time->tv_sec * 1000000000 + time->tv_nsec; }

static struct timespec from_nanos(long nanos) { return (struct timespec){nanos / 1000000000, nanos % 1000000000}; }

int clock_gettime(clockid_t clock, struct timespec *time) {
    FIND_REAL(clock_gettime);
    int result = real(clock, time);
    if (clock == CLOCK_MONOTONIC) *time = from_nanos(to_nanos(time) / SLOWDOWN);
    return result;
}

int gettimeofday(struct timeval *result, void *zone) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    time.tv_sec -= SINCE;
    time = from_nanos(to_nanos(&time) / SLOWDOWN);
    *result = (struct timeval){SINCE + time.tv_sec, time.tv_nsec / 1000};
    return 0;
}

int ppoll(struct pollfd *files, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    FIND_REAL(ppoll);
    struct timespec longer = from_nanos(timeout ? to_nanos(timeout) * SLOWDOWN : 0);
    return real(files, count, timeout ? &longer : 0, mask);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    FIND_REAL(pthread_cond_timedwait);
    int is_monotonic = deadline->tv_sec < SINCE;
    struct timespec later = is_monotonic ? from_nanos(to_nanos(deadline) * SLOWDOWN) : *deadline;
    return real(condition, mutex, &later);
}
