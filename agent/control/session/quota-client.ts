// Connects a host's prepaid tokens (agent/quota/) to its snapshots, data threads and config servers.
// It keeps running in an old process and during the drain, because both still serve requests.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { type Clock, type Random, sleep, type Timers } from "#agent/base/clock.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadHandle } from "#agent/control/supervisor/thread-messages.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { KEY_PARTS } from "#agent/policy/lookup/rate-limits.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { HostTokens } from "#agent/quota/host-tokens.ts";
import { KEY_CHARS_MAX, type QuotaFromThread } from "#agent/quota/messages.ts";
import type { Transport } from "./server-session.ts";

/** Longer than a change of the leader. */
const WARN_AFTER_MS = 5_000;
const CONNECTED_POLL_MS = 10;
const RETURN_WAIT_MS = 1_500;
/** 96 bits, so that a client cannot find a value that shares another client's bucket. */
const HASH_CHARS = 24;

export interface QuotaAccess {
  readonly transport: Transport;
  servers(): readonly string[];
}

export interface QuotaClientDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
}

export class QuotaClient implements Subsystem {
  readonly #tokens: HostTokens;
  readonly #timers: Timers;
  #hasLimits = false;

  constructor(deps: QuotaClientDeps & QuotaAccess) {
    this.#timers = deps.timers;
    this.#tokens = new HostTokens(
      {},
      {
        ...deps,
        publicKey,
        connect: (url, events) =>
          deps.transport.connect(url, { ...events, onOpen() {}, onPong() {} }),
      },
    );
  }

  apply({ workloads }: Pick<Snapshot, "workloads">): void {
    const limits = workloads.flatMap(({ rateLimits = [] }) => rateLimits);
    const settings = limits.flatMap((limit) => {
      const { name, mesh, requests, perMs, burst } = limit;
      const isKeyed = Boolean(
        limit.byIdentity || limit.byAddress || limit.byClaim || limit.byHeader,
      );
      return mesh === undefined
        ? []
        : [[name, { ...mesh, tokensPerMs: requests / perMs, burst, isKeyed }] as const];
    });
    this.#hasLimits = settings.length > 0;
    this.#tokens.configure(new Map(settings));
  }

  /**
   * For the first snapshot with a mesh-wide limit, waits until the leader has responded, or has been
   * unreachable for `outageMaxMs`. Requests would otherwise follow the failure mode meanwhile.
   */
  async connect(snapshot: Snapshot, outageMaxMs: number): Promise<void> {
    if (this.#hasLimits) return;
    this.apply(snapshot);
    const { link } = this.#tokens;
    while (link.isDown && link.outageMs < outageMaxMs) await sleep(this.#timers, CONNECTED_POLL_MS);
  }

  /** Resolves when the leader has the leased tokens back, or after RETURN_WAIT_MS. */
  async stop(): Promise<void> {
    this.#tokens.endLeases();
    for (
      let waitedMs = 0;
      this.#tokens.isPending && waitedMs < RETURN_WAIT_MS;
      waitedMs += CONNECTED_POLL_MS
    )
      await sleep(this.#timers, CONNECTED_POLL_MS);
  }

  handOver(): void {
    void this.stop();
  }

  onMessage(thread: Pick<ThreadHandle, "send">, message: QuotaFromThread): void {
    this.#tokens.onMessage(message, thread, (quota) => thread.send({ type: "quota", quota }));
  }

  get warning(): AgentWarning | undefined {
    const { outageMs, failure } = this.#tokens.link;
    if (outageMs < WARN_AFTER_MS) return undefined;
    return {
      code: "quota_unavailable",
      message: `no config server grants tokens, so mesh-wide rate limits spend their leases and then follow their failureMode (${failure})`,
      hint: "check that this host can reach every config server, and run `meshctl policy quota`",
    };
  }
}

/**
 * The name of a bucketKey() for servers and operators, such as `address=192.0.2.1`. A header can be
 * an API key, so only its hash leaves the host.
 */
function publicKey(key: string): string {
  const parts = key.split("\n").flatMap((line, i) => {
    const [name, value] = [KEY_PARTS[i], line.slice(1)];
    if (line === "") return [];
    return `${name}=${name === "header" ? hashOf(value) : encodeURI(value.toWellFormed())}`;
  });
  const text = parts.join(" ") || "(none)";
  return text.length <= KEY_CHARS_MAX
    ? text
    : `${text.slice(0, KEY_CHARS_MAX / 2)} ${hashOf(text)}`;
}

const hashOf = (text: string): string => `sha256:${sha256Hex(text).slice(0, HASH_CHARS)}`;
