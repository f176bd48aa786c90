// Discovery source for Nomad. Watches the allocations of all namespaces with one blocking query
// (https://developer.hashicorp.com/nomad/api-docs#blocking-queries), because Nomad allows a client
// 100 connections. `namespace=*` silently omits a namespace that the token may not read, so one
// without allocations is also read by its name, which returns 403.
import * as z from "zod";
import { durationMs } from "#agent/api/schema/duration.ts";
import { sleep } from "#agent/base/clock.ts";
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import { CGROUP_ROOT } from "./cgroup-roots.ts";
import {
  allocationDetail,
  allocationStubs,
  checkResults,
  type Detail,
  foundAllocation,
  foundNomadNode,
  hasChecks,
  type NodeStub,
  nodeStubs,
  type Stub,
} from "./nomad-allocation.ts";
import {
  type Call,
  PlatformClient,
  readCredential,
  SILENCE_DEFAULT_MS,
} from "./platform-client.ts";
import { type Part, type Sink, type Source, type SourceDeps, SourceFailure } from "./source.ts";
import type { NomadConfig } from "./sources-file.ts";
import { partOfTasks, storedTasks } from "./task-services.ts";

const CONCURRENT_READS = 8;
const QUERY_GAP_MS = 250;
/** The list of nodes is large, and changes with each node's status. */
const NODES_GAP_MS = 5_000;
/** With Nomad's jitter it stays below 30 s, a common timeout of proxies. */
const WAIT_MS = 25_000;
/** How long a namespace counts as empty before it is read by its name again. */
const EMPTY_FOR_MS = 60_000;
/** An unresponsive node must not delay the other nodes' checks for long. */
const CHECKS_SILENCE_MS = 3_000;
/** `unknown`: its node is disconnected, and it may still run. */
const ALIVE = ["pending", "running", "unknown"];

interface Allocation {
  readonly stub: Stub;
  /** Undefined: it could not be parsed. */
  readonly detail: Detail | undefined;
  /** Why the last read of the detail failed. The next list reads it again. */
  readonly failure?: string | undefined;
}

type Config = NomadConfig & { readonly name: string; readonly namespace: string | undefined };

const blocking = (index: number, signal: AbortSignal) => ({
  signal,
  silenceMs: () => (index === 0 ? 0 : WAIT_MS) + SILENCE_DEFAULT_MS,
});

export class NomadSource implements Source {
  readonly name: string;
  readonly type = "nomad";
  readonly #config: Config;
  readonly #deps: SourceDeps;
  readonly #client: PlatformClient;
  /** Each attempt uses the next server. */
  #attempts = 0;
  /** By id. It outlives an attempt, so that a reconnect does not fetch every job again. */
  #allocations: ReadonlyMap<string, Allocation> | undefined;
  /** When each namespace without allocations was last read by its name. */
  readonly #emptyAtMs = new Map<string, number>();
  /** Check results, by allocation. */
  readonly #health = new Map<string, boolean>();
  #nodes = new Map<string, NodeStub>();

