// Decides which endpoints without an agent this host skips, from the results of each HealthCheck's
// probers, and makes this host a prober when it is its turn (docs/design/gossip.md#health-checks).

import type { ProbesReport } from "#agent/api/messages/probes-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { SLACK_MS } from "#agent/base/clock.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import {
  type FailingByCheck,
  type HealthCheck,
  PROBERS,
  passingKeyOf,
} from "#agent/policy/health-checks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { EndpointProbes, type EndpointProbesDeps } from "./endpoint-probes.ts";
import { PassingAddresses, QUORUM, UNDECIDED_MS_MAX } from "./passing-addresses.ts";
import {
  parseResults,
  ResultSync,
  type ResultSyncDeps,
  type Results,
  writeResults,
} from "./result-sync.ts";

const ROUND_MS = 1_000;
/** A standby waits this long, because the hosts before it may receive a new check later. */
const STANDBY_MS = 3_000;
/** A missing quorum is reported after this time, in which a standby would have taken over. */
const WARNING_AFTER_MS = 15_000;
/** Each change sends the snapshot to the data threads. */
const CHANGES: Budget = { burst: 4, refillMs: 500 };
const LISTED_MAX = 3;
const FILE = "health-checks.json";
const FILE_BYTES_MAX = 4 * 1_048_576;

export interface HealthChecksDeps extends EndpointProbesDeps, ResultSyncDeps {
  readonly files: Pick<StateFiles, "read" | "store">;
  /** True in an old process. It has no gossip port, so it follows the file of its successor. */
  isReplaced(): boolean;
  /** `failing` has changed. */
  onChange(): void;
}

interface CheckState {
  check: HealthCheck;
  /** The addresses that this host skips, each with the time of the last decision. */
  readonly failing: Map<string, number>;
  readonly passing: PassingAddresses;
  /** Set while this host probes. */
  probes?: EndpointProbes | undefined;
  /** The last time at which this host was not needed as a prober. */
  unneededAtMs: number;
  /** The last time at which it had enough results to decide. */
  quorumAtMs: number;
}

export class HealthChecks implements Subsystem {
  /** For the data threads. Undefined: no results. */
  failing: FailingByCheck | undefined;
  readonly #deps: HealthChecksDeps;
  readonly #states = new Map<string, CheckState>();
  readonly #changes: KeyedRateLimiter;
  readonly #task: PeriodicTask;
  #sync: ResultSync | undefined;
  #host = "";
  /** The content of `failing`, which is also that of the file. */
  #text = "{}";

  constructor(deps: HealthChecksDeps) {
    this.#deps = deps;
    this.#changes = new KeyedRateLimiter(CHANGES, deps.clock);
    const everyMs = () => (this.#states.size > 0 || this.failing ? ROUND_MS : undefined);
    this.#task = new PeriodicTask({ everyMs, slackMs: SLACK_MS }, deps, () =>
      deps.isReplaced() ? this.load() : this.#runRound(),
    );
  }

