// Tests that other programs' rules let the mesh's packets pass within this host: at the start, and
// after the rules change (docs/design/redirect.md). It never changes those rules.
import { SELF_TEST_PORT } from "#agent/api/schema/constants.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { SLACK_MS, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { preservesSources } from "#agent/os/host/fwmark-accept.ts";
import { type DeviceAddress, deviceAddresses } from "#agent/os/host/host-facts.ts";
import { type LocalPath, PathProbe } from "#agent/os/host/path-probe.ts";
import { addressBytes, readIpv4, readIpv6 } from "#agent/os/loop/address.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { type Family, RESERVED_CALLER, SELF_TEST_PRIORITY } from "#agent/os/sys/marks.ts";
import { FOREIGN_ADDRESS } from "#agent/os/tcp/transparent-dial.ts";
import { findBlockedContainers } from "#agent/redirect/guard/rules/blocked-containers.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import { BlockingRuleFinder } from "./blocking-rule.ts";
import type { RedirectPlan } from "./plan/plan.ts";
import { LOOPBACK } from "./plan/rules.ts";
import type { RedirectReconciler } from "./reconciler.ts";

/** The kernel reports no change of a set's elements or of legacy iptables. */
const EVERY_MS = 10_000;
/** Waits of one probe, because another CPU may deliver its packets. */
const WAITS_MS = [2, 8, 40];
/** A path is blocked after this many probes, which outlast the reload of a firewall. */
const PROBES = 10;
const DEVICES_MAX = 32;

export interface SelfTestDeps {
  readonly reconciler: Pick<
    RedirectReconciler,
    "settled" | "isRemoved" | "listAntiSpoofing" | "repair"
  >;
  readonly runner: Runner;
  readonly timers: Timers;
  readonly log: Log;
  resolvers(): readonly string[];
  /** Called when a path becomes blocked or open. */
  onChange(): void;
}

export class SelfTest {
  readonly #deps: SelfTestDeps;
  readonly #finder: BlockingRuleFinder;
  readonly task: PeriodicTask;
  /** The devices that the guard lists. Undefined: those of an earlier agent. */
  #devices: string | undefined;
  #blocked: readonly LocalPath[] = [];
  #rule: string | undefined;
  /** The blocked paths that have no alternative. */
  #fatal: readonly LocalPath[] = [];
  #ofContainers: AgentWarning | undefined;

