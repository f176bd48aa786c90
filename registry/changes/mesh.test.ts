// Tests how the config server validates, stores and distributes changes to resources and hosts.

import { beforeEach, describe, expect, spyOn, test } from "bun:test";
import { readFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { UnitBody } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { keyOf, StoreUnavailable } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { Mesh } from "./mesh.ts";
import { TOO_MUCH_WORK, WorkLimit } from "./work-limit.ts";

let clock: VirtualClock;
let store: SqliteStore;
let hub: Hub;
let mesh: Mesh;

beforeEach(async () => {
  clock = new VirtualClock();
  store = new SqliteStore({ path: ":memory:", epoch: 5 });
  const signer = { sign: () => Promise.reject(new Error("nobody is connected")) };
  hub = new Hub({ signer, clock, timers: clock, log: SILENT_LOG });
  const settings = {
    trustDomain: "mesh.test",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any" as const,
  };
  mesh = new Mesh({ settings }, { store, hub, clock, log: SILENT_LOG });
  await mesh.open();
});

const example = (name: string): unknown[] =>
  parseAllDocuments(readFileSync(`docs/examples/${name}.yaml`, "utf8")).map((d) => d.toJS());
const apply = (documents: readonly unknown[], isDryRun = false) =>
  mesh.apply({ documents, user: "ann", isDryRun });

/**
 * Joins a host. With an empty `address`, the server learns the address from the host's sessions.
 */
async function join(host: string, serviceAccounts: readonly string[], address = "10.0.0.1") {
  const secretSha256 = `hash of ${host}`;
  const expiresAtMs = clock.wallMs() + 1000;
  const made = {
    createdBy: "ann",
    createdAtMs: 0,
    expiresAtMs,
    addresses: address === "" ? [] : [address],
  };
  await store.addToken({ secretSha256, host, serviceAccounts, ...made });
  const use = { secretSha256, host, atMs: clock.wallMs(), observedAddress: undefined };
  expect((await mesh.join(use))[0]?.ok).toBe(true);
}

const unitsOf = (host: string): UnitBody[] =>
  (hub.latest?.unitsFor(host) ?? []).map(({ body }) => JSON.parse(body) as UnitBody);
const namesFor = (host: string): string[] =>
  unitsOf(host).flatMap((unit) =>
    unit.is === "resource" ? `${unit.resource.kind} ${unit.resource.metadata.name}` : [],
  );

const workload = (name: string, hosts: readonly string[], namespace = "default") => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace },
  spec: {
    hosts,
    serviceAccount: name,
    process: { user: name },
    services: [{ name, ports: [{ port: 80, protocol: "HTTP" }] }],
  },
});
const denyAll = (name: string, namespace: string) => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name, namespace },
  spec: {},
});

test("every example of the documentation is accepted after the workloads it is about", async () => {
  expect(await apply(example("workloads"))).toMatchObject({ ok: true });
  for (const name of ["canary", "header-to-v3", "authorize-reviews", "strict-mtls", "faults"]) {
    expect(await apply(example(name))).toMatchObject({ ok: true });
  }
  // None of its hosts has joined.
  const warnings = [{ path: "spec.to", reason: "has no endpoint yet, so it gets no request" }];
  expect(await apply(example("rollout"))).toMatchObject({ ok: true, value: { warnings } });
});

test("apply does not report a policy as unchanged because of a stale replica", async () => {
  const documents = [denyAll("none", "default")];
  await apply(documents);
  const stale = await store.state();
  await mesh.apply({
    documents: [],
    delete: [keyOf(stale.resources[0]?.document as ResourceDocument)],
    user: "ann",
    isDryRun: false,
  });
  spyOn(store, "state").mockResolvedValueOnce(stale);
  expect(await apply(documents)).toMatchObject({ value: { results: [{ change: "created" }] } });
});

