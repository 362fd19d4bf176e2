// qemu-user rejects FUSE_DEV_IOC_CLONE, which gives each thread of a mount its own descriptor.
// `packaging/check` preloads this library, so that the threads share one connection instead.
#include <fcntl.h>
#include <linux/fuse.h>
#include <linux/ioctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int ioctl(int fd, unsigned long request, void *argument) {
    if (request == FUSE_DEV_IOC_CLONE) {
        return syscall(SYS_dup3, *(int *)argument, fd, O_CLOEXEC) < 0 ? -1 : 0;
    }
    return syscall(SYS_ioctl, fd, request, argument);
}
