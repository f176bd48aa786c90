// Tests which of the kernel's sockets become recorded calls.
import { expect, test } from "bun:test";
import { ok } from "#agent/base/result.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type BypassDeps, withBypasses } from "./bypassing-calls.ts";

const SS = `
LISTEN 0 5 *:5432 *:* uid:7 ino:1
ESTAB 0 0 10.0.0.1:5432 10.0.0.2:40001 uid:7 ino:2
ESTAB 0 0 10.0.0.1:40002 192.0.2.1:8500 uid:7 ino:3
ESTAB 0 0 10.0.0.1:40003 192.0.2.2:443 uid:8 ino:4 cgroup:/jobs.slice/sync.service
ESTAB 0 0 10.0.0.1:40004 192.0.2.3:443 ino:5
ESTAB 0 0 10.0.0.1:40005 192.0.2.4:443 uid:7 ino:6
ESTAB 0 0 127.0.0.1:14481 10.0.0.1:40005 uid:99 ino:7
ESTAB 0 0 10.0.0.1:40006 192.0.2.4:443 uid:99 ino:8
ESTAB 0 0 10.0.0.1:40007 192.0.2.5:25 uid:7 ino:9
ESTAB 0 0 10.0.0.1:40008 198.51.100.1:443 uid:7 ino:10
ESTAB 0 0 10.0.0.1:40009 192.0.2.6:443 uid:9 ino:11
CLOSE-WAIT 0 0 10.0.0.1:40010 192.0.2.7:443 uid:7 ino:12
`;
const workload = (name: string, selector: object, ports: object[] = []) => ({
  namespace: "default",
  name,
  identity: name,
  selector,
  ports,
  authorization: { allow: [], deny: [] },
});

async function record(mode: string, code = 0) {
  const deps = {
    snapshot: {
      host: { identity: "host", addresses: ["10.0.0.1"] },
      workloads: [
        workload("db", { is: "user", user: "postgres" }, [{ appPort: 5432, mtls: "permissive" }]),
        workload("jobs", { is: "slice", slice: "jobs.slice" }),
      ],
    },
    settings: {
      agentUid: 99,
      mode,
      exclusions: { uids: [9], ports: [25], cidrs: ["198.51.100.0/24"] },
    },
    runner: { run: async () => ({ code, stdout: SS, stderr: "" }) },
    timers: new VirtualClock(),
    uidOf: () => 7,
  };
  const empty = Promise.resolve(ok({ groups: [], dropped: 0, overMs: 1 }));
  const result = await withBypasses(empty, deps as unknown as BypassDeps);
  if (!result.ok) throw new Error(result.error);
  return result.value;
}

const INBOUND = "10.0.0.2 -> 10.0.0.1:5432";

test.each([
  ["declared", [INBOUND]],
  ["all", [INBOUND, "db -> 192.0.2.1:8500", "jobs -> 192.0.2.2:443", "host -> 192.0.2.3:443"]],
])(
  "in the mode %s, the record gets the connections that the redirect has missed",
  async (mode, expected) => {
    const { groups } = await record(mode);
    const texts = groups.map(
      ({ connection: c }) => `${c.caller ?? c.source} -> ${c.destination}:${c.port}`,
    );
    expect(texts).toEqual(expected);
  },
);

test("a record says that it lacks calls if the sockets cannot be listed", async () => {
  expect(await record("all", 1)).toMatchObject({ groups: [], dropped: 1 });
});
