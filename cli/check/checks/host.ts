// Checks the machine: the current user, architecture, memory, open file limits and disk space.

import type { Facts } from "#cli/check/facts.ts";
import { agentOf } from "#cli/check/facts.ts";
import { AS_ROOT, type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error } = findingsFor("host");

/** Covers the peaks that docs/operations/sizing.md lists. */
export const MEMORY_MIN_BYTES = 402_653_184;
/** Space for the stored sources, the compiled snapshot, and temporary copies of both. */
export const DISK_MIN_BYTES = 67_108_864;
/** Each proxied connection uses two descriptors. */
export const OPEN_FILES_MIN = 65_536;
const FILES_SHARE_MAX = 0.9;
const ARCHITECTURES = ["x64", "arm64"];

const mb = (bytes: number): string => `${Math.round(bytes / 1_048_576)} MB`;

export function checkHost(facts: Facts): readonly Finding[] {
  const { host, isRoot } = facts;
  return [
    isRoot
      ? ok("root", "running as root, so no check is skipped")
      : warning(
          "root",
          "not running as root, so the checks marked below are skipped",
          AS_ROOT.hint,
        ),
    ...architecture(facts),
    ...memory(facts),
    ...openFiles(facts),
    host.diskFreeBytes === undefined || host.diskFreeBytes >= DISK_MIN_BYTES
      ? ok(
          "disk",
          host.diskFreeBytes === undefined
            ? "the free disk space is unknown"
            : `${mb(host.diskFreeBytes)} free for the agent's state`,
        )
      : error(
          "disk",
          `only ${mb(host.diskFreeBytes)} are free for ${facts.options.stateDir}: the agent may fail to store a new version or certificate`,
          `free some space: df -h ${facts.options.stateDir}`,
        ),
  ];
}

function architecture({ host }: Facts): readonly Finding[] {
  const cores = `${host.cores} ${host.cores === 1 ? "core" : "cores"}`;
  return ARCHITECTURES.includes(host.architecture)
    ? [ok("architecture", `${host.architecture}, ${cores}`)]
    : [
        error(
          "architecture",
          `${host.architecture} is not a supported architecture`,
          `use a host of ${ARCHITECTURES.join(" or ")}`,
        ),
      ];
}

function memory({ host }: Facts): readonly Finding[] {
  const { memoryFreeBytes: free, memoryLimitBytes: limit, memoryBytes = 0 } = host;
  const findings: Finding[] = [];
  if (limit !== undefined && limit < MEMORY_MIN_BYTES)
    findings.push(
      warning(
        "memory-limit",
        `the agent's cgroup may use ${mb(limit)}: the kernel may kill it under load`,
        `systemctl set-property ironmesh-agent.service MemoryMax=${MEMORY_MIN_BYTES / 1_048_576}M`,
      ),
    );
  if (free !== undefined && free < MEMORY_MIN_BYTES)
    findings.push(
      warning(
        "memory",
        `only ${mb(free)} of memory are left`,
        "ps -eo rss,pid,comm --sort=-rss | head",
      ),
    );
  return findings.length > 0
    ? findings
    : [ok("memory", `${mb(free ?? 0)} of ${mb(memoryBytes)} of memory are free`)];
}

function openFiles(facts: Facts): readonly Finding[] {
  const { files } = facts.host;
  const own = agentOf(facts)?.openFilesMax;
  if (own !== undefined && own < OPEN_FILES_MIN)
    return [
      warning(
        "open-files",
        `the agent may open ${own} files: about ${Math.floor(own / 2)} connections at once`,
        "raise the limit: `LimitNOFILE=1048576` in its unit, or `ulimit -n 1048576` before `meshctl agent`",
      ),
    ];
  if (files !== undefined && files.open > files.max * FILES_SHARE_MAX)
    return [
      warning(
        "open-files",
        `${files.open} of this machine's ${files.max} file handles are in use`,
        `sysctl -w fs.file-max=${files.max * 2}`,
      ),
    ];
  return [
    ok(
      "open-files",
      own === undefined
        ? "the open file limit is sufficient"
        : `the agent may open ${own === Number.POSITIVE_INFINITY ? "any number of" : own} files`,
    ),
  ];
}
