/* Preloaded into a server: while the file named by HOLDFAST_NO_TCP_INFO exists, TCP_INFO is all zeros, as in gVisor. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

int getsockopt(int socket, int level, int name, void *restrict value, socklen_t *restrict len) {
    __typeof__(getsockopt) *next = dlsym(RTLD_NEXT, "getsockopt");
    const char *path = getenv("HOLDFAST_NO_TCP_INFO");
    int status = next(socket, level, name, value, len);
    if (status == 0 && level == IPPROTO_TCP && name == TCP_INFO && path && access(path, F_OK) == 0) {
        memset(value, 0, *len);
    }
    return status;
}
