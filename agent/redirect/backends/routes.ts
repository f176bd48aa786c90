// Reconciles the redirect's routes and routing rules (ip-route(8), ip-rule(8)). A protocol number
// distinguishes them from those of other programs.
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";
import {
  APP_MARK,
  CONTAINER_MARK,
  DNS_MARK,
  DNS_TABLE,
  type Family,
  ROUTE_PROTOCOL,
  UDP_MARK,
  UDP_MASK,
} from "#agent/os/sys/marks.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { hex, LOOPBACK } from "#agent/redirect/plan/rules.ts";

export const FLAG: Record<Family, string> = { ip: "-4", ip6: "-6" };
/** As ip-rule(8) writes them. */
const MARKS = {
  app: hex(APP_MARK),
  dns: hex(DNS_MARK),
  udp: `${hex(UDP_MARK)}/${hex(UDP_MASK)}`,
} as const;

/**
 * One line per route or rule of ours, as `FAMILY DESCRIPTION`. kernelRoutes() uses the same format.
 */
export function plannedRoutes(plan: RedirectPlan): string[] {
  const routes = plan.routes.map(
    (route) => `${route.family} route ${route.to} table ${route.table}`,
  );
  const marks = plan.marks.map(({ family, is }) => ruleLine(family, `fwmark ${MARKS[is]}`));
  // The kernel rejects a send from loopback to another host (EINVAL) before any firewall rule could
  // mark the packet.
  const replies = plan.families.flatMap((family) =>
    plan.loopbackUdpPorts.map((port) => ruleLine(family, repliesFrom(LOOPBACK[family], port))),
  );
  // For packets that a device-bound socket sends to one of our listeners; see device-routes.ts.
  const bound = plan.families.map((family) => ruleLine(family, `to ${LOOPBACK_RANGE[family]}`));
  const ofContainers = plan.families.flatMap((family) =>
    plan.guard.containerBridges.map((name) => ruleLine(family, fromBridge(name))),
  );
  return [...routes, ...marks, ...ofContainers, ...replies, ...bound].sort();
}

const LOOPBACK_RANGE: Record<Family, string> = { ip: "127.0.0.0/8", ip6: "::1" };
const OF_CONTAINERS = `${hex(CONTAINER_MARK)}/${hex(UDP_MASK)}`;
const fromBridge = (name: string): string => `iif ${name} fwmark ${OF_CONTAINERS}`;
const repliesFrom = (address: string, port: number): string =>
  `from ${address} ipproto udp sport ${port}`;
const ruleLine = (family: Family, selector: string): string =>
  `${family} rule ${selector} table ${DNS_TABLE}`;

interface ListedRoute {
  readonly dst: string;
  readonly table?: string;
}
interface ListedRule {
  readonly priority: number;
  readonly fwmark?: string;
  readonly fwmask?: string;
  readonly iif?: string;
  readonly src?: string;
  readonly sport?: number;
  readonly dst?: string;
  readonly dstlen?: number;
  readonly table?: string;
}

export interface KernelRoutes {
  /** As in plannedRoutes(). A rule with the wrong priority also has that priority in its line. */
  readonly lines: readonly string[];
  readonly priorities: Readonly<Record<Family, number>>;
}

export async function kernelRoutes(runner: Runner): Promise<Result<KernelRoutes, string>> {
  // In parallel, because a repair is urgent.
  const [ip, ip6] = await Promise.all([routesOf("ip", runner), routesOf("ip6", runner)]);
  if (!ip.ok) return ip;
  if (!ip6.ok) return ip6;
  return ok({
    lines: [...ip.value.lines, ...ip6.value.lines].sort(),
    priorities: { ip: ip.value.priority, ip6: ip6.value.priority },
  });
}

/**
 * Returns a priority that puts our rules before all foreign ones. The kernel inserts a rule without
 * a priority before all existing rules. wg-quick(8) and multi-uplink scripts add such rules, which
 * would route our packets out of the host.
 */
function priorityAmong(rules: readonly ListedRule[]): number {
  const others = rules.filter(
    (rule) =>
      rule.priority > 0 &&
      rule.table !== "local" &&
      rule.table !== `${DNS_TABLE}` &&
      // This rule applies only to VRFs, which have their own loopback.
      !JSON.stringify(rule).includes("l3mdev"),
  );
  const first = Math.min(...others.map(({ priority }) => priority));
  return Math.max(1, Math.min(DNS_TABLE, first - 1));
}

