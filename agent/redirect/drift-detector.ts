// Notices when another program changed the redirect's rules or routes, when the guard's holder died, and when the guard refused somebody. It
// looks when the kernel reports a change (agent/os/host/host-changes.ts), and once a second for what the kernel does not report.
import { SLACK_MS, type Timer, type Timers } from "../base/clock.ts";
import type { Log } from "../base/log.ts";
import { chainName, setName } from "./backends/iptables.ts";
import { NFT_TABLE, nftChains } from "./backends/nft.ts";
import type { Growth } from "./guard/apply.ts";
import { BELL, guardChains, REFUSED_SECONDS } from "./guard/ruleset.ts";
import type { RedirectPlan } from "./plan/plan.ts";

export interface NftPlace {
  readonly family: "inet" | "ip" | "ip6";
  readonly table: string;
  readonly name: string;
}

/** agent/os/netlink/kernel-rules.ts */
export interface KernelRules {
  packets(counters: readonly NftPlace[]): readonly (number | undefined)[];
  chainState(chain: NftPlace): string | undefined;
  isDormant(table: string): boolean;
  generation(): number | undefined;
  fingerprint(counters: readonly NftPlace[], ipsets: readonly string[]): () => number | undefined;
  resetQuota(quota: NftPlace): void;
  elementsOfIpset(name: string): number | undefined;
  legacyEntries(family: "ip" | "ip6", table: string): number | undefined;
  routes(): readonly number[];
}

export interface RedirectWatchDeps {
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
  remind(): Promise<void>;
  /** Compares everything with the plan, and mends it. Resolves when that is done. */
  repair(): Promise<void>;
}

const LOOK_EVERY_MS = 1_000;
/** Routes are read in one of so many looks, in case the kernel's report of a change was lost. */
const ROUTES_EVERY_LOOKS = 5;
/** Chains are read whenever the kernel counted a transaction, and in one of so many looks anyway. */
const READ_EVERY_LOOKS = 60;
/** The kernel counts an ipset's elements by walking through them. So larger sets are counted less often, at this many elements a look.
 *  A caller that a lost element concerns is refused by the guard, which causes a look at once. */
const ELEMENTS_PER_LOOK = 500;
/** After a repair: a program that reloads a firewall may not be through with it. */
const LOOK_AGAIN_MS = 250;
/** Another program may hold iptables' lock for a while. */
const REPAIR_AGAIN_MS = 5_000;
/** Repairs in a row. Then each waits for REPAIR_AGAIN_MS, so that a program that removes the rules again and again does not keep the agent busy. */
const REPAIRS_MAX = 10;
/** A second without changes makes up for this part of a repair. */
const REST = 0.1;
/** Whoever is refused on purpose, again and again, must not keep the agent busy. */
const LOOKS_BETWEEN_TELLING = 10;
const CALLERS_TOLD_MAX = 5;

const REDIRECT = NFT_TABLE.replace("inet ", "");
const GUARD = "ironmesh_guard";
const COPY = "ironmesh_guard_copy";
const FORGOTTEN = { family: "inet", table: GUARD, name: "forgotten" } as const;

/** Packets that the guards counted. */
interface Counts {
  /** Of connections that conntrack does not know. */
  readonly forgotten: number;
  /** First packets, by guard, the held one first; undefined: there is no such guard. */
  readonly refused: readonly (number | undefined)[];
}

/** Texts by the place they were read from. */
type Reading = ReadonlyMap<string, string>;

export class RedirectWatch {
  readonly #deps: RedirectWatchDeps;
  #timer: Timer | undefined;
  #places: readonly NftPlace[] = [];
  #guardPlaces: readonly NftPlace[] = [];
  #ipsets: readonly string[] = [];
  /** 1: the fingerprint covers the ipsets. */
  #ipsetsEveryLooks = 1;
  #known: Reading = new Map();
  /** Of the kernel's tables, when they were read last. */
  #generation: number | undefined;
  #looksSinceRead = 0;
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
  #forgotten = 0;
  #rungFor = 0;
  #toldRefused = 0;
  /** Counters of refused connections, the held guard's first. */
  #counters: readonly NftPlace[] = [];
  #isAway = false;
  /** Nothing that it can see changed. */
  #isComparing = false;
  /** Until begin() says what there should be. */
  #isStopped = true;
  #isUnsure = false;
  /** When it was last as planned. */
  #hadGuard = false;
  /** At first all that the kernel remembers: what happened while no agent ran. */
  #looksSinceTold = REFUSED_SECONDS;

