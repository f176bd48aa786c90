// Settings of the machines that qemu emulates.

/**
 * Kernel arguments. An idle machine's clock skips ahead while the host reads its disk, so the
 * default timeout of 30 s can pass within one read.
 */
export const NO_DISK_TIMEOUT = "nvme_core.io_timeout=864000 nvme_core.admin_timeout=864000";
