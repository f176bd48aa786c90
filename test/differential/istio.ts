// The reference for Istio's resources: the real istiod on a real API server, which configures stock
// Envoys over xDS (ADR 181). It has one set of resources at a time.
import { beforeAll } from "bun:test";
import { spawn } from "node:child_process";
import type { Socket } from "node:net";
import { ApiServer } from "#test/support/istio/api-server.ts";
import { type Istiod, setMeshConfig, startIstiod } from "#test/support/istio/istiod.ts";
import { onLoopback } from "#test/support/istio/machine.ts";
import { Envoy, until } from "./envoy.ts";
import type { Json } from "./envoy-config.ts";
import { bootstrapOf, LOOPBACK_LISTENERS, type Node } from "./istiod/bootstrap.ts";
import { startSds } from "./istiod/certificates.ts";
import { LOG_LEVELS, PushLog } from "./istiod/push-log.ts";
import { ResourceStore } from "./istiod/resource-store.ts";

const START_MS = 300_000;
/** Every Envoy receives every push, so an Envoy stops after this many applies without it. */
const UNUSED_APPLIES_MAX = 5;
const MESH_CONFIG = { trustDomain: "mesh" };

interface Cluster {
  readonly api: ApiServer;
  readonly istiod: Istiod;
  readonly log: PushLog;
  readonly store: ResourceStore;
  readonly sdsPath: string;
}

let started: Promise<Cluster> | undefined;
/** All test files of a process share the cluster. Its programs end with the process. */
export const sharedCluster = (): Promise<Cluster> => (started ??= startCluster());

async function startCluster(): Promise<Cluster> {
  const machine = onLoopback();
  // `bun test` runs no exit handlers. This shell's input ends with the process.
  spawn("sh", ["-c", 'cat; sleep 1; rm -rf "$0"', machine.directory], {
    stdio: ["pipe", "ignore", "ignore"],
    detached: true,
  }).unref();
  const [api, sdsPath] = await Promise.all([ApiServer.up(machine), startSds(machine)]);
  const istiod = await startIstiod(api, {
    meshConfig: MESH_CONFIG,
    flags: [LOG_LEVELS],
    env: {
      PILOT_DEBOUNCE_AFTER: "20ms",
      // Policies are also compared for clients of other trust domains, which both handshakes reject.
      PILOT_SKIP_VALIDATE_TRUST_DOMAIN: "true",
    },
  });
  await istiod.enableValidation();
  const log = new PushLog(`${machine.directory}/istiod.log`);
  return { api, istiod, log, sdsPath, store: new ResourceStore(api, istiod, log) };
}

const idOf = (node: Node): string => `${Bun.hash(JSON.stringify(node))}.${node.namespace}`;

export class Istio {
  readonly #proxies = new Map<string, { readonly envoy: Envoy; readonly lastApply: number }>();
  #applies = 0;

  /**
   * Replaces all resources, and resolves when the Envoy of each node serves them. Of Ironmesh's own
   * kinds, only the MeshConfig applies. Throws if Istio rejects a document, or an Envoy its configuration.
   * Without `validates`, istiod also gets documents that only Ironmesh accepts.
   */
  async apply(
    documents: readonly Json[],
    nodes: readonly Node[],
    { validates = true } = {},
  ): Promise<void> {
    const cluster = await sharedCluster();
    const { api, store, log } = cluster;
    this.#applies++;
    await store.replace(
      [
        LOOPBACK_LISTENERS,
        ...documents.filter(({ apiVersion }) => !apiVersion.startsWith("ironmesh.dev/")),
      ],
      validates,
    );
    log.clear();
    await setMeshConfig(api, {
      ...MESH_CONFIG,
      ...documents.find(({ kind }) => kind === "MeshConfig")?.["spec"],
      // A new value makes istiod compute everything again, and Envoy drop its pools and ejections.
      connectTimeout: `${10_000 + this.#applies}ms`,
    });
    await log.untilTriggered("", "global");
    await until("istiod pushes", () => log.lastPush() !== undefined);
    this.#runProxies(cluster, nodes);
    await until("each Envoy serves the last push", async () => {
      if (!(await hasAcknowledged(cluster, nodes))) return false;
      const ready = await Promise.all(nodes.map((node) => this.envoyOf(node).isReady()));
      // A listener requests its routes while it warms, and Envoy can reject them too.
      return !ready.includes(false) && hasAcknowledged(cluster, nodes);
    }).catch((error: unknown) => {
      // istiod would report the same NACK for the next resources.
      this.stopProxies();
      throw error;
    });
  }

  #runProxies({ istiod, sdsPath, api }: Cluster, nodes: readonly Node[]): void {
    for (const node of nodes) {
      const id = idOf(node);
      const envoy =
        this.#proxies.get(id)?.envoy ??
        new Envoy(bootstrapOf(id, node, istiod.xdsPort, sdsPath), api.machine.directory);
      this.#proxies.set(id, { envoy, lastApply: this.#applies });
    }
    for (const [id, { envoy, lastApply }] of this.#proxies) {
      if (this.#applies - lastApply <= UNUSED_APPLIES_MAX) continue;
      envoy[Symbol.dispose]();
      this.#proxies.delete(id);
    }
  }

  /** The next apply starts new Envoys. */
  stopProxies(): void {
    for (const { envoy } of this.#proxies.values()) envoy[Symbol.dispose]();
    this.#proxies.clear();
  }

  envoyOf(node: Node): Envoy {
    const proxy = this.#proxies.get(idOf(node));
    if (proxy?.lastApply !== this.#applies)
      throw new Error(`the last apply lacks the node ${JSON.stringify(node)}`);
    return proxy.envoy;
  }

  /** Opens a connection as the node's app, which the kernel would redirect to the sidecar. */
  connect(node: Node, address: string, port: number): Promise<Socket> {
    return this.envoyOf(node).connect("virtualOutbound", "127.0.0.1", address, port);
  }
}

/** Throws on a NACK. */
async function hasAcknowledged({ istiod, log }: Cluster, nodes: readonly Node[]): Promise<boolean> {
  const statuses = (await (await istiod.fetch("/debug/syncz")).json()) as Json[];
  const push = log.lastPush();
  return nodes.every((node) => {
    const types = Object.values<Json>(
      statuses.find(({ proxy }) => proxy === idOf(node))?.["resources"] ?? {},
    );
    return (
      types.length > 0 &&
      types.every(({ sent = "", acked, lastError }) => {
        // A nonce is the push's time and number, followed by a UUID.
        if (Number(/\/(\d+).{36}$/.exec(sent)?.[1]) !== push) return false;
        if (sent !== acked && lastError)
          throw new Error(`Envoy rejected its configuration: ${lastError}`);
        return sent === acked;
      })
    );
  });
}

const istio = new Istio();

/** Call it at the top of a test file. */
export function useIstio(): Istio {
  beforeAll(sharedCluster, START_MS);
  return istio;
}
