// Tests data thread scaling: threads are added under load and stopped when idle, without losing a
// connection, request or datagram.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { availableParallelism } from "node:os";
import { isRunning } from "#agent/io/host-files.ts";
import { talk } from "#test/e2e/support/echo-client.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { DATAGRAMS, UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = availableParallelism() > 1 && (await canRun("threads that come and go"));
const HOSTS: readonly Member[] = ["a", "b"];
let mesh: Mesh;
let client: Remote;
let app: Remote;
let vip: string;
/** Pids of upgraded agents, which are not children of this process. */
const successors: number[] = [];

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({
    agentArgs: ["--workers", "0", "--test-faults", "--test-quiet-time", "1s"],
  });
  await mesh.apply(SYSLOG);
  client = await mesh.remote("a", UID.client);
  app = await mesh.remote("b", UID.datagrams);
  await app.run((kit, port) => kit.echoDatagrams(port), DATAGRAMS.echo);
  vip = (await mesh.vipOf("web.default.mesh")).vip4;
});
afterAll(async () => {
  for (const pid of successors) if (isRunning(pid)) process.kill(pid, "SIGKILL");
  await mesh?.down();
});

const SYSLOG = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: syslog }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: syslog
      ports: [{ port: 514, targetPort: ${DATAGRAMS.echo}, name: udp-syslog }]
`;

const threads = async (host: Member): Promise<number> => (await mesh.status(host))?.workers ?? 0;
const untilThreads = (host: Member, count: number): Promise<unknown> =>
  eventually(`${count} threads on ${host}`, async () => (await threads(host)) === count, 20_000);

/**
 * Sends requests on persistent and on new connections until `stopTraffic` is called. Returns counts
 * and the wrong responses.
 */
const converse = (ports: readonly number[]) =>
  client.run(
    async (kit, host, kept) => {
      kit.texts.length = 0;
      const wrong: string[] = [];
      let responses = 0;
      let closingResponses = 0;
      /** Sends one request. Resolves to whether the connection can be reused. */
      const request = (socket: import("node:net").Socket, tag: string): Promise<boolean> =>
        new Promise((resolve) => {
          let received = "";
          const over = (found?: string): void => {
            clearTimeout(timer);
            socket.removeAllListeners();
            socket.on("error", () => {});
            if (found === undefined) responses++;
            else wrong.push(found);
            const isLast = /^connection: close/im.test(received);
            if (isLast) closingResponses++;
            resolve(found === undefined && !isLast);
          };
          const timer = setTimeout(() => over(`${tag}: silence after ${received}`), 5_000);
          socket.on("error", (error) => over(`${tag}: ${error.message}`));
          socket.on("close", () => over(`${tag}: closed after ${received}`));
          socket.on("data", (bytes) => {
            received += bytes;
            if (received.endsWith(`<${tag}>`))
              over(/^HTTP\/1.1 200/.test(received) ? undefined : received);
          });
          const head = `POST /mirror HTTP/1.1\r\nhost: web\r\ncontent-length: ${tag.length + 2}`;
          socket.write(`${head}\r\n\r\n<${tag}>`);
        });
      const stay = async (port: number, name: string): Promise<void> => {
        let socket = kit.connect(port, host);
        for (let i = 0; kit.texts.length === 0; i++) {
          if (!(await request(socket, `${name} ${i}`))) socket = kit.connect(port, host);
          await kit.sleep(i % 10 === 0 ? 1_500 : 100); // sometimes longer than the protocol detection timeout
        }
        socket.destroy();
      };
      const come = async (): Promise<void> => {
        for (let i = 0; kit.texts.length === 0; i++, await kit.sleep(30)) {
          const socket = kit.connect(80, host);
          await request(socket, `new ${i}`);
          socket.destroy();
        }
      };
      await Promise.all([...kept.map((port, i) => stay(port, `kept ${port} ${i}`)), come()]);
      return { responses, closingResponses, wrong };
    },
    vip,
    ports,
  );
const stopTraffic = () => client.run((kit) => void kit.texts.push("enough"));

describe.skipIf(!can)("data threads", () => {
  test("are added under load and stopped when idle, without losing a request, connection or datagram", async () => {
    for (const host of HOSTS) expect([host, await threads(host)]).toEqual([host, 1]);
    const raw = { host: (await mesh.vipOf("raw.default.mesh")).vip4, port: 9000 };
    expect(await talk(client, raw, "opaque", "before")).toBe("before");
    const outcome = converse([...Array(8).fill(80), ...Array(8).fill(81)]);
    const syslog = { host: (await mesh.vipOf("syslog.default.mesh")).vip4, port: 514 };
    const sizes = Array.from({ length: 250 }, (_, i) => i + 1);
    const datagrams = client.run((kit, options) => kit.datagrams(options), {
      ...syslog,
      socket: "syslog",
      sizes,
      gapMs: 50,
      withinMs: 60_000,
    });
    for (let round = 0; round < 2; round++) {
      await Promise.all(HOSTS.map((host) => mesh.loadThread(host, 0)));
      await Promise.all(HOSTS.map((host) => untilThreads(host, 2)));
      await Promise.all(HOSTS.map((host) => untilThreads(host, 1)));
    }
    const echoed = await datagrams;
    await stopTraffic();
    const { responses, closingResponses, wrong } = await outcome;
    expect([wrong, closingResponses]).toEqual([[], 0]);
    expect(responses).toBeGreaterThan(100);
    expect(echoed.toSorted((x, y) => Number(x) - Number(y))).toEqual(sizes);
    // The app sees one source, so the UDP flow stayed on its thread.
    const sources = await app.run((kit) => [...kit.counts.keys()]);
    expect(sources).toHaveLength(1);
    expect(await talk(client, raw, "opaque", "after")).toBe("after");
    for (const host of HOSTS) expect(mesh.log(`agent-${host}`)).not.toContain('"level":"error"');
  });

  test("keep running while they hold a connection that cannot be handed over", async () => {
    const raw = { host: (await mesh.vipOf("raw.default.mesh")).vip4, port: 9000 };
    await mesh.loadThread("a", 0);
    await untilThreads("a", 2);
    // The kernel spreads these connections over the threads.
    const names = Array.from({ length: 16 }, (_, i) => `long ${i}`);
    for (const name of names) expect(await talk(client, raw, name, name)).toBe(name);
    await Bun.sleep(4_000);
    expect(await threads("a")).toBe(2);
    for (const name of names) expect(await talk(client, raw, name, "again")).toBe("again");
    await client.run((kit) => {
      for (const socket of kit.sockets.values()) socket.destroy();
      kit.sockets.clear();
    });
    await untilThreads("a", 1);
  });

  test("hand their listeners to the first thread of an upgraded process", async () => {
    const outcome = converse(Array(8).fill(80));
    for (const host of HOSTS) {
      await mesh.loadThread(host, 0);
      await untilThreads(host, 2);
      const { code, stderr } = await mesh.upgrade(host);
      expect(`${code} ${stderr}`).toBe("0 ");
      const { pid, workers } = await mesh.untilServing(host);
      successors.push(pid);
      expect(workers).toBe(1);
      await Bun.sleep(2_000);
    }
    await stopTraffic();
    const { responses, wrong } = await outcome;
    expect(wrong).toEqual([]);
    expect(responses).toBeGreaterThan(100);
  });
});
