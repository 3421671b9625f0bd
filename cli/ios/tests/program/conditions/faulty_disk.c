// Makes writes to files fail, wait or hang. Loaded with LD_PRELOAD, so it needs no privileges.
// The file that FAULTY_DISK names holds "PART ERRNO MILLISECONDS": writes to paths that contain PART wait that long,
// or until the file changes if the time is negative, and then fail with ERRNO unless that is 0.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

static int fails(int file) {
    char link[64], path[4096] = {0}, part[256];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (file <= STDERR_FILENO || readlink(link, path, sizeof path - 1) < 0 || path[0] != '/') return 0;
    for (;;) {
        int error, milliseconds;
        FILE *control = fopen(getenv("FAULTY_DISK"), "r");
        if (!control) return 0;
        int fields = fscanf(control, "%255s %d %d", part, &error, &milliseconds);
        fclose(control);
        if (fields != 3 || !strstr(path, part)) return 0;
        usleep(1000 * (milliseconds < 0 ? 50 : milliseconds));
        if (milliseconds >= 0) return errno = error;
    }
}

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

ssize_t write(int file, const void *bytes, size_t count) {
    return fails(file) ? -1 : REAL(write)(file, bytes, count);
}

ssize_t writev(int file, const struct iovec *chunks, int count) {
    return fails(file) ? -1 : REAL(writev)(file, chunks, count);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    return fails(file) ? -1 : REAL(pwrite64)(file, bytes, count, offset);
}

int futimens(int file, const struct timespec times[2]) {
    return fails(file) ? -1 : REAL(futimens)(file, times);
}

int unlinkat(int directory, const char *name, int flags) {
    return fails(directory) ? -1 : REAL(unlinkat)(directory, name, flags);
}
