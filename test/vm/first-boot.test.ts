// Tests hosts of a scaling group on booted machines. Machine a has the package, and runs Debian's
// cloud-init with the example from the docs. Machine b has no package, and gets its token late.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { HostView } from "#agent/api/operator/operator-api.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import type { ImageRecipe } from "./support/base-image.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, shareRuntime } from "./support/mesh.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(900_000); // the first hook may build the base images
const isHere = canBoot("first boot", ["dpkg-deb", "rpmbuild"]);
const CLOUD: ImageRecipe = {
  name: "cloud",
  suite: "bookworm",
  packages: ["cloud-init"],
  disabled: [],
};
const SEED = "/var/lib/cloud/seed/nocloud";
const TOKEN_FILE = "/etc/ironmesh/join-token";
const UNTIL_UNIT_ENDS = "while systemctl -q is-active ironmesh-join; do sleep 0.2; done";
const APP = `[Service]\nUser=www-data\nWorkingDirectory=/srv\nExecStart=python3 -m http.server 8080\n[Install]\nWantedBy=multi-user.target\n`;

let hosts: Hosts;
const machines: Machine[] = [];
let [a, b, server] = [] as unknown as [Machine, Machine, Machine];
let token: string;

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  machines.push(await Machine.boot("c", hosts.namespaceOf("c")));
  await installServer(machines[0] as Machine);
  machines.push(await Machine.boot("a", hosts.namespaceOf("a"), CLOUD));
  machines.push(await Machine.boot("b", hosts.namespaceOf("b")));
  [server, a, b] = machines as [Machine, Machine, Machine];
  token = await server.sh(
    "meshctl host token create --group web --label role=web --service-account web --max-hosts 3 --ttl 30d --remove-after 1h",
  );
  server.write("root/web.yaml", readFileSync("docs/examples/scaling-group.yaml", "utf8"));
  await server.sh("meshctl apply -f /root/web.yaml");
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of machines) await machine.remove();
  await hosts.down();
});

async function installPackage(machine: Machine): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), "im-first-boot-"));
  const deb = join(testPackages(directory, "1.0", "dist/meshctl"), "ironmesh_1.0_amd64.deb");
  copyFileSync(deb, machine.path("root/ironmesh.deb"));
  rmSync(directory, { recursive: true });
  await machine.sh("dpkg -i /root/ironmesh.deb && rm /root/ironmesh.deb");
}

const members = async (): Promise<string> =>
  (JSON.parse(await server.sh("meshctl host list -o json")) as HostView[])
    .map(({ name }) => name)
    .join(" ");
const journalOf = (machine: Machine): Promise<string> =>
  machine.sh("journalctl -b -u ironmesh-join -o cat");
const untilJournalHas = (machine: Machine, text: string, withinMs = 30_000) =>
  eventually(
    `${machine.name} logs "${text}"`,
    async () => (await journalOf(machine)).includes(text),
    withinMs,
  ).catch(async (cause: unknown) => {
    throw new Error(`${String(cause)}\n${await journalOf(machine)}`);
  });
/**
 * Starts the join unit repeatedly, without waiting for its timer, until the member list matches.
 * Then waits for the unit's end. Until then the old agent serves, and a reboot resumes this join.
 */
const untilJoinedAgain = (machine: Machine, wanted: RegExp) =>
  eventually(
    `${machine.name} joins again`,
    async () => {
      await machine.sh("systemctl start ironmesh-join; sleep 1");
      if (!wanted.test(await members())) return false;
      await machine.sh(UNTIL_UNIT_ENDS);
      return true;
    },
    60_000,
  ).catch(async (cause: unknown) => {
    const log = await machine.sh("journalctl -b -u ironmesh-join -u ironmesh-agent -o cat -n 60");
    throw new Error(`${String(cause)}\nmembers: ${await members()}\n${log}`);
  });
const untilBCallsA = (url = "http://web.default.mesh/") =>
  eventually(
    "b calls the service",
    async () => (await b.exec("curl", "-s", "-m", "2", url)).stdout === "page of a",
    60_000,
  );

