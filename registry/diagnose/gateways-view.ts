// Joins the gateway hosts' own reports with the conditions of their resources
// (docs/design/gateways.md).

import type { GatewayApiStatus } from "#agent/api/gateway-api/status.ts";
import { kindOf } from "#agent/api/kinds.ts";
import type {
  GatewayHost,
  GatewaysResponse,
  ResourceCondition,
} from "#agent/api/operator/gateway-view.ts";
import { refOf, specOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { lintGatewayBindings } from "#registry/changes/lint-gateways.ts";
import {
  EMPTY_MESH_INDEX,
  type MeshIndex,
  type WorkloadFacts,
} from "#registry/model/mesh-index.ts";
import { type HostQueryDeps, type HostReplies, queryHosts } from "#registry/push/host-queries.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { MeshSessions } from "#registry/push/mesh-sessions.ts";
import type { Store } from "#registry/store/store.ts";
import { hasStatus, statusesOf } from "./gateway-api/statuses.ts";

export interface GatewaysViewDeps extends HostQueryDeps {
  readonly hub: Hub;
  readonly store: Pick<Store, "state">;
  readonly meshSessions: Pick<MeshSessions, "statuses">;
}

export async function gatewaysView(deps: GatewaysViewDeps): Promise<GatewaysResponse> {
  const state = await deps.store.state();
  const facts = deps.hub.latest?.facts ?? EMPTY_MESH_INDEX;
  const { resources } = facts;
  const [{ gateways, missing }, { hosts }] = await Promise.all([
    queryGateways(deps, facts),
    deps.meshSessions.statuses(state),
  ]);
  const statuses = statusesOf(resources, facts, state, hosts, gateways);
  return {
    gateways,
    conditions: [
      ...istioConditions(resources, gatewayWorkloads(facts)),
      ...resources
        .filter(hasStatus)
        .flatMap((one) => flattenStatus(titleOf(one), statuses[refOf(one)] ?? {})),
    ],
    missing,
  };
}

const gatewayWorkloads = ({ workloads }: MeshIndex): WorkloadFacts[] =>
  [...workloads].filter(({ isGateway }) => isGateway);

export async function queryGateways(deps: HostQueryDeps, facts: MeshIndex) {
  const workloads = gatewayWorkloads(facts);
  const names = new Set(workloads.flatMap(({ hosts }) => [...hosts]));
  const requests = [...names].map((host) => ({ host }));
  const { replies, missing } = await queryHosts(deps, "gateways", requests);
  return { gateways: workloads.flatMap((workload) => gatewayHosts(workload, replies)), missing };
}

/** A host's report counts only for the Workloads that it is granted. */
function gatewayHosts(
  workload: WorkloadFacts,
  replies: HostReplies<"gateways">["replies"],
): GatewayHost[] {
  const gateway = `${workload.namespace}/${workload.name}`;
  const unreported = (host: string | undefined, error: string): GatewayHost => ({
    gateway,
    host,
    error,
    isReady: false,
    problems: [],
    listeners: [],
  });
  if (workload.declaredOn.length === 0)
    return [unreported(undefined, "the Workload selects no host: check its hostSelector")];
  return workload.declaredOn.map((host) => {
    if (!workload.hosts.has(host))
      return unreported(
        host,
        `the host has not joined, or its grant for ${workload.identity} is missing or revoked: see \`meshctl host grant add\``,
      );
    const reply = replies.get(host);
    if (reply === undefined)
      return unreported(host, "the host is not connected: run `meshctl check` there");
    if (!reply.ok) return unreported(host, reply.error);
    const report = reply.value.find((reported) => reported.gateway === gateway);
    return report
      ? { ...report, host }
      : unreported(host, "the host does not run this Workload yet: see `meshctl status`");
  });
}

function flattenStatus(
  title: string,
  { conditions = [], listeners = [], parents = [] }: GatewayApiStatus,
): ResourceCondition[] {
  const parts = [
    { resource: title, conditions },
    ...listeners.map((listener) => ({
      ...listener,
      resource: `${title} listener ${listener.name}`,
    })),
    ...parents
      .filter(({ parentRef }) => !parentRef.kind?.startsWith("Service"))
      .map((parent) => ({ ...parent, resource: `${title} parent ${parent.parentRef.name}` })),
  ];
  return parts.flatMap((part) =>
    part.conditions.map((condition) => ({ resource: part.resource, ...condition })),
  );
}

/** Istio's resources have no status, so they get the Gateway API's condition `Accepted`. */
function istioConditions(
  resources: readonly ResourceDocument[],
  workloads: readonly WorkloadFacts[],
): ResourceCondition[] {
  const gateways = resources.filter((document) => kindOf(document) === "Gateway");
  const routes = resources.filter(
    (document) =>
      document.kind === "VirtualService" &&
      specOf(document, "VirtualService").gateways?.some((name) => name !== "mesh"),
  );
  return [
    ...gateways.map((document) => {
      const { selector = {} } = specOf(document, "Gateway");
      const isServed = workloads.some(({ labels }) => labelsMatch(selector, labels));
      return accepted(
        document,
        "NoMatchingWorkload",
        isServed ? undefined : "spec.selector matches no Workload with `process: {agent: true}`",
      );
    }),
    ...routes.map((document) => {
      const [problem] = lintGatewayBindings(document, gateways);
      return accepted(document, "NoMatchingParent", problem && `${problem.path} ${problem.reason}`);
    }),
  ];
}

const accepted = (
  document: ResourceDocument,
  reason: string,
  problem: string | undefined,
): ResourceCondition => ({
  resource: titleOf(document),
  type: "Accepted",
  ...(problem === undefined
    ? { status: "True", reason: "Accepted", message: "" }
    : { status: "False", reason, message: problem }),
});
