// Tests a reset that follows its stream's `pause`, when the peer has already left the session.
import { expect, test } from "bun:test";
import { MovingMesh } from "#test/support/mesh/moving-mesh.ts";

for (const protocol of ["tcp", "http"] as const)
  test.each([
    ["caller", "app"],
    ["called", "client"],
  ] as const)(`a pausing ${protocol} relay of the %s host passes its reset to the %s`, (at, to) => {
    for (let seed = 1; seed <= 20; seed++) {
      const mesh = new MovingMesh({ protocol, seed });
      const pair = mesh.connect(protocol === "tcp" ? "mesh" : "websocket");
      for (const { mover, plane } of mesh[at].threads) {
        mover.moveOut();
        for (const connection of plane.context.open.all()) connection.cut();
      }
      mesh.pass(4_000);
      expect([pair[to].closed?.is, mesh.caller.lost, mesh.called.lost, mesh.leftovers]).toEqual([
        "failed",
        [],
        [],
        0,
      ]);
    }
  });
