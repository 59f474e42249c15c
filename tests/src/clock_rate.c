/* Preloaded into a process: lets its monotonic clocks and its wall clock run at other rates. The
 * file named by HOLDFAST_CLOCK_RATE holds a `struct clock` for each; clock_rate.rs writes it.
 *
 * The server reads CLOCK_BOOTTIME from the vDSO without the C library, so this replaces the function
 * in the process's own copy of the vDSO. If it cannot, the process ends with a message. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifndef __x86_64__
#error "clocks at other rates need x86-64"
#endif

#define SECOND_NS 1000000000LL

/* At `at_ns` of the machine's monotonic clock, the clock is `ahead_ns` ahead and changes its rate. */
struct change {
    int64_t at_ns, ahead_ns, before_ppm, after_ppm;
};

/* The writer fills the change that is not current, and then switches. */
struct clock {
    int64_t current;
    struct change changes[2];
};

enum { MONOTONIC, WALL, CLOCKS };

static const volatile struct clock *clocks;

static long system_call(long number, const long args[6]) {
    static long (*next)(long, ...);
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    return next(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

static int machine_time(clockid_t id, struct timespec *now) {
    return system_call(SYS_clock_gettime, (long[6]){id, (long)now});
}

static int64_t ahead_ns(int clock, const struct timespec *monotonic) {
    struct change change = clocks[clock].changes[clocks[clock].current & 1];
    int64_t since_ns = monotonic->tv_sec * SECOND_NS + monotonic->tv_nsec - change.at_ns;
    return change.ahead_ns + since_ns / 1000 * (since_ns < 0 ? change.before_ppm : change.after_ppm) / 1000;
}

static void add(struct timespec *time, int64_t ns) {
    ns += time->tv_nsec;
    time->tv_sec += ns / SECOND_NS - (ns % SECOND_NS < 0);
    time->tv_nsec = (ns % SECOND_NS + SECOND_NS) % SECOND_NS;
}

static int own_time(clockid_t id, struct timespec *now) {
    int is_wall = id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE;
    if (machine_time(id, now) != 0) return -1;
    if (is_wall || id == CLOCK_MONOTONIC || id == CLOCK_MONOTONIC_COARSE || id == CLOCK_BOOTTIME) {
        struct timespec monotonic = *now;
        if (id != CLOCK_MONOTONIC) machine_time(CLOCK_MONOTONIC, &monotonic);
        add(now, ahead_ns(is_wall ? WALL : MONOTONIC, &monotonic));
    }
    return 0;
}

/* Rust's threads wait until a time of the monotonic clock, which the kernel must get in its own terms. */
long syscall(long number, ...) {
    long args[6];
    struct timespec now, deadline;
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) args[at] = va_arg(list, long);
    va_end(list);
    if (clocks && number == SYS_futex && ((int)args[1] & ~FUTEX_PRIVATE_FLAG) == FUTEX_WAIT_BITSET && args[3]) {
        machine_time(CLOCK_MONOTONIC, &now);
        deadline = *(const struct timespec *)args[3];
        add(&deadline, -ahead_ns(MONOTONIC, &now));
        args[3] = (long)&deadline;
    }
    return system_call(number, args);
}

static void require(int is_done, const char *what) {
    if (is_done) return;
    perror(what);
    _exit(1);
}

__attribute__((constructor)) static void replace_clocks(void) {
    const char *path = getenv("HOLDFAST_CLOCK_RATE");
    int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, CLOCKS * sizeof *clocks, PROT_READ, MAP_SHARED, fd, 0);
    require(mapped != MAP_FAILED, "mapping the rates of clocks");
    close(fd);
    clocks = mapped;

    void *vdso = dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD);
    void *function = vdso ? dlsym(vdso, "__vdso_clock_gettime") : NULL, *target = own_time;
    require(function != NULL, "finding the vDSO");
    /* movabs $target, %rax; jmp *%rax */
    unsigned char jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0};
    memcpy(jump + 2, &target, sizeof target);
    fd = open("/proc/self/mem", O_WRONLY | O_CLOEXEC);
    require(pwrite(fd, jump, sizeof jump, (off_t)function) == sizeof jump, "replacing clock_gettime");
    close(fd);
}
