// Tests that a bulk transfer moves to a mesh connection of its own when it delays other streams.
import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { MovingMesh } from "#test/support/mesh/moving-mesh.ts";

const BODY = new Uint8Array(randomBytes(3 << 20));
const BODY_TEXT = Buffer.from(BODY).toString("latin1");

/** Sends BODY beside small messages. `act` runs before each of those. Returns the mesh ports in use. */
function transfer(mesh: MovingMesh, from: "client" | "app", act = (_step: number) => {}): number {
  const to = from === "client" ? "app" : "client";
  const [bulk, small] = [mesh.connect("mesh"), mesh.connect("mesh")];
  const ports = new Set<number>();
  mesh.fabric.faultAt = ({ mesh: peer, fromPort }) => {
    if (peer !== undefined && fromPort > 0) ports.add(fromPort);
    return peer && { is: "takes", bytes: 4_000 }; // a slow link between the agents
  };
  bulk[from].send(BODY);
  bulk[from].end();
  let steps = 0;
  for (; !bulk[to].hasEnded && steps < 5_000; steps++) {
    act(steps);
    small[from].send("x");
    mesh.pass(5);
  }
  mesh.pass(1_000);
  expect(bulk[to].text === BODY_TEXT).toBe(true);
  expect([small[to].text.length, mesh.hosts.flatMap(({ lost }) => lost)]).toEqual([steps, []]);
  return ports.size;
}

/** One thread, so that both connections share a session. */
const meshOf = (): MovingMesh => new MovingMesh({ threads: 1 });

test.each(["client", "app"] as const)(
  "a bulk transfer from the %s moves once, and arrives whole",
  (from) => {
    const mesh = meshOf();
    expect([transfer(mesh, from), mesh.caller.resumed]).toEqual([2, 1]);
  },
);

test("a bulk transfer stays where it is if no new connection can be made", () => {
  const mesh = meshOf();
  transfer(mesh, "app", () => mesh.fabric.host("10.0.0.2").unlisten(15008));
  expect(mesh.caller.resumed).toBe(0);
});

test("a bulk transfer stays where it is if the peer cannot move it", () => {
  const mesh = meshOf();
  for (const { mover } of mesh.called.threads) mover.strand();
  transfer(mesh, "client");
  expect(mesh.caller.resumed).toBe(0);
});

test("a bulk transfer stays where it is if the peer's connection limit could refuse its return", () => {
  const mesh = new MovingMesh({ threads: 1, config: { connectionsMax: 2 } });
  transfer(mesh, "client", (step) => {
    if (step === 1) mesh.connect("outsider").client.send("uses the reserve");
  });
  expect(mesh.caller.resumed).toBe(0);
});

test("an upgrade of either agent around the move loses no byte", () => {
  for (let at = 52; at < 68; at++) {
    const mesh = meshOf();
    transfer(mesh, at % 4 < 2 ? "client" : "app", (step) => {
      if (step === at) mesh.hosts[at % 2]?.upgrade();
    });
  }
});
