// Drift detection for the redirect. Detects when another program changed its rules or routes, when
// the guard's owner process died, and when the guard rejected a connection. It checks when the
// kernel reports a change (agent/os/host/host-changes.ts), and once a second for changes that the
// kernel does not report.
import { Backoff } from "#agent/base/backoff.ts";
import { SLACK_MS, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { NftObject, NftTable, TableState } from "#agent/os/netlink/nft-socket.ts";
import { NOTIFY_QUOTA } from "#agent/redirect/guard/rules/reject.ts";
import { guardChains } from "#agent/redirect/guard/rules/ruleset.ts";
import { REFUSED_SECONDS } from "#agent/redirect/guard/rules/table.ts";
import { FIREWALL_BACKENDS } from "./backends/apply.ts";
import { setName } from "./backends/iptables.ts";
import type { Growth } from "./guard/apply.ts";
import type { RedirectPlan } from "./plan/plan.ts";

/** agent/os/netlink/kernel-rules.ts */
export interface KernelRules {
  packets(counters: readonly NftObject[]): readonly (number | undefined)[];
  chainState(chain: NftObject): string | undefined;
  tableState(table: NftTable): TableState | undefined;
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
  /** Lists the clients that the guard rejected recently. */
  listRefused(withinSeconds: number): Promise<readonly string[]>;
  /**
   * The operator removed the rules (`meshctl host redirect remove`). They return with the next config
   * version.
   */
  isRemoved(): boolean;
  /** Lists the tables that carry our name but are not planned. */
  listLeftoverTables(): readonly string[];
  /** Removes the parts that only this process can remove. */
  remove(): Promise<void>;
  /** Restores the conntrack entries of connections that lost them. */
  restoreConntrack(): Promise<void>;
  /** Compares everything with the plan and repairs it. Resolves when done. */
  repair(): Promise<void>;
}

const CHECK_EVERY_MS = 1_000;
/** Routes are read every this many checks, in case a kernel notification was lost. */
const ROUTES_EVERY_CHECKS = 5;
/** Chains are read after every nftables transaction, and in any case every this many checks. */
const READ_EVERY_CHECKS = 60;
/**
 * The kernel counts an ipset by walking it, so larger sets are counted less often, at this many
 * elements per check. If an element is lost, the guard rejects the affected client, which triggers
 * an immediate check.
 */
const ELEMENTS_PER_CHECK = 500;
/**
 * Delay of the check after a repair, because a program that reloads the firewall may not have
 * finished.
 */
const RECHECK_MS = 250;
/** A change fails if it coincides with a flush. Each further failure doubles the delay. */
const RETRY_MS_MIN = 50;
const REPAIR_AGAIN_MS = 5_000;
/**
 * Maximum repairs in a row that do not last until the next check. Further ones wait for
 * REPAIR_AGAIN_MS, so that a program that keeps removing the rules cannot keep the agent busy.
 */
const REPAIRS_MAX = 10;
/**
 * Rate limit for logging rejections, and for comparisons after them that find nothing. A client that
 * provokes rejections therefore cannot keep the agent busy.
 */
const CHECKS_BETWEEN_LOGS = 10;
const CLIENTS_LOGGED_MAX = 5;

const GUARD = "ironmesh_guard";
const COPY = "ironmesh_guard_copy";
const UNTRACKED_COUNTER = { family: "inet", table: GUARD, name: "unknown_flow" } as const;

/** Packet counts of the guards. */
interface Counts {
  /** Packets of connections without a conntrack entry. */
  readonly untracked: number;
  /**
   * Rejected SYNs per guard table, the owned table first. Undefined for a table that does not
   * exist.
   */
  readonly refused: readonly (number | undefined)[];
}

/** State fingerprints, keyed by the object that they were read from. */
type Reading = ReadonlyMap<string, string>;

/** The detector's view of the kernel's rules. */
type SyncState =
  | "in_sync"
  /** A precautionary comparison is running, although no change was detected. */
  | "verifying"
  /** A change was detected, and is not repaired yet. */
  | "drifted"
  /** The operator removed the rules (`meshctl host redirect remove`). */
  | "removed";

export class DriftDetector {
  readonly #deps: DriftDetectorDeps;
  readonly #task: PeriodicTask;
  /** The task's next run: a check or a repair. */
  #step: () => unknown = () => {};
  #chains: readonly NftObject[] = [];
  #guardChains: readonly NftObject[] = [];
  #ipsets: readonly string[] = [];
  /** 1 if the fingerprint covers the ipsets. */
  #ipsetsEveryChecks = 1;
  #known: Reading = new Map();
  /** The nftables generation at the last read. */
  #generation: number | undefined;
  #checksSinceRead = 0;
  #fingerprint: () => number | undefined = () => undefined;
  /** Taken before the last full check. */
  #lastFingerprint: number | undefined;
  #atStop: Reading = new Map();
  #knownLegacy = "";
  #legacyAtStop = "";
  /** The chains belong to legacy iptables, which cannot be queried individually. */
  #isLegacy = false;
  #state: SyncState = "in_sync";
  #repairs = 0;
  readonly #backoff = new Backoff({ baseMs: RETRY_MS_MIN, maxMs: REPAIR_AGAIN_MS });
  /** A rejection is the only sign of some changes, such as a flushed nftables set. */
  #hasNewRefusals = false;
  /** Checks until rejections may cause a comparison. A comparison that repairs something ends the wait. */
  #checksUntilCompare = 0;
  #refused = 0;
  /** Packets of untracked connections: now, and when the notify quota was last reset. */
  #untracked = 0;
  #untrackedAtReset = 0;
  #loggedRefused = 0;
  /** Counters of rejected connections, the owned guard's first. */
  #counters: readonly NftObject[] = [];
  /** True before start(), and while the agent changes the rules. This can occur in every state. */
  #isStopped = true;
  #needsCompare = false;
  /** Starts at the kernel's full retention time, to report rejections from while no agent ran. */
  #checksSinceLog = REFUSED_SECONDS;

  constructor(deps: DriftDetectorDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({}, deps, () => this.#step());
  }

  /** Connections that the guard has rejected since its rules were created. */
  get refused(): number {
    return this.#refused;
  }

  /** False from the moment a change is detected until it is repaired. */
  get isIntact(): boolean {
    return this.#state !== "drifted";
  }

  /**
   * Starts watching; the kernel matches `plan` now. `openTable` guards the ports that are open
   * while no agent runs. Set `hasChanged` if rules were created or repaired. Another program may
   * have changed them again before this read, so everything is compared once more.
   */
  start(plan: RedirectPlan, openTable: string | undefined, hasChanged = false): void {
    if (hasChanged && this.#state === "verifying")
      this.#deps.log.warn("another program changed the redirect rules; they are restored");
    this.#backoff.reset();
    const isFirst = this.#known.size === 0;
    if (this.#state === "drifted") this.#state = "in_sync";
    this.#counters = [GUARD, COPY, openTable]
      .filter((table) => table !== undefined)
      .map((table) => ({ family: "inet", table, name: "refused" }));
    const { chains, ipsets } = FIREWALL_BACKENDS[plan.backend].objects(plan);
    this.#chains = chains;
    this.#guardChains = guardChainObjects(plan);
    this.#ipsets = ipsets;
    this.#generation = this.#deps.kernel.generation();
    const counts = this.#count();
    if (hasChanged) {
      this.#noteRefusals(counts);
      this.#hasNewRefusals = false;
      this.#checksUntilCompare = 0;
    }
    this.#known = this.#read(counts);
    this.#makeFingerprint();
    this.#knownLegacy = this.#readLegacy();
    this.#isLegacy = /\d/.test(this.#knownLegacy);
    // A change since stop() may not have been compared.
    this.#needsCompare = hasChanged || this.#differences(this.#atStop).length > 0;
    this.#needsCompare ||= !isFirst && this.#knownLegacy !== this.#legacyAtStop;
    // The first time there is no earlier reading. An object that is missing now may have been
    // removed since the comparison.
    this.#needsCompare ||= isFirst && [...this.#known.values()].includes("-");
    this.#isStopped = false;
    this.#scheduleCheck(this.#needsCompare ? RECHECK_MS : CHECK_EVERY_MS);
  }

  #makeFingerprint(): void {
    const elements = this.#ipsets.reduce(
      (sum, name) => sum + (Number(this.#known.get(name)) || 0),
      0,
    );
    this.#ipsetsEveryChecks = Math.max(1, Math.ceil(elements / ELEMENTS_PER_CHECK));
    const ipsets = this.#ipsetsEveryChecks === 1 ? this.#ipsets : [];
    this.#fingerprint = this.#deps.kernel.fingerprint(
      [UNTRACKED_COUNTER, ...this.#counters],
      ipsets,
    );
    this.#lastFingerprint = undefined;
  }

  /**
   * Use instead of start() after a change of endpoints only. Such a change compares nothing, so a
   * pending comparison stays pending.
   */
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
    // Immediately, because the next config version would cancel the timer again.
    if (this.#needsCompare) this.#scheduleCheck(0);
  }

  /** Schedules a repair after a failed change. */
  scheduleRepair(): void {
    this.#repairAfter(this.#backoff.nextMs());
  }

  #repairAfter(delayMs: number): void {
    this.#isStopped = false;
    this.#step = () => this.#deps.repair();
    this.#task.start().schedule(delayMs);
  }

  stop(): void {
    if (!this.#isStopped) {
      this.#atStop = this.#read(this.#count());
      this.#legacyAtStop = this.#readLegacy();
    }
    this.#isStopped = true;
    this.#task.stop();
  }

  /** Call when the kernel reports a change, the agent's own included. */
  checkNow(): void {
    if (this.#known.size === 0) return; // nothing is applied yet, so nothing can have drifted
    const counts = this.#count();
    this.#checkUntracked(counts);
    if (this.#state === "drifted" || this.#state === "removed" || this.#repairs >= REPAIRS_MAX)
      return;
    if (this.#isStopped) {
      // We are changing the rules ourselves, but never remove all of them. start() compares the
      // rest.
      const isThere = this.#chains.some(
        (chain) => this.#deps.kernel.chainState(chain) !== undefined,
      );
      if (!isThere && this.#chains.length > 0 && !this.#isLegacy && !this.#deps.isRemoved())
        this.#logChanged(this.#chains.map(textOf));
      return;
    }
    this.#noteRefusals(counts);
    if (!this.#isCompareDue && this.#differences(this.#read(counts)).length === 0) return;
    this.#generation = this.#lastFingerprint = undefined; // forces a full read
    this.#scheduleCheck(0);
  }

  /** Restores conntrack entries if the guard dropped a packet of an untracked connection. */
  #checkUntracked({ untracked }: Counts): void {
    if (this.#chains.length === 0) return; // nothing is applied yet, so there is no baseline
    const isNew = untracked > this.#untracked;
    this.#untracked = untracked;
    if (isNew) void this.#deps.restoreConntrack();
  }

  get #isCompareDue(): boolean {
    return this.#hasNewRefusals && this.#checksUntilCompare <= 0;
  }

  #noteRefusals(counts: Counts): void {
    const refused = counts.refused.reduce<number>((sum, count) => sum + (count ?? 0), 0);
    if (refused < this.#loggedRefused) this.#loggedRefused = 0; // the guard's rules were recreated
    if (refused !== this.#refused || this.#untracked !== this.#untrackedAtReset)
      for (const { table } of this.#counters)
        this.#deps.kernel.resetQuota({ family: "inet", table, name: NOTIFY_QUOTA });
    this.#hasNewRefusals ||= refused > this.#refused;
    this.#refused = refused;
    this.#untrackedAtReset = this.#untracked;
  }

  #scheduleCheck(afterMs = CHECK_EVERY_MS): void {
    if (this.#isStopped) return; // stopped during the check
    this.#step = this.#quickCheck;
    this.#task.start().schedule(afterMs, afterMs === CHECK_EVERY_MS ? SLACK_MS : 0);
  }

  /**
   * Runs once a second for months, with cold CPU caches. It compares one number, and makes a full
   * check only if that changed.
   */
  readonly #quickCheck = (): Promise<void> | undefined => {
    const fingerprint = this.#fingerprint();
    const isSame = fingerprint !== undefined && fingerprint === this.#lastFingerprint;
    this.#lastFingerprint = fingerprint;
    this.#checksSinceRead++;
    this.#checksUntilCompare--;
    if (this.#checksSinceRead % ROUTES_EVERY_CHECKS === 0 && !this.#hasKnownRoutes())
      this.#checksSinceRead = READ_EVERY_CHECKS;
    const every = this.#ipsetsEveryChecks;
    if (every > 1 && this.#checksSinceRead % every === 0 && !this.#hasKnownIpsets())
      this.#checksSinceRead = READ_EVERY_CHECKS;
    if (!isSame || this.#checksSinceRead >= READ_EVERY_CHECKS || this.#hasWork())
      return this.#fullCheck();
    this.#checksSinceLog++;
    this.#scheduleCheck();
    return undefined;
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

  /** True for every condition that the fingerprint does not cover. It covers an operator's removal. */
  #hasWork(): boolean {
    const isBusy =
      this.#state === "removed" || this.#needsCompare || this.#isCompareDue || this.#repairs > 0;
    return isBusy || this.#refused !== this.#loggedRefused || this.#isLegacy;
  }

  async #fullCheck(): Promise<void> {
    const [wasRemoved, isRemoved] = [this.#state === "removed", this.#deps.isRemoved()];
    if (!isRemoved && !wasRemoved) return await this.#checkRules();
    this.#state = isRemoved ? "removed" : "in_sync";
    if (!isRemoved) {
      // `meshctl host redirect apply` may not have finished, so compare at the next check.
      this.#deps.log.info("the redirect is applied again");
      this.#needsCompare = true;
      this.#scheduleCheck();
      return;
    }
    await this.#deps.remove();
    if (!wasRemoved)
      this.#deps.log.warn(
        "`meshctl host redirect remove` removed the redirect; it returns with the next version or `meshctl host redirect apply`",
      );
    this.#scheduleCheck();
  }

  async #checkRules(): Promise<void> {
    this.#checksSinceLog++;
    const counts = this.#count();
    this.#checkUntracked(counts);
    this.#noteRefusals(counts);
    const shouldLog =
      this.#refused > this.#loggedRefused && this.#checksSinceLog > CHECKS_BETWEEN_LOGS;
    const now = this.#mustReadChains() ? this.#read(counts) : this.#readUnreported(counts);
    const changed = this.#differences(now);
    if (shouldLog) await this.#logRefusals();
    if (changed.length > 0) this.#logChanged(changed);
    const needsCompare =
      this.#needsCompare || this.#isCompareDue || this.#readLegacy() !== this.#knownLegacy;
    if (this.#isStopped) return;
    if (this.#isCompareDue) {
      this.#hasNewRefusals = false;
      this.#checksUntilCompare = CHECKS_BETWEEN_LOGS + 1;
    }
    if (changed.length === 0) this.#repairs = 0;
    if (changed.length === 0 && !needsCompare) this.#scheduleCheck();
    else if (changed.length > 0 && this.#repairs++ >= REPAIRS_MAX)
      this.#repairAfter(REPAIR_AGAIN_MS);
    else await this.#repair();
  }

  /** Without a detected change, the repair is only a precautionary comparison. */
  async #repair(): Promise<void> {
    if (this.#state === "in_sync") this.#state = "verifying";
    await this.#deps.repair(); // a repair calls start() again
    if (this.#state === "verifying") this.#state = "in_sync";
  }

  #logChanged(changed: readonly string[]): void {
    this.#state = "drifted";
    const { log } = this.#deps;
    if (this.#count().refused[0] === undefined)
      log.warn("the guard is gone because its owner process exited; recreating it");
    else if (this.#repairs < REPAIRS_MAX)
      log.warn("another program changed the redirect rules; restoring them", { changed });
    else
      log.error(
        "another program keeps changing the redirect rules; restoring them only every 5 s: find and stop that program (`nft monitor`)",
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

  /** Returns false if the chains are unchanged since the last read. */
  #mustReadChains(): boolean {
    const generation = this.#deps.kernel.generation();
    const isSame = generation !== undefined && generation === this.#generation;
    this.#generation = generation;
    if (isSame && this.#checksSinceRead < READ_EVERY_CHECKS) return false;
    this.#checksSinceRead = 0;
    return true;
  }

  /**
   * The reading changes when rules, tables or routes are added or removed, a base chain changes, or
   * a table becomes dormant. It also changes when a saved firewall replaces a table, because the
   * saved rules may be outdated although their number is right.
   */
  #read(counts: Counts): Reading {
    const { kernel } = this.#deps;
    const reading = this.#readUnreported(counts);
    for (const chain of this.#chains) reading.set(textOf(chain), kernel.chainState(chain) ?? "-");
    // One entry for each table, so that the log does not list every chain of a guard that is gone.
    for (const table of [GUARD, COPY]) {
      const chains = this.#guardChains.filter((chain) => chain.table === table);
      reading.set(`chains of ${table}`, chains.map((chain) => kernel.chainState(chain)).join("/"));
    }
    for (const { family, table } of [...this.#chains, ...this.#guardChains]) {
      const key = `table ${family} ${table}`;
      if (reading.has(key)) continue;
      const state = kernel.tableState({ family, table });
      reading.set(key, state?.isDormant === true ? "-" : `handle ${state?.handle}`);
    }
    reading.set("routes", kernel.routes().join());
    reading.set("unplanned tables", this.#deps.listLeftoverTables().join());
    return reading;
  }

  /**
   * Reads the state that can disappear without a kernel notification: tables of an exited process,
   * and ipset elements.
   */
  #readUnreported({ refused }: Counts): Map<string, string> {
    const { kernel } = this.#deps;
    const reading = new Map<string, string>();
    this.#counters.forEach(({ table }, i) => {
      reading.set(table, refused[i] === undefined ? "-" : "+");
    });
    for (const name of this.#ipsets) reading.set(name, `${kernel.elementsOfIpset(name) ?? "-"}`);
    return reading;
  }

  /** The keys at which this reading differs from the known one. */
  #differences(now: Reading): readonly string[] {
    return [...now].filter(([what, text]) => this.#known.get(what) !== text).map(([what]) => what);
  }

  /**
   * The counts include other programs' rules, so a change only means that everything must be
   * compared.
   */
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

/** The plain guard has the same name as the owned one, and no additional chain. */
const guardChainObjects = (plan: RedirectPlan): NftObject[] =>
  (["owned", "copy"] as const).flatMap((form) => {
    const table = form === "owned" ? GUARD : COPY;
    return guardChains(plan, form).map(({ name }) => ({ family: "inet" as const, table, name }));
  });
