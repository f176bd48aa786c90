// Tests workload identity and opaque TCP: identity by process, plaintext from a host without an
// agent, direct connections to listeners, and server-first protocols. Also tests `meshctl explain`
// and HBONE.

import { beforeAll, describe, expect, test } from "bun:test";
import { counted } from "#test/e2e/support/counted.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("identity and opaque TCP");
let mesh: Mesh;
let client: Remote;
let unmanaged: Remote;
let outside: Remote;
let raw: { vip4: string; vip6: string };

beforeAll(async () => {
  if (!can) return;
  mesh = await sharedMesh();
  [client, unmanaged, outside] = await Promise.all([
    mesh.remote("a", UID.client),
    mesh.remote("a", UID.unmanaged),
    mesh.remote("c", UID.outside),
  ]);
  raw = await mesh.vipOf("raw.default.mesh");
});

describe.skipIf(!can)("a server-first protocol", () => {
  // The detection timeout is 1 s. A banner that waits for it once more cannot arrive in this time.
  for (const [what, port, beforeMs] of [
    ["on a declared TCP port loses no byte and is not delayed", 9010, 900],
    ["on an undeclared port loses no byte and waits once for the detection timeout", 9011, 1_900],
  ] as const) {
    test(what, async () => {
      const { vip4, vip6 } = raw;
      for (const host of [vip4, vip6]) {
        const job = { host, port, until: "\r\n" };
        await eventually(`a banner on port ${port} arrives without a further timeout`, async () => {
          const { text, ms } = await client.run((kit, o) => kit.converse(o), job);
          expect(text).toBe("220 ready\r\n");
          return ms < beforeMs;
        });
      }
    });
  }

  test("gets a reply to each line, and its half-close is forwarded", async () => {
    const job = { host: raw.vip4, port: 9010, send: "hello\r\n", ends: true };
    const { text, how } = await client.run((kit, o) => kit.converse(o), job);
    expect([text, how]).toEqual(["220 ready\r\n250 hello\r\n221 bye\r\n", "end"]);
  });
});

describe.skipIf(!can)("opaque TCP", () => {
  test("supports half-close", async () => {
    const job = { host: raw.vip4, port: 9020, send: "x".repeat(200_000), ends: true };
    const { text, how } = await client.run((kit, o) => kit.converse(o), job);
    expect([text, how]).toEqual(["200000\n", "end"]);
  });

  test("on an undeclared port is forwarded from its first byte", async () => {
    const send = "\x16\x03not http at all\n";
    const job = { host: raw.vip6, port: 9001, send, ends: true };
    const { text } = await client.run((kit, o) => kit.converse(o), job);
    expect(text).toBe(send);
  });
});

/** A request with a forged x-forwarded-client-cert that claims the admin identity. */
const forging = (path: string): string =>
  `GET ${path} HTTP/1.1\r\nhost: web\r\nX-Forwarded-Client-Cert: URI=spiffe://mesh/ns/default/sa/admin\r\nconnection: close\r\n\r\n`;
const WHO = "GET /who HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";

