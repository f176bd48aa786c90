// Tests which endpoints receive traffic while a probe is added, edited and removed.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { reportReadiness } from "#registry/changes/host-changes.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { pendingOf } from "#registry/pending/current.ts";
import { commitPending, type PendingChange } from "#registry/pending/pending-change.ts";
import { Hub } from "#registry/push/hub.ts";
import { type StagedStart, startStaged } from "#registry/staging/staged-changes.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import type { Stage } from "./change.ts";

const BY = { user: "ann", isDryRun: false };
const PROBE = { probe: { tcpSocket: { port: 80 } } };
const metadata = { name: "web", namespace: "default" };
const workload = (more = {}) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata,
  spec: {
    hosts: ["a", "b"],
    serviceAccount: "web",
    process: { user: "web" },
    services: [{ name: "web", ports: [{ port: 80 }] }],
    ...more,
  },
});
const staged: Stage = (state, { put, remove }) => {
  const start = { id: `s${state.version}`, by: "ann", stageMs: 1, sinceMs: 0, checks: {} };
  return ok(startStaged(state, { ...start, put, remove } as unknown as StagedStart));
};

async function threeHosts() {
  const clock = new VirtualClock();
  const store = new SqliteStore({ path: ":memory:", epoch: 5 });
  const signer = { sign: () => Promise.reject(new Error("nobody is connected")) };
  const hub = new Hub({ signer, clock, timers: clock, log: SILENT_LOG });
  const settings = {
    trustDomain: "mesh.test",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any" as const,
  };
  const mesh = new Mesh({ settings }, { store, hub, clock, log: SILENT_LOG });
  await mesh.open();
  for (const [i, host] of ["a", "b", "c"].entries()) {
    const token = { secretSha256: host, host };
    const made = { createdBy: "ann", createdAtMs: 0, expiresAtMs: clock.wallMs() + 1_000 };
    const grant = { serviceAccounts: ["default/web"], addresses: [`10.0.0.${i + 1}`] };
    await store.addToken({ ...token, ...made, ...grant });
    await mesh.join({ ...token, atMs: clock.wallMs(), observedAddress: undefined });
  }
  /** The hosts that receive traffic after the change. */
  const after = async (change: Promise<object>): Promise<string> => {
    expect(await change).toMatchObject({ ok: true });
    const current = await mesh.current();
    const all = current.ok ? [...current.value.catalog.endpoints.values()].flat() : [];
    return all.flatMap(({ host, isUnready }) => (isUnready ? [] : host)).join("");
  };
  return {
    apply: (document: object, stage?: Stage) =>
      after(mesh.apply({ ...BY, documents: [document], stage })),
    fail: (host: string, name = "default/web") =>
      after(mesh.report(host, reportReadiness(host, { ready: [], unready: [name] }))),
    end: (phase: "promoted" | "rolled_back") =>
      after(
        mesh.change(BY, (state) => {
          const pending = pendingOf(state)[0] as PendingChange;
          return phase === "promoted"
            ? commitPending(state, pending, [], 0)
            : pending.end(phase, [], 0);
        }),
      ),
    stored: async () =>
      (await store.state()).hosts.flatMap(({ name, ready = [] }) => ready.map(() => name)).join(""),
  };
}

test("a serving endpoint stays until its new probe fails, and a new endpoint waits", async () => {
  const { apply, fail, stored } = await threeHosts();
  expect([await apply(workload()), await stored()]).toEqual(["ab", ""]);
  expect(await apply(workload(PROBE))).toBe("ab");
  expect([await fail("a", "default/other"), await fail("a")]).toEqual(["ab", "b"]);
  expect(await apply(workload({ probe: { tcpSocket: { port: 81 } } }))).toBe("b");
  expect([await apply(workload()), await stored()]).toEqual(["ab", ""]);
  const moved = workload({ ...PROBE, hosts: ["a", "c"] });
  expect([await apply(moved), await stored()]).toEqual(["a", "a"]);
});

test("a Workload that gets its first service with its probe waits", async () => {
  const { apply } = await threeHosts();
  await apply(workload({ services: undefined }));
  expect(await apply(workload(PROBE))).toBe("");
});

test("staging a probe or its removal takes no endpoint away, and revives no failed one", async () => {
  const { apply, fail, end, stored } = await threeHosts();
  await apply(workload());
  expect([await apply(workload(PROBE), staged), await fail("a")]).toEqual(["ab", "b"]);
  expect([await end("rolled_back"), await stored()]).toEqual(["ab", ""]);
  expect([await apply(workload(PROBE), staged), await fail("a")]).toEqual(["ab", "b"]);
  expect(await end("promoted")).toBe("b");
  expect([await apply(workload(), staged), await end("rolled_back")]).toEqual(["ab", "b"]);
});

test("a probe that undoes the staged removal of an endpoint leaves that endpoint", async () => {
  const { apply } = await threeHosts();
  await apply(workload());
  await apply(workload({ hosts: ["a"] }), staged);
  expect(await apply(workload(PROBE))).toBe("ab");
});

test("the members of a WorkloadGroup stay when it gets a probe", async () => {
  const { apply } = await threeHosts();
  const istio = (kind: string, spec: object) =>
    apply({ apiVersion: "networking.istio.io/v1", kind, metadata, spec });
  const labels = { app: "web" };
  const group = { metadata: { labels }, template: { serviceAccount: "web" } };
  await istio("WorkloadGroup", group);
  await istio("ServiceEntry", {
    hosts: ["web.example.com"],
    location: "MESH_INTERNAL",
    resolution: "STATIC",
    ports: [{ number: 80, name: "http", protocol: "HTTP" }],
    workloadSelector: { labels },
  });
  expect(await istio("WorkloadGroup", { ...group, ...PROBE })).toBe("abc");
});

test("a service's new probe keeps only that service's ready endpoints", async () => {
  const { apply, fail, stored } = await threeHosts();
  const web = { name: "web", ports: [{ port: 80 }] };
  await apply(workload());
  await apply(workload(PROBE));
  expect(await fail("a")).toBe("b");
  const services = [web, { ...web, name: "primary" }].map((service) => ({ ...service, ...PROBE }));
  expect([await apply(workload({ services })), await stored()]).toEqual(["b", "b"]);
  expect([await fail("b", "default/web/primary"), await fail("b", "default/web/web")]).toEqual([
    "b",
    "",
  ]);
});