test("a deletion does not ignore a policy that a stale replica lacks", async () => {
  const stale = await store.state();
  await apply([denyAll("none", "default")]);
  const keys = (await store.state()).resources.map(({ document }) => keyOf(document));
  spyOn(store, "state").mockResolvedValueOnce(stale);
  await mesh.apply({
    documents: [],
    delete: keys,
    ignoresNotFound: true,
    user: "ann",
    isDryRun: false,
  });
  expect((await store.state()).resources).toEqual([]);
});

test("apply fails on a store that was rolled back, even if it changes nothing", async () => {
  const documents = [denyAll("none", "default")];
  await apply(documents);
  await store.expectAtLeast({ epoch: 5, version: 9 });
  await expect(apply(documents)).rejects.toThrow("restored from a backup");
  expect(await apply(documents, true)).toMatchObject({ ok: true });
});

test("a change that the compiler rejects is not stored, and the error names the resource and the field", async () => {
  const before = await store.position();
  const other = workload("other", ["vm-1"]);
  const sameUser = { ...other, spec: { ...other.spec, process: { user: "reviews" } } };
  const refused = await apply([workload("reviews", ["vm-1"]), sameUser]);
  expect(refused.ok).toBe(false);
  if (!refused.ok) {
    expect(refused.error.code).toBe("invalid_resource");
    const [problem] = refused.error.problems;
    expect([problem?.document, problem?.path]).toEqual([
      "Workload default/reviews",
      "spec.process",
    ]);
    expect(problem?.reason).toContain("on host vm-1");
  }
  expect(await store.position()).toEqual(before);
  expect((await store.state()).resources).toEqual([]);
});

test("an unjoined host and an unknown subset are accepted with warnings", async () => {
  const applied = await apply([
    workload("reviews", ["vm-1"]),
    {
      apiVersion: "networking.istio.io/v1",
      kind: "VirtualService",
      metadata: { name: "reviews", namespace: "default" },
      spec: {
        hosts: ["reviews"],
        http: [{ route: [{ destination: { host: "reviews", subset: "nowhere" } }] }],
      },
    },
  ]);
  const warnings = applied.ok ? applied.value.warnings : [];
  expect(warnings.map(({ path }) => path)).toContain("spec.hosts[0]");
  expect(warnings.some(({ path }) => path.startsWith("spec.http[0]"))).toBe(true);
});

test("a policy for a service that no Workload backs is accepted with a warning", async () => {
  const reasons = async (name: string, namespace = "default", kind = "Service") => {
    const group = kind === "Service" ? "" : "networking.istio.io";
    const spec = { targetRefs: [{ kind, group, name }] };
    const applied = await apply([
      workload("reviews", ["vm-1"]),
      { ...denyAll("p", namespace), spec },
    ]);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.filter(({ path }) => path.includes("targetRefs")).map(({ reason }) => reason);
  };
  expect(await reasons("reviews")).toEqual([]);
  expect(await reasons("reviws")).toEqual([
    "names the Service reviws, which a policy in namespace default cannot target: it must be a service of a Workload there: did you mean `reviews`?",
  ]);
  expect((await reasons("reviews", "shop"))[0]).toContain("in namespace shop");
  expect((await reasons("reviews", "default", "ServiceEntry"))[0]).toContain("workloadSelector");
});

test("a policy for a Gateway that is not there, or for a class outside the root namespace, is accepted with a warning", async () => {
  const group = "gateway.networking.k8s.io";
  const listener = { name: "http", port: 80, protocol: "HTTP" };
  const public_ = {
    apiVersion: `${group}/v1`,
    kind: "Gateway",
    metadata: { name: "public" },
    spec: { gatewayClassName: "istio", listeners: [listener] },
  };
  const reasons = async (kind: string, name: string, namespace: string) => {
    const spec = { targetRefs: [{ kind, group, name }] };
    const applied = await apply([public_, { ...denyAll("p", namespace), spec }]);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.filter(({ path }) => path.includes("targetRefs")).map(({ reason }) => reason);
  };
  expect(await reasons("Gateway", "public", "default")).toEqual([]);
  expect((await reasons("Gateway", "publik", "default"))[0]).toEndWith("did you mean `public`?");
  expect((await reasons("Gateway", "public", "shop"))[0]).toContain("in namespace shop");
  expect(await reasons("GatewayClass", "istio", "istio-system")).toEqual([]);
  expect((await reasons("GatewayClass", "isti", "istio-system"))[0]).toContain(
    "names the GatewayClass isti",
  );
  expect((await reasons("GatewayClass", "istio", "default"))[0]).toContain(
    "namespace istio-system",
  );
});

