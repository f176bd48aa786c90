// Tests the lookup of a denial by its id: from the operator to the host that made the decision and
// back, over real sessions.

import { afterAll, beforeAll, expect, test } from "bun:test";
import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import type {
  AuditResponse,
  MeshStatus,
  OperatorResponse,
} from "#agent/api/operator/operator-api.ts";
import { hostTag } from "#agent/api/session/decisions.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { Position } from "#registry/store/store.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { serverWorkload, snapshot } from "#test/support/mesh/mesh-fixture.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { documentOf } from "#test/support/server/pushed-mesh.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
const decision = (id: string) => mesh.request<DecisionResponse>("GET", `/v1/decisions/${id}`);
const idOf = (host: string): string => `${hostTag(host)}-0a1b2-c`;

const DENY_ALL: Authorization = { deny: [], allow: [{ policy: "default/told", rules: [] }] };

/** The reply that the agent of `web`'s host would send if it ran these policies. */
function replyOf(host: string, position: Position, authorization = DENY_ALL): DecisionResponse {
  const workload = serverWorkload({
    name: "web",
    authorization,
    identity: "spiffe://mesh.test/ns/default/sa/web",
  });
  const denials = new DenialLog({ nonce: 1, hashSeed: 1 }, { wallMs: () => 1, log: SILENT_LOG });
  denials.update(host, position);
  const id = denials.record({
    cause: "authorization",
    by: "default/told",
    caller: { identity: "spiffe://mesh.test/ns/default/sa/client", address: "10.0.0.1" },
    workload,
    service: "web.default.mesh",
    destination: { address: "10.0.0.1", port: 20_000 },
    request: {
      method: "GET",
      path: "/a",
      authority: "web",
      scheme: "http",
      ...headerReader([]),
    },
  });
  const found = denials.find(id);
  if (found === undefined) throw new Error("gone");
  const record = { ...found.record, id: idOf(host) };
  return explainDecision(
    { record, workload: { ...workload, ports: webPorts } },
    snapshot(host, { ...position, workloads: [] }),
  );
}
const webPorts = serverWorkload().ports.map((port) => ({ ...port, appPort: 20_000 }));

/** Queries the server for the decision, and replies as the host. */
async function lookUpWith(reply: DecisionResponse) {
  const pending = decision(idOf("vm1"));
  const { requestId } = await mesh.nextDecisionQuery("vm1");
  mesh.agent("vm1").send({ type: "reply", name: "decision", requestId, result: reply });
  return (await pending).body;
}

const position = async (): Promise<Position> => {
  const { epoch, version } = (await mesh.request<Position>("GET", "/v1/status")).body;
  return { epoch, version };
};

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.declare("vm1", "web");
  await mesh.declare("vm2", "shop");
  await mesh.join("vm1", "10.0.0.1", "web");
  // The first lookup creates a version for its audit record. It runs here, so that vm1 has the
  // newest version in the tests.
  await lookUpWith(replyOf("vm1", await position()));
  await mesh.apply([
    {
      apiVersion: "security.istio.io/v1",
      kind: "AuthorizationPolicy",
      metadata: { name: "real", namespace: "default" },
      spec: {},
    },
  ]);
  await mesh.join("vm2", "10.0.0.2", "shop");
});
afterAll(() => mesh.close());

test("a decision is fetched from its host, under the certified name, and the server evaluates the policies itself", async () => {
  const reply = replyOf("vm1", await position());
  expect(reply.explanation?.admit).toHaveLength(1);
  const body = await lookUpWith({ ...reply, host: "somebody-else" });
  expect(body).toMatchObject({ host: "vm1", record: { by: "default/told" } });
  expect(body.explanation?.steps.map(({ name }) => name)).toEqual([undefined, "default/real"]);
  expect(body.explanation?.admit).toMatchObject([{ name: "default/real" }]);
  expect(JSON.stringify(body.explanation)).not.toContain("default/told");
});

test("a host cannot make the server suggest an address block", async () => {
  const reply = replyOf("vm1", await position());
  const offered = async (address: string) => {
    const body = await lookUpWith({ ...reply, record: { ...reply.record, from: { address } } });
    return JSON.stringify(body.explanation?.admit);
  };
  expect(await offered("192.0.2.1")).toContain('"ipBlocks":["192.0.2.1"]');
  for (const block of ["0.0.0.0/0", "::/0"]) expect(await offered(block)).toBe("[]");
});

test("for an older version the host's explanation has no edit, and the server adds the current verdict", async () => {
  const { epoch, version } = await position();
  const body = await lookUpWith(replyOf("vm1", { epoch, version: version - 1 }));
  expect(body.explanation).toMatchObject({ verdict: "denied", admit: [] });
  expect(body.explanation?.steps.at(-1)?.name).toBe("default/told");
  expect(body.now).toMatchObject({ verdict: "denied", admit: [{ name: "default/real" }] });
});

