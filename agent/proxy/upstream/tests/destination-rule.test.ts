// Tests the effect of each DestinationRule field on a real client or server. Every case runs with
// and without the field.
import { expect, test } from "bun:test";
import { keyHash } from "#agent/resilience/consistent-hash.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { ok } from "#test/support/http/http-conversation.ts";
import { GET_FIELDS, Http2End } from "#test/support/http/http2-end.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import {
  ADDRESSES,
  connectionsFor,
  documents,
  EXTERNAL_SERVICE,
  GET,
  lifeOf,
  meshWith,
  serve,
} from "#test/support/mesh/external-service.ts";

/** Returns how many of ten requests reach an always failing server before it is ejected. */
function failuresOf(mesh: DocumentMesh): number {
  const fail = "HTTP/1.1 500 X\r\ncontent-length: 0\r\n\r\n";
  const seen = serve(mesh, 80, respondEach(fail));
  const client = mesh.dial("out.example", 80);
  for (let i = 0; i < 10; i++) {
    client.send(GET);
    mesh.clock.pass(20);
  }
  return seen.reduce((sum, { text }) => sum + text.split("GET / ").length - 1, 0);
}

const CASES: readonly (readonly [
  policy: string,
  outcome: (mesh: DocumentMesh) => unknown,
  withIt: unknown,
  without: unknown,
])[] = [
  ["{ connectionPool: { tcp: { idleTimeout: 1s } } }", (m) => lifeOf(m, 1_500), "cut", "open"],
  ["{ connectionPool: { tcp: { idleTimeout: 1s } } }", (m) => lifeOf(m, 500), "open", "open"],
  ["{ connectionPool: { tcp: { idleTimeout: 0s } } }", (m) => lifeOf(m, 1_500), "open", "open"],
  ["{ connectionPool: { tcp: { idleTimeout: 1s } } }", (m) => connectionsFor(m, 1_500), 5, 1],
  [
    "{ connectionPool: { tcp: { maxConnectionDuration: 1s } } }",
    (m) => lifeOf(m, 300),
    "cut",
    "open",
  ],
  ["{ connectionPool: { tcp: { maxConnectionDuration: 1s } } }", connectionsFor, 2, 1],
];

/** Returns the HTTP version that the server receives from an HTTP/1.1 or HTTP/2 client. */
function versionFor(mesh: DocumentMesh, client: "HTTP/1.1" | "HTTP/2"): string {
  const seen = serve(mesh, 80, () => undefined);
  if (client === "HTTP/1.1") mesh.dial("out.example", 80).send(GET);
  else {
    const end = new Http2End("client");
    end.attach(mesh.open("out.example", 80, end)).headers(1, GET_FIELDS);
  }
  mesh.clock.pass(100);
  return seen[0]?.text.startsWith("PRI * HTTP/2.0\r\n") ? "HTTP/2" : "HTTP/1.1";
}

const inHttp2 = (more: string): string =>
  `{ connectionPool: { http: { h2UpgradePolicy: UPGRADE, ${more} } } }`;

test("useClientProtocol keeps each client's HTTP version, and overrides h2UpgradePolicy", () => {
  for (const [http, expected] of [
    ["{}", ["HTTP/1.1", "HTTP/1.1"]],
    ["{ h2UpgradePolicy: UPGRADE }", ["HTTP/2", "HTTP/2"]],
    ["{ useClientProtocol: true }", ["HTTP/1.1", "HTTP/2"]],
    ["{ useClientProtocol: true, h2UpgradePolicy: DO_NOT_UPGRADE }", ["HTTP/1.1", "HTTP/2"]],
  ] as const) {
    const found = (["HTTP/1.1", "HTTP/2"] as const).map((client) =>
      versionFor(meshWith(`{ connectionPool: { http: ${http} } }`), client),
    );
    expect([http, found]).toEqual([http, [...expected]]);
  }
});

test("maxConcurrentStreams spreads concurrent requests over more connections", () => {
  const connections = (policy: string): number => {
    const mesh = meshWith(policy);
    const seen = serve(mesh, 80, () => undefined);
    for (let i = 0; i < 6; i++) mesh.dial("out.example", 80).send(GET);
    mesh.clock.pass(100);
    return seen.length;
  };
  expect(connections(inHttp2("maxConcurrentStreams: 2"))).toBe(3);
  expect(connections(inHttp2(""))).toBe(1);
});

