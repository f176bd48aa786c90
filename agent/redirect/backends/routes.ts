// Reconciles the redirect's routes and routing rules (ip-route(8), ip-rule(8)). A protocol number
// distinguishes them from those of other programs, whichever build made them. So does a rule's table.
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
  readonly type?: string;
  readonly dst: string;
  readonly table?: string;
}
interface ListedRule {
  readonly priority: number;
  /** The selectors and the action, as arguments of ip-rule(8). */
  readonly text: string;
  readonly isOurs: boolean;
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
    // The rule with l3mdev applies only to VRFs, which have their own loopback.
    ({ priority, text, isOurs }) => priority > 0 && !isOurs && !/table local\b|l3mdev/.test(text),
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
    listing(runner, family, ["ip", FLAG[family], "rule", "show"]),
  ]);
  if (!routes.ok) return routes;
  if (!rules.ok) return rules;
  const all = rules.value.split("\n").flatMap(parseRule);
  const priority = priorityAmong(all);
  const lines = [
    ...routes.value.map(
      ({ type = "unicast", dst, table = "main" }) =>
        `${family} route ${dst} table ${table}${type === "local" ? "" : ` type ${type}`}`,
    ),
    ...all
      .filter(({ isOurs }) => isOurs)
      .map(
        ({ text, priority: at }) => `${family} rule ${text}${at === priority ? "" : ` pref ${at}`}`,
      ),
  ];
  return ok({ lines, priority });
}

/** Reads the text form, which ip accepts again. It therefore also suits unknown selectors. */
function parseRule(line: string): ListedRule[] {
  const [, priority, listed] = /^(\d+):\s+(.*\S)/.exec(line) ?? [];
  if (listed === undefined) return [];
  const text = listed
    .replace(/from all | \[(detached|unresolved)\]| proto \S+/g, "")
    .replace(/\blookup /, "table ")
    .replace("ipproto-17", "udp") // on a host without /etc/protocols
    .replace(/^(fwmark \S+) (iif \S+)/, "$2 $1");
  const isOurs = usesOurTable(text) || `${listed} `.includes(` proto ${ROUTE_PROTOCOL} `);
  return [{ priority: Number(priority), text, isOurs }];
}

const usesOurTable = (text: string): boolean => `${text} `.includes(`table ${DNS_TABLE} `);

export async function list<T>(
  runner: Runner,
  family: Family,
  args: readonly string[],
): Promise<Result<T[], string>> {
  const json = await listing(runner, family, ["ip", "-j", FLAG[family], ...args]);
  return json.ok ? ok(json.value.trim() === "" ? [] : (JSON.parse(json.value) as T[])) : json;
}

async function listing(
  runner: Runner,
  family: Family,
  argv: readonly string[],
): Promise<Result<string, string>> {
  const result = await runner.run(argv);
  if (result.code === 0) return ok(result.stdout);
  // A host without IPv6 has no IPv6 tables to list.
  const lacksIpv6 = family === "ip6" && result.code !== 127 && !result.isKilled;
  return lacksIpv6 ? ok("") : err(describeFailure(argv, result));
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
  passesLeft = wanted.length,
): Promise<Result<boolean, string>> {
  const found = now ?? (await kernelRoutes(runner));
  if (!found.ok) return found;
  const { lines, priorities } = found.value;
  const surplus = lines.filter((line, i) => !wanted.includes(line) || lines.indexOf(line) !== i);
  const missing = wanted.filter((line) => !lines.includes(line));
  // The kernel deletes the first rule that has the given selectors, so rules with more go first.
  surplus.sort((a, b) => b.length - a.length);
  // Add before removing, so that a rule that changes priority is never absent.
  for (const argv of [
    ...missing.map((line) => addition(line, priorities)),
    ...surplus.map((line) => removal(line, priorities)),
  ]) {
    const result = await runner.run(argv);
    if (result.code !== 0) return err(describeFailure(argv, result));
  }
  // A deletion may have hit a wanted rule with further selectors. The next pass adds that again,
  // behind the unwanted one.
  if (wanted.length > 0 && surplus.length > 0 && passesLeft > 0) {
    const again = await reconcileRoutes(wanted, runner, undefined, passesLeft - 1);
    if (!again.ok) return again;
  }
  return ok(missing.length + surplus.length > 0);
}

const PROTOCOL = ["protocol", `${ROUTE_PROTOCOL}`];
/** For programs' connections to the agent. See tuneForLocalPeer() in agent/os/loop/socket.ts. */
export const CONGESTION_CONTROL = ["congctl", "reno"];

/** The arguments that identify a rule's line. */
function ruleArguments(line: string, priorities: KernelRoutes["priorities"]): string[] {
  const [family, , ...words] = line.split(" ");
  const priority = priorities[family === "ip6" ? "ip6" : "ip"];
  return words.includes("pref") ? words : [...words, "pref", `${priority}`];
}

function addition(line: string, priorities: KernelRoutes["priorities"]): string[] {
  const [name, kind, to = "", , table = ""] = line.split(" ");
  const family = name === "ip6" ? "ip6" : "ip";
  const flag = FLAG[family];
  if (kind === "rule")
    return ["ip", flag, "rule", "add", ...ruleArguments(line, priorities), ...PROTOCOL];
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

function removal(line: string, priorities: KernelRoutes["priorities"]): string[] {
  const [family, kind, to = "", , table = "", , type = "local"] = line.split(" ");
  const flag = FLAG[family === "ip6" ? "ip6" : "ip"];
  if (kind === "route") return ["ip", flag, "route", "del", type, to, "table", table, ...PROTOCOL];
  const protocol = usesOurTable(line) ? [] : PROTOCOL;
  return ["ip", flag, "rule", "del", ...ruleArguments(line, priorities), ...protocol];
}
