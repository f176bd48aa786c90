// A real Nomad on one host of a mesh. It runs the app that the TaskWorkload selects.
import { execFileSync, spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { basename } from "node:path";
import { cgroupRoot } from "#agent/os/host/slice.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { Mesh } from "./mesh.ts";
import { TASK, TASK_HOST } from "./topology.ts";

const START_MAX_MS = 90_000;

const urlOf = (mesh: Mesh): string => `http://${mesh.machines[TASK_HOST].address}:4646`;
const cgroupOf = ({ files, directory }: Mesh): string =>
  `${basename(files.directory)}${basename(directory)}.slice`.replaceAll("-", "");

/** Writes the config server's file of sources, and returns its path. */
export function writeSources(mesh: Mesh): string {
  const path = `${mesh.directory}/sources.yaml`;
  const nomad = { addresses: [urlOf(mesh)], cgroupRoot: cgroupOf(mesh) };
  writeFileSync(path, JSON.stringify({ sources: [{ name: "nomad", nomad }] }), { mode: 0o600 });
  return path;
}

/** Starts Nomad and submits the job. Removes their cgroups when the benchmark exits. */
export async function startNomad(mesh: Mesh): Promise<void> {
  const { address } = mesh.machines[TASK_HOST];
  writeFileSync(
    `${mesh.directory}/nomad.hcl`,
    `data_dir = "/run/nomad"
     disable_update_check = true
     advertise { http = "${address}" rpc = "${address}" serf = "${address}" }
     # A missed heartbeat on a busy machine would restart the task.
     server { enabled = true bootstrap_expect = 1 num_schedulers = 1 heartbeat_grace = "1h" }
     client {
       enabled = true network_interface = "eth0" cgroup_parent = "${cgroupOf(mesh)}" cpu_total_compute = 4000
       options { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" "driver.allowlist" = "raw_exec" }
     }
     consul { auto_advertise = false server_auto_join = false client_auto_join = false }
     plugin "raw_exec" { config { enabled = true } }`,
  );
  const platforms = execFileSync("bash", ["test/peers/platforms"], { encoding: "utf8" }).trim();
  const script = `mount -t tmpfs none /run; exec ${platforms}/bin/nomad agent -config ${mesh.directory}/nomad.hcl >&2`;
  const daemon = mesh.spawn(TASK_HOST, "nomad", { uid: 0 }, `sh -ec '${script}'`);
  process.on("exit", () => {
    daemon.signal("SIGKILL");
    const remove = 'echo 1 > "$0/cgroup.kill"; sleep 1; find "$0" -depth -type d -delete';
    spawnSync("sh", ["-c", remove, `${cgroupRoot()}/${cgroupOf(mesh)}`]);
  });
  const request = { method: "POST", body: JSON.stringify(jobOf(mesh.files.directory)) };
  const submit = () => fetch(`${urlOf(mesh)}/v1/jobs`, request).catch(() => undefined);
  await eventually("Nomad accepts the job", async () => (await submit())?.ok, START_MAX_MS);
}

function jobOf(directory: string) {
  const Config = { command: `${directory}/runtime`, args: [`${directory}/app.js`, TASK.name] };
  const group = {
    Name: "main",
    Tasks: [{ Name: "app", Driver: "raw_exec", Config }],
    Networks: [{ ReservedPorts: [{ Label: "http", Value: TASK.port }] }],
  };
  return { Job: { ID: TASK.name, Datacenters: ["dc1"], TaskGroups: [group] } };
}
