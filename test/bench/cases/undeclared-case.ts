// Traffic that never enters the mesh, between hosts with agents and between hosts with a minimal
// firewall. Client and server share one core, so the rate shows their CPU, including the kernel's.

import { REDIS, runClient, serve, unpacked } from "#test/bench/apps.ts";
import {
  addressOf,
  addSite,
  LOAD_CORE,
  PLAIN_SITE,
  runToEnd,
  SITE,
  type Site,
  start,
} from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { declare, restart } from "#test/bench/mesh.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  compare,
  counted,
  type Pace,
  RATE,
  type Turn,
} from "#test/bench/turns.ts";
import { redisGets } from "./database-cases.ts";

const WORKLOADS = 60;
const FIRST_UID = 62_400;
const FIRST_PORT = 20_000;
const PORT = REDIS.port + 1;

/** Most hosts have this much, and then track every connection. */
const MINIMAL_FIREWALL = `table inet host {
  chain input { type filter hook input priority 0; ct state established,related accept; }
  chain postrouting { type nat hook postrouting priority 100; ip saddr 192.0.2.0/24 masquerade; }
}
`;

/** Each has its own user and port. No two ports are adjacent, so they form no range. */
function workloadsOf({ a, b }: Site): string {
  const accounts = { [a]: "client", [b]: "backend" };
  return Object.entries(accounts)
    .flatMap(([host, serviceAccount]) =>
      Array.from({ length: WORKLOADS - 1 }, (_, i) => {
        const name = `${serviceAccount}-${i}`;
        const services = [{ name, ports: [{ port: FIRST_PORT + 2 * i, protocol: "TCP" }] }];
        const spec = { hosts: [host], serviceAccount, process: { uid: FIRST_UID + i }, services };
        return { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata: { name }, spec };
      }),
    )
    .map((resource) => JSON.stringify(resource))
    .join("\n---\n");
}

/** The sites of the meshes, and then one without agents. */
async function startSites(lab: Lab): Promise<Contender[]> {
  addSite(PLAIN_SITE);
  for (const host of [PLAIN_SITE.a, PLAIN_SITE.b])
    runToEnd(host, ["nft", "-f", "-"], { core: LOAD_CORE, input: MINIMAL_FIREWALL });
  for (const { site } of lab.meshes) await declare("workloads", workloadsOf(site), site);
  const contenders: Contender[] = [];
  for (const site of [...lab.meshes.map((mesh) => mesh.site), PLAIN_SITE]) {
    await serve(lab, REDIS, site.b, PORT);
    start(site.b, program("udp-echo", "serve", `${PORT}`), { core: LOAD_CORE });
    // redis-benchmark would otherwise run out of ports.
    runToEnd(site.a, ["sysctl", "-w", "net.ipv4.tcp_tw_reuse=1"], { core: LOAD_CORE });
    const name = site === SITE ? "Ironmesh" : site === PLAIN_SITE ? "no agent" : "old";
    contenders.push({ name, site, address: addressOf(site.b), port: PORT, pids: [] });
  }
  return contenders;
}

export async function undeclaredCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const contenders = await startSites(lab);
  const turns = turnsOf(await unpacked(lab, "redis"));
  const rows: Row[] = [];
  for (const redirect of ["iptables", "nft"] as const) {
    for (const mesh of lab.meshes)
      for (const role of ["a", "b"] as const) await restart(mesh, role, { redirect });
    for (const [name, turn] of Object.entries(turns))
      rows.push(...compare(`${name}, ${redirect}`, await alternate(contenders, pace, turn)));
  }
  return rows;
}

function turnsOf(env: readonly string[]): { readonly [name: string]: Turn } {
  const redis = (load: Parameters<typeof redisGets>[2]): Turn =>
    counted(1_000, (who, count) => ({ [RATE]: redisGets(env, who, load, count) }));
  return {
    "Redis, 50 connections": redis({ connections: 50 }),
    "Redis, a connection per request": redis({ connections: 50, isReconnecting: true }),
    "UDP echo": (who, seconds) => ({
      [RATE]: Number(runClient(who, program("udp-echo", who.address, `${who.port}`, `${seconds}`))),
    }),
  };
}