test("http2KeepAlive closes a connection only if its server does not acknowledge pings", () => {
  const lives = (policy: string, responds: boolean): boolean => {
    const mesh = meshWith(policy);
    mesh.fabric.host("192.0.2.1").listen(80, (stream) => {
      new Http2End("server").attach(stream).isPolite = responds;
    });
    const client = mesh.dial("out.example", 80);
    client.send(GET);
    mesh.clock.pass(5_000);
    return client.text === "";
  };
  const pings = inHttp2("http2KeepAlive: { interval: 1s, timeout: 500ms }");
  expect([lives(pings, false), lives(pings, true), lives(inHttp2(""), false)]).toEqual([
    false,
    true,
    true,
  ]);
});

test("proxyProtocol sends the client's address to endpoints, for TCP and for HTTP", () => {
  const received = (policy: string, port: number, text: string): string => {
    const mesh = meshWith(policy);
    const seen = serve(mesh, port, () => undefined);
    const client = mesh.dial("out.example", port);
    client.send(text);
    mesh.clock.pass(100);
    return seen.map((end) => end.text.slice(0, 50)).join();
  };
  const begin = /^PROXY TCP4 10\.0\.0\.1 240\.240\.0\.\d+ \d+ 5000\r\nhello$/;
  expect(received("{ proxyProtocol: {} }", 5000, "hello")).toMatch(begin);
  expect(received("{}", 5000, "hello")).toBe("hello");
  const binary = received("{ proxyProtocol: { version: V2 } }", 5000, "hello");
  expect([binary.slice(0, 12), binary.slice(28)]).toEqual(["\r\n\r\n\0\r\nQUIT\n", "hello"]);
  expect(received("{ proxyProtocol: { version: V1 } }", 80, GET)).toMatch(
    /^PROXY TCP4 .*\r\nGET \//,
  );
  const mesh = meshWith("{ proxyProtocol: {} }");
  const seen = serve(mesh, 80);
  for (const client of [mesh.dial("out.example", 80), mesh.dial("out.example", 80)]) {
    client.send(GET);
    mesh.clock.pass(100);
    expect(client.text).toBe(OK);
  }
  expect(seen.length).toBe(2);
});

test("the PROXY header precedes HTTP/2, and each client gets its own connection", () => {
  const mesh = meshWith(
    "{ proxyProtocol: {}, connectionPool: { http: { h2UpgradePolicy: UPGRADE } } }",
  );
  const seen = serve(mesh, 80, () => undefined);
  const clients = [mesh.dial("out.example", 80), mesh.dial("out.example", 80)];
  for (const client of clients) client.send(GET);
  mesh.clock.pass(100);
  const begins = seen.map(
    ({ text }) => /^PROXY TCP4 10\.0\.0\.1 \S+ (\d+) 80\r\nPRI /.exec(text)?.[1],
  );
  expect(new Set(begins).size).toBe(2);
  expect(begins).not.toContain(undefined);
});

test("tunnel: clients are connected through a forward proxy, and cut if it refuses", () => {
  const through = (response: string): string => {
    const mesh = meshWith("{ tunnel: { targetHost: db.example, targetPort: 443 } }");
    const requests: string[] = [];
    serve(mesh, 5000, (end) => {
      requests.push(end.take());
      return requests.length === 1 ? response : "bye";
    });
    const client = mesh.dial("out.example", 5000);
    client.send("hello");
    mesh.clock.pass(100);
    const request = "CONNECT db.example:443 HTTP/1.1\r\nhost: db.example:443\r\n\r\n";
    expect(requests[0]).toBe(request);
    return `${requests.slice(1)} ${client.text} ${client.closed === undefined ? "open" : "cut"}`;
  };
  expect(through("HTTP/1.1 200 OK\r\n\r\n")).toBe("hello bye open");
  expect(through("HTTP/1.1 200 OK\r\n\r\nfirst")).toBe("hello firstbye open");
  expect(through("HTTP/1.1 403 No\r\ncontent-length: 0\r\n\r\n")).toBe("  cut");
  expect(through("SSH-2.0\r\n")).toBe("  cut");
});