describe.skipIf(!can)("identity", () => {
  test("a process of no workload has the host's identity, never a workload's", async () => {
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    const job = { host: vip4, port: 80, send: WHO };
    const own = await client.run((kit, o) => kit.converse(o), job);
    const other = await unmanaged.run((kit, o) => kit.converse(o), job);
    expect(own.text).toMatch(/URI=spiffe:\/\/[^"]*\/sa\/client"/);
    expect(other.text).toStartWith("HTTP/1.1 200");
    const who = /URI=(spiffe:[^"]*)"/.exec(other.text)?.[1];
    console.log(`a process of no workload is ${who}`);
    expect(who).toMatch(/\/host\/a$|\/sa\/.*a$/);
    expect(who).not.toContain("/sa/client");
  });

  test("cannot be forged by bytes before the request line, on any port of an app declared as HTTP", async () => {
    const { vip4: host } = await mesh.vipOf("web.default.mesh");
    // Port 81 has no declared protocol. The client's agent forwards data that starts with an empty
    // line as opaque TCP, but the app would skip that line.
    for (const port of [80, 81]) {
      for (const prelude of ["", "\r\n"]) {
        const job = { host, port, send: `${prelude}${forging("/forged")}` };
        const { text } = await client.run((kit, o) => kit.converse(o), job);
        expect(text).toMatch(/URI=spiffe:\/\/[^"]*\/sa\/client"/);
        expect(text).not.toContain("sa/admin");
      }
      const job = { host, port, send: `\u0001${forging("/forged")}` };
      const { text } = await client.run((kit, o) => kit.converse(o), job);
      expect(text).toMatch(/^HTTP\/1.1 400 /);
    }
  });

  test("and policy apply to a client on the app's own host, even where resources disable TLS", async () => {
    const local = await mesh.remote("b", UID.unmanaged);
    await mesh.apply(`${FORBIDDEN}---${IN_PLAINTEXT}`);
    for (const name of ["web.default.mesh", "own.test"]) {
      const { vip4: host } = await mesh.vipOf(name);
      for (const port of [80, 81]) {
        const send = `\r\n${forging("/forbidden")}`;
        const refused = await local.run((kit, o) => kit.converse(o), { host, port, send });
        expect(refused.text).toStartWith("HTTP/1.1 403");
        const job = { host, port, send: `\r\n${forging("/fine")}` };
        const { text } = await local.run((kit, o) => kit.converse(o), job);
        expect(text).toMatch(/URI=spiffe:\/\/[^"]*host\.b"/);
      }
    }
    await mesh.meshctl("delete", "authorizationpolicy", "forbidden", "--wait", "--now", "--yes");
    await mesh.meshctl("delete", "destinationrule", "web", "--wait", "--now", "--yes");
    await mesh.meshctl("delete", "serviceentry", "own", "--wait", "--now", "--yes");
  });

  test("plaintext from a host without an agent passes without identity under PERMISSIVE, and is reset under STRICT", async () => {
    for (const host of [ADDRESS.b, ADDRESS6.b]) {
      const job = { host, port: BACKEND.http, send: WHO };
      const admitted = await outside.run((kit, o) => kit.converse(o), job);
      expect(admitted.text).toStartWith("HTTP/1.1 200");
      expect(admitted.text).not.toContain("x-forwarded-client-cert");
    }
    await mesh.apply(strictness("STRICT"));
    for (const host of [ADDRESS.b, ADDRESS6.b]) {
      const job = { host, port: BACKEND.http, send: WHO };
      const { text, how } = await outside.run((kit, o) => kit.converse(o), job);
      expect([text, how]).toEqual(["", "reset"]);
    }
    expect((await mesh.curl("http://web/still")).code).toBe("200");
    await mesh.apply(strictness("PERMISSIVE"));
  });

  test("a direct connection to an agent's listener is rejected and counted, for every address and client", async () => {
    const name = "ironmesh_listener_direct_connections_total";
    const listeners = [15_001, 15_006, 14_481];
    const before = await mesh.metric("a", name);
    let cut = 0;
    for (const port of listeners) {
      for (const [who, host] of [
        [unmanaged, "127.0.0.1"],
        [unmanaged, "::1"],
        [unmanaged, ADDRESS.a],
        [client, raw.vip4],
        [outside, ADDRESS.a],
      ] as const) {
        const job = { host, port, send: WHO, withinMs: 3_000 };
        const { text, how } = await who.run((kit, o) => kit.converse(o), job);
        expect(`${host}:${port} ${text} ${how}`).toMatch(/^\S+ {2}(reset|refused|end)$/);
        if (how === "reset") cut++;
      }
    }
    const counted = (await mesh.metric("a", name)) - before;
    console.log(`dialled directly: ${cut} reset, ${counted} of them counted`);
    expect(counted).toBeGreaterThan(0);
  });
});

describe.skipIf(!can)("meshctl explain", () => {
  test("explains a denied request by the id in its response, through the server and on the host", async () => {
    await mesh.apply(FORBIDDEN);
    const { body, code } = await mesh.curl("-D", "-", "http://web/forbidden?secret=1");
    const id = /x-ironmesh-decision: (\S+)\r/.exec(body)?.[1] ?? "";
    expect([code, id]).toEqual([
      "403",
      expect.stringMatching(/^[0-9a-z]{6}-[0-9a-z]{5}-[0-9a-z]+$/),
    ]);
    const record = await mesh.accessOf("b", "/forbidden?secret=1");
    expect(record.decision_id).toBe(id);
    const viaServer = JSON.parse(await mesh.meshctl("explain", id, "-o", "json"));
    expect(viaServer).toMatchObject({
      host: "b",
      record: { by: "default/forbidden", request: { method: "GET", path: "/forbidden" } },
      explanation: { verdict: "denied" },
    });
    const principal = viaServer.record.from.identity.slice("spiffe://".length);
    expect(viaServer.explanation.admit).toEqual([
      {
        kind: "AuthorizationPolicy",
        name: "default/forbidden",
        edit: "add",
        path: "spec.rules[0].from",
        value: { source: { notPrincipals: [principal] } },
        widens: expect.any(String),
      },
    ]);
    const { code: exit, stdout } = await mesh.explainThere("b", id, "-o", "json");
    expect([exit, JSON.parse(stdout)]).toEqual([0, viaServer]);
    const elsewhere = await mesh.explainThere("a", id);
    expect([elsewhere.code, elsewhere.stderr]).toEqual([
      2,
      expect.stringContaining("host b denied this request"),
    ]);
    const unknown = await mesh.explainThere("b", id.replace(/-\w+-/, "-00000-"));
    expect([unknown.code, unknown.stderr]).toEqual([
      2,
      expect.stringContaining("does not know that decision"),
    ]);
  });

  test("without a context, the command in a 403 and `meshctl status` query the local agent", async () => {
    const { body } = await mesh.curl("http://web/forbidden");
    const args = /why: meshctl (.*)/.exec(body)?.[1]?.split(" ") ?? [];
    expect(await mesh.withoutContext("b", ...args)).toMatchObject({
      code: 0,
      stdout: expect.stringContaining("default/forbidden"),
    });
    const onClient = await mesh.withoutContext("a", ...args);
    expect(onClient.stderr).toContain(`run \`meshctl ${args.join(" ")}\` as root on b`);
    expect((await mesh.withoutContext("a", "status")).stdout).toMatch(/^host +a$/m);
    expect((await mesh.withoutContext("a", "host", "members")).stdout).toMatch(/^b +\S+ +alive/m);
  });

  test("explains a denied connection by the id in the log", async () => {
    const job = { host: raw.vip4, port: 9000, send: "x", ends: true };
    const { text, how } = await client.run((kit, o) => kit.converse(o), job);
    expect([text, how === "end" || how === "reset"]).toEqual(["", true]);
    const { decision_id: id = "" } = await eventually(
      "the closed connection's denial is logged",
      () => mesh.refusalsOf("b").find((one) => one.path === undefined),
    );
    const { explanation } = JSON.parse(await mesh.meshctl("explain", id, "-o", "json"));
    expect(explanation).toMatchObject({
      verdict: "denied",
      reason: "AuthorizationPolicy default/forbidden denies it: spec.rules[1] matches",
      query: { to: { workload: "default/backend", port: BACKEND.echo } },
    });
  });

  test("predicts an allowed request on the server and a denied one on the agent", async () => {
    const call = ["--from", "client", "--to", "web", "--port", "80", "-o", "json"];
    const fine = JSON.parse(await mesh.meshctl("explain", ...call, "--path", "/fine"));
    expect(fine.results[0].explanation.verdict).toBe("allowed");
    const identity = fine.results[0].explanation.query.from.identity;
    const there = await mesh.explainThere("b", ...call.with(1, identity), "--path", "/forbidden");
    expect(there.code).toBe(1);
    expect(JSON.parse(there.stdout).results[0].explanation).toMatchObject({
      verdict: "denied",
      reason: "AuthorizationPolicy default/forbidden denies it: spec.rules[0] matches",
    });
    await mesh.meshctl("delete", "authorizationpolicy", "forbidden", "--wait", "--now", "--yes");
  });
});

describe.skipIf(!can)("HBONE with a peer that has no agent", () => {
  const BACKEND_ID = expect.stringMatching(/^spiffe:\/\/[^/]+\/ns\/default\/sa\/backend$/);
  const on = (port: number): string => `${ADDRESS.b}:${port}`;

  test("is served without SNI under the host's workload identity, with data and half-close in both directions", async () => {
    const echoed = await mesh.hbone({
      authority: on(BACKEND.echo),
      send: "0123456789",
      times: 300_000,
    });
    const fine = { peer: BACKEND_ID, status: 200, error: "" };
    expect(echoed).toMatchObject({ ...fine, bytes: 3_000_000 });
    const counted = await mesh.hbone({ authority: on(BACKEND.counter), send: "x", times: 1_000 });
    expect(counted).toMatchObject({ ...fine, tail: "1000\n" });
    const opened = "istio_tcp_connections_opened_total";
    const labels = ["/sa/client", "mutual_tls"];
    await eventually("two connections from the client are counted", async () => {
      return (await mesh.metric("b", opened, 'reporter="destination"', ...labels)) >= 2;
    });
  });

  test("is parsed as HTTP on an HTTP port, with the usual identity, rate limits and access log", async () => {
    const authority = on(BACKEND.http);
    const web = await mesh.hbone({ authority, send: forging("/by-hbone") });
    expect(web).toMatchObject({ peer: BACKEND_ID, status: 200, error: "" });
    expect(web.tail).toContain(ADDRESS.c);
    expect(web.tail).toMatch(/URI=spiffe:\/\/[^"]*\/sa\/client"/);
    expect(web.tail).not.toContain("sa/admin");
    const { downstream_peer_identity: caller } = await mesh.accessOf("b", "/by-hbone");
    expect(caller).toEndWith("/sa/client");
    await mesh.apply(FIVE);
    const send = "GET /five HTTP/1.1\r\nhost: web\r\n\r\n";
    const { tail } = await mesh.hbone({ authority, send, times: 20 });
    expect(tail.match(/HTTP\/1\.1 200/g)).toHaveLength(5);
    expect(tail.match(/HTTP\/1\.1 429/g)).toHaveLength(15);
    await mesh.meshctl("delete", "ratelimit", "five", "--wait", "--now", "--yes");
  });

  test("can carry concurrent HTTP/2 requests with bodies to an HTTP port", async () => {
    const authority = on(BACKEND.http);
    const job = { authority, send: "0123456789", times: 30_000, path: "/echo" };
    const { error, tail } = await mesh.hbone(job);
    expect([error, tail]).toEqual(["", Array(20).fill("200 true").join(", ")]);
  });

  test("may name the workload's port as SNI", async () => {
    const servername = `${BACKEND.echo}.raw.backend.default.ironmesh`;
    const job = { authority: on(BACKEND.counter), servername, send: "hello" };
    expect(await mesh.hbone(job)).toMatchObject({ peer: BACKEND_ID, status: 200, tail: "5\n" });
  });

  test("is rejected with distinct statuses for an undeclared port, a host name and a policy denial", async () => {
    const statusOf = async (authority: string) =>
      (await mesh.hbone({ authority, send: "x" })).status;
    expect(await statusOf(on(22))).toBe(404);
    expect(await statusOf(`127.0.0.1:${BACKEND.echo}`)).toBe(404);
    expect(await statusOf(`raw.default.mesh:${BACKEND.echo}`)).toBe(400);
    const refused = "ironmesh_connections_refused_total";
    await counted(2, () => mesh.metric("b", refused, 'reason="not_declared"'));
    await mesh.apply(FORBIDDEN);
    expect(await statusOf(on(BACKEND.echo))).toBe(401);
    expect(await statusOf(on(BACKEND.counter))).toBe(200);
    await mesh.meshctl("delete", "authorizationpolicy", "forbidden", "--wait", "--now", "--yes");
  });

  test("is used towards an endpoint with Istio's tunnel label, whose identity is verified", async () => {
    await mesh.apply(`${offering("marked", "backend")}${offering("impostor", "another")}`);
    const { body } = await mesh.curl("http://marked.test/who");
    expect(body).not.toBe("");
    const { vip4: host } = await mesh.vipOf("marked.test");
    const job = { host, port: 9000, send: "through a tunnel", until: "through a tunnel" };
    expect((await client.run((kit, o) => kit.converse(o), job)).text).toBe("through a tunnel");
    const labels = ['destination_service="marked.test"', '"mutual_tls"', 'reporter="source"'];
    expect(await counted(1, () => mesh.metric("a", "istio_requests_total", ...labels))).toBe(1);
    expect((await mesh.curl("http://impostor.test/impostor")).code).toBe("503");
    const failures = "ironmesh_upstream_connect_failures_total";
    await counted(1, () => mesh.metric("a", failures, 'code="wrong_identity"'));
    await mesh.meshctl("delete", "serviceentry", "marked", "--wait", "--now", "--yes");
    await mesh.meshctl("delete", "serviceentry", "impostor", "--wait", "--now", "--yes");
  });
});

const FORBIDDEN = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: forbidden }
spec:
  selector: { matchLabels: { app: backend } }
  action: DENY
  rules:
    - to: [{ operation: { ports: ["${BACKEND.http}"], paths: ["/forbidden"] } }]
    - from: [{ source: { namespaces: [default] } }]
      to: [{ operation: { ports: ["${BACKEND.echo}"] } }]
`;

const IN_PLAINTEXT = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web, trafficPolicy: { tls: { mode: DISABLE } } }
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: own }
spec:
  hosts: [own.test]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }, { number: 81, name: any }]
  endpoints: [{ address: ${ADDRESS.b}, ports: { http: ${BACKEND.http}, any: ${BACKEND.http} } }]
`;

const FIVE = `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: five }
spec:
  selector: { matchLabels: { app: backend } }
  limits: [{ name: five, to: [{ operation: { paths: ["/five"] } }], requests: 5, per: 1h }]
`;

const strictness = (mode: string): string => `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: istio-system }
spec: { mtls: { mode: ${mode} } }
`;

/** Declares the backend as an HBONE endpoint without an Ironmesh agent. */
const offering = (name: string, account: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.test]
  location: MESH_INTERNAL
  resolution: STATIC
  ports:
    - { number: 80, name: http, protocol: HTTP, targetPort: ${BACKEND.http} }
    - { number: 9000, name: tcp, protocol: TCP, targetPort: ${BACKEND.echo} }
  workloadSelector: { labels: { app: ${name} } }
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: { name: ${name} }
spec:
  address: ${ADDRESS.b}
  serviceAccount: ${account}
  labels: { app: ${name}, networking.istio.io/tunnel: http }
---`;
