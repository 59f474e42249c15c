/* Preloaded into a server: makes every sync slower, or lets it fail. The file named by
 * HOLDFAST_SLOW_DISK holds the delay in milliseconds, or a negative number for a failure. Without
 * the file there is no delay. A change of the file also applies to a sync in progress.
 * A word after the number limits it to files whose names end with that word. Freeing such a file,
 * by closing it after its deletion, is then slow too.
 * While a file of that name with the ending ".frozen" exists, every change of a file waits, as
 * after fsfreeze. Standard output and error go on, as they would through a pipe. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define LOOK_MS 50

static int has_ending(int fd, const char *ending) {
    char link[32], name[4096];
    ssize_t len, ending_len = strlen(ending);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    len = readlink(link, name, sizeof name);
    return len >= ending_len && memcmp(name + len - ending_len, ending, ending_len) == 0;
}

static long delay_ms(int fd, int is_sync) {
    const char *path = getenv("HOLDFAST_SLOW_DISK");
    FILE *file = path ? fopen(path, "r") : NULL;
    char ending[32];
    long ms = 0;
    int words;
    if (!file) return 0;
    words = fscanf(file, "%ld %31s", &ms, ending);
    fclose(file);
    return (words == 2 ? has_ending(fd, ending) : is_sync) ? ms : 0;
}

static int is_frozen(void) {
    const char *path = getenv("HOLDFAST_SLOW_DISK");
    char name[4096];
    if (!path) return 0;
    snprintf(name, sizeof name, "%s.frozen", path);
    return access(name, F_OK) == 0;
}

static void wait_for_thaw(void) {
    struct timespec pause = {0, LOOK_MS * 1000000};
    while (is_frozen()) nanosleep(&pause, NULL);
}

static void wait_to_change(int fd) {
    struct stat file;
    if (fd > STDERR_FILENO && fstat(fd, &file) == 0 && S_ISREG(file.st_mode)) wait_for_thaw();
}

/* Defines a function that runs the statement `wait`, and then the function that it replaces. */
#define AFTER(wait, type, name, parameters, arguments) \
    type name parameters { \
        static type(*next) parameters; \
        if (!next) next = dlsym(RTLD_NEXT, #name); \
        wait; \
        return next arguments; \
    }

AFTER(wait_to_change(fd), ssize_t, write, (int fd, const void *bytes, size_t len), (fd, bytes, len))
AFTER(wait_to_change(fd), ssize_t, writev, (int fd, const struct iovec *parts, int count), (fd, parts, count))
AFTER(wait_to_change(fd), ssize_t, pwrite64, (int fd, const void *bytes, size_t len, off64_t at), (fd, bytes, len, at))
AFTER(wait_to_change(fd), int, ftruncate64, (int fd, off64_t len), (fd, len))
AFTER(wait_for_thaw(), int, rename, (const char *from, const char *to), (from, to))
AFTER(wait_for_thaw(), int, unlink, (const char *path), (path))

int open64(const char *path, int flags, ...) {
    int (*next)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    mode_t mode = 0;
    if (flags & O_CREAT) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        va_end(rest);
    }
    if (flags & (O_CREAT | O_TRUNC)) wait_for_thaw();
    return next(path, flags, mode);
}

static int dawdle(int fd, int is_sync) {
    long ms, waited = 0;
    while ((ms = delay_ms(fd, is_sync)) > waited) {
        long part = ms - waited < LOOK_MS ? ms - waited : LOOK_MS;
        struct timespec pause = {0, part * 1000000};
        nanosleep(&pause, NULL);
        waited += part;
    }
    if (ms >= 0) return 0;
    errno = EIO;
    return -1;
}

int fdatasync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fdatasync");
    return dawdle(fd, 1) ? -1 : next(fd);
}

int fsync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fsync");
    return dawdle(fd, 1) ? -1 : next(fd);
}

int close(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "close");
    struct stat file;
    if (fstat(fd, &file) == 0 && S_ISREG(file.st_mode) && file.st_nlink == 0) dawdle(fd, 0);
    return next(fd);
}