test("tunnel by POST: the connection is carried in the request and response bodies", () => {
  const through = (responses: readonly string[]): string => {
    let next = 0;
    const mesh = meshWith(
      "{ tunnel: { protocol: POST, targetHost: db.example, targetPort: 443 } }",
    );
    const requests: string[] = [];
    serve(mesh, 5000, (end) => {
      requests.push(end.take());
      return responses[next++];
    });
    const client = mesh.dial("out.example", 5000);
    client.send("hello");
    mesh.clock.pass(100);
    expect(requests.shift()).toBe(
      "POST / HTTP/1.1\r\nhost: db.example:443\r\ntransfer-encoding: chunked\r\n\r\n",
    );
    client.end();
    mesh.clock.pass(100);
    return `${JSON.stringify(requests.join(""))} ${client.text} ${client.closed === undefined ? "open" : "over"}`;
  };
  const sentBody = JSON.stringify("5\r\nhello\r\n0\r\n\r\n");
  const begin = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
  expect(through([begin, "3\r\nbye\r\n", "1\r\n!\r\n0\r\n\r\n"])).toBe(`${sentBody} bye! over`);
  expect(through([`${begin}5\r\nfirst\r\n`])).toBe(`${sentBody} first open`);
  expect(through(["HTTP/1.1 200 OK\r\n\r\nall"])).toBe(`${sentBody} all open`);
  expect(through([begin, "nonsense"])).toContain(" over");
  expect(through(["HTTP/1.1 405 No\r\ncontent-length: 0\r\n\r\n"])).toBe('""  over');
});

test("tunnel by POST: a response without a body half-closes the client at once", () => {
  for (const head of ["204 No", "200 OK\r\ncontent-length: 0"]) {
    const mesh = meshWith(
      "{ tunnel: { protocol: POST, targetHost: db.example, targetPort: 443 } }",
    );
    serve(mesh, 5000, (end) => (end.take().startsWith("POST") ? `HTTP/1.1 ${head}\r\n\r\n` : ""));
    const client = mesh.dial("out.example", 5000);
    client.send("hello");
    mesh.clock.pass(100);
    expect(client.hasEnded).toBe(true);
  }
});

test("a forward proxy that only sends 1xx responses is abandoned", () => {
  const mesh = meshWith("{ tunnel: { targetHost: db.example, targetPort: 443 } }");
  serve(mesh, 5000, () => "HTTP/1.1 102 Wait\r\n\r\n".repeat(101));
  const client = mesh.dial("out.example", 5000);
  mesh.clock.pass(100);
  expect(client.closed).toBeDefined();
});

test("tunnel by POST: a large upload arrives whole and in order", () => {
  const mesh = meshWith("{ tunnel: { protocol: POST, targetHost: db.example, targetPort: 443 } }");
  let received = "";
  serve(mesh, 5000, (end) => {
    received += end.take();
    return received.endsWith("\r\n\r\n") && !received.includes("xx")
      ? "HTTP/1.1 200 OK\r\n\r\n"
      : "";
  });
  const client = mesh.dial("out.example", 5000);
  client.send("x".repeat(500_000));
  client.end();
  mesh.clock.pass(5_000);
  const body = received.slice(received.indexOf("\r\n\r\n") + 4);
  const sizes = [...body.matchAll(/([0-9a-f]+)\r\n(x*)\r\n/g)];
  for (const [, size = "", content = ""] of sizes)
    expect(content.length).toBe(Number.parseInt(size, 16));
  expect(sizes.reduce((sum, [, , content = ""]) => sum + content.length, 0)).toBe(500_000);
  expect(body).toEndWith("\r\n0\r\n\r\n");
});

