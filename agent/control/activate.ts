// Activates a compiled snapshot in this order: modules, keys, data threads, firewall rules. No rule then
// points to a closed listener, and no listener lacks its key.

import type { Lazy } from "#agent/base/lazy.ts";
import type { Log } from "#agent/base/log.ts";
import { FIRST_RULES_SLOT, type Slots, UDP_RULES_SLOT } from "#agent/base/slots.ts";
import type { MemoryTrimmer } from "#agent/os/sys/memory.ts";
import { Waiters } from "#agent/os/sys/waiters.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { Control } from "./control.ts";
import type { HostComponents } from "./host/host-components.ts";
import type { PluginModules } from "./plugins/plugin-modules.ts";
import type { QuotaClient } from "./session/quota-client.ts";
import type { Subsystems } from "./state/subsystem.ts";
import type { DataThreads } from "./supervisor/data-threads.ts";
import type { ThreadCount } from "./supervisor/thread-count.ts";
import type { ThreadKeys } from "./supervisor/thread-messages.ts";
import type { UpgradeCoordinator } from "./upgrade/coordinator.ts";

export interface ActivatorDeps {
  readonly subsystems: Subsystems;
  readonly threads: DataThreads;
  readonly plugins: Lazy<PluginModules>;
  readonly quotas: Lazy<QuotaClient>;
  readonly gateways: Lazy<{ checked(): Promise<void> }>;
  readonly threadCount: ThreadCount;
  readonly host: Pick<HostComponents, "redirect" | "portConflicts">;
  readonly upgrade: UpgradeCoordinator;
  readonly metrics: { useKeys(keys: ThreadKeys): void };
  readonly systemd: { status(text: string): void };
  /** Undefined while the agent starts. */
  control(): Control | undefined;
  readonly memoryTrimmer: MemoryTrimmer;
  readonly slots: Slots;
  readonly log: Log;
}

/** How long a version waits for the keys of a new workload, unless they are still being issued. */
const KEYS_WAIT_MS = 3_000;
/** A successor can wait longer for the quota leader, because its predecessor still serves. */
const QUOTA_WAIT_MS = 2_000;
const SUCCESSOR_QUOTA_WAIT_MS = 5_000;
const THREADS_WAIT_MS = 5_000;
/** The predecessor kills a successor that takes longer. */
const READY_WAIT_MS = 30_000;
const READY_POLL_MS = 50;
const REPAIR_POLL_MS = 500;

export class SnapshotActivator {
  readonly #deps: ActivatorDeps;
  /** Woken when keys or served versions change. */
  readonly #waiters = new Waiters();
  #keyedIdentities = new Set<string>();
  #serving: Pick<Snapshot, "epoch" | "version"> | undefined;
  #hasCompiled = false;
  #isAborted = false;
  /** Those of the latest version. */
  #udpPorts: readonly number[] = [];

  constructor(deps: ActivatorDeps) {
    this.#deps = deps;
  }

  /** The version that the data threads serve. Undefined before the first. */
  get serving(): Pick<Snapshot, "epoch" | "version"> | undefined {
    return this.#serving;
  }