test("an unserved Gateway, and rules for a missing Gateway, are accepted with a warning", async () => {
  const apiVersion = "networking.istio.io/v1";
  const port = { number: 80, name: "http", protocol: "HTTP" };
  const gateway = (istio: string) => ({
    apiVersion,
    kind: "Gateway",
    metadata: { name: "public" },
    spec: { selector: { istio }, servers: [{ port, hosts: ["*"] }] },
  });
  const rules = (name: string) => ({
    apiVersion,
    kind: "VirtualService",
    metadata: { name: "all" },
    spec: { hosts: ["*"], gateways: [name], http: [{ directResponse: { status: 204 } }] },
  });
  const edge = workload("edge", ["vm-1"]);
  const labels = { istio: "ingressgateway" };
  const served = {
    ...edge,
    metadata: { ...edge.metadata, namespace: "infra", labels },
    spec: { hosts: ["vm-1"], serviceAccount: "edge", process: { agent: true } },
  };
  const reasons = async (...documents: readonly object[]) => {
    const applied = await apply(documents);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.flatMap(({ path, reason }) =>
      /selector|gateways/.test(path) ? `${path} ${reason}` : [],
    );
  };
  expect(await reasons(served, gateway("ingressgateway"), rules("public"))).toEqual([]);
  expect(await reasons(gateway("egressgateway"))).toEqual([
    "spec.selector names the labels istio: egressgateway, which no Workload with `process: {agent: true}` has, so this Gateway is served by no host: did you mean `istio: ingressgateway`?",
  ]);
  expect(await reasons(rules("publik"))).toEqual([
    "spec.gateways[0] names the Gateway default/publik, which does not exist: did you mean `default/public`?",
  ]);
  expect(await reasons(rules("public.default.svc.cluster.local"))).toEqual([]);
});

test.each<[object, object, boolean]>([
  [{}, { port: 8443 }, true],
  [{}, { port: 80 }, false],
  [{}, { port: 8443, gateways: ["public"] }, false],
  [{ gateways: ["public"] }, { port: 80 }, true],
  [{ gateways: ["public", "mesh"] }, { port: 8443 }, false],
  [{ hosts: ["shop.example", "*.example.org"] }, { port: 8443 }, false],
])(
  "a route with %j that matches %j gets a warning for its port: %p",
  async (more, match, warns) => {
    const port = (number: number) => ({ number, name: "http", protocol: "HTTP" });
    const hosts = ["shop.example"];
    const specs = {
      ServiceEntry: { hosts, ports: [port(80)], resolution: "DNS" },
      Gateway: { servers: [{ port: port(8443), hosts }] },
      VirtualService: {
        hosts,
        http: [{ match: [match], directResponse: { status: 204 } }],
        ...more,
      },
    };
    const header = { apiVersion: "networking.istio.io/v1", metadata: { name: "public" } };
    const applied = await apply(
      Object.entries(specs).map(([kind, spec]) => ({ ...header, kind, spec })),
    );
    const paths = applied.ok ? applied.value.warnings.map(({ path }) => path) : undefined;
    expect(paths?.includes("spec.http[0].match[0].port")).toBe(warns);
  },
);