  constructor(deps: RedirectWatchDeps) {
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
  begin(plan: RedirectPlan, openTable: string | undefined, hasChanged = false): void {
    if (hasChanged && this.#isComparing && this.#isIntact)
      this.#deps.log.warn("another program changed the redirect rules; they are restored");
    const isFirst = this.#known.size === 0;
    this.#isIntact = true;
    this.#counters = [GUARD, COPY, openTable]
      .filter((table) => table !== undefined)
      .map((table) => ({ family: "inet", table, name: "refused" }));
    this.#places = placesOf(plan);
    this.#guardPlaces = guardPlacesOf(plan);
    this.#ipsets =
      plan.backend === "nft" ? [] : plan.families.map((family) => setName("endpoints", family));
    this.#generation = this.#deps.kernel.generation();
    const counts = this.#count();
    this.#known = this.#read(counts);
    this.#makeFingerprint(counts.refused[0] !== undefined);
    this.#knownLegacy = this.#readLegacy();
    this.#isLegacy = /\d/.test(this.#knownLegacy);
    // A change since stop() may not have been compared.
    this.#isUnsure = hasChanged || this.#differences(this.#atStop).length > 0;
    // The first time there is no earlier reading. What is missing now may have gone since the comparison.
    this.#isUnsure ||= isFirst && [...this.#known.values()].includes("-");
    this.#hadGuard = counts.refused[0] !== undefined;
    this.#isStopped = false;
    this.#lookSoon(this.#isUnsure ? LOOK_AGAIN_MS : LOOK_EVERY_MS);
  }

  /** Without the guard, a lost element lets plaintext pass. So the ipsets are then counted at every look. */
  #makeFingerprint(hasGuard: boolean): void {
    const elements = this.#ipsets.reduce(
      (sum, name) => sum + (Number(this.#known.get(name)) || 0),
      0,
    );
    this.#ipsetsEveryLooks = hasGuard ? Math.max(1, Math.ceil(elements / ELEMENTS_PER_LOOK)) : 1;
    const ipsets = this.#ipsetsEveryLooks === 1 ? this.#ipsets : [];
    this.#fingerprint = this.#deps.kernel.fingerprint([FORGOTTEN, ...this.#counters], ipsets);
    this.#lastFingerprint = undefined;
  }

  /** Instead of begin(), after a change of endpoints alone. That change compared nothing, so a comparison that was due stays due. */
  goOn(plan: RedirectPlan, openTable: string | undefined, growth: Growth): void {
    const wasUnsure = this.#isUnsure;
    const expected = new Map(this.#known);
    for (const family of plan.families) {
      const name = setName("endpoints", family);
      const size = Number(expected.get(name));
      if (!Number.isNaN(size)) expected.set(name, `${size + growth[family]}`);
    }
    const hasLegacyChanged = this.#readLegacy() !== this.#knownLegacy;
    this.#atStop = expected;
    this.begin(plan, openTable);
    this.#isUnsure ||= wasUnsure || hasLegacyChanged;
    // At once, because the next version would cancel the timer again.
    if (this.#isUnsure) this.#lookSoon(0);
  }

  /** The kernel is not as planned: the last change failed. */
  beginAgain(): void {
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
  lookNow(): void {
    const counts = this.#count();
    this.#lookForForgotten(counts);
    if (!this.#isIntact || this.#isAway || this.#repairs >= REPAIRS_MAX) return;
    if (this.#isStopped) {
      // We are changing the rules ourselves, and never remove all of them. begin() compares.
      const isThere = this.#places.some(
        (place) => this.#deps.kernel.chainState(place) !== undefined,
      );
      if (!isThere && this.#places.length > 0 && !this.#isLegacy && !this.#deps.isRemoved())
        this.#tellChanged(this.#places.map(textOf));
      return;
    }
    if (!this.#findRefusals(counts) && this.#differences(this.#read(counts)).length === 0) return;
    this.#generation = this.#lastFingerprint = undefined; // all is read once more
    this.#lookSoon(0);
  }

  /** The guard dropped a packet of a connection that conntrack does not know. */
  #lookForForgotten({ forgotten }: Counts): void {
    if (this.#places.length === 0) return; // nothing is applied yet, so nothing is known of them
    const isNew = forgotten > this.#forgotten;
    this.#forgotten = forgotten;
    if (isNew) void this.#deps.remind();
  }

  /** True: somebody was refused, and that was not told lately. */
  #findRefusals(counts: Counts): boolean {
    const refused = counts.refused.reduce<number>((sum, count) => sum + (count ?? 0), 0);
    if (refused < this.#toldRefused) this.#toldRefused = 0; // its rules were made anew
    if (refused !== this.#refused || this.#forgotten !== this.#rungFor)
      for (const { table } of this.#counters)
        this.#deps.kernel.resetQuota({ family: "inet", table, name: BELL });
    this.#refused = refused;
    this.#rungFor = this.#forgotten;
    return refused > this.#toldRefused && this.#looksSinceTold > LOOKS_BETWEEN_TELLING;
  }

  #lookSoon(afterMs = LOOK_EVERY_MS): void {
    if (this.#isStopped) return; // while it looked
    this.#timer?.cancel();
    const slackMs = afterMs === LOOK_EVERY_MS ? SLACK_MS : 0;
    this.#timer = this.#deps.timers.after(afterMs - slackMs, this.#glance, slackMs);
  }

  /** Runs once a second for months, with cold caches. It compares one number, and looks closely only if that changed. */
  readonly #glance = (): void => {
    const fingerprint = this.#fingerprint();
    const isSame = fingerprint !== undefined && fingerprint === this.#lastFingerprint;
    this.#lastFingerprint = fingerprint;
    this.#looksSinceRead++;
    if (this.#looksSinceRead % ROUTES_EVERY_LOOKS === 0 && !this.#hasKnownRoutes())
      this.#looksSinceRead = READ_EVERY_LOOKS;
    const every = this.#ipsetsEveryLooks;
    if (every > 1 && this.#looksSinceRead % every === 0 && !this.#hasKnownIpsets())
      this.#looksSinceRead = READ_EVERY_LOOKS;
    if (!isSame || this.#looksSinceRead >= READ_EVERY_LOOKS || this.#hasWork()) {
      void this.#look();
      return;
    }
    this.#looksSinceTold++;
    this.#lookSoon();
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
    const isBusy = this.#isAway || this.#isUnsure || this.#repairs > 0;
    return (
      isBusy || this.#refused !== this.#toldRefused || this.#isLegacy || this.#deps.isRemoved()
    );
  }

  async #look(): Promise<void> {
    const wasAway = this.#isAway;
    this.#isAway = this.#deps.isRemoved();
    if (!this.#isAway && !wasAway) return await this.#lookAtRules();
    if (!this.#isAway) {
      // `meshctl redirect apply` may not be through with it: compared at the next look.
      this.#deps.log.info("the redirect is applied again");
      this.#isUnsure = true;
      this.#lookSoon();
      return;
    }
    await this.#deps.remove();
    if (!wasAway)
      this.#deps.log.warn(
        "`meshctl redirect remove` removed the redirect; it returns with the next version or `meshctl redirect apply`",
      );
    this.#lookSoon();
  }

  async #lookAtRules(): Promise<void> {
    const { repair } = this.#deps;
    this.#looksSinceTold++;
    const counts = this.#count();
    this.#lookForForgotten(counts);
    const isToTell = this.#findRefusals(counts);
    const now = this.#hasNews() ? this.#read(counts) : this.#readUnreported(counts);
    const changed = this.#differences(now);
    if (isToTell) await this.#tell();
    if (changed.length > 0) this.#tellChanged(changed);
    const isUnsure = this.#isUnsure || isToTell || this.#readLegacy() !== this.#knownLegacy;
    if (this.#isStopped) return;
    if (changed.length === 0) this.#repairs = Math.max(0, this.#repairs - REST);
    if (changed.length === 0 && !isUnsure) this.#lookSoon();
    else if (changed.length > 0 && this.#repairs++ >= REPAIRS_MAX) this.beginAgain();
    else {
      this.#isComparing = changed.length === 0;
      await repair(); // which begins anew
      this.#isComparing = false;
    }
  }

  #tellChanged(changed: readonly string[]): void {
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

  async #tell(): Promise<void> {
    const connections = this.#refused - this.#toldRefused;
    const seconds = Math.min(this.#looksSinceTold, REFUSED_SECONDS);
    this.#toldRefused = this.#refused;
    this.#looksSinceTold = 0;
    const from = await this.#deps.listRefused(seconds + 1);
    this.#deps.log.warn("refused plaintext connections that were not redirected", {
      connections,
      from: from.slice(0, CALLERS_TOLD_MAX),
    });
  }

  #count(): Counts {
    const [forgotten = 0, ...refused] = this.#deps.kernel.packets([FORGOTTEN, ...this.#counters]);
    return { forgotten, refused };
  }

  /** False: the chains are as they were read last. */
  #hasNews(): boolean {
    const generation = this.#deps.kernel.generation();
    const isSame = generation !== undefined && generation === this.#generation;
    this.#generation = generation;
    if (isSame && this.#looksSinceRead < READ_EVERY_LOOKS) return false;
    this.#looksSinceRead = 0;
    return true;
  }

  /** Changes when rules, tables or routes come or go, when a base chain is changed, and when a table of ours becomes dormant. */
  #read(counts: Counts): Reading {
    const { kernel } = this.#deps;
    const reading = this.#readUnreported(counts);
    for (const place of this.#places) reading.set(textOf(place), kernel.chainState(place) ?? "-");
    // One entry for each table, so that the log does not list every chain of a guard that is gone.
    for (const table of [GUARD, COPY]) {
      const chains = this.#guardPlaces.filter((place) => place.table === table);
      reading.set(`chains of ${table}`, chains.map((place) => kernel.chainState(place)).join("/"));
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
      this.#places.flatMap(({ family, table }) =>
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

const textOf = ({ family, table, name }: NftPlace): string => `${family} ${table} ${name}`;

/** The plain guard has the held one's name, and no chain that the held one lacks. */
const guardPlacesOf = (plan: RedirectPlan): NftPlace[] =>
  (["held", "copy"] as const).flatMap((form) => {
    const table = form === "held" ? GUARD : COPY;
    return guardChains(plan, form).map(({ name }) => ({ family: "inet" as const, table, name }));
  });

function placesOf(plan: RedirectPlan): NftPlace[] {
  if (plan.backend === "nft")
    return nftChains(plan).map(({ name }) => ({ family: "inet", table: REDIRECT, name }));
  return plan.families.flatMap((family) =>
    plan.chains.map(({ table, name }) => ({ family, table, name: chainName(name) })),
  );
}