  constructor(config: Config, deps: SourceDeps) {
    this.name = config.name;
    this.#config = config;
    this.#deps = deps;
    const { tokenFile } = config;
    this.#client = new PlatformClient(
      {
        ...config,
        headers: () =>
          tokenFile === undefined ? {} : { "x-nomad-token": readCredential(tokenFile) },
        whenRefused: 'give the token `read-job` in each namespace, and `node { policy = "read" }`',
      },
      deps.timers,
    );
  }

  async run(sink: Sink, signal: AbortSignal): Promise<void> {
    const { addresses, healthInterval = "5s" } = this.#config;
    const { timers } = this.#deps;
    const server = addresses[this.#attempts++ % addresses.length] ?? "";
    const report = (): void => sink.changed((stored) => this.#part(stored));
    await this.#readNodes(server, signal);
    const first = await this.#list(server, 0, signal);
    report();
    const allocations = async (): Promise<void> => {
      for (let index = first; !signal.aborted; report()) {
        await sleep(timers, QUERY_GAP_MS, signal);
        const next = await this.#list(server, index, signal);
        index = next < index ? 0 : Math.max(next, 1); // a restored Nomad starts at a lower index
      }
    };
    const checks = async (): Promise<void> => {
      for (; !signal.aborted; await sleep(timers, durationMs(healthInterval), signal))
        if (await this.#readChecks(server, this.#all, signal)) report();
    };
    const nodes = async (): Promise<void> => {
      for (let index = 0; !signal.aborted; report()) {
        await sleep(timers, NODES_GAP_MS, signal);
        const next = await this.#readNodes(server, signal, index);
        index = next < index ? 0 : next;
      }
    };
    await Promise.all([allocations(), checks(), nodes()]);
  }

  get #all(): Allocation[] {
    return [...(this.#allocations?.values() ?? [])];
  }

  /** Like #list(). A node must be known before its first task, so that its ports are closed by then. */
  async #readNodes(server: string, signal: AbortSignal, index = 0): Promise<number> {
    const url = new URL(`/v1/nodes?resources=true&index=${index}&wait=${WAIT_MS}ms`, server);
    const { value, headers } = await this.#client.json(url, blocking(index, signal), nodeStubs);
    this.#nodes = new Map(value.map((node) => [node.ID, node]));
    return Number(headers["x-nomad-index"]) || 0;
  }

  /** Waits for a change beyond `index`. Resolves to the new index. */
  async #list(server: string, index: number, signal: AbortSignal): Promise<number> {
    const { stubs, next } = await this.#readStubs(server, index, signal);
    const alive = stubs.filter(({ ClientStatus }) => ALIVE.includes(ClientStatus));
    if (alive.some(({ NodeID }) => !this.#nodes.has(NodeID))) await this.#readNodes(server, signal);
    const before = this.#allocations;
    const now = new Map<string, Allocation>();
    await forEachConcurrently(CONCURRENT_READS, alive, async (stub) => {
      const known = before?.get(stub.ID);
      // The address in a CNI network appears when the allocation starts.
      const isCurrent =
        known?.stub.JobVersion === stub.JobVersion &&
        known.stub.ClientStatus === stub.ClientStatus &&
        known.failure === undefined;
      const url = new URL(`/v1/allocation/${stub.ID}?namespace=${stub.Namespace}`, server);
      const read = isCurrent ? known : await this.#readDetail(url, known, signal);
      if (read !== undefined) now.set(stub.ID, { ...read, stub });
    });
    // Nomad stops an allocation once its replacement is healthy. The replacement must be ready by
    // then, so its checks cannot wait for the next poll.
    const replacements = [...now.values()].filter(
      ({ stub }) =>
        before &&
        stub.DeploymentStatus?.Healthy &&
        !before.get(stub.ID)?.stub.DeploymentStatus?.Healthy,
    );
    await this.#readChecks(server, replacements, signal);
    this.#allocations = now;
    for (const id of before?.keys() ?? []) if (!now.has(id)) this.#health.delete(id);
    return next;
  }

  async #readStubs(server: string, index: number, signal: AbortSignal) {
    const { namespaces = ["default"] } = this.#config;
    const { clock } = this.#deps;
    const read = (query: Record<string, string>, call: Call) => {
      const url = new URL(`/v1/allocations?${new URLSearchParams(query)}`, server);
      return this.#client.json(url, call, allocationStubs);
    };
    const filter = `Namespace matches "^(${namespaces.join("|")})$"`;
    const { value, headers } = await read(
      { namespace: "*", filter, index: `${index}`, wait: `${WAIT_MS}ms` },
      blocking(index, signal),
    );
    const listed = Map.groupBy(value, ({ Namespace }) => Namespace);
    await forEachConcurrently(CONCURRENT_READS, namespaces, async (namespace) => {
      if (listed.has(namespace)) return void this.#emptyAtMs.delete(namespace);
      if (clock.nowMs() - (this.#emptyAtMs.get(namespace) ?? -Infinity) < EMPTY_FOR_MS) return;
      const named = (await read({ namespace }, { signal })).value;
      listed.set(namespace, named);
      if (named.length === 0) this.#emptyAtMs.set(namespace, clock.nowMs());
    });
    const stubs = namespaces.flatMap((namespace) => listed.get(namespace) ?? []);
    return { stubs, next: Number(headers["x-nomad-index"]) || 0 };
  }

  /**
   * Undefined: Nomad garbage-collected the allocation after the list. If Nomad responds with another
   * error, the allocation keeps its last detail, so that it blocks no other one.
   */
  async #readDetail(url: URL, known: Allocation | undefined, signal: AbortSignal) {
    try {
      const { value } = await this.#client.json(url, { signal }, z.unknown());
      return { detail: allocationDetail.safeParse(value).data };
    } catch (cause) {
      if (!(cause instanceof SourceFailure) || cause.status === 0) throw cause;
      return cause.status === 404 ? undefined : { detail: known?.detail, failure: cause.message };
    }
  }

  /**
   * Polls the check results, which only an allocation's own node has. While it is unreachable, the
   * last result stays. True: a result changed.
   */
  async #readChecks(
    server: string,
    allocations: readonly Allocation[],
    signal: AbortSignal,
  ): Promise<boolean> {
    let hasChanged = false;
    const checked = allocations.filter(
      ({ stub, detail }) => stub.ClientStatus === "running" && detail && hasChecks(detail),
    );
    await forEachConcurrently(CONCURRENT_READS, checked, async ({ stub: { ID }, detail }) => {
      const url = new URL(
        `/v1/client/allocation/${ID}/checks?namespace=${detail?.Namespace}`,
        server,
      );
      const call = { signal, silenceMs: () => CHECKS_SILENCE_MS };
      const response = await this.#client.json(url, call, checkResults).catch(() => undefined);
      if (response === undefined || response.value.length === 0) return;
      const isHealthy = response.value.every(([, { Status }]) => Status === "success");
      hasChanged ||= this.#health.get(ID) !== isHealthy;
      this.#health.set(ID, isHealthy);
    });
    return hasChanged;
  }

  #part(stored: Part): Part {
    const { namespace, cgroupRoot = CGROUP_ROOT.nomad } = this.#config;
    const wasReady = new Map(stored.tasks.map(({ id, isReady }) => [id, isReady]));
    const notes: string[] = [];
    const found = this.#all.flatMap(({ stub, detail, failure }) => {
      if (failure !== undefined) notes.push(`allocation ${stub.ID} could not be read: ${failure}`);
      else if (detail === undefined) notes.push(`allocation ${stub.ID} could not be parsed`);
      // A stored task keeps its identity and its guarded ports.
      if (detail === undefined) return storedTasks(stored, ({ id }) => id === stub.ID);
      const verdict = this.#health.get(stub.ID) ?? wasReady.get(stub.ID) ?? false;
      const isHealthy = hasChecks(detail) ? verdict : undefined;
      const address = this.#nodes.get(stub.NodeID)?.Address ?? "";
      return foundAllocation(stub, detail, { address, namespace, cgroupRoot, isHealthy }, notes);
    });
    found.push(...this.#nodes.values().map(foundNomadNode));
    return partOfTasks(found, stored, this.#deps.clock.wallMs(), notes);
  }
}