test("rules for a host that their Gateway does not have are accepted with a warning", async () => {
  const apiVersion = "networking.istio.io/v1";
  const port = { number: 80, name: "http", protocol: "HTTP" };
  const reasons = async (offered: readonly string[], hosts: readonly string[], more = {}) => {
    const gateway = { servers: [{ port, hosts: offered }] };
    const rules = { hosts, gateways: ["public"], http: [{ directResponse: { status: 204 } }] };
    const applied = await apply([
      { apiVersion, kind: "Gateway", metadata: { name: "public" }, spec: gateway },
      {
        apiVersion,
        kind: "VirtualService",
        metadata: { name: "shop" },
        spec: { ...rules, ...more },
      },
    ]);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.flatMap(({ path, reason }) =>
      reason.includes("which is not served by") ? `${path} ${reason}` : [],
    );
  };
  const warning = (i: number, host: string, why: string) =>
    `spec.hosts[${i}] is ${host}, which is not served by default/public: ${why}`;
  expect(
    await reasons(["*.example.com"], ["a.example.com", "*.b.example.com", "b.example.org"]),
  ).toEqual([warning(2, "b.example.org", "the hosts there are *.example.com")]);
  expect(await reasons(["*.example.com"], ["*"])).toEqual([]);
  expect(await reasons(["other/*"], ["a.example.com"])).toEqual([
    warning(0, "a.example.com", "no server there is for namespace default"),
  ]);
  expect(await reasons(["./shop.example.com"], ["*.example.com"])).toEqual([]);
  const within = { gateways: ["public", "mesh"] };
  expect(await reasons(["shop.example.com"], ["shop"], within)).toEqual([]);
});

test("rules of a kind that their Gateway's servers do not use are accepted with a warning", async () => {
  const apiVersion = "networking.istio.io/v1";
  const route = [{ destination: { host: "a.example.com" } }];
  const rules = {
    http: [{ route }],
    tls: [{ match: [{ sniHosts: ["a.example.com"] }], route }],
    tcp: [{ route }],
  };
  const kindsUsed = async (protocol: string, mode?: string): Promise<string[]> => {
    const port = { number: 8443, name: "a", protocol };
    const certificate = mode === "SIMPLE" ? { credentialName: "a" } : {};
    const server = { port, hosts: ["*"], ...(mode && { tls: { mode, ...certificate } }) };
    const spec = { hosts: ["a.example.com"], gateways: ["public"], ...rules };
    const applied = await apply([
      { apiVersion, kind: "Gateway", metadata: { name: "public" }, spec: { servers: [server] } },
      { apiVersion, kind: "VirtualService", metadata: { name: "shop" }, spec },
    ]);
    const warnings = applied.ok ? applied.value.warnings : [];
    const idle = warnings.filter(({ reason }) => reason.startsWith("routes no traffic"));
    return Object.keys(rules).filter((kind) => !idle.some(({ path }) => path === `spec.${kind}`));
  };
  expect(await kindsUsed("HTTP")).toEqual(["http"]);
  expect(await kindsUsed("HTTPS", "SIMPLE")).toEqual(["http"]);
  expect(await kindsUsed("HTTPS", "PASSTHROUGH")).toEqual(["tls"]);
  expect(await kindsUsed("TLS", "SIMPLE")).toEqual(["tcp"]);
  expect(await kindsUsed("TCP")).toEqual(["tcp"]);
});

test("an unserved Gateway API Gateway, and an HTTPRoute without its Gateway, are accepted with a warning", async () => {
  const apiVersion = "gateway.networking.k8s.io/v1";
  const metadata = { name: "public" };
  const listeners = [{ name: "http", port: 80, protocol: "HTTP" }];
  const gateway = (app: string) => ({
    apiVersion,
    kind: "Gateway",
    metadata,
    spec: { gatewayClassName: "istio", listeners, infrastructure: { labels: { app } } },
  });
  const route = (name: string) => ({
    apiVersion,
    kind: "HTTPRoute",
    metadata,
    spec: { parentRefs: [{ name }] },
  });
  const process = { agent: true };
  const edge = {
    ...workload("edge", ["vm-1"]),
    metadata: { name: "edge", labels: { app: "edge" } },
    spec: { hosts: ["vm-1"], serviceAccount: "edge", process },
  };
  const reasons = async (...documents: readonly object[]) => {
    const applied = await apply(documents);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.flatMap(({ document = "", path, reason }) =>
      document.startsWith("Workload") ? [] : `${path} ${reason}`,
    );
  };
  expect(await reasons(gateway("edge"))).toEqual([
    "spec.listeners is served by no host: no Workload has `process: {agent: true}`",
  ]);
  expect(await reasons(edge, gateway("edge"), route("public"))).toEqual([]);
  expect(await reasons(gateway("other"))).toEqual([
    "spec.listeners is served by no host: the labels of the Workloads with `process: {agent: true}` exclude it",
  ]);
  const addresses = [{ type: "Hostname", value: "front" }];
  const addressed = {
    ...gateway("edge"),
    spec: { gatewayClassName: "istio", listeners, addresses },
  };
  expect(await reasons(addressed)).toEqual([
    "spec.addresses is served by no host: no Workload with `process: {agent: true}` has such a service: list it in its `services`",
  ]);
  const services = [{ name: "front", ports: [{ port: 80, protocol: "HTTP" }] }];
  expect(await reasons({ ...edge, spec: { ...edge.spec, services } }, addressed)).toEqual([]);
  expect(await reasons(route("publik"))).toEqual([
    "spec.parentRefs[0].name means Gateway default/publik of gateway.networking.k8s.io: there is none: did you mean `public`?",
  ]);
});

