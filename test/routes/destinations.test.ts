// Mutation test of DestinationRule traffic policies: removing any field from a policy must change a
// request or a response.
import { expect, test } from "bun:test";
import { destinationRuleSpec } from "#agent/api/networking/destination-rule.ts";
import { fieldsOf, without } from "#test/support/base/schema-fields.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { ok } from "#test/support/http/http-conversation.ts";
import type { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import {
  ADDRESSES,
  connectionsFor,
  GET,
  lifeOf,
  meshWith,
  serve,
} from "#test/support/mesh/external-service.ts";

/** Fields that other test files cover, because they need those files' fixtures. */
const ELSEWHERE = [
  /^exportTo|^workloadSelector|^subsets\./, // agent/proxy/upstream/tests/destination-rule.test.ts, connections.md
  /^tls\./, // agent/proxy/upstream/tests/tls-origination.test.ts
  /^loadBalancer\.(localityLbSetting|zoneAwareLbSetting)/, // agent/proxy/upstream/tests/localities.test.ts
  /^loadBalancer\.(warmup|consistentHash\.(ringHash|maglev|minimumRingSize))/, // agent/proxy/upstream/tests/destination-rule.test.ts
  /^connectionPool\.tcp\.tcpKeepalive/, // the same file
  /^connectionPool\.http\.(http2KeepAlive|useClientProtocol)/, // the same file
  /^outlierDetection\.consecutiveErrors/, // Istio ignores it, too
  // agent/proxy/upstream/tests/traffic-policy-fields.test.ts
  /^retryBudget|^connectionPool\.(tcp\.connectTimeout|http\.(http1Max|http2MaxRequests|maxRetries|idleTimeout))/,
  /^outlierDetection\.(baseEjectionTime|interval|minHealthPercent)/,
  /^loadBalancer\.consistentHash\.(httpQuery|useSourceIp)/,
  /^portLevelSettings\./, // the same sections for one port; tested below
];

/** The attributes of the affinity cookie, and how many endpoints one user's requests reach. */
function keyed(mesh: DocumentMesh): unknown {
  const request = GET.replace("/ ", "/?user=ann ").replace("\r\n\r\n", "\r\nx-user: ann\r\n");
  for (const address of ADDRESSES)
    mesh.fabric.host(address).listen(80, (stream) => {
      const end = new TextEnd().attach(stream);
      end.onText = () => end.send(ok(address));
    });
  const send = (more: string): string => {
    const client = mesh.dial("out.example", 80);
    client.send(`${request}${more}\r\n`);
    mesh.clock.pass(50);
    return client.text;
  };
  const cookie = /set-cookie: .*?(;.*)/.exec(send(""))?.[1];
  const endpoints = Array.from(
    { length: 20 },
    () => send("cookie: user=ann\r\n").split("\r\n\r\n")[1],
  );
  return [cookie, new Set(endpoints).size];
}

/** The order in which endpoints receive requests. */
function order(mesh: DocumentMesh): unknown {
  const seen = ADDRESSES.map((address) => serve(mesh, 80, () => ok(""), address));
  return Array.from({ length: 12 }, () => {
    const before = seen.map(({ length }) => length);
    mesh.dial("out.example", 80).send(GET);
    mesh.clock.pass(10);
    return seen.findIndex(({ length }, i) => length > (before[i] ?? 0));
  });
}

/**
 * Sends six concurrent requests to a slow server. Returns its connection count and the statuses.
 */
function concurrentClients(mesh: DocumentMesh): unknown {
  const seen = serve(mesh, 80, () => undefined);
  const clients = Array.from({ length: 6 }, () => mesh.dial("out.example", 80));
  for (const client of clients) client.send(GET);
  mesh.clock.pass(100);
  return [seen.length, clients.map(({ text }) => text.slice(9, 12))];
}

/**
 * Counts how many of 40 sequential requests reach failing servers. With status 0 the servers reset
 * the connection.
 */
const failing =
  (status: number) =>
  (mesh: DocumentMesh): unknown => {
    let requests = 0;
    for (const address of ADDRESSES)
      mesh.fabric.host(address).listen(80, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => {
          requests++;
          if (status === 0) stream.reset();
          else end.send(`HTTP/1.1 ${status} X\r\ncontent-length: 0\r\n\r\n`);
        };
      });
    for (let i = 0; i < 40; i++) {
      mesh.dial("out.example", 80).send(GET.replace("GET", "POST"));
      mesh.clock.pass(20);
    }
    return requests;
  };

const receivedBytes = (mesh: DocumentMesh): unknown => {
  const seen = serve(mesh, 5000, () => undefined);
  mesh.dial("out.example", 5000).send("hello");
  mesh.clock.pass(100);
  return seen.map(({ text }) => text);
};

