// Tests how the server handles agents that cannot enforce a field: it rejects the change, or sends
// a fail-closed form.

import { beforeEach, expect, test } from "bun:test";
import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { UnitBody } from "#agent/api/session/session.ts";
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ANNOUNCED, ENFORCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

const METHODS = "AuthorizationPolicy.rules.to.operation.methods";

let store: SqliteStore;
let hub: Hub;
let mesh: Mesh;
beforeEach(async () => {
  const clock = new VirtualClock();
  store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const signer = {
    sign: (payload: string) => Promise.resolve({ payload, signature: "", certificates: [] }),
  };
  hub = new Hub({ signer, clock, timers: clock, log: SILENT_LOG });
  const settings = {
    trustDomain: "mesh.test",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any" as const,
  };
  mesh = new Mesh({ settings }, { store, hub, clock, log: SILENT_LOG });
  await mesh.open();
});

/**
 * Opens a session with these capabilities. Resolves once the host's previous session has been
 * replaced.
 */
async function connect(host: string, capabilities: readonly string[]): Promise<void> {
  const answers = () => Promise.resolve(false);
  const socket = {
    send: () => Promise.resolve(),
    close: () => undefined,
    isAlive: answers,
    silentMs: () => 0,
  };
  const session = hub.connect({ host, remoteAddress: undefined }, socket);
  const none = { epoch: 0, version: 0, chunks: [], features: [SESSION_PROTOCOL] };
  session?.receive(
    JSON.stringify({ type: "hello", agentVersion: "1", host, capabilities, ...none }),
  );
  for (let i = 0; i < 20; i++) await Promise.resolve();
}

const policy = (spec: unknown): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: "isolate", namespace: "istio-system" },
  spec,
});
const GET = { rules: [{ to: [{ operation: { methods: ["GET"] } }] }] };
const apply = (document: ResourceDocument, isForced = false) =>
  mesh.apply({ documents: [document], user: "ann", isDryRun: false, isForced });
const sentTo = (host: string) =>
  (hub.latest?.unitsFor(host) ?? []).flatMap(({ body }) => {
    const unit = JSON.parse(body) as UnitBody;
    if (unit.is !== "resource") return [];
    const { creationTimestamp: _, ...metadata } = unit.resource.metadata; // It varies between capabilities.
    return { ...unit.resource, metadata };
  });
const hashesOf = (host: string) => hub.latest?.unitsFor(host).map(({ hash }) => hash);

test("apply names the hosts and fields that cannot be enforced; if forced, those hosts get the fail-closed form", async () => {
  await connect("new", ANNOUNCED);
  await connect(
    "old",
    ENFORCED.filter((word) => word !== METHODS),
  );
  const refused = await apply(policy(GET));
  expect(refused).toEqual({
    ok: false,
    error: {
      code: "agents_cannot_run",
      problems: [
        {
          document: "AuthorizationPolicy istio-system/isolate",
          path: "spec.rules[0].to[0].operation.methods",
          reason: "cannot be enforced by the agents of old",
          severity: "error",
        },
      ],
    },
  });
  expect((await store.state()).resources).toEqual([]);

  const forced = await apply(policy(GET), true);
  expect(forced).toMatchObject({ ok: true, value: { version: 1 } });
  expect(forced.ok && forced.value.warnings.map(({ reason }) => reason)).toEqual([
    "cannot be enforced by the agents of old: they deny more than the resource specifies until they are upgraded",
  ]);
  expect(sentTo("new")).toEqual([policy(GET)]);
  expect(sentTo("old").map(({ spec }) => spec)).toEqual([{ rules: [] }]);
  const part = {
    document: "AuthorizationPolicy istio-system/isolate",
    unknown: ["spec.rules[0].to[0].operation.methods"],
  };
  expect([hub.latest?.failClosedAt("old"), hub.latest?.failClosedAt("new")]).toEqual([[part], []]);
  // The document is already stored, so applying it again changes nothing and needs no force.
  expect(await apply(policy(GET))).toMatchObject({ ok: true, value: { version: 1 } });
});

