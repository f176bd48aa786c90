// Generates meshes and changes, and sends requests through the real data path before and after each.
// No client may gain access unless a policy names it, or the review asks for a confirmation.
// test/e2e/security/generated-access.test.ts adds real agents, and hosts that close their ports.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { readWorkload } from "#agent/api/resource.ts";
import { DecisionHost } from "#test/support/policy/decision-host.ts";
import {
  changes,
  documentsOf,
  type GeneratedMesh,
  HOSTS,
  isNamed,
  meshes,
  PORTS,
  REQUESTS,
  STRANGER,
} from "#test/support/policy/generated-mesh.ts";
import { parseAll, reviewOf } from "#test/support/policy/reviewed-change.ts";

const CLIENTS = [
  "plaintext from 10.79.1.9",
  `plaintext from ${STRANGER}`,
  "default/ann",
  "default/bob from 10.79.1.9",
  "other/eve",
];

/** The calls that reach the apps, which listen at all ports of all hosts, whatever the mesh declares. */
async function accessIn(mesh: GeneratedMesh): Promise<Set<string>> {
  const resources = parseAll(documentsOf(mesh));
  const policies = resources.filter(({ kind }) => kind !== "Workload");
  const calls = CLIENTS.flatMap((client) =>
    Object.entries(REQUESTS).map(([request, bytes]) => ({ client, request, bytes })),
  );
  const reached = new Set<string>();
  for (const host of HOSTS) {
    const workload = resources.find(({ metadata }) => metadata.name === mesh[host]);
    const agent =
      workload &&
      new DecisionHost([
        { ...workload, spec: { ...readWorkload(workload), hosts: ["vm"] } },
        ...policies,
      ]);
    for (const port of PORTS)
      for (const { client, request, bytes } of calls) {
        const guard = mesh[`${mesh[host]} ${port}`] ? agent : undefined;
        if (await reaches(guard, client, port, bytes))
          reached.add(`${client}: ${request} at ${host}:${port}`);
      }
  }
  return reached;
}

/** A client may send its request as HTTP or as opaque bytes. */
async function reaches(
  agent: DecisionHost | undefined,
  client: string,
  port: number,
  bytes: string,
) {
  if (agent === undefined) return true;
  for (const isHttp of [true, false])
    if ((await agent.send(client, port, bytes, isHttp)).app !== "") return true;
  return false;
}

test("no client gains access unless a policy names it, or the review asks", async () => {
  const property = fc.asyncProperty(meshes, changes, async (before, change) => {
    const after = { ...before, ...change };
    fc.pre(`${documentsOf(before)}` !== `${documentsOf(after)}`);
    const { opened, weakened } = await reviewOf(documentsOf(before), documentsOf(after));
    fc.pre(opened === undefined && weakened === undefined);
    const gained = [...(await accessIn(after)).difference(await accessIn(before))];
    expect(gained.filter((call) => !isNamed(call, after))).toEqual([]);
  });
  const numRuns = Number(process.env["REVIEW_RUNS"] ?? 90);
  // Only changes that pass without a question count as runs, so a review that mostly asks exhausts the skips.
  await fc.assert(property, { numRuns, maxSkipsPerRun: 3 });
}, 600_000);
