// Reads a file from the state directory of a less privileged user.
import { closeSync, constants, fstatSync, openSync, readSync } from "node:fs";

const FILE_BYTES_MAX = 1_048_576;

/**
 * Throws for a symlink, a pipe, a device, or a file above 1 MiB, because root reads these files and
 * a service's user owns them.
 */
export function readStateFile(path: string): string {
  const fd = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
  try {
    const stats = fstatSync(fd);
    if (!stats.isFile() || stats.size > FILE_BYTES_MAX)
      throw new Error(`${path} is not a regular file of at most ${FILE_BYTES_MAX} bytes`);
    const bytes = Buffer.alloc(stats.size);
    return bytes.toString("utf8", 0, readSync(fd, bytes, 0, bytes.length, 0));
  } finally {
    closeSync(fd);
  }
}
