// glommio's copy of liburing tests the byte order without including <endian.h>, which these headers of an old glibc do not include
// either. It then takes the machine for big-endian and garbles its poll requests, so that a sleeping shard never wakes.

#define _XOPEN_SOURCE 500
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>

#ifndef __BIG_ENDIAN
#error "With this C library, io_uring would hang. Build with CFLAGS=-D__BIG_ENDIAN=4321, or use the files of a release."
#endif

// The kernel's `struct io_uring_probe`.
struct probe {
    uint8_t last_operation, count, reserved[14];
    struct {
        uint8_t operation, reserved;
        uint16_t flags;
        uint32_t more_reserved;
    } operations[UINT8_MAX + 1];
};

// glommio opens a ring of its own to list the kernel's operations, and panics if the limit on locked memory has no room for it.
// `check_uring` has asked the kernel already, so this stands in for liburing's function and reports every operation as supported.
struct probe *__wrap_io_uring_get_probe(void) {
    struct probe *probe = calloc(1, sizeof *probe);
    for (int at = 0; probe && at <= UINT8_MAX; at++) {
        probe->last_operation = at;
        probe->operations[at].flags = 1;
    }
    return probe;
}
