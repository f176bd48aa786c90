// Tests the stages of `meshctl apply` and `meshctl rollout stage` with a real config server and a stub host.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { from, getting, RECORDING_HELLO, recordOf } from "#test/support/replay/records.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.joinAs("hello", "10.0.0.2", RECORDING_HELLO, "hello");
  await repo.mesh.apply([app("hello"), app("shop")]);
  repo.mesh.callRecords.set("hello", recordOf(getting(from("shop"), "/")));
});
afterAll(() => repo.close());

const limit = (requests: number) =>
  input({
    apiVersion: "ironmesh.dev/v1",
    kind: "RateLimit",
    metadata: { name: "hello", namespace: "default" },
    spec: { limits: [{ name: "all", requests }] },
  });

/** Runs `meshctl rollout stage VERB ID` while the apply waits. */
function stageAnd(verb: string) {
  const wait = async (printed: string) => {
    const command = `rollout stage ${verb} ${/staged change (\w+)/.exec(printed)?.[1]}`;
    expect((await repo.writer(command)).err).toContain("or an admin may end this change");
    expect((await repo.admin(command)).exitCode).toBe(0);
  };
  return repo.admin("apply -f -", {
    ...limit(100),
    user: { wait, type: async () => "" },
  });
}

test("a change of calls that do not occur now needs a confirmation, and then no stages", async () => {
  const { connection, calls } = getting(from("shop"), "/");
  const record = repo.mesh.callRecords.get("hello");
  const nightly = calls.map((call) => ({ ...call, idleMs: 86_400_000 }));
  repo.mesh.callRecords.set("hello", recordOf({ connection, calls: nightly }));
  const { exitCode, err } = await repo.admin("apply -f -", limit(200));
  expect([exitCode, err]).toEqual([1, expect.stringContaining("add --confirm unverified")]);
  expect(err).toMatch(/cannot verify .*rate limit default\/hello:all: .*from default\/shop/);
  expect((await repo.admin("apply --confirm unverified -f -", limit(200))).exitCode).toBe(0);
  expect((await repo.admin("rollout stage status --wait")).err).toContain("no such staged change");
  await repo.admin("delete ratelimit hello --yes");
  repo.mesh.callRecords.set("hello", record);
});

test.each([
  ["abort", 3, "aborted by", 2],
  ["promote", 0, "promoted by", 3],
])("`stage %s` makes apply and status exit with %d", async (verb, exitCode, note, count) => {
  const result = { exitCode, err: expect.stringContaining(note) };
  expect(await stageAnd(verb)).toMatchObject(result);
  expect(await repo.writer("rollout stage status --wait")).toMatchObject(result);
  expect((await repo.admin("rollout stage abort")).err).toContain("too late");
  expect(await repo.names()).toHaveLength(count);
});

test("`stage abort` names a host that has not received the rollback", async () => {
  let printed = "";
  const wait = async () => {
    repo.mesh.agent("hello").socket.terminate();
    printed = (await repo.admin("rollout stage abort")).err;
  };
  await repo.admin("apply -f -", {
    ...limit(50),
    user: { wait, type: async () => "" },
  });
  expect(printed).toMatch(/disconnected .*hello/);
});

test("a second change of the namespace waits until the pending one has ended", async () => {
  await repo.mesh.connect("hello", {});
  const { stdin } = limit(20);
  await repo.mesh.request("POST", "/v1/apply", { documents: [JSON.parse(stdin)] });
  let polls = 0;
  const wait = async () => {
    if (++polls === 3) await repo.admin("rollout stage abort");
  };
  const result = await repo.admin("apply -f -", {
    ...limit(1_000),
    user: { wait, type: async () => "" },
  });
  expect(result).toMatchObject({
    exitCode: 0,
    err: expect.stringContaining("waiting for another"),
  });
  expect(polls).toBe(3);
});
