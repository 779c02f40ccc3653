// Runs a command as if it had a slower disk, by delaying its syncs. Needs Linux 5.8.
//
//     slow_disk MILLISECONDS IOPS MB_PER_S COMMAND [ARGUMENT...]
//
// Each process has its own disk, which serves syncs in order. A sync occupies it for one operation
// and for the bytes written since the last sync. After the latency, the real sync runs too. Reads
// are not delayed. A seccomp filter intercepts the calls, so the command may be a static binary.
#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { MAX_DISKS = 256, MAX_WAITING = 1024, FIELD_BYTES = 64 };

// Times are in seconds.
static double latency, iops, bytes_per_s;
static struct disk {
    int process;
    double busy_until, written;
} disks[MAX_DISKS];
static struct delayed_sync {
    __u64 id;
    double until;
} waiting[MAX_WAITING];
static int waiting_count;
static long commit_syncs, background_syncs;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Returns a field of /proc/ID/FILE, or "" if the thread has exited. The next call overwrites it.
static const char *proc_field(int id, const char *file, const char *name) {
    static char value[FIELD_BYTES];
    char line[256];
    snprintf(line, sizeof line, "/proc/%d/%s", id, file);
    FILE *in = fopen(line, "r");
    value[0] = 0;
    while (in && !value[0] && fgets(line, sizeof line, in))
        if (!strncmp(line, name, strlen(name))) sscanf(line + strlen(name), "%63s", value);
    if (in) fclose(in);
    return value;
}

static struct disk *disk_of(int process) {
    for (struct disk *disk = disks; disk < disks + MAX_DISKS; disk++) {
        if (!disk->process) disk->process = process;
        if (disk->process == process) return disk;
    }
    errx(1, "more than %d processes have synced", MAX_DISKS);
}

static void delay_next_sync(int listener) {
    struct seccomp_notif call = {0};
    // It fails if the caller has been killed.
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) return;
    if (waiting_count == MAX_WAITING) errx(1, "more than %d syncs are waiting", MAX_WAITING);
    double start = now();
    if (strcmp(proc_field(call.pid, "comm", ""), "store-writer")) background_syncs++;
    else commit_syncs++;
    struct disk *disk = disk_of(atoi(proc_field(call.pid, "status", "Tgid:")));
    // Not write_bytes, which counts a whole large folio for each small append.
    double written = atof(proc_field(disk->process, "io", "wchar:"));
    if (disk->busy_until < start) disk->busy_until = start;
    disk->busy_until += 1 / iops + (written - disk->written) / bytes_per_s;
    disk->written = written;
    waiting[waiting_count++] = (struct delayed_sync){call.id, disk->busy_until + latency};
}

// Returns the time until the next sync is due, which is under a second.
static double release_due_syncs(int listener) {
    double pause = 0.5;
    for (int at = waiting_count - 1; at >= 0; at--) {
        double rest = waiting[at].until - now();
        if (rest > 0) {
            if (rest < pause) pause = rest;
            continue;
        }
        struct seccomp_notif_resp response = {.id = waiting[at].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &response);
        waiting[at] = waiting[--waiting_count];
    }
    return pause;
}

// The filter also applies to this process, which never syncs.
static int intercept_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog program = {sizeof rules / sizeof *rules, rules};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
    if (listener < 0) err(1, "cannot install a seccomp filter");
    return listener;
}

int main(int count, char **args) {
    if (count < 5 || atof(args[2]) <= 0 || atof(args[3]) <= 0)
        errx(64, "usage: slow_disk MILLISECONDS IOPS MB_PER_S COMMAND [ARGUMENT...]");
    latency = atof(args[1]) / 1e3;
    iops = atof(args[2]);
    bytes_per_s = atof(args[3]) * 1e6;
    struct pollfd listener = {.fd = intercept_syncs(), .events = POLLIN};
    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (!child) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        execvp(args[4], args + 4);
        err(1, "cannot run %s", args[4]);
    }
    int status;
    while (!waitpid(child, &status, WNOHANG)) {
        struct timespec pause = {.tv_nsec = release_due_syncs(listener.fd) * 1e9};
        if (ppoll(&listener, 1, &pause, NULL) > 0) delay_next_sync(listener.fd);
    }
    fprintf(stderr, "syncs: %ld for commits, %ld in the background\n", commit_syncs, background_syncs);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 1;
}
