// Tests each kind of probe against a real server or program.
import { afterAll, expect, test } from "bun:test";
import { createServer as createHttp } from "node:http";
import { createServer as createHttp2, type ServerHttp2Stream } from "node:http2";
import { type AddressInfo, createServer, type Server } from "node:net";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { runProbe } from "./run-probe.ts";

const servers: { close(): unknown }[] = [];
afterAll(() => {
  for (const server of servers) server.close();
});
async function listen(server: Pick<Server, "listen" | "address" | "close">): Promise<number> {
  servers.push(server);
  await new Promise<void>((resolve) => void server.listen(0, "127.0.0.1", () => resolve()));
  return (server.address() as AddressInfo).port;
}
const HOST = { address: "127.0.0.2", mayExec: true };
const check = (probe: ReadinessProbe, timeoutMs = 2_000, host = HOST) =>
  runProbe(probe, timeoutMs, host);
const closedPort = async (): Promise<number> => {
  const server = createServer();
  const port = await listen(server);
  await new Promise((resolve) => server.close(resolve));
  return port;
};

test("httpGet: a status from 200 to 399 is ready, and the request has the configured headers", async () => {
  const seen: string[] = [];
  const port = await listen(
    createHttp((request, response) => {
      const { url = "", headers } = request;
      seen.push(`${request.method} ${url} ${headers.host} ${headers["x-probe"]}`);
      response.writeHead(Number(url.slice(1)) || 200).end();
    }),
  );
  const get = (more: object) => check({ httpGet: { port, ...more } });
  expect(await get({})).toBeUndefined();
  expect(await get({ path: "/302" })).toBeUndefined();
  expect(await get({ path: "/404" })).toBe("status 404");
  expect(await get({ path: "/500" })).toBe("status 500");
  const httpHeaders = [
    { name: "Host", value: "app.example" },
    { name: "X-Probe", value: "1" },
  ];
  await get({ httpHeaders });
  expect(seen.at(-1)).toBe("GET / app.example 1");
  expect(await get({ scheme: "HTTPS" })).toBeString();
});

test("tcpSocket: a connection means ready, with a fallback from loopback to the host's address", async () => {
  const port = await listen(createServer());
  expect(await check({ tcpSocket: { port } })).toBeUndefined();
  expect(await check({ tcpSocket: { port, host: "127.0.0.3" } })).toContain("REFUSED");
  const other = createServer();
  servers.push(other);
  await new Promise<void>((resolve) => void other.listen(0, "127.0.0.2", () => resolve()));
  const { port: elsewhere } = other.address() as AddressInfo;
  expect(await check({ tcpSocket: { port: elsewhere } })).toBeUndefined();
  expect(await check({ tcpSocket: { port: await closedPort() } })).toContain("REFUSED");
});

test("grpc: only SERVING for the requested service is ready", async () => {
  const server = createHttp2();
  server.on("stream", (stream: ServerHttp2Stream, headers) => {
    let body = Buffer.alloc(0);
    stream.on("data", (bytes: Buffer) => {
      body = Buffer.concat([body, bytes]);
    });
    stream.on("end", () => {
      const service = body.subarray(7).toString();
      const status = headers[":path"] === "/grpc.health.v1.Health/Check" && service !== "b" ? 1 : 2;
      stream.respond({ ":status": 200, "content-type": "application/grpc" });
      stream.end(Buffer.from([0, 0, 0, 0, 2, 8, status]));
    });
  });
  const port = await listen(server);
  expect(await check({ grpc: { port } })).toBeUndefined();
  expect(await check({ grpc: { port, service: "a" } })).toBeUndefined();
  expect(await check({ grpc: { port, service: "b" } })).toBe("does not report SERVING");
});

test.skipIf(isSkipped("exec probes", needsProgram("setpriv")))(
  "exec: exit code 0 is ready; without privileges, and only where the host allows it",
  async () => {
    const run = (...command: string[]) => check({ exec: { command } });
    expect(await run("true")).toBeUndefined();
    expect(await run("sh", "-c", "exit 3")).toBe("exit code 3");
    expect(await run("ironmesh-no-such-program")).toStartWith("exit code");
    expect(await run("grep", "-q", "NoNewPrivs:.1", "/proc/self/status")).toBeUndefined();
    expect(
      await run("grep", "-q", "CapAmb:.0000000000000000", "/proc/self/status"),
    ).toBeUndefined();
    expect(await check({ exec: { command: ["sleep", "60"] } }, 100)).toBe(
      "no response within 100 ms",
    );
    const refused = await check({ exec: { command: ["true"] } }, 1_000, {
      ...HOST,
      mayExec: false,
    });
    expect(refused).toContain("--exec-probes");
  },
);

test("an app that does not respond in time is not ready", async () => {
  const port = await listen(createServer(() => {}));
  expect(await check({ httpGet: { port } }, 100)).toBe("no response within 100 ms");
});

test("a timeout beyond setTimeout's range does not end a probe at once", async () => {
  const port = await listen(createHttp((_, response) => void setTimeout(() => response.end(), 20)));
  expect(await check({ httpGet: { port } }, 2 ** 31)).toBeUndefined();
});
