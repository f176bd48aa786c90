// npm run bench:port-forward [-- ROUNDS]: `meshctl port-forward` and `ssh -L` through a jump host, in
// turns, over 40 ms. The laptop is c, the gateway and the jump host are a, and PostgreSQL is on b.
import { chownSync, mkdirSync, writeFileSync } from "node:fs";
import { median } from "#test/bench/measure.ts";
import { addAccessGateway, Laptop } from "#test/e2e/support/laptop.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { impairLink } from "#test/support/hosts/impaired-link.ts";
import { nameUsers, PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const ROUNDS = Number(process.argv[2] ?? 7);
const CONNECTIONS = 10;
/** The jump host reaches a copy of the database on this port, which the mesh does not declare. */
const PLAIN_PORT = 5433;
const LOCAL_PORTS = { mesh: 15_432, ssh: 15_433 };
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: db }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.postgres} }
  services: [{ name: db, ports: [{ port: 5432, protocol: TCP }] }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: db }
spec: { rules: [{ from: [{ source: { principals: ["user:ann"] } }] }] }`;
/** A dump of 200 MB. */
const TABLE =
  "create table t as select i, repeat(md5(i::text), 31) v from generate_series(1, 200000) i";

const mesh = await Mesh.up();
const { hosts } = mesh;
try {
  nameUsers(hosts, { postgres: UID.postgres, shell: UID.outside });
  const { env, root } = await PeerPrograms.unpack(hosts);
  const sh = async (host: HostName, uid: number, script: string): Promise<string> => {
    const ran = await hosts.run(
      host,
      ["bash", "-eo", "pipefail", "-c", script],
      { uid, env },
      300_000,
    );
    if (ran.code !== 0) throw new Error(`${script}: ${ran.stderr}`);
    return ran.stdout;
  };
  const directory = (name: string, uid: number): string => {
    mkdirSync(mesh.stateOf(name), { mode: 0o700 });
    chownSync(mesh.stateOf(name), uid, uid);
    return mesh.stateOf(name);
  };
  const [data, keys] = [directory("postgres", UID.postgres), directory("ssh", UID.outside)];
  await sh(
    "b",
    UID.postgres,
    `cd ${data}; initdb -D 5432 -U postgres -A trust --no-locale --no-sync
    echo "host all all all trust" > 5432/pg_hba.conf
    echo "${TABLE}; vacuum freeze t" | tr ';' '\\n' | postgres --single -F -D 5432 postgres
    cp -a 5432 ${PLAIN_PORT}`,
  );
  for (const port of [5432, PLAIN_PORT]) {
    const command = ["postgres", "-D", `${data}/${port}`, "-p", `${port}`, "-h", "*", "-k", ""];
    hosts.spawn("b", command, { uid: UID.postgres, env, log: "postgres" });
  }
  await sh(
    "a",
    UID.outside,
    `cd ${keys}; for k in host user; do ssh-keygen -qN '' -t ed25519 -f $k; done`,
  );
  writeFileSync(
    `${keys}/config`,
    `Port 2222\nHostKey ${keys}/host\nAuthorizedKeysFile ${keys}/user.pub\nPidFile none\nStrictModes no\n`,
  );
  const sshd = [`${root}/usr/sbin/sshd`, "-D", "-e", "-f", `${keys}/config`];
  hosts.spawn("a", sshd, { uid: UID.outside, env, log: "sshd" });
  await addAccessGateway(mesh);
  await mesh.apply(RESOURCES);
  await Promise.all([mesh.logErrorsOnly("a"), mesh.logErrorsOnly("b")]);
  const laptop = await new Laptop(mesh, "ann", env).logIn("ann");
  const end = (host: HostName) => ({ namespace: hosts.namespaceOf(host), address: ADDRESS[host] });
  await impairLink(hosts.directory, [end("c"), end("a")], { roundTripMs: 40, lossPercent: 0 });
  await laptop.forward("db", `${LOCAL_PORTS.mesh}:5432`);
  laptop.spawn([
    ...["ssh", "-N", "-F", "none", "-p", "2222", "-i", `${keys}/user`, "-o", "BatchMode=yes"],
    ...["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"],
    ...["-L", `${LOCAL_PORTS.ssh}:${ADDRESS.b}:${PLAIN_PORT}`, `shell@${ADDRESS.a}`],
  ]);
  await eventually("ssh listens", async () =>
    (await sh("c", UID.outside, "ss -Hltn")).includes(`:${LOCAL_PORTS.ssh}`),
  );

  const timeMs = async (script: string): Promise<number> => {
    const timed = `s=$(date +%s%N); ${script}; echo $(($(date +%s%N) - s))`;
    return Number(await sh("c", UID.outside, timed)) / 1e6;
  };
  const at = (port: number) => `-h 127.0.0.1 -p ${port} -U postgres`;
  const measures = {
    "pg_dump of 200 MB": (port: number) =>
      timeMs(`test $(pg_dump ${at(port)} | wc -c) -gt 199000000`),
    "a new connection with one query": async (port: number) =>
      (await timeMs(
        `for i in $(seq ${CONNECTIONS}); do test $(psql ${at(port)} -Atc 'select 1') = 1; done`,
      )) / CONNECTIONS,
  };
  console.log("| | port-forward, ms | ssh -L, ms | ratio (range) |\n| --- | --- | --- | --- |");
  for (const [name, measure] of Object.entries(measures)) {
    const times = { mesh: [] as number[], ssh: [] as number[] };
    for (let round = 0; round < ROUNDS; round++)
      for (const by of round % 2 === 0 ? (["mesh", "ssh"] as const) : (["ssh", "mesh"] as const))
        times[by].push(await measure(LOCAL_PORTS[by]));
    const ratios = times.mesh.map((ms, i) => ms / (times.ssh[i] as number));
    const [middle, least, most] = [median(ratios), Math.min(...ratios), Math.max(...ratios)];
    const cells = [median(times.mesh).toFixed(0), median(times.ssh).toFixed(0)];
    console.log(
      `| ${name} | ${cells.join(" | ")} | ${middle.toFixed(2)} (${least.toFixed(2)} to ${most.toFixed(2)}) |`,
    );
  }
} finally {
  await mesh.down();
}
