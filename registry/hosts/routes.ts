// API routes for hosts' labels, removal times and addresses. They are for operators only.

import { type Context, Hono } from "hono";
import * as z from "zod";
import type {
  HostSettingsResponse,
  HostsResponse,
  HostView,
  PruneResponse,
  RemoveHostResponse,
} from "#agent/api/operator/operator-api.ts";
import { labels as anyLabels } from "#agent/api/schema/schema-parts.ts";
import { isUsable } from "#registry/auth/operator-access.ts";
import { advertisableAddress } from "#registry/catalog/addresses.ts";
import { forgetAddress } from "#registry/changes/address-claims.ts";
import { configureHost, removeHost } from "#registry/changes/host-changes.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { confirmQuery, inTurn } from "#registry/http/broken-calls.ts";
import { errorResponseOf } from "#registry/http/change-errors.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { type JsonInput, jsonBody } from "#registry/http/validation.ts";
import type { HostRecord, HostSettings } from "#registry/store/store.ts";
import type { AbsentHosts } from "./absent-hosts.ts";
import { changeHostChecked, type LossCheckDeps, workloadsByHost } from "./lost-workloads.ts";

export type HostRoutesDeps = ServerCore & LossCheckDeps & { readonly absent: AbsentHosts };

const HOST_LABELS_MAX = 32;

export const hostLabels = anyLabels.refine(
  (given) => Object.keys(given).length <= HOST_LABELS_MAX,
  `a host has at most ${HOST_LABELS_MAX} labels`,
);
/** The minimum outlasts a restart of the agent, but not a reboot. */
export const removeAfterSeconds = z
  .int()
  .min(10, "must be at least 10 s")
  .max(366 * 86_400, "must be at most 366 days");

const settingsBody = z.strictObject({
  labels: z
    .record(z.string(), z.string().nullable())
    .describe("Null removes a label. Labels that are not named stay."),
  removeAfterSeconds: removeAfterSeconds
    .nullable()
    .optional()
    .describe("Null: never remove the host. Absent: unchanged."),
  isDryRun: z.boolean(),
});
export type HostSettingsRequest = JsonInput<typeof settingsBody>;

export function hostRoutes(deps: HostRoutesDeps) {
  return new Hono<OperatorEnv>()
    .delete("/v1/hosts/:name", confirmQuery, inTurn(deps), async (c) => {
      const name = c.req.param("name");
      const token = await validGroupTokenOf(name, deps);
      // A host that has left makes no calls, but its certificates can still be revoked.
      const removed = (await deps.store.host(name))
        ? await changeHostChecked(c, name, removeHost(name), deps)
        : await deps.mesh.removeHost(name, c.get("operator"));
      if (removed instanceof Response) return removed;
      if (removed.ok) {
        const { epoch, version } = removed.value;
        return reply<RemoveHostResponse>(c, { epoch, version, ...token });
      }
      if (removed.error.code !== "not_found") return refuse(c, ...errorResponseOf(removed.error));
      return refuse(c, 404, "not_found", `no host ${JSON.stringify(name)} has joined`, {
        hint: "`meshctl host list` lists them",
      });
    })
    .get("/v1/hosts", async (c) => {
      const state = await deps.store.state();
      const workloads = workloadsByHost(state);
      const hosts = state.hosts.map((host) => viewOf(host, workloads, deps));
      return reply<HostsResponse>(c, { hosts });
    })
    .post("/v1/hosts/:name/settings", confirmQuery, jsonBody(settingsBody), inTurn(deps), (c) =>
      configure(c, c.req.valid("json"), c.req.param("name"), deps),
    )
    .delete("/v1/host-addresses/:address", (c) => forget(c, c.req.param("address"), deps))
    .delete("/v1/overdue-hosts", async (c) =>
      reply<PruneResponse>(c, { removed: await deps.absent.prune(c.get("operator")) }),
    );
}

