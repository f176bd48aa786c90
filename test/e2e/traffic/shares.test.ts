// Tests fair sharing of the connection limit. A client of any kind that opens more silent
// connections than the agent allows cannot lock out other clients. Their existing connections
// survive, even idle ones.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { MESH_ALPN_STREAMS } from "#agent/api/session/mesh-wire.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import { openFrame } from "#test/support/network/mux-frames.ts";

const LIMIT = 300;
const SILENT = 400;
const REQUESTS = 30;
const RAW = `${BACKEND.echo}.raw.backend.default.ironmesh`;
const can = await canRun("shares of callers");
let mesh: Mesh;
/**
 * Three processes: the client workload on a, a process without a workload on a, and a process on c,
 * which has no agent.
 */
let client: Remote;
let unmanaged: Remote;
let outside: Remote;
let web = "";
let raw = "";

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ agentArgs: ["--connections-max", `${LIMIT}`] });
  client = await mesh.remote("a", UID.client);
  unmanaged = await mesh.remote("a", UID.unmanaged);
  outside = await mesh.remote("c", UID.outside);
  web = (await mesh.vipOf("web.default.mesh")).vip4;
  raw = (await mesh.vipOf("raw.default.mesh")).vip4;
});
afterAll(() => mesh?.down());

/**
 * Opens silent connections and holds them until release(). Resolves when each is connected or
 * rejected.
 */
const hold = (by: Remote, host: string, port: number): Promise<void> =>
  by.run(
    async (kit, to, at, count) => {
      const all = Array.from({ length: count }, (_, i) => {
        const socket = kit.connect(at, to);
        kit.sockets.set(`silent${i}`, socket);
        socket.on("error", () => {});
        return new Promise<void>((resolve) => {
          socket.once("connect", () => resolve());
          socket.once("close", () => resolve());
        });
      });
      await Promise.all(all);
    },
    host,
    port,
    SILENT,
  );

/** Like `hold`, but over mTLS to the mesh port, as a hostile root on a mesh host could. */
const holdMesh = (by: Remote, frames: Uint8Array): Promise<number> =>
  by.run(
    async (kit, options, bytes, count) => {
      let proven = 0;
      for (let from = 0; from < count; from += 20) {
        const some = Array.from({ length: 20 }, (_, i) => {
          const socket = kit.connectTls(options);
          kit.sockets.set(`silent${from + i}`, socket);
          socket.on("error", () => {});
          return new Promise<void>((resolve) => {
            socket.once("secureConnect", () => {
              socket.write(Uint8Array.from(bytes));
              proven++;
              resolve();
            });
            socket.once("close", () => resolve());
          });
        });
        await Promise.all(some);
      }
      return proven;
    },
    {
      host: ADDRESS.b,
      port: 15_008,
      servername: RAW,
      ALPNProtocols: [MESH_ALPN_STREAMS],
      minVersion: "TLSv1.3" as const,
      rejectUnauthorized: false,
      key: mesh.clientKey().keyPem,
      cert: mesh.clientKey().certificates.join("\n"),
    },
    [...frames],
    SILENT,
  );

const release = (by: Remote): Promise<void> =>
  by.run((kit) => {
    for (const socket of kit.sockets.values()) socket.destroy();
    kit.sockets.clear();
  });

/**
 * Opens new connections in sequence: HTTP requests, and opaque TCP connections.
 */
const exchanges = (by: Remote) =>
  by.run(
    async (kit, http, tcp, count) => {
      const results: string[] = [];
      let slowestMs = 0;
      for (let i = 0; i < count; i++) {
        const send = "GET /status/200 HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n";
        const one = await kit.converse({ host: http, port: 80, send });
        const two = await kit.converse({ host: tcp, port: 9000, send: "hello", until: "hello" });
        results.push(`${one.text.slice(9, 12)} ${two.how}`);
        slowestMs = Math.max(slowestMs, one.ms, two.ms);
      }
      return { results: [...new Set(results)], slowestMs };
    },
    web,
    raw,
    REQUESTS,
  );

/** Longer than it takes to fill the limit and to serve the other clients. */
const POLL_MS = 15_000;

/**
 * Opens connections that must survive: a long poll, an idle event stream, and idle pooled
 * connections.
 */
const openLongLived = (by: Remote): Promise<void> =>
  by.run(
    async (kit, http, tcp, pollMs) => {
      const open = (name: string, host: string, port: number, text: string, until: string) =>
        new Promise<void>((resolve, reject) => {
          const socket = kit.connect(port, host);
          kit.sockets.set(name, socket);
          if (text !== "") socket.write(text);
          if (until === "") resolve();
          socket.on("data", (bytes) => {
            kit.texts.push(`${name} ${bytes}`);
            if (`${bytes}`.includes(until)) resolve();
          });
          socket.on("error", reject);
          socket.on("close", () => kit.texts.push(`${name} closed`));
        });
      const post = "POST /echo HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n";
      const poll = `GET /slow/${pollMs} HTTP/1.1\r\nhost: web\r\n\r\n`;
      await open("poll", http, 80, poll, "");
      await open("events", http, 80, `${post}3\r\none\r\n`, "one");
      await open("kept", http, 80, "GET /status/200 HTTP/1.1\r\nhost: web\r\n\r\n", "200");
      await open("asked", tcp, 9000, "hello", "hello");
      await open("greeted", tcp, 9010, "", "\n");
      await kit.sleep(200);
      kit.texts.length = 0;
    },
    web,
    raw,
    POLL_MS,
  );
