// Tests the fields of RateLimit in both scopes, from YAML through the real data path to a real quota
// server.
import { describe, expect, test } from "bun:test";
import type { Role } from "#agent/api/operator/roles.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { QuotaClient } from "#agent/control/session/quota-client.ts";
import type { ToThread } from "#agent/control/supervisor/thread-messages.ts";
import { meshLimitsOf } from "#registry/quota/mesh-limits.ts";
import { usageOf } from "#registry/quota/usage.ts";
import { app, responding } from "#test/support/http/http-conversation.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { SimulatedQuotas } from "#test/support/quota/simulated-quotas.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { installQuota } from "./filter.ts";

const policy = (...limits: string[]): string => `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: api }
spec: { limits: [${limits.map((fields, i) => `{ name: l${i}, per: 1h, ${fields} }`)}] }
---`;

function limited(text: string, { hasApp = true } = {}) {
  const mesh = new DocumentMesh("");
  const { clock } = mesh;
  const servers = new SimulatedQuotas({ servers: 1, clock });
  const declared = meshLimitsOf({ ...readResources(text, ""), workloads: [].values() });
  servers.limits = new Map(
    [...declared].map(([name, one]) => [name, { ...one, hosts: new Set(["vm"]) }]),
  );
  for (const { plane } of [mesh.client, mesh.server]) {
    const client = new QuotaClient({
      clock,
      timers: clock,
      random: servers.random,
      servers: () => servers.urls,
      transport: { connect: (...args) => ({ ...servers.connect("vm", ...args), ping() {} }) },
    });
    const thread = {
      send: (one: ToThread): unknown => one.type === "quota" && tokens.onMessage(one.quota),
    };
    const tokens = installQuota(
      plane,
      (one) => void clock.after(0, () => client.onMessage(thread, one)),
    );
    client.apply(compileDocuments(text).server);
  }
  mesh.apply(text);
  const startApp = () =>
    app(
      mesh,
      responding(() => "HTTP/1.1 200 OK\r\nx-cost: 4\r\nx-bad: -4\r\ncontent-length: 0\r\n\r\n"),
    );
  if (hasApp) startApp();
  const get = async (field = "x: y"): Promise<string> => {
    const end = mesh.dial("server", 80);
    end.send(`GET / HTTP/1.1\r\nhost: server\r\n${field}\r\n\r\n`);
    while (end.text === "") {
      await servers.pass(5);
      if (field.includes("Bearer")) await Bun.sleep(2); // the runtime verifies signatures on its own threads
      expect(mesh.bugs).toEqual([]);
    }
    return end.text;
  };
  const codes = async (fields: number | string[]): Promise<string> => {
    const seen: string[] = [];
    for (const field of typeof fields === "number" ? Array(fields) : fields)
      seen.push((await get(field)).slice(9, 12));
    return seen.join(" ");
  };
  const consumers = (role: Role, consumer = "") => {
    const ledger = servers.leader?.server.ledger;
    return (
      ledger &&
      usageOf(ledger, declared, { roles: [role], consumer }, clock.nowMs()).rows.map(
        (row) => row.consumer,
      )
    );
  };
  return { startApp, mesh, servers, get, codes, consumers };
}

