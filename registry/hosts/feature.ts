// Wires the life cycle of hosts into the server: joins, sessions, addresses, upgrades and removal.

import { stsEndpointOf } from "#agent/api/session/attestation.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { hostQueryTopics, topic } from "#registry/http/peers.ts";
import {
  capabilitiesShareOf,
  liveQuery,
  statusesQuery,
  statusesShareOf,
} from "#registry/push/mesh-sessions.ts";
import type { Quotas } from "#registry/quota/quotas.ts";
import type { RootRotation } from "#registry/rotation/root-rotation.ts";
import type { EdgeHistory } from "#registry/traffic/edge-history.ts";
import { AbsentHosts } from "./absent-hosts.ts";
import { agentRoutes } from "./agent-routes.ts";
import { attestedJoinRoutes } from "./attestation/join-routes.ts";
import { ruleRoutes } from "./attestation/rule-routes.ts";
import type { EvidenceVerifier } from "./attestation/verifier.ts";
import { DuplicateSessions } from "./duplicate-sessions.ts";
import { finalizeRoutes } from "./finalize-routes.ts";
import { grantRoutes } from "./grant-routes.ts";
import { JoinBatches } from "./join-batches.ts";
import type { LossCheckDeps } from "./lost-workloads.ts";
import { hostRoutes } from "./routes.ts";
import { ServerUptime } from "./server-uptime.ts";
import { Sessions } from "./sessions.ts";
import { tokenRoutes } from "./token-routes.ts";
import { upgradeRoutes, upgradeTopics } from "./upgrade-routes.ts";

export function hostsFeature(
  core: ServerCore,
  uses: { edges: EdgeHistory; rotation: RootRotation; quotas: Quotas } & Pick<
    LossCheckDeps,
    "findBrokenCalls"
  >,
) {
  const { config, hub, mesh, addresses } = core;
  const absent = new AbsentHosts(
    { deferMaxMs: core.renewableMs },
    {
      ...core,
      hosts: () => (hub.isRestorePending ? [] : (hub.latest?.hosts ?? [])),
      connected: () => hub.connectedHosts,
      changeHosts: (user, compute) => mesh.changeHosts(user, compute),
    },
  );
  const duplicates = new DuplicateSessions({
    ...core,
    connectedHosts: () => hub.connectedHosts,
    addressOf: (host) => hub.recordOf(host)?.addresses[0],
    refuse: (copy, first) => hub.refuse(copy, first),
  });
  const uptime = new ServerUptime(core, core);
  for (const controller of [absent, duplicates, addresses, uptime])
    core.stack.defer(() => controller.stop());
  const joins = new JoinBatches({
    ...core,
    commit: (batch) => mesh.join(...batch),
    sessionCount: () => hub.sessionCount,
  });
  let loaded: Promise<EvidenceVerifier> | undefined;
  const verifier = () =>
    (loaded ??= import("./attestation/verifier.ts").then(
      (one) => new one.EvidenceVerifier(core.clock),
    ));
  const sts = stsEndpointOf(process.env["AWS_REGION"] || "us-east-1", process.env);
  const deps = { ...core, ...uses, absent, joins, verifier, sts };
  return {
    absent,
    agentSessions: new Sessions(config, deps),
    routes: hostRoutes(deps)
      .route("/", tokenRoutes(deps))
      .route("/", ruleRoutes(deps))
      .route("/", grantRoutes(deps))
      .route("/", upgradeRoutes(deps))
      .route("/", finalizeRoutes(deps)),
    publicRoutes: agentRoutes(deps).route("/", attestedJoinRoutes(deps)),
    topics: {
      statuses: topic(statusesQuery, ({ epoch }, isStrict) =>
        statusesShareOf(epoch, core, isStrict),
      ),
      session: topic(liveQuery, ({ host }) => core.meshSessions.liveHere(host)),
      capabilities: async () => capabilitiesShareOf(hub),
      ...hostQueryTopics(hub),
      ...upgradeTopics(deps),
    },
    async start() {
      addresses.start();
      hub.onActivated = (session) => void addresses.reconcile(session);
      if (config.consul !== undefined) duplicates.start();
      absent.start();
      await uptime.start();
      core.events.on("published", () => uptime.onPublished());
    },
  };
}