/** The texts that the client receives if all of those connections survived. */
const WHOLE = ["poll HTTP/1.1 200", "two", "HTTP/1.1 201", "asked again"];
const finish = (by: Remote): Promise<string[]> =>
  by.run(async (kit, whole) => {
    kit.sockets.get("events")?.write("3\r\ntwo\r\n");
    kit.sockets.get("kept")?.write("GET /status/201 HTTP/1.1\r\nhost: web\r\n\r\n");
    kit.sockets.get("asked")?.write("again");
    const isWhole = (): boolean => whole.every((texts) => kit.texts.join("\n").includes(texts));
    for (let i = 0; i < 400 && !isWhole(); i++) await kit.sleep(50);
    const texts = kit.texts.splice(0);
    for (const socket of kit.sockets.values()) socket.removeAllListeners("close").destroy();
    kit.sockets.clear();
    return texts;
  }, WHOLE);

async function expectNoLockout(
  at: Member,
  greedy: Remote,
  fill: () => Promise<unknown>,
  others: readonly Remote[],
): Promise<void> {
  const [first] = others;
  if (first === undefined) throw new Error("somebody must be kept out");
  await openLongLived(first);
  const dropped = await mesh.metric(at, "ironmesh_connections_dropped_total");
  await fill();
  for (const other of others) {
    const { results, slowestMs } = await exchanges(other);
    console.log(
      `${2 * REQUESTS} connections of others: the slowest took ${Math.round(slowestMs)} ms`,
    );
    expect(results).toEqual(["200 enough"]);
  }
  const texts = (await finish(first)).join("\n");
  expect(texts).not.toContain("closed");
  for (const text of WHOLE) expect(texts).toContain(text);
  await release(greedy);
  const now = await mesh.metric(at, "ironmesh_connections_dropped_total");
  console.log(`${now - dropped} silent connections were dropped`);
}

describe.skipIf(!can)(`${SILENT} silent connections against a limit of ${LIMIT}`, () => {
  test("from a program outside any workload do not lock out workloads on its host", () =>
    expectNoLockout("a", unmanaged, () => hold(unmanaged, web, 80), [client]));

  test("from a workload do not lock out other programs on its host", () =>
    expectNoLockout("a", client, () => hold(client, raw, 9000), [unmanaged]));

  test("from a host without an agent do not lock out mesh hosts", () =>
    expectNoLockout("b", outside, () => hold(outside, ADDRESS.b, BACKEND.http), [
      client,
      unmanaged,
    ]));

  test("from a joined host do not lock out other hosts", () =>
    expectNoLockout("b", outside, () => holdMesh(outside, openFrame(1, "tcp")), [client]));

  test("from a joined host that never opens a stream do not lock out other hosts", () =>
    expectNoLockout("b", outside, () => holdMesh(outside, new Uint8Array(0)), [client]));

  test("that never start a TLS handshake do not lock out mesh hosts", () =>
    expectNoLockout("b", outside, () => hold(outside, ADDRESS.b, 15_008), [client]));

  test("that are idle after one response do not lock out other users of the host", async () => {
    const used = await unmanaged.run(
      async (kit, host, count) => {
        let served = 0;
        for (let i = 0; i < count; i++) {
          const socket = kit.connect(80, host);
          kit.sockets.set(`used${i}`, socket);
          socket.on("error", () => {});
          socket.write("GET /status/200 HTTP/1.1\r\nhost: web\r\n\r\n");
          await new Promise<void>((resolve) => {
            socket.once("data", () => resolve(void served++));
            socket.once("close", () => resolve());
          });
        }
        return served;
      },
      web,
      SILENT,
    );
    expect(used).toBeWithin(LIMIT, LIMIT + LIMIT / 8 + 1);
    const other = await mesh.remote("a", UID.outside);
    for (const one of [other, client])
      expect((await exchanges(one)).results).toEqual(["200 enough"]);
    await release(unmanaged);
  });

  test("are logged with a description of the client", () => {
    const loggedClients = (host: Member): string[] =>
      mesh.log(`agent-${host}`).match(/"caller":"[^"]+"/g) ?? [];
    for (const caller of [
      `programs outside any workload (uid ${UID.unmanaged})`,
      "workload default/client",
    ])
      expect(loggedClients("a").join()).toContain(caller);
    expect(loggedClients("b").join()).toContain(`${ADDRESS.c} (outside of the mesh)`);
    expect(loggedClients("b").join()).toContain(`host ${ADDRESS.c} (spiffe://`);
    expect(mesh.log("agent-a")).not.toContain("internal error");
    expect(mesh.log("agent-b")).not.toContain("internal error");
  });
});
