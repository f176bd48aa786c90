// API routes that list and change the service accounts granted to joined hosts, without a new join.

import { Hono } from "hono";
import * as z from "zod";
import type { GrantResponse, GrantsResponse } from "#agent/api/operator/operator-api.ts";
import { problemsOfAccounts } from "#registry/ca/join-tokens.ts";
import { reissueCertificates, setServiceAccounts } from "#registry/changes/host-changes.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { confirmQuery, inTurn } from "#registry/http/broken-calls.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type JsonInput, jsonBody } from "#registry/http/validation.ts";
import { changeHostChecked, type LossCheckDeps } from "./lost-workloads.ts";

const grantBody = z.strictObject({
  change: z
    .enum(["add", "remove", "set", "reissue"])
    .describe("`reissue` keeps the grants, and revokes their current certificates."),
  serviceAccounts: z.array(z.string()),
});
export type GrantRequest = JsonInput<typeof grantBody>;

export function grantRoutes(deps: ServerCore & LossCheckDeps) {
  const { store } = deps;
  return new Hono<OperatorEnv>()
    .get("/v1/grants", async (c) => {
      const { hosts } = await store.state();
      return reply<GrantsResponse>(c, {
        hosts: hosts.map(({ name, serviceAccounts }) => ({
          host: name,
          serviceAccounts: [...serviceAccounts].sort(),
        })),
      });
    })
    .post("/v1/hosts/:name/grants", confirmQuery, jsonBody(grantBody), inTurn(deps), async (c) => {
      const body = c.req.valid("json");
      const { change, serviceAccounts: named } = body;
      const host = c.req.param("name");
      const { serviceAccounts: before = [], delegatedAccounts = [] } =
        (await store.host(host)) ?? {};
      // An inventory lists only the admin's grants.
      const delegated = delegatedAccounts.filter((one) => change === "set" && before.includes(one));
      const requested = [...named, ...delegated];
      const problems = problemsOf(body, before);
      if (problems.length > 0)
        return refuse(c, 400, "invalid_grant", "this grant is invalid", { problems });
      let accounts = before;
      const compute =
        change === "reissue"
          ? reissueCertificates(
              host,
              requested.filter((one) => before.includes(one)),
            )
          : setServiceAccounts(host, (now) => {
              accounts = CHANGES[change](requested)(now);
              return accounts;
            });
      const changed = await changeHostChecked(c, host, compute, deps);
      if (changed instanceof Response) return changed;
      if (changed.ok) {
        const isChanged = accounts.join() !== before.join();
        const serviceAccounts = [...accounts].sort();
        return reply<GrantResponse>(c, { host, serviceAccounts, isChanged });
      }
      if (changed.error.code === "not_found")
        return refuse(c, 404, "not_found", `no host ${JSON.stringify(host)} has joined`, {
          hint: "`meshctl host grant list` shows those that have; `meshctl host token create --host NAME` invites one",
        });
      return refuse(c, 409, changed.error.code, "the mesh rejected this change", {
        hint: "try again",
        problems: changed.error.problems,
      });
    });
}

const problemsOf = ({ change, serviceAccounts }: GrantRequest, before: readonly string[]) =>
  change === "remove" ? [] : problemsOfAccounts(serviceAccounts, change === "add" ? before : []);

type Compute = (accounts: readonly string[]) => readonly string[];
const CHANGES: Readonly<
  Record<"add" | "remove" | "set", (requested: readonly string[]) => Compute>
> = {
  add: (requested) => (accounts) => [...new Set([...accounts, ...requested])],
  remove: (requested) => (accounts) => accounts.filter((one) => !requested.includes(one)),
  set: (requested) => (accounts) =>
    accounts.length === new Set(requested).size && requested.every((one) => accounts.includes(one))
      ? accounts
      : [...new Set(requested)],
};
