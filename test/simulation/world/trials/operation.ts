// What the trials of faults and operations share.
import { expect } from "bun:test";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { connectionsOf } from "#test/simulation/world/kernel/connections.ts";
import type { Machine } from "#test/simulation/world/kernel/machine.ts";
import type { World } from "#test/simulation/world/world.ts";
import type { Site } from "./site.ts";

/** Each has the mesh to itself, and leaves it healthy. */
export type Operations = Readonly<Record<string, (site: Site, world: World) => Promise<unknown>>>;

export const readStatus = async ({ mesh }: Site): Promise<MeshStatus> =>
  JSON.parse((await mesh.meshctl("status -o json")).out);

/** Waits for something that the product promises within `ms`. */
export async function expectWithin(
  site: Site,
  ms: number,
  what: string,
  isTrue: () => Promise<boolean> | boolean,
): Promise<void> {
  const untilMs = site.nowMs + ms;
  for (let pauseMs = 500; !(await isTrue()); pauseMs *= 1.5) {
    expect(site.nowMs < untilMs, `${what} within ${ms} ms`).toBe(true);
    await site.sleep(Math.min(pauseMs, untilMs - site.nowMs));
  }
}

/** Waits until every host is connected and has the stored version. */
export const untilHealed = (site: Site): Promise<void> =>
  expectWithin(site, 60_000, "all hosts have the latest version", async () => {
    const { out } = await site.mesh.meshctl("status -o json");
    const { hosts, version }: MeshStatus = JSON.parse(out || '{"hosts":[{}]}');
    return hosts.every((host) => host.isConnected && host.ackedVersion === version);
  });

/** Drops all packets of these machines while `work` runs. */
export async function whileCutOff<T>(
  { mesh }: Site,
  machines: readonly Machine[],
  work: () => Promise<T>,
): Promise<T> {
  const loss = (from: Machine, to: Machine) =>
    Number(machines.includes(from) || machines.includes(to));
  mesh.network.losses.add(loss);
  try {
    return await work();
  } finally {
    mesh.network.losses.delete(loss);
  }
}

/** The clients' agent must then dial again. */
export function resetSessions(site: Site): void {
  for (const socket of connectionsOf(site.machineOf("alice"), [MESH_PORT])) socket.reset();
}

/** A TCP connection and a UDP flow to v1, both in use. */
export async function openToV1(site: Site) {
  const open = async <T extends { send(): Promise<string> }>(
    create: () => Promise<T>,
  ): Promise<T> => {
    for (let tries = 0; tries < 30; tries++) {
      const echo = await create();
      if ((await echo.send()) === "v1") return echo;
    }
    throw new Error("no call reaches v1");
  };
  return { connection: await open(() => site.tcp()), flow: await open(() => site.udp()) };
}
