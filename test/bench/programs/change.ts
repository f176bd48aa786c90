// A benchmark client, run inside host b: `bun change.ts AGENTS ROUNDS`. It applies successive
// changes of one resource, and prints each one's time from the request to the last agent's ACK. It
// needs the operator's context in the environment.
import { setTimeout } from "node:timers/promises";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { chooseContext } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";

const POLL_MS = 20;
const GIVES_UP_MS = 20_000;
/**
 * The pause between two changes, in which the agents write the last one to disk and become idle.
 */
const REST_MS = 1_000;

const [agents, rounds] = process.argv.slice(2).map(Number) as [number, number];
const client = new ServerClient(chooseContext(process.env, process.env["IRONMESH_CONTEXT"]));

const change = (round: number): ResourceDocument => ({
  apiVersion: "networking.istio.io/v1",
  kind: "DestinationRule",
  metadata: { name: "backend", namespace: "default" },
  spec: {
    host: "backend",
    trafficPolicy: { connectionPool: { tcp: { maxConnections: 10_000 + round } } },
  },
});

async function untilAcked(version: number): Promise<void> {
  const startedMs = performance.now();
  for (;;) {
    const { hosts } = await client.v1.status.$get();
    const acked = hosts.filter((host) => (host.ackedVersion ?? -1) >= version);
    if (acked.length >= agents) return;
    if (performance.now() - startedMs > GIVES_UP_MS)
      throw new Error(`${acked.length} of ${agents} agents run version ${version}`);
    await setTimeout(POLL_MS);
  }
}

const took: number[] = [];
for (let round = 0; round < rounds; round++) {
  await setTimeout(REST_MS);
  const startedMs = performance.now();
  const { version } = await client.v1.apply.$post({
    json: { documents: [change(round)] },
    query: {},
  });
  await untilAcked(version);
  took.push(performance.now() - startedMs);
}
console.log(`took ${JSON.stringify(took)}`);
