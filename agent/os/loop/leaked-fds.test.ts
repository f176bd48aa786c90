// Tests releasing the descriptors and mappings of a dead data thread.
import { expect, test } from "bun:test";
import { existsSync, readFileSync, readlinkSync } from "node:fs";
import { connect } from "node:net";
import type { FromThread, ToThread } from "#agent/control/supervisor/thread-messages.ts";
import { startThread } from "#agent/os/sys/thread.ts";
import { splitSnapshot } from "#agent/policy/lookup/snapshot-chunks.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { snapshot, workload } from "#test/support/mesh/mesh-fixture.ts";
import { closeLeftBehind, type LeftBehind } from "./leaked-fds.ts";

const listens = (port: number): boolean =>
  readFileSync("/proc/self/net/tcp", "utf8").includes(
    `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")} 00000000:0000 0A`,
  );

/** Starts a real data thread. Returns its resources and functions that crash and end it. */
async function serve(ports: readonly [host: number, inbound: number, workload: number]) {
  const [hostListenerPort, inboundPort, outboundPort] = ports;
  let left: LeftBehind = {
    descriptors: { epoll: -1, ring: undefined },
    resources: { mappings: [], descriptors: [] },
  };
  let tid: number | undefined;
  let onServing = (): void => {};
  const serving = new Promise<void>((resolve) => {
    onServing = resolve;
  });
  let onExit = (): void => {};
  const exited = new Promise<void>((resolve) => {
    onExit = resolve;
  });
  const thread = startThread<FromThread, ToThread>({
    onMessage: (message) => {
      if (message.type === "started") [left, tid] = [message, message.tid];
      if (message.type === "serving") onServing();
    },
    onExit: () => onExit(),
    tid: () => tid,
  });
  const config = {
    index: 0,
    seed: 1,
    slots: new SharedArrayBuffer(4096),
    beat: new SharedArrayBuffer(4),
    resumptionMemory: { issuers: new SharedArrayBuffer(8), mailboxes: new SharedArrayBuffer(8) },
    allowsTestFaults: false,
    slotUsage: new SharedArrayBuffer(4096),
    buckets: { memory: new SharedArrayBuffer(16), reserved: 0, seed: [1, 2] as const },
    connectionsMax: 10,
    windowSlots: { first: 8, count: 2 },
    callerSlots: { first: 0, count: 2 },
    http: {
      headersMax: 100,
      headerTimeoutMs: 10_000,
      bodyTimeoutMs: 0,
      streamIdleTimeoutMs: 0,
      tcpIdleTimeoutMs: 0,
    },
    drainTimeoutMs: 100,
    accessLog: "off" as const,
    hostListenerPort,
    inboundPort,
    containerPort: 0,
    meshPort: 0,
    hasIpv6: false,
    listensIpv6: false,
    usesUring: true,
    resumesSessions: true,
    isRedirected: false,
    watchesHost: false,
    checksConnects: false,
    resolvers: [],
    fallbackResolvers: [],
    searchDomains: [],
    dns: undefined,
    notifySocket: undefined,
    opensListeners: true,
    receivesDatagrams: true,
    flowFileFd: -1,
    kept: [],
    credentialDirs: [],
    challengeDir: "",
  };
  thread.send({ type: "start", config });
  const workloads = [workload("client", { outboundPort })];
  for (const piece of splitSnapshot(snapshot("10.0.0.1", { workloads })))
    thread.send({ type: "snapshot", piece });
  await serving;
  const die = (): Promise<void> => {
    thread.send({ type: "snapshot", piece: { is: "nonsense" } as never }); // Causes an uncaught exception in the thread.
    return exited;
  };
  const end = (): Promise<void> => {
    thread.end("a test ended it");
    return exited;
  };
  return { left, die, end };
}

test("a dead thread's listeners are closed, its queued connections reset and its mappings freed", async () => {
  const ports = [await freePort(), await freePort(), await freePort()] as const;
  const { left, die } = await serve(ports);
  const { descriptors, resources } = left;
  // Whole lines: another address can end in the same digits, or reuse a freed one.
  const mappings = (): string[] =>
    readFileSync("/proc/self/maps", "utf8")
      .split("\n")
      .filter((line) => resources.mappings.some(({ at }) => Number.parseInt(line, 16) === at));
  const linkOf = (fd: number): string => readlinkSync(`/proc/self/fd/${fd}`);
  const hasRing = (): boolean => existsSync(`/proc/self/fd/${descriptors.ring}`);
  await die();
  expect([listens(ports[0]), listens(ports[2])]).toEqual([true, true]);
  const client = connect(ports[0], "127.0.0.1");
  await new Promise<void>((resolve) => client.once("connect", resolve));
  const ended = new Promise<string | undefined>((resolve) =>
    client.once("error", (error: NodeJS.ErrnoException) => resolve(error.code)),
  );
  const mapped = mappings();
  expect(mapped).not.toEqual([]);
  expect(linkOf(descriptors.epoll)).toBe("anon_inode:[eventpoll]");
  expect(hasRing()).toBe(descriptors.ring !== undefined);
  expect(closeLeftBehind(left)).toBe(4);
  expect(hasRing()).toBe(false);
  // A placeholder keeps the number from a new thread's epoll set.
  expect(linkOf(descriptors.epoll)).toStartWith("socket:");
  expect(mappings().filter((line) => mapped.includes(line))).toEqual([]);
  expect(await ended).toBe("ECONNRESET");
  expect([listens(ports[0]), listens(ports[2])]).toEqual([false, false]);
});

test("a terminated thread reports its exit, so that its listeners can be closed", async () => {
  const ports = [await freePort(), await freePort(), await freePort()] as const;
  const { left, end } = await serve(ports);
  await end();
  expect([closeLeftBehind(left), listens(ports[0])]).toEqual([4, false]);
});
