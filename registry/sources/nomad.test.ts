// Tests the Nomad source against responses that a real Nomad does not give on demand.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { SeededRandom } from "../../agent/base/clock.ts";
import { SILENT_LOG } from "../../agent/base/log.ts";
import { VirtualClock } from "../../test/support/base/virtual-clock.ts";
import { NomadSource } from "./nomad.ts";
import type { Part } from "./source.ts";

const [GOOD, BAD] = ["a", "b"].map((digit) => `${digit}dccd0aa-9672-280a-e08a-e9378aec29f1`);
const RUNNING = { NodeID: "n", JobVersion: 0, DesiredStatus: "run", ClientStatus: "running" };
const RESPONSES: Readonly<Record<string, unknown>> = {
  "/v1/nodes": [{ ID: "n", Address: "10.0.0.1" }],
  "/v1/allocations": [GOOD, BAD].map((ID) => ({ ID, ...RUNNING })),
  [`/v1/allocation/${GOOD}`]: {
    Namespace: "default",
    TaskGroup: "g",
    Job: { ID: "api", TaskGroups: [{ Name: "g" }] },
    AllocatedResources: { Shared: {} },
  },
};

test("an allocation that Nomad fails to return blocks no other one, and is named", async () => {
  const server = createServer(({ url = "" }, response) => {
    const body = RESPONSES[new URL(url, "http://nomad").pathname];
    response.writeHead(body === undefined ? 500 : 200).end(JSON.stringify(body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  const clock = new VirtualClock();
  const source = new NomadSource(
    { name: "nomad", namespace: undefined, addresses: [`http://127.0.0.1:${port}`] },
    { clock, timers: clock, random: new SeededRandom(1), log: SILENT_LOG },
  );
  const empty: Part = { services: [], tasks: [], notes: [] };
  const stop = new AbortController();
  const { tasks, notes } = await new Promise<Part>((resolve, reject) => {
    const changed = (read: (stored: Part) => Part): void => resolve(read(empty));
    source
      .run({ changed, unavailable: reject, stored: async () => empty }, stop.signal)
      .catch(reject);
  });
  stop.abort();
  server.close();
  expect(tasks.map(({ id }) => id)).toEqual([GOOD as string]);
  expect(notes).toEqual([expect.stringContaining(`allocation ${BAD} could not be read`)]);
});
