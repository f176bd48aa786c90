// Discovery source for Mesos. Subscribes to the leading master with SUBSCRIBE of the operator API
// v1 (https://mesos.apache.org/documentation/latest/operator-http-api/). Each subscription starts
// with a complete snapshot.

import { sleep } from "#agent/base/clock.ts";
import { CGROUP_ROOT } from "#registry/sources/cgroup-roots.ts";
import {
  type Call,
  PlatformClient,
  type PlatformResponse,
  parseResponse,
  RESPONSE_BYTES_MAX,
  readCredential,
  unexpected,
} from "#registry/sources/platform-client.ts";
import { readRecords } from "#registry/sources/records.ts";
import {
  type Sink,
  type Source,
  type SourceDeps,
  SourceFailure,
} from "#registry/sources/source.ts";
import type { MesosConfig } from "#registry/sources/sources-file.ts";
import { MesosCluster } from "./mesos-cluster.ts";
import { executorsResponse, mesosEvent } from "./mesos-messages.ts";

/** Masters redirect to each other during an election. */
const REDIRECTS_MAX = 3;
const HEARTBEAT_DEFAULT_SECONDS = 15;
const HEARTBEATS_MISSED_MAX = 3;
/** New tasks are batched for this long before their executors are requested. */
const EXECUTORS_GAP_MS = 100;
/** A view that needs a new snapshot gets one after this long. */
export const SNAPSHOT_AFTER_MS = 60_000;

export class MesosSource implements Source {
  readonly name: string;
  readonly type = "mesos";
  readonly hidesSilently = true;
  readonly #config: MesosConfig & { readonly namespace: string };
  readonly #deps: SourceDeps;
  readonly #client: PlatformClient;

  constructor(config: MesosConfig & { name: string; namespace: string }, deps: SourceDeps) {
    this.name = config.name;
    this.#config = config;
    this.#deps = deps;
    const { credentialFile: file } = config;
    this.#client = new PlatformClient(
      {
        ...config,
        headers: () =>
          file === undefined ? {} : { authorization: `Basic ${btoa(readCredential(file))}` },
        whenRefused: "write PRINCIPAL:SECRET of an operator of Mesos into the credentialFile",
      },
      deps.timers,
    );
  }

  /** Resolves when the view needs a new snapshot. */
  async run(sink: Sink, signal: AbortSignal): Promise<void> {
    const { namespace, cgroupRoot = CGROUP_ROOT.mesos, principals, services } = this.#config;
    const cluster = new MesosCluster({ namespace, cgroupRoot, principals, services });
    const report = (): void =>
      sink.changed((stored) => cluster.part(stored, this.#deps.clock.wallMs()));
    let heartbeatSeconds = HEARTBEAT_DEFAULT_SECONDS;
    const { url, response } = await this.#subscribe({
      signal,
      body: { type: "SUBSCRIBE" },
      silenceMs: () => HEARTBEATS_MISSED_MAX * heartbeatSeconds * 1_000,
    });
    const read = async (): Promise<void> => {
      let isFirst = true;
      for await (const record of readRecords(response.chunks, RESPONSE_BYTES_MAX)) {
        const event = parseResponse(url, record, mesosEvent);
        if (isFirst !== (event.subscribed !== undefined))
          throw unexpected(url, "SUBSCRIBED must be the first event, and only the first");
        isFirst = false;
        const announced = event.subscribed?.heartbeat_interval_seconds;
        if (announced !== undefined && announced > 0)
          heartbeatSeconds = Math.min(Math.max(announced, 0.1), 300);
        if (event.type === "HEARTBEAT") continue;
        cluster.apply(event);
        report();
      }
      throw new SourceFailure(`${url.origin} ended the subscription`, "check the master's log");
    };
    await Promise.race([read(), this.#complete(url, cluster, report, signal)]);
  }

  /** Reads the executors of new tasks. Resolves when the view needs a new snapshot. */
  async #complete(url: URL, cluster: MesosCluster, report: () => void, signal: AbortSignal) {
    const { clock, timers } = this.#deps;
    do {
      const untilMs = clock.nowMs() + SNAPSHOT_AFTER_MS;
      while (!signal.aborted && clock.nowMs() < untilMs) {
        const [tasks, startedMs] = [cluster.awaitingExecutor, clock.nowMs()];
        if (tasks.length > 0) {
          const call = { signal, body: { type: "GET_EXECUTORS" } };
          const { value } = await this.#client.json(url, call, executorsResponse);
          cluster.applyExecutors(tasks, value.get_executors?.executors ?? []);
          report();
        }
        // The response lists all executors. The pause limits it to a quarter of a master's time.
        await sleep(timers, EXECUTORS_GAP_MS + 3 * (clock.nowMs() - startedMs), signal);
      }
    } while (!signal.aborted && !cluster.needsSnapshot);
  }

  /** Tries the masters in order. Rejects with the most informative failure. */
  async #subscribe(call: Call): Promise<{ url: URL; response: PlatformResponse }> {
    const failures: unknown[] = [];
    for (const address of this.#config.addresses) {
      try {
        return await this.#openAtLeader(new URL("/api/v1", address), call);
      } catch (cause) {
        failures.push(cause);
      }
    }
    throw failures.find((one) => one instanceof SourceFailure && one.status !== 0) ?? failures[0];
  }

  /**
   * Follows redirects to the leader. A follower responds with 307 and `Location:
   * //HOST:PORT/api/v1`.
   */
  async #openAtLeader(first: URL, call: Call): Promise<{ url: URL; response: PlatformResponse }> {
    const { addresses, credentialFile } = this.#config;
    let url = first;
    for (let hops = 0; hops <= REDIRECTS_MAX; hops++) {
      const response = await this.#client.open(url, call);
      if (response.status === 200) return { url, response };
      response.close();
      const { location } = response.headers;
      if (location === undefined || !URL.canParse(location, url.href))
        throw unexpected(url, "a redirect without a location");
      url = new URL(`${first.protocol}//${new URL(location, url).host}/api/v1`);
      const { origin } = url;
      if (credentialFile !== undefined && !addresses.some((one) => new URL(one).origin === origin))
        throw new SourceFailure(
          `the leader is ${origin}, and the credential is sent only to listed masters`,
          `add ${origin} to the source's addresses`,
          307,
        );
    }
    throw new SourceFailure(
      "redirect loop between the masters",
      "wait until they elect a leader",
      307,
    );
  }
}
