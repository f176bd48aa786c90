// Follows docs/operations/removing.md under continuous traffic. Machine a has clients and a gateway,
// b has the apps, and c has the config server, the DNS server and clients without an agent.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync, renameSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { snippetOf } from "#test/docs/pages.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import { canBoot, type Machine } from "./support/machine.ts";
import { RUNTIME, shareRuntime } from "./support/mesh.ts";
import { PackagedMesh, STRICT, untilOutput } from "./support/packaged-mesh.ts";
import { runScript } from "./support/pages.ts";

setDefaultTimeout(600_000);
const isHere = canBoot("the removal of a mesh", ["rpmbuild"]);
const code = (words: string): string => snippetOf("docs/operations/removing.md", words);
const REAL_NAME = "apps.example.org";
const LOCAL_APP = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: local, labels: { app: local } }
spec:
  hosts: [b]
  serviceAccount: local
  process: { user: local }
  address: loopback
  services: [{ name: local, ports: [{ port: 9000, protocol: HTTP }] }]`;
const RESOURCES = `${STRICT}
---${LOCAL_APP}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: local }
spec:
  selector: { matchLabels: { app: local } }
  rules: [{ from: [{ source: { principals: [mesh.local/ns/default/sa/client] } }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: apps, labels: { app: apps } }
spec:
  hosts: [b]
  serviceAccount: apps
  process: { user: apps }
  services:
    - { name: web, ports: [{ port: 80, targetPort: 8080, protocol: HTTP }, { port: 8081, protocol: HTTP2 }] }
    - { name: db, ports: [{ port: 5432, protocol: TCP }] }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: client }
spec: { hosts: [a], serviceAccount: client, process: { user: client } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: apps }
spec:
  selector: { matchLabels: { app: apps } }
  rules: [{ from: [{ source: { namespaces: [default, istio-system] } }] }]
---
${readFileSync("docs/examples/gateway.yaml", "utf8").replace("edge-1]", "a]").replace("host: web", "{ host: web, port: { number: 80 } }")}`;
const HAPROXY = `defaults\n mode http\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n retries 0
listen shop\n bind :80\n server b ${ADDRESS.b}:8080\n`;
/** Each client's kind, its mesh name and port, and the app's port. */
const CLIENTS = {
  fresh: ["fresh", "web 80", 8080],
  pooled: ["pooled", "web 80", 8080],
  websocket: ["websocket", "web 80", 8080],
  http2: ["http2", "web 8081", 8081],
  tcp: ["tcp", "db 5432", 5432],
  local: ["fresh", "local 9000", 9000],
} as const;
const mesh = new PackagedMesh();

/** The machines' clients, by name. */
const running = new Map<string, Machine>();

function configure(machine: Machine, name: string, settings: string): void {
  machine.write("var/traffic/draft", settings);
  renameSync(machine.path("var/traffic/draft"), machine.path(`var/traffic/${name}`));
}

async function startClients(machine: Machine, clients: Record<string, string>): Promise<void> {
  for (const [name, settings] of Object.entries(clients)) {
    configure(machine, name, settings);
    running.set(name, machine);
  }
  await machine.sh(
    `systemd-run -q --uid client ${RUNTIME} /opt/traffic.ts client ${Object.keys(clients).join(" ")}`,
  );
}

/** Waits for 20 further calls of each client. Then expects that no call has failed since the start. */
async function expectTraffic(): Promise<void> {
  const calls = () =>
    [mesh.a, mesh.c].flatMap((machine) =>
      readFileSync(machine.path("var/traffic/calls"), "utf8").split("\n").slice(0, -1),
    );
  const counts = () => Map.groupBy(calls(), (line) => line.split(" ")[0]);
  const before = counts();
  await eventually(
    "each client calls",
    () => {
      const now = counts();
      const newCalls = (name: string) =>
        (now.get(name)?.length ?? 0) - (before.get(name)?.length ?? 0);
      return [...running.keys()].every((name) => newCalls(name) >= 20);
    },
    30_000,
  );
  expect([...new Set(calls().filter((line) => !line.endsWith(' "ok"')))]).toEqual([]);
}

const useRealNames = (suffix = ""): void => {
  for (const [name, [kind, , port]] of Object.entries(CLIENTS))
    configure(mesh.a, name, `${kind} ${REAL_NAME} ${port} ${suffix}`);
};
const PLAINTEXT = `curl -s -m 5 -o /dev/null -w %{http_code} http://${ADDRESS.b}:8080/`;

describe.skipIf(!isHere)("docs/operations/removing.md", () => {
  beforeAll(async () => {
    await mesh.up(["client"], ["apps", "local"]);
    const { a, b, c, hosts } = mesh;
    const resolver = await hosts.remote("c", 0);
    await resolver.run((kit, at, data) => kit.serveNames(at, data), ADDRESS.c, ADDRESS.b);
    for (const machine of [a, b, c]) {
      shareRuntime(machine);
      machine.write("opt/traffic.ts", readFileSync("test/vm/support/removal-traffic.ts", "utf8"));
      machine.write("var/traffic/calls", "", 0o666);
      await machine.sh("chmod 666 /var/traffic/calls; useradd -r client");
    }
    for (const app of ["apps", "local"])
      await b.sh(
        `useradd -r ${app}; systemd-run -q -u ${app} --uid ${app} ${RUNTIME} /opt/traffic.ts ${app} ${ADDRESS.b}`,
      );
    await c.sh("meshctl host grant add a istio-system/edge");
    await mesh.apply(RESOURCES);
    await untilOutput(a, "runuser -u client -- curl -s web local:9000", /^okok$/);
    await untilOutput(c, `curl -s -H host:shop.example.com ${ADDRESS.a}`, /^ok$/);
    const clients = Object.entries(CLIENTS).map(([name, [kind, to]]) => [name, `${kind} ${to}`]);
    await startClients(a, Object.fromEntries(clients));
    await startClients(c, { visitor: `pooled ${ADDRESS.a} 80` });
  });
  afterAll(() => mesh.down());

  test("the apps are STRICT, and the clients depend on virtual IPs", async () => {
    await expectTraffic();
    await untilOutput(mesh.c, PLAINTEXT, /^000$/);
    expect(await runScript(mesh.a, code("ss -H"))).toContain("240.240.");
    await runScript(mesh.c, code(">all.yaml"));
  });

  test("2: a loopback-only app listens on its host's address", async () => {
    await mesh.b.sh("systemctl kill -s HUP local");
    await untilOutput(mesh.b, "ss -Htln sport = 9000", new RegExp(ADDRESS.b));
    await mesh.apply(LOCAL_APP.replace("  address: loopback\n", ""));
    await expectTraffic();
  });

  test("3: the clients use real names", async () => {
    useRealNames();
    await untilOutput(mesh.a, code("ss -H"), /^$/);
    await expectTraffic();
  });

  test("4: the policies and STRICT go, and clients without an agent connect", async () => {
    await runScript(mesh.c, code("get authorizationpolicy"));
    const direct = (["pooled", "http2", "tcp", "websocket"] as const).map((kind) => [
      `plain-${kind}`,
      `${kind} ${ADDRESS.b} ${CLIENTS[kind][2]}`,
    ]);
    await startClients(mesh.c, Object.fromEntries(direct));
    await expectTraffic();
  });

  test("5: HAProxy takes the gateway's clients", async () => {
    mesh.c.write("etc/haproxy/haproxy.cfg", HAPROXY);
    await mesh.c.sh("systemctl start haproxy");
    configure(mesh.c, "visitor", `pooled ${ADDRESS.c} 80`);
    await expectTraffic();
  });

  test("6: the clients stop using mTLS, and mesh names still work", async () => {
    const identities = `for to in web ${REAL_NAME}:8080; do runuser -u client -- curl -s $to/identity; done`;
    await untilOutput(mesh.a, identities, /^(\S+\/sa\/client\s*){2}$/);
    mesh.c.write("root/plaintext.yaml", code("kind: PeerAuthentication"));
    await runScript(mesh.c, code("apply -f plaintext.yaml"));
    await untilOutput(mesh.a, identities, /^(none\s*){2}$/);
    await expectTraffic();
  });

  test("6: the services go, and open connections continue", async () => {
    const workloads = parseAllDocuments(RESOURCES.replace("  address: loopback\n", ""))
      .map((document) => document.toJS())
      .filter(({ kind }) => kind === "Workload")
      .map((one) => JSON.stringify({ ...one, spec: { ...one.spec, services: undefined } }));
    mesh.c.write("root/workloads.yaml", workloads.join("\n---\n"));
    await mesh.c.sh("meshctl delete gateway public --yes --now");
    await runScript(mesh.c, code("apply -f workloads.yaml"));
    await untilOutput(mesh.a, "getent hosts web.default.mesh || echo gone", /gone/);
    await expectTraffic();
    await untilOutput(mesh.b, code("status --agent"), / [1-9]\d* open/);
  });

  test("7: the clients reconnect, and the agents become idle", async () => {
    useRealNames("again");
    for (const kind of ["tcp", "websocket"] as const)
      configure(mesh.c, `plain-${kind}`, `${kind} ${ADDRESS.b} ${CLIENTS[kind][2]} again`);
    for (const machine of [mesh.a, mesh.b])
      await untilOutput(machine, code("status --agent"), / 0 open/);
    await runScript(mesh.c, code("get all -o yaml |"));
    await expectTraffic();
  });

  test("8 and 9: the agents, the packages and the server go, and leave nothing", async () => {
    for (const machine of [mesh.b, mesh.a]) {
      await runScript(machine, code("host leave"));
      await expectTraffic();
    }
    await runScript(mesh.c, code("disable --now"));
    await expectTraffic();
    const traces = `nft list ruleset; ip rule; ip route show table all; ps -eo user:20,args; getent passwd
      systemctl list-units --all; ls /etc /var/lib /var/log /run /usr/bin /usr/libexec`;
    for (const machine of [mesh.a, mesh.b, mesh.c])
      expect((await machine.sh(traces)).match(/.*(ironmesh|meshctl|proto 143).*/gi)).toBeNull();
  });
});
