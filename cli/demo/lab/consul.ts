// Runs a real Consul in the demo: one server on the config server's host, reached over loopback
// like a local Consul agent.
import { writeFileSync } from "node:fs";
import { hostNamed, namespaceOf, RUN_DIRECTORY, SERVER_HOST, UID } from "#cli/demo/parts/layout.ts";
import { pathOf } from "#cli/demo/parts/system-programs.ts";
import { Daemon } from "./daemon.ts";
import { CONSUL_IN_HOST, type Lab, privateDirectory } from "./lab.ts";
import { logPath } from "./run-directory.ts";
import { until } from "./until.ts";

export const CONSUL_ADDRESS = "http://127.0.0.1:8500";
/** The config server's options for this Consul. */
export const ON_CONSUL = ["--registry", "consul", "--consul-address", CONSUL_ADDRESS];
const READY_WITHIN_MS = 20_000;

const HOW_TO_GET_ONE =
  "run `bash test/peers/consul` in the Ironmesh checkout to fetch one, or install Consul; then set IRONMESH_CONSUL to its path, or put it on the PATH";
export const NO_CONSUL = `Cannot find the Consul executable: ${HOW_TO_GET_ONE}.`;

/** Path of the Consul executable on this machine, if any. */
export const findConsul = (): string | undefined =>
  process.env["IRONMESH_CONSUL"] || pathOf("consul");

/** Its data directory persists across restarts. */
export const consulDaemon = (lab: Lab): Daemon =>
  new Daemon(async () => {
    const directory = `${RUN_DIRECTORY}/${SERVER_HOST}/consul`;
    await privateDirectory(directory, UID.consul);
    const config = `${RUN_DIRECTORY}/${SERVER_HOST}/consul.json`;
    writeFileSync(config, JSON.stringify(configOf(`${directory}/data`)), { mode: 0o644 });
    return lab.spawn(where(), [CONSUL_IN_HOST, "agent", `-config-file=${config}`], {
      uid: UID.consul,
      env: { HOME: "/nonexistent" },
      log: logPath("consul"),
    });
  });

/** Waits until Consul has elected itself leader and serves requests. */
export const untilConsulServes = (lab: Lab): Promise<void> =>
  until("Consul", READY_WITHIN_MS, async () => {
    const command = [CONSUL_IN_HOST, "kv", "get", "-keys", `-http-addr=${CONSUL_ADDRESS}`, ""];
    const { code, stderr } = await lab.run(where(), command, { uid: UID.consul });
    return code === 0 && stderr === "";
  });

const where = (): string => namespaceOf(hostNamed(SERVER_HOST));

const configOf = (dataDirectory: string) => ({
  server: true,
  bootstrap_expect: 1,
  node_name: SERVER_HOST,
  data_dir: dataDirectory,
  bind_addr: "127.0.0.1",
  client_addr: "127.0.0.1",
  ports: { http: 8500, grpc: -1, dns: -1, serf_wan: -1 },
  // Fast elections. SIGTERM must not make it leave the cluster.
  performance: { raft_multiplier: 1 },
  leave_on_terminate: false,
  disable_update_check: true,
  ui: false,
});
