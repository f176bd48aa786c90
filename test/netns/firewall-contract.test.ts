// Runs the simulated firewall's contract on Linux, with the redirect and the guard of a real host.
import { expect, onTestFinished, test } from "bun:test";
import { openSync } from "node:fs";
import { enableSourcePreservation } from "#agent/os/host/fwmark-accept.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { ConnectQueue } from "#agent/os/netlink/nfqueue.ts";
import { mapArena, openLibrary } from "#agent/os/sys/ffi.ts";
import { AF_INET, SOCK_FLAGS } from "#agent/os/sys/libc.ts";
import { checkFirewall, MODES, planOf } from "#test/simulation/world/contracts/firewall.ts";
import { AGENT_UID, canRun, Lab, PEER } from "./support/lab.ts";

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

privileged.each([...MODES])("Linux meets the firewall's contract in mode %s", async (mode) => {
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
  await checkFirewall(mode, {
    libc: loop.libc,
    arena: mapArena(4_096),
    socket: (machine, uid, type) =>
      openIn(lab[machine], uid, () => loop.libc.socket(AF_INET, type | SOCK_FLAGS, 0)),
    bindQueue: (onSyn) =>
      openIn(lab.host, 0, () => new ConnectQueue(loop, onSyn, () => {}, expect.unreachable)),
    sleep: (ms) => new Promise((resolve) => loop.wheel.after(ms, () => resolve(loop.yieldSoon()))),
  });
});
