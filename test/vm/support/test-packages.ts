// Uncompressed packages of any executable, for tests that need several versions quickly.
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import {
  ARCHITECTURES,
  type Architecture,
  makePackages,
  writeChecksums,
} from "#systemd/packages/packages.ts";

/**
 * Returns a directory below `parent`, with the same layout as the output of `bun build.ts
 * --packages`.
 */
export function testPackages(
  parent: string,
  version: string,
  executable: string,
  architectures: readonly Architecture[] = ARCHITECTURES.slice(0, 1),
): string {
  const directory = join(parent, version);
  mkdirSync(directory, { recursive: true });
  const input = { executable, version, directory, epoch: 1_700_000_000, bundled: [] };
  const names = architectures.flatMap((architecture) =>
    makePackages({ ...input, architecture, isUncompressed: true }),
  );
  writeChecksums(directory, names);
  return directory;
}
