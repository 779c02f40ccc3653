// Fails the system calls on some files of a process. The test controls it through a shared file.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

struct control_file {
    // 0: nothing is counted, and nothing fails.
    atomic_int error;
    // This operation fails, and all later ones. The first is 1.
    atomic_int first_failure;
    atomic_int operations;
};

static struct control_file *control;
// A part of the paths whose operations count.
static const char *selected;
// The operations on a directory belong to the file that the thread has used last.
static __thread bool is_selected;

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

__attribute__((constructor)) static void map_control_file(void) {
    selected = getenv("TEST_FAULT_PATH");
    int fd = syscall(SYS_openat, AT_FDCWD, getenv("TEST_FAULT_FILE"), O_RDWR);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (!selected || control == MAP_FAILED) {
        abort();
    }
    close(fd);
}

static bool fails(const char *path) {
    int error = control ? control->error : 0;
    if (!error) {
        return false;
    }
    struct stat status;
    bool is_directory = stat(path, &status) == 0 && S_ISDIR(status.st_mode);
    is_selected = strstr(path, selected) || (is_selected && is_directory);
    if (!is_selected || ++control->operations < control->first_failure) {
        return false;
    }
    errno = error;
    return true;
}

static bool fails_on(int fd) {
    char link[32];
    char path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && fails(path);
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    mode_t mode = flags & O_CREAT ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    return fails(path) ? -1 : NEXT(open64)(path, flags, mode);
}

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t offset) {
    return fails_on(fd) ? -1 : NEXT(pwrite64)(fd, bytes, len, offset);
}

int fdatasync(int fd) {
    return fails_on(fd) ? -1 : NEXT(fdatasync)(fd);
}

int fsync(int fd) {
    return fails_on(fd) ? -1 : NEXT(fsync)(fd);
}

int rename(const char *from, const char *to) {
    return fails(to) ? -1 : NEXT(rename)(from, to);
}

int unlink(const char *path) {
    return fails(path) ? -1 : NEXT(unlink)(path);
}

int mkdir(const char *path, mode_t mode) {
    return fails(path) ? -1 : NEXT(mkdir)(path, mode);
}