test("workloadSelector: a rule applies to the selected callers, and replaces all other rules for them", () => {
  const ruleFor = (name: string, selector: string, requests: number): string => `---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ${name}, namespace: default }
spec:
  host: out.example
  ${selector}
  trafficPolicy: { connectionPool: { http: { maxRequestsPerConnection: ${requests} } } }
`;
  const selected = (labels: string) => `workloadSelector: { matchLabels: { ${labels} } }`;
  const seenWith = (...rules: string[]): number =>
    connectionsFor(
      new DocumentMesh(
        `${EXTERNAL_SERVICE}  endpoints: [{ address: 192.0.2.1 }]\n${rules.join("")}`,
      ),
    );
  const all = ruleFor("a-all", "", 0);
  expect(seenWith(all)).toBe(1);
  expect(seenWith(all, ruleFor("own", selected("app: client"), 1))).toBe(5);
  expect(seenWith(all, ruleFor("other", selected("app: other"), 1))).toBe(1);
  expect(seenWith(ruleFor("other", selected("app: other"), 1))).toBe(1);
  expect(seenWith(ruleFor("every", "", 1), ruleFor("own", selected("app: client"), 2))).toBe(3);
});

test("exportTo: a rule applies to callers in the listed namespaces", () => {
  const endpoints = "  endpoints: [{ address: 192.0.2.1 }]";
  const shared =
    EXTERNAL_SERVICE.replace("name: out }", "name: out, namespace: shop }") + endpoints;
  const lives = (exportTo: string, name = "a"): string =>
    lifeOf(
      new DocumentMesh(`${shared}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ${name}, namespace: shop }
spec:
  host: out.example
  ${exportTo}
  trafficPolicy: { connectionPool: { tcp: { idleTimeout: 1s } } }
`),
      1_500,
    );
  for (const [exportTo, expected] of [
    ["", "cut"],
    ['exportTo: ["*"]', "cut"],
    ["exportTo: [default]", "cut"],
    ['exportTo: ["."]', "open"],
    ["exportTo: [other]", "open"],
  ] as const)
    expect([exportTo, lives(exportTo)]).toEqual([exportTo, expected]);
});

test("a larger ring or table separates keys that collide in a smaller one", () => {
  const part = (text: string): number => keyHash(text) & 16_383;
  const alike = ["0"];
  for (let i = 1; alike.length < 12; i++) if (part(`${i}`) === part("0")) alike.push(`${i}`);
  const endpointsOf = (more: string): number => {
    const hash = `{ httpHeaderName: x-user, ${more} }`;
    const mesh = meshWith(`{ loadBalancer: { consistentHash: ${hash} } }`, ADDRESSES);
    const seen = ADDRESSES.map((address) => serve(mesh, 80, respondEach(OK), address));
    for (const user of alike) {
      mesh.dial("out.example", 80).send(GET.replace("\r\n\r\n", `\r\nx-user: ${user}\r\n\r\n`));
      mesh.clock.pass(20);
    }
    return seen.filter((ends) => ends.length > 0).length;
  };
  expect(endpointsOf("ringHash: { minimumRingSize: 1024 }")).toBe(1);
  for (const more of [
    "ringHash: { minimumRingSize: 8388608 }",
    "minimumRingSize: 8388608",
    "maglev: { tableSize: 4999999 }",
  ])
    expect([more, endpointsOf(more)]).toEqual([more, 4]);
});

test("httpCookie: a cookie pins its client to an endpoint, and a client without one is given one", () => {
  const makeCall = (cookie: string, policy: string) => {
    const mesh = meshWith(policy, ADDRESSES);
    for (const address of ADDRESSES)
      mesh.fabric.host(address).listen(80, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => end.send(ok(address));
      });
    return (sent = cookie): { readonly by: string; readonly set: string | undefined } => {
      const client = mesh.dial("out.example", 80);
      client.send(`GET / HTTP/1.1\r\nhost: out.example\r\n${sent}\r\n`);
      mesh.clock.pass(50);
      const [head = "", by = ""] = client.text.split("\r\n\r\n");
      return { by, set: /^set-cookie: (.*)$/m.exec(head)?.[1] };
    };
  };
  const hashed = (more: string): string =>
    `{ loadBalancer: { consistentHash: { httpCookie: { name: user${more} } } } }`;
  const times = (request: ReturnType<typeof makeCall>): Set<string> =>
    new Set(Array.from({ length: 30 }, () => request().by));

  expect(times(makeCall("cookie: a=b; user=ann\r\n", hashed(""))).size).toBe(1);
  expect(times(makeCall("cookie: a=b; user=ann\r\n", "{}")).size).toBe(4);
  expect(times(makeCall("", hashed(""))).size).toBe(4);
  expect(makeCall("", hashed(""))().set).toBeUndefined();
  expect(makeCall("", hashed(", ttl: 0s"))().set).toMatch(/^user="[0-9a-f]{16}"; HttpOnly$/);

  const full =
    ", ttl: 90s, path: /a, attributes: [{ name: SameSite, value: Lax }, { name: Secure }]";
  const request = makeCall("", hashed(full));
  for (let i = 0; i < 8; i++) {
    const { by, set = "" } = request();
    expect(set.slice(23)).toBe("; Max-Age=90; Path=/a; SameSite=Lax; Secure; HttpOnly");
    expect(request(`cookie: ${set.slice(0, 23)}\r\n`)).toEqual({ by, set: undefined });
  }
});

