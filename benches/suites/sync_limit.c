// The limit for any server that syncs before it answers. In each round it reads what the clients have sent, writes that
// over zeros in a file, syncs once, and answers OK to each command. A round without a SET needs no sync.
//
// It takes `--port` and `--dir`, and ignores the rest. With `--first-follower` and `--second-follower`, the ports of two
// more such servers, it is the limit for a leader. It sends them each round as one command, syncs on a thread of its own,
// and answers once it and one follower have the round. An empty command confirms a round of reads.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { FILE_LEN = 64 << 20, ZEROS_LEN = 16 << 10, ROUND_LEN = 4 << 20 };
enum { CLIENTS_MAX = 256, COMMANDS_MAX = 16 << 10, OK_LEN = 5, FOLLOWERS = 2 };

// The last byte is for the star that ends a round for the followers.
static char round_bytes[ROUND_LEN + 1], oks[COMMANDS_MAX * OK_LEN];
static long round_len;
static int file;
static struct pollfd followers[FOLLOWERS];
static sem_t round_gathered, round_stored;

static int must(long result, const char *what) {
    if (result < 0) err(1, "%s", what);
    return (int)result;
}

static const char *option(char **argv, const char *name) {
    for (; argv[0] && argv[1]; argv++)
        if (strcmp(*argv, name) == 0) return argv[1];
    return nullptr;
}

static const char *required(char **argv, const char *name) {
    const char *value = option(argv, name);
    if (!value) errx(2, "%s is missing", name);
    return value;
}

static struct sockaddr_in on_loopback(const char *port) {
    return (struct sockaddr_in){AF_INET, htons(atoi(port)), {htonl(INADDR_LOOPBACK)}, {}};
}

static int prompt_socket() {
    int made = must(socket(AF_INET, SOCK_STREAM, 0), "socket");
    must(setsockopt(made, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)), "setsockopt");
    return made;
}

static void watch(int poller, int socket) {
    must(epoll_ctl(poller, EPOLL_CTL_ADD, socket, &(struct epoll_event){.events = EPOLLIN, .data.fd = socket}), "watch");
}

static void store() {
    static long offset;
    if (offset + round_len > FILE_LEN) offset = 0;
    offset += must(pwrite(file, round_bytes, round_len, offset), "pwrite");
    must(fdatasync(file), "fdatasync");
}

[[noreturn]] static void *keep_storing(void *) {
    for (;;) {
        sem_wait(&round_gathered);
        store();
        sem_post(&round_stored);
    }
}

static void lead(const char *ports[FOLLOWERS]) {
    for (int nth = 0; nth < FOLLOWERS; nth++) {
        struct sockaddr_in address = on_loopback(ports[nth]);
        followers[nth] = (struct pollfd){.fd = prompt_socket(), .events = POLLIN};
        must(connect(followers[nth].fd, (struct sockaddr *)&address, sizeof address), "connect");
    }
    sem_init(&round_gathered, 0, 0);
    sem_init(&round_stored, 0, 0);
    if (pthread_create(&(pthread_t){}, nullptr, keep_storing, nullptr) != 0) errx(1, "no thread");
}

// Sends the followers the first `len` bytes of the round, and waits until one of them has answered.
static void replicate(long len) {
    static long owed_len[FOLLOWERS];
    round_bytes[len] = '*';
    for (int nth = 0; nth < FOLLOWERS; nth++) {
        must(send(followers[nth].fd, round_bytes, len + 1, MSG_NOSIGNAL), "send");
        owed_len[nth] += OK_LEN;
    }
    while (owed_len[0] > 0 && owed_len[1] > 0) {
        must(poll(followers, FOLLOWERS, -1), "poll");
        for (int nth = 0; nth < FOLLOWERS; nth++) {
            if (!followers[nth].revents) continue;
            char answers[CLIENTS_MAX * OK_LEN];
            long got = read(followers[nth].fd, answers, sizeof answers);
            if (got <= 0) errx(1, "a follower has ended");
            owed_len[nth] -= got;
        }
    }
}

// Adds what a client has sent to the round. Returns the number of its commands.
static int gather(int client) {
    if (round_len == ROUND_LEN) return 0;
    long got = read(client, round_bytes + round_len, ROUND_LEN - round_len);
    if (got <= 0) {
        close(client);
        return 0;
    }
    int commands = 0;
    char *first = round_bytes + round_len;
    // The benchmark's keys and values have no star, so each one stands for a command. The followers must not count them.
    for (char *star = first; (star = memchr(star, '*', first + got - star)); commands++) *star = ' ';
    round_len += got;
    return commands;
}

static void commit(bool leads) {
    bool has_writes = memmem(round_bytes, round_len, "SET", strlen("SET"));
    if (!leads) {
        if (has_writes) store();
    } else if (has_writes) {
        sem_post(&round_gathered);
        replicate(round_len);
        sem_wait(&round_stored);
    } else {
        replicate(0);
    }
}

int main(int, char **argv) {
    must(chdir(required(argv, "--dir")), "chdir");
    file = must(open("written", O_RDWR | O_CREAT, 0600), "open");
    for (int at = 0; at < FILE_LEN; at += ZEROS_LEN) must(write(file, round_bytes, ZEROS_LEN), "write");
    must(fsync(file), "fsync");
    for (int nth = 0; nth < COMMANDS_MAX; nth++) memcpy(oks + nth * OK_LEN, "+OK\r\n", OK_LEN);
    const char *first_follower = option(argv, "--first-follower");
    if (first_follower) lead((const char *[]){first_follower, required(argv, "--second-follower")});

    struct sockaddr_in address = on_loopback(required(argv, "--port"));
    // Clients inherit the listener's options.
    int listener = prompt_socket();
    must(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
    must(listen(listener, CLIENTS_MAX), "listen");
    int poller = must(epoll_create1(0), "epoll");
    watch(poller, listener);
    for (;;) {
        struct epoll_event ready[CLIENTS_MAX];
        int commands[CLIENTS_MAX] = {};
        int count = epoll_wait(poller, ready, CLIENTS_MAX, -1);
        round_len = 0;
        for (int nth = 0; nth < count; nth++) {
            if (ready[nth].data.fd == listener)
                watch(poller, must(accept(listener, nullptr, nullptr), "accept"));
            else
                commands[nth] = gather(ready[nth].data.fd);
        }
        if (round_len == 0) continue;
        commit(first_follower);
        for (int nth = 0; nth < count; nth++) {
            if (commands[nth] > COMMANDS_MAX) errx(1, "a pipeline is too long");
            if (commands[nth] > 0) send(ready[nth].data.fd, oks, commands[nth] * OK_LEN, MSG_NOSIGNAL);
        }
    }
}