async function routesOf(
  family: Family,
  runner: Runner,
): Promise<Result<{ readonly lines: readonly string[]; readonly priority: number }, string>> {
  const ours = ["route", "show", "table", "all", "proto", `${ROUTE_PROTOCOL}`];
  const [routes, rules] = await Promise.all([
    list<ListedRoute>(runner, family, ours),
    list<ListedRule>(runner, family, ["rule", "show"]),
  ]);
  if (!routes.ok) return routes;
  if (!rules.ok) return rules;
  const priority = priorityAmong(rules.value);
  const withPriority = (rule: ListedRule): string[] =>
    ourRule(family, rule).map((line) =>
      rule.priority === priority ? line : `${line} pref ${rule.priority}`,
    );
  const lines = [
    ...routes.value.map(({ dst, table }) => `${family} route ${dst} table ${table ?? "main"}`),
    ...rules.value.flatMap(withPriority),
  ];
  return ok({ lines, priority });
}

function ourRule(family: Family, rule: ListedRule): string[] {
  const { fwmark, fwmask, iif, table, src = "", sport, dst, dstlen } = rule;
  if (table !== `${DNS_TABLE}`) return [];
  if (dst !== undefined)
    return [ruleLine(family, `to ${dst}${dstlen === undefined ? "" : `/${dstlen}`}`)];
  if (sport !== undefined) return [ruleLine(family, repliesFrom(src, sport))];
  const mark = fwmask === undefined ? fwmark : `${fwmark}/${fwmask}`;
  if (iif !== undefined) return [ruleLine(family, `iif ${iif} fwmark ${mark}`)];
  return Object.values(MARKS).some((one) => one === mark)
    ? [ruleLine(family, `fwmark ${mark}`)]
    : [];
}

export async function list<T>(
  runner: Runner,
  family: Family,
  args: readonly string[],
): Promise<Result<T[], string>> {
  const argv = ["ip", "-j", FLAG[family], ...args];
  const result = await runner.run(argv);
  // A host without IPv6 has no IPv6 tables to list.
  if (result.code !== 0)
    return family === "ip6" && result.code !== 127 && !result.isKilled
      ? ok([])
      : err(describeFailure(argv, result));
  return ok(result.stdout.trim() === "" ? [] : (JSON.parse(result.stdout) as T[]));
}

/**
 * Adds missing routes and removes our unwanted ones. Returns true if anything changed. An empty
 * `wanted` removes all; an earlier result of kernelRoutes() rolls back. `now` is its current
 * result, if available.
 */
export async function reconcileRoutes(
  wanted: readonly string[],
  runner: Runner,
  now?: Result<KernelRoutes, string>,
): Promise<Result<boolean, string>> {
  const found = now ?? (await kernelRoutes(runner));
  if (!found.ok) return found;
  const { lines, priorities } = found.value;
  const surplus = lines.filter((line, i) => !wanted.includes(line) || lines.indexOf(line) !== i);
  const missing = wanted.filter((line) => !lines.includes(line));
  // Add before removing, so that a rule that changes priority is never absent.
  for (const argv of [
    ...missing.map((line) => addition(line, priorities)),
    ...surplus.map(removal),
  ]) {
    const result = await runner.run(argv);
    if (result.code !== 0) return err(describeFailure(argv, result));
  }
  return ok(missing.length + surplus.length > 0);
}

const PROTOCOL = ["protocol", `${ROUTE_PROTOCOL}`];
/** For programs' connections to the agent. See tuneForLocalPeer() in agent/os/loop/socket.ts. */
export const CONGESTION_CONTROL = ["congctl", "reno"];

function addition(line: string, priorities: KernelRoutes["priorities"]): string[] {
  const [name, kind, to = "", , table = ""] = line.split(" ");
  const family = name === "ip6" ? "ip6" : "ip";
  const flag = FLAG[family];
  if (kind === "rule") {
    const preference = line.includes(" pref ") ? [] : ["pref", `${priorities[family]}`];
    return ["ip", flag, "rule", "add", ...line.split(" ").slice(2), ...preference, ...PROTOCOL];
  }
  // A program's source would otherwise be the virtual IP that it dials. The agent then sets the
  // host's address (agent/redirect/virtual-sources.ts).
  const source = family === "ip" && table === "local" ? ["src", "127.0.0.1"] : [];
  return [
    "ip",
    flag,
    "route",
    "add",
    "local",
    to,
    "dev",
    "lo",
    "table",
    table,
    ...PROTOCOL,
    ...source,
    ...CONGESTION_CONTROL,
  ];
}

function removal(line: string): string[] {
  const [family, kind, to = "", , table = ""] = line.split(" ");
  const flag = FLAG[family === "ip6" ? "ip6" : "ip"];
  return kind === "rule"
    ? ["ip", flag, "rule", "del", ...line.split(" ").slice(2)]
    : ["ip", flag, "route", "del", "local", to, "table", table, ...PROTOCOL];
}
