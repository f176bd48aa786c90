// Tests HTTP/1.1 through two real agents, their redirects and mTLS, with the client and app
// behaviour that RFC 9112 allows. Also has the fast tier's UDP tests. test/deno/mesh-traffic.test.ts
// selects tests here by the first words of their names.

import { beforeAll, describe, expect, test } from "bun:test";
import { counted } from "#test/e2e/support/counted.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { DATAGRAMS, UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { ADDRESS, canRun } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("HTTP end to end");

let mesh: Mesh;
let client: Remote;
let vip: { vip4: string; vip6: string };

beforeAll(async () => {
  if (!can) return;
  const startedMs = performance.now();
  mesh = await sharedMesh();
  client = await mesh.remote("a", UID.client);
  vip = await mesh.vipOf("web.default.mesh");
  console.log(`mesh up after ${Math.round(performance.now() - startedMs)} ms`);
});

describe.skipIf(!can)("requests and responses", () => {
  test("a service is reached by name over IPv4 and IPv6, and the app sees the client's identity", async () => {
    for (const family of ["-4", "-6"]) {
      const { body, code } = await mesh.curl(family, "http://web/hello");
      expect(code).toBe("200");
      const seen = JSON.parse(body);
      expect(seen.url).toBe("/hello");
      expect(seen["x-forwarded-client-cert"]).toMatch(
        /By=spiffe:.*\/sa\/backend;URI=spiffe:.*\/sa\/client$/,
      );
    }
  });

  test("pipelined requests are answered in order, with a declared and with a detected protocol", async () => {
    const paths = Array.from({ length: 40 }, (_, i) =>
      i % 3 === 0 ? `/slow/${20 - (i % 20)}` : `/p${i}`,
    );
    const send = paths.map((path) => `GET ${path} HTTP/1.1\r\nhost: web\r\n\r\n`).join("");
    const last = `GET /last HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n`;
    for (const port of [80, 81]) {
      const job = { host: vip.vip4, port, send: send + last, withinMs: 10_000 };
      const { text, how } = await client.run((kit, o) => kit.converse(o), job);
      expect(how).toBe("end");
      expect(text.match(/HTTP\/1\.1 200/g)).toHaveLength(41);
      const order = [...text.matchAll(/slow\n|"url":"([^"]+)"/g)].map(([all, url]) => url ?? all);
      expect(order).toEqual([
        ...paths.map((path) => (path.startsWith("/slow") ? "slow\n" : path)),
        "/last",
      ]);
    }
  });

  test("chunked bodies pass both ways, and 100-continue is forwarded", async () => {
    const chunked = ["-H", "transfer-encoding: chunked", "-H", "expect: 100-continue"];
    const up = await mesh.curl(
      ...chunked,
      "-v",
      "--data-binary",
      "x".repeat(100_000),
      "http://web/count",
    );
    expect(up.body).toBe("100000\n");
    const down = await mesh.curl("http://web/chunked/300000");
    expect(down.body).toHaveLength(300_000);
    const continued = await client.run((kit, o) => kit.converse(o), {
      host: vip.vip4,
      port: 80,
      send: "POST /count HTTP/1.1\r\nhost: web\r\ncontent-length: 5\r\nexpect: 100-continue\r\n\r\n",
      until: "100 Continue\r\n\r\n",
    });
    expect(continued.how).toBe("enough");
    expect(continued.text).toStartWith("HTTP/1.1 100 Continue\r\n");
  });
});

describe.skipIf(!can)("bodies that are absent or early, and upgrades", () => {
  test("HEAD, 204 and 304 responses have no body, and the next response follows directly", async () => {
    const send = [
      "HEAD /size/5000 HTTP/1.1\r\nhost: web\r\n\r\n",
      "GET /status/204 HTTP/1.1\r\nhost: web\r\n\r\n",
      "GET /status/304 HTTP/1.1\r\nhost: web\r\n\r\n",
      "GET /size/16 HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n",
    ].join("");
    const { text, how } = await client.run((kit, o) => kit.converse(o), {
      host: vip.vip4,
      port: 80,
      send,
    });
    expect(how).toBe("end");
    const [head, empty, unchanged, sized, ...more] = text.split(/(?=HTTP\/1\.1 )/);
    expect(more).toEqual([]);
    expect(head).toMatch(/^HTTP\/1\.1 200 .*content-length: 5000\r\n.*\r\n\r\n$/is);
    expect(empty).toMatch(/^HTTP\/1\.1 204 .*\r\n\r\n$/s);
    expect(unchanged).toMatch(/^HTTP\/1\.1 304 .*\r\n\r\n$/s);
    expect(sized).toEndWith("\r\n\r\n0123456789abcdef");
  });

  test("an Upgrade becomes a tunnel that carries bytes both ways until both sides close", async () => {
    const tunnel = await client.run((kit, host) => {
      return new Promise<string>((resolve) => {
        let text = "";
        const socket = kit.connect({ host, port: 80, allowHalfOpen: true });
        socket.write(
          "GET /chat HTTP/1.1\r\nhost: web\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n",
        );
        socket.on("data", (bytes) => {
          text += bytes.toString("latin1");
          if (text.endsWith("\r\n\r\n")) socket.write("\x00\x01GET / HTTP/9\r\n");
          else if (text.endsWith("HTTP/9\r\n")) socket.end("bye");
        });
        socket.on("end", () => resolve(text));
        socket.on("error", (error) => resolve(`${text}${error.message}`));
      });
    }, vip.vip4);
    expect(tunnel).toMatch(/^HTTP\/1\.1 101 Switching Protocols\r\n/);
    expect(tunnel).toEndWith("\r\n\r\n\x00\x01GET / HTTP/9\r\nbye");
  });

  test("a response during a large upload reaches the client complete", async () => {
    const early = await client.run((kit, host) => {
      return new Promise<string>((resolve) => {
        let text = "";
        const socket = kit.connect(80, host);
        socket.write("POST /early HTTP/1.1\r\nhost: web\r\ncontent-length: 50000000\r\n\r\n");
        const piece = Buffer.alloc(65_536, "u");
        const push = (): void => {
          while (!socket.destroyed && socket.write(piece));
        };
        socket.on("drain", push);
        push();
        socket.on("data", (bytes) => {
          text += bytes.toString("latin1");
          if (text.includes("too much\n")) {
            socket.destroy();
            resolve(text);
          }
        });
        socket.on("close", () => resolve(text));
        socket.on("error", () => {});
      });
    }, vip.vip4);
    expect(early).toStartWith("HTTP/1.1 413 ");
    expect(early).toContain("too much\n");
  });
});

