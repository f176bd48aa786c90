// Allocates the memory that the data threads share, and builds each thread's startup configuration.

import { availableParallelism } from "node:os";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { flowFileOf } from "#agent/api/session/admin.ts";
import type { Random } from "#agent/base/clock.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import type { HostDns } from "#agent/control/host/resolver-watcher.ts";
import { credentialDirsOf, GIVEN_CHALLENGES } from "#agent/control/identity/gateway-secrets.ts";
import {
  CONTAINER_PORT,
  DNS_PORT,
  HOST_LISTENER_PORT,
  INBOUND_PORT,
} from "#agent/control/state/options.ts";
import type { DataThreads } from "#agent/control/supervisor/data-threads.ts";
import type { ThreadConfig, ThreadNamesConfig } from "#agent/control/supervisor/thread-messages.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { spareCoreTimeMs } from "#agent/os/sys/thread-time.ts";
import { endListeners, isOfThread, storedOfThread } from "#agent/os/tcp/listener-names.ts";
import { openFlowFile } from "#agent/os/udp/flow-file.ts";
import { SLOTS_PER_CALLER } from "#agent/proxy/connection/caller-shares.ts";
import { bucketMemory } from "#agent/resilience/keyed-buckets.ts";
import { resumptionMemory } from "./gateway/resumption-memory.ts";

/**
 * Number of shared slots. Those below SLOT_FIRST are the agent's own; the compiler allocates the
 * rest. 4 MiB, paged in as used.
 */
export const SLOTS = 1 << 20;
export const SLOT_FIRST = 64;
/**
 * Total number of clients that rate limits can track at a time; see docs/reference/limits.md. 1 MiB, paged
 * in as used.
 */
const RATE_BUCKETS = 65_536;
/** Buckets reserved for clients that find all others occupied by an attacker's invented keys. */
const RATE_BUCKETS_RESERVED = RATE_BUCKETS / 8;
/**
 * Connection counts for 16,384 clients, stored after the compiler's slots. 128 KiB, paged in as
 * used.
 */
export const CALLER_SLOTS = { first: SLOTS, count: 32_768, step: SLOTS_PER_CALLER };
/** The counters of the window budget. */
const WINDOW_SLOTS = { first: SLOTS + CALLER_SLOTS.count, count: 4_096 };
const SLOT_BYTES = (WINDOW_SLOTS.first + WINDOW_SLOTS.count) * 4;

/** Facts about the machine and the predecessor process. */
interface ThreadFacts {
  readonly listensIpv6: boolean;
  readonly names: HostDns;
  readonly notifySocket: string | undefined;
  readonly kept: readonly NamedDescriptor[];
}

export const namesConfig = ({ captured: _, ...names }: HostDns): ThreadNamesConfig => names;

export class ThreadSetup {
  readonly #options: AgentOptions;
  readonly #random: Random;
  readonly #slotMemory = new SharedArrayBuffer(SLOT_BYTES);
  readonly slots = new SharedSlots(this.#slotMemory);
  readonly #resumptionMemory = resumptionMemory();
  #flowFileFd: number | undefined;
  readonly #buckets: ThreadConfig["buckets"];
  /** Secret seed of the hash that selects clients' slots and buckets. */
  readonly seed: readonly [number, number];

  /** `seed` is the predecessor's seed, if there is one. */
  constructor(options: AgentOptions, random: Random, seed?: readonly [number, number]) {
    this.seed = seed ?? ([...crypto.getRandomValues(new Int32Array(2))] as [number, number]);
    const memory = bucketMemory(RATE_BUCKETS);
    this.#buckets = { memory, reserved: RATE_BUCKETS_RESERVED, seed: this.seed };
    this.#options = options;
    this.#random = random;
  }

  /**
   * Starts the data threads, and passes them their inherited listeners. `facts` is read again for
   * each thread that starts later.
   */
  startThreads(
    threads: DataThreads,
    threadsMax: number,
    inherited: readonly NamedDescriptor[],
    facts: () => Omit<ThreadFacts, "kept">,
    takenOver: Promise<void>,
  ): void {
    const { workers, quietMs, allowsTestFaults } = this.#options;
    const autoscales = workers === 0 && threadsMax > 1;
    const count = autoscales ? 1 : threadsMax;
    const configOf = (index: number, own: readonly NamedDescriptor[] = []) =>
      this.#configOf(index, { ...facts(), kept: own }, autoscales);
    const configs = Array.from({ length: count }, (_, index) =>
      configOf(index, storedOfThread(index, count, inherited)),
    );
    // Tests add threads on machines that other tests keep busy.
    const spare = allowsTestFaults ? () => undefined : spareCoreTimeMs;
    const cores = availableParallelism();
    const autoscaling = { threadsMax, cores, quietMs, configOf, spareCoreTimeMs: spare };
    threads.start(configs, autoscales ? autoscaling : undefined);
    // Close the sockets that are not ours.
    // That ends a predecessor's copies too, which it needs if this start fails.
    void takenOver.then(() => endListeners(inherited.filter(({ name }) => !isOfThread(name))));
  }

  /**
   * With `autoscales`, the first thread initially serves alone and holds all listeners
   * (agent/control/supervisor/autoscaler.ts).
   */
  #configOf(index: number, facts: ThreadFacts, autoscales: boolean): ThreadConfig {
    this.#flowFileFd ??= openFlowFile(flowFileOf(this.#options.adminSocket));
    const isOwn = !autoscales || index === 0;
    const { listensIpv6, names, notifySocket, kept } = facts;
    const { allowsTestFaults, connectionsMax, http, drainTimeoutMs, accessLog, io, redirect, dns } =
      this.#options;
    return {
      index,
      allowsTestFaults,
      connectionsMax,
      http,
      drainTimeoutMs,
      accessLog,
      seed: this.#random.int32(),
      slots: this.#slotMemory,
      slotUsage: new SharedArrayBuffer(SLOT_BYTES),
      callerSlots: CALLER_SLOTS,
      windowSlots: WINDOW_SLOTS,
      beat: new SharedArrayBuffer(4),
      buckets: this.#buckets,
      resumptionMemory: this.#resumptionMemory,
      hostListenerPort: HOST_LISTENER_PORT,
      inboundPort: INBOUND_PORT,
      containerPort: CONTAINER_PORT,
      meshPort: MESH_PORT,
      demo: this.#options.demo,
      listensIpv6,
      usesUring: io === "auto",
      resumesSessions: this.#options.tlsResumption === "auto",
      watchesHost: index === 0 && redirect !== "none",
      checksConnects: index === 0 && redirect !== "none",
      isRedirected: redirect !== "none",
      dns: index === 0 && dns && redirect !== "none" ? { port: DNS_PORT } : undefined,
      ...namesConfig(names),
      notifySocket,
      opensListeners: isOwn,
      receivesDatagrams: isOwn,
      flowFileFd: this.#flowFileFd,
      kept,
      challengeDir: `${this.#options.stateDir}/${GIVEN_CHALLENGES}`,
      credentialDirs: credentialDirsOf(this.#options.stateDir),
    };
  }
}