test("a selector that matches no Workload is accepted with a warning that names the nearest labels", async () => {
  const labelled = workload("reviews", ["vm-1"]);
  const selecting = (app: string, namespace = "default") => ({
    ...denyAll("p", namespace),
    spec: { selector: { matchLabels: { app } } },
  });
  const reasons = async (...documents: readonly object[]) => {
    const applied = await apply(documents);
    const warnings = applied.ok ? applied.value.warnings : [];
    return warnings.filter(({ path }) => /selector/i.test(path)).map(({ reason }) => reason);
  };
  const metadata = { ...labelled.metadata, labels: { app: "reviews" } };
  expect(await reasons({ ...labelled, metadata }, selecting("reviews"))).toEqual([]);
  expect(await reasons(selecting("reviews", "istio-system"))).toEqual([]);
  expect(await reasons(selecting("reviws"))).toEqual([
    "names the labels app: reviws, which no Workload of namespace default has, so this AuthorizationPolicy has no effect: did you mean `app: reviews`?",
  ]);
  expect((await reasons(selecting("reviews", "shop")))[0]).toContain("of namespace shop");
  const entry = (app: string) => ({
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "db", namespace: "default" },
    spec: {
      hosts: ["db.example"],
      resolution: "STATIC",
      ports: [{ number: 80, name: "http" }],
      workloadSelector: { labels: { app } },
    },
  });
  expect(await reasons(entry("reviews"))).toEqual([]);
  expect((await reasons(entry("reviws")))[0]).toContain("finds no endpoint: did you mean");
});

test("a host is sent its own workloads and the policies of their namespaces, and every service", async () => {
  await join("a", ["default/web"]);
  await join("b", ["shop/cart"], "10.0.0.2");
  const applied = await apply([
    workload("web", ["a"]),
    workload("cart", ["b"], "shop"),
    denyAll("default-policy", "default"),
    denyAll("shop-policy", "shop"),
    denyAll("mesh-policy", "istio-system"),
  ]);
  expect(applied.ok).toBe(true);
  expect(namesFor("a").sort()).toEqual([
    "AuthorizationPolicy default-policy",
    "AuthorizationPolicy mesh-policy",
    "Workload web",
  ]);
  expect(namesFor("b").sort()).toEqual([
    "AuthorizationPolicy mesh-policy",
    "AuthorizationPolicy shop-policy",
    "Workload cart",
  ]);
  expect(unitsOf("a").filter((unit) => unit.is === "endpoints")).toHaveLength(2);
});

test("a version has the same config units after a restart", async () => {
  await join("a", ["default/web"]);
  await apply([workload("web", ["a"]), workload("api", ["a"]), workload("db", ["b"])]);
  const before = hub.latest?.unitsFor("a").map(({ hash }) => hash);
  const again = new Mesh({ settings: mesh.settings }, { store, hub, clock, log: SILENT_LOG });
  await again.open();
  expect(hub.latest?.unitsFor("a").map(({ hash }) => hash)).toEqual(before ?? []);
});

