// Tests the Nomad source against responses that a real Nomad does not give on demand.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { NomadSource } from "./nomad.ts";
import type { Part } from "./source.ts";

const [GOOD, BAD] = ["a", "b"].map((digit) => `${digit}dccd0aa-9672-280a-e08a-e9378aec29f1`);
const RUNNING = {
  Namespace: "default",
  NodeID: "n",
  JobVersion: 0,
  DesiredStatus: "run",
  ClientStatus: "running",
};
const detailOf = (group: object) => ({
  Namespace: "default",
  TaskGroup: "g",
  Job: { ID: "api", TaskGroups: [{ Name: "g", ...group }] },
  AllocatedResources: { Shared: {} },
});

/** Runs the source until a report satisfies `isLast`. Each report advances the clock by 1 s. */
async function watch(responses: Record<string, unknown>, isLast: (part: Part) => boolean) {
  responses["/v1/nodes"] = [{ ID: "n", Address: "10.0.0.1" }];
  const server = createServer(({ url = "" }, response) => {
    const body = responses[new URL(url, "http://nomad").pathname];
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
  const last = await new Promise<Part>((resolve, reject) => {
    const changed = (read: (stored: Part) => Part): void => {
      const whole = read(empty);
      const part = { ...whole, tasks: whole.tasks.filter(({ isNode }) => !isNode) };
      if (isLast(part)) resolve(part);
      else setImmediate(() => clock.pass(1_000));
    };
    source
      .run({ changed, unavailable: reject, stored: async () => empty }, stop.signal)
      .catch(reject);
  });
  stop.abort();
  server.close();
  return last;
}

test("an allocation that Nomad fails to return blocks no other one, and is named", async () => {
  const responses = {
    "/v1/allocations": [GOOD, BAD].map((ID) => ({ ID, ...RUNNING })),
    [`/v1/allocation/${GOOD}`]: detailOf({}),
  };
  const { tasks, notes } = await watch(responses, () => true);
  expect(tasks.map(({ id }) => id)).toEqual([GOOD as string]);
  expect(notes).toEqual([expect.stringContaining(`allocation ${BAD} could not be read`)]);
});

test.each([
  ["success", true],
  ["failure", false],
])(
  "the checks of an allocation that its deployment calls healthy are read at once: %s",
  async (Status, isReady) => {
    const responses: Record<string, unknown> = {
      "/v1/allocations": [],
      [`/v1/allocation/${GOOD}`]: detailOf({
        Services: [{ Name: "api", Provider: "nomad", Checks: [{}] }],
      }),
      [`/v1/client/allocation/${GOOD}/checks`]: { check: { Status } },
    };
    const { tasks } = await watch(responses, (part) => {
      responses["/v1/allocations"] = [
        { ID: GOOD, ...RUNNING, DeploymentStatus: { Healthy: true } },
      ];
      return part.tasks.length > 0;
    });
    expect(tasks).toMatchObject([{ isReady }]);
  },
);