type Policy = { readonly [section: string]: unknown };
const hash = (by: object): Policy => ({ loadBalancer: { consistentHash: by } });
const http = (settings: object): Policy => ({ connectionPool: { http: settings } });
const tcp = (settings: object): Policy => ({ connectionPool: { tcp: settings } });
const outlier = (settings: object): Policy => ({
  outlierDetection: { maxEjectionPercent: 100, ...settings },
});
const attributes = [{ name: "SameSite", value: "Lax" }];

const CASES: readonly (readonly [
  policy: Policy,
  outcome: (mesh: DocumentMesh) => unknown,
  endpoints?: 1,
])[] = [
  [{ loadBalancer: { simple: "ROUND_ROBIN" } }, order],
  [hash({ httpHeaderName: "x-user" }), keyed],
  [hash({ httpCookie: { name: "user", ttl: "9s", path: "/a", attributes } }), keyed],
  [tcp({ maxConnections: 2 }), concurrentClients, 1],
  [tcp({ idleTimeout: "1s" }), (mesh) => lifeOf(mesh, 1_500), 1],
  [tcp({ maxConnectionDuration: "1s" }), (mesh) => lifeOf(mesh, 300), 1],
  [http({ maxRequestsPerConnection: 2 }), connectionsFor, 1],
  [http({ h2UpgradePolicy: "UPGRADE", maxConcurrentStreams: 2 }), concurrentClients, 1],
  [outlier({ consecutive5xxErrors: 2 }), failing(500)],
  [outlier({ consecutive5xxErrors: 0, consecutiveGatewayErrors: 2 }), failing(503)],
  [outlier({ outlierDetectionHttpErrorCodes: [404] }), failing(404)],
  [outlier({ splitExternalLocalOriginErrors: true, consecutive5xxErrors: 2 }), failing(0)],
  [
    outlier({ splitExternalLocalOriginErrors: true, consecutiveLocalOriginFailures: 7 }),
    failing(0),
  ],
  [{ proxyProtocol: { version: "V2" } }, receivedBytes, 1],
  [{ tunnel: { protocol: "POST", targetHost: "db.example", targetPort: 443 } }, receivedBytes, 1],
];

/**
 * Removes empty sections, because an empty section means something different from a missing one.
 */
function withoutEmpty(value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
  const left = Object.entries(value)
    .map(([name, inner]) => [name, withoutEmpty(inner)] as const)
    .filter(([, inner]) => !Bun.deepEquals(inner, {}));
  return Object.fromEntries(left);
}

test("each field of a traffic policy changes a request or a response", () => {
  const fields = fieldsOf(destinationRuleSpec)
    .map((path) => path.join(".").replace(/^trafficPolicy\./, ""))
    .filter((field) => !ELSEWHERE.some((one) => one.test(field)));
  const outcomeOf = (policy: unknown, [, outcome, endpoints]: (typeof CASES)[number]): unknown => {
    const mesh = meshWith(JSON.stringify(policy), ADDRESSES.slice(0, endpoints));
    const found = outcome(mesh);
    expect(mesh.bugs).toEqual([]);
    return found;
  };
  const idle = fields.filter((field) =>
    CASES.every((one) => {
      const [policy] = one;
      const less = withoutEmpty(without(policy, field.split(".")));
      if (Bun.deepEquals(less, policy)) return true;
      return Bun.deepEquals(outcomeOf(less, one), outcomeOf(policy, one));
    }),
  );
  expect(fields).toHaveLength(19);
  expect(idle).toEqual([]);
});

test("a limit of 0 means unlimited", () => {
  const served = (policy: Policy): unknown =>
    concurrentClients(meshWith(JSON.stringify(policy), ADDRESSES.slice(0, 1)));
  const one = { connectionPool: { tcp: { maxConnections: 1 } } };
  for (const [none, some] of [
    [tcp({ maxConnections: 0 }), one],
    [http({ http2MaxRequests: 0 }), http({ http2MaxRequests: 1 })],
  ] as const) {
    expect(served(none)).toEqual(served({}));
    expect(served(some)).not.toEqual(served({}));
  }
  const pending = (http1MaxPendingRequests: number): Policy => ({
    connectionPool: { ...one.connectionPool, http: { http1MaxPendingRequests } },
  });
  expect(served(pending(0))).toEqual(served(one));
  expect(served(pending(1))).not.toEqual(served(one));
});

test("port-level settings apply only to that port", () => {
  const settings = { connectionPool: { http: { maxRequestsPerConnection: 1 } } };
  const connections = [80, 5000].map((number) => {
    const policy = { portLevelSettings: [{ port: { number }, ...settings }] };
    return connectionsFor(meshWith(JSON.stringify(policy)));
  });
  expect(connections).toEqual([5, 1]);
});
