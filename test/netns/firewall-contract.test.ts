// Runs the simulated firewall's contract on Linux, with the redirect and the guard of a real host.
import { expect, onTestFinished, test } from "bun:test";
import { openSync } from "node:fs";
import { enableSourcePreservation } from "#agent/os/host/fwmark-accept.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { connectTcp, takeError } from "#agent/os/loop/socket.ts";
import { ConnectQueue } from "#agent/os/netlink/nfqueue.ts";
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { AF_INET, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import { checkFirewall, MODES, planOf } from "#test/simulation/world/contracts/firewall.ts";
import { AGENT_UID, canRun, Lab, PEER } from "./support/lab.ts";
import { VIP4 } from "./support/redirect-plan.ts";

const privileged = test.skipIf(!canRun("the firewall's contract"));
const { setns, setfsuid } = openLibrary("libc.so.6", { setns: "i32 i32 i32", setfsuid: "i32 i32" });
const ownNamespace = openSync("/proc/self/ns/net", "r");

/** A socket keeps the namespace and the file system uid of the thread that opened it. */
function openIn<T>(namespace: string, uid: number, open: () => T): T {
  expect(setns(openSync(`/run/netns/${namespace}`, "r"), 0)).toBe(0);
  setfsuid(uid);
  try {
    return open();
  } finally {
    setfsuid(0);
    setns(ownNamespace, 0);
  }
}

async function startHost(mode: (typeof MODES)[number]) {
  const [lab, loop, plan] = [await Lab.up(), new Loop({ usesUring: false }), planOf(mode)];
  onTestFinished(() => lab.down().finally(() => loop.stop()));
  await enableSourcePreservation(lab.runner);
  const agent = await lab.actor("host", AGENT_UID);
  const applied = await agent.send<object>({ act: "applyPlan", plan, guard: lab.guard });
  expect(applied).toMatchObject({ ok: true });
  const resolver = ["tcp", "udp"].map((protocol) => `${PEER.ip} . ${protocol} . 53 timeout 1h`);
  const dnsLease = `add element inet ironmesh dns_ip { ${resolver} }`;
  expect(await lab.runner.run(["nft", dnsLease])).toMatchObject({ code: 0, stderr: "" });
  await loop.start();
  const sleep = (ms: number) =>
    new Promise<void>((resolve) => loop.wheel.after(ms, () => resolve(loop.yieldSoon())));
  return { lab, loop, sleep };
}

privileged("each of many verdicts in one loop iteration reaches its own SYN", async () => {
  const { lab, loop, sleep } = await startHost("declared");
  const ports = Array.from({ length: 40 }, (_, i) => 1_000 + i);
  const isRefused = (port: number) => port % 3 === 0;
  const held: (() => void)[] = [];
  const onSyn: ConstructorParameters<typeof ConnectQueue>[1] = ({ to }, decide) => {
    held.push(() => decide(isRefused(to.port) ? "refused" : "unreachable"));
    if (held.length === ports.length) for (const release of held) release();
  };
  openIn(lab.host, 0, () => new ConnectQueue(loop, onSyn, () => {}, expect.unreachable));
  const dials = openIn(lab.host, 0, () =>
    ports.map((port) => connectTcp(loop, VIP4, port, undefined)),
  );
  const errors: (string | undefined)[] = ports.map(() => undefined);
  for (let i = 0; i < 200 && errors.includes(undefined); i++) {
    await sleep(10);
    for (const [at, fd] of dials.entries())
      errors[at] ??= fd.ok ? takeError(loop, fd.value) : fd.error;
  }
  expect(errors).toEqual(ports.map((port) => (isRefused(port) ? "ECONNREFUSED" : "EHOSTUNREACH")));
});

privileged.each([...MODES])("Linux meets the firewall's contract in mode %s", async (mode) => {
  const { lab, loop, sleep } = await startHost(mode);
  await checkFirewall(mode, {
    libc: loop.libc,
    arena: mapArena(4_096),
    socket: (machine, uid, type) =>
      openIn(lab[machine], uid, () => loop.libc.socket(AF_INET, type | SOCK_FLAGS, 0)),
    bindQueue: (onSyn) =>
      openIn(lab.host, 0, () => new ConnectQueue(loop, onSyn, () => {}, expect.unreachable)),
    sleep,
  });
});
