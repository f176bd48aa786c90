// Tests when a batch counts as delivered. The full tier has the real rsyslog and OpenTelemetry
// Collector: test/e2e/observability/audit.test.ts.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { type AddressInfo, connect, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { createServer as createTlsServer, type TLSSocket } from "node:tls";
import type { AuditSinkSpec } from "#agent/api/telemetry/audit-sinks.ts";
import { Throttle } from "#agent/io/throttle.ts";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { senderOf } from "./sinks.ts";

const deps = {
  credentials: () => undefined,
  signal: new AbortController().signal,
  throttle: new Throttle(0),
};
const send = (sink: Omit<AuditSinkSpec, "name">, logDir = "") =>
  senderOf(
    { name: "a", ...sink },
    { logDir, source: "server" },
    deps,
  )(["one", "two"]).catch(() => "failed");

async function portOf(server: Server): Promise<number> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return (server.address() as AddressInfo).port;
}

interface SyslogCase {
  readonly serve?: (socket: TLSSocket) => void;
  readonly name?: string;
  readonly isUntrusted?: boolean;
  /** The server freezes after the messages, and is killed once close_notify has arrived. */
  readonly isKilled?: boolean;
}

async function sendSyslog({ serve, name = "127.0.0.1", isUntrusted, isKilled }: SyslogCase) {
  const { certificatePem: cert, keyPem: key } = await testServerPem([name]);
  let text = "";
  const server = createTlsServer({ cert, key }, (socket) => {
    socket
      .on("error", () => undefined)
      .on("data", (bytes) => {
        text += bytes;
        serve?.(socket);
      });
  });
  const port = await portOf(server);
  const relay = createServer({ allowHalfOpen: true }, (client) => {
    const upstream = connect(port, "127.0.0.1").on("error", () => undefined);
    upstream
      .pipe(client)
      .on("error", () => undefined)
      .on("close", () => upstream.destroy());
    client.on("data", (bytes) => (text === "" ? upstream.write(bytes) : client.resetAndDestroy()));
  });
  const address = `tls://127.0.0.1:${isKilled ? await portOf(relay) : port}`;
  const result = await send({ syslog: { address, tls: isUntrusted ? {} : { caBundle: cert } } });
  for (const one of [server, relay]) if (one.listening) one.close();
  return { result, text };
}

test("a syslog batch is delivered only if a trusted server closes in order after it", async () => {
  const cases: SyslogCase[] = [
    {},
    { serve: (socket) => socket.end() },
    { isKilled: true },
    { name: "other.test" },
    { isUntrusted: true },
  ];
  const [good, ...bad] = await Promise.all(cases.map(sendSyslog));
  expect(good?.result).toBe(0);
  expect(good?.text).toMatch(/^\d+ <134>1 \S+ \S+ ironmesh \d+ audit - one\d+ <134>.* two$/);
  expect(bad.map(({ result }) => result)).toEqual(["failed", "failed", "failed", "failed"]);
  expect(bad.slice(2).map(({ text }) => text)).toEqual(["", ""]);
});

test("an OTLP batch fails with a wrong key, and a partial success reports its rejections", async () => {
  const server = createHttpServer((request, response) => {
    response.statusCode = request.headers["api-key"] === "right" ? 200 : 401;
    request.resume().on("end", () => response.end(Buffer.of(0x0a, 2, 0x08, 1)));
  });
  const url = `http://127.0.0.1:${await portOf(server)}/v1/logs`;
  const withKey = (value: string) => send({ otlp: { url, headers: [{ name: "Api-Key", value }] } });
  expect([await withKey("wrong"), await withKey("right")]).toEqual(["failed", 1]);
  server.close();
});

test("a file sink writes the file of its name", async () => {
  const directory = mkdtempSync(`${tmpdir()}/ironmesh-audit-file-`);
  await send({ file: {} }, directory);
  expect(readFileSync(`${directory}/audit-a.jsonl`, "utf8")).toBe("one\ntwo\n");
  rmSync(directory, { recursive: true });
});