test("an old agent that connects later gets the fail-closed form, and the full document once it is upgraded", async () => {
  await apply(policy(GET));
  const before = hashesOf("late");
  await connect(
    "late",
    ENFORCED.filter((word) => word !== METHODS),
  );
  expect(sentTo("late").map(({ spec }) => spec)).toEqual([{ rules: [] }]);
  await connect("late", ENFORCED);
  expect(hashesOf("late")).toEqual(before ?? []);
});

test("a host that claims no capabilities cannot block a forced policy, and receives one that denies all callers", async () => {
  await connect("hostile", []);
  await connect("other", SUPPORTED_KINDS);
  const stopped = await apply(policy({}));
  expect(stopped.ok ? [] : stopped.error.problems.map(({ reason }) => reason)).toEqual([
    "the agents of hostile do not support security.istio.io/v1/AuthorizationPolicy",
  ]);
  expect(await apply(policy({}), true)).toMatchObject({ ok: true, value: { version: 1 } });
  expect(sentTo("other")).toEqual([policy({})]);
  expect(sentTo("hostile").map(({ spec }) => spec)).toEqual([{ action: "DENY", rules: [{}] }]);
});

test("a field fails closed only for agents that lack it, and not for a newer agent that also has an unknown field set", async () => {
  const spec = {
    action: "DENY",
    rules: [{ from: [{ source: { namespaces: ["shop"], requestPrincipals: ["*"] } }] }],
  };
  const field = "AuthorizationPolicy.rules.from.source.requestPrincipals";
  await store.commit({
    expectVersion: 0,
    put: [policy(spec)],
    remove: [],
    putHosts: [],
    removeHosts: [],
    putDiscovered: [],
    removeDiscovered: [],
    putAllocations: [],
    user: "a newer server",
    actions: ["apply"],
    atMs: 0,
  });
  await mesh.open();
  await connect(
    "first",
    ENFORCED.filter((word) => word !== field),
  );
  await connect("newer", [...ANNOUNCED, "fields@0"]);
  expect(sentTo("newer")).toEqual([policy(spec)]);
  const [closed] = sentTo("first");
  expect([closed?.spec, closed?.metadata.annotations]).toEqual([
    { action: "DENY", rules: [{ from: [{ source: { namespaces: ["shop"] } }] }] },
    { "ironmesh.dev/closed-for": "spec.rules[0].from[0].source.requestPrincipals" },
  ]);
});

test.each([
  ["names", { hosts: ["old"] }, true],
  ["selects", { hostSelector: { matchLabels: { role: "db" } } }, true],
  ["does not run on", { hosts: ["new"] }, false],
])(
  "a Workload that %s a disconnected host whose agent lacks its field",
  async (_, where, isRefused) => {
    const host = {
      serviceAccounts: ["shop/db"],
      addresses: ["10.0.0.1"],
      areAddressesPinned: true,
      joinedAtMs: 0,
      memberSinceMs: 0,
    };
    const putHosts = [
      { ...host, name: "old", labels: { role: "db" } },
      { ...host, name: "new", addresses: ["10.0.0.2"] },
    ];
    await mesh.changeHosts("ann", () => ({ putHosts, actions: ["join"] }));
    await connect(
      "old",
      ENFORCED.filter((word) => word !== "Workload.dynamicPorts"),
    );
    hub.sessionOf("old")?.ended();
    const spec = { ...where, serviceAccount: "db", process: { uid: 70 }, dynamicPorts: "ALL" };
    const metadata = { name: "db", namespace: "shop" };
    const applied = await apply(
      { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata, spec },
      true,
    );
    const reason = expect.stringContaining(
      "agents of old, which could leave its ports unprotected",
    );
    expect(applied.ok ? [] : applied.error.problems).toEqual(
      isRefused ? [expect.objectContaining({ path: "spec.dynamicPorts", reason })] : [],
    );
  },
);

test("a host that changes its capabilities in each session causes a bounded number of recomputations", async () => {
  const capabilitiesOf = (i: number): string[] => [...ENFORCED, `Kind.field${i}`];
  const distinct = new Set<unknown>();
  for (let i = 0; i < 30; i++) {
    await connect("flappingAddress", capabilitiesOf(i));
    distinct.add(hub.capabilities.capabilitiesOf("flappingAddress"));
  }
  expect(distinct.size).toBe(8);
  await connect("other", capabilitiesOf(99));
  expect(distinct).not.toContain(hub.capabilities.capabilitiesOf("other"));
});
