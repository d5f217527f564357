/* An LD_PRELOAD library that numbers the calls which change or sync a directory or file, or start a program
 * that may. It logs each to stderr, and kills the process instead of making call number KILL_AT. It also
 * kills the process after a rename to a path that matches the glob KILL_AFTER_RENAME. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fnmatch.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static void step(const char *what, const char *path) {
    static _Atomic long count;
    const char *kill_at = getenv("KILL_AT");
    if (kill_at != nullptr && ++count == strtol(kill_at, nullptr, 10)) kill(getpid(), SIGKILL);
    dprintf(STDERR_FILENO, "step: %s %s\n", what, path);
}

static void sync_step(int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0) step("sync", path);
}

int fsync(int fd) {
    typeof(fsync) *next = dlsym(RTLD_NEXT, "fsync");
    sync_step(fd);
    return next(fd);
}

int fdatasync(int fd) {
    typeof(fdatasync) *next = dlsym(RTLD_NEXT, "fdatasync");
    sync_step(fd);
    return next(fd);
}

int mkdir(const char *path, mode_t mode) {
    typeof(mkdir) *next = dlsym(RTLD_NEXT, "mkdir");
    step("create", path);
    return next(path, mode);
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    typeof(linkat) *next = dlsym(RTLD_NEXT, "linkat");
    step("link", to);
    return next(from_dir, from, to_dir, to, flags);
}

int rename(const char *from, const char *to) {
    typeof(rename) *next = dlsym(RTLD_NEXT, "rename");
    step("rename", to);
    int result = next(from, to);
    const char *glob = getenv("KILL_AFTER_RENAME");
    if (result == 0 && glob != nullptr && fnmatch(glob, to, 0) == 0) {
        dprintf(STDERR_FILENO, "killed after the rename to %s\n", to);
        kill(getpid(), SIGKILL);
    }
    return result;
}

int unlink(const char *path) {
    typeof(unlink) *next = dlsym(RTLD_NEXT, "unlink");
    step("remove", path);
    return next(path);
}

int posix_spawnp(pid_t *pid, const char *file, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes,
                 char *const argv[], char *const envp[]) {
    typeof(posix_spawnp) *next = dlsym(RTLD_NEXT, "posix_spawnp");
    bool is_query = false;
    /* The number of polls with `systemctl show` varies. */
    for (char *const *arg = argv; *arg != nullptr; arg++) is_query |= !strcmp(*arg, "show");
    if (!is_query) step(file, argv[1] != nullptr ? argv[1] : "");
    return next(pid, file, actions, attributes, argv, envp);
}
