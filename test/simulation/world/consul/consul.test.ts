// Sends the same requests to the simulated and to a real Consul, and compares the responses.
import { expect } from "bun:test";
import fc from "fast-check";
import { fullTierTest, propertyRuns } from "#test/support/base/full-tier.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { SimulatedConsul } from "./consul.ts";
import { RecordingClient } from "./recording-client.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
let real: TestConsul;
beforeAll(async () => {
  real = await TestConsul.start();
  // Consul updates its own node once more after its start, which changes the index of nodes.
  while (!JSON.stringify(await real.request("GET", "/v1/catalog/nodes")).includes("segment"))
    await Bun.sleep(50);
});
afterAll(() => real.stop());

interface Control {
  nowMs(): number;
  pass(ms: number): unknown;
  restart(): unknown;
}
type Step = (client: RecordingClient, control: Control) => Promise<unknown>;
const NODES = ["m", "n"];
let runs = 0;

async function expectSame(...steps: readonly Step[]): Promise<void> {
  const prefix = `run-${runs++}/`;
  const run = async (client: RecordingClient, control: Control) => {
    // The real Consul is shared, so each run begins with a change to every table.
    const reset = [
      put("z", ""),
      ...NODES.flatMap((n) => [register(n, {}, "passing"), deregister(n)]),
    ];
    for (const step of [...reset, ...steps]) await step(client, control);
    return client.responses();
  };
  const clock = new VirtualClock();
  const consul = new SimulatedConsul({ clock, timers: clock });
  const { signal } = new AbortController();
  const simulated = await run(
    new RecordingClient(prefix, (method, url, body) =>
      consul.respond({ method, url, body: Buffer.from(body ?? ""), signal }),
    ),
    { nowMs: () => clock.nowMs(), pass: (ms) => clock.pass(ms), restart: () => consul.restart() },
  );
  const expected = await run(
    new RecordingClient(prefix, async (method, url, body) => {
      const response = await fetch(real.url + url, { method, body });
      return {
        status: response.status,
        headers: response.headers.toJSON(),
        body: await response.text(),
      };
    }),
    {
      nowMs: () => performance.now(),
      pass: Bun.sleep,
      restart: () => real.kill().then(() => real.resume()),
    },
  );
  expect(simulated).toEqual(expected);
}

const get =
  (path: string): Step =>
  (client) =>
    client.send("GET", path);
const write =
  (path: string, body?: unknown): Step =>
  (client) =>
    client.send("PUT", path, body);
const put = (key: string, value: string) => write(`kv/~${key}`, value);
const acquire = (key: string, value: string, session: number) =>
  write(`kv/~${key}?acquire=@${session}`, value);
const createSession = (LockDelay: string, TTL = "3600s") =>
  write("session/create", { Name: "test", Behavior: "delete", TTL, LockDelay });
/** A `cas` uses the index at which the client last saw the key. */
const transact =
  (operations: readonly (readonly [verb: string, key: string, value: string])[]): Step =>
  (client) =>
    client.send(
      "PUT",
      "txn",
      operations.map(([Verb, key, value]) => ({
        KV: { Verb, Key: `~${key}`, Value: btoa(value), Index: client.lastIndexOf(key) },
      })),
    );
const SERVICE = {
  ID: "1",
  Service: "web",
  Address: "10.0.0.9",
  Port: 80,
  Tags: [],
  Meta: { ironmesh: "1" },
  Weights: { Passing: 1, Warning: 1 },
};
const register = (Node: string, service?: object, Status?: string, Address = "10.0.0.1") =>
  write("catalog/register", {
    Node,
    Address,
    NodeMeta: { ironmesh: "1" },
    Service: service && { ...SERVICE, ...service },
    Check: Status && { Node, CheckID: "agent", Name: "agent", Status, Output: Status },
  });
const deregister = (Node: string, ServiceID?: string) =>
  write("catalog/deregister", { Node, ServiceID });

const oneOf = fc.constantFrom;
/** Follows each random write with all of `reads`. */
const expectSameForRandom = (writes: fc.Arbitrary<Step>, first: Step[], reads: string[]) =>
  fc.assert(
    fc.asyncProperty(fc.array(writes, { maxLength: 25, size: "max" }), (steps) =>
      expectSame(...first, ...steps.flatMap((step) => [step, ...reads.map(get)])),
    ),
    propertyRuns(20),
  );

test("the simulated Consul matches Consul for random keys, transactions and locks", () => {
  const [key, value, session] = [oneOf("a", "a/b", "c"), oneOf("", "x", "y"), fc.nat(2)];
  // Servers encrypt each value with a new nonce, so no transaction repeats one. Consul 1.7 would
  // report a new index for it, and later versions the old one.
  let nonce = 0;
  const sealed = value.map((text) => text + nonce++);
  const operation = fc.tuple(oneOf("set", "cas", "delete", "get-tree"), key, sealed);
  const writes = fc.oneof(
    fc.tuple(key, value).map((args) => put(...args)),
    fc.tuple(key, value, session).map((args) => acquire(...args)),
    fc.array(operation, { minLength: 1, maxLength: 4 }).map(transact),
    fc.tuple(oneOf("renew", "destroy"), session).map(([verb, i]) => write(`session/${verb}/@${i}`)),
  );
  const sessions = ["0s", "0s", "60s"].map((delay) => createSession(delay));
  return expectSameForRandom(writes, sessions, ["kv/~a", "kv/~a?recurse", "kv/~?keys"]);
});