for (const [policy, outcome, withIt, without] of CASES)
  test(`${policy}: ${JSON.stringify(withIt)}, without it ${JSON.stringify(without)}`, () => {
    for (const [written, expected] of [
      [policy, withIt],
      ["{}", without],
    ] as const) {
      const mesh = meshWith(written);
      expect(outcome(mesh)).toEqual(expected);
      expect(mesh.bugs).toEqual([]);
    }
  });

test("a request outlives maxConnectionDuration, and the next one uses a new connection", () => {
  const mesh = meshWith("{ connectionPool: { tcp: { maxConnectionDuration: 1s } } }");
  const seen = serve(mesh, 80, () => undefined);
  const client = mesh.dial("out.example", 80);
  client.send(GET);
  mesh.clock.pass(2_000);
  seen[0]?.send(OK);
  mesh.clock.pass(100);
  client.send(GET);
  mesh.clock.pass(100);
  expect(client.text).toBe(OK);
  expect(seen.map(({ hasEnded, closed }) => hasEnded || closed !== undefined)).toEqual([
    true,
    false,
  ]);
});

test("consecutiveErrors is ignored with a warning, as in Istio, and the default of 5 applies", () => {
  const policy = "{ outlierDetection: { consecutiveErrors: 1, maxEjectionPercent: 100 } }";
  for (const [written, warnings] of [
    [policy, ["spec.trafficPolicy.outlierDetection.consecutiveErrors"]],
    [
      `{ portLevelSettings: [{ port: { number: 80 }, ${policy.slice(1, -1)} }] }`,
      ["spec.trafficPolicy.portLevelSettings[0].outlierDetection.consecutiveErrors"],
    ],
    ["{ outlierDetection: { maxEjectionPercent: 100 } }", []],
  ] as const) {
    const mesh = meshWith(written);
    expect(failuresOf(mesh)).toBe(5);
    expect(mesh.problems.map(({ path }) => path)).toEqual([...warnings]);
  }
});

/**
 * Returns how many of six requests reach a server that responds with `status`. Without a status the
 * server resets the connection.
 */
function triesOf(outlier: string, status: number | undefined): number {
  const mesh = meshWith(`{ outlierDetection: { maxEjectionPercent: 100, ${outlier} } }`);
  let count = 0;
  mesh.fabric.host("192.0.2.1").listen(80, (stream) => {
    const end = new TextEnd().attach(stream);
    end.onText = () => {
      count++;
      if (status === undefined) stream.reset();
      else end.send(`HTTP/1.1 ${status} X\r\ncontent-length: 0\r\n\r\n`);
    };
  });
  for (let i = 0; i < 6; i++) {
    mesh.dial("out.example", 80).send(GET.replace("GET", "POST"));
    mesh.clock.pass(20);
  }
  expect(mesh.bugs).toEqual([]);
  return count;
}

