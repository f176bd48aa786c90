// Notices when another program changed the redirect's rules or routes, when the guard's holder died, and when the guard refused somebody. It
// looks when the kernel reports a change (agent/os/host/host-changes.ts), and once a second for what the kernel does not report.
import { SLACK_MS, type Timer, type Timers } from "../base/clock.ts";
import type { Log } from "../base/log.ts";
import { chainName, setName } from "./backends/iptables.ts";
import { NFT_TABLE, nftChains } from "./backends/nft.ts";
import type { Growth } from "./guard/apply.ts";
import { guardChains, NOTIFY_QUOTA, REFUSED_SECONDS } from "./guard/ruleset.ts";
import type { RedirectPlan } from "./plan/plan.ts";

export interface NftObject {
  readonly family: "inet" | "ip" | "ip6";
  readonly table: string;
  readonly name: string;
}

/** agent/os/netlink/kernel-rules.ts */
export interface KernelRules {
  packets(counters: readonly NftObject[]): readonly (number | undefined)[];
  chainState(chain: NftObject): string | undefined;
  isDormant(table: string): boolean;
  generation(): number | undefined;
  fingerprint(counters: readonly NftObject[], ipsets: readonly string[]): () => number | undefined;
  resetQuota(quota: NftObject): void;
  elementsOfIpset(name: string): number | undefined;
  legacyEntries(family: "ip" | "ip6", table: string): number | undefined;
  routes(): readonly number[];
}

export interface DriftDetectorDeps {
  readonly kernel: KernelRules;
  readonly timers: Timers;
  readonly log: Log;
  /** Callers of the last seconds. */
  listRefused(withinSeconds: number): Promise<readonly string[]>;
  /** The operator took the rules away (`meshctl redirect remove`): they come back with the next version. */
  isRemoved(): boolean;
  /** Takes away what only this process can. */
  remove(): Promise<void>;
  /** Tells conntrack of connections that it forgot. */
  restoreConntrack(): Promise<void>;
  /** Compares everything with the plan, and mends it. Resolves when that is done. */
  repair(): Promise<void>;
}

const CHECK_EVERY_MS = 1_000;
/** Routes are read in one of so many looks, in case the kernel's report of a change was lost. */
const ROUTES_EVERY_CHECKS = 5;
/** Chains are read whenever the kernel counted a transaction, and in one of so many looks anyway. */
const READ_EVERY_CHECKS = 60;
/** The kernel counts an ipset's elements by walking through them. So larger sets are counted less often, at this many elements a look.
 *  A caller that a lost element concerns is refused by the guard, which causes a look at once. */
const ELEMENTS_PER_CHECK = 500;
/** After a repair: a program that reloads a firewall may not be through with it. */
const RECHECK_MS = 250;
/** Another program may hold iptables' lock for a while. */
const REPAIR_AGAIN_MS = 5_000;
/** Repairs in a row. Then each waits for REPAIR_AGAIN_MS, so that a program that removes the rules again and again does not keep the agent busy. */
const REPAIRS_MAX = 10;
/** A second without changes makes up for this part of a repair. */
const REPAIR_DECAY = 0.1;
/** Whoever is refused on purpose, again and again, must not keep the agent busy. */
const CHECKS_BETWEEN_LOGS = 10;
const CLIENTS_LOGGED_MAX = 5;

const REDIRECT = NFT_TABLE.replace("inet ", "");
const GUARD = "ironmesh_guard";
const COPY = "ironmesh_guard_copy";
const UNTRACKED_COUNTER = { family: "inet", table: GUARD, name: "forgotten" } as const;

/** Packets that the guards counted. */
interface Counts {
  /** Of connections that conntrack does not know. */
  readonly untracked: number;
  /** First packets, by guard, the held one first; undefined: there is no such guard. */
  readonly refused: readonly (number | undefined)[];
}

/** Texts by the place they were read from. */
type Reading = ReadonlyMap<string, string>;

