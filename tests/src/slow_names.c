/* Preloaded into a server: resolves names such as 127-0-0-1.holdfast.test to the address that they
 * spell, without a name server. The file named by HOLDFAST_SLOW_NAMES holds how many milliseconds
 * that takes. Without the file there is no delay. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static void delay(void) {
    const char *path = getenv("HOLDFAST_SLOW_NAMES");
    FILE *file = path ? fopen(path, "r") : NULL;
    long ms;
    if (!file) return;
    if (fscanf(file, "%ld", &ms) != 1) ms = 0;
    fclose(file);
    nanosleep(&(struct timespec){ms / 1000, ms % 1000 * 1000000}, NULL);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    __typeof__(getaddrinfo) *next = dlsym(RTLD_NEXT, "getaddrinfo");
    const char *domain = name ? strchr(name, '.') : NULL;
    char addr[sizeof "255.255.255.255"];
    if (!domain || strcmp(domain, ".holdfast.test") != 0) return next(name, service, hints, found);
    snprintf(addr, sizeof addr, "%.*s", (int)(domain - name), name);
    for (char *dash; (dash = strchr(addr, '-'));) *dash = '.';
    delay();
    return next(addr, service, &(struct addrinfo){.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM},
                found);
}
