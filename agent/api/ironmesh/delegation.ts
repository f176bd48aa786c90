// Schema of Delegation. registry/delegation/ enforces it.
import * as z from "zod";
import { across, fields, list, port } from "#agent/api/schema/schema-parts.ts";
import { subtractRanges } from "#agent/base/net/port-ranges.ts";
import { MESH_PORTS, portRangeOf, SYSTEM_USERS, usersOverlap } from "./delegated-values.ts";
import { hostList, hostSelector } from "./workload.ts";

/** Each pair of Delegations is compared, item by item. */
const ITEMS_MAX = 64;
const NOT_EMPTY = "must not be empty";

const user = z
  .string()
  .regex(
    /^[a-z_][a-z0-9_.-]{0,31}(?:(?<=[-_])\*)?$/,
    "must be a user name in lower case, or a prefix such as `shop-*` that ends in `-*` or `_*`",
  )
  .check(
    across((pattern, report) => {
      const system = SYSTEM_USERS.find((one) => usersOverlap(one, pattern));
      if (system !== undefined)
        report(`covers \`${system}\`, which the host or the mesh uses: name the team's own users`);
    }),
  );

const ports = z.union([port, z.string()], "must be a port, or a range such as `8000-8099`").check(
  across((written, report) => {
    const range = portRangeOf(written);
    if (range === undefined) return report("must be a port, or a range such as `8000-8099`");
    const [own] = subtractRanges([range], subtractRanges([range], MESH_PORTS));
    if (own !== undefined)
      report(`covers port ${own[0]}, which SSH or the mesh uses: split or narrow the range`);
  }),
);

export const delegationSchema = {
  spec: fields({
    hosts: hostList
      .optional()
      .describe("Hosts that the team's Workloads may list. Required without `hostSelector`."),
    hostSelector: hostSelector
      .optional()
      .describe(
        "The team's Workloads may select hosts by these labels, and narrow them by further ones. That includes hosts that join later.",
      ),
    users: list(user)
      .min(1, NOT_EMPTY)
      .max(ITEMS_MAX)
      .describe(
        "Unix users whose processes belong to the team on those hosts: names, or prefixes such as `shop-*`.",
      ),
    ports: list(ports)
      .max(ITEMS_MAX)
      .optional()
      .describe(
        "TCP and UDP ports that belong to the team on those hosts: numbers, or ranges such as `8000-8099`. Default: none, so its Workloads are only clients.",
      ),
  }).check(
    across(({ hosts, hostSelector }, report) => {
      if (hosts === undefined && hostSelector === undefined)
        report("is missing: name the team's hosts, or write a `hostSelector`", "hosts");
    }),
  ),
  description:
    "Gives hosts, Unix users and ports to its namespace. Within them, the namespace's writers create, change and delete Workloads without an admin, and the server grants their service accounts to the hosts. No host receives this kind. See docs/tasks/teams.md.",
  example: "delegation.yaml",
};