test("a change that did not concern the host does not make its decision outdated", async () => {
  const untilCurrent = () =>
    eventually("vm1 is current", async () => {
      const { version, hosts } = (await mesh.request<MeshStatus>("GET", "/v1/status")).body;
      return hosts.find(({ name }) => name === "vm1")?.ackedVersion === version;
    });
  await untilCurrent();
  const reply = replyOf("vm1", await position());
  await mesh.apply([documentOf("security.istio.io/v1/AuthorizationPolicy", "elsewhere/none", {})]);
  await untilCurrent();
  const body = await lookUpWith(reply);
  expect(body.explanation?.admit).toMatchObject([{ name: "default/real" }]);
  expect(body.now).toBeUndefined();
});

test("no edit is suggested for a workload that the host does not run", async () => {
  const reply = replyOf("vm1", await position());
  const { to } = reply.record;
  const record = { ...reply.record, to: { ...to, workload: "default/shop" } };
  const advice = { reason: "run `x`", hint: "run `y`" };
  const body = await lookUpWith({ ...reply, ...advice, record });
  expect(body.explanation?.admit).toEqual([]);
  expect(body.now).toBeUndefined();
  expect([body.reason, body.hint]).toEqual(["its agent says: run `x`", undefined]);
});

test("a reply for another decision is rejected", async () => {
  const reply = replyOf("vm1", await position());
  const pending = decision(idOf("vm1"));
  const { requestId } = await mesh.nextDecisionQuery("vm1");
  const record = { ...reply.record, id: `${reply.record.id}d` };
  mesh
    .agent("vm1")
    .send({ type: "reply", name: "decision", requestId, result: { ...reply, record } });
  expect((await pending).body.error.hint).toContain("a different decision");
});

test("the host's error for an expired decision is passed on, attributed to its agent", async () => {
  const pending = decision(idOf("vm1"));
  const { requestId } = await mesh.nextDecisionQuery("vm1");
  mesh.agent("vm1").send({ type: "reply", name: "decision", requestId, error: "gone: ask anew" });
  expect(await pending).toMatchObject({
    status: 404,
    body: { error: { code: "unknown_decision", hint: "its agent says: gone: ask anew" } },
  });
});

test("an invalid id and an unknown id each give a specific error", async () => {
  expect((await decision("nonsense")).body.error.code).toBe("invalid_id");
  expect((await decision("000000-0a1b2-c")).body.error.message).toContain("no host of this mesh");
});

test("only operators may look up a decision", async () => {
  const path = `/v1/decisions/${idOf("vm1")}`;
  expect((await apiRequest(mesh.registry, "GET", path)).status).toBe(401);
  expect((await apiRequest(mesh.registry, "GET", path, undefined, { operator: "x" })).status).toBe(
    401,
  );
});

test("a decision needs the tap role of the destination's namespace, and the audit names its reader once", async () => {
  const reply = replyOf("vm1", await position());
  const operator = async (name: string, ...roles: string[]) => {
    const { token } = (
      await mesh.request<OperatorResponse>("POST", "/v1/operators", { name, roles })
    ).body;
    return async (record = reply.record) => {
      const path = `/v1/decisions/${idOf("vm1")}`;
      const pending = apiRequest(mesh.registry, "GET", path, undefined, { operator: token });
      const { requestId } = await mesh.nextDecisionQuery("vm1");
      mesh
        .agent("vm1")
        .send({ type: "reply", name: "decision", requestId, result: { ...reply, record } });
      const { status, body } = await pending;
      return [status, JSON.stringify(body).includes('"/a"')];
    };
  };
  const rita = await operator("rita", "read");
  const otto = await operator("otto", "write:default", "tap:other");
  const tara = await operator("tara", "tap:default");
  for (const refused of [rita, otto]) expect(await refused()).toEqual([403, false]);
  const ofNoWorkload = { ...reply.record, to: { address: "10.0.0.1", port: 1 } };
  expect(await tara(ofNoWorkload)).toEqual([403, false]);
  for (let i = 0; i < 2; i++) expect(await tara()).toEqual([200, true]);
  const { records } = (await mesh.request<AuditResponse>("GET", "/v1/audit")).body;
  expect(records.filter(({ user }) => user !== "admin")).toMatchObject([
    { user: "tara", action: expect.stringContaining("refused calls") },
  ]);
});

test("a malformed reply ends the session and the pending query, and the host is then unavailable", async () => {
  const pending = decision(idOf("vm1"));
  const { requestId } = await mesh.nextDecisionQuery("vm1");
  mesh.agent("vm1").send({
    type: "reply",
    name: "decision",
    requestId,
    result: { ...replyOf("vm1", { epoch: 1, version: 1 }), host: 1 },
  });
  expect((await pending).body.error.hint).toContain("disconnected meanwhile");
  expect((await decision(idOf("vm1"))).body.error).toMatchObject({
    code: "host_disconnected",
    hint: expect.stringContaining("run this on the host: `meshctl explain ID --agent`"),
  });
});
