// The steps that start after all earlier ones have ended, and that no other step overlaps.
import { insist } from "./actions.ts";
import type { Machine } from "./kernel/machine.ts";
import { SERVER_STATE } from "./mesh.ts";
import { anyHost, anyServer, stepKind } from "./step.ts";

/** Loses Consul and all servers, and restores a backup (docs/operations/restore.md). */
export const RESTORE = stepKind(1, {}, async (world) => {
  const { mesh, model } = world;
  const [first, ...others] = mesh.servers;
  const directory = `/root/${Math.floor(world.nowMs)}`;
  first.disk.createDirectories(directory, 0o700, 0);
  const recipient = /age1\w+/.exec(
    await insist(world, `server backup-key ${directory}/key`, first),
  );
  await insist(world, `server backup ${directory}/backup --recipient ${recipient}`, first);
  using _ = model.disrupt("restore", "none", []);
  for (const machine of [mesh.consul, ...mesh.servers]) {
    mesh.services.get(machine)?.disable();
    world.powerOff(machine);
    if (machine === mesh.consul) mesh.eraseConsul();
    else machine.disk.unlink(SERVER_STATE);
    machine.powerOn();
  }
  await mesh.require(
    `server restore ${directory}/backup --identity ${directory}/key --state-dir ${directory}/state ${mesh.consulOptions.join(" ")}`,
    first,
  );
  first.disk.link(SERVER_STATE, first.disk.get(`${directory}/state`));
  mesh.services.get(first)?.enable();
  await world.sleep(40_000);
  const [, id] =
    /server confirm (\w+)/.exec((await mesh.meshctl("server review", first)).out) ?? [];
  await mesh.require(`server confirm ${id} --reinstate operator/admin`, first);
  for (const other of others) {
    mesh.copyCa(first, other);
    mesh.services.get(other)?.enable();
  }
  world.finalChecks.delete("audit");
});

/** docs/operations/root-rotation.md#rotate-the-mesh-secret */
export const ROTATE_SECRET = stepKind(1, { on: anyServer }, async (world, { on }) => {
  const { mesh, model } = world;
  const services = mesh.servers.flatMap((one) => mesh.services.get(one) ?? []);
  using _ = model.disrupt("rotate-secret", "none", []);
  for (const service of services) service.disable();
  while (services.some(({ processes }) => processes.length > 0)) await world.sleep(500);
  await insist(world, `server rotate-secret ${mesh.consulOptions.join(" ")}`, world.machine(on));
  const path = `${SERVER_STATE}/ca/mesh-secret`;
  for (const { disk } of mesh.servers) disk.install(path, world.machine(on).disk.get(path).bytes);
  for (const service of services) service.enable();
});

function copyFiles(from: Machine, to: Machine, path: string): void {
  const { type, entries, bytes, uid } = from.disk.get(path, false);
  if (type === "file") to.disk.install(path, bytes, type, uid);
  for (const name of entries.keys()) copyFiles(from, to, `${path}/${name}`);
}

/** A copy of a connected host must harm no call (docs/operations/joining.md#cloned-machines). */
export const CLONE = stepKind(1, { on: anyHost }, async (world, { on }) => {
  const { mesh, model } = world;
  await world.sleep(Math.max(0, model.healthyFromMs - world.nowMs));
  const clone = mesh.addTemporaryHost();
  copyFiles(world.machine(on), clone, "/var/lib/ironmesh/agent");
  await mesh.startAgent(clone);
  await world.sleep(12_000);
  mesh.services.get(clone)?.disable();
  clone.powerOff();
});
