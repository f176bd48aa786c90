// Three config servers over one real Consul.
import { execFileSync } from "node:child_process";
import { TestConsul } from "#test/support/server/consul.ts";
import type { Contender } from "./fleet.ts";
import { CONSUL_ADDRESS } from "./network.ts";
import { copyState } from "./prepared-mesh.ts";
import { Server } from "./server.ts";

export interface ConsulServers {
  /** The first one starts first, so it writes Consul's catalog. */
  readonly servers: readonly [Server, Server, Server];
  stop(): Promise<void>;
}

/**
 * `embedded` is a state directory whose mesh is migrated to Consul. The migration uses a copy of
 * it.
 */
export async function startConsulServers(
  { meshctl, directory }: Contender,
  embedded: { readonly stateDir: string },
): Promise<ConsulServers> {
  const consul = await TestConsul.start({ config: { client_addr: "0.0.0.0" } });
  const url = consul.url.replace("127.0.0.1", CONSUL_ADDRESS);
  const words = ["--registry", "consul", "--consul-address", url];
  const stateDir = copyState(embedded, directory);
  const [program = "", ...script] = meshctl;
  execFileSync(program, [...script, "server", "migrate", "--state-dir", stateDir, ...words], {
    stdio: "pipe",
  });
  const start = () => new Server(meshctl, copyState({ stateDir }, directory), words).start();
  const servers = [await start(), ...(await Promise.all([start(), start()]))] as const;
  const stop = async (): Promise<void> => {
    for (const server of servers) await server.stop();
    await consul.stop();
  };
  return { servers, stop };
}