async function forget(c: Context<OperatorEnv>, address: string, { mesh }: HostRoutesDeps) {
  const stored = await mesh.changeHosts(
    c.get("operator"),
    forgetAddress(advertisableAddress(address) ?? address),
  );
  if (stored.ok) return reply(c, {});
  const { code, problems } = stored.error;
  return code === "not_found"
    ? refuse(c, 404, code, `no host has or had the other address ${JSON.stringify(address)}`, {
        hint: "`meshctl host list -o yaml` shows the addresses; a primary address cannot be forgotten",
      })
    : refuse(c, 409, code, "the address was not forgotten", {
        hint: "correct the problems, if any, and try again",
        problems,
      });
}

async function configure(
  c: Context<OperatorEnv>,
  body: z.output<typeof settingsBody>,
  name: string,
  deps: HostRoutesDeps,
) {
  const compute = configureHost(name, (before) => changed(before, body));
  const state = await deps.store.state();
  const before = state.hosts.find((host) => host.name === name);
  if (before === undefined)
    return refuse(c, 404, "not_found", `no host ${JSON.stringify(name)} has joined`, {
      hint: "`meshctl host list` shows all hosts",
    });
  const [after = before] = compute(state.hosts)?.putHosts ?? [];
  const [issue] = hostLabels.safeParse(after.labels ?? {}).error?.issues ?? [];
  if (issue !== undefined)
    return refuse(c, 400, "invalid_labels", [...issue.path, issue.message].join(" "));
  const stored = body.isDryRun || (await changeHostChecked(c, name, compute, deps));
  if (stored instanceof Response) return stored;
  if (stored !== true && !stored.ok)
    return refuse(c, 409, stored.error.code, "the host was not changed", {
      hint: "correct the problems, if any, and try again",
      problems: stored.error.problems,
    });
  const hosts = state.hosts.map((host) => (host === before ? after : host));
  const had = workloadsByHost(state).get(name) ?? [];
  const host = viewOf(after, workloadsByHost({ ...state, hosts }), deps);
  const gained = host.workloads.filter((one) => !had.includes(one));
  const lost = had.filter((one) => !host.workloads.includes(one));
  return reply<HostSettingsResponse>(c, { host, gained, lost });
}

function changed(before: HostSettings, request: HostSettingsRequest): HostSettings {
  const pairs = Object.entries({ ...before.labels, ...request.labels }).filter(
    (pair): pair is [string, string] => pair[1] !== null,
  );
  const { removeAfterSeconds: seconds } = request;
  const afterMs = seconds === undefined ? before.removeAfterMs : seconds && seconds * 1000;
  return {
    ...(pairs.length === 0 ? {} : { labels: Object.fromEntries(pairs) }),
    ...(afterMs ? { removeAfterMs: afterMs } : {}),
  };
}

function viewOf(
  host: HostRecord,
  workloads: ReadonlyMap<string, readonly string[]>,
  { absent }: HostRoutesDeps,
): HostView {
  const { name, labels = {}, group, removeAfterMs, claims = [] } = host;
  const awayMs = absent.absentMs(host);
  return {
    name,
    labels,
    workloads: workloads.get(name) ?? [],
    ...(host.drained && { drained: host.drained }),
    ...(claims.length === 0
      ? {}
      : { otherAddresses: claims.map(({ address, isHeld }) => ({ address, isHeld })) }),
    ...(group === undefined
      ? {}
      : {
          group: {
            name: group.name,
            tokenId: group.tokenId,
            rule: group.rule,
            machine: group.machine,
          },
        }),
    ...(removeAfterMs === undefined ? {} : { removeAfterMs }),
    ...(awayMs === undefined ? {} : { disconnectedMs: Math.round(awayMs) }),
  };
}

async function validGroupTokenOf(
  host: string,
  { store, clock }: HostRoutesDeps,
): Promise<Pick<RemoveHostResponse, "validGroupToken" | "machine">> {
  const { tokenId: id, machine } = (await store.host(host))?.group ?? {};
  if (machine !== undefined) return { machine };
  if (id === undefined) return {};
  const { tokens } = await store.access();
  const token = tokens.find(({ secretSha256 }) => secretSha256.startsWith(id));
  return token !== undefined && isUsable(token, clock.wallMs()) ? { validGroupToken: id } : {};
}
