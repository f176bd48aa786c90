// Tests a program that opens its socket as root and then drops to another user, as nginx does for
// `error_log syslog:`. `meshctl check` reports it, and following the advice gives it its Workload's
// identity.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import type { Finding } from "#cli/host/finding.ts";
import { eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, operator } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the base image
const isHere = canBoot("sockets that root opened");

/** Uses perl, because perl-base is on every Debian. Protocol 17 is UDP. */
const POLLER = `use Socket;
socket(S, PF_INET, SOCK_DGRAM, 17) && connect(S, sockaddr_in(514, inet_aton("logs"))) or die $!;
$( = $) = 33; $< = $> = 33;
while (1) { send(S, "from $>\\n", 0); sleep 1 }
`;
const LOGS = `use Socket; $| = 1;
socket(S, PF_INET, SOCK_DGRAM, 17) && bind(S, sockaddr_in(514, INADDR_ANY)) or die $!;
while (defined recv(S, $text, 99, 0)) { print $text }
`;
const unit = (file: string, more = ""): string =>
  `[Service]\nExecStart=/usr/bin/perl /srv/${file}\nRestart=always\nRestartSec=1\n${more}[Install]\nWantedBy=multi-user.target\n`;
const resources = (process: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: logs, labels: { app: logs } }
spec:
  hosts: [c]
  serviceAccount: logs
  process: { user: logs }
  services: [{ name: logs, ports: [{ port: 514, protocol: UDP }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: poller }
spec: { hosts: [c], serviceAccount: poller, process: ${process} }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: poller-only }
spec:
  selector: { matchLabels: { app: logs } }
  rules: [{ from: [{ source: { principals: ["mesh.local/ns/default/sa/poller"] } }] }]
`;

let hosts: Hosts;
let c: Machine;
beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  c = await Machine.boot("c", hosts.namespaceOf("c"));
  await installServer(c);
  const token = await joinToken(c, "c", ["logs", "poller"]);
  await c.sh(`useradd -r logs; echo ${token} | meshctl join - 2>&1`);
  c.write("srv/logs", LOGS);
  c.write("srv/poller", POLLER);
  const bind =
    "User=logs\nAmbientCapabilities=CAP_NET_BIND_SERVICE\nStandardOutput=append:/srv/heard\n";
  c.write("etc/systemd/system/logs.service", unit("logs", bind));
  c.write("etc/systemd/system/poller.service", unit("poller"));
});
afterAll(async () => {
  await c?.remove();
  await hosts?.down();
});

const apply = (process: string): Promise<string> =>
  operator(
    c,
    `cat > /root/all.yaml <<'END'\n${resources(process)}\nEND\nmeshctl apply --now --yes --wait -f /root/all.yaml`,
  );
async function found(): Promise<readonly Finding[]> {
  const { stdout } = await c.exec("meshctl", "check", "-o", "json");
  const { findings } = JSON.parse(stdout) as { readonly findings: readonly Finding[] };
  return findings.filter(({ check }) => check === "opened-as-root");
}
const received = (): Promise<string> => c.sh("cat /srv/heard");

test.skipIf(!isHere)(
  "a socket opened by root lacks the Workload's identity until the Workload selects its slice",
  async () => {
    await apply("{ user: www-data }");
    await c.sh("systemctl enable -q --now logs poller");
    const [finding] = await eventually("meshctl check reports the socket", async () => {
      const findings = await found();
      return findings.length > 0 && findings;
    });
    expect(finding?.message).toMatch(
      /^perl \(pid \d+\) runs as uid 33 and calls 240\.240\.\S+:514 /,
    );
    expect(await received()).toBe("");
    c.write("etc/systemd/system/web.slice", "[Install]\nWantedBy=slices.target\n");
    c.write("etc/systemd/system/poller.service.d/slice.conf", "[Service]\nSlice=web.slice\n");
    await c.sh("systemctl daemon-reload; systemctl enable -q --now web.slice");
    await apply("{ slice: web.slice }");
    await c.sh("systemctl restart poller");
    await eventually("the app receives the line", async () =>
      (await received()).includes("from 33"),
    );
    expect(await found()).toEqual([]);
  },
);