test.skipIf(!isHere)(
  "cloud-init joins a new machine with the example, under a name derived from its hostname",
  async () => {
    const example = readFileSync("docs/examples/first-boot.cloud-config", "utf8");
    await installPackage(a);
    a.write(`${SEED}/user-data`, example.replace("PASTE_THE_TOKEN_HERE", token), 0o600);
    a.write(`${SEED}/meta-data`, "instance-id: i-1\nlocal-hostname: ip-10-79-1-1\n");
    a.write("etc/cloud/cloud.cfg.d/lab.cfg", "network: {config: disabled}\nlocale: false\n");
    a.write("etc/systemd/system/app.service", APP);
    a.write("srv/index.html", "page of a");
    expect(await a.sh(`cloud-init schema --config-file ${SEED}/user-data`)).toContain("Valid");
    await a.sh("systemctl enable -q app");
    await a.reboot();
    expect(
      await a.sh("cloud-init status --wait --long || cat /var/log/cloud-init-output.log"),
    ).toContain("status: done");
    expect(await a.sh("cat /var/log/cloud-init-output.log")).toContain("this host's agent serves");
    expect(await members()).toBe("web-ip-10-79-1-1");
    expect(await a.sh("journalctl -b; cat /var/log/cloud-init*.log")).not.toContain(
      token.slice(-40),
    );
  },
);

test.skipIf(!isHere)(
  "the unit lets a machine boot without a token, and waits for the token and for the server",
  async () => {
    shareRuntime(b, "/root/meshctl", "dist/meshctl");
    await b.sh("/root/meshctl join --at-boot");
    await b.reboot();
    await untilJournalHas(b, `${TOKEN_FILE} does not exist`);
    expect((await b.exec("meshctl", "host", "wait", "--timeout", "1s")).code).toBe(1);
    await b.sh(
      "nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }; add rule inet cut out tcp dport 15010 reject'",
    );
    b.write(TOKEN_FILE, `${token}\n`, 0o600);
    await untilJournalHas(b, "cannot join yet");
    await b.sh("nft delete table inet cut");
    await b.sh("meshctl host wait --timeout 90s");
    expect(await members()).toBe("web-b web-ip-10-79-1-1");
    await untilBCallsA(); // The Workload selects b too, but its readiness probe keeps requests away.
  },
);

test.skipIf(!isHere)(
  "a machine that lost power is removed, and joins again under its name at its next boot",
  async () => {
    await server.sh("meshctl host set web-ip-10-79-1-1 --remove-after 10s");
    await a.cutPower();
    await eventually("a is removed", async () => (await members()) === "web-b", 120_000);
    await a.start();
    await untilJournalHas(a, "as web-ip-10-79-1-1");
    await untilBCallsA();
  },
);

test.skipIf(!isHere)(
  "hosts are removed after a scale-in, and a host with a stopped agent rejoins only once the agent runs",
  async () => {
    for (const name of ["web-b", "web-ip-10-79-1-1"])
      await server.sh(`meshctl host set ${name} --remove-after 10s`);
    await eventually(
      "the server's gossip sees both hosts alive",
      async () => (await server.sh("meshctl host members | grep -c alive || true")) === "2",
      60_000,
    );
    await Promise.all([a, b].map((machine) => machine.sh("systemctl stop ironmesh-agent")));
    await eventually("both are removed", async () => (await members()) === "", 60_000);
    await b.sh(`systemctl start ironmesh-join; ${UNTIL_UNIT_ENDS}`);
    expect(await members()).toBe("");
    for (const machine of [a, b]) await machine.sh("systemctl start ironmesh-agent");
    await untilJoinedAgain(b, /web-b/);
    await untilJoinedAgain(a, /^web-b web-ip-10-79-1-1$/);
    await untilBCallsA();
  },
);

test.skipIf(!isHere)(
  "a clone at the address of a dead but still listed host joins under a new name and receives requests",
  async () => {
    await a.cutPower();
    const state = "/var/lib/ironmesh/agent";
    await runOrThrow(["rm", "-r", a.path(state)]);
    await runOrThrow(["cp", "-a", b.path(state), a.path(state)]);
    await a.start();
    await untilJoinedAgain(a, /^web-b web-ip-10-79-1-1 web-ip-10-79-1-1-\w{6}$/);
    await a.sh("meshctl host wait --timeout 90s");
    await untilBCallsA();
    await untilBCallsA(`http://${ADDRESS.a}:8080/`);
    const calls =
      "for i in $(seq 20); do curl -s -m 5 -o /dev/null -w '%{http_code}\\n' http://web/; done | sort -u";
    const statuses = await b.sh(calls);
    const log = await b.sh("journalctl -u ironmesh-agent -o cat -n 30");
    expect(statuses, log).toBe("200");
  },
);

test.skipIf(!isHere)(
  "a host that an operator removed does not rejoin when the timer fires, and leave removes the unit and token",
  async () => {
    await server.sh("meshctl host remove web-b --yes");
    await untilJournalHas(b, "an operator removed web-b", 90_000);
    expect(await members()).not.toContain("web-b");
    await b.sh("meshctl host leave --purge");
    expect(
      await b.sh(
        "systemctl list-units --all --plain --no-legend 'ironmesh-*'; find /etc /var/lib -name '*ironmesh*'",
      ),
    ).toBe("");
  },
);
