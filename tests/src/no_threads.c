/* Preloaded into a server: while the file named by HOLDFAST_NO_THREADS exists, the process cannot have more threads
 * than the number in it, as at the limit of a control group. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

static long limit(void) {
    long most = LONG_MAX;
    const char *path = getenv("HOLDFAST_NO_THREADS");
    FILE *file = path ? fopen(path, "re") : NULL;
    if (!file) return most;
    if (fscanf(file, "%ld", &most) != 1) abort();
    fclose(file);
    return most;
}

/* A directory has one link for each of its subdirectories, and two more. */
static long threads(void) {
    struct stat tasks;
    if (stat("/proc/self/task", &tasks) != 0) abort();
    return (long)tasks.st_nlink - 2;
}

int pthread_create(pthread_t *restrict thread, const pthread_attr_t *restrict attributes,
                   void *(*run)(void *), void *restrict argument) {
    __typeof__(pthread_create) *next = dlsym(RTLD_NEXT, "pthread_create");
    if (threads() >= limit()) return EAGAIN;
    return next(thread, attributes, run, argument);
}