test("the simulated Consul matches Consul for random registrations", () => {
  const [node, id] = [oneOf(...NODES), oneOf("1", "2")];
  const service = fc.record({ ID: id, Service: oneOf("web", "db"), Tags: fc.subarray(["v1"]) });
  const writes = fc.oneof(
    fc
      .tuple(
        node,
        fc.option(service, { nil: undefined }),
        oneOf(undefined, "passing", "critical"),
        oneOf("10.0.0.1", "10.0.0.2"),
      )
      .map((args) => register(...args)),
    fc.tuple(node, oneOf(undefined, "1", "2")).map((args) => deregister(...args)),
  );
  const reads = [
    "catalog/services",
    "catalog/nodes",
    "catalog/node/n",
    "health/state/any",
    "health/service/web",
  ];
  return expectSameForRandom(writes, [], reads);
});

test("the simulated Consul has Consul's limits and filters", () => {
  const pairs = (length: number) => Array.from({ length }, (_, i) => [`k${i}`, "x"] as const);
  return expectSame(
    ...[0, 1].flatMap((excess) => [
      put("a", "x".repeat(524_288 + excess)),
      transact([["set", "a", "x".repeat(393_100 + 100 * excess)]]),
      transact(pairs(64 + excess).map((pair) => ["set", ...pair] as const)),
      createSession("1s", `${10 - excess}s`),
      createSession("1s", `${86_400 + excess}s`),
      register("n", { Meta: Object.fromEntries(pairs(64 + excess)) }),
      register("n", { Meta: { ["k".repeat(128 + excess)]: "" } }),
      register("n", { Meta: { k: "é".repeat(256 + excess) } }),
    ]),
    register("n", { Weights: { Passing: 65_535, Warning: 1 } }, "passing"),
    get("catalog/nodes?filter=ironmesh not in Meta"),
    get('catalog/nodes?filter=Node == "n"'),
    get('health/state/any?filter=CheckID == "agent"'),
  );
});

test("the simulated Consul excludes and delays a lock's next holder like Consul", () =>
  expectSame(
    ...["60s", "50ms", "0s"].map((delay) => createSession(delay)),
    acquire("a", "", 0),
    acquire("b", "", 1),
    acquire("a", "", 2),
    write("session/destroy/@0"),
    write("session/destroy/@1"),
    async (_, { pass }) => pass(100),
    acquire("a", "", 2),
    acquire("b", "", 2),
    acquire("c", "", 0),
    get("kv/~?recurse"),
  ));

test("a blocking query of the simulated Consul ends at a change or after its wait, like Consul's", () => {
  const watch =
    (path: string, wait: string, ...steps: Step[]): Step =>
    async (client, control) => {
      const { index } = await client.send("GET", path);
      const waiting = client.send("GET", `${path}&index=${index}&wait=${wait}`);
      for (const step of steps) {
        await control.pass(25);
        await step(client, control);
      }
      await waiting;
      await client.send("GET", path); // Another index shows that the query ended too early.
    };
  const same = register("n", {}, "passing");
  return expectSame(
    watch("kv/~a?", "600s", put("a", "x")),
    watch("kv/~a?", "20ms", put("b", "x")),
    watch("kv/~a?", "600s", put("a", "x"), put("b", "y"), put("a", "y")),
    watch("kv/~a?", "600s", transact([["delete", "a", ""]])),
    same,
    watch('health/state/any?filter=CheckID == "none"', "600s", same),
    watch("catalog/services?", "600s", same, register("n", { Port: 81 })),
    deregister("n", "1"),
    get("health/state/any"),
    watch('catalog/nodes?filter=Node == "none"', "600s", same, deregister("n")),
  );
});

// It waits for over 20 s.
fullTierTest(!lacksConsul())(
  "a session of the simulated Consul expires twice its TTL after a restart, like Consul's",
  () =>
    expectSame(createSession("1s", "10s"), acquire("a", "x", 0), async (client, control) => {
      const { index } = await client.send("GET", "kv/~a");
      await control.pass(2_000);
      const startMs = control.nowMs();
      await control.restart();
      const waiting = client.send("GET", `kv/~a?index=${index}&wait=600s`);
      while (Bun.peek.status(waiting) === "pending") await control.pass(100);
      expect(control.nowMs() - startMs).toBeGreaterThanOrEqual(20_000);
      await client.send("PUT", "session/renew/@0");
    }),
);
