// Tests upstream failures and limits. Each failure has its status and its response flag in the
// access log. Limits apply across all four threads of an agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { counted } from "#test/e2e/support/counted.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { OUTSIDE, UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const CONNECTIONS_MAX = 60;
const can = await canRun("failures and limits");
let mesh: Mesh;
let client: Remote;

beforeAll(async () => {
  if (!can) return;
  const http = [
    "--http-headers-max",
    "120",
    "--http-header-timeout",
    "2s",
    "--http-body-timeout",
    "2s",
  ];
  mesh = await Mesh.up({ agentArgsOnA: ["--connections-max", `${CONNECTIONS_MAX}`, ...http] });
  client = await mesh.remote("a", UID.client);
  const outside = await mesh.remote("c", UID.outside);
  await outside.run(
    async (kit, fine, failing) => {
      for (const [port, status] of [
        [fine, 200],
        [failing, 500],
      ] as const) {
        const server = kit.createHttpServer((_request, response) => {
          response.writeHead(status);
          response.end(`${status}\n`);
        });
        await new Promise<void>((resolve) => server.listen(port, "::", resolve));
      }
    },
    OUTSIDE.fine,
    OUTSIDE.failing,
  );
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("upstream failures", () => {
  for (const [what, url, code, flags] of [
    ["no route", "http://narrow.test/elsewhere", "404", "NR"],
    ["no endpoint", "http://empty.test/no-endpoint", "503", "UH"],
    ["a failed connect", "http://half.test/refused", "503", "UF"],
    ["a route's timeout", "http://slow.test/slow/5000", "504", "UT"],
  ] as const) {
    test(`${what} gives ${code}, with ${flags} in the access log`, async () => {
      const response = await mesh.curl(url);
      expect(response.code).toBe(code);
      const record = await mesh.accessOf("a", new URL(url).pathname);
      expect([record.response_code, record.response_flags]).toEqual([Number(code), flags]);
      if (flags === "UT") expect(response.seconds).toBeWithin(0.25, 2);
    });
  }

  test("an app that is down gives 503, logged as UF by the app's own agent", async () => {
    expect((await mesh.curl("http://half.test/app-is-down")).code).toBe("503");
    expect((await mesh.accessOf("b", "/app-is-down")).response_flags).toBe("UF");
  });

  test("a service without any reachable endpoint fails connect(), as without a mesh", async () => {
    for (const url of ["http://once.test/", "http://web:82/"])
      await expect(mesh.curl(url)).rejects.toThrow(/refused|Couldn't connect|Failed to connect/);
  });

  test("a failed connect is retried on another endpoint", async () => {
    for (let i = 0; i < 10; i++) expect((await mesh.curl("http://retried.test/")).code).toBe("200");
  });

  test("an endpoint that keeps failing is ejected from the load balancer", async () => {
    // Uses one connection per request, so the failures are spread over four threads.
    const codes: string[] = [];
    for (let i = 0; i < 30; i++) codes.push((await mesh.curl("http://shaky.test/")).code);
    const failures = codes.filter((code) => code === "500").length;
    console.log(`outlier ejection: ${failures} of 30 requests met the failing endpoint`);
    expect(failures).toBeWithin(3, 8);
    expect(codes.slice(-15)).toEqual(Array(15).fill("200"));
    const ejections = () => mesh.metric("a", "ironmesh_endpoint_ejections_total");
    expect(await counted(1, ejections)).toBe(1);
  });
});

describe.skipIf(!can)("a rolling restart", () => {
  const PORTS = [8401, 8402];
  const instance = (port: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: rolling-${port} }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.versionOne + port - 8401} }
  services:
    - name: rolling
      ports:
        - { name: http, port: 80, targetPort: ${port}, protocol: HTTP }
        - { name: tcp, port: 90, targetPort: ${port + 100}, protocol: TCP }
`;

  test("loses no POST and no TCP connection, and runs none twice", async () => {
    await mesh.apply(PORTS.map(instance).join("---"));
    const { vip4 } = await mesh.vipOf("rolling.default.mesh");
    const apps = await mesh.remote("b", UID.versionOne);
    /** Starts the instance on `up`, then stops the other one. Returns the requests run so far. */
    const roll = (up: number): Promise<number> =>
      apps.run(async (kit, port) => {
        const state = globalThis as { runs?: number; stop?: () => Promise<unknown> };
        const servers = [port, port + 100].map((one) => {
          const server = kit.createHttpServer((request, response) => {
            state.runs = (state.runs ?? 0) + 1;
            request.resume().on("end", () => response.end("done"));
          });
          return server.listen(one, "::");
        });
        await Promise.all(servers.map((one) => new Promise((done) => one.once("listening", done))));
        await state.stop?.();
        state.stop = () =>
          Promise.all(servers.map((one) => new Promise((done) => one.close(done))));
        return state.runs ?? 0;
      }, up);
    const send = (): Promise<string[]> =>
      client.run((kit, host) => {
        const all = Array.from({ length: 12 }, async (_, i) => {
          const body = "x".repeat(i % 3 === 0 ? 400_000 : 10);
          const send = `POST / HTTP/1.1\r\nhost: rolling\r\ncontent-length: ${body.length}\r\n\r\n${body}`;
          const options = { host, port: i < 6 ? 80 : 90, send, until: "done", withinMs: 20_000 };
          const { text, how } = await kit.converse(options);
          return text.slice(9, 12) || how;
        });
        return Promise.all(all);
      }, vip4);
    for (const [round, port] of [8401, 8402, 8401].entries()) {
      expect(await roll(port)).toBe(12 * round);
      expect(await send()).toEqual(Array(12).fill("200"));
    }
    expect(await roll(8402)).toBe(36);
    const failovers = () => mesh.metric("a", "ironmesh_upstream_connect_failures", "unprocessed");
    await eventually("a connection failed over", async () => (await failovers()) > 0);
  });
});

describe.skipIf(!can)("limits apply across four threads", () => {
  test("maxConnections 2 and http1MaxPendingRequests 3 serve 5 of 20 concurrent requests, and the rest get 503 UO", async () => {
    const { vip4 } = await mesh.vipOf("limited.default.mesh");
    const texts = await client.run(async (kit, host) => {
      const send = "GET /slow/400 HTTP/1.1\r\nhost: limited\r\nconnection: close\r\n\r\n";
      const all = Array.from({ length: 20 }, () => kit.converse({ host, port: 80, send }));
      return (await Promise.all(all)).map(({ text }) => text.slice(9, 12));
    }, vip4);
    console.log(`pool limits: ${texts.join(" ")}`);
    expect(texts.filter((code) => code === "200")).toHaveLength(5);
    expect(texts.filter((code) => code === "503")).toHaveLength(15);
    expect((await mesh.accessOf("a", "/slow/400")).response_flags).toBe("UO");
    const after = await mesh.curl("http://limited/again");
    expect(after.code).toBe("200"); // every permit was released
  });

  test("a RateLimit of 6 per user serves 6 of each user's 24 requests, and the rest get 429 RL", async () => {
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    const codesOf = (user: string, path = "/rationed/a"): Promise<string[]> =>
      client.run(
        async (kit, host, name, target) => {
          const send = `GET ${target} HTTP/1.1\r\nhost: web\r\nx-user: ${name}\r\nconnection: close\r\n\r\n`;
          const all = Array.from({ length: 24 }, () => kit.converse({ host, port: 80, send }));
          return (await Promise.all(all)).map(({ text }) => text.slice(9, 12));
        },
        vip4,
        user,
        path,
      );
    for (const user of ["ann", "bob"]) {
      const codes = await codesOf(user);
      expect(codes.filter((code) => code === "200")).toHaveLength(6);
      expect(codes.filter((code) => code === "429")).toHaveLength(18);
    }
    await codesOf("ann", "/rationed/in-vain");
    const refused = await mesh.accessOf("b", "/rationed/in-vain");
    expect([refused.response_code, refused.response_flags]).toEqual([429, "RL"]);
    const limited = () => mesh.metric("b", "ironmesh_rate_limited_total");
    expect(await counted(18 + 18 + 24, limited)).toBe(18 + 18 + 24);
  });

  test("--http-headers-max, --http-header-timeout and --http-body-timeout apply to the agent's clients", async () => {
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    const fields = (count: number): string =>
      Array.from({ length: count }, (_, i) => `x-${i}: 1\r\n`).join("");
    const last = (line: string, more: string): string =>
      `${line} HTTP/1.1\r\nhost: web\r\nconnection: close\r\n${more}`;
    const requests = [
      last("GET /status/200", `${fields(97)}\r\n`),
      last("GET /status/200", `${fields(119)}\r\n`),
      last("GET /slow-head", "x: "),
      last("POST /count", "content-length: 100\r\n\r\nonly this"),
    ];
    const results = await client.run(
      (kit, host, texts) =>
        Promise.all(texts.map((send) => kit.converse({ host, port: 80, send, withinMs: 8_000 }))),
      vip4,
      requests,
    );
    expect(results.map(({ text }) => text.slice(9, 12))).toEqual(["200", "431", "408", "408"]);
    for (const { ms } of results.slice(2)) expect(ms).toBeWithin(1_900, 4_000);
  });

  test(`--connections-max ${CONNECTIONS_MAX} rejects further connections until some close`, async () => {
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    const left = await eventually("all connections are closed", async () => {
      const status = await mesh.status("a");
      return status?.openConnections === 0 && "none";
    });
    expect(left).toBe("none");
    const counts = await client.run(async (kit, host) => {
      const open = await Promise.all(
        Array.from({ length: 100 }, (_, i) => {
          const socket = kit.connect(80, host);
          kit.sockets.set(`held${i}`, socket);
          socket.write("GET /held HTTP/1.1\r\nhost: web\r\n\r\n");
          return new Promise<boolean>((resolve) => {
            socket.once("data", () => resolve(true));
            socket.once("error", () => resolve(false));
            socket.once("close", () => resolve(false));
          });
        }),
      );
      return open.filter(Boolean).length;
    }, vip4);
    console.log(`connections-max ${CONNECTIONS_MAX}: ${counts} of 100 were served`);
    expect(counts).toBe(CONNECTIONS_MAX);
    await client.run((kit) => {
      for (const socket of kit.sockets.values()) socket.destroy();
    });
    await eventually(
      "all connections are closed",
      async () => (await mesh.status("a"))?.openConnections === 0,
    );
    expect((await mesh.curl("http://web/after")).code).toBe("200");
  });
});