test("splitExternalLocalOriginErrors counts connection failures separately from error responses", () => {
  const split = "splitExternalLocalOriginErrors: true";
  for (const [outlier, responses, resets] of [
    ["consecutive5xxErrors: 2", 2, 2],
    [`consecutive5xxErrors: 2, ${split}`, 2, 5],
    [`consecutive5xxErrors: 2, ${split}, consecutiveLocalOriginFailures: 3`, 2, 3],
    [`consecutive5xxErrors: 0, ${split}, consecutiveLocalOriginFailures: 3`, 6, 3],
    [`consecutiveGatewayErrors: 4, ${split}, consecutiveLocalOriginFailures: 3`, 4, 3],
    ["consecutive5xxErrors: 2", 2, 2],
  ] as const)
    expect([outlier, triesOf(outlier, 503), triesOf(outlier, undefined)]).toEqual([
      outlier,
      responses,
      resets,
    ]);
});

test("outlierDetectionHttpErrorCodes selects which statuses count as errors", () => {
  const codes = "consecutive5xxErrors: 2, outlierDetectionHttpErrorCodes: [429, 503]";
  const found = [429, 500, 503].map((status) => triesOf(codes, status));
  expect(found).toEqual([2, 6, 2]);
  expect([429, 500, 503].map((status) => triesOf("consecutive5xxErrors: 2", status))).toEqual([
    6, 2, 2,
  ]);
});

test("warmup gradually raises a new endpoint's share", () => {
  const shareOf = (warmup: string, afterMs: number): number => {
    const policy = `{ loadBalancer: { simple: ROUND_ROBIN${warmup} } }`;
    const mesh = meshWith(policy, ADDRESSES.slice(0, 1));
    const seen = ADDRESSES.slice(0, 2).map((address) =>
      serve(mesh, 5000, () => undefined, address),
    );
    const makeCall = (): void => {
      mesh.dial("out.example", 5000).send("hello");
      mesh.clock.pass(1);
    };
    makeCall();
    mesh.apply(documents(policy, ADDRESSES.slice(0, 2)));
    mesh.clock.pass(afterMs);
    for (let i = 0; i < 100; i++) makeCall();
    return seen[1]?.length ?? 0;
  };
  const warmup = ", warmup: { duration: 100s, minimumPercent: 20 }";
  expect(shareOf("", 0)).toBeWithin(49, 52);
  expect(shareOf(warmup, 0)).toBeWithin(14, 20); // Weight 0.2 of a total of 1.2.
  expect(shareOf(warmup, 50_000)).toBeWithin(31, 36); // Weight 0.5 of a total of 1.5.
  expect(shareOf(warmup, 101_000)).toBeWithin(49, 52);
  expect(shareOf(", warmupDurationSecs: 100s", 0)).toBeWithin(7, 12);
  const fast = ", warmup: { duration: 100s, minimumPercent: 20, aggression: 2 }";
  expect(shareOf(fast, 25_000)).toBeWithin(31, 36);
});

test("tcpKeepalive reaches an endpoint's socket, and overrides the MeshConfig field by field", () => {
  const policy =
    "{ connectionPool: { tcp: { tcpKeepalive: { time: 90500ms, interval: 75s, probes: 9 } } } }";
  const times = { idleSeconds: 91, intervalSeconds: 75, probes: 9 };
  for (const [written, keepalive, meshWide = ""] of [
    [policy, times],
    ["{ connectionPool: { tcp: { tcpKeepalive: {} } } }", {}],
    ["{ connectionPool: { tcp: { tcpKeepalive: { probes: 0 } } } }", {}],
    ["{}", undefined],
    ["{}", { idleSeconds: 5 }, "tcpKeepalive: { time: 5s }"],
    [
      "{ connectionPool: { tcp: { tcpKeepalive: { time: 7s, probes: 0 } } } }",
      { idleSeconds: 7, probes: 4 },
      "tcpKeepalive: { time: 5s, probes: 4 }",
    ],
  ] as const) {
    const mesh = new DocumentMesh(`${documents(written)}---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { ${meshWide} }`);
    const { network } = mesh.client;
    const dialled: unknown[] = [];
    const dial = network.dial.bind(network);
    network.dial = (target, handler) => {
      dialled.push(target.is === "plain" ? target.keepalive : "mesh");
      return dial(target, handler);
    };
    for (const port of [80, 5000]) {
      serve(mesh, port);
      mesh.dial("out.example", port).send(GET);
    }
    mesh.clock.pass(100);
    expect(dialled).toEqual([keepalive, keepalive]);
  }
});