test("concurrent applies are all stored, each as its own version", async () => {
  const applied = await Promise.all(
    Array.from({ length: 20 }, (_, i) => apply([workload(`w${i}`, ["a"])])),
  );
  // Validation yields to the event loop by real time, so the order of the commits varies.
  expect(applied.map((a) => (a.ok ? a.value.version : 0)).sort((a, b) => a - b)).toEqual(
    Array.from({ length: 20 }, (_, i) => i + 1),
  );
  expect((await store.state()).resources).toHaveLength(20);
});

test("a change is recomputed when another server commits between its read and its write", async () => {
  const commit = store.commit.bind(store);
  let isFirst = true;
  store.commit = async (change) => {
    if (isFirst) {
      isFirst = false;
      const other = { ...change, put: [], actions: ["other"], putAllocations: [] };
      await commit(other);
    }
    return commit(change);
  };
  const applied = await apply([workload("web", ["a"])]);
  expect(applied).toMatchObject({ ok: true, value: { version: 2 } });
});

test("a host keeps the address that its token pinned, even if it connects from another", async () => {
  await join("pinned", ["default/web"], "10.0.0.9");
  await apply([workload("web", ["pinned"])]);
  const before = await store.position();
  await mesh.moveHost("pinned", "10.0.0.10");
  expect(await store.position()).toEqual(before);
  expect((await store.host("pinned"))?.addresses).toEqual(["10.0.0.9"]);
});

test("an address change whose store reply was lost is pushed on retry, and makes one version", async () => {
  await join("mobile", ["default/web"], "");
  await apply([workload("web", ["mobile"])]);
  const before = await store.position();
  const commit = store.commit.bind(store);
  store.commit = async (change) => {
    await commit(change);
    throw new StoreUnavailable("Consul did not respond", "look again");
  };
  await expect(mesh.moveHost("mobile", "10.0.0.7")).rejects.toThrow("did not respond");
  expect(hub.recordOf("mobile")?.addresses).not.toEqual(["10.0.0.7"]);
  store.commit = commit;
  await mesh.moveHost("mobile", "10.0.0.7");
  expect(hub.recordOf("mobile")?.addresses).toEqual(["10.0.0.7"]);
  expect((await store.position()).version).toBe(before.version + 1);
});

test("the audit records the operator and the change", async () => {
  await apply([workload("web", ["a"])]);
  const key = { apiVersion: "ironmesh.dev/v1", kind: "Workload", namespace: "default" };
  await mesh.apply({
    documents: [],
    delete: [{ ...key, name: "web" }],
    user: "bob",
    isDryRun: false,
  });
  expect((await store.audit(2)).map(({ user, action }) => `${user}: ${action}`)).toEqual([
    "bob: delete Workload default/web",
    "ann: apply Workload default/web",
  ]);
});

test("removing a host removes its endpoints and its grant, and frees its name", async () => {
  await join("vm-1", ["default/reviews"], "10.0.0.1");
  await join("vm-2", ["default/reviews"], "10.0.0.2");
  await apply([workload("reviews", ["vm-1", "vm-2"])]);
  const endpoints = () =>
    unitsOf("vm-2").flatMap((unit) =>
      unit.is === "endpoints" ? unit.endpoints.map(({ host }) => host) : [],
    );
  expect(endpoints().sort()).toEqual(["vm-1", "vm-2"]);
  hub.noteCertificate("vm-1", 99);
  expect((await mesh.removeHost("vm-1", "ann")).ok).toBe(true);
  expect(endpoints()).toEqual(["vm-2"]);
  expect(hub.certificateExpiryOf("vm-1")).toBeUndefined();
  expect(await store.audit(1)).toMatchObject([{ user: "ann", action: "remove host vm-1" }]);
  expect(await mesh.removeHost("vm-1", "ann")).toMatchObject({
    ok: false,
    error: { code: "not_found" },
  });
  await store.addToken({
    secretSha256: "again",
    host: "vm-1",
    serviceAccounts: [],
    addresses: ["10.0.0.9"],
    createdBy: "ann",
    createdAtMs: 0,
    expiresAtMs: clock.wallMs() + 1_000,
  });
  const use = {
    secretSha256: "again",
    host: "vm-1",
    atMs: clock.wallMs(),
    observedAddress: undefined,
  };
  expect((await mesh.join(use))[0]?.ok).toBe(true);
  // The new token granted no service account.
  const ready = [...(hub.latest?.facts.endpoints.values() ?? [])]
    .flat()
    .filter((one) => !one.isUnready);
  expect(ready.map(({ host }) => host)).toEqual(["vm-2"]);
});