  /** Call it before the first snapshot, so that a restart restores no endpoint. Never rejects. */
  async load(): Promise<void> {
    try {
      this.#use(parseResults((await this.#deps.files.read(FILE, FILE_BYTES_MAX)) ?? "{}"));
    } catch (cause) {
      this.#deps.log.warn("ignoring the stored health checks", {
        file: FILE,
        cause: String(cause),
      });
    }
  }

  apply({
    host,
    healthChecks = [],
  }: Pick<Snapshot, "healthChecks"> & { readonly host: { readonly name: string } }): void {
    this.#host = host.name;
    const nowMs = this.#deps.clock.nowMs();
    const names = new Set(healthChecks.map(({ name }) => name));
    for (const [name, state] of this.#states)
      if (!names.has(name) && this.#states.delete(name)) state.probes?.stop();
    for (const check of healthChecks) {
      const state: CheckState = this.#states.get(check.name) ?? {
        check,
        failing: new Map(this.failing?.[check.name]?.map((id) => [id, nowMs])),
        passing: new PassingAddresses(this.failing?.[passingKeyOf(check.name)], nowMs),
        unneededAtMs: nowMs,
        quorumAtMs: nowMs,
      };
      this.#states.set(check.name, Object.assign(state, { check }));
      if (this.#sync !== undefined) state.probes?.update(check); // new endpoints wait for their probes
    }
    this.#task.start(0);
  }

  /** Takes a datagram's text, and the address of its sender. */
  receive(text: string, sender: string): void {
    this.#sync?.receive(text, sender);
  }

  handOver(): void {
    this.#sync?.stop();
    this.#sync = undefined;
    for (const { probes } of this.#states.values()) probes?.stop();
  }

  stop(): void {
    this.#task.stop();
    this.handOver();
  }

  get checked(): ProbesReport["checked"] {
    return [...this.#states].flatMap(([name, { failing, passing, probes }]) =>
      [...new Set([...failing.keys(), ...(passing.ids ?? []), ...(probes?.passing ?? [])])].map(
        (address) => ({
          name,
          address,
          isFailing: failing.has(address) || passing.ids?.has(address) === false,
          reason: probes?.failing.get(address),
        }),
      ),
    );
  }

  get warnings(): readonly AgentWarning[] {
    const nowMs = this.#deps.clock.nowMs();
    return [...this.#states.values()].flatMap(({ check, probes, quorumAtMs }): AgentWarning[] => {
      if (probes !== undefined && probes.failing.size > 0) {
        const all = [...probes.failing].map(([id, reason]) => `${id} (${reason})`);
        const message = `the probe of HealthCheck ${check.name} fails for ${formatList(all, LISTED_MAX)}`;
        const hint =
          "check the endpoint, and that its firewall admits this host; clients skip it if two probers agree";
        return [{ code: "health_check_failed", message, hint }];
      }
      if (nowMs - quorumAtMs < WARNING_AFTER_MS || !check.isVisible) return [];
      const message = `HealthCheck ${check.name} has fewer than two probers that this host reaches, so it cannot skip failed endpoints`;
      const hint = `select three hosts of this host's network, and check their agents and gossip ports; selected now: ${check.probers.join(", ") || "none"}`;
      return [{ code: "health_check_no_quorum", message, hint }];
    });
  }

  #runRound(): void {
    this.#sync ??= new ResultSync(
      { name: this.#host, results: () => this.#ownResults(), onChange: () => this.#decide() },
      this.#deps,
    );
    const wanted = new Map<string, boolean>();
    for (const state of this.#states.values()) {
      const hosts = this.#hostsToFollow(state);
      const own = hosts.indexOf(this.#host);
      this.#updateProbes(state, own);
      // A standby must soon notice the loss of a prober before it.
      const rank = state.check.probers.indexOf(this.#host);
      for (const host of hosts)
        if (host !== this.#host)
          wanted.set(host, wanted.get(host) || state.check.probers.indexOf(host) < rank);
    }
    this.#sync.runRound(wanted);
    this.#decide();
  }

  /** The candidates of this host's pool, up to the last of the first PROBERS that may be probing. */
  #hostsToFollow({ check, probes }: CheckState): string[] {
    const roster = this.#deps.roster();
    const hosts: string[] = [];
    let found = 0;
    for (const host of check.probers) {
      if (found === PROBERS) break;
      const isOwn = host === this.#host;
      if (!isOwn && roster?.get(host) === undefined) continue;
      hosts.push(host);
      if (isOwn ? probes : (this.#sync?.resultsOf(host)?.has(check.name) ?? true)) found++;
    }
    return hosts;
  }

  /** This host probes if fewer than PROBERS hosts before it do. */
  #updateProbes(state: CheckState, own: number): void {
    const { clock, log } = this.#deps;
    const { check, probes } = state;
    if (own < 0) state.unneededAtMs = clock.nowMs();
    const isProber = own >= 0 && (own < PROBERS || clock.nowMs() - state.unneededAtMs > STANDBY_MS);
    if (isProber !== (probes !== undefined)) {
      probes?.stop();
      const onChange = (): void => {
        this.#sync?.announce();
        this.#decide();
      };
      const known = { failing: state.failing.keys(), passing: state.passing.ids ?? [] };
      state.probes = isProber ? new EndpointProbes(known, this.#deps, onChange) : undefined;
      log.info(isProber ? "probing for a HealthCheck" : "no longer probing for a HealthCheck", {
        healthCheck: check.name,
      });
      this.#sync?.announce();
    }
    state.probes?.update(check);
  }

  /** The passing addresses come last, so that a reply that is too long omits them first. */
  #ownResults(): Results {
    const results = new Map<string, ReadonlySet<string>>();
    for (const [name, { probes }] of this.#states)
      if (probes !== undefined) results.set(name, new Set(probes.failing.keys()));
    for (const [name, { probes }] of this.#states)
      if (probes?.passing !== undefined) results.set(passingKeyOf(name), probes.passing);
    return results;
  }

  #decide(): void {
    const failing = new Map<string, ReadonlySet<string>>();
    for (const [name, state] of this.#states) {
      this.#countVotes(state);
      this.#countPasses(state);
      if (state.failing.size > 0) failing.set(name, new Set(state.failing.keys()));
      if (state.passing.ids !== undefined) failing.set(passingKeyOf(name), state.passing.ids);
    }
    const text = writeResults(failing, FILE_BYTES_MAX);
    if (text === this.#text || this.#changes.take("") > 0) return; // else in a later round
    this.#use(failing);
    void this.#deps.files.store(FILE, text);
  }

  /** Two probers decide. Without that, a prober follows its own probe, which affects no other host. */
  #countVotes(state: CheckState): void {
    const { clock, log } = this.#deps;
    const { check, failing, probes } = state;
    const nowMs = clock.nowMs();
    const votes = this.#hostsToFollow(state).flatMap((host) => {
      const ids =
        host === this.#host ? probes?.failing : this.#sync?.resultsOf(host)?.get(check.name);
      return ids === undefined ? [] : { host, ids };
    });
    if (votes.length >= QUORUM || probes !== undefined) state.quorumAtMs = nowMs;
    for (const id of new Set([...failing.keys(), ...votes.flatMap(({ ids }) => [...ids.keys()])])) {
      const against = votes.filter(({ ids }) => ids.has(id)).map(({ host }) => host);
      const hasQuorum = against.length >= QUORUM || votes.length - against.length >= QUORUM;
      const fails = hasQuorum ? against.length >= QUORUM : probes?.failing.has(id);
      const decidedMs = failing.get(id);
      const about = { healthCheck: check.name, endpoint: id };
      if (fails) {
        failing.set(id, nowMs);
        if (decidedMs === undefined)
          log.warn("endpoint fails its health check", { ...about, probers: against.join(" ") });
      } else if (
        decidedMs !== undefined &&
        (fails === false || nowMs - decidedMs > UNDECIDED_MS_MAX)
      ) {
        failing.delete(id);
        log.info("endpoint no longer fails its health check", { ...about, probers: votes.length });
      }
    }
  }

  #countPasses(state: CheckState): void {
    const { check, failing, passing, probes } = state;
    const own = probes?.passing;
    const votes = this.#hostsToFollow(state).flatMap(
      (host) =>
        (host === this.#host ? own : this.#sync?.resultsOf(host)?.get(passingKeyOf(check.name))) ??
        [],
    );
    passing.update(check, { votes, own, failing }, this.#deps.clock.nowMs());
  }

  #use(failing: Results): void {
    const text = writeResults(failing, FILE_BYTES_MAX);
    if (text === this.#text) return;
    this.#text = text;
    this.failing = failing.size === 0 ? undefined : JSON.parse(text);
    this.#deps.onChange();
  }
}
