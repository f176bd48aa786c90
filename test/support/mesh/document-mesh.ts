// Compiles YAML resources as agents do, and runs them on the two hosts of mesh-fixture.ts. Workload
// `client` is on 10.0.0.1 and `server` on 10.0.0.2. The test's own listeners act as external
// services.

import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";
import type { Problem } from "#agent/base/result.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { cachedResources } from "#test/support/policy/cached-resources.ts";
import { type FixtureOptions, MeshFixture } from "./mesh-fixture.ts";

const HOSTS = [
  { name: "client-vm", addresses: ["10.0.0.1"], serviceAccounts: ["default/client"] },
  { name: "server-vm", addresses: ["10.0.0.2"], serviceAccounts: ["default/server"] },
];
const workloads = (callerLabels: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client, namespace: default, labels: { ${callerLabels} } }
spec: { hosts: [client-vm], serviceAccount: client, process: { user: client } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: server, namespace: default, labels: { app: server } }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: server }
  services:
    - name: server
      ports: [{ port: 80, targetPort: 8080, protocol: HTTP }, { port: 7070, protocol: TCP }]
`;

/**
 * Compiles both hosts' snapshots from these documents and the two Workloads. `status` is the
 * Rollouts' status, which the server would normally set.
 */
export function compileDocuments(
  text: string,
  /** Reuse one allocator to keep slot numbers stable between versions, as an agent does. */
  slots = new SlotAllocator(16, 500),
  callerLabels = "app: client",
  status?: RolloutStatus,
  discovered: readonly DiscoveredService[] = [],
): {
  readonly client: Snapshot;
  readonly server: Snapshot;
  readonly problems: readonly Problem[];
} {
  const read = cachedResources(text);
  const resources = [...cachedResources(workloads(callerLabels)).resources, ...read.resources];
  const catalog = buildCatalog({
    resources,
    hosts: HOSTS,
    reservations: [],
    discovered,
    nowMs: 0,
  });
  const refused = read.problems.filter(({ severity }) => severity === "error");
  if (!catalog.ok || refused.length > 0)
    throw new Error(JSON.stringify(catalog.ok ? refused : catalog.error));
  const draft = slots.draft();
  const [client, server] = HOSTS.map((host, i) =>
    compile({
      epoch: 1,
      version: 1,
      mesh: { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
      host,
      resources: resources.map((one) =>
        one.kind === "Rollout" && status !== undefined ? { ...one, status } : one,
      ),
      ...catalog.value,
      slots: i === 0 ? draft : new SlotAllocator(16, 500).draft(),
      ports: new PortAllocator().draft(),
    }),
  );
  slots.adopt(draft.change());
  if (client === undefined || server === undefined) throw new Error("two hosts are compiled");
  const problems = [...read.problems, ...client.problems];
  return { client: client.snapshot, server: server.snapshot, problems };
}

export class DocumentMesh extends MeshFixture {
  problems: readonly Problem[] = [];
  readonly #slots = new SlotAllocator(16, 500);
  readonly #callerLabels: string | undefined;
  readonly #status: RolloutStatus | undefined;

  constructor(
    text: string,
    options: FixtureOptions & {
      readonly callerLabels?: string;
      readonly status?: RolloutStatus;
    } = {},
  ) {
    super(options);
    this.#callerLabels = options.callerLabels;
    this.#status = options.status;
    this.apply(text);
  }

  /** Replaces the previous documents. */
  apply(text: string, discovered?: readonly DiscoveredService[]): void {
    const { client, server, problems } = compileDocuments(
      text,
      this.#slots,
      this.#callerLabels,
      this.#status,
      discovered,
    );
    this.problems = problems;
    this.swapClient(client);
    this.swapServer(server);
  }

  /**
   * Connects a program of workload `client` to a service's virtual address, or to another address.
   */
  dial(host: string, port: number): TextEnd {
    const end = new TextEnd();
    return end.attach(this.open(host, port, end));
  }

  open(host: string, port: number, handler: StreamHandler): Stream {
    const { vip4 } =
      this.client.plane.view?.snapshot.services.find((one) => one.names.includes(host)) ?? {};
    return this.client.dialOut({ address: vip4 ?? host, port }, handler);
  }
}