test("the oldest VirtualService keeps its host, regardless of names and of timestamps in the files", async () => {
  await apply([workload("reviews", ["vm-1"])]);
  const rule = (name: string, timeout: string) => ({
    apiVersion: "networking.istio.io/v1",
    kind: "VirtualService",
    metadata: { name, namespace: "default", creationTimestamp: "1999-12-31T00:00:00Z" },
    spec: {
      hosts: ["reviews"],
      http: [{ route: [{ destination: { host: "reviews" } }], timeout }],
    },
  });
  const takenBy = async (name: string, timeout = "1s"): Promise<string[]> => {
    clock.pass(1);
    const applied = await apply([rule(name, timeout)]);
    const reasons = applied.ok ? applied.value.warnings.map(({ reason }) => reason) : [];
    return reasons.flatMap(
      (reason) => /http rules of VirtualService (\S+),/.exec(reason)?.[1] ?? [],
    );
  };
  expect(await takenBy("z-old")).toEqual([]);
  expect(await takenBy("a-new")).toEqual(["default/z-old"]);
  expect(await takenBy("a-new", "2s")).toEqual(["default/z-old"]);
  const again = await apply([rule("a-new", "2s")]);
  expect(again.ok && again.value.results.map(({ change }) => change)).toEqual(["unchanged"]);
  const { apiVersion, kind } = rule("z-old", "1s");
  const key = { apiVersion, kind, namespace: "default", name: "z-old" };
  expect(
    (await mesh.apply({ documents: [], delete: [key], user: "ann", isDryRun: false })).ok,
  ).toBe(true);
  expect(await takenBy("z-old")).toEqual(["default/a-new"]);
});

test("a WorkloadGroup without members is accepted with a hint on how hosts join it", async () => {
  const group = {
    apiVersion: "networking.istio.io/v1",
    kind: "WorkloadGroup",
    metadata: { name: "vms" },
    spec: { template: { serviceAccount: "vm" } },
  };
  const reasons = async () => (await mesh.validate([group])).map(({ reason }) => reason);
  expect(await reasons()).toEqual([
    expect.stringContaining("meshctl host grant add HOST default/vm"),
  ]);
  await join("vm-1", ["default/vm"]);
  expect(await reasons()).toEqual([]);
  expect((await apply([group])).ok).toBe(true);
  expect(namesFor("vm-1")).toEqual(["Workload vms"]);
});

test("the selector of a ProxyConfig in the root namespace matches only that namespace's workloads", async () => {
  const metadata = { name: "a", namespace: "shop", labels: { app: "a" } };
  const spec = { hosts: ["vm-1"], serviceAccount: "a", process: { user: "a" } };
  const problems = await mesh.validate([
    { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata, spec },
    {
      apiVersion: "networking.istio.io/v1beta1",
      kind: "ProxyConfig",
      metadata: { name: "a", namespace: "istio-system" },
      spec: { selector: { matchLabels: { app: "a" } }, concurrency: 1 },
    },
  ]);
  expect(problems.map(({ reason }) => reason).join()).toContain("no Workload of namespace");
});

test("a forced change reports the problems that it overrides", async () => {
  const problem = { path: "spec", reason: "would exceed a role", severity: "error" } as const;
  const policy = {
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name: "a" },
    spec: {},
  };
  const request = { documents: [policy], user: "ann", isDryRun: false, check: () => [problem] };
  expect(await mesh.apply(request)).toMatchObject({ ok: false, error: { code: "forbidden" } });
  const forced = await mesh.apply({ ...request, isForced: true });
  expect(forced.ok && forced.value.warnings).toEqual([
    { ...problem, severity: "warning" },
    {
      document: "AuthorizationPolicy default/a",
      path: "spec",
      reason: expect.stringContaining("selects no workload (namespace default)"),
      severity: "warning",
    },
  ]);
});

