// Tests a host that marks arriving packets for a routing rule (agent/redirect/guard/rules/foreign-marks.ts).

import { describe, expect, onTestFinished, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isSetByOperator } from "#agent/os/host/fwmark-accept.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { canRun, HOST, Lab } from "./support/lab.ts";
import { BACKENDS, planned } from "./support/redirect-plan.ts";

const [OPEN_PORT, CLOSED_PORT] = [7_100, 7_101];
/** The late chain stands for every other reader of the mark, such as IPVS. */
const RULES = `
table inet router {
  chain marks { type filter hook prerouting priority -150; iif eth0 meta mark set 7; }
  chain late { type filter hook input priority 200; iif eth0 meta mark != 7 drop; }
  chain replies { type filter hook postrouting priority 0; meta mark 7 counter; }
}
`;

describe.skipIf(!canRun("foreign marks"))("another program's mark", () => {
  test.each([
    ["is not inherited by replies", false, /packets 0 /],
    ["is inherited if the operator has set the sysctls", true, /packets [1-9]/],
  ])("%s", async (_, keepsForeignMarks, count) => {
    const lab = await Lab.up();
    onTestFinished(() => lab.down());
    const plan = planned(BACKENDS[2], { keepsForeignMarks });
    expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
    expect((await lab.runner.run(["nft", "-f", "-"], RULES)).stderr).toBe("");
    const [server, peer] = await Promise.all([lab.actor("host", 0), lab.actor("peer", 0)]);
    await server.send({ act: "listenPlain", address: "::", port: OPEN_PORT });
    for (const address of [HOST.ip, HOST.ip6]) {
      const dial = (port: number) => peer.send({ act: "dial", address, port });
      expect(await dial(OPEN_PORT)).toEqual({ connected: 1 });
      expect(await dial(CLOSED_PORT)).toEqual({ ECONNREFUSED: 1 });
    }
    expect((await lab.runner.run(["nft", "list", "table", "inet", "router"])).stdout).toMatch(
      count,
    );
  });

  test.each([
    ["ironmesh-agent.conf", "-net.ipv4.tcp_fwmark_accept = 1", false],
    ["50-uplinks.conf", "net.ipv4.tcp_fwmark_accept=1", true],
    ["50-uplinks.conf", "net/ipv6/fwmark_reflect = 1", true],
    ["50-uplinks.conf", "# net.ipv4.tcp_fwmark_accept = 1", false],
    ["50-uplinks.conf", "net.ipv4.fwmark_reflect = 0", false],
  ])("%s with %p is the operator's setting: %p", async (name, line, expected) => {
    const directory = mkdtempSync(join(tmpdir(), "im-sysctl-"));
    onTestFinished(() => rmSync(directory, { recursive: true }));
    mkdirSync(join(directory, "sysctl.d"));
    writeFileSync(join(directory, "sysctl.d", name), `${line}\n`);
    const mount = `mount --bind ${directory} /etc && exec "$@"`;
    expect(await isSetByOperator(hostRunner(["unshare", "-m", "sh", "-c", mount, "-"]))).toBe(
      expected,
    );
  });
});
