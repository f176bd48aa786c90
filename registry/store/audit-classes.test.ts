// Tests the retention class of each kind of audit record.
import { expect, test } from "bun:test";
import { LOCAL_OPERATOR } from "#registry/http/require-operator.ts";
import { auditClassOf } from "./audit-classes.ts";

test.each([
  [LOCAL_OPERATOR, ["apply AuthorizationPolicy shop/x"], "operators"],
  ["ann", ["remove host web-1"], "operators"],
  ["rollout", ["delete Rollout shop/next"], "operators"],
  ["ann", ["Rollout shop/next: aborted"], "operators"],
  ["oidc:ann", ["log in to the CLI from 10.0.0.1"], "access"],
  ["oidc:ann", ["log out"], "access"],
  ["ann", ["tap shop/web (server) for up to an hour: {}"], "access"],
  ["ann", ["read logs of shop/web (server) for up to an hour: {}"], "access"],
  [LOCAL_OPERATOR, ["join host web-1"], "hosts"],
  ["ann", ["join host web-1 to group web with token 1", "join host db"], "hosts"],
  ["host/db", ["host db came back from 10.0.0.1 with an expired certificate"], "hosts"],
  ["ann", ["join host web-1 to group web with token 1"], "scaling"],
  ["server/absence", ["remove host web-1: away"], "scaling"],
  ["host/db", ["shop/db is ready on host db"], undefined],
  ["rollout", ["Rollout shop/next: step 2"], undefined],
  ["consul", ["discover web: 2 endpoints"], undefined],
  ["nomad", [], undefined],
] as const)("%s: %j is of class %p", (user, actions, expected) => {
  expect(auditClassOf({ user, actions })).toBe(expected);
});