describe("a request with a work limit", () => {
  const many = <T>(length: number, one: (i: number) => T): T[] =>
    Array.from({ length }, (_, i) => one(i));
  const istio = (kind: string, spec: object, name = "a") => ({
    apiVersion: "networking.istio.io/v1",
    kind,
    metadata: { name, namespace: "default" },
    spec,
  });
  const entry = (hosts: number, ports: number) =>
    istio("ServiceEntry", {
      hosts: many(hosts, (i) => `a${i}.example`),
      ports: many(ports, (i) => ({ number: i + 1, name: `p${i}`, protocol: "HTTP" })),
      resolution: "DNS",
    });
  const direct = { directResponse: { status: 200 } };
  /** Cheap to compile, but 1,000 units by its size. */
  const large = istio("VirtualService", {
    hosts: ["*.example"],
    http: [{ name: "n".repeat(100_000), ...direct }],
  });
  const reasons = async (...documents: readonly unknown[]) =>
    (await mesh.validate(documents, { workLimit: new WorkLimit() })).flatMap((one) =>
      one.severity === "error" ? one.reason : [],
    );

  test("is rejected if its endpoints, routes or delegates multiply", async () => {
    const match = many(500, (i) => ({ uri: { exact: `/${i}` } }));
    const root = istio("VirtualService", {
      hosts: ["a"],
      http: [{ match, delegate: { name: "b" } }],
    });
    const delegate = istio("VirtualService", { http: [{ match, ...direct }] }, "b");
    for (const documents of [[entry(1_000, 200)], [entry(30, 10), large], [root, delegate]])
      expect(await reasons(...documents)).toEqual([TOO_MUCH_WORK.reason]);
    expect(await reasons(entry(5, 5), large)).toEqual([]);
  });

  test("is rejected if one step would block the server for long", async () => {
    const wildcards = (i: number) =>
      istio(
        "VirtualService",
        { hosts: many(1_000, (j) => `*.x${j}.y${i}`), http: [direct] },
        `v${i}`,
      );
    expect(await reasons(entry(30, 10))).toEqual([]);
    const rule = (i: number) => istio("DestinationRule", { host: `a${i}.example` }, `d${i}`);
    for (const documents of [
      [entry(10, 10), large],
      [entry(30, 10), ...many(5, wildcards)],
      many(4_000, rule),
    ])
      expect(await reasons(...documents)).toEqual([TOO_MUCH_WORK.reason]);
  });

  test("is rejected if all its documents together have too many regexes", async () => {
    const match = many(30, () => ({ uri: { regex: "a{1000}" } }));
    const one = (i: number) =>
      istio("VirtualService", { hosts: ["a"], http: [{ match, ...direct }] }, `v${i}`);
    expect(await reasons(...many(14, one))).toEqual([TOO_MUCH_WORK.reason]);
  });

  test("is not charged for what an admin has stored", async () => {
    expect((await apply([entry(30, 10), large])).ok).toBe(true);
    expect(await reasons(istio("DestinationRule", { host: "a0.example" }))).toEqual([]);
  });

  test("cannot make the schema read a huge or deep document, or list errors without end", async () => {
    const deep = JSON.parse(`${"[".repeat(100)}${"]".repeat(100)}`);
    expect(await reasons(istio("VirtualService", { hosts: deep }))).toEqual([
      "is nested more than 64 levels deep",
    ]);
    const wide = istio("VirtualService", { hosts: many(70_000, () => 1) });
    expect(await reasons(wide)).toEqual(["is too large: more than 65536 values"]);
    expect(await reasons(...many(5_000, () => 0))).toHaveLength(1_000);
    const problems = await mesh.validate(many(5_000, () => 0));
    expect(problems.at(-1)?.reason).toEndWith("documents not checked: 4000");
  });
});
