// Tests how `meshctl adopt` splits a proposal into ordered, resumable steps.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { canonicalJson, refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { type StepRequest, stepTitle } from "#agent/api/session/adoption.ts";
import { WALK_THROUGH } from "#test/docs/walk-through.ts";
import { editedSince } from "./content.ts";
import { planSteps } from "./plan.ts";

const read = (text: string): readonly ResourceDocument[] => {
  const { resources, problems } = readResources(text, "test.yaml");
  expect(problems).toEqual([]);
  return resources;
};
const TEXT = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: db, labels: { app: db } }
spec:
  hosts: [a, b]
  serviceAccount: db
  process: { user: postgres }
  services:
    - { name: main, ports: [{ port: 5432, protocol: TCP }] }
    - { name: stats, ports: [{ port: 9187, protocol: HTTP }, { port: 8125, protocol: UDP }] }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: db }
spec:
  selector: { matchLabels: { app: db } }
  rules:
    - to: [{ operation: { ports: ["5432"] } }]
      from: [{ source: { serviceAccounts: [db, app] } }, { source: { ipBlocks: [10.9.0.1] } }]
    - to: [{ operation: { ports: ["9187"] } }]
      from: [{ source: { ipBlocks: [10.0.0.3] } }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app }
spec: { hosts: [c], serviceAccount: app, process: { user: app } }`;
const HOSTS = new Map(["a", "b", "c"].map((name, at) => [name, `10.0.0.${at + 1}`]));
const TIMING = { withinMs: 60_000, watchMs: 1_000, ignoresTraffic: false };
const plan = (stored: readonly ResourceDocument[] = [], text = TEXT) =>
  planSteps(read(text), stored, HOSTS, TIMING);

function after(steps: readonly StepRequest[]): readonly ResourceDocument[] {
  const mesh = new Map<string, ResourceDocument>();
  for (const { put, remove } of steps) {
    for (const name of remove) mesh.delete(`ironmesh.dev/Workload/default/${name}`);
    for (const document of put as ResourceDocument[]) mesh.set(refOf(document), document);
  }
  return [...mesh.values()];
}

test("clients get their identities first, then services are adopted host by host", () => {
  const steps = plan();
  expect(steps.map(stepTitle)).toEqual([
    ...["the identity db on a", "the identity db on b", "the identity app on c"],
    ...["main on a", "stats on a", "main, stats on b"],
  ]);
  expect(steps[3]?.put).toMatchObject([{ kind: "Workload" }, { kind: "AuthorizationPolicy" }]);
  expect(after(steps).map(canonicalJson).sort()).toEqual(read(TEXT).map(canonicalJson).sort());
});

test("a run that stopped at any step resumes with that step", () => {
  const steps = plan();
  for (let done = 0; done <= steps.length; done++)
    expect(plan(after(steps.slice(0, done)))).toEqual(steps.slice(done));
});

test("a port is probed in its protocol, from the clients that its policy allows", () => {
  const [, , , main, stats] = plan();
  expect(main).toMatchObject({
    ports: [{ port: 5432, kind: "postgres" }],
    probes: [
      { host: "a", account: "default/db" },
      { host: "b", account: "default/db" },
      { host: "c", account: "default/app" },
    ],
    routes: expect.arrayContaining(["10.9.0.1", "10.0.0.3"]),
  });
  expect(stats).toMatchObject({ ports: [{ port: 9187, kind: "http" }], hasUdp: true });
  expect(stats?.probes).toEqual([{ host: "c", port: 9187 }]);
});

test("a stored resource with other content is not overwritten", () => {
  const edited = read(TEXT.replace("[db, app]", "[db, backup]")).slice(1, 2);
  expect(() => plan(edited)).toThrow("AuthorizationPolicy default/db exists with other content");
});

/** The guide's Workloads, and the same ones as a proposal lists them when they are clients. */
const GUIDE: readonly ResourceDocument[] = WALK_THROUGH.flatMap(({ commands }) => commands)
  .flatMap((command) => /<<'END'\n(.*)\nEND/s.exec(command)?.[1] ?? [])
  .flatMap(read);
const client = (name: string, hosts: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name} } }
spec: { hosts: [${hosts}], serviceAccount: ${name}, process: { user: ${name} } }`;
const VMS = new Map([...HOSTS, ["vm1", "10.0.1.1"], ["vm2", "10.0.1.2"]]);
const afterGuide = (text: string, stored = GUIDE) => planSteps(read(text), stored, VMS, TIMING);

test("after the guide's walk, a step adds the proposal's label to the stored client", () => {
  const steps = afterGuide(client("shop", "vm2"));
  expect(steps).toMatchObject([
    { host: "vm2", isNewCaller: false, put: [{ metadata: { labels: { app: "shop" } } }] },
  ]);
  expect(afterGuide(client("shop", "vm2"), after(steps))).toEqual([]);
  expect(afterGuide(client("shop", "vm2, a")).map(stepTitle)).toEqual(["the identity shop on a"]);
});

test("a stored Workload that the proposal lists only as a client keeps its services", () => {
  expect(afterGuide(client("hello", "vm1"))).toEqual([]);
});

test("a step neither changes a label nor adds one to a Workload with services", () => {
  const relabelled = read(client("shop", "vm2").replace("app: shop", "app: store"));
  expect(() => afterGuide(client("shop", "vm2"), relabelled)).toThrow("exists with other content");
  const unlabelled = read(TEXT.replace(", labels: { app: db } }", " }")).slice(0, 1);
  expect(() => plan(unlabelled)).toThrow("Workload default/db exists with other content");
});

test("planning fails for a disconnected host, or a resource that belongs to no Workload", () => {
  expect(() => plan([], TEXT.replace("hosts: [c]", "hosts: [d]"))).toThrow("d, whose agent is not");
  const forAll = TEXT.replace("  selector: { matchLabels: { app: db } }\n", "");
  expect(() => plan([], forAll)).toThrow("cannot adopt AuthorizationPolicy default/db");
});

test("planning fails if a proposed label or service name matches a stored workload outside the plan", () => {
  const other = (labels: string, service: string) =>
    read(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault, labels: { ${labels} } }
spec:
  hosts: [z]
  serviceAccount: vault
  process: { user: vault }
  services: [{ name: ${service}, ports: [{ port: 5432, protocol: TCP }] }]`);
  const group = read(`
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: { name: vaults }
spec: { metadata: { labels: { app: db } }, template: { serviceAccount: vault } }`);
  expect(() => plan(other("app: db", "vault"))).toThrow("also selects Workload default/vault");
  expect(() => plan(group)).toThrow("also selects WorkloadGroup default/vaults");
  expect(() => plan(other("app: vault", "main"))).toThrow("service main of Workload default/vault");
  expect(plan(other("app: vault", "vault"))).toHaveLength(6);
});

test("an edit after the plan was made is found before a step overwrites it", () => {
  const steps = plan();
  for (let done = 0; done < steps.length; done++)
    expect(editedSince([], steps.slice(0, done + 1), after(steps.slice(0, done)))).toBeUndefined();
  const [, stricter] = read(TEXT.replace("[db, app]", "[db]"));
  const now = [...after(steps.slice(0, 3)), stricter as ResourceDocument];
  expect(editedSince([], steps.slice(0, 4), now)?.kind).toBe("AuthorizationPolicy");
  expect(editedSince([], steps.slice(0, 4), [])?.kind).toBe("Workload");
});
