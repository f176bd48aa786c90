// A Consul and a second config server on host c of a Mesh.
import { type ChildProcess, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync } from "node:fs";
import { ADDRESS, eventually, type Hosts } from "#test/support/hosts/hosts.ts";
import { consulExecutable } from "#test/support/server/consul.ts";
import type { Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

export const SECOND_PORT = 15_011;
export const ON_CONSUL = ["--registry", "consul", "--consul-address", "http://127.0.0.1:8500"];

export const startConsul = (hosts: Hosts): Promise<void> => startConsulWith(hosts, []);

export async function startConsulWith(hosts: Hosts, flags: readonly string[]): Promise<void> {
  const command = [consulExecutable(), "agent", "-dev", "-bind=127.0.0.1", "-client=127.0.0.1"];
  hosts.spawn("c", [...command, ...flags], { uid: 0, log: "consul" });
  await eventually(
    "Consul elects a leader",
    async () => {
      const leader = ["curl", "-s", "http://127.0.0.1:8500/v1/status/leader"];
      return (await hosts.run("c", leader, { uid: 0 })).stdout.includes(":8300");
    },
    20_000,
  );
}

/** A later call starts it again, with its own state. */
export async function startSecondServer(
  mesh: Mesh,
  flags: readonly string[] = [],
): Promise<ChildProcess> {
  const state = mesh.stateOf("server-2");
  if (!existsSync(state)) {
    mkdirSync(state, { mode: 0o700 });
    cpSync(`${mesh.stateOf("server")}/ca`, `${state}/ca`, { recursive: true });
    spawnSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
  }
  const starts = () => mesh.log("server-2").split(/^config server /m).length;
  const before = starts();
  const words = ["--state-dir", state, "--advertise", ADDRESS.c, ...ON_CONSUL];
  const listen = ["--listen", `0.0.0.0:${SECOND_PORT}`];
  if (mesh.executable === undefined) throw new Error("run `npm run build` first");
  const command = [mesh.executable, "server", ...words, ...listen, ...flags];
  const child = mesh.hosts.spawn("c", command, { uid: UID.server, log: "server-2" });
  await eventually("the second server starts", () => starts() > before, 20_000);
  return child;
}
