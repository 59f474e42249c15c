/* Preloaded into a server: while the file named by HOLDFAST_NO_TCP_INFO exists, TCP_INFO is all zeros and there is no
 * sock_diag, as in gVisor. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/netlink.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static int is_imposed(void) {
    const char *path = getenv("HOLDFAST_NO_TCP_INFO");
    return path && access(path, F_OK) == 0;
}

int socket(int domain, int type, int protocol) {
    __typeof__(socket) *next = dlsym(RTLD_NEXT, "socket");
    if (domain == AF_NETLINK && protocol == NETLINK_SOCK_DIAG && is_imposed()) {
        errno = EPROTONOSUPPORT;
        return -1;
    }
    return next(domain, type, protocol);
}

int getsockopt(int socket, int level, int name, void *restrict value, socklen_t *restrict len) {
    __typeof__(getsockopt) *next = dlsym(RTLD_NEXT, "getsockopt");
    int status = next(socket, level, name, value, len);
    if (status == 0 && level == IPPROTO_TCP && name == TCP_INFO && is_imposed()) {
        memset(value, 0, *len);
    }
    return status;
}
