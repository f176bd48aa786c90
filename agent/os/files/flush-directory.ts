import { closeSync, fsyncSync, openSync } from "node:fs";

/** Makes the directory's new, renamed and removed entries survive a power loss (fsync(2)). Throws if it cannot. */
export function flushDirectory(path: string): void {
  const fd = openSync(path, "r");
  try {
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
}
