// Tests what a compiled catalog lets agents change without a server: readiness and floating addresses.
import { describe, expect, test } from "bun:test";
import { compileVersion } from "#agent/control/config/version-compiler.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { listedReadiness, withReadiness } from "#agent/policy/lookup/readiness.ts";
import { wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { inboundFor } from "#agent/proxy/context/arrival.ts";
import type { MeshView } from "#agent/proxy/context/mesh-view.ts";
import { udpInboundFor } from "#agent/proxy/udp/destination.ts";
import { buildCatalog } from "./embedded.ts";

const FLOATING = "10.0.0.100";
const ADDRESSES = { a: ["10.0.0.1"], b: ["10.0.0.2", FLOATING], c: ["10.0.0.3"] };
const ports = [{ port: 80 }, { port: 53, protocol: "UDP" }];
const workload = (host: string, spec: object = {}) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: `web-${host}`, namespace: "default" },
  spec: {
    hosts: [host],
    serviceAccount: "web",
    process: { uid: 1000 },
    probe: { tcpSocket: { port: 80 } },
    services: [{ name: "web", ports: [{ port: 80 }] }],
    ...spec,
  },
});

/** The server lists only web-c as ready. */
async function snapshotOf(
  name: keyof typeof ADDRESSES,
  resources: Parameters<typeof buildCatalog>[0]["resources"],
  { drained = [] as string[], packsFromServices = 100 } = {},
): Promise<Snapshot> {
  const hosts = Object.entries(ADDRESSES).map(([name, addresses]) => ({
    name,
    addresses,
    drained,
    serviceAccounts: ["default/web", "default/other"],
    ready: ["default/web-c"],
  }));
  const catalog = buildCatalog({ resources, hosts, discovered: [], reservations: [], nowMs: 0 });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const mesh = {
    trustDomain: "mesh.test",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any",
  };
  const added = [
    { is: "mesh", mesh },
    ...resources
      .filter(({ kind, metadata }) => kind !== "Workload" || metadata.name === `web-${name}`)
      .map((resource) => ({ is: "resource", resource })),
    ...catalog.value.services.map((service) => ({ is: "service", service })),
    ...[...catalog.value.endpoints].map(([service, endpoints]) => ({
      is: "endpoints",
      service,
      endpoints,
    })),
  ].map((body, at) => ({ hash: String(at).repeat(64), body: JSON.stringify(body) }));
  const manifest = { epoch: 1, version: 1, units: added.map(({ hash }) => hash) } as never;
  const compiled = await compileVersion(
    { manifest, added, removed: [] },
    {
      compile,
      host: { name, addresses: ADDRESSES[name] },
      slots: new SlotAllocator(0, 16_384),
      ports: new PortAllocator(),
      packsFromServices,
    },
  );
  if (!compiled.ok) throw new Error(compiled.error.join());
  return compiled.value.snapshot;
}

describe.each([100, 1])(
  "with packing from %d services, a host's own result",
  (packsFromServices) => {
    const both = [workload("b"), workload("c")];
    const balanced = (snapshot: Snapshot, b: boolean, c: boolean) => {
      const overrides = { "b default/web-b": b, "c default/web-c": c };
      const { clusters, endpoints } = wholeSnapshot(withReadiness(snapshot, overrides));
      return clusters.flatMap((one) => one.endpoints.flatMap((at) => endpoints[at]?.host ?? []));
    };

    test.each(["ISTIO_MUTUAL", "DISABLE"])(
      "adds and removes its endpoint under %s",
      async (mode) => {
        const rule = {
          apiVersion: "networking.istio.io/v1",
          kind: "DestinationRule",
          metadata: { name: "web", namespace: "default" },
          spec: { host: "web", trafficPolicy: { tls: { mode } } },
        };
        const snapshot = await snapshotOf("a", [...both, rule], { packsFromServices });
        expect(snapshot.parts !== undefined).toBe(packsFromServices === 1);
        expect(Object.fromEntries(listedReadiness(snapshot))).toEqual({
          "b default/web-b": false,
          "c default/web-c": true,
        });
        expect(balanced(snapshot, true, false)).toEqual(["b"]);
      },
    );

    test("does not end a drain", async () => {
      const snapshot = await snapshotOf("a", both, { packsFromServices, drained: ["*"] });
      expect(balanced(snapshot, true, true)).toEqual([]);
    });

    test.each([
      { probe: undefined },
      { services: [{ name: "web", headless: true, ports: [{ port: 80 }] }] },
    ])("does not remove an endpoint with %j", async (spec) => {
      const snapshot = await snapshotOf("a", [workload("b", spec)], { packsFromServices });
      expect(balanced(snapshot, false, false)).toEqual(["b"]);
    });
  },
);

describe.each([
  [80, inboundFor],
  [53, udpInboundFor],
] as const)("a call for port %d of another host's Workload", (port, find) => {
  async function servedBy(at: string | undefined, spec: object = {}) {
    const services = [{ name: "web", ports }];
    const resources = [workload("b", { services }), workload("c", { services, ...spec })];
    const tables = new Tables(await snapshotOf("c", resources, { packsFromServices: 1 }));
    const view = { tables, snapshot: tables.snapshot } as MeshView;
    const serverName = `${port}.web.web-b.default.ironmesh`;
    return find(view, { is: "mesh", serverName, alpn: "", at })?.workload.name;
  }

  test("reaches the local replica at the floating address", async () => {
    expect(await servedBy(FLOATING)).toBe("web-c");
  });

  test("is rejected at any other address", async () => {
    for (const at of ["10.0.0.2", "10.0.0.3", undefined])
      expect(await servedBy(at)).toBeUndefined();
  });

  test("reaches no other identity or service", async () => {
    expect(await servedBy(FLOATING, { serviceAccount: "other" })).toBeUndefined();
    expect(await servedBy(FLOATING, { services: [{ name: "other", ports }] })).toBeUndefined();
  });
});
