// For LD_PRELOAD: a node's syncs hang while the file $HANGING_DISK exists. If that file contains a text, only
// the syncs of files with this text in their path hang.
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int hangs(int fd) {
    char link[64], path[4096] = "", text[256] = "";
    FILE *file = fopen(getenv("HANGING_DISK"), "r");
    if (!file) return 0;
    int has_text = fscanf(file, "%255s", text) == 1;
    fclose(file);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return !has_text || (readlink(link, path, sizeof path - 1) > 0 && strstr(path, text));
}

static int sync_later(long call, int fd) {
    while (hangs(fd)) usleep(50000);
    return syscall(call, fd);
}

int fsync(int fd) { return sync_later(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_later(SYS_fdatasync, fd); }