export class DriftDetector {
  readonly #deps: DriftDetectorDeps;
  #timer: Timer | undefined;
  #chains: readonly NftObject[] = [];
  #guardChains: readonly NftObject[] = [];
  #ipsets: readonly string[] = [];
  /** 1: the fingerprint covers the ipsets. */
  #ipsetsEveryChecks = 1;
  #known: Reading = new Map();
  /** Of the kernel's tables, when they were read last. */
  #generation: number | undefined;
  #checksSinceRead = 0;
  #fingerprint: () => number | undefined = () => undefined;
  /** Taken before the last close look. */
  #lastFingerprint: number | undefined;
  #atStop: Reading = new Map();
  #knownLegacy = "";
  /** Chains are those of legacy iptables, which cannot be asked for one by one. */
  #isLegacy = false;
  #isIntact = true;
  #repairs = 0;
  #refused = 0;
  /** Packets of forgotten connections, now and when the bell was last made ready. */
  #untracked = 0;
  #untrackedAtReset = 0;
  #loggedRefused = 0;
  /** Counters of refused connections, the held guard's first. */
  #counters: readonly NftObject[] = [];
  #isRemoved = false;
  /** Nothing that it can see changed. */
  #isComparing = false;
  /** Until begin() says what there should be. */
  #isStopped = true;
  #needsCompare = false;
  /** When it was last as planned. */
  #hadGuard = false;
  /** At first all that the kernel remembers: what happened while no agent ran. */
  #checksSinceLog = REFUSED_SECONDS;

  constructor(deps: DriftDetectorDeps) {
    this.#deps = deps;
  }

  /** Connections that the guard refused since its rules were made. */
  get refused(): number {
    return this.#refused;
  }

  /** False from the moment a change is noticed until it is repaired. */
  get isIntact(): boolean {
    return this.#isIntact;
  }

