// Tests that a firewall which is saved beside the mesh's rules loads at boot and beside the guard,
// with the real nft, iptables and netfilter-persistent. The test runs the command of
// ironmesh-saved-firewall.service where systemd would.
import { expect, onTestFinished, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostRunner } from "#agent/os/process/exec.ts";
import { applyGuarded, guardedStatus } from "#agent/redirect/guard/apply.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { service } from "#test/support/mesh/mesh-fixture.ts";
import { canRun, HOST, Lab, PEER } from "./support/lab.ts";
import { APP_PORT, BACKENDS, type Backend, planned, REVIEWS_UID } from "./support/redirect-plan.ts";

const can = canRun("saved firewall");
const TIMEOUT_MS = 180_000;
const [OPEN_PORT, CLOSED_PORT] = [4_444, 4_445];
const [, UNIT_ARGS] =
  /^ExecStart=\S+ (.*)$/m.exec(readFileSync("systemd/ironmesh-saved-firewall.service", "utf8")) ??
  [];
const CLEAN = `${process.execPath} cli/main.ts ${UNIT_ARGS}`;

const FIREWALLS = {
  "nft list ruleset": {
    setUp: `nft 'table inet ironmesh-ports { chain in { type filter hook input priority 0; tcp dport ${CLOSED_PORT} reject with tcp reset; }; }'`,
    save: "echo flush ruleset >/etc/nftables.conf; nft list ruleset >>/etc/nftables.conf",
    load: "nft -f /etc/nftables.conf",
  },
  "iptables-save": {
    setUp: `iptables -A INPUT -p tcp --dport ${CLOSED_PORT} -j REJECT --reject-with tcp-reset`,
    save: "iptables-save >/etc/iptables.rules",
    load: "iptables-restore /etc/iptables.rules",
  },
  "netfilter-persistent save": {
    setUp: `iptables -A INPUT -p tcp --dport ${CLOSED_PORT} -j REJECT --reject-with tcp-reset`,
    save: "netfilter-persistent save",
    load: "netfilter-persistent start",
  },
};

function temporaryDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), "im-saved-"));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  return directory;
}

/** Returns a shell for a lab's host. All its hosts share a private /etc, as one machine before and after a boot. */
async function machineWith(backend: Backend) {
  const directory = temporaryDirectory();
  const { root } = await PeerPrograms.unpack({ directory }, "persistent");
  for (const name of ["etc/iptables", "work", "bin"])
    mkdirSync(`${directory}/${name}`, { recursive: true });
  const variant = backend.variant === "legacy" ? "legacy" : "nft";
  const mounts = `mount -t overlay -o lowerdir=/etc,upperdir=${directory}/etc,workdir=${directory}/work,index=off none /etc
    mount -t overlay -o lowerdir=${root}/usr/share:/usr/share none /usr/share
    mount --bind ${directory}/bin /usr/local/sbin
    PATH=/usr/local/sbin:${root}/usr/sbin:$PATH`;
  for (const program of ["iptables", "ip6tables"])
    for (const verb of ["", "-save", "-restore"])
      symlinkSync(`/usr/sbin/xtables-${variant}-multi`, `${directory}/bin/${program}${verb}`);
  return async (lab: Lab, script: string): Promise<string> => {
    const { code, stdout, stderr } = await lab.runner.run(["sh", "-ec", `${mounts}\n${script}`]);
    if (code !== 0) throw new Error(`${script}: ${stderr.slice(-2_000)}`);
    return stdout;
  };
}

async function startMesh(lab: Lab, backend: Backend): Promise<void> {
  const owner = { is: "uid", uid: REVIEWS_UID } as const;
  const plan = planned(backend, {
    workloads: [
      {
        name: "default/reviews",
        outboundPort: 14_481,
        owner,
        appPorts: [APP_PORT],
        udpPorts: [53],
      },
    ],
    endpoints: [
      [PEER.ip, 7_000],
      [PEER.ip6, 53, "udp"],
    ],
    containerBridges: ["bridge0"],
    resolvers: [PEER.ip],
    portConflicts: [[HOST.ip, APP_PORT]],
    consultsFirewall: true,
  });
  expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
  const names = new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner });
  expect((await names.apply(plan, plan, { services: [service({ names: ["web"] })] })).ok).toBe(
    true,
  );
  expect(await guardedStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
}

async function expectFirewallInForce(lab: Lab): Promise<void> {
  const [host, peer] = await Promise.all([lab.actor("host", 0), lab.actor("peer", 0)]);
  const outcomes = [];
  for (const port of [OPEN_PORT, CLOSED_PORT]) {
    await host.send({ act: "listenPlain", address: HOST.ip, port });
    outcomes.push(await peer.send({ act: "dial", address: HOST.ip, port }));
  }
  expect(outcomes).toEqual([{ connected: 1 }, { ECONNREFUSED: 1 }]);
  host.kill();
  await host.ended;
}

for (const backend of BACKENDS)
  for (const [name, { setUp, save, load }] of Object.entries(FIREWALLS))
    test.skipIf(!can)(
      `a firewall from ${name}, beside the redirect by ${backend.name}, reloads and loads at boot`,
      async () => {
        const run = await machineWith(backend);
        const [running, booted] = [await Lab.up(), await Lab.up()];
        onTestFinished(async () => void (await Promise.all([running.down(), booted.down()])));
        await run(running, setUp);
        await startMesh(running, backend);
        await run(running, `${save}; ${CLEAN}`);
        for (const lab of [running, booted]) {
          await run(lab, load);
          await expectFirewallInForce(lab);
          await startMesh(lab, backend);
          await expectFirewallInForce(lab);
        }
      },
      TIMEOUT_MS,
    );

test(
  "a file that is still being saved keeps its later rules, its mode and its link",
  async () => {
    const directory = temporaryDirectory();
    const script = `cd ${directory}; umask 027; ln -s rules link
    exec 3>rules; printf '*filter\\n:IRONMESH_GUARD - [0:0]\\n-A OUTPUT -j IRONMESH_GUARD\\n' >&3
    (cd - >/dev/null; exec ${CLEAN} ${directory}/link 3>&-) &
    sleep 3; printf -- '-A INPUT -j DROP\\nCOMMIT\\n' >&3; exec 3>&-; wait $!`;
    expect(await hostRunner().run(["sh", "-ec", script])).toMatchObject({ code: 0 });
    expect(readFileSync(`${directory}/rules`, "utf8")).toBe("*filter\n-A INPUT -j DROP\nCOMMIT\n");
    expect(statSync(`${directory}/link`).mode & 0o777).toBe(0o640);
  },
  TIMEOUT_MS,
);
