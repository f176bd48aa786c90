// Gives the agents and two Envoys the same features, and measures them in turns.
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, listening } from "#test/bench/hosts.ts";
import { agentsOf, type Lab } from "#test/bench/lab.ts";
import { declare } from "#test/bench/mesh.ts";
import { PEER_BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { alternate, type Contender, CPU, compare, type Pace, withCpu } from "#test/bench/turns.ts";
import { sendRequests, writeRequests } from "./requests.ts";
import type { Features } from "./scenario.ts";

const OUTBOUND_PORT = 8461;
const INBOUND_PORT = 8462;

/** A case that measures the CPU of these features at full load. */
export const featureCase =
  (title: string, makeFeatures: () => Features) =>
  async (lab: Lab, pace: Pace): Promise<Row[]> => {
    const features = makeFeatures();
    const { contenders, count, verify } = await startScenario(lab, features);
    const { requests = {}, send = sendRequests } = features;
    writeRequests(requests);
    const series = await alternate(contenders, pace, (contender, seconds) => {
      const [load, micros] = withCpu(contender, () => send(contender, seconds));
      count(contender, load.requests);
      return { [CPU]: micros / load.requests };
    });
    await verify();
    return compare(title, series);
  };

/** `verify` throws unless the features were in effect for all requests that were passed to `count`. */
export async function startScenario(lab: Lab, features: Features) {
  const contenders: Contender[] = [];
  for (const mesh of lab.meshes) {
    await features.prepare?.(mesh);
    const documents =
      features.resources?.(mesh.site).map((document) => JSON.stringify(document)) ?? [];
    if (documents.length > 0) await declare("scenario", documents.join("\n---\n"), mesh.site);
    contenders.push({ ...agentsOf(mesh), ...(await features.listener?.(mesh)) });
  }
  contenders.push(await startEnvoys(features));
  const sent = new Map<string, number>();
  return {
    contenders,
    count({ name }: Contender, requests: number): void {
      sent.set(name, (sent.get(name) ?? 0) + requests);
    },
    async verify(): Promise<void> {
      for (const contender of contenders)
        await features.verify?.(contender, features.requests ?? {}, sent.get(contender.name) ?? 0);
    },
  };
}

export function envoyProgram(): string {
  const program = process.env["IRONMESH_ENVOY"];
  if (program === undefined) throw new Error("IRONMESH_ENVOY is not set: use `npm run bench`");
  return program;
}

async function startEnvoys({ outbound, inbound }: Features): Promise<Contender> {
  const program = envoyProgram();
  const address = addressOf("b");
  const pids = [
    startEnvoy(program, "a", "outbound", {
      port: OUTBOUND_PORT,
      to: { address, port: INBOUND_PORT, tls: { certificate: "client" } },
      ...outbound,
    }),
    startEnvoy(program, "b", "inbound", {
      port: INBOUND_PORT,
      listenerTls: { certificate: "server", asksClients: true },
      to: { address, port: PEER_BACKEND_PORT },
      ...inbound,
    }),
  ];
  await listening("a", OUTBOUND_PORT);
  await listening("b", INBOUND_PORT);
  return { name: "Envoy", address: addressOf("a"), port: OUTBOUND_PORT, pids };
}
