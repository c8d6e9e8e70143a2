// Lets User-Mode Linux 6.1 run on processors with AMX. Its buffer for a process's registers ends
// before the AMX state, and the host rejects a short buffer with EFAULT. This pads it with zeros,
// which is the state of a process that does not use AMX.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>

static long (*libc_ptrace)(int, pid_t, void *, void *);

__attribute__((constructor)) static void find_libc_ptrace(void) {
    libc_ptrace = dlsym(RTLD_NEXT, "ptrace");
}

long ptrace(int request, pid_t pid, void *address, void *data) {
    // The guest has one CPU, so one buffer is enough. The host ignores the excess.
    static char buffer[1 << 16];
    struct iovec padded = {buffer, sizeof buffer}, *registers = data;
    if (request == PTRACE_SETREGSET && address == (void *)NT_X86_XSTATE &&
        registers->iov_len < sizeof buffer) {
        memcpy(buffer, registers->iov_base, registers->iov_len);
        data = &padded;
    }
    return libc_ptrace(request, pid, address, data);
}
