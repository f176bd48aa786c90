// Finds the protections that a change takes from a workload's dynamic ports.
import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { isInRanges, subtractRanges } from "#agent/base/net/port-ranges.ts";
import { authorizeConnection } from "#agent/policy/authz/authorize.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import { compileAuthorization } from "#agent/policy/compile/workloads/authorization.ts";
import type { DeclaredMesh, DeclaredWorkload } from "./declared-mesh.ts";
import { policiesOf } from "./opened-workloads.ts";

/** `next` is the workload after the change, or undefined if it is deleted. */
export function dynamicPortLosses(
  [before, after]: readonly [DeclaredMesh, DeclaredMesh],
  workload: DeclaredWorkload,
  next: DeclaredWorkload | undefined,
  mesh: MeshSettings,
): { subject: string; protection: string }[] {
  const ranges = dynamicRangesOf(workload.spec.dynamicPorts);
  if (ranges.length === 0) return [];
  const isKept = subtractRanges(ranges, dynamicRangesOf(next?.spec.dynamicPorts)).length === 0;
  const old = protectionsOf(before, workload, mesh);
  const now = next && isKept ? protectionsOf(after, next, mesh) : undefined;
  const declared = next?.backs.flatMap(({ ports }) => ports) ?? [];
  const named = [...old.namedPorts, ...(now?.namedPorts ?? [])].filter(
    (port) => isInRanges(ranges, port) && !declared.includes(port),
  );
  const subject = `the dynamic port range of workload ${workload.namespace}/${workload.name}`;
  return [
    [0, ...named].some((port) => old.isStrict(port) && !now?.isStrict(port)) && "STRICT mTLS",
    old.hasAllowList && !now?.hasAllowList && "its ALLOW policies",
    old.denyCount > (now?.denyCount ?? 0) && "a DENY or CUSTOM policy",
  ].flatMap((protection) => (protection === false ? [] : { subject, protection }));
}

function protectionsOf({ sources }: DeclaredMesh, workload: DeclaredWorkload, mesh: MeshSettings) {
  const modes = new PeerAuthentications(
    sources.PeerAuthentication,
    mesh.rootNamespace,
    new ProblemList(),
  ).resolveAll(workload.namespace, workload.labels);
  const policies = policiesOf(sources.AuthorizationPolicy);
  const { allow, deny } = compileAuthorization(policies, workload, mesh);
  const anyClient = { identity: undefined, address: "" };
  const anyPort = { port: 0, address: "", isDynamic: true } as const;
  return {
    namedPorts: Object.keys(modes).map(Number),
    isStrict: (port: number) => (modes[port] ?? modes[0])?.mode === "strict",
    hasAllowList: !authorizeConnection({ deny: [], allow }, anyClient, anyPort).allowed,
    denyCount: deny.length,
  };
}
