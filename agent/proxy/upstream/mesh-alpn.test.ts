// Tests that the proxy's copies of the ALPN names match the mesh wire format.
import { expect, test } from "bun:test";
import { MESH_ALPN_DATAGRAMS, MESH_ALPN_HBONE } from "#agent/api/session/mesh-wire.ts";
import { ALPN_DATAGRAMS, ALPN_HBONE } from "./mesh-alpn.ts";

test("the proxy's ALPN constants equal those of the mesh wire format", () => {
  expect([ALPN_DATAGRAMS, ALPN_HBONE]).toEqual([MESH_ALPN_DATAGRAMS, MESH_ALPN_HBONE]);
});
