// Tests that sessions of RabbitMQ, PostgreSQL, SSH and a WebSocket survive upgrades, restarts and
// kills of both agents, on booted machines. Machine a runs the servers, b the clients
// (probes/sessions.py), and c the config server. RabbitMQ is a cluster of a and b.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync } from "node:fs";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import type { ImageRecipe } from "./support/base-image.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, operator, RUNTIME, shareRuntime } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the image
const isHere = canBoot("sessions through upgrades and restarts");
const IMAGE: ImageRecipe = {
  name: "sessions",
  suite: "bookworm",
  packages: ["rabbitmq-server", "python3-pika", "postgresql-15", "postgresql-client-15"],
  disabled: ["rabbitmq-server", "postgresql", "epmd.socket"],
};
/** Waits until the process is gone, because bytes that reach it while it dies are lost. */
const KILL = `pid=$(systemctl show -P MainPID ironmesh-agent); systemctl kill -s KILL ironmesh-agent
  while [ -e /proc/$pid ]; do sleep 0.02; done; sleep 0.1`;
/**
 * A kill may reset these sessions, because their bytes flow even while the clients are quiet.
 * RabbitMQ's nodes communicate on their own.
 */
const BUSY = ["download", "rabbitmq"];
const TIMES = 10;
const PATIENCE_MS = 60_000;

const workload = (name: string, hosts: string, user: string, ports: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, namespace: default }
spec:
  hosts: [${hosts}]
  serviceAccount: apps
  process: { user: ${user} }
  services: ${ports === "" ? "[]" : `[{ name: ${name}, ports: [${ports}] }]`}`;
const tcp = (port: number): string => `{ port: ${port}, name: tcp-${port} }`;
const RESOURCES = [
  workload("rabbit", "a, b", "rabbitmq", `${tcp(5672)}, ${tcp(25672)}`),
  workload("pg", "a", "postgres", tcp(5432)),
  workload("shell", "a", "guest", "{ port: 22, targetPort: 2222, name: tcp }"),
  workload("chat", "a", "chat", `{ port: 9080, name: http }, ${tcp(9081)}`),
  workload("client", "b", "client", ""),
].join("\n---");

const CHAT = `
Bun.serve({ port: 9080, fetch: (r, server) => void server.upgrade(r), websocket: { idleTimeout: 0, sendPings: false, message: (ws, text) => void ws.send(text) } });
require("node:net").createServer((socket) => {
  let n = 0;
  const more = () => { while (socket.write(Bun.SHA256.hash(String(++n), "hex").repeat(16))); };
  socket.on("drain", more).on("error", () => {});
  more();
}).listen(9081);
`;
const SSHD =
  "Port 2222\nHostKey /srv/host-key\nAuthorizedKeysFile /srv/key.pub\nPidFile none\nUsePAM no\nStrictModes no\n";
const RABBITMQ = `cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = rabbit@a
cluster_formation.classic_config.nodes.2 = rabbit@b
default_user = test
default_pass = test
disk_free_limit.absolute = 1MB
`;

let hosts: Hosts;
let a: Machine;
let b: Machine;
let c: Machine;
let links = "";

const start = (machine: Machine, name: string, user: string, command: string): Promise<string> =>
  machine.sh(`systemd-run -q --unit ${name} --uid ${user} ${command}`);

async function join(machine: Machine): Promise<void> {
  const token = await joinToken(c, machine.name, ["apps"]);
  shareRuntime(machine, "root/meshctl", "dist/meshctl");
  machine.write("etc/hosts", `127.0.0.1 localhost\n${ADDRESS.a} a\n${ADDRESS.b} b\n`);
  machine.write("etc/rabbitmq/rabbitmq.conf", RABBITMQ);
  machine.write(
    "etc/rabbitmq/rabbitmq-env.conf",
    'SERVER_ADDITIONAL_ERL_ARGS="+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"\n',
  );
  await machine.sh(`
    useradd -r client; useradd -r chat; useradd -m -p '*' guest; chmod 777 /srv
    cd /var/lib/rabbitmq; rm -rf mnesia/*; echo -n secret > .erlang.cookie; chown rabbitmq .erlang.cookie; chmod 400 .erlang.cookie
    echo ${token} | /root/meshctl join - --no-check`);
}

async function startServers(): Promise<void> {
  shareRuntime(a);
  a.write("srv/chat.js", CHAT);
  a.write("srv/sshd.conf", SSHD);
  a.write("etc/postgresql/15/main/pg_hba.conf", "local all all trust\nhost all all all trust\n");
  a.write("etc/postgresql/15/main/conf.d/test.conf", "listen_addresses = '*'\nport = 5432\n");
  await a.sh(
    "cd /srv; for key in host-key key; do runuser -u guest -- ssh-keygen -q -t ed25519 -N '' -f $key; done",
  );
  b.write("srv/key", readFileSync(a.path("srv/key"), "utf8"), 0o600);
  await start(a, "shell", "guest", "/usr/sbin/sshd -D -e -f /srv/sshd.conf");
  await start(a, "chat", "chat", `${RUNTIME} /srv/chat.js`);
  await a.sh("systemctl start postgresql@15-main rabbitmq-server");
  await b.sh("chown client /srv/key; systemctl start rabbitmq-server");
}

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  const boot = (name: "a" | "b" | "c") => Machine.boot(name, hosts.namespaceOf(name), IMAGE);
  [a, b, c] = await Promise.all([boot("a"), boot("b"), boot("c")]);
  await installServer(c);
  await operator(c, `meshctl apply -f - <<'EOF'\n${RESOURCES}\nEOF`);
  await Promise.all([a, b].map(join));
  await startServers();
  b.write(
    "srv/sessions.py",
    readFileSync(new URL("./probes/sessions.py", import.meta.url), "utf8"),
  );
  await start(b, "sessions", "client", "python3 /srv/sessions.py");
  await untilAllProgress();
  links = await clusterLinks();
  expect(links).not.toBe("");
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of [a, b, c]) await machine?.remove();
  await hosts.down();
});

type Sessions = Record<
  string,
  { rounds: number; longestMs: number; error: string; isQuiet?: boolean }
>;
function sessions(): Sessions {
  try {
    return JSON.parse(readFileSync(b.path("srv/sessions.json"), "utf8"));
  } catch {
    return {}; // not written yet
  }
}

/**
 * Waits until each session has completed two more full rounds. A third may have started earlier.
 */
