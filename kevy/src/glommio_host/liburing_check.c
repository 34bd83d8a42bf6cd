// glommio's copy of liburing tests the byte order without including <endian.h>, which these headers of an old glibc do not include
// either. It then takes the machine for big-endian and garbles its poll requests, so that a sleeping shard never wakes.

#define _XOPEN_SOURCE 500
#include <signal.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>

#ifndef __BIG_ENDIAN
#error "With this C library, io_uring would hang. Build with CFLAGS=-D__BIG_ENDIAN=4321, or use the files of a release."
#endif