describe.skipIf(!can)("ends of connections: half-close and rejection", () => {
  test("a client that half-closes after the request still gets the whole response", async () => {
    const send = "GET /slow/100 HTTP/1.1\r\nhost: web\r\n\r\n";
    const job = { host: vip.vip4, port: 80, send, ends: true };
    const { text, how } = await client.run((kit, o) => kit.converse(o), job);
    expect(how).toBe("end");
    expect(text).toEndWith("slow\n");
  });

  test("an ambiguous request gets 400 and a closed connection, and is not forwarded", async () => {
    const send =
      "POST /smuggled HTTP/1.1\r\nhost: web\r\ncontent-length: 4\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\nGET /more HTTP/1.1\r\nhost: web\r\n\r\n";
    const { text, how } = await client.run((kit, o) => kit.converse(o), {
      host: vip.vip4,
      port: 80,
      send,
    });
    expect(how).toBe("end");
    expect(text).toStartWith("HTTP/1.1 400 ");
    expect(text.match(/HTTP\/1\.1 /g)).toHaveLength(1);
    expect(mesh.log("agent-b")).not.toContain("smuggled");
  });
});

describe.skipIf(!can)("datagrams", () => {
  test("to a newly declared UDP port pass encrypted through both agents and are echoed", async () => {
    const app = await mesh.remote("b", UID.datagrams);
    await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.echo);
    await mesh.apply(LOGS);
    const { vip4, vip6 } = await mesh.vipOf("logs.default.mesh");
    for (const host of [vip4, vip6]) {
      const job = { host, port: 514, sizes: [1, 1_400, 20_000], withinMs: 10_000 };
      const replies = await client.run((kit, o) => kit.datagrams(o), job);
      expect(replies.map(Number).toSorted((a, b) => a - b)).toEqual([1, 1_400, 20_000]);
    }
    const labels = ['reporter="destination"', 'connection_security_policy="mutual_tls"'];
    const metric = "ironmesh_udp_received_datagrams_total";
    const received = () => mesh.metric("b", metric, ...labels, '/sa/client"');
    expect(await counted(6, received)).toBe(6);
  });

  test("to a service outside the mesh pass unencrypted, and replies come from the virtual IP", async () => {
    const app = await mesh.remote("c", UID.outside);
    await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.undeclared);
    await mesh.apply(OUTSIDE);
    const { vip4, vip6 } = await mesh.vipOf("statsd.example");
    for (const host of [vip4, vip6]) {
      const job = { host, port: 8125, sizes: [1, 1_400, 20_000], withinMs: 10_000 };
      const replies = await client.run((kit, o) => kit.datagrams(o), job);
      expect(replies.map(Number).toSorted((a, b) => a - b)).toEqual([1, 1_400, 20_000]);
    }
    const labels = ['reporter="source"', 'connection_security_policy="none"'];
    const metric = "ironmesh_udp_received_datagrams_total";
    const received = () => mesh.metric("a", metric, ...labels, '/sa/client"');
    expect(await counted(6, received)).toBe(6);
  });
});

const OUTSIDE = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: statsd }
spec:
  hosts: [statsd.example]
  resolution: STATIC
  ports: [{ number: 8125, targetPort: ${DATAGRAMS.undeclared}, name: udp-statsd, protocol: UDP }]
  endpoints: [{ address: ${ADDRESS.c} }]
`;

const LOGS = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: logs }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: logs
      ports: [{ port: 514, targetPort: ${DATAGRAMS.echo}, name: udp-syslog }]
`;
