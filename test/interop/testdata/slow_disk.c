// Preloaded into a real engine, this library limits the speed of its disk. As with a page cache, a write returns at once, and a sync waits
// until all earlier writes would have reached the disk. The file $SLOW_DISK_RATE has the bytes per second and the nanoseconds that
// each sync takes on top of that, so a test can change them.
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const long long second = 1000000000;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static long long busy_until;

// enqueue returns when a sync would end if the disk got that many more bytes.
static struct timespec enqueue(size_t bytes) {
	long long rate = 0, latency = 0;
	FILE *file = fopen(getenv("SLOW_DISK_RATE"), "re");
	if (file == NULL || fscanf(file, "%lld %lld", &rate, &latency) != 2) abort();
	fclose(file);

	struct timespec at;
	clock_gettime(CLOCK_MONOTONIC, &at);
	long long now = at.tv_sec * second + at.tv_nsec;
	pthread_mutex_lock(&mutex);
	if (busy_until < now) busy_until = now;
	if (rate > 0) busy_until += bytes * second / rate;
	at = (struct timespec){(busy_until + latency) / second, (busy_until + latency) % second};
	pthread_mutex_unlock(&mutex);
	return at;
}

ssize_t pwrite64(int fd, const void *data, size_t bytes, off64_t offset) {
	enqueue(bytes);
	return syscall(SYS_pwrite64, fd, data, bytes, offset);
}

int fdatasync(int fd) {
	struct timespec written = enqueue(0);
	int result = syscall(SYS_fdatasync, fd); // first, so that the real disk's time isn't added
	while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &written, NULL) == EINTR) {}
	return result;
}
