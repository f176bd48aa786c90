// Tests rule repair with Debian's firewalls and network managers, used as administrators use them,
// on a booted machine with an agent. Afterwards a client requests a mesh service by name, which
// needs DNS, routes and rules. test/e2e/hosts/repair.test.ts covers more kinds of changes, without
// the real programs.
import { afterAll, beforeAll, setDefaultTimeout, test } from "bun:test";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import {
  installServer,
  joinToken,
  operator,
  RUNTIME,
  shareRuntime,
  untilSettled,
} from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the image
const isHere = canBoot("repairs after other programs");

const IMAGE = {
  name: "firewalls",
  suite: "bookworm",
  packages: ["firewalld", "ufw"],
  disabled: ["firewalld", "ufw", "nftables"],
};
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: reviews }
spec:
  hosts: [a]
  serviceAccount: reviews
  process: { user: reviews }
  services: [{ name: reviews, ports: [{ port: 9080, name: http }] }]
`;
const APP = `Bun.serve({ port: 9080, fetch: () => new Response("here") });\n`;

const UNTIL_CONFIGURED = "/lib/systemd/systemd-networkd-wait-online -i eth0:routable --timeout 30";

/** The order matters, because each starts from the previous state. */
const CHANGES = {
  "firewalld starts": "systemctl start firewalld",
  "firewalld reloads": "firewall-cmd --reload",
  "firewalld reloads completely": "firewall-cmd --complete-reload",
  "firewalld stops": "systemctl stop firewalld",
  "ufw is enabled": "ufw --force enable",
  "ufw reloads": "ufw reload",
  "ufw is disabled": "ufw disable",
  "the nftables service starts and flushes the ruleset": "systemctl start nftables",
  "systemd-networkd takes over the interface": `systemctl start systemd-networkd; ${UNTIL_CONFIGURED}`,
  "networkctl reconfigures the interface": "networkctl reload; networkctl reconfigure eth0",
} as const;

let hosts: Hosts;
let a: Machine;
let c: Machine;

const untilReachable = () =>
  eventually("the app is reachable by name", async () => {
    const { stdout } = await a.exec("curl", "-s", "-m", "2", "http://reviews:9080/");
    return stdout === "here";
  });

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  // With this resolver, mesh names fail at once whenever the agent does not capture DNS.
  const resolver = await hosts.remote("c", 0);
  await resolver.run((kit, address) => kit.serveNames(address, "192.0.2.53"), ADDRESS.c);
  [a, c] = await Promise.all([
    Machine.boot("a", hosts.namespaceOf("a"), IMAGE),
    Machine.boot("c", hosts.namespaceOf("c"), IMAGE),
  ]);
  await installServer(c);
  shareRuntime(a);
  a.write("srv/app.js", APP);
  a.write(
    "etc/systemd/system/reviews.service",
    `[Service]\nExecStart=${RUNTIME} /srv/app.js\nUser=reviews\n`,
  );
  const address = (await a.sh("ip -4 -o addr show dev eth0")).split(/\s+/)[3];
  // As ifupdown configures it on a real host.
  await a.sh(`ip addr del ${address} dev eth0 && ip addr add ${address} brd + dev eth0`);
  a.write(
    "etc/systemd/network/10-eth0.network",
    `[Match]\nName=eth0\n[Network]\nAddress=${address}\nIPv6AcceptRA=no\n`,
  );
  await a.sh("useradd -r reviews; systemctl start reviews");
  await operator(c, `cat > /root/r.yaml <<'EOF'\n${RESOURCES}\nEOF\nmeshctl apply -f /root/r.yaml`);
  shareRuntime(a, "root/meshctl", "dist/meshctl");
  await a.sh(`echo ${await joinToken(c, "a", ["reviews"])} | /root/meshctl join - 2>&1`);
  await untilReachable();
});
afterAll(async () => {
  for (const machine of [a, c]) await machine?.remove();
  await hosts?.down();
});

for (const [what, script] of Object.entries(CHANGES))
  test.skipIf(!isHere)(`${what}: the agent restores its rules`, async () => {
    await a.sh(script);
    await eventually("the rules are as planned", async () =>
      (await a.exec("meshctl", "host", "redirect", "status")).stdout.includes(
        "the rules are as planned",
      ),
    );
    await untilReachable();
    await untilSettled(a);
  });
