// Tests leave requests for a host with a pinned address. Two servers run their real routes and
// clone detectors on one record, in virtual time.
import { beforeEach, expect, test } from "bun:test";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { ApiError } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { serialFor } from "#registry/ca/membership-serial.ts";
import { CloneDetector, type Holder } from "#registry/push/clone-detector.ts";
import type { HostRecord } from "#registry/store/store.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { verified } from "#test/support/server/linked-servers.ts";
import { type AgentRoutesDeps, agentRoutes } from "./agent-routes.ts";

type Server = "a" | "b";
const [PINNED, SECOND, TRANSLATED, COPY] = ["10.0.0.1", "fd00::1", "203.0.113.7", "10.0.0.2"];
const HOST: HostRecord = {
  name: "vm1",
  serviceAccounts: [],
  joinedAtMs: 0,
  memberSinceMs: 0,
  addresses: [PINNED, SECOND],
  areAddressesPinned: true,
};
let record: HostRecord | undefined;
let holders: Map<Server, Holder>;
/** Servers that list a session of the host in Consul. Undefined: Consul is unavailable. */
let listed: Set<Server> | undefined;
let clock: VirtualClock;
let isOtherUp: boolean;

beforeEach(() => {
  [record, holders, listed, clock] = [HOST, new Map(), new Set(), new VirtualClock()];
  isOtherUp = true;
});

function connect(server: Server, remoteAddress: string | undefined): void {
  holders.set(server, { host: "vm1", remoteAddress, isAlive: async () => true });
  listed?.add(server);
}

/** The agent has stopped. Its server lists the session for `lateMs` more. */
function stop(server: Server, lateMs = 1_000): void {
  holders.delete(server);
  clock.after(lateMs, () => listed?.delete(server));
}

/** Returns `left`, or the error code. */
async function leave(server: Server, remoteAddress: string | undefined): Promise<string> {
  const clones = new CloneDetector({
    clock,
    log: SILENT_LOG,
    addressOf: () => PINNED,
    holderOf: () => holders.get(server),
  });
  const deps = {
    issuer: { trustDomain: "mesh.test" },
    store: { host: async () => record },
    hub: { cloneDetector: clones, recordOf: () => record },
    mesh: {
      removeHost: async () => {
        record = undefined;
        return ok({});
      },
    },
    meshSessions: {
      liveHere: async () => holders.get(server),
      liveElsewhere: async () => {
        const other = holders.get(server === "a" ? "b" : "a");
        await Promise.resolve();
        clock.pass(600);
        const sessions = other === undefined || !isOtherUp ? [] : [other];
        return { sessions, isComplete: isOtherUp };
      },
    },
    isElsewhere: async () => {
      if (listed === undefined) throw new Error("Consul is away");
      return listed.has(server === "a" ? "b" : "a");
    },
  } as unknown as AgentRoutesDeps;
  const peer = { ...verified(hostIdentity("mesh.test", "vm1")), serial: serialFor(HOST, "") };
  const request = new Request("https://server/v1/self", { method: "DELETE" });
  const response = await agentRoutes(deps).fetch(request, { peer, remoteAddress });
  expect(record === undefined).toBe(response.ok);
  return response.ok ? "left" : ((await response.json()) as ApiError).error.code;
}

test.each([PINNED, TRANSLATED])(
  "a clone cannot remove its original, which connects from %s, at either server",
  async (original) => {
    connect("a", original);
    connect("b", COPY);
    stop("b");
    for (const from of [COPY, original])
      for (const server of ["a", "b"] as const)
        expect(await leave(server, from)).toBe("serves_elsewhere");
  },
);

test("a clone does not remove an original that moves to this server during the wait", async () => {
  connect("a", PINNED);
  stop("a");
  clock.after(500, () => connect("b", PINNED));
  expect(await leave("b", COPY)).toBe("serves_elsewhere");
});

test("a leave request that waited does not remove a new host of that name", async () => {
  connect("a", TRANSLATED);
  stop("a");
  clock.after(500, () => {
    record = { ...HOST, memberSinceMs: clock.wallMs() };
  });
  expect(await leave("b", TRANSLATED)).toBe("not_a_host");
});

test("a clone does not remove its original while the list of sessions cannot be read", async () => {
  listed = undefined;
  expect(await leave("b", COPY)).toBe("store_unavailable");
});

for (const from of [PINNED, SECOND, TRANSLATED, undefined])
  for (const server of ["a", "b"] as const) {
    const name = `the host leaves from ${from ?? "loopback"} at server ${server}`;

    test(`${name} at once, when its agent stopped long ago`, async () => {
      const startMs = clock.nowMs();
      expect(await leave(server, from)).toBe("left");
      expect(clock.nowMs()).toBe(startMs);
    });

    test(`${name}, while server a still lists its ended session`, async () => {
      connect("a", from);
      stop("a");
      expect(await leave(server, from)).toBe("left");
    });
  }

test("the host leaves only at its own server while that lists its session and cannot be queried", async () => {
  connect("a", TRANSLATED);
  stop("a", 5_000);
  isOtherUp = false;
  expect(await leave("b", TRANSLATED)).toBe("session_elsewhere");
  expect(await leave("a", TRANSLATED)).toBe("left");
});

test("the host leaves from a stored address, while its clone has a session at another server", async () => {
  connect("b", COPY);
  expect(await leave("a", SECOND)).toBe("left");
});
