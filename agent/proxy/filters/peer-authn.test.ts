// Tests where the peer authentication filter runs. open-connections.test.ts tests its effect.
import { expect, test } from "bun:test";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { PORT } from "#test/support/policy/policy-calls.ts";
import { peerAuthn } from "./peer-authn.ts";

test("only requests to a STRICT port pay for the peer authentication filter", () => {
  const filterFor = (mtls: "strict" | "permissive") =>
    peerAuthn.create(serverWorkload(), { ...PORT, mtls }, undefined as never);
  expect(filterFor("strict")).toBeDefined();
  expect(filterFor("permissive")).toBeUndefined();
});
