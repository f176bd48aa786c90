// Finds a release that is past its end of life. Debian moves it to the archive at a date of its choice.
import { spawnSync } from "node:child_process";

const MIRRORS = ["http://deb.debian.org/debian", "http://archive.debian.org/debian"];

/** Undefined: no mirror has the release. */
export const findMirror = (suite: string): string | undefined =>
  MIRRORS.find((mirror) => {
    const index = `${mirror}/dists/${suite}/main/binary-amd64/Packages.xz`;
    return spawnSync("curl", ["-fsL", "-m", "60", "-o", "/dev/null", index]).status === 0;
  });

/** The reason for a skip, if there is one. */
export const needsMirror = (suite: string): string | undefined =>
  findMirror(suite) === undefined ? `needs a mirror of Debian ${suite}` : undefined;
