// Forwards IP packets between two network namespaces with a delay and random loss, like netem,
// which some kernels lack. It creates the TUN device `wan0` in each, and then prints "ready".
//   impaired-link NAMESPACE_FILE NAMESPACE_FILE ONE_WAY_MS LOSS_PERCENT
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { MTU = 9000, PACKETS_MAX = 8192, BATCH = 32 };

// One queue serves both directions, because they have the same delay.
static struct packet { double due; int to, length; char bytes[MTU]; } queue[PACKETS_MAX];
static unsigned head, tail;

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static int open_device(const char *namespace) {
  if (setns(open(namespace, O_RDONLY), CLONE_NEWNET) < 0) err(1, "cannot enter %s", namespace);
  struct ifreq request = {.ifr_name = "wan0", .ifr_flags = IFF_TUN | IFF_NO_PI};
  int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
  if (fd < 0 || ioctl(fd, TUNSETIFF, &request) < 0) err(1, "cannot create a TUN device");
  return fd;
}

int main(int count, char **args) {
  if (count != 5) errx(2, "expected two namespaces, a delay and a loss");
  struct pollfd ends[] = {{.fd = open_device(args[1])}, {.fd = open_device(args[2])}};
  double delay = atof(args[3]) / 1e3, loss = atof(args[4]) / 100;
  srand48(getpid());
  puts("ready");
  fflush(stdout);
  for (;;) {
    double wait = head == tail ? 60 : queue[head % PACKETS_MAX].due - now();
    if (wait < 0) wait = 0;
    struct timespec timeout = {wait, (wait - (long)wait) * 1e9};
    ends[0].events = ends[1].events = tail - head < PACKETS_MAX ? POLLIN : 0;
    ppoll(ends, 2, &timeout, NULL);
    for (int from = 0; from < 2; from++) {
      if (ends[from].revents & POLLERR) return 0; // The namespace was deleted.
      for (int i = 0; ends[from].revents && i < BATCH && tail - head < PACKETS_MAX; i++) {
        struct packet *packet = &queue[tail % PACKETS_MAX];
        packet->length = read(ends[from].fd, packet->bytes, MTU);
        if (packet->length <= 0) break;
        packet->due = now() + delay;
        packet->to = ends[1 - from].fd;
        if (drand48() >= loss) tail++;
      }
    }
    for (int i = 0; i < 2 * BATCH && head != tail && queue[head % PACKETS_MAX].due <= now(); i++) {
      struct packet *packet = &queue[head++ % PACKETS_MAX];
      if (write(packet->to, packet->bytes, packet->length) < 0) continue; // The device is down.
    }
  }
}
