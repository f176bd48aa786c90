// Tests each kind of probe against a real server or program.
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer as createHttp } from "node:http";
import { createServer as createHttp2, type ServerHttp2Stream } from "node:http2";
import { createServer as createHttps } from "node:https";
import { type AddressInfo, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock } from "#agent/os/sys/clock.ts";
import { TlsFiles } from "#agent/os/tls/tls-files.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { type ProbeHost, type ProbeOptions, probeAt, runProbe } from "./run-probe.ts";

const servers: { close(): unknown }[] = [];
afterAll(() => {
  for (const server of servers) server.close();
});
async function listen(server: Pick<Server, "listen" | "address" | "close">): Promise<number> {
  servers.push(server);
  await new Promise<void>((resolve) => void server.listen(0, "127.0.0.1", () => resolve()));
  return (server.address() as AddressInfo).port;
}
const HOST: ProbeHost = { address: "127.0.0.2", mayExec: true };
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

test("tcpSocket: the app accepts no connection, also at a host name", async () => {
  const ports: (number | undefined)[] = [];
  const server = createServer((socket) =>
    ports.push(socket.end("HTTP/1.1 200 OK\r\n\r\n").remotePort),
  );
  const port = await listen(server);
  expect(await check({ tcpSocket: { port } })).toBeUndefined();
  expect(await check({ tcpSocket: { port, host: "localhost" } })).toBeUndefined();
  await check({ httpGet: { port } }); // it is accepted after any earlier connection
  expect(ports).toHaveLength(1);
});

/** Redirects `/to?URL` with 301 and `/loop` to itself. Any other path is its status. */
const redirecting = (): Promise<number> =>
  listen(
    createHttp(({ url = "" }, response) => {
      const location = url === "/loop" ? url : url.split("/to?")[1];
      if (location === undefined) response.writeHead(Number(url.slice(1))).end();
      else response.writeHead(301, { location }).end();
    }),
  );

test("httpGet: a redirect on the same host is followed, and one to another host passes", async () => {
  const port = await redirecting();
  const get = (path: string, more = {}) => check({ httpGet: { port, path, ...more } });
  const named = { httpHeaders: [{ name: "Host", value: "app.example" }] };
  expect(await get("/to?/200")).toBeUndefined();
  expect(await get("/to?/503")).toBe("status 503 after a redirect");
  expect(await get(`/to?http://127.0.0.1:${port}/503`, named)).toBe("status 503 after a redirect");
  expect(await get("/to?http://app.example/503", named)).toBe("status 503 after a redirect");
  expect(await get(`/to?http://127.0.0.2:${port}/503`)).toBeUndefined();
  expect(await get(`/to?https://127.0.0.1:${port}/503`)).toBeUndefined();
  expect(await get("/loop")).toBe("stopped after 10 redirects");
});

test("httpGet: a Workload's probe follows a redirect only to that workload's ports", async () => {
  const [port, other] = [await redirecting(), await redirecting()];
  const probe = { httpGet: { port, path: `/to?http://127.0.0.1:${other}/503` } };
  const withPorts = (...owners: number[][]) =>
    ({
      ...HOST,
      workloads: owners.map((own) => ({ ports: own.map((appPort) => ({ appPort })) })),
    }) as unknown as ProbeHost;
  expect(await check(probe, 2_000, withPorts([other], [port]))).toBeUndefined();
  expect(await check(probe, 2_000, withPorts([other, port]))).toStartWith("status 503");
  expect(await probeAt(probe, "127.0.0.1", 2_000)).toStartWith("status 503");
});

test("httpGet: expectedStatuses decides by the first response", async () => {
  const port = await redirecting();
  const get = (path: string) => check({ httpGet: { port, path, expectedStatuses: [200, 429] } });
  expect(await Promise.all(["/200", "/429", "/204", "/to?/200"].map(get))).toEqual([
    undefined,
    undefined,
    "status 204",
    "status 301",
  ]);
});

test.each([
  ["HTTP/1.1 200 OK\r\n\n", undefined],
  ["HTTP/1.0 200\nContent-Length: 99\n\nshort", undefined],
  ["HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 No\r\n\n", "status 503"],
  ["HTTP/1.1 200 OK\r\n", "closed without a complete response"],
  ["HTTP/1.1 2000 OK\r\n\r\n", "the response is not valid HTTP"],
  ["SSH-2.0-OpenSSH\r\n", "the response is not valid HTTP"],
])("httpGet: the response %j gives the reason %p", async (response, reason) => {
  const port = await listen(createServer((socket) => socket.resume().end(response)));
  expect(await check({ httpGet: { port } })).toBe(reason);
});

test("httpGet: endless headers fail the probe", async () => {
  const text = `HTTP/1.1 200 OK\r\n${"a: b\r\n".repeat(20_000)}`;
  const port = await listen(createServer((socket) => socket.on("error", () => {}).write(text)));
  expect(await check({ httpGet: { port } })).toBe("the headers are too long");
});

test("httpGet: the request follows a PROXY header, and has the kubelet's default headers", async () => {
  let text = "";
  const port = await listen(
    createServer((socket) =>
      socket.on("data", (bytes) => {
        text += bytes;
        if (text.endsWith("\r\n\r\n")) socket.end("HTTP/1.1 200 OK\r\n\r\n");
      }),
    ),
  );
  const httpHeaders = [
    { name: "user-agent" },
    { name: "A", value: "1" },
    { name: "A", value: "2" },
  ];
  await check({ httpGet: { port, httpHeaders } }, 2_000, { ...HOST, proxyHeaders: { [port]: 1 } });
  expect(text.split("\r\n")).toEqual([
    expect.stringMatching(new RegExp(`^PROXY TCP4 127.0.0.1 127.0.0.1 \\d+ ${port}$`)),
    "GET / HTTP/1.1",
    `Host: 127.0.0.1:${port}`,
    ...["Accept: */*", "Connection: close", "A: 1", "A: 2", "", ""],
  ]);
});

test("a probe uses the traffic's TLS, and verifies it unless it has a scheme or lacks the files", async () => {
  const { certificatePem: cert, keyPem: key } = await testServerPem(["db.example"]);
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-probe-`);
  servers.push({ close: () => rmSync(directory, { recursive: true }) });
  const caFile = `${directory}/ca.pem`;
  writeFileSync(caFile, cert);
  const port = await listen(createHttps({ cert, key }, (_, response) => response.end()));
  const files = new TlsFiles(systemClock(), SILENT_LOG);
  const run = (probe: ReadinessProbe, more: Partial<NonNullable<ProbeOptions["tls"]>> = {}) =>
    probeAt(probe, "127.0.0.1", 5_000, {
      files,
      tls: { serverName: "db.example", caFile, ...more },
    });
  const wrong = { serverName: "other.example" };
  for (const probe of [{ httpGet: { port } }, { tcpSocket: { port } }]) {
    expect(await run(probe)).toBeUndefined();
    expect(await run(probe, wrong)).toBe("certificate rejected: wrong_name");
    expect(await run(probe, { caFile: undefined })).toBe("certificate rejected: untrusted_issuer");
    expect(await run(probe, { ...wrong, caFile: `${caFile}.absent` })).toBeUndefined();
  }
  expect(await run({ httpGet: { port, scheme: "HTTPS" } }, wrong)).toBeUndefined();
  expect(await run({ httpGet: { port, scheme: "HTTP" } })).toBeString();
});