  constructor(deps: SelfTestDeps) {
    this.#deps = deps;
    this.#finder = new BlockingRuleFinder(deps.runner);
    this.task = new PeriodicTask({ everyMs: EVERY_MS, slackMs: SLACK_MS }, deps, () => this.#run());
  }

  /** False if a query to this resolver would be lost on its way to the agent or back. */
  canCapture(resolver: string): boolean {
    return !this.#blocked.some(({ is, to }) => is === "dns" && to === resolver);
  }

  /** Does not make the agent unready, because the host's own programs are served. */
  get containerWarning(): AgentWarning | undefined {
    return this.#ofContainers && !this.#deps.reconciler.isRemoved ? this.#ofContainers : undefined;
  }

  get warning(): AgentWarning | undefined {
    const [path] = this.#fatal;
    if (path === undefined || this.#deps.reconciler.isRemoved) return undefined;
    const rule =
      this.#rule ?? "nft traces no drop, so see the counters of `iptables-legacy-save -c`";
    const names = path.is === "dns" ? "; DNS capture is off, so only outside names resolve" : "";
    return {
      code: "local_path_blocked",
      unavailable: { dns: "mesh names", outbound: "outbound traffic", app: "inbound traffic" }[
        path.is
      ],
      message: `the host's firewall blocks ${describe(path)}: ${rule}${names}`,
      hint: "accept all packets on the device lo before that rule, and the agent's DNS queries; the agent then recovers by itself",
    };
  }

  async #run(): Promise<void> {
    const { reconciler } = this.#deps;
    const plan = reconciler.settled;
    if (plan === undefined) return;
    await this.#checkContainers(plan);
    const devices = preservesSources()
      ? deviceAddresses()
          .filter(({ address }) => plan.families.includes(familyOf(address)))
          .slice(0, DEVICES_MAX)
      : [];
    const paths = pathsOf(plan, this.#deps.resolvers(), devices);
    const failed = await this.#failing(paths, "unchanged");
    const tied = await this.#withAntiSpoofing(devices, failed);
    if (reconciler.settled === undefined) return;
    await this.#list(plan, failed.length > 0, tied);
    // The guard rewrites the requests from those devices only for real clients.
    let blocked = failed.filter(({ is, to }) => is !== "app" || !tied.some(has(to)));
    blocked = await this.#failing(blocked, "traced");
    if (JSON.stringify(blocked) !== JSON.stringify(this.#blocked)) {
      const confirmed = await this.#confirm(blocked);
      if (confirmed === undefined) return;
      this.#blocked = confirmed;
      this.#deps.onChange();
    }
    await this.#report(fatalOf(this.#blocked, paths, plan));
  }

  async #checkContainers({ guard }: RedirectPlan): Promise<void> {
    const { runner, log } = this.#deps;
    const hasContainers = guard.containerBridges.length > 0;
    const found = hasContainers
      ? await findBlockedContainers(GUARD_TABLE.owned, runner)
      : undefined;
    if (found && found.message !== this.#ofContainers?.message)
      log.error(found.message, { hint: found.hint });
    this.#ofContainers = found;
  }

  /** Returns the paths that stay blocked, or undefined if the mesh's own rules may be the cause. */
  async #confirm(paths: readonly LocalPath[]): Promise<readonly LocalPath[] | undefined> {
    const { reconciler } = this.#deps;
    let blocked = paths;
    for (let probes = 1; probes < PROBES; probes++)
      blocked = await this.#failing(blocked, "traced");
    if (blocked.length === 0) return blocked;
    const hasRepaired = await reconciler.repair();
    blocked = await this.#failing(blocked, "traced");
    return hasRepaired || reconciler.settled === undefined ? undefined : blocked;
  }

  /**
   * Returns the devices whose clients a rule drops on loopback because of their network. Two
   * neighbours must fail, because one may be banned. Another source must pass, because a firewall
   * may admit only some ports.
   */
  async #withAntiSpoofing(
    devices: readonly DeviceAddress[],
    failed: readonly LocalPath[],
  ): Promise<DeviceAddress[]> {
    const suspects = devices.filter(({ address }) =>
      failed.some(({ is, to }) => is === "app" && to === address),
    );
    const found = suspects.map(async (device) => {
      const to = device.address;
      const from = (from: string): LocalPath => ({ is: "app", from, to });
      const others = [FOREIGN_ADDRESS[familyOf(to)], to].map(from);
      const [ofNeighbour, ofOthers] = await Promise.all([
        this.#failing([from(neighbourOf(to, 2))], "unchanged"),
        this.#failing(others, "rewritten"),
      ]);
      return ofNeighbour.length > 0 && ofOthers.length < others.length ? [device] : [];
    });
    return (await Promise.all(found)).flat();
  }

  async #list(
    plan: RedirectPlan,
    hasFailed: boolean,
    tied: readonly DeviceAddress[],
  ): Promise<void> {
    // Docker has a rule for each container's address, which no probe would find.
    const isNeeded = hasFailed || plan.guard.containerBridges.length > 0;
    const names = isNeeded ? [...new Set(["lo", ...tied.map(({ name }) => name)])] : [];
    const isNew = names.join() !== this.#devices;
    // Also if nothing is new, because a recreated guard has empty sets.
    if (!isNew && !isNeeded) return;
    if (await this.#deps.reconciler.listAntiSpoofing(names, isNew)) this.#devices = names.join();
  }

  async #report(fatal: readonly LocalPath[]): Promise<void> {
    const { log } = this.#deps;
    const [path] = fatal;
    const isSame = JSON.stringify(path) === JSON.stringify(this.#fatal[0]);
    // Each run traces again, because a second rule may block the path after the first is mended.
    const rule = path && (await this.#trace(path));
    if (isSame && (rule === undefined || rule === this.#rule)) return;
    this.#rule = rule;
    this.#fatal = fatal;
    const { warning } = this;
    if (warning === undefined) log.info("the host's firewall no longer blocks the mesh");
    else log.error(warning.message, { hint: warning.hint });
  }

  async #trace(path: LocalPath): Promise<string | undefined> {
    let isTracing = true;
    const rule = this.#finder.find();
    void rule.then(() => {
      isTracing = false;
    });
    while (isTracing && (await this.#failing([path], "traced")).length > 0);
    return await rule;
  }

  /** Probes all paths at once, and returns those on which a packet is lost. */
  async #failing(
    paths: readonly LocalPath[],
    mode: keyof typeof SELF_TEST_PRIORITY,
  ): Promise<LocalPath[]> {
    const probes = paths.map((path) => new PathProbe(path, SELF_TEST_PRIORITY[mode]));
    const waiting = (): LocalPath[] => paths.filter((_, i) => probes[i]?.isWaiting());
    for (const waitMs of WAITS_MS)
      if (waiting().length > 0)
        await new Promise<void>((resolve) => this.#deps.timers.after(waitMs, resolve));
    const failed = waiting();
    for (const probe of probes) probe.close();
    return failed;
  }
}

const familyOf = (address: string): Family => (isIpv6Text(address) ? "ip6" : "ip");
const has =
  (wanted: string) =>
  ({ address }: DeviceAddress): boolean =>
    address === wanted;

/** An address near `address`, which is not the first or last of its /24. */
function neighbourOf(address: string, distance: number): string {
  const bytes = Uint8Array.from(addressBytes(address));
  const last = bytes.at(-1) ?? 0;
  bytes[bytes.length - 1] = last & 4 ? last - distance : last + distance;
  return (isIpv6Text(address) ? readIpv6 : readIpv4)(bytes, 0);
}

function pathsOf(
  { families }: RedirectPlan,
  resolvers: readonly string[],
  devices: readonly DeviceAddress[],
): LocalPath[] {
  const toLoopback = devices.length === 0 ? [] : families;
  return [
    ...resolvers.flatMap((to) =>
      families.includes(familyOf(to)) ? [{ is: "dns", to } as const] : [],
    ),
    ...families.map((family): LocalPath => {
      const listener = { address: LOOPBACK[family], port: SELF_TEST_PORT };
      return { is: "outbound", to: RESERVED_CALLER[family], listener };
    }),
    ...devices.map(({ address: to }) => ({ is: "app", from: neighbourOf(to, 1), to }) as const),
    ...toLoopback.map(
      (ip) => ({ is: "app", from: FOREIGN_ADDRESS[ip], to: LOOPBACK[ip] }) as const,
    ),
  ];
}

/**
 * Returns the blocked paths of each kind that has no open one. A firewall may close one resolver,
 * one network or all of IPv6 on purpose, but mesh names lead most programs to IPv4.
 */
function fatalOf(
  blocked: readonly LocalPath[],
  paths: readonly LocalPath[],
  { guard }: RedirectPlan,
): LocalPath[] {
  const hasApps = guard.tcpPorts.length + guard.openPorts.length + guard.udpPorts.length > 0;
  return (["dns", "outbound", ...(hasApps ? ["app"] : [])] as const).flatMap((kind) => {
    const all = paths.filter(
      ({ is, to }) => is === kind && (is !== "app" || to !== LOOPBACK[familyOf(to)]),
    );
    const ofIpv4 = all.filter(({ to }) => !isIpv6Text(to));
    const needed = ofIpv4.length > 0 ? ofIpv4 : all;
    const isBlocked = ({ to }: LocalPath): boolean =>
      blocked.some((path) => path.is === kind && path.to === to);
    return needed.every(isBlocked) ? needed : [];
  });
}

function describe(path: LocalPath): string {
  if (path.is === "dns") return `DNS between programs and the agent (resolver ${path.to})`;
  return path.is === "outbound"
    ? "connections from programs to the agent"
    : `connections from the agent to apps (${path.from} to ${path.to} on lo)`;
}
