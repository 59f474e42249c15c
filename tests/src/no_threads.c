/* Preloaded into a server: while the file named by HOLDFAST_NO_THREADS exists, no thread can be started, as at
 * the limit of a control group. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

int pthread_create(pthread_t *restrict thread, const pthread_attr_t *restrict attributes,
                   void *(*run)(void *), void *restrict argument) {
    __typeof__(pthread_create) *next = dlsym(RTLD_NEXT, "pthread_create");
    const char *path = getenv("HOLDFAST_NO_THREADS");
    if (path && access(path, F_OK) == 0) return EAGAIN;
    return next(thread, attributes, run, argument);
}
