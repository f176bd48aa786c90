// Tests that the decision id in a response or a log leads to the explanation of a denial.

import { describe, expect, test } from "bun:test";
import type { DecisionResponse } from "#agent/api/messages/decision.ts";
import type { Authorization } from "#agent/policy/authorization-rules.ts";
import { explainDecision } from "#agent/policy/explain/explain-decision.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, ok, responding, sendRequest, settle } from "#test/support/http/http-conversation.ts";
import {
  CLIENT_ID,
  type Host,
  MeshFixture,
  SERVER_NAME,
  serverWorkload,
  service,
  snapshot,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";
import { compiled } from "#test/support/policy/policy-calls.ts";

const ONLY_OTHER: Authorization = {
  deny: [],
  allow: [
    {
      policy: "default/only-other",
      rules: [{ from: [{ principals: ["mesh/ns/default/sa/other"] }], to: [], when: [] }],
    },
  ],
};

function serving(changes: Partial<LocalWorkload>): MeshFixture {
  const mesh = new MeshFixture({ accessLog: "errors" });
  mesh.swapServer({ workloads: [serverWorkload(changes)] });
  app(
    mesh,
    responding(() => ok()),
  );
  return mesh;
}

const strictPorts = serverWorkload().ports.map((port) => ({ ...port, mtls: "strict" as const }));
const tcpPorts = serverWorkload().ports.map((port) => ({ ...port, protocol: "tcp" as const }));

/** Returns the denying host's explanation, given its current policies. */
function explained(host: Host, id: string, changes: Partial<LocalWorkload>): DecisionResponse {
  const found = host.decisions.find(id);
  if (found === undefined) throw new Error(`${id} is not in the book`);
  return explainDecision(found, snapshot("10.0.0.2", { workloads: [serverWorkload(changes)] }));
}

const idIn = (response: string): string =>
  /x-ironmesh-decision: (\S+)\r\n/.exec(response)?.[1] ?? "none";

describe("a request", () => {
  test("that is denied has a decision id in a header, the body and the log, and is explained by its policy", () => {
    const mesh = serving({ authorization: ONLY_OTHER });
    const response = sendRequest(mesh, "GET /a?b=c HTTP/1.1\r\nhost: server\r\n\r\n");
    const id = idIn(response);
    expect(response).toStartWith("HTTP/1.1 403 ");
    expect(response).toContain(`; why: meshctl explain ${id}\n`);
    expect(mesh.server.records().at(-1)).toMatchObject({ response_code: 403, decision_id: id });
    expect(mesh.server.refusals).toEqual([expect.objectContaining({ decision: id, path: "/a" })]);
    const { record, explanation } = explained(mesh.server, id, { authorization: ONLY_OTHER });
    expect(record).toMatchObject({
      cause: "authorization",
      by: "default/only-other",
      from: { identity: CLIENT_ID },
      to: { workload: "default/server", service: "server.default.mesh", port: 8080 },
    });
    expect(explanation).toMatchObject({
      verdict: "denied",
      query: { request: { method: "GET", path: "/a", host: "server" } },
      admit: [{ path: "spec.rules[0].from[0].source.principals", value: CLIENT_ID.slice(9) }],
    });
    const again = sendRequest(mesh, "GET /a HTTP/1.1\r\nhost: server\r\n\r\n");
    expect(idIn(again)).toBe(id);
  });

  test("is explained by the policies at its time, and by the current ones", () => {
    const mesh = serving({ authorization: ONLY_OTHER });
    const id = idIn(sendRequest(mesh));
    const open = snapshot("10.0.0.2", { version: 2, workloads: [serverWorkload()] });
    mesh.server.plane.swap(open);
    const found = mesh.server.decisions.find(id);
    if (found === undefined) throw new Error("gone");
    const { explanation, now } = explainDecision(found, open);
    expect(explanation?.reason).toContain("default/only-other does not allow it");
    expect(now).toMatchObject({ verdict: "allowed" });
  });

  test("beyond a rate limit is explained by that limit", () => {
    const limits = {
      rateLimits: [
        {
          name: "default/server:all",
          to: [],
          byIdentity: true,
          byHeader: undefined,
          requests: 1,
          perMs: 10_000,
          burst: 1,
          slot: 200,
        },
      ],
    };
    const mesh = serving(limits);
    sendRequest(mesh);
    const response = sendRequest(mesh);
    expect(response).toStartWith("HTTP/1.1 429 ");
    const { record, explanation } = explained(mesh.server, idIn(response), limits);
    expect(record).toMatchObject({ cause: "rate_limit", by: "default/server:all" });
    expect(explanation?.reason).toBe(
      "RateLimit default/server was exceeded: spec.limits[0] allows 1 requests in 10000 ms, 1 at once for each identity",
    );
    expect(explanation?.steps.at(-1)).toMatchObject({ kind: "RateLimit", outcome: "denies" });
  });

  test("that passes is not recorded, and gets no decision header", () => {
    const mesh = serving({});
    expect(idIn(sendRequest(mesh))).toBe("none");
    expect(mesh.server.refusals).toEqual([]);
    expect(mesh.server.decisions.find(`${"0".repeat(6)}-00001-1`)).toBeUndefined();
  });
});

describe("a refused connection", () => {
  test("of opaque TCP has its decision id in the access log, also when a later policy cuts it", () => {
    const mesh = serving({ ports: tcpPorts });
    mesh.swapClient({
      services: [service({ ports: service().ports.map((p) => ({ ...p, protocol: "tcp" })) })],
    });
    const dial = () => {
      const end = new TextEnd();
      end.attach(mesh.client.dialOut({ address: VIP, port: 80 }, end));
      end.send("x");
      settle(mesh);
      return end;
    };
    const early = dial();
    expect(early.closed).toBeUndefined();
    const changes = { ports: tcpPorts, authorization: ONLY_OTHER };
    mesh.swapServer({ workloads: [serverWorkload(changes)] });
    settle(mesh);
    expect(early.closed?.is).toBe("failed");
    expect(dial().closed?.is).toBe("failed");
    const ids = mesh.server.records().map((one) => String(one["decision_id"]));
    expect(ids).toHaveLength(2);
    expect(ids[0]).toBe(ids[1] ?? "");
    const { explanation } = explained(mesh.server, ids[0] ?? "", changes);
    expect(explanation).toMatchObject({ verdict: "denied" });
    expect(explanation?.query.request).toBeUndefined();
  });

  test("in plaintext to a STRICT port is explained by the PeerAuthentication", () => {
    const mesh = serving({ ports: strictPorts });
    const end = new TextEnd();
    end.attach(
      mesh.server.arrive(end, { address: "10.9.9.9", to: { address: "10.0.0.2", port: 8080 } }),
    );
    settle(mesh);
    const [line] = mesh.server.refusals;
    const { record, explanation } = explained(mesh.server, String(line?.["decision"]), {
      ports: strictPorts,
    });
    expect(record).toMatchObject({ cause: "peer_authentication", from: { address: "10.9.9.9" } });
    expect(explanation?.steps[0]).toMatchObject({ setting: "STRICT", outcome: "denies" });
  });

  test("to an undeclared port or to the agent's listener is explained, with a hint", () => {
    const mesh = serving({});
    for (const port of [9999, 15006]) {
      const end = new TextEnd();
      end.attach(
        mesh.server.arrive(end, { address: "10.9.9.9", to: { address: "10.0.0.2", port } }),
      );
      settle(mesh);
    }
    const explanations = mesh.server.refusals.map((line) =>
      explained(mesh.server, String(line["decision"]), {}),
    );
    expect(explanations.map(({ record }) => record.by)).toEqual([
      "not_declared",
      "direct_to_listener",
    ]);
    expect(explanations.map(({ explanation }) => explanation)).toEqual([undefined, undefined]);
    expect(explanations[0]?.hint).toContain("declare it");
  });

  test("at the handshake records the target workload, and omits an invalid server name", () => {
    const mesh = serving({});
    const { plane, refusals } = mesh.server;
    plane.accept.handshakeRefused("expired", "10.9.9.9", SERVER_NAME);
    plane.accept.handshakeRefused("unknown_server_name", "10.9.9.9", "1.a.b.c.ironmesh");
    plane.accept.handshakeRefused("unknown_server_name", "10.9.9.9", "\u001b[31mred");
    expect(refusals.map(({ workload, to, by }) => [workload, to, by])).toEqual([
      ["default/server", "10.0.0.2", "expired"],
      [undefined, "1.a.b.c.ironmesh", "unknown_server_name"],
      [undefined, "", "unknown_server_name"],
    ]);
    const { reason, hint } = explained(mesh.server, String(refusals[0]?.["decision"]), {});
    expect(reason).toContain("has expired");
    expect(hint).toContain("meshctl host renew");
  });

  test("from a local process to an external address under registry_only has a decision id too", () => {
    const mesh = new MeshFixture();
    mesh.swapClient({ outboundPolicy: "registry_only", workloads: [workload("client")] });
    const end = new TextEnd();
    end.attach(mesh.client.dialOut({ address: "9.9.9.9", port: 80 }, end));
    end.send("GET / HTTP/1.1\r\nhost: example.com\r\n\r\n");
    settle(mesh);
    expect(end.text).toStartWith("HTTP/1.1 502 ");
    const { reason, record } = explained(mesh.client, idIn(end.text), {});
    expect(record).toMatchObject({ by: "registry_only", request: { host: "example.com" } });
    expect(reason).toContain("registry_only");
  });
});

describe("a denial that depends on an unrecorded value", () => {
  const policyOn = (action: "ALLOW" | "DENY", key: string): Authorization =>
    compiled({ "default/keys": { action, rules: [{ when: [{ key, values: ["old"] }] }] } });
  const DENY_KEY = policyOn("DENY", "request.headers[x-api-key]");

  function explainLater(then: Authorization, authorization: Authorization): DecisionResponse {
    const mesh = serving({ authorization: then });
    const request = "GET / HTTP/1.1\r\nhost: server\r\nx-api-key: old\r\nx-team: old\r\n\r\n";
    const found = mesh.server.decisions.find(idIn(sendRequest(mesh, request)));
    if (found === undefined) throw new Error("the request was not denied");
    const workloads = [serverWorkload({ authorization })];
    return explainDecision(found, snapshot("10.0.0.2", { version: 9, workloads }));
  }

  test("names the DENY policy on x-api-key, and is unknown under the same policy later", () => {
    const { reason, explanation, now } = explainLater(DENY_KEY, DENY_KEY);
    const unknown = "the verdict depends on the header x-api-key, which was not recorded";
    expect(reason).toBe(`AuthorizationPolicy default/keys denied it: ${unknown}`);
    expect(explanation).toMatchObject({ verdict: "denied", reason });
    expect(now).toMatchObject({ verdict: "unknown", reason: unknown });
  });

  test("names that policy even if no ALLOW policy matches either", () => {
    const both = { deny: DENY_KEY.deny, allow: ONLY_OTHER.allow };
    const { reason, now } = explainLater(both, both);
    expect(reason).toStartWith("AuthorizationPolicy default/keys denied it");
    expect(now?.verdict).toBe("denied");
  });

  test.each(["request.headers[x-team]", "request.auth.claims[team]", "request.auth.principal"])(
    "is unknown under a later policy on %s, which no policy read at the time",
    (key) => {
      for (const action of ["ALLOW", "DENY"] as const)
        expect(explainLater(ONLY_OTHER, policyOn(action, key)).now?.verdict).toBe("unknown");
    },
  );

  test.each(["request.headers[x-absent]", "request.auth.claims[team]"])(
    "is known if the agent looked for %s and found none",
    (key) => {
      const { now } = explainLater(policyOn("ALLOW", key), policyOn("DENY", key));
      expect(now?.verdict).toBe("allowed");
    },
  );
});
