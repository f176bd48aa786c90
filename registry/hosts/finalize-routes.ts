// Finalizes an upgrade: the store then needs this release, and the servers cannot be rolled back
// (registry/store/requirements.ts).

import { Hono } from "hono";
import type { FinalizeResponse } from "#agent/api/operator/servers.ts";
import { compareReleases, VERSION } from "#agent/base/release.ts";
import { ok } from "#agent/base/result.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { hostListText } from "#registry/push/mesh-sessions.ts";
import { finalization, serverRollback } from "#registry/store/requirements.ts";

export function finalizeRoutes(deps: ServerCore) {
  const { mesh, meshSessions, store, clock } = deps;
  return new Hono<OperatorEnv>().post("/v1/upgrades/finalize", async (c) => {
    await mesh.catchUp();
    const state = await store.state();
    if (serverRollback(state.requirements)?.isFinalized !== false)
      return reply<FinalizeResponse>(c, { release: VERSION, isChanged: false, disconnected: [] });
    const [{ hosts, missing }, servers] = await Promise.all([
      meshSessions.statuses(state),
      meshSessions.olderServers(),
    ]);
    const older = hosts.filter(
      ({ isConnected, agentVersion = "" }) =>
        isConnected && compareReleases(agentVersion, VERSION) < 0,
    );
    const reasons = [
      ...new Set([...missing, ...servers.missing]),
      ...servers.older.map(({ url, release }) => `the config server ${url} runs ${release}`),
      ...[...Map.groupBy(older, ({ agentVersion }) => agentVersion)].map(
        ([release, some]) =>
          `the agents of ${hostListText(some.map(({ name }) => name))} run ${release}`,
      ),
    ];
    if (reasons.length > 0)
      return refuse(c, 409, "upgrade_incomplete", `the upgrade to ${VERSION} is not complete`, {
        hint: "upgrade every config server and agent, and finalize again",
        problems: reasons.map((reason) => ({ path: "", reason, severity: "error" })),
      });
    const [user, atMs] = [c.get("operator"), clock.wallMs()];
    const actions = [`upgrade: finalize ${VERSION}`];
    await mesh.changeAccess(() =>
      ok({ putRequirements: [finalization(user, atMs)], actions, user, atMs }),
    );
    const disconnected = hosts.flatMap(({ name, isConnected }) => (isConnected ? [] : name));
    return reply<FinalizeResponse>(c, { release: VERSION, isChanged: true, disconnected });
  });
}
