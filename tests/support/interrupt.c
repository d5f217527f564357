/* An LD_PRELOAD library that numbers the calls which change or sync a directory or file. It logs each
 * to stderr, and kills the process instead of making call number KILL_AT. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static void step(const char *what, const char *path) {
    static _Atomic long count;
    const char *kill_at = getenv("KILL_AT");
    if (kill_at != NULL && ++count == strtol(kill_at, NULL, 10)) kill(getpid(), SIGKILL);
    dprintf(STDERR_FILENO, "step: %s %s\n", what, path);
}

static void sync_step(int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0) step("sync", path);
}

int fsync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fsync");
    sync_step(fd);
    return next(fd);
}

int fdatasync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fdatasync");
    sync_step(fd);
    return next(fd);
}

int mkdir(const char *path, mode_t mode) {
    int (*next)(const char *, mode_t) = dlsym(RTLD_NEXT, "mkdir");
    step("create", path);
    return next(path, mode);
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    int (*next)(int, const char *, int, const char *, int) = dlsym(RTLD_NEXT, "linkat");
    step("link", to);
    return next(from_dir, from, to_dir, to, flags);
}

int rename(const char *from, const char *to) {
    int (*next)(const char *, const char *) = dlsym(RTLD_NEXT, "rename");
    step("rename", to);
    return next(from, to);
}

int unlink(const char *path) {
    int (*next)(const char *) = dlsym(RTLD_NEXT, "unlink");
    step("remove", path);
    return next(path);
}
