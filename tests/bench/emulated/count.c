// A plugin for qemu-user 7.2. It counts the guest's instructions in the file that COUNT_FILE names, as one native 64-bit number.
// Debian has no package with qemu's plugin header, so the functions are declared here.

#define _POSIX_C_SOURCE 200809L

#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

typedef struct qemu_plugin_tb block;
size_t qemu_plugin_tb_n_insns(const block *);
void qemu_plugin_register_vcpu_tb_trans_cb(uint64_t plugin, void (*)(uint64_t, block *));
void qemu_plugin_register_vcpu_tb_exec_cb(block *, void (*)(unsigned, void *), int flags, void *argument);

int qemu_plugin_version = 1;

static _Atomic uint64_t *total;

// qemu's own inline counters lose counts when several threads run.
static void on_execution(unsigned, void *instructions) {
    atomic_fetch_add_explicit(total, (uintptr_t)instructions, memory_order_relaxed);
}

static void on_translation(uint64_t, block *code) {
    qemu_plugin_register_vcpu_tb_exec_cb(code, on_execution, 0, (void *)qemu_plugin_tb_n_insns(code));
}

int qemu_plugin_install(uint64_t plugin, const void *, int, char **) {
    int file = open(getenv("COUNT_FILE"), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (file < 0 || ftruncate(file, sizeof *total) != 0) {
        return 1;
    }
    total = mmap(nullptr, sizeof *total, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    qemu_plugin_register_vcpu_tb_trans_cb(plugin, on_translation);
    return close(file) != 0 || total == MAP_FAILED;
}
