/* Delays and drops the Ethernet frames of a tap device, for kernels without netem.
 *
 * Usage: relay TAP. Prints one line when the device exists, and ends with its standard input.
 *
 * A frame's destination address says what to do with it, so there is nothing to configure:
 * 06 : host : delay in ms (two bytes) : jitter in ms : loss in percent. It goes on to the host's own
 * address, 02:00:00:00:01:host. Frames of one link keep their order. With the highest bit of the
 * host's byte, large packets are dropped. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/ethernet.h>
#include <net/if.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define HOSTS 16
#define MARK 0x06
#define NARROW 0x80
#define NARROW_LEN_MAX 1450
#define MS_NS 1000000LL
#define SECOND_NS 1000000000LL

struct frame {
    struct frame *next;
    int64_t due_ns;
    size_t len;
    unsigned char bytes[];
};

static struct queue {
    struct frame *first, *last;
} links[HOSTS * HOSTS];

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static void enqueue(const unsigned char *bytes, size_t len) {
    if (len < ETH_HLEN || bytes[0] != MARK || random() % 100 < bytes[5]) return;
    if (bytes[1] & NARROW && len > ETH_HLEN + NARROW_LEN_MAX) return;
    unsigned char to = bytes[1] % HOSTS, from = bytes[2 * ETH_ALEN - 1] % HOSTS;
    /* With the sender's own address, the bridge would look for the sender at this device. */
    const unsigned char addresses[2 * ETH_ALEN] = {2, 0, 0, 0, 1, to, 2, 0, 0, 0, 2, 0};
    struct frame *frame = malloc(sizeof *frame + len);
    if (!frame) return;
    frame->next = NULL;
    frame->due_ns = now_ns() + (bytes[2] << 8 | bytes[3]) * MS_NS + random() % (bytes[4] * MS_NS + 1);
    frame->len = len;
    memcpy(frame->bytes, bytes, len);
    memcpy(frame->bytes, addresses, sizeof addresses);
    struct queue *link = &links[from * HOSTS + to];
    *(link->first ? &link->last->next : &link->first) = frame;
    link->last = frame;
}

/* Sends the frames that are due. Returns the time until the next one, at most a second. */
static int64_t send_due(int tap) {
    int64_t now = now_ns(), next = now + SECOND_NS;
    for (struct queue *link = links; link < links + HOSTS * HOSTS; link++) {
        struct frame *frame;
        while ((frame = link->first) && frame->due_ns <= now) {
            if (write(tap, frame->bytes, frame->len) < 0) perror("relay: write");
            link->first = frame->next;
            free(frame);
        }
        if (frame && frame->due_ns < next) next = frame->due_ns;
    }
    return next - now;
}

int main(int count, char **args) {
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI};
    if (count != 2) return 2;
    snprintf(request.ifr_name, IFNAMSIZ, "%s", args[1]);
    int tap = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (tap < 0 || ioctl(tap, TUNSETIFF, &request) < 0) {
        printf("a tap device: %m\n");
        return 1;
    }
    puts("ready");
    fflush(stdout);
    for (;;) {
        struct pollfd inputs[] = {{STDIN_FILENO, POLLIN, 0}, {tap, POLLIN, 0}};
        int64_t wait_ns = send_due(tap);
        struct timespec wait = {wait_ns / SECOND_NS, wait_ns % SECOND_NS};
        unsigned char bytes[ETH_FRAME_LEN];
        ssize_t len;
        ppoll(inputs, 2, &wait, NULL);
        if (inputs[0].revents || inputs[1].revents & ~POLLIN) return 0;
        while (inputs[1].revents && (len = read(tap, bytes, sizeof bytes)) > 0) enqueue(bytes, len);
    }
}