  /** The origin of the served version. Undefined before the first. */
  get source(): "server" | "disk" | undefined {
    if (this.#serving === undefined) return undefined;
    return this.#deps.control()?.applier.hasServerVersion ? "server" : "disk";
  }

  get isReady(): boolean {
    const { threads, host } = this.#deps;
    return this.#serving !== undefined && threads.allServe && host.redirect.isReady;
  }

  /** The start failed. An activation in progress must not change the firewall or take over. */
  abort(): void {
    this.#isAborted = true;
  }

  /** Records that all data threads serve this version. */
  onServing(epoch: number, version: number): void {
    this.#serving = { epoch, version };
    this.#waiters.wake();
  }

  useKeys(keys: ThreadKeys): void {
    const { memoryTrimmer, threads, metrics, upgrade } = this.#deps;
    this.#keyedIdentities = new Set(keys.identities.map((key) => key.identity));
    memoryTrimmer.soon();
    if (keys.identities.length > 0) threads.setKeys(keys);
    metrics.useKeys(keys);
    upgrade.generations.older.publish();
    this.#waiters.wake();
  }

  /** Resolves when the threads serve the snapshot and its rules are applied. */
  async activate(snapshot: Snapshot): Promise<void> {
    const { subsystems, threadCount, upgrade, systemd, slots, log } = this.#deps;
    const { redirect, portConflicts } = this.#deps.host;
    const { epoch, version, workloads, services, endpoints } = snapshot;
    this.#scheduleTrim(snapshot);
    upgrade.generations.older.publish();
    await subsystems.load(snapshot);
    await this.#deps.plugins.value?.load(snapshot);
    if (upgrade.isReplaced) return this.#publish(snapshot);
    await this.#awaitKeys(snapshot);
    await this.#deps.quotas.value?.connect(
      snapshot,
      upgrade.isSuccessor ? SUCCESSOR_QUOTA_WAIT_MS : QUOTA_WAIT_MS,
    );
    if (this.#isAborted) return;
    threadCount.write(snapshot.dataThreads);
    subsystems.prepare(snapshot);
    if (this.#serving === undefined && redirect.isAbsent) slots.write(FIRST_RULES_SLOT, 1);
    const udpPorts = this.#holdUdpSessions(snapshot);
    this.#publish(snapshot);
    await this.#waiters.until(
      THREADS_WAIT_MS,
      () => this.#serving?.epoch === epoch && this.#serving.version === version,
    );
    if (this.#isAborted) return;
    upgrade.moves.serve();
    log.debug("data threads serve a version", {
      version,
      workloads: workloads.length,
      unpackedServices: services.length,
      unpackedEndpoints: endpoints.length,
    });
    this.#hasCompiled = this.#deps.control() !== undefined;
    await portConflicts.apply();
    if (this.#isAborted) return;
    slots.write(FIRST_RULES_SLOT, 0);
    void this.#releaseUdpSessions(udpPorts);
    if (!upgrade.isReplaced) subsystems.activated(snapshot);
    systemd.status(
      `version ${epoch}.${version}, ${workloads.length} workloads; ${redirect.summary}`,
    );
    if (upgrade.isSuccessor) await this.#takeOver();
  }

  /** Hundreds of certificates take many seconds. A workload without one would fail its calls. */
  async #awaitKeys({ workloads }: Snapshot): Promise<void> {
    const hasKeys = () => workloads.every(({ identity }) => this.#keyedIdentities.has(identity));
    do await this.#waiters.until(KEYS_WAIT_MS, hasKeys);
    while (!hasKeys() && this.#deps.control()?.identities.isIssuing === true);
  }

  /** A version from the disk has its rules already. */
  #holdUdpSessions({ workloads }: Snapshot): readonly number[] {
    const before = this.#udpPorts;
    this.#udpPorts = workloads
      .flatMap(({ ports }) => ports)
      .flatMap(({ protocol, appPort }) => (protocol === "udp" ? appPort : []));
    if (this.#deps.control() !== undefined && this.#udpPorts.some((port) => !before.includes(port)))
      this.#deps.slots.write(UDP_RULES_SLOT, 1);
    return this.#udpPorts;
  }

  /** If the rules have failed, it waits for their repair, or leaves that to the next version. */
  async #releaseUdpSessions(ports: readonly number[]): Promise<void> {
    const { slots, host } = this.#deps;
    const isApplied = () => host.redirect.status.hasFailed !== true;
    while (ports === this.#udpPorts && slots.read(UDP_RULES_SLOT) === 1 && !this.#isAborted)
      if (isApplied()) slots.write(UDP_RULES_SLOT, 0);
      else await this.#waiters.until(REPAIR_POLL_MS, isApplied);
  }

  /** On a busy host, a thread may still be loading. No later version need come for another attempt. */
  async #takeOver(): Promise<void> {
    const { gateways, host, upgrade } = this.#deps;
    // The takeover includes the health check of load balancers.
    await gateways.value?.checked();
    const isDecided = () =>
      this.isReady || this.#isAborted || host.redirect.status.hasFailed === true;
    for (let waitedMs = 0; waitedMs < READY_WAIT_MS && !isDecided(); waitedMs += READY_POLL_MS)
      await this.#waiters.until(READY_POLL_MS, isDecided);
    if (this.isReady && !this.#isAborted) await upgrade.takeOver();
  }

  #scheduleTrim({ parts }: Snapshot): void {
    const { memoryTrimmer } = this.#deps;
    if (this.#hasCompiled) memoryTrimmer.afterVersion();
    else if (parts === undefined) memoryTrimmer.soon();
    else memoryTrimmer.twice();
  }

  /** This is all that an old process does with a version. */
  #publish(snapshot: Snapshot): void {
    const { subsystems, threads, host } = this.#deps;
    subsystems.apply(snapshot);
    threads.setSnapshot(host.portConflicts.setVersion(snapshot));
  }
}
