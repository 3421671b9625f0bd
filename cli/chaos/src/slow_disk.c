// Limits the bytes per second that a process writes to files, and delays its syncs. slow_disk.rs compiles it, and loads
// it with LD_PRELOAD.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000ull

// The file that IOS_SLOW_DISK names. A rate of 0 means no limit.
static volatile struct { uint64_t bytes_per_second, throttled, sync_nanoseconds; } *control;
static ssize_t (*real_write)(int, const void *, size_t);
static ssize_t (*real_writev)(int, const struct iovec *, int);
static ssize_t (*real_pwrite64)(int, const void *, size_t, off64_t);
// All threads share one disk, which is busy until `free_at`.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static uint64_t free_at;

__attribute__((constructor)) static void start(void) {
    real_write = dlsym(RTLD_NEXT, "write");
    real_writev = dlsym(RTLD_NEXT, "writev");
    real_pwrite64 = dlsym(RTLD_NEXT, "pwrite64");
    int file = open(getenv("IOS_SLOW_DISK"), O_RDWR);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) abort();
    close(file);
}

// Waits for the time that the slow disk needs to write `written` bytes. Sockets and the log on stderr are not on that
// disk.
static ssize_t throttle(int file, ssize_t written) {
    uint64_t rate = control->bytes_per_second;
    struct stat status;
    if (rate == 0 || written <= 0 || file <= STDERR_FILENO) return written;
    if (fstat(file, &status) != 0 || !S_ISREG(status.st_mode)) return written;
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    uint64_t now = time.tv_sec * SECOND + time.tv_nsec;
    pthread_mutex_lock(&lock);
    free_at = (free_at > now ? free_at : now) + written * SECOND / rate;
    time = (struct timespec){free_at / SECOND, free_at % SECOND};
    control->throttled += written;
    pthread_mutex_unlock(&lock);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {}
    return written;
}

ssize_t write(int file, const void *bytes, size_t count) {
    return throttle(file, real_write(file, bytes, count));
}

ssize_t writev(int file, const struct iovec *chunks, int count) {
    return throttle(file, real_writev(file, chunks, count));
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    return throttle(file, real_pwrite64(file, bytes, count, offset));
}

static int sync_late(long call, int file) {
    uint64_t delay = control->sync_nanoseconds;
    struct timespec left = {delay / SECOND, delay % SECOND};
    while (delay > 0 && nanosleep(&left, &left) != 0) {}
    return syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }
