// Checks the kernel's version, features and sysctls.

import { SYSCTL_FILE } from "#agent/io/host-files.ts";
import type { Facts } from "#cli/check/facts.ts";
import { agentOf, hasJoined } from "#cli/check/facts.ts";
import { LABELED_PATHS } from "#cli/check/reading/selinux.ts";
import { AS_ROOT, type Finding, findingsFor } from "#cli/host/finding.ts";
import { AGENT_DOMAIN, AGENT_UNIT, SELINUX_MODULE } from "#cli/service/unit-files.ts";
import { agentPorts } from "./agent-ports.ts";

const { ok, warning, error, unseen } = findingsFor("kernel");

/** Oldest kernel that the tests have run on (Debian 11). */
const TESTED = [5, 10] as const;
/** RHEL 8. From this version on, features are probed, because distributions backport them. */
const OLDEST = [4, 18] as const;
const PORTS_MIN = 10_000;
const URING_FORBIDDEN = 2;
const ALWAYS_COOKIES = 2;

export function checkKernel(facts: Facts): readonly Finding[] {
  return [
    ...version(facts),
    ...gaps(facts),
    ...selinux(facts),
    ...uring(facts),
    ...portRange(facts),
    ...cookies(facts),
    ...callers(facts),
  ];
}

const isOlder = ([major, minor]: readonly number[], than: readonly [number, number]): boolean =>
  (major ?? 0) < than[0] || (major === than[0] && (minor ?? 0) < than[1]);

function version({ kernel: { release, hasIpv6 } }: Facts): readonly Finding[] {
  const parts = /^([0-9]+)\.([0-9]+)/.exec(release)?.slice(1).map(Number) ?? [];
  if (isOlder(parts, OLDEST))
    return [
      error(
        "version",
        `Linux ${release} is older than ${OLDEST.join(".")}, the oldest supported kernel`,
        `boot Linux ${TESTED.join(".")} or later`,
      ),
    ];
  if (isOlder(parts, TESTED))
    return [
      warning(
        "version",
        `Linux ${release} is older than the kernels of the test suite. The agent uses the features that it finds, and this check lists the missing ones`,
        `boot Linux ${TESTED.join(".")} or later when you can`,
      ),
    ];
  return [ok("version", `Linux ${release}, ${hasIpv6 ? "with" : "without"} IPv6`)];
}

function gaps(facts: Facts): readonly Finding[] {
  const { gaps: probed } = facts;
  if (probed === undefined) return [];
  if (!probed.ok) return [unseen("features", "the kernel's features", probed.error)];
  return probed.value.map(({ name, found, hint, guard }) =>
    guard === "weaker" && !hasJoined(facts)
      ? error(name, found, `upgrade the kernel and nft, or join with --accept-gap ${name}`)
      : (guard === "missing" ? error : warning)(name, found, hint),
  );
}

/** A permissive host only logs what an enforcing host denies, so its errors are warnings. */
function selinux({ selinux: found }: Facts): readonly Finding[] {
  if (found === undefined) return [];
  const { mode, hasModule, mislabeled, agentDomain = AGENT_DOMAIN } = found;
  const isEnforcing = mode === "enforcing";
  const relabel = `restorecon -RFi ${LABELED_PATHS.join(" ")}`;
  if (hasModule === undefined) return [unseen("selinux", "the SELinux module", AS_ROOT)];
  if (!hasModule)
    return [
      (isEnforcing ? error : warning)(
        "selinux",
        `SELinux is ${mode}, and its policy lacks the module ironmesh, which only the packages have`,
        `semodule -X 200 -i ${SELINUX_MODULE} -e ironmesh && ${relabel}`,
      ),
    ];
  if (mislabeled === undefined)
    return [
      unseen("selinux", "the SELinux labels", {
        why: "restorecon failed or timed out",
        hint: `sudo restorecon -Rinv ${LABELED_PATHS.join(" ")}`,
      }),
    ];
  if (mislabeled.length > 0)
    return [
      (isEnforcing ? error : warning)(
        "selinux",
        `${mislabeled[0]} has a wrong SELinux label${mislabeled.length > 1 ? `, and so do ${mislabeled.length - 1} more files` : ""}`,
        relabel,
      ),
    ];
  if (agentDomain !== AGENT_DOMAIN)
    return [
      warning(
        "selinux",
        `the agent runs in the SELinux domain ${agentDomain}, not in ${AGENT_DOMAIN}`,
        `systemctl restart ${AGENT_UNIT}`,
      ),
    ];
  return [ok("selinux", `SELinux is ${mode}, and the module ironmesh is loaded`)];
}

function uring(facts: Facts): readonly Finding[] {
  const io = agentOf(facts)?.status.io;
  if (facts.options.io === "epoll") return [ok("io_uring", "io_uring is disabled (--io epoll)")];
  if (facts.kernel.uringDisabled === URING_FORBIDDEN)
    return [
      warning(
        "io_uring",
        "io_uring is disabled, so the agent uses epoll, which costs slightly more CPU",
        "sysctl -w kernel.io_uring_disabled=0 # if your policy allows it; the agent's option --io epoll silences this warning",
      ),
    ];
  if (io === "epoll")
    return [
      ok(
        "io_uring",
        "io_uring is unavailable to the agent (system call filter or old kernel), so it uses epoll",
      ),
    ];
  return [ok("io_uring", io === undefined ? "io_uring is allowed" : "the agent uses io_uring")];
}

/**
 * Checks that the ephemeral port range excludes the agent's ports. A client that takes one during a
 * restart would prevent the agent from starting.
 */
function portRange(facts: Facts): readonly Finding[] {
  const { portRange: range, reservedPorts } = facts.kernel;
  if (range === undefined) return [];
  const [first, last] = range;
  const findings: Finding[] = [];
  const ports = [...new Set(agentPorts(facts).map(({ port }) => port))];
  const inDanger = ports.filter(
    (port) => port >= first && port <= last && !isReserved(port, reservedPorts),
  );
  if (inDanger.length > 0) {
    const wanted = [...(reservedPorts === "" ? [] : [reservedPorts]), ...inDanger].join(",");
    findings.push(
      warning(
        "port-range",
        `outgoing connections may take the agent's ports ${inDanger.join(", ")} (ip_local_port_range is ${first} to ${last})`,
        `sysctl -w net.ipv4.ip_local_reserved_ports=${wanted} # and in /etc/sysctl.d`,
      ),
    );
  }
  if (last - first < PORTS_MIN)
    findings.push(
      warning(
        "ports",
        `only ${last - first + 1} ports for outgoing connections, and each call through the mesh needs one towards its endpoint`,
        'sysctl -w net.ipv4.ip_local_port_range="32768 60999" # and in /etc/sysctl.d',
      ),
    );
  return findings.length > 0
    ? findings
    : [ok("port-range", `outgoing ports ${first} to ${last} do not overlap the agent's ports`)];
}

export const isReserved = (port: number, reserved: string): boolean =>
  reserved
    .split(",")
    .map((part) => part.split("-").map(Number))
    .some(([first = -1, last = first]) => port >= first && port <= last);

/**
 * See applyRedirect: a SYN cookie belongs to no socket, so the guard could not identify the sender
 * of the reply.
 */
const cookies = ({ kernel: { synCookies } }: Facts): readonly Finding[] =>
  synCookies === ALWAYS_COOKIES
    ? [
        error(
          "syn-cookies",
          "SYN cookies are forced for every connection, which breaks the redirect",
          "sysctl -w net.ipv4.tcp_syncookies=1 # and in /etc/sysctl.d",
        ),
      ]
    : [];

/** `meshctl join` sets these sysctls, so they may be off before it. */
function callers(facts: Facts): readonly Finding[] {
  const off = facts.kernel.hidesCallers ?? [];
  if (off.length === 0 || !hasJoined(facts) || facts.options.redirect === "none") return [];
  return [
    warning(
      "callers",
      `apps see 240.240.255.254 instead of their callers' addresses: ${off.join(", ")} is off`,
      `sysctl -w ${off.map((name) => `${name}=1`).join(" ")} # and in ${SYSCTL_FILE}`,
    ),
  ];
}
