// Tests that the proxy's copies of the ALPN names match the mesh wire format.
import { expect, test } from "bun:test";
import {
  MESH_ALPN_CONNECT_CHECK,
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_HBONE,
  MESH_ALPN_OPAQUE,
} from "../../api/session/mesh-wire.ts";
import { ALPN_CONNECT_CHECK, ALPN_DATAGRAMS, ALPN_HBONE, ALPN_OPAQUE } from "./mesh-alpn.ts";

test("the proxy's ALPN constants equal those of the mesh wire format", () => {
  expect([ALPN_OPAQUE, ALPN_DATAGRAMS, ALPN_HBONE, ALPN_CONNECT_CHECK]).toEqual([
    MESH_ALPN_OPAQUE,
    MESH_ALPN_DATAGRAMS,
    MESH_ALPN_HBONE,
    MESH_ALPN_CONNECT_CHECK,
  ]);
});
