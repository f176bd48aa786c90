// The mesh must keep every connection that hosts without agents keep through the same fault
// (twin-lab.ts). TWIN_FAULTS=long selects the large tier's durations. `-t` selects faults.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun } from "#test/support/hosts/hosts.ts";
import { busyFlows, clearResets, NETWORK_FAULTS, resetFlow } from "./network-faults.ts";
import { TwinLab } from "./twin-lab.ts";
import { TWIN_PORTS } from "./twin-protocol.ts";

type Case = readonly [fault: keyof typeof NETWORK_FAULTS, host: Member, ...seconds: number[]];

const SHORT: readonly Case[] = [
  ["silent drop", "b", 6],
  ["link down", "a", 3],
  ["machine pause", "b", 5],
  ["10 % loss", "b", 5],
];
const LONG: readonly Case[] = [
  ["silent drop", "b", 1.7, 10, 30, 120],
  ["link down", "a", 1.7, 10, 30, 120],
  ["machine pause", "a", 5, 30],
  ["machine pause", "b", 5, 30],
  ["10 % loss", "b", 300],
];
const LIMIT_MS = 600_000;
const MESH_PORT = 15_008;

timed(await canRun("twin"), "the mesh keeps what its twin keeps", () => {
  let mesh: Mesh;
  let twin: TwinLab;
  beforeAll(async () => {
    mesh = await Mesh.up();
    twin = await TwinLab.beside(mesh);
  }, LIMIT_MS);
  afterAll(() => Promise.all([twin?.down(), mesh?.down()]), LIMIT_MS);

  for (const [fault, host, ...durations] of process.env["TWIN_FAULTS"] === "long" ? LONG : SHORT)
    for (const seconds of durations)
      test(
        `${fault} for ${seconds} s at host ${host}`,
        async () => {
          const losses = await twin.lossesThrough(() =>
            twin.onBoth((hosts) => NETWORK_FAULTS[fault](hosts, host, seconds * 1_000)),
          );
          // An agent has acknowledged the last request of redis-cli, so its keepalive of 30 s decides.
          const mayTimeOut = seconds >= 30 && fault !== "10 % loss";
          const onlyWithMesh = losses.onlyWithMesh.filter(
            (loss) => !(mayTimeOut && /^busy redis-cli.*(timed out|recv timeout)/.test(loss)),
          );
          expect({ ...losses, onlyWithMesh }).toEqual({ withoutMesh: [], onlyWithMesh: [] });
        },
        LIMIT_MS,
      );

  test(
    "a firewall resets one flow",
    async () => {
      const losses = await twin.lossesThrough(async () => {
        // Until the first calls of idle connections no longer count as recent.
        await sleep(1_500);
        const [flow = 0] = await busyFlows(twin.bare, TWIN_PORTS.tcp);
        await resetFlow(twin.bare, flow, TWIN_PORTS.tcp);
        // The firewall could hit any session, so each has its turn.
        const sessions = await busyFlows(mesh.hosts, MESH_PORT);
        expect(sessions).not.toBeEmpty();
        for (const session of sessions) await resetFlow(mesh.hosts, session, MESH_PORT);
      });
      await twin.onBoth(clearResets);
      expect(losses).toEqual({
        withoutMesh: [expect.stringMatching(/^busy TCP/)],
        onlyWithMesh: [],
      });
    },
    LIMIT_MS,
  );
});