async function untilAllProgress(mayFail: readonly string[] = []): Promise<void> {
  const before = sessions();
  const watched = () => Object.entries(sessions()).filter(([name]) => !mayFail.includes(name));
  const hasProgressed = ([name, { rounds, error }]: [string, Sessions[string]]): boolean =>
    error !== "" || rounds > (before[name]?.rounds ?? 0) + 2;
  const all = () => watched().length === 5 - mayFail.length && watched().every(hasProgressed);
  await eventually("all sessions continue", all, PATIENCE_MS).catch(() => {});
  const stuck = watched().filter((one) => one[1].error !== "" || !hasProgressed(one));
  if (stuck.length === 0 && all()) return;
  const logs = [a, b].map((machine) =>
    machine.sh("journalctl -o cat -n 20 -u ironmesh-agent -u sessions"),
  );
  throw new Error(
    `sessions failed: ${JSON.stringify(stuck)}\n${(await Promise.all(logs)).join("\n--\n")}`,
  );
}

/**
 * The inodes of the sockets between the RabbitMQ nodes. They reveal a reconnect, which Erlang would
 * make silently.
 */
async function clusterLinks(): Promise<string> {
  const list =
    "ss -Htnpe state established '( sport = 25672 or dport = 25672 )' | grep beam | grep -o 'ino:[0-9]*' | sort";
  return (await Promise.all([a, b].map((machine) => machine.sh(list)))).join("");
}

const agentsOn = (machine: Machine): Promise<string> =>
  machine.sh("pgrep -c -f '^/usr/local/bin/meshctl agent' || true");

const untilOneAgent = (machine: Machine): Promise<boolean> =>
  eventually("one agent is left", async () => (await agentsOn(machine)) === "1", PATIENCE_MS);

async function untilServing(machine: Machine): Promise<void> {
  const ready = () => machine.exec("curl", "-sf", "http://127.0.0.1:15020/healthz/ready");
  await eventually(`${machine.name} serves`, async () => (await ready()).code === 0, PATIENCE_MS);
}

/** Runs the command ten times, alternately on both machines at once and on one after the other. */
async function tenTimes(command: string): Promise<void> {
  for (let time = 0; time < TIMES; time++) {
    for (const machines of time % 2 === 0 ? [[a, b]] : [[a], [b]]) {
      await Promise.all(machines.map((machine) => machine.sh(command)));
      await untilAllProgress();
    }
  }
  console.log(`after ${TIMES} times ${command}: ${JSON.stringify(sessions())}`);
  expect(await clusterLinks()).toBe(links);
}

test.skipIf(!isHere)(
  "sessions survive ten upgrades of each agent, and the old processes exit",
  async () => {
    await tenTimes("meshctl upgrade");
    for (const machine of [a, b]) await untilOneAgent(machine);
    await untilAllProgress();
    const resumed =
      "curl -s 127.0.0.1:15020/metrics | awk '/^ironmesh_connections_resumed_total/ { print $2 }'";
    expect(Number(await b.sh(resumed))).toBeGreaterThanOrEqual(6);
  },
);

test.skipIf(!isHere)("sessions survive ten restarts of each agent", async () => {
  await Promise.all([a, b].map((machine) => machine.sh("meshctl upgrade"))); // systemd must wait for a process that it did not start
  for (const machine of [a, b]) await untilOneAgent(machine);
  await tenTimes("systemctl restart ironmesh-agent");
});

test.skipIf(!isHere)(
  "quiet sessions survive kills, and a session with bytes buffered in the agent is reset",
  async () => {
    for (const machines of [[a], [b], [a, b]]) {
      await Bun.sleep(3_000); // a connection is stored only once it is a second old
      b.write("srv/quiet", "");
      const isQuiet = () =>
        Object.entries(sessions()).every(([name, one]) => one.isQuiet || BUSY.includes(name));
      await eventually("the sessions are idle", isQuiet, PATIENCE_MS);
      await Promise.all(machines.map((machine) => machine.sh(KILL)));
      await b.sh("rm /srv/quiet");
      for (const machine of machines) await untilServing(machine);
      await untilAllProgress(BUSY);
    }
    await eventually("the download fails", () => sessions()["download"]?.error !== "", PATIENCE_MS);
    expect(sessions()["download"]?.error).toStartWith("ConnectionResetError");
  },
);

test.skipIf(!isHere)(
  "unlike a restart, a stop stores no connections, and the peer's programs get a reset",
  async () => {
    await Bun.sleep(3_000);
    const stored = "journalctl -o cat -u ironmesh-agent | grep -c 'stored TCP connections' || true";
    const before = await b.sh(stored);
    await b.sh("systemctl stop ironmesh-agent; journalctl --sync");
    expect(await b.sh(stored)).toBe(before);
    const backends =
      'psql -U postgres -Atc "select count(*) from pg_stat_activity where client_addr is not null"';
    await eventually(
      "PostgreSQL ends the session",
      async () => (await a.sh(backends)) === "0",
      10_000,
    );
  },
);
