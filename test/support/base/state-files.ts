// State files for tests, and a way to make their writes fail without privileges.
import { existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import type { Timers } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { type FileGroup, StateFiles } from "#agent/io/state-files.ts";
import { VirtualClock } from "./virtual-clock.ts";

/** By default, a failed write is retried only by flush(). */
export const stateFilesIn = (
  directory: string,
  timers: Timers = new VirtualClock(),
  inherited: readonly FileGroup[] = [],
): StateFiles => new StateFiles(directory, { timers, log: SILENT_LOG }, inherited);

/** Replaces a directory by a file, so that writes below it fail. Returns the function that undoes it. */
export function blockDirectory(path: string): () => void {
  const aside = `${path}.aside`;
  if (existsSync(path)) renameSync(path, aside);
  writeFileSync(path, "");
  return () => {
    rmSync(path);
    if (existsSync(aside)) renameSync(aside, path);
  };
}
