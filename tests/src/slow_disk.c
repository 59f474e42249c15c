/* Preloaded into a server: makes every sync slower, or lets it fail. The file named by
 * HOLDFAST_SLOW_DISK holds the delay in milliseconds, or a negative number for a failure. Without
 * the file there is no delay. A change of the file also applies to a sync in progress. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define LOOK_MS 50

static long delay_ms(void) {
    const char *path = getenv("HOLDFAST_SLOW_DISK");
    FILE *file = path ? fopen(path, "r") : NULL;
    long ms = 0;
    if (!file) return 0;
    if (fscanf(file, "%ld", &ms) != 1) ms = 0;
    fclose(file);
    return ms;
}

static int dawdle(void) {
    long ms, waited = 0;
    while ((ms = delay_ms()) > waited) {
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
    return dawdle() ? -1 : next(fd);
}

int fsync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fsync");
    return dawdle() ? -1 : next(fd);
}
