/* Gives a process a wall clock that a test can step. clock.rs compiles and preloads this.
 *
 * libfaketime cannot do it: the proxy arms an absolute timerfd with a raw system call, which no
 * library function sees. Here a seccomp filter traps that call, and the handler arms a relative
 * timer instead. Monotonic clocks are left alone. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#if defined(__x86_64__)
#define TIMER_ARGUMENT(context) ((context)->uc_mcontext.gregs[REG_RDI])
#define TIME_ARGUMENT(context) ((context)->uc_mcontext.gregs[REG_RDX])
#define RESULT(context) ((context)->uc_mcontext.gregs[REG_RAX])
#elif defined(__aarch64__)
#define TIMER_ARGUMENT(context) ((context)->uc_mcontext.regs[0])
#define TIME_ARGUMENT(context) ((context)->uc_mcontext.regs[2])
#define RESULT(context) ((context)->uc_mcontext.regs[0])
#else
#error "add the system call registers of this architecture"
#endif

#define SECOND_NS 1000000000
#define MAX_TIMERS 1024
#define POLL_INTERVAL_US 10000
/* Later deadlines wake up early, which the proxy allows. It keeps nanoseconds from overflowing. */
#define MAX_WAIT_SECONDS 86400

/* The file at $TEST_CLOCK_FILE. A step writes the next offset and then the index, which is a single
 * byte, so a reader never sees half of a value. */
struct clock_file {
    _Atomic uint8_t index;
    _Atomic int64_t offsets_ms[256];
};

static struct clock_file *clock_file;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
/* Indexed by file descriptor. The proxy keeps its timers open until it exits. */
static atomic_bool is_timer[MAX_TIMERS];

static void fail(const char *what) {
    perror(what);
    _exit(1);
}

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){.tv_sec = ns / SECOND_NS, .tv_nsec = ns % SECOND_NS};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* Other libraries may be initialized before this one. */
    if (!clock_file) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    int result = real_clock_gettime(clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        int64_t offset_ns = clock_file->offsets_ms[clock_file->index] * 1000000;
        *time = from_ns(time->tv_sec * SECOND_NS + time->tv_nsec + offset_ns);
    }
    return result;
}

static int arm(int timer, int64_t wait_ns) {
    /* Zero would disarm the timer. */
    struct itimerspec value = {.it_value = from_ns(wait_ns > 0 ? wait_ns : 1)};
    return timerfd_settime(timer, 0, &value, NULL) == 0 ? 0 : -errno;
}

static int64_t ns_until(struct timespec deadline) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    int64_t seconds = deadline.tv_sec - now.tv_sec;
    if (seconds > MAX_WAIT_SECONDS) {
        seconds = MAX_WAIT_SECONDS;
    }
    return seconds * SECOND_NS + deadline.tv_nsec - now.tv_nsec;
}

static void on_absolute_timer(int, siginfo_t *, void *argument) {
    ucontext_t *context = argument;
    int saved_errno = errno;
    int timer = TIMER_ARGUMENT(context);
    const struct itimerspec *value = (const struct itimerspec *)TIME_ARGUMENT(context);
    if (timer < 0 || timer >= MAX_TIMERS) {
        abort();
    }
    is_timer[timer] = 1;
    uint8_t index = clock_file->index;
    RESULT(context) = arm(timer, ns_until(value->it_value));
    if (index != clock_file->index) {
        arm(timer, 0);
    }
    errno = saved_errno;
}

/* Wakes every timer after a step, as TFD_TIMER_CANCEL_ON_SET does. */
static void *watch_for_steps(void *) {
    for (int seen = -1;; usleep(POLL_INTERVAL_US)) {
        if (seen == clock_file->index) {
            continue;
        }
        seen = clock_file->index;
        for (int timer = 0; timer < MAX_TIMERS; timer++) {
            if (is_timer[timer]) {
                arm(timer, 0);
            }
        }
    }
    return NULL;
}

static void trap_absolute_timers(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_timerfd_settime, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, TFD_TIMER_ABSTIME, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    struct sigaction action = {.sa_sigaction = on_absolute_timer, .sa_flags = SA_SIGINFO};
    if (sigaction(SIGSYS, &action, NULL) != 0 || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) != 0) {
        fail("trapping timerfd_settime");
    }
}

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("TEST_CLOCK_FILE");
    int file = open(path ? path : "", O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *clock_file, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        fail("mapping $TEST_CLOCK_FILE");
    }
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    clock_file = mapped;
    trap_absolute_timers();
    pthread_t watcher;
    errno = pthread_create(&watcher, NULL, watch_for_steps, NULL);
    if (errno != 0) {
        fail("starting a thread");
    }
}
