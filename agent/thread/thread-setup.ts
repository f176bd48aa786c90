// The memory that an agent's data threads share, and what each is told when it starts. agent.ts wires it.
import { MESH_PORT } from "../api/schema/constants.ts";
import type { Random } from "../base/clock.ts";
import { SharedSlots } from "../base/slots.ts";
import type { HostDns } from "../control/host/resolver-watcher.ts";
import { GIVEN_CHALLENGES, GIVEN_CREDENTIALS } from "../control/identity/gateway-secrets.ts";
import {
  type AgentOptions,
  CONTAINER_PORT,
  DNS_PORT,
  HOST_LISTENER_PORT,
  INBOUND_PORT,
} from "../control/state/options.ts";
import type { ThreadConfig, ThreadNamesConfig } from "../control/supervisor/thread-messages.ts";
import type { NamedDescriptor } from "../os/process/sd-notify.ts";
import { storedOfThread } from "../os/tcp/listener-names.ts";
import { SLOTS_PER_CALLER } from "../proxy/connection/caller-shares.ts";
import { bucketMemory } from "../resilience/keyed-buckets.ts";

/** Shared cells: the first are the agent's own, the rest the compiler hands out. 4 MiB, touched only as used. */
export const SLOTS = 1 << 20;
export const SLOT_FIRST = 64;
/** Callers that rate limits tell apart at a time, in all; see docs/reference/limits.md. 1 MiB, touched only as used. */
const RATE_BUCKETS = 65_536;
/** Of these, for callers that find the others taken by somebody who makes up keys. */
const RATE_BUCKETS_RESERVED = RATE_BUCKETS / 8;
/** Behind the slots that the compiler hands out: counts of each caller's connections, for 16,384 callers. 128 KiB, touched only as used. */
export const CALLER_SLOTS = { first: SLOTS, count: 32_768, step: SLOTS_PER_CALLER };
const SLOT_BYTES = (SLOTS + CALLER_SLOTS.count) * 4;

/** Of the machine, and of the process before this one. */
export interface ThreadFacts {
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
  readonly #buckets: ThreadConfig["buckets"];
  /** Secret of the hash that chooses callers' slots and buckets. */
  readonly seed: readonly [number, number];

  /** `seed`: the predecessor's. */
  constructor(options: AgentOptions, random: Random, seed?: readonly [number, number]) {
    this.seed = seed ?? ([...crypto.getRandomValues(new Int32Array(2))] as [number, number]);
    const memory = bucketMemory(RATE_BUCKETS);
    this.#buckets = { memory, reserved: RATE_BUCKETS_RESERVED, seed: this.seed };
    this.#options = options;
    this.#random = random;
  }

  /** `grows`: the first thread serves alone at first, for the others too (agent/control/supervisor/autoscaler.ts). */
  configOf(index: number, facts: ThreadFacts, autoscales: boolean): ThreadConfig {
    const isOwn = !autoscales || index === 0;
    const { listensIpv6, names, notifySocket, kept } = facts;
    const { allowsTestFaults, connectionsMax, http, drainTimeoutMs, accessLog, io, redirect, dns } =
      this.#options;
    return {
      ...{ index, allowsTestFaults, connectionsMax, http, drainTimeoutMs, accessLog },
      seed: this.#random.int32(),
      slots: this.#slotMemory,
      slotUsage: new SharedArrayBuffer(SLOT_BYTES),
      callerSlots: CALLER_SLOTS,
      beat: new SharedArrayBuffer(4),
      buckets: this.#buckets,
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
      kept: autoscales ? (index === 0 ? kept : []) : storedOfThread(index, kept),
      challengeDir: `${this.#options.stateDir}/${GIVEN_CHALLENGES}`,
      credentialDirs: [
        "/etc/ironmesh/credentials",
        ...["credentials", GIVEN_CREDENTIALS].map((name) => `${this.#options.stateDir}/${name}`),
      ],
    };
  }
}
