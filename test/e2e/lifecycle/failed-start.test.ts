// Tests that an agent or a data thread that cannot start releases its own resources, and no others.
import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { SeededRandom } from "#agent/base/clock.ts";
import type { DataThreads } from "#agent/control/supervisor/data-threads.ts";
import type {
  FromThread,
  ThreadConfig,
  ToThread,
} from "#agent/control/supervisor/thread-messages.ts";
import { readSocketTable } from "#agent/io/socket-table.ts";
import { startSuccessor } from "#agent/os/process/successor.ts";
import { openLibc } from "#agent/os/sys/libc.ts";
import { startThread } from "#agent/os/sys/thread.ts";
import { closeListener, listenLocally, listenOn } from "#agent/os/tcp/listening-socket.ts";
import { ThreadSetup } from "#agent/thread/thread-setup.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";

const F_DUPFD_CLOEXEC = 1_030;
const stateDir = mkdtempSync(`${tmpdir()}/ironmesh-start-`);
const adminSocket = `${stateDir}/admin.sock`;
const address = `127.77.250.${1 + (process.pid % 250)}`;
const args = [
  ...["--state-dir", stateDir, "--admin-socket", adminSocket, "--metrics", `${address}:15020`],
  ...["--redirect", "none", "--workers", "1", "--insecure-demo-address", address],
];
afterAll(() => rmSync(stateDir, { recursive: true }));

/** The process does not call exit(), so it ends only if no thread, server or periodic timer is left. */
const START = `
  const { startAgent } = await import("#agent/agent.ts");
  const { parseAgentOptions } = await import("#cli/options/agent-options.ts");
  await startAgent(parseAgentOptions(${JSON.stringify(args)}), { stored: [] }).catch((error) => {
    process.exitCode = error.message.includes("has not joined") ? 7 : 1;
  });`;

const listeningPorts = () =>
  readSocketTable("tcp", "listen").flatMap(({ local }) =>
    local.address === address ? local.port : [],
  );

function listen(port: number) {
  const fd = listenOn(address, port);
  return { fd, name: "t0", [Symbol.dispose]: () => closeListener(fd) };
}

/** Resolves when a real data thread reports that it cannot listen. */
async function failThread(changes: Partial<ThreadConfig>): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const thread = startThread<FromThread, ToThread>({
    onMessage: ({ type }) => type === "cannot_listen" && resolve(),
    onExit: reject,
  });
  const start = ([config]: [ThreadConfig]) =>
    thread.send({ type: "start", config: { ...config, ...changes } });
  const names = {
    resolvers: [],
    fallbackResolvers: [],
    searchDomains: [],
    captured: [],
    hasIpv6: false,
  };
  new ThreadSetup(parseAgentOptions(args), new SeededRandom(1)).startThreads(
    { start } as unknown as DataThreads,
    1,
    [],
    () => ({ listensIpv6: false, names, notifySocket: undefined }),
    Promise.resolve(),
  );
  await promise.finally(thread.stop);
}

test("an agent that cannot start stops its threads and timers, and removes its admin socket", async () => {
  await using agent = Bun.spawn([process.execPath, "-e", START]);
  expect(await agent.exited).toBe(7);
  expect(existsSync(adminSocket)).toBe(false);
}, 60_000);

test("a successor that cannot start leaves its predecessor's listeners and admin socket", async () => {
  using shared = listen(15001);
  const admin = { name: "admin", fd: listenLocally(adminSocket) };
  const options = { withinMs: 50_000, env: {}, seed: [1, 2], unstored: [] } as const;
  const outcome = await startSuccessor(["-e", START], [shared, admin], options, {
    executable: process.execPath,
  });
  closeListener(admin.fd);
  expect(outcome).toEqual({ ok: false, error: expect.stringContaining("exited with 7") });
  expect(listeningPorts()).toEqual([15001]);
  expect(existsSync(adminSocket)).toBe(true);
}, 60_000);

/** Every data thread throws as soon as it has adopted its listeners. The start waits meanwhile. */
const WITH_CRASH = `
  const { DataThreads } = await import("#agent/control/supervisor/data-threads.ts");
  const { HostRevocations } = await import("#agent/control/state/host-revocations.ts");
  const { start } = DataThreads.prototype;
  DataThreads.prototype.start = function (configs) {
    start.call(this, configs.map((config) => ({ ...config, allowsTestFaults: true })));
    this.all[0].handle.send({ type: "fault", fault: "throw" });
  };
  HostRevocations.prototype.load = () => Bun.sleep(5_000);
  ${START}
  process.exit();`;

test.each([
  ["has fewer threads", "t1", START],
  ["loses a data thread", "t0", WITH_CRASH],
])(
  "a failed successor that %s leaves its predecessor's listeners",
  async (_, name, script) => {
    using shared = listen(15001);
    const options = { withinMs: 50_000, env: {}, seed: [1, 2], unstored: [] } as const;
    const outcome = await startSuccessor(["-e", script], [{ fd: shared.fd, name }], options, {
      executable: process.execPath,
    });
    expect(outcome.ok).toBe(false);
    expect(listeningPorts()).toEqual([15001]);
  },
  60_000,
);

test("a thread that cannot open its last listener closes the earlier ones", async () => {
  using _other = listen(15007);
  await failThread({});
  expect(listeningPorts()).toEqual([15007]);
}, 60_000);

test("a thread that cannot start closes only its own copy of an inherited listener", async () => {
  const other = await Bun.udpSocket({ hostname: "127.0.0.1" });
  {
    using shared = listen(15001);
    const copy = { name: shared.name, fd: openLibc().fcntl(shared.fd, F_DUPFD_CLOEXEC, 0) };
    await failThread({ kept: [copy], dns: { port: other.port } }).finally(() => other.close());
    expect(listeningPorts()).toEqual([15001]);
  }
  expect(listeningPorts()).toEqual([]);
}, 60_000);
