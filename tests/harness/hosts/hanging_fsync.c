// For LD_PRELOAD: fsync and fdatasync wait for as long as the file exists that FSYNC_HANGS_WHILE names, and then for
// FSYNC_TAKES_MS.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int after_hang(long call, int file) {
    const char *flag = getenv("FSYNC_HANGS_WHILE");
    while (flag && access(flag, F_OK) == 0) usleep(5000);
    const char *millis = getenv("FSYNC_TAKES_MS");
    if (millis) usleep(1000 * atoi(millis));
    return syscall(call, file);
}

int fsync(int file) { return after_hang(SYS_fsync, file); }

int fdatasync(int file) { return after_hang(SYS_fdatasync, file); }
