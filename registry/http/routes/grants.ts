// Which service accounts joined hosts may hold: listed, and changed without a new join.
import { Hono } from "hono";
import * as z from "zod";
import type {
  GrantRequest,
  GrantResponse,
  GrantsResponse,
} from "../../../agent/api/operator/operator-api.ts";
import { problemsOfAccounts } from "../../ca/join-tokens.ts";
import { granted } from "../../changes/host-changes.ts";
import type { Mesh } from "../../changes/mesh.ts";
import type { Store } from "../../store/store.ts";
import { BODY_BYTES_MAX, bounded, refuse } from "../errors.ts";
import { type OperatorEnv, readOperatorsBody } from "../require-operator.ts";

export interface GrantRoutesDeps {
  readonly store: Store;
  readonly mesh: Mesh;
}

const grantBody: z.ZodType<GrantRequest> = z.strictObject({
  change: z.enum(["add", "remove", "set"]),
  serviceAccounts: z.array(z.string()),
});

export function grantRoutes({ store, mesh }: GrantRoutesDeps) {
  return new Hono<OperatorEnv>()
    .get("/v1/grants", async (c) => {
      const { hosts } = await store.state();
      return c.json({
        hosts: hosts.map(({ name, serviceAccounts }) => ({
          host: name,
          serviceAccounts: [...serviceAccounts].sort(),
        })),
      } satisfies GrantsResponse);
    })
    .post("/v1/hosts/:name/grants", bounded(BODY_BYTES_MAX), async (c) => {
      const body = await readOperatorsBody(c, grantBody);
      if (!body.ok) return body.error;
      const { change, serviceAccounts: asked } = body.value;
      const host = c.req.param("name");
      const before = (await store.host(host))?.serviceAccounts ?? [];
      const problems =
        change === "remove" ? [] : problemsOfAccounts(asked, change === "add" ? before : []);
      if (problems.length > 0)
        return refuse(c, 400, "invalid_grant", "this grant cannot be made", { problems });
      let held: readonly string[] = [];
      const compute: Compute = (now) => {
        held = CHANGES[change](asked)(now);
        return held;
      };
      const changed = await mesh.changeHosts(c.get("operator"), granted(host, compute));
      if (changed.ok) {
        const isChanged = held.join() !== before.join();
        const serviceAccounts = [...held].sort();
        return c.json({ host, serviceAccounts, isChanged } satisfies GrantResponse);
      }
      if (changed.error.code === "not_found")
        return refuse(c, 404, "not_found", `no host ${JSON.stringify(host)} has joined`, {
          next: "`meshctl grant list` shows those that have; `meshctl token create` invites one",
        });
      return refuse(c, 409, changed.error.code, "the mesh cannot be changed so", {
        next: "try again",
        problems: changed.error.problems,
      });
    });
}

type Compute = (held: readonly string[]) => readonly string[];
const CHANGES: Readonly<Record<GrantRequest["change"], (asked: readonly string[]) => Compute>> = {
  add: (asked) => (held) => [...new Set([...held, ...asked])],
  remove: (asked) => (held) => held.filter((one) => !asked.includes(one)),
  set: (asked) => (held) =>
    held.length === new Set(asked).size && asked.every((one) => held.includes(one))
      ? held
      : [...new Set(asked)],
};
