// The limit for any server that syncs before it answers. In each round it reads what the clients have sent, writes that
// over zeros in a file, syncs once, and answers OK to each command. It takes `--port` and `--dir`, and ignores the rest.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { FILE_LEN = 64 << 20, READ_LEN = 16 << 10, CLIENTS_MAX = 256, OK_LEN = 5 };

static char round_bytes[CLIENTS_MAX * READ_LEN], oks[READ_LEN * OK_LEN];

static int must(long result, const char *what) {
    if (result < 0) err(1, "%s", what);
    return (int)result;
}

static const char *option(char **argv, const char *name) {
    for (; argv[0] && argv[1]; argv++)
        if (strcmp(*argv, name) == 0) return argv[1];
    errx(2, "%s is missing", name);
}

static void watch(int poller, int socket) {
    must(epoll_ctl(poller, EPOLL_CTL_ADD, socket, &(struct epoll_event){.events = EPOLLIN, .data.fd = socket}), "watch");
}

int main(int, char **argv) {
    must(chdir(option(argv, "--dir")), "chdir");
    int file = must(open("written", O_RDWR | O_CREAT, 0600), "open");
    for (int at = 0; at < FILE_LEN; at += READ_LEN) must(write(file, round_bytes, READ_LEN), "write");
    must(fsync(file), "fsync");
    for (int nth = 0; nth < READ_LEN; nth++) memcpy(oks + nth * OK_LEN, "+OK\r\n", OK_LEN);

    struct sockaddr_in address = {AF_INET, htons(atoi(option(argv, "--port"))), {htonl(INADDR_LOOPBACK)}, {}};
    int listener = must(socket(AF_INET, SOCK_STREAM, 0), "socket"), poller = must(epoll_create1(0), "epoll");
    // Clients inherit the option.
    must(setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "setsockopt");
    must(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
    must(listen(listener, CLIENTS_MAX), "listen");
    watch(poller, listener);
    for (long offset = 0;;) {
        struct epoll_event ready[CLIENTS_MAX];
        int commands[CLIENTS_MAX] = {}, count = epoll_wait(poller, ready, CLIENTS_MAX, -1);
        long len = 0;
        for (int nth = 0; nth < count; nth++) {
            int client = ready[nth].data.fd;
            if (client == listener) {
                watch(poller, must(accept(listener, nullptr, nullptr), "accept"));
                continue;
            }
            long got = read(client, round_bytes + len, READ_LEN);
            if (got <= 0) close(client);
            // The benchmark's keys and values have no star, so each one begins a command.
            for (; got > 0; got--) commands[nth] += round_bytes[len++] == '*';
        }
        if (len == 0) continue;
        if (offset + len > FILE_LEN) offset = 0;
        offset += must(pwrite(file, round_bytes, len, offset), "pwrite");
        must(fdatasync(file), "fdatasync");
        for (int nth = 0; nth < count; nth++)
            if (commands[nth] > 0) send(ready[nth].data.fd, oks, commands[nth] * OK_LEN, MSG_NOSIGNAL);
    }
}
