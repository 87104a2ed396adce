// For LD_PRELOAD: fsync and fdatasync wait for as long as the file exists that FSYNC_HANGS_WHILE names.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int after_hang(long call, int file) {
    const char *flag = getenv("FSYNC_HANGS_WHILE");
    while (flag && access(flag, F_OK) == 0) usleep(5000);
    return syscall(call, file);
}

int fsync(int file) { return after_hang(SYS_fsync, file); }

int fdatasync(int file) { return after_hang(SYS_fdatasync, file); }