  /** The kernel is as planned now. `openTable`: what guards the ports that are open while no agent runs. `hasChanged`: rules were made or mended; another
   *  program may have changed them since, before they are read here, so all are compared once more. */
  start(plan: RedirectPlan, openTable: string | undefined, hasChanged = false): void {
    if (hasChanged && this.#isComparing && this.#isIntact)
      this.#deps.log.warn("another program changed the redirect rules; they are restored");
    const isFirst = this.#known.size === 0;
    this.#isIntact = true;
    this.#counters = [GUARD, COPY, openTable]
      .filter((table) => table !== undefined)
      .map((table) => ({ family: "inet", table, name: "refused" }));
    this.#chains = chainObjects(plan);
    this.#guardChains = guardChainObjects(plan);
    this.#ipsets =
      plan.backend === "nft" ? [] : plan.families.map((family) => setName("endpoints", family));
    this.#generation = this.#deps.kernel.generation();
    const counts = this.#count();
    this.#known = this.#read(counts);
    this.#makeFingerprint(counts.refused[0] !== undefined);
    this.#knownLegacy = this.#readLegacy();
    this.#isLegacy = /\d/.test(this.#knownLegacy);
    // A change since stop() may not have been compared.
    this.#needsCompare = hasChanged || this.#differences(this.#atStop).length > 0;
    // The first time there is no earlier reading. What is missing now may have gone since the comparison.
    this.#needsCompare ||= isFirst && [...this.#known.values()].includes("-");
    this.#hadGuard = counts.refused[0] !== undefined;
    this.#isStopped = false;
    this.#scheduleCheck(this.#needsCompare ? RECHECK_MS : CHECK_EVERY_MS);
  }

  /** Without the guard, a lost element lets plaintext pass. So the ipsets are then counted at every look. */
  #makeFingerprint(hasGuard: boolean): void {
    const elements = this.#ipsets.reduce(
      (sum, name) => sum + (Number(this.#known.get(name)) || 0),
      0,
    );
    this.#ipsetsEveryChecks = hasGuard ? Math.max(1, Math.ceil(elements / ELEMENTS_PER_CHECK)) : 1;
    const ipsets = this.#ipsetsEveryChecks === 1 ? this.#ipsets : [];
    this.#fingerprint = this.#deps.kernel.fingerprint(
      [UNTRACKED_COUNTER, ...this.#counters],
      ipsets,
    );
    this.#lastFingerprint = undefined;
  }

  /** Instead of begin(), after a change of endpoints alone. That change compared nothing, so a comparison that was due stays due. */
  onEndpointsChanged(plan: RedirectPlan, openTable: string | undefined, growth: Growth): void {
    const neededCompare = this.#needsCompare;
    const expected = new Map(this.#known);
    for (const family of plan.families) {
      const name = setName("endpoints", family);
      const size = Number(expected.get(name));
      if (!Number.isNaN(size)) expected.set(name, `${size + growth[family]}`);
    }
    const hasLegacyChanged = this.#readLegacy() !== this.#knownLegacy;
    this.#atStop = expected;
    this.start(plan, openTable);
    this.#needsCompare ||= neededCompare || hasLegacyChanged;
    // At once, because the next version would cancel the timer again.
    if (this.#needsCompare) this.#scheduleCheck(0);
  }

  /** The kernel is not as planned: the last change failed. */
  scheduleRepair(): void {
    this.#timer?.cancel();
    this.#isStopped = false;
    this.#timer = this.#deps.timers.after(REPAIR_AGAIN_MS, () => void this.#deps.repair());
  }

  stop(): void {
    if (!this.#isStopped) this.#atStop = this.#read(this.#count());
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /** Call when the kernel reports a change, the agent's own included. */
  checkNow(): void {
    const counts = this.#count();
    this.#checkUntracked(counts);
    if (!this.#isIntact || this.#isRemoved || this.#repairs >= REPAIRS_MAX) return;
    if (this.#isStopped) {
      // We are changing the rules ourselves, and never remove all of them. begin() compares.
      const isThere = this.#chains.some(
        (chain) => this.#deps.kernel.chainState(chain) !== undefined,
      );
      if (!isThere && this.#chains.length > 0 && !this.#isLegacy && !this.#deps.isRemoved())
        this.#logChanged(this.#chains.map(textOf));
      return;
    }
    if (!this.#findRefusals(counts) && this.#differences(this.#read(counts)).length === 0) return;
    this.#generation = this.#lastFingerprint = undefined; // all is read once more
    this.#scheduleCheck(0);
  }

  /** The guard dropped a packet of a connection that conntrack does not know. */
  #checkUntracked({ untracked }: Counts): void {
    if (this.#chains.length === 0) return; // nothing is applied yet, so nothing is known of them
    const isNew = untracked > this.#untracked;
    this.#untracked = untracked;
    if (isNew) void this.#deps.restoreConntrack();
  }

  /** True: somebody was refused, and that was not told lately. */
  #findRefusals(counts: Counts): boolean {
    const refused = counts.refused.reduce<number>((sum, count) => sum + (count ?? 0), 0);
    if (refused < this.#loggedRefused) this.#loggedRefused = 0; // its rules were made anew
    if (refused !== this.#refused || this.#untracked !== this.#untrackedAtReset)
      for (const { table } of this.#counters)
        this.#deps.kernel.resetQuota({ family: "inet", table, name: NOTIFY_QUOTA });
    this.#refused = refused;
    this.#untrackedAtReset = this.#untracked;
    return refused > this.#loggedRefused && this.#checksSinceLog > CHECKS_BETWEEN_LOGS;
  }

  #scheduleCheck(afterMs = CHECK_EVERY_MS): void {
    if (this.#isStopped) return; // while it looked
    this.#timer?.cancel();
    const slackMs = afterMs === CHECK_EVERY_MS ? SLACK_MS : 0;
    this.#timer = this.#deps.timers.after(afterMs - slackMs, this.#quickCheck, slackMs);
  }

  /** Runs once a second for months, with cold caches. It compares one number, and looks closely only if that changed. */
  readonly #quickCheck = (): void => {
    const fingerprint = this.#fingerprint();
    const isSame = fingerprint !== undefined && fingerprint === this.#lastFingerprint;
    this.#lastFingerprint = fingerprint;
    this.#checksSinceRead++;
    if (this.#checksSinceRead % ROUTES_EVERY_CHECKS === 0 && !this.#hasKnownRoutes())
      this.#checksSinceRead = READ_EVERY_CHECKS;
    const every = this.#ipsetsEveryChecks;
    if (every > 1 && this.#checksSinceRead % every === 0 && !this.#hasKnownIpsets())
      this.#checksSinceRead = READ_EVERY_CHECKS;
    if (!isSame || this.#checksSinceRead >= READ_EVERY_CHECKS || this.#hasWork()) {
      void this.#fullCheck();
      return;
    }
    this.#checksSinceLog++;
    this.#scheduleCheck();
  };

  #hasKnownRoutes(): boolean {
    return this.#deps.kernel.routes().join() === this.#known.get("routes");
  }

  #hasKnownIpsets(): boolean {
    const { kernel } = this.#deps;
    return this.#ipsets.every(
      (name) => `${kernel.elementsOfIpset(name) ?? "-"}` === this.#known.get(name),
    );
  }

  /** True for all that the fingerprint does not cover. */
  #hasWork(): boolean {
    const isBusy = this.#isRemoved || this.#needsCompare || this.#repairs > 0;
    return (
      isBusy || this.#refused !== this.#loggedRefused || this.#isLegacy || this.#deps.isRemoved()
    );
  }

  async #fullCheck(): Promise<void> {
    const wasRemoved = this.#isRemoved;
    this.#isRemoved = this.#deps.isRemoved();
    if (!this.#isRemoved && !wasRemoved) return await this.#checkRules();
    if (!this.#isRemoved) {
      // `meshctl redirect apply` may not be through with it: compared at the next look.
      this.#deps.log.info("the redirect is applied again");
      this.#needsCompare = true;
      this.#scheduleCheck();
      return;
    }
    await this.#deps.remove();
    if (!wasRemoved)
      this.#deps.log.warn(
        "`meshctl redirect remove` removed the redirect; it returns with the next version or `meshctl redirect apply`",
      );
    this.#scheduleCheck();
  }

  async #checkRules(): Promise<void> {
    const { repair } = this.#deps;
    this.#checksSinceLog++;
    const counts = this.#count();
    this.#checkUntracked(counts);
    const shouldLog = this.#findRefusals(counts);
    const now = this.#mustReadChains() ? this.#read(counts) : this.#readUnreported(counts);
    const changed = this.#differences(now);
    if (shouldLog) await this.#logRefusals();
    if (changed.length > 0) this.#logChanged(changed);
    const needsCompare =
      this.#needsCompare || shouldLog || this.#readLegacy() !== this.#knownLegacy;
    if (this.#isStopped) return;
    if (changed.length === 0) this.#repairs = Math.max(0, this.#repairs - REPAIR_DECAY);
    if (changed.length === 0 && !needsCompare) this.#scheduleCheck();
    else if (changed.length > 0 && this.#repairs++ >= REPAIRS_MAX) this.scheduleRepair();
    else {
      this.#isComparing = changed.length === 0;
      await repair(); // which begins anew
      this.#isComparing = false;
    }
  }

  #logChanged(changed: readonly string[]): void {
    this.#isIntact = false;
    const { log } = this.#deps;
    if (this.#hadGuard && this.#count().refused[0] === undefined)
      log.warn("the guard is gone: the process that holds it ended; making it again");
    else if (this.#repairs < REPAIRS_MAX)
      log.warn("another program changed the redirect rules; restoring them", { changed });
    else
      log.error(
        "another program changes the redirect rules again and again; restoring them every 5 s only: find and stop that program (`nft monitor`)",
        { changed },
      );
  }

  async #logRefusals(): Promise<void> {
    const connections = this.#refused - this.#loggedRefused;
    const seconds = Math.min(this.#checksSinceLog, REFUSED_SECONDS);
    this.#loggedRefused = this.#refused;
    this.#checksSinceLog = 0;
    const from = await this.#deps.listRefused(seconds + 1);
    this.#deps.log.warn("refused plaintext connections that were not redirected", {
      connections,
      from: from.slice(0, CLIENTS_LOGGED_MAX),
    });
  }

  #count(): Counts {
    const [untracked = 0, ...refused] = this.#deps.kernel.packets([
      UNTRACKED_COUNTER,
      ...this.#counters,
    ]);
    return { untracked, refused };
  }

  /** False: the chains are as they were read last. */
  #mustReadChains(): boolean {
    const generation = this.#deps.kernel.generation();
    const isSame = generation !== undefined && generation === this.#generation;
    this.#generation = generation;
    if (isSame && this.#checksSinceRead < READ_EVERY_CHECKS) return false;
    this.#checksSinceRead = 0;
    return true;
  }

  /** Changes when rules, tables or routes come or go, when a base chain is changed, and when a table of ours becomes dormant. */
  #read(counts: Counts): Reading {
    const { kernel } = this.#deps;
    const reading = this.#readUnreported(counts);
    for (const chain of this.#chains) reading.set(textOf(chain), kernel.chainState(chain) ?? "-");
    // One entry for each table, so that the log does not list every chain of a guard that is gone.
    for (const table of [GUARD, COPY]) {
      const chains = this.#guardChains.filter((chain) => chain.table === table);
      reading.set(`chains of ${table}`, chains.map((chain) => kernel.chainState(chain)).join("/"));
    }
    for (const table of [REDIRECT, GUARD, COPY])
      reading.set(`flags of ${table}`, kernel.isDormant(table) ? "-" : "+");
    reading.set("routes", kernel.routes().join());
    return reading;
  }

  /** What goes without a report of the kernel: tables of a process that ended, and elements of ipsets. */
  #readUnreported({ refused }: Counts): Map<string, string> {
    const { kernel } = this.#deps;
    const reading = new Map<string, string>();
    this.#counters.forEach(({ table }, i) => {
      reading.set(table, refused[i] === undefined ? "-" : "+");
    });
    for (const name of this.#ipsets) reading.set(name, `${kernel.elementsOfIpset(name) ?? "-"}`);
    return reading;
  }

