/* Makes a process's disk fail or slow while a marker file exists. disks.rs preloads this. */

#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has_marker(const char *variable) {
    const char *path = getenv(variable);
    return path != NULL && access(path, F_OK) == 0;
}

int fdatasync(int file) {
    if (has_marker("TEST_SYNC_FAILS")) {
        errno = EIO;
        return -1;
    }
    if (has_marker("TEST_SYNC_IS_SLOW")) {
        sleep(5);
    }
    return syscall(SYS_fdatasync, file);
}

/* 100 KB/s. The larger writes prepare a segment. */
ssize_t pwrite64(int file, const void *buffer, size_t length, off64_t offset) {
    if (length < 256 * 1024 && has_marker("TEST_WRITE_IS_SLOW")) {
        usleep(10 * length);
    }
    return syscall(SYS_pwrite64, file, buffer, length, offset);
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t offset) {
    while (has_marker("TEST_READ_HANGS")) {
        sleep(1);
    }
    return syscall(SYS_pread64, file, buffer, length, offset);
}
