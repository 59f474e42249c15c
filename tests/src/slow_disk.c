/* Preloaded into a server: makes every sync slower, or lets it fail. The file named by
 * HOLDFAST_SLOW_DISK holds the delay in milliseconds, or a negative number for a failure. Without
 * the file there is no delay. A change of the file also applies to a sync in progress.
 * A word after the number limits it to files whose names end with that word. Freeing such a file,
 * by closing it after its deletion, is then slow too. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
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