  /** Where this reading is not the known one. */
  #differences(now: Reading): readonly string[] {
    return [...now].filter(([what, text]) => this.#known.get(what) !== text).map(([what]) => what);
  }

  /** Foreign rules count too, so a change says only that all is to be compared. */
  #readLegacy(): string {
    const tables = new Set(
      this.#chains.flatMap(({ family, table }) =>
        family === "inet" ? [] : [`${family} ${table}` as const],
      ),
    );
    return [...tables]
      .map((one) => {
        const [family, table = ""] = one.split(" ") as ["ip" | "ip6", string];
        return this.#deps.kernel.legacyEntries(family, table);
      })
      .join();
  }
}

const textOf = ({ family, table, name }: NftObject): string => `${family} ${table} ${name}`;

/** The plain guard has the held one's name, and no chain that the held one lacks. */
const guardChainObjects = (plan: RedirectPlan): NftObject[] =>
  (["held", "copy"] as const).flatMap((form) => {
    const table = form === "held" ? GUARD : COPY;
    return guardChains(plan, form).map(({ name }) => ({ family: "inet" as const, table, name }));
  });

function chainObjects(plan: RedirectPlan): NftObject[] {
  if (plan.backend === "nft")
    return nftChains(plan).map(({ name }) => ({ family: "inet", table: REDIRECT, name }));
  return plan.families.flatMap((family) =>
    plan.chains.map(({ table, name }) => ({ family, table, name: chainName(name) })),
  );
}
