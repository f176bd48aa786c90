// Ubuntu's AppArmor confines some programs by their path, even in a privileged container. They could
// then not use a test's files.
import { copyFileSync } from "node:fs";
import { basename, join } from "node:path";

/** Copies the program into `directory`, and returns the copy's path. */
export function unconfined(program: string, directory: string): string {
  const copy = join(directory, basename(program));
  copyFileSync(program, copy);
  return copy;
}
