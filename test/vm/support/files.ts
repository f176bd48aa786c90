// Lists the files on a machine's disk, for comparisons before and after a test.
import type { Machine } from "./machine.ts";

/**
 * Every file except those that the system maintains itself: journals, caches, backups of the user
 * database and runtime state.
 */
export async function filesOf(machine: Machine): Promise<readonly string[]> {
  const listed = await machine.sh(
    "find / -xdev -not -path '/proc/*' -not -path '/sys/*' -not -path '/dev/*' -not -path '/tmp/*' -not -path '/var/tmp/*' -not -path '/var/log/*' -not -path '/var/lib/systemd/*' -not -path '/root/.*' -not -name '*.out' | sort; find /run | grep -i mesh || true",
  );
  return listed
    .split("\n")
    .filter(
      (path) =>
        !/^\/etc\/(?:passwd|group|shadow|gshadow)-$|^\/etc\/\.pwd\.lock$|^\/etc\/(?:sysusers|tmpfiles)\.d$/.test(
          path,
        ),
    );
}