describe.each(["scope: HOST", "scope: MESH"])("a limit with %s", (scope) => {
  test("reports the tightest limit on every response, and charges each once", async () => {
    const { get } = limited(
      policy(
        ...[`${scope}, requests: 9`, `${scope}, requests: 2`, "scope: MESH, requests: 5"].map(
          (one) => `${one}, responseHeaders: true`,
        ),
      ),
    );
    const fields = async () => (await get()).match(/(?<=x-ratelimit-\w+: |^HTTP\/1.1 )[^\r]+/g);
    expect(await fields()).toEqual(["200 OK", "2, 2;w=3600", "1", "1800"]);
    expect(await fields()).toEqual(["200 OK", "2, 2;w=3600", "0", "3600"]);
    expect(await fields()).toEqual(["429 Too Many Requests", "2, 2;w=3600", "0", "1800"]);
  });

  test("counts only requests that meet its conditions, and sets its own headers on the 429", async () => {
    const when = 'when: [{ key: "request.headers[x-plan]", values: [free] }]';
    const { codes, get } = limited(
      policy(`${scope}, requests: 1, ${when}, denialHeaders: [{ name: Retry-After, value: "7" }]`),
    );
    expect(await codes(["x: y", "x-plan: free", "x-plan: paid"])).toBe("200 200 200");
    const denied = await get("x-plan: paid\r\nx-plan: free");
    expect(denied.match(/retry-after: \d+/gi)).toEqual(["retry-after: 7"]);
  });

  test("in dry run counts the excess and admits it", async () => {
    const { mesh, codes } = limited(
      policy(`${scope}, requests: 1, dryRun: true`, `${scope}, requests: 3`),
    );
    expect(await codes(3)).toBe("200 200 200");
    expect(mesh.server.count("ironmesh_rate_limit_dry_run_total", {})).toBe(2);
    expect(await codes(1)).toBe("429");
  });

  test("gets its token back if another limit denies the request", async () => {
    const { codes } = limited(
      policy(`${scope}, requests: 2`, `${scope}, requests: 1, by: { header: k }`),
    );
    expect(await codes(["k: a", "k: a", "k: a", "k: b", "k: c"])).toBe("200 429 429 200 429");
  });

  test("on outbound requests counts only the named service, at the client", async () => {
    const { mesh, codes } = limited(
      policy(
        `${scope}, requests: 1, outbound: { hosts: [other.test] }`,
        `${scope}, requests: 2, outbound: { hosts: [server] }`,
      ),
    );
    expect(await codes(3)).toBe("200 200 429");
    expect(mesh.client.count("ironmesh_rate_limited_total", { limit: "default/api:l1" })).toBe(1);
    expect(mesh.problems.map(({ reason }) => reason).join()).toMatch(
      /other.test, which is not a service.*calls to server.default.mesh:7070/,
    );
  });

  test("by a claim has one bucket per issuer and verified value", async () => {
    const signer = await Signer.make("ES256");
    const { codes } = limited(`${policy(`${scope}, requests: 1, by: { claim: "[org][id]" }`)}
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: users }
spec: { jwtRules: ${JSON.stringify(["a", "b"].map((issuer) => ({ issuer, jwks: keySetOf(signer) })))} }`);
    const users = [
      ["a", "zoë"],
      ["a", 7],
      ["b", "zoë"],
      ["a", "zoë"],
      ["a", ["list"]],
    ];
    const tokens = await Promise.all(
      users.map(([iss, id], jti) => signer.sign({ iss, org: { id }, jti: `${jti}` })),
    );
    expect(await codes([...tokens.map((one) => `authorization: Bearer ${one}`), "x: y"])).toBe(
      "200 200 200 429 200 429",
    );
  });
});

test.each([
  ["X-Cost", 10, "200 200 200 429"],
  ["x-bad", 2, "200 200 429 429"],
])("a response's %s is charged against %i tokens", async (header, requests, expected) => {
  const { codes } = limited(
    policy(`scope: MESH, requests: ${requests}, cost: { responseHeader: ${header} }`),
  );
  expect(await codes(4)).toBe(expected);
});

test.each([
  ["DENY", "503 503", "200 200 200 429"],
  ["ALLOW", "200 200", "200 429 429 429"],
])(
  "failureMode %s applies without a server, and admitted requests count later",
  async (mode, during, after) => {
    const { mesh, servers, codes } = limited(
      policy(`scope: MESH, requests: 4, failureMode: ${mode}`),
    );
    expect(await codes(1)).toBe("200");
    servers.kill();
    expect(await codes(2)).toBe(during);
    expect(mesh.server.count("ironmesh_quota_unavailable_total", {})).toBe(2);
    servers.start(0);
    await servers.pass(1_000);
    expect(await codes(4)).toBe(after);
  },
);

test("a consumer's header is shown as a hash, and only to the tap role", async () => {
  const { codes, consumers } = limited(policy("scope: MESH, requests: 4, by: { header: k }"));
  await codes(["k: abc"]);
  expect(consumers("tap:default")).toEqual(["header=sha256:ba7816bf8f01cfea414140de"]);
  expect([consumers("tap:other"), consumers("read", "ba78")]).toEqual([["(hidden)"], []]);
});

test.each([
  ["cost: { responseHeader: a }", "needs `scope: MESH`"],
  ["failureMode: ALLOW", "needs `scope: MESH`"],
  ["scope: MESH, burst: 745", "must refill within 31 days"],
  ["outbound: { hosts: [a] }, by: { claim: sub }", "is not available with `outbound`"],
])("a limit with %s is rejected", (fields, reason) => {
  expect(() => compileDocuments(policy(`requests: 1, ${fields}`))).toThrow(reason);
});

test.each(["HOST", "MESH"])("scope %s separates long tokens by their signatures", async (scope) => {
  const { codes } = limited(policy(`scope: ${scope}, requests: 1, by: { header: k }`));
  const fields = ["a", "b", "a"].map((end) => `k: ${"x".repeat(600)}.${end}`);
  expect(await codes(fields)).toBe("200 200 429");
});

test("a request that no app has received costs no mesh-wide token", async () => {
  const { codes, startApp } = limited(policy("scope: MESH, requests: 3"), { hasApp: false });
  expect(await codes(4)).toBe("503 503 503 503");
  startApp();
  expect(await codes(4)).toBe("200 200 200 429");
});
